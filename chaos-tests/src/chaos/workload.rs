//! The workload: workers that execute their planned operations, and probes that write all the time.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::catalog::{ACCOUNTS, INTERVAL, OUTLIVING, REDEPLOYED};
use super::evidence::{Bounds, Population, Sample};
use super::execute::{Keys, execute};
use super::history::Recorder;
use super::instance_counts::{self, InstanceCounts};
use super::jobs::{self, Jobs};
use super::members::Ids;
use super::op::{Mode, Op, Outcome, Verdict};
use super::plan::{Plan, Task};
use super::status::{self, StatusSample};
use super::tenants::history::TenantHistory;
use super::volume::history::VolumeHistory;
use super::{background, revocations, tenants, volume, watch};
use crate::{Cluster, Engine};

/// Probes write often and with a short timeout, because the gaps between their successful writes are measured.
const PROBE_EVERY: Duration = Duration::from_millis(150);
const PROBE_LIMIT: Duration = Duration::from_millis(1_500);
/// Short, so that a slow node does not delay the next write.
const READ_BACK_LIMIT: Duration = Duration::from_millis(250);
/// Enough time for the new version's instances to become ready, and short enough for several rollouts per run.
const REDEPLOY_EVERY: Duration = Duration::from_millis(1_500);
/// Several times within a permission lease.
const OUTLIVE_EVERY: Duration = Duration::from_millis(400);
const INVOKE_EVERY: Duration = Duration::from_secs(1);
/// After this many writes, a probe uses a new register.
const PROBE_EPOCH: u64 = 60;
const STALL_EVERY: Duration = Duration::from_millis(100);
/// If a write or a timer takes longer than this, the machine is too slow to measure recovery.
const STALL_MIN_US: u64 = 300_000;
const STALLS_MAX: usize = 100_000;

/// What all tasks of a run share.
#[derive(Clone, Debug)]
pub struct RunContext {
    pub cluster: Arc<Cluster>,
    pub recorder: Arc<Recorder>,
    pub keys: Arc<Keys>,
    pub jobs: Arc<Jobs>,
    pub ids: Arc<Ids>,
    /// Stays empty in a run without a volume.
    pub volume: Arc<Mutex<VolumeHistory>>,
    /// Stays empty in a run without tenants.
    pub tenants: Arc<Mutex<TenantHistory>>,
    pub bounds: Bounds,
    pub engine: Engine,
}

impl RunContext {
    /// Records an operation, sends it, and records its outcome.
    ///
    /// # Errors
    /// If it cannot be recorded.
    pub async fn act(&self, worker: u64, node: u64, op: &Op, limit: Option<Duration>) -> Result<Outcome> {
        let id = self.recorder.begin(worker, node, op)?;
        let wait = Duration::from_millis(self.bounds.limit_ms(op));
        let outcome = execute(&self.cluster, &self.keys, node, id, op, limit, wait).await?;
        self.recorder.end(id, outcome.clone())?;
        Ok(outcome)
    }
}

/// The running workload.
#[derive(Debug)]
pub struct Workload {
    stop: CancellationToken,
    tasks: JoinSet<Result<()>>,
    seen: Arc<Mutex<RunObservations>>,
}

/// What was recorded besides the operations.
#[derive(Debug, Default)]
pub struct RunObservations {
    pub samples: Vec<Sample>,
    pub statuses: Vec<StatusSample>,
    pub population: Vec<Population>,
    pub stalls: Vec<(u64, u64)>,
    pub instance_counts: InstanceCounts,
}

impl Workload {
    /// Starts all tasks. `scratch` is a file on the same disk as the nodes' data.
    ///
    /// # Errors
    /// If this file cannot be created.
    pub fn start(context: &RunContext, plan: &Plan, scratch: &Path) -> Result<Self> {
        let stop = CancellationToken::new();
        let mut tasks = JoinSet::new();
        let seen = Arc::default();
        let scratch = File::create(scratch).context("cannot make a scratch file")?;
        tasks.spawn(instance_counts::watch(context.clone(), plan.nodes, Arc::clone(&seen), stop.clone()));
        tasks.spawn(watch_machine(context.clone(), scratch, Arc::clone(&seen), stop.clone()));
        for worker in 0..plan.workers {
            tasks.spawn(work(context.clone(), plan.clone(), worker, stop.clone()));
        }
        for node in 1..=plan.nodes {
            tasks.spawn(probe(context.clone(), plan.clone(), node, stop.clone()));
            tasks.spawn(outlive(context.clone(), plan.clone(), node, stop.clone()));
            tasks.spawn(invoke_steadily(context.clone(), plan.clone(), node, stop.clone()));
            tasks.spawn(status::watch(context.clone(), node, Arc::clone(&seen), stop.clone()));
            tasks.spawn(watch::node(context.clone(), node, Arc::clone(&seen), stop.clone()));
        }
        tasks.spawn(watch::population(context.clone(), Arc::clone(&seen), stop.clone()));
        tasks.spawn(background::work(context.clone(), plan.clone(), stop.clone()));
        for key in 0..jobs::KEYS {
            tasks.spawn(jobs::ordered(context.clone(), plan.clone(), key, stop.clone()));
        }
        tasks.spawn(jobs::poison(context.clone(), plan.clone(), stop.clone()));
        tasks.spawn(revocations::work(context.clone(), plan.clone(), stop.clone()));
        tasks.spawn(redeploy(context.clone(), plan.clone(), stop.clone()));
        if plan.has_volume() {
            for node in 1..=plan.nodes {
                tasks.spawn(volume::write(context.clone(), plan.clone(), node, stop.clone()));
            }
            tasks.spawn(volume::operate(context.clone(), plan.clone(), stop.clone()));
        }
        if plan.has_tenants() {
            for node in 1..=plan.nodes {
                tasks.spawn(tenants::work(context.clone(), plan.clone(), node, stop.clone()));
            }
            tasks.spawn(tenants::watch(context.clone(), plan.clone(), stop.clone()));
            tasks.spawn(tenants::redeploy(context.clone(), stop.clone()));
        }
        Ok(Workload { stop, tasks, seen })
    }

    /// Waits for running operations.
    ///
    /// # Errors
    /// If a worker failed.
    pub async fn stop(mut self) -> Result<RunObservations> {
        self.stop.cancel();
        while let Some(ended) = self.tasks.join_next().await {
            ended.context("a worker panicked")??;
        }
        Ok(std::mem::take(&mut *self.seen.lock()))
    }
}

async fn work(context: RunContext, plan: Plan, worker: u64, stop: CancellationToken) -> Result<()> {
    for step in plan.steps(worker) {
        if stop.is_cancelled() {
            break;
        }
        context.act(worker, step.node, &step.op, None).await?;
        rest(&stop, step.pause).await;
    }
    Ok(())
}

/// Invokes a function with `serve_without_quorum` through one node. Other workers wait for writes during an outage.
async fn outlive(context: RunContext, plan: Plan, node: u64, stop: CancellationToken) -> Result<()> {
    let function = OUTLIVING.to_owned();
    let caller = ACCOUNTS[0].to_owned();
    let op = Op::Invoke { function, caller, work_ms: 0, mode: Mode::Answer };
    while !stop.is_cancelled() {
        context.act(plan.worker(Task::Outliving { node }), node, &op, None).await?;
        rest(&stop, OUTLIVE_EVERY).await;
    }
    Ok(())
}

/// Invokes an ordinary function through one node. It does not wait for responses, so one that hangs hides no recovery.
async fn invoke_steadily(context: RunContext, plan: Plan, node: u64, stop: CancellationToken) -> Result<()> {
    let function = INTERVAL.to_owned();
    let caller = ACCOUNTS[0].to_owned();
    let op = Op::Invoke { function, caller, work_ms: 0, mode: Mode::Answer };
    let worker = plan.worker(Task::Steady { node });
    let mut sent = JoinSet::new();
    while !stop.is_cancelled() {
        let context = context.clone();
        let op = op.clone();
        sent.spawn(async move { context.act(worker, node, &op, None).await.map(drop) });
        rest(&stop, INVOKE_EVERY).await;
        while let Some(ended) = sent.try_join_next() {
            ended.context("an invocation panicked")??;
        }
    }
    sent.join_all().await.into_iter().collect()
}

/// Deploys new versions of functions under load. Instances of the old version must finish their requests.
async fn redeploy(context: RunContext, plan: Plan, stop: CancellationToken) -> Result<()> {
    let worker = plan.worker(Task::Deployments);
    let mut specs = Vec::new();
    for name in REDEPLOYED {
        let deployed: muster_api::Function = context.cluster.get(1, &format!("/v1/functions/{name}")).await?;
        specs.push((name, deployed.spec));
    }
    for (version, node) in (1_u64..).zip((1..=plan.nodes).cycle()) {
        rest(&stop, REDEPLOY_EVERY).await;
        if stop.is_cancelled() {
            break;
        }
        let turn = usize::try_from(version % specs.len() as u64).context("a small number")?;
        let (name, spec) = &mut specs[turn];
        spec.env.insert("VERSION".into(), version.to_string());
        let spec = serde_json::to_value(&*spec).context("a spec is plain data")?;
        context.act(worker, node, &Op::Deploy { function: (*name).to_owned(), spec }, None).await?;
    }
    Ok(())
}

/// Writes to its own registers through one node and reads each write immediately: locally from the same node, and through
/// another one.
async fn probe(context: RunContext, plan: Plan, node: u64, stop: CancellationToken) -> Result<()> {
    let worker = plan.worker(Task::Probe { node });
    for rev in 1.. {
        if stop.is_cancelled() {
            break;
        }
        let op = Op::PutFunction { name: probed(node, rev), rev };
        let written = context.act(worker, node, &op, Some(PROBE_LIMIT)).await?;
        if written.verdict == Verdict::Done {
            // Immediately, before the other node has the write anyway.
            for (at, local) in [(node, true), (node % plan.nodes + 1, false)] {
                let read = Op::ReadFunction { name: probed(node, rev), local };
                context.act(worker, at, &read, Some(READ_BACK_LIMIT)).await?;
            }
        }
        rest(&stop, PROBE_EVERY).await;
    }
    Ok(())
}

fn probed(node: u64, rev: u64) -> String {
    format!("probe-{node}-{}", rev / PROBE_EPOCH)
}

/// Measures the time of small synced writes. If they are slow, the nodes' logs are slow too.
async fn watch_machine(
    context: RunContext,
    scratch: File,
    seen: Arc<Mutex<RunObservations>>,
    stop: CancellationToken,
) -> Result<()> {
    let scratch = Arc::new(scratch);
    while !stop.is_cancelled() {
        let begin_us = context.recorder.now_us();
        let file = Arc::clone(&scratch);
        let write = move || (&*file).write_all(b"x").and_then(|()| file.sync_data());
        tokio::task::spawn_blocking(write).await.context("a write panicked")?.context("cannot write")?;
        let timer_us = context.recorder.now_us();
        rest(&stop, STALL_EVERY).await;
        let late_us = context.recorder.now_us().saturating_sub(timer_us + 100_000);
        let took_us = timer_us - begin_us;
        if took_us.max(late_us) > STALL_MIN_US {
            let mut seen = seen.lock();
            if seen.stalls.len() < STALLS_MAX {
                seen.stalls.push((begin_us, context.recorder.now_us()));
            }
        }
    }
    Ok(())
}

pub(super) async fn rest(stop: &CancellationToken, span: Duration) {
    // Either the time is over, or the workload was stopped, which the loop checks.
    let _rested = tokio::time::timeout(span, stop.cancelled()).await;
}
