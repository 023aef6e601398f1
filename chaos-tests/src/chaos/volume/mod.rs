//! The workload of a run with the fault `piece-damage`: an [`app`] stores numbered [`files`] in a volume, while [`snapshots`] are
//! taken and exported, and the app is restarted. The invariants judge its [`history`].
//!
//! The volume does not fail over. So only a fault that destroys its host's data may cost a write, and only then does the workload
//! accept a loss. After a kill, a power cut, a full disk, a drain or the removal of a node, every write must be there.

pub mod app;
pub mod files;
pub mod history;
pub(super) mod requests;
pub(super) mod snapshots;

use std::time::Duration;

use anyhow::Result;
use muster_testing::wait::{DEADLINE, until_within};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::history::{AcceptedLoss, AcknowledgedWrite, VolumeHistory};
use super::background::LAUNCH_PAUSE;
use super::catalog::STATEFUL;
use super::members;
use super::plan::Plan;
use super::rng::Rng;
use super::workload::{RunContext, rest};

/// Each write is a file, and a volume holds one for each 8 KiB of its size. A long run writes more slowly.
const WRITES_MAX: u64 = 3_000;
const WRITE_PAUSE_MIN_MS: u64 = 100;
/// The evidence lists the files of each snapshot. A long run takes them less often.
const SNAPSHOTS_MAX: u64 = 200;
const SNAPSHOT_PAUSE_MIN_MS: u64 = 1_000;
/// The app is restarted after this many snapshots, so that its volume is closed and gets another writer.
const RESTART_EVERY: u64 = 4;
const RESTART_LIMIT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Above the streams of all workers and of the senders of jobs.
const STREAM: u64 = 2_000;

/// Deploys the app, and waits until it is ready.
pub(super) async fn prepare(context: &RunContext) -> Result<()> {
    let client = context.cluster.client();
    let spec = app::spec(context.cluster.dir(), context.bounds.timeout_ms)?;
    client.put_function(STATEFUL, &spec).await?;
    client.wait_ready(STATEFUL, DEADLINE).await?;
    Ok(())
}

/// Sends writes through one node. No write is repeated, and no other node's writes have the same numbers.
pub(super) async fn write(context: RunContext, plan: Plan, node: u64, stop: CancellationToken) -> Result<()> {
    let turns = WRITES_MAX / plan.nodes;
    let pause = Duration::from_millis(WRITE_PAUSE_MIN_MS.max(plan.seconds * 1_000 / turns));
    for turn in 0..turns {
        if stop.is_cancelled() {
            break;
        }
        let number = turn * plan.nodes + node;
        context.recorder.note(&format!("volume: write {number} through node {node}"))?;
        let sent_us = context.recorder.now_us();
        if let Ok(host_id) = requests::write(&context.cluster, node, number).await {
            let acknowledged_us = context.recorder.now_us();
            let host = context.ids.number(host_id);
            context.volume.lock().writes.push(AcknowledgedWrite { number, host, sent_us, acknowledged_us });
        }
        rest(&stop, pause).await;
    }
    Ok(())
}

/// Does what the app's owner would: takes snapshots, exports them, and restarts the app.
pub(super) async fn operate(context: RunContext, plan: Plan, stop: CancellationToken) -> Result<()> {
    stop.run_until_cancelled(operate_forever(&context, &plan)).await.unwrap_or(Ok(()))
}

/// Reads the app's files, takes a last snapshot, and exports all that are kept. What fails is recorded for the invariants.
///
/// # Errors
/// If the record of the writers cannot be read.
pub(super) async fn finish(context: &RunContext, plan: &Plan) -> Result<VolumeHistory> {
    let within = Duration::from_millis(context.bounds.settle_ms);
    let read = || async {
        accept_due_loss(context, 1).await?;
        requests::live_files(&context.cluster, 1).await
    };
    let live = until_within("the app returns its files", within + LAUNCH_PAUSE, read).await;
    let saved = until_within("a last snapshot is stored", within, || snapshots::take(context, 1)).await;
    let mut failures = Vec::new();
    failures.extend(saved.err());
    for node in 1..=plan.nodes {
        failures.extend(snapshots::read_all(context, node, within).await.err());
    }
    let mut history = std::mem::take(&mut *context.volume.lock());
    history.live = live.map_err(|error| format!("{error:#}"));
    history.snapshot_failures = failures.iter().map(|error| format!("{error:#}")).collect();
    history.writers = app::writers(&context.cluster.dir().join(app::WRITERS_FILE))?;
    Ok(history)
}

async fn operate_forever(context: &RunContext, plan: &Plan) -> Result<()> {
    let mut rng = Rng::new(plan.seed, STREAM);
    let pause = Duration::from_millis(SNAPSHOT_PAUSE_MIN_MS.max(plan.seconds * 1_000 / SNAPSHOTS_MAX));
    for round in 1_u64.. {
        sleep(pause).await;
        let node = rng.between(1, plan.nodes);
        let _repeated_in_the_next_round = accept_due_loss(context, node).await;
        match snapshots::take(context, node).await {
            // Later snapshots would displace one that cannot be read, and the end of the run would not find it.
            Ok(number) => {
                while snapshots::read(context, rng.between(1, plan.nodes), number).await.is_err() {
                    sleep(RETRY_PAUSE).await;
                }
            }
            Err(error) => context.recorder.note(&format!("volume: no snapshot: {error:#}"))?,
        }
        if round.is_multiple_of(RESTART_EVERY) {
            context.recorder.note("volume: restarting the app")?;
            let _faults_may_prevent_it = timeout(RESTART_LIMIT, restart(context)).await;
        }
    }
    Ok(())
}

async fn restart(context: &RunContext) -> Result<()> {
    let client = context.cluster.client();
    let deployed = client.function(STATEFUL).await?;
    client.restart_function(STATEFUL, &deployed.spec).await?;
    Ok(())
}

/// Accepts the loss if the volume is stranded on a host whose data a fault has destroyed, although all nodes are back.
async fn accept_due_loss(context: &RunContext, node: u64) -> Result<()> {
    let RunContext { cluster, recorder, ids, .. } = context;
    let volume = requests::volume(cluster, node).await?;
    let was_destroyed = volume.node.is_some_and(|id| ids.rebuilds(ids.number(id)) > 0);
    if volume.state != "stranded" || !was_destroyed {
        return Ok(());
    }
    members::complete(cluster, ids).await?;
    recorder.note(&format!("volume: accepting the loss through node {node}"))?;
    let begin_us = recorder.now_us();
    // Recorded first, because the workload may be stopped during the request.
    context.volume.lock().losses.push(AcceptedLoss { begin_us, end_us: u64::MAX });
    let may_have_effect = requests::accept_loss(cluster, node, &volume.id).await;
    let mut history = context.volume.lock();
    history.losses.pop();
    if may_have_effect {
        history.losses.push(AcceptedLoss { begin_us, end_us: recorder.now_us() });
    }
    Ok(())
}
