//! Sends the output of this host's instances to the next hosts, which keep [`copies`](super::copies) (ADR 17).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures_util::StreamExt;
use muster_core::ClusterState;
use muster_core::ids::{InstanceId, NodeId};
use muster_core::instances::Instance;
use muster_core::nodes::Condition;
use muster_core::units::{Millis, Timestamp};
use muster_core::version::SAFE_DEFAULTS_SINCE;
use muster_engine::logs::{Nanos, Origin};
use muster_engine::{Engine, EngineError, LogRead, LogStream};
use tokio::time::{Instant, sleep};

use super::Logs;
use super::copies::{APPEND, Batch, COMPLETE, FOR_EVER, Reach, lines_of};
use super::record::Record;

const SEND_EVERY: Duration = Duration::from_secs(10);
/// How often the disk is searched for the output of instances that the state has forgotten.
const SEARCH_EVERY: Duration = Duration::from_secs(600);
/// How long a line may take from its program to its file.
const WRITTEN_WITHIN: Millis = Millis::from_secs(30);
/// In JSON, it may be six times as long.
const BATCH_BYTES: usize = 128 << 10;
/// What a record takes besides its text.
const RECORD_BYTES: usize = 32;
const CALL_LIMIT: Duration = Duration::from_secs(10);
/// A cluster of this size survives the loss of two hosts, so its output does too.
const TWO_KEEPERS_FROM: usize = 5;
const HAND_OVER_RETRY: Duration = Duration::from_secs(1);

/// What one keeper has got.
#[derive(Debug, Default)]
pub(super) struct Sent {
    searched_at: Option<Instant>,
    instances: BTreeMap<InstanceId, Progress>,
}

#[derive(Clone, Copy, Debug)]
struct Progress {
    reach: Reach,
    read_at: Nanos,
    /// The end or the sleep of the instance, if all lines from before it were sent.
    settled: Option<Timestamp>,
}

impl Logs {
    /// Never returns.
    pub(super) async fn send_copies(self) {
        let mut has_failed = false;
        loop {
            sleep(SEND_EVERY).await;
            let sent = self.send_own(false).await;
            if let Err(error) = &sent
                && !has_failed
            {
                tracing::info!("the output of instances is not copied to another host for now: {error:#}");
            }
            has_failed = sent.is_err();
        }
    }

    /// For a node that leaves: returns when another one has its output, and the copies that it keeps of hosts that are gone.
    pub async fn hand_over(&self) {
        while let Err(error) = async { self.send_kept().await.and(self.send_own(true).await) }.await {
            tracing::info!("this node waits to hand over the output of its instances: {error:#}");
            sleep(HAND_OVER_RETRY).await;
        }
    }

    /// The next hosts by id that work and stay, in another zone if possible.
    fn keepers(&self, state: &ClusterState) -> Vec<NodeId> {
        let zone = |node| state.nodes.get(node)?.profile.labels.get("zone");
        let able = state.nodes.iter().filter(|(id, node)| {
            self.copies.are_kept()
                && state.version >= SAFE_DEFAULTS_SINCE
                && *id != self.node
                && node.is_working()
                && state.members.removal(*id).is_none()
        });
        let mut keepers: Vec<NodeId> = able.map(|(id, _)| id).collect();
        keepers.sort_by_key(|id| (zone(*id) == zone(self.node), *id < self.node, *id));
        keepers.truncate(if state.nodes.iter().count() >= TWO_KEEPERS_FROM { 2 } else { 1 });
        keepers
    }

    async fn send_own(&self, is_last: bool) -> anyhow::Result<()> {
        let mut sent = self.sent.lock().await;
        let keepers = self.consensus.with_state(|state| self.keepers(state));
        sent.retain(|keeper, _| keepers.contains(keeper));
        let mut outcome = Ok(());
        for keeper in keepers {
            outcome = outcome.and(self.send_own_to(keeper, sent.entry(keeper).or_default(), is_last).await);
        }
        outcome
    }

    async fn send_own_to(&self, keeper: NodeId, sent: &mut Sent, is_last: bool) -> anyhow::Result<()> {
        let began = Nanos::now();
        let state = self.consensus.cluster_state();
        let Some(engines) = self.engines.get() else { return Ok(()) };
        let mut outputs = BTreeMap::new();
        for (id, instance) in state.instances.iter().filter(|(_, instance)| instance.node == self.node) {
            let found = engines.get(&instance.engine).zip(origin_of(&state, id, instance));
            outputs.extend(found.map(|output| (id, output)));
        }
        let is_search = is_last || sent.searched_at.is_none_or(|at| at.elapsed() > SEARCH_EVERY);
        if is_search {
            for (name, _) in state.functions.iter() {
                for engine in engines.values() {
                    let logged = engine.logged(name).await?;
                    outputs.extend(logged.into_iter().map(|origin| (origin.instance, (engine, origin))));
                }
            }
            sent.instances.retain(|id, _| outputs.contains_key(id));
        }
        let now = self.consensus.now();
        let mut unreadable = None;
        for (id, (engine, origin)) in outputs {
            let quiet = state.instances.get(id).map_or(Some(Timestamp(0)), |instance| quiet_since(instance));
            let settled = quiet.filter(|since| *since + WRITTEN_WITHIN < now);
            if settled.is_some() && sent.instances.get(&id).is_some_and(|known| known.settled == settled) {
                continue;
            }
            // After an error, the keeper is asked again what it has.
            let known = sent.instances.remove(&id);
            let read_at = Nanos::now();
            match self.send_instance(keeper, engine, origin, known).await {
                Ok(reach) => {
                    sent.instances.extend(reach.map(|reach| (id, Progress { reach, read_at, settled })))
                }
                Err(error) if error.is::<EngineError>() => unreadable = Some(error),
                Err(error) => return Err(error),
            }
        }
        if is_search {
            sent.searched_at = Some(Instant::now());
        }
        let is_leaving = state.members.removal(self.node).is_some() || state.members.is_removed(self.node);
        match unreadable {
            // The node must be able to leave with a broken disk. Readers learn that lines are missing.
            Some(error) if is_last => {
                tracing::warn!("some output of this node's instances is lost: {error:#}");
                Ok(())
            }
            Some(error) => Err(error),
            // The hand-over may have said already that the copy is complete for ever.
            None if !is_last && is_leaving => Ok(()),
            None => self.say_complete(keeper, self.node, if is_last { FOR_EVER } else { began.0 }).await,
        }
    }

    /// `None` if the engine has no output of the instance.
    async fn send_instance(
        &self,
        keeper: NodeId,
        engine: &Arc<dyn Engine>,
        origin: Origin,
        known: Option<Progress>,
    ) -> anyhow::Result<Option<Reach>> {
        let before = known.map_or(0, |known| known.read_at.min(Nanos::now()).0);
        let read =
            LogRead { after: Nanos(before.saturating_sub(WRITTEN_WITHIN.0 * 1_000_000)), follow: false };
        let lines = match engine.logs(&origin.function, origin.instance, read).await {
            Err(EngineError::NoSuchInstance { .. }) => return Ok(None),
            lines => lines?,
        };
        self.send_lines(keeper, self.node, origin, known.map(|known| known.reach), lines).await.map(Some)
    }

    async fn send_kept(&self) -> anyhow::Result<()> {
        let state = self.consensus.cluster_state();
        let Some(&keeper) = self.keepers(&state).first() else { return Ok(()) };
        for (host, store) in self.copies.stores() {
            if state.nodes.get(host).is_some_and(|node| node.condition != Condition::Down) {
                continue;
            }
            for (name, _) in state.functions.iter() {
                for origin in store.list(name).await {
                    let lines = lines_of(&store, &origin, Nanos(0)).await;
                    self.send_lines(keeper, host, origin, None, lines).await?;
                }
            }
            self.say_complete(keeper, host, self.copies.complete_until(host).await).await?;
        }
        Ok(())
    }

    /// Sends those that the keeper lacks. Returns how far its copy reaches then.
    async fn send_lines(
        &self,
        keeper: NodeId,
        host: NodeId,
        origin: Origin,
        known: Option<Reach>,
        mut lines: LogStream,
    ) -> anyhow::Result<Reach> {
        let peer = self.peer(keeper).context("the other host has left")?;
        let instance = origin.instance;
        let mut batch = Batch { host, origin, records: Vec::new() };
        let before = match known {
            Some(reach) => reach,
            None => APPEND.call(&peer, &batch, CALL_LIMIT).await?,
        };
        let mut reach = before;
        let mut bytes = 0;
        loop {
            let next = lines.next().await.transpose()?;
            if let Some(line) = next.as_ref().filter(|line| !before.includes(line)) {
                reach.extend(line);
                bytes += line.text.len() + RECORD_BYTES;
                batch.records.push(Record::of(instance, line));
            }
            if bytes >= BATCH_BYTES || next.is_none() && bytes > 0 {
                APPEND.call(&peer, &batch, CALL_LIMIT).await?;
                batch.records.clear();
                bytes = 0;
            }
            if next.is_none() {
                return Ok(reach);
            }
        }
    }

    async fn say_complete(&self, keeper: NodeId, host: NodeId, until_ns: u64) -> anyhow::Result<()> {
        let peer = self.peer(keeper).context("the other host has left")?;
        Ok(COMPLETE.call(&peer, &(host, until_ns), CALL_LIMIT).await?)
    }
}

/// `None` if its function was deleted.
fn origin_of(state: &ClusterState, id: InstanceId, instance: &Instance) -> Option<Origin> {
    let born = state.functions.get(instance.function.as_str())?.created_at;
    (born <= instance.placed_at).then(|| Origin {
        instance: id,
        generation: instance.generation,
        function: instance.function.clone(),
        born,
        tenant: instance.tenant.clone(),
    })
}

fn quiet_since(instance: &Instance) -> Option<Timestamp> {
    instance.ended_at.or(instance.sleep.is_asleep().then_some(instance.sleep.since))
}
