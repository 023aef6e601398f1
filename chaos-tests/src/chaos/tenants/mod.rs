//! The workload of a run with the fault `host-loss`: the [`app`] has tenants, each with a replicated volume, which store rows and
//! read them back. They sleep, give way to each other, and are redeployed. The invariants judge its [`history`].
//!
//! No loss is ever accepted: whatever a minority of the hosts suffers, every row that a client has seen must stay.

pub mod history;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use http::Method;
use muster_api::FunctionSpec;
use muster_testing::wait::{DEADLINE, until_within};
use serde::Deserialize;
use serde_json::json;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use self::history::{Content, Response, TENANTS, TenantHistory};
use super::background::LAUNCH_PAUSE;
use super::catalog::{INSTANCES_MAX, PER_TENANT};
use super::plan::Plan;
use super::rng::Rng;
use super::volume::app;
use super::volume::files::{self, Files};
use super::volume::requests::{request, succeed};
use super::workload::{RunContext, rest};

/// Each row is a file, and the evidence lists the rows of each read. A long run sends its requests less often.
const REQUESTS_MAX: u64 = 4_000;
const PAUSE_MIN_MS: u64 = 100;
const READS_PERCENT: u64 = 10;
/// How much longer than its planned seconds a run may take for the loss of a host.
const OVERTIME_SECONDS: u64 = 60;
/// About the time of a launch.
const LIST_EVERY: Duration = Duration::from_millis(300);
const RESTART_EVERY: Duration = Duration::from_secs(15);
const RESTART_LIMIT: Duration = Duration::from_secs(5);
/// Above the stream of the workload with a volume.
const STREAM: u64 = 2_100;

#[derive(Deserialize)]
struct ListedInstance {
    id: String,
    tenant: Option<String>,
    ended_at: Option<String>,
}

/// Deploys the app, and waits until it serves a tenant.
pub(super) async fn prepare(context: &RunContext) -> Result<()> {
    context.cluster.client().put_function(PER_TENANT, &spec(context)?).await?;
    until_within("a tenant is created", DEADLINE, || send(context, 1, history::BUSIEST, None)).await
}

/// Sends requests through one node. No write is repeated, and no other node's writes have the same numbers.
pub(super) async fn work(context: RunContext, plan: Plan, node: u64, stop: CancellationToken) -> Result<()> {
    let mut rng = Rng::new(plan.seed, STREAM + node);
    let turns = REQUESTS_MAX / plan.nodes;
    let pause = Duration::from_millis(PAUSE_MIN_MS.max((plan.seconds + OVERTIME_SECONDS) * 1_000 / turns));
    for turn in 0..turns {
        if stop.is_cancelled() {
            break;
        }
        let tenant = history::draw(&mut rng);
        let row = (!rng.chance(READS_PERCENT)).then(|| history::row(tenant, turn * plan.nodes + node));
        if let Err(error) = send(&context, node, tenant, row).await {
            context.recorder.note(&format!("tenant {tenant}: row {row:?} through node {node}: {error:#}"))?;
        }
        rest(&stop, pause).await;
    }
    Ok(())
}

/// Lists the instances through each node in turn.
pub(super) async fn watch(context: RunContext, plan: Plan, stop: CancellationToken) -> Result<()> {
    for node in (1..=plan.nodes).cycle().take_while(|_| !stop.is_cancelled()) {
        let _faults_may_prevent_it = list(&context, node).await;
        rest(&stop, LIST_EVERY).await;
    }
    Ok(())
}

/// Deploys new versions, to which the tenants must move.
pub(super) async fn redeploy(context: RunContext, stop: CancellationToken) -> Result<()> {
    let client = context.cluster.client();
    let spec = spec(&context)?;
    loop {
        rest(&stop, RESTART_EVERY).await;
        if stop.is_cancelled() {
            return Ok(());
        }
        context.recorder.note("tenants: restarting the app")?;
        let _faults_may_prevent_it = timeout(RESTART_LIMIT, client.restart_function(PER_TENANT, &spec)).await;
    }
}

/// Reads the files of all tenants, within one deadline. The first failure ends that, and is recorded for the invariants.
///
/// # Errors
/// If a record of the writers cannot be read.
pub(super) async fn finish(context: &RunContext) -> Result<TenantHistory> {
    let within = Duration::from_millis(context.bounds.settle_ms) + LAUNCH_PAUSE;
    let began = Instant::now();
    for tenant in 0..TENANTS {
        let id = history::id(tenant);
        let what = format!("{id} returns its files");
        let left = within.saturating_sub(began.elapsed());
        if let Err(error) = until_within(&what, left, || send(context, 1, tenant, None)).await {
            context.tenants.lock().unread.push(format!("{error:#}"));
            break;
        }
        let writers = app::writers(&writers_file(context.cluster.dir()).with_extension(&id))?;
        context.tenants.lock().writers.insert(id, writers);
    }
    // A copy, because the history is still judged if a later step fails.
    Ok(context.tenants.lock().clone())
}

fn spec(context: &RunContext) -> Result<FunctionSpec> {
    let dir = context.cluster.dir();
    let mut base = app::base_spec(dir, &writers_file(dir), context.bounds.timeout_ms)?;
    base.scaling.max = INSTANCES_MAX;
    base.scaling.sleep_after_ms = serde_json::from_value(json!(1_000))?;
    let mut spec = base;
    spec.set_setting("volumes", json!([app::volume_spec()]))?;
    spec.set_setting("tenants", json!({ "from": "header" }))?;
    Ok(spec)
}

fn writers_file(dir: &Path) -> PathBuf {
    dir.join("tenant-writers")
}

/// Writes a row, or reads all if none is given. Records a successful response.
async fn send(context: &RunContext, node: u64, tenant: u64, row: Option<u64>) -> Result<()> {
    let RunContext { cluster, recorder, ids, .. } = context;
    let path = format!("/function/{PER_TENANT}");
    let unsent = match row {
        Some(row) => request(cluster, node, Method::POST, &format!("{path}/{row}")).body(files::content(row)),
        None => request(cluster, node, Method::GET, &path),
    };
    let sent_us = recorder.now_us();
    let response = succeed(unsent.header("muster-tenant", history::id(tenant))).await?;
    let received_us = recorder.now_us();
    let content = row.map_or_else(|| Content::Read(Files::of_tar(&response.body)), Content::Wrote);
    let instance = response.instance.context("the response names no instance")?;
    let host = ids.number(response.node.context("the response names no node")?);
    context.tenants.lock().responses.push(Response { tenant, instance, host, sent_us, received_us, content });
    Ok(())
}

async fn list(context: &RunContext, node: u64) -> Result<()> {
    let path = format!("/v1/instances?function={PER_TENANT}&consistency=local");
    let response = succeed(request(&context.cluster, node, Method::GET, &path)).await?;
    let listed: Vec<ListedInstance> = serde_json::from_slice(&response.body)?;
    let live = listed.into_iter().filter(|instance| instance.ended_at.is_none());
    let mut of_tenants = live.filter_map(|instance| Some((instance.tenant?, instance.id))).peekable();
    // A listing without tenants proves nothing.
    if of_tenants.peek().is_some() {
        context.tenants.lock().add_listing(of_tenants);
    }
    Ok(())
}
