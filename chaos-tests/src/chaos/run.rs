//! A whole run: starts the cluster, injects the faults and collects the evidence.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use muster_api::{Action, CreateKey, Limits, Role};
use muster_client::Client;
use muster_testing::wait::DEADLINE;

use super::catalog::{self, ACCOUNTS};
use super::deadline::{STEP_LIMIT, within};
use super::evidence::{Bounds, Evidence, FinalState, LivenessCheck};
use super::execution_log::ExecutionLog;
use super::history::Recorder;
use super::job_log::JobLog;
use super::jobs::Jobs;
use super::machine::Machine;
use super::nemesis::{self, InjectedFaults};
use super::plan::Plan;
use super::workload::{RunContext, Workload};
use super::{collect, faults, invariants, tenants, volume};
use crate::cluster::programs;
use crate::{Cluster, Engine, Settings, functions};

/// Shorter than the timeouts of the workload, so that nodes can respond with an error first.
const PROPOSE_TIMEOUT_MS: i64 = 4_000;
const READ_TIMEOUT_MS: i64 = 3_000;
/// Low, so that snapshots are created and installed even in a short run.
const SNAPSHOT_AFTER_ENTRIES: i64 = 500;
const KEEP_ENTRIES: i64 = 100;
/// Shorter than the long jobs.
const DRAIN_GRACE_MS: i64 = 200;

/// Executes `plan` and leaves the history and the nodes' logs in `report_dir`.
///
/// # Errors
/// If the run itself fails. Violations are no errors.
pub async fn run(plan: Plan, bounds: Bounds, report_dir: &Path) -> Result<Evidence> {
    fs::create_dir_all(report_dir).with_context(|| format!("cannot make {}", report_dir.display()))?;
    let image = match plan.engine {
        Engine::Process | Engine::Sandbox => None,
        Engine::Docker => {
            ensure!(muster_local::docker::answers(), "no Docker Engine responds");
            Some(tokio::task::spawn_blocking(programs::image).await.context("the image was not built")?)
        }
    };
    let settings = Settings::default()
        .nodes(plan.nodes)
        .engine(plan.engine)
        .set("raft.propose_timeout_ms", PROPOSE_TIMEOUT_MS)
        .set("raft.read_timeout_ms", READ_TIMEOUT_MS)
        .set("raft.snapshot_after_entries", SNAPSHOT_AFTER_ENTRIES)
        .set("raft.keep_entries", KEEP_ENTRIES)
        .set("agent.drain_grace_ms", DRAIN_GRACE_MS);
    let shared = tempfile::tempdir().context("cannot make a folder for the collector")?;
    let mut settings = match plan.engine {
        Engine::Process => settings,
        Engine::Sandbox => settings
            .set("engine.host_paths", vec![shared.path().display().to_string()])
            // The default has the addresses of the nodes' own network.
            .set("engine.sandbox_network", "10.199.0.0/16"),
        // The functions connect to a collector on this host.
        Engine::Docker => settings
            .set("engine.firewall", false)
            .set("engine.trusted", true)
            .set("engine.prepared_namespaces", 1),
    };
    for name in &plan.faults {
        let fault = faults::by_name(name).with_context(|| format!("there is no fault {name}"))?;
        if let Some(reason) = fault.info().needs.unmet(plan.engine) {
            bail!("the fault {name} does not work here: {reason}");
        }
        settings = fault.info().needs.fit(settings);
    }
    let cluster = Arc::new(Cluster::start(settings).await.context("the cluster did not start")?);
    let executions = match plan.engine {
        Engine::Sandbox => ExecutionLog::for_sandboxes(shared.path())?,
        Engine::Process | Engine::Docker => ExecutionLog::take(cluster.dir(), image).await?,
    };
    let jobs = match plan.engine {
        Engine::Process | Engine::Sandbox => JobLog::in_folder(shared.path())?,
        Engine::Docker => JobLog::for_containers().await?,
    };
    let outcome = on(&cluster, plan, bounds, report_dir, executions, jobs).await;
    let logs = cluster.numbers().into_iter().map(|node| (node, cluster.log(node)));
    for (node, log) in logs.chain(cluster.guest_numbers().into_iter().map(|n| (n, cluster.guest_log(n)))) {
        let path = report_dir.join(format!("node{node}.log"));
        fs::write(&path, log).with_context(|| format!("cannot write {}", path.display()))?;
    }
    let Some(cluster) = Arc::into_inner(cluster) else {
        return outcome.and_then(|_done| bail!("a task still uses the cluster"));
    };
    // Dropping the cluster panics if a node has panicked. The report shows that already.
    let taken_down = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| drop(cluster)));
    let mut evidence = outcome?;
    if let Err(alarm) = taken_down
        && evidence.final_state.panics.is_empty()
    {
        let reported = alarm
            .downcast::<String>()
            .map_or_else(|_| "the teardown of the cluster failed".to_owned(), |reported| *reported);
        evidence.final_state.left.push(reported);
    }
    Ok(evidence)
}

async fn on(
    cluster: &Arc<Cluster>,
    plan: Plan,
    bounds: Bounds,
    report_dir: &Path,
    executions: ExecutionLog,
    jobs: JobLog,
) -> Result<Evidence> {
    let recorder = Arc::new(Recorder::create(&report_dir.join("history.jsonl"))?);
    let context = RunContext {
        cluster: Arc::clone(cluster),
        recorder,
        keys: Arc::default(),
        ids: Arc::default(),
        volume: Arc::default(),
        tenants: Arc::default(),
        jobs: Arc::new(Jobs::new(jobs)),
        bounds: bounds.clone(),
        engine: plan.engine,
    };
    within(STEP_LIMIT, prepare(&context, &plan, &executions)).await.context("cannot prepare the cluster")?;
    let hosts: Vec<muster_api::Node> =
        within(DEADLINE, cluster.get(1, "/v1/nodes")).await.context("cannot list the nodes")?;
    let version = hosts.first().map(|host| host.version.clone()).unwrap_or_default();

    let machine = Machine::here();
    let workload = Workload::start(&context, &plan, &cluster.dir().join("scratch"))?;
    let nemesis = nemesis::run(context.clone(), &plan);
    let (affected, ()) = tokio::join!(nemesis, tokio::time::sleep(Duration::from_secs(plan.seconds)));
    let busy_until_us = context.recorder.now_us();
    let stop_limit = Duration::from_millis(bounds.invocation_ms() + bounds.timeout_ms) + STEP_LIMIT;
    let seen = within(stop_limit, workload.stop()).await.context("the workload has failed")?;
    let (affected, (liveness, final_state)) = match affected {
        Ok(affected) => (affected, end(&context, &plan, &executions).await?),
        Err(error) => (InjectedFaults::default(), cut_short(&context, &plan, Vec::new(), error)?),
    };
    let mut entries = context.recorder.take();
    for (_, outcome) in entries.iter_mut().filter_map(|entry| entry.end.as_mut()) {
        outcome.host = outcome.host.map(|id| context.ids.number(id));
    }
    Ok(Evidence {
        plan,
        bounds,
        version,
        machine,
        entries,
        windows: affected.windows,
        missed: affected.missed,
        samples: seen.samples,
        statuses: seen.statuses,
        population: seen.population,
        stalls: seen.stalls,
        instance_counts: seen.instance_counts,
        busy_until_us,
        liveness,
        final_state,
    })
}

/// Checks that the cluster works and collects its final state.
async fn end(
    context: &RunContext,
    plan: &Plan,
    executions: &ExecutionLog,
) -> Result<(Vec<LivenessCheck>, FinalState)> {
    context.recorder.note("all faults are healed")?;
    let ended = collect::ended(context, plan).await;
    if !ended.is_empty() {
        let why = anyhow!("nodes {ended:?} ended without being killed");
        return cut_short(context, plan, ended, why);
    }
    // Each of these checks has a deadline of its own.
    let liveness = collect::liveness(context, plan).await?;
    context.recorder.note("collecting the final state")?;
    // Several waits may each last until their end, and a long run leaves more to read.
    let limit = 2 * STEP_LIMIT + Duration::from_secs(plan.seconds);
    let collected = within(limit, collect::final_state(context, plan, executions)).await;
    match collected.context("cannot collect the final state") {
        Ok(final_state) => Ok((liveness, final_state)),
        Err(error) => cut_short(context, plan, collect::ended(context, plan).await, error),
    }
}

/// The final state of a run that was stopped early after nodes had panicked or ended by themselves, or tenants had seen a
/// violation.
///
/// # Errors
/// With `why`, if none of that has happened.
fn cut_short(
    context: &RunContext,
    plan: &Plan,
    ended: Vec<u64>,
    why: anyhow::Error,
) -> Result<(Vec<LivenessCheck>, FinalState)> {
    let panics = collect::panics(context, plan);
    let tenants = plan.has_tenants().then(|| context.tenants.lock().clone());
    let tenants_hold = tenants.iter().flat_map(invariants::of_tenants).all(|finding| finding.holds());
    if panics.is_empty() && ended.is_empty() && tenants_hold {
        return Err(why);
    }
    Ok((
        Vec::new(),
        FinalState { panics, ended, tenants, cut_short: Some(format!("{why:#}")), ..FinalState::default() },
    ))
}

async fn prepare(context: &RunContext, plan: &Plan, executions: &ExecutionLog) -> Result<()> {
    let RunContext { cluster, keys, jobs, .. } = context;
    let root = cluster.client();
    let guests = (0..plan.workers).map(catalog::guest);
    let holders = (0..plan.workers).map(catalog::holder);
    let all = ACCOUNTS.iter().map(|name| (*name).to_owned()).chain(guests).chain(holders);
    for account in all {
        root.create_account(&account, Role::User).await?;
        if !account.starts_with("guest") {
            root.put_grant(&account, "*", &[Action::Invoke]).await?;
        }
        if !account.starts_with("holder") {
            let made = root.create_key(&account, &CreateKey::default()).await?;
            keys.put(&account, &made.id, &made.key);
        }
    }
    let tenant = tenant(cluster).await?;
    for (name, spec) in catalog::invoked(executions, &jobs.log, context.bounds.timeout_ms)? {
        let owner = if [catalog::HOG, catalog::MODEST].contains(&name) { &tenant } else { &root };
        owner.put_function(name, &spec).await.with_context(|| format!("cannot deploy {name}"))?;
    }
    for worker in 0..plan.workers {
        // Owned by root, because an admin who owns a function cannot be deleted.
        let never_invoked = functions::command("/never/launched");
        root.put_function(&catalog::ruled(worker), &never_invoked).await.context("cannot deploy")?;
    }
    for (_, name) in catalog::INVOKED {
        if ![catalog::CRASH].contains(&name) {
            root.wait_ready(name, DEADLINE).await?;
        }
    }
    root.wait_ready(catalog::OUTLIVING, DEADLINE).await?;
    if plan.has_volume() {
        volume::prepare(context).await.context("cannot deploy the app with the volume")?;
    }
    if plan.has_tenants() {
        tenants::prepare(context).await.context("cannot deploy the app with tenants")?;
    }
    cluster.await_applied().await
}

/// Creates [`catalog::TENANT`], and returns its client.
async fn tenant(cluster: &Cluster) -> Result<Client> {
    let root = cluster.client();
    let instances = Some(catalog::INSTANCES_MAX.into());
    root.create_account(catalog::TENANT, Role::Admin).await?;
    root.set_limits(catalog::TENANT, &Limits { instances, ..Limits::default() }).await?;
    cluster.client_for(catalog::TENANT).await
}
