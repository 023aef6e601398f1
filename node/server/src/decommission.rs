//! The last steps of a node that is removed from the cluster. In an orderly removal its instances are moved to other
//! nodes, it finishes its requests, ships its usage, reports that it has left, and waits until the cluster confirms the
//! removal. In both cases, orderly or forced, it removes all instances from its host, because the cluster no longer
//! manages them. A node that only stops ends the instances with volumes that cannot outlive it.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures_util::future::join_all;
use muster_agent::engines::{EngineConnector, Engines, UNRESPONSIVE_RETRY, is_unresponsive};
use muster_consensus::Consensus;
use muster_controller::metering::Meter;
use muster_core::functions::EngineKind;
use muster_core::ids::{ClusterId, Incarnation, InstanceId, NodeId};
use muster_core::members::Command as Members;
use muster_core::units::Millis;
use muster_core::{ClusterState, Command, mutant};
use muster_engine::{Engine, EngineError};
use muster_net::tasks::Retry;
use tokio::time::{sleep, timeout};

/// The pause before a failed step is repeated.
const RETRY: Retry = Retry::every(Duration::from_millis(100));
/// The least time between two checks for a removal. Otherwise each log entry would wake the main thread.
const CHECK_PAUSE: Duration = Duration::from_millis(100);
/// How long one attempt to ship the usage may take.
const SETTLE_LIMIT: Duration = Duration::from_secs(2);
/// How long an instance without volumes may take to end after SIGTERM. It has no requests.
const GRACE: Millis = Millis(1_000);
/// The longest grace period of an instance with a volume. It must be shorter than [`RETIRE_LIMIT`].
const SAVE_MAX: Millis = Millis::from_secs(10);
/// How long a removed node may take to remove its instances. The engine may be busy.
const CLEAR_LIMIT: Duration = Duration::from_secs(60);
/// Additional time for other tasks, such as answers to other nodes.
const SLACK: Duration = Duration::from_secs(7);
/// How long a stopping node may take to remove resources that it prepared for new instances. A busy Docker Engine needs
/// seconds for each container. The next start removes the rest.
const RETIRE_LIMIT: Duration = Duration::from_secs(15);

/// Knows which instances need time to save their data.
pub(crate) struct Graces {
    state: Arc<ClusterState>,
    usual: Millis,
}

impl Graces {
    pub(crate) fn new(consensus: &Consensus, stop_grace_ms: u64) -> Self {
        Graces { state: consensus.cluster_state(), usual: Millis(stop_grace_ms) }
    }

    /// For a node that has no store to read.
    pub(crate) fn without_state(stop_grace_ms: u64) -> Self {
        Graces { state: Arc::default(), usual: Millis(stop_grace_ms) }
    }

    /// `None` for an instance without volumes. One that the state does not list may have some.
    fn time_to_save(&self, id: InstanceId) -> Option<Millis> {
        let has_volumes = self.state.instances.get(id).is_none_or(|instance| !instance.volumes.is_empty());
        has_volumes.then(|| self.state.grace_of(id, self.usual).min(SAVE_MAX))
    }
}

/// Resolves once the node is being removed and has no instances, open volumes or async invocations left. Never resolves for a forced removal.
pub(crate) async fn drained(consensus: &Consensus) {
    let node = consensus.node();
    let mut changes = consensus.changes();
    loop {
        let drained = consensus.with_state(|state| {
            let wanted = state.members.removal(node).is_some_and(|removal| !removal.force);
            wanted
                && state.instances.on_node(node).next().is_none()
                && state.background_calls_on(node) == 0
                && state.volumes.open_on(node).next().is_none()
        });
        if drained {
            return;
        }
        sleep(CHECK_PAUSE).await;
        if changes.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// Ships the last usage and reports that this node has left. Its requests must have ended.
pub(crate) async fn leave(consensus: &Consensus, incarnation: Incarnation, meter: &Meter) {
    let node: NodeId = consensus.node();
    while !meter.settle(SETTLE_LIMIT).await {
        tracing::info!("waiting for a quorum to record the last usage");
    }
    let attempt = || async {
        let proposed = consensus.propose(Command::Members(Members::Leave { node, incarnation })).await;
        let result = proposed
            .inspect_err(|error| tracing::info!(%error, "this node waits for a quorum to leave the cluster"))
            .ok()?;
        result
            .inspect_err(|rejection| tracing::warn!(%rejection, "the cluster refused to remove this node"))
            .ok()
    };
    RETRY.until_some(attempt).await;
    tracing::info!("this node has left and waits for the cluster to confirm its removal");
}

/// How long the last tasks of a stopping node may take.
pub(crate) fn stop_limit(is_removed: bool) -> Duration {
    let clearing = if is_removed { CLEAR_LIMIT } else { RETIRE_LIMIT };
    clearing + SLACK
}

/// Removes all instances and prepared resources of a removed node.
pub(crate) async fn clear(engines: &Engines, graces: &Graces) {
    with_limit(async {
        clear_engines(engines, graces).await;
        Ok(())
    })
    .await;
}

/// Like [`clear`], for a node that did not register as a host since its start.
pub(crate) async fn clear_unhosted(engines: &dyn EngineConnector, cluster: ClusterId, graces: &Graces) {
    with_limit(async {
        let connect = || async {
            match engines.connect(cluster).await {
                Err(error) if is_unresponsive(&error) => None,
                connected => Some(connected),
            }
        };
        clear_engines(&UNRESPONSIVE_RETRY.until_some(connect).await?, graces).await;
        Ok(())
    })
    .await;
}

async fn with_limit(clearing: impl Future<Output = anyhow::Result<()>>) {
    if mutant!("removed-leaves-instances") {
        return;
    }
    let cleared = timeout(CLEAR_LIMIT, clearing).await;
    if let Err(error) = cleared.context("the time limit has passed").flatten() {
        tracing::warn!("some instances of this node may still exist on this host: {error:#}");
    }
}

async fn clear_engines(engines: &Engines, graces: &Graces) {
    join_all(engines.values().map(|engine| clear_engine(engine.as_ref(), graces))).await;
}

async fn clear_engine(engine: &dyn Engine, graces: &Graces) {
    if let Some(guard) = engine.guard() {
        guard.dismiss().await;
    }
    let attempt = || async {
        match clear_listed(engine, graces).await {
            Ok(0) => return Some(()),
            Ok(instances) => {
                tracing::info!(kind = %engine.kind(), instances, "removed the instances on this host")
            }
            Err(error) => {
                tracing::warn!(kind = %engine.kind(), "some instances could not be removed yet: {}", error.reason());
            }
        }
        // Instances that were being launched may be listed only now.
        None
    };
    RETRY.until_some(attempt).await;
}

/// Removes the listed instances and returns their number.
async fn clear_listed(engine: &dyn Engine, graces: &Graces) -> Result<usize, EngineError> {
    let running = engine.list().await?;
    let stop = |id: InstanceId| engine.stop(id, graces.time_to_save(id).unwrap_or(GRACE));
    let stopped = join_all(running.iter().map(|running| stop(running.instance))).await;
    stopped.into_iter().collect::<Result<Vec<()>, _>>()?;
    engine.clear().await?;
    Ok(running.len())
}

/// Removes the resources that this node prepared for new instances, and stops the processes that have volumes.
pub(crate) async fn retire(engines: &Engines, graces: &Graces) {
    let retired = join_all(engines.values().map(|engine| engine.retire()));
    let (retired, stopped) =
        tokio::join!(timeout(RETIRE_LIMIT, retired), timeout(RETIRE_LIMIT, stop_writers(engines, graces)));
    if retired.is_err() {
        tracing::warn!("resources that were prepared for new instances were not removed in time");
    }
    if let Err(error) = stopped.context("the time limit has passed").flatten() {
        tracing::warn!("instances with volumes may not have saved their data: {error:#}");
    }
}

/// Stops the instances of the process engine that have volumes. The end of the node would kill them without SIGTERM.
async fn stop_writers(engines: &Engines, graces: &Graces) -> anyhow::Result<()> {
    let Some(engine) = engines.get(&EngineKind::Process) else { return Ok(()) };
    if let Some(guard) = engine.guard() {
        guard.dismiss().await;
    }
    let mut stops = Vec::new();
    for running in engine.list().await? {
        if let Some(grace) = graces.time_to_save(running.instance) {
            stops.push(engine.stop(running.instance, grace));
        }
    }
    join_all(stops).await.into_iter().collect::<Result<Vec<()>, _>>()?;
    Ok(())
}
