//! Closes a volume whose epoch was sealed. Each node asks all others how far their logs reach, and the one with the longest
//! turns it into a snapshot. A node that is no member may have a log too, from before it has rebuilt itself.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use muster_block::Position;
use muster_core::ids::{CopyId, NodeId, VolumeId};
use muster_core::nodes::Condition;
use muster_core::volumes::{Log, LogStep, Trouble};
use tokio::time::{Instant, sleep, timeout_at};

use super::CHECK_EVERY;
use super::members::{END, Reach};
use crate::volumes::{HostVolumes, VolumeError};

const ASKED_WITHIN: Duration = Duration::from_secs(20);
/// How long the other nodes that are up get to respond, once enough have.
const STRAGGLERS_WITHIN: Duration = Duration::from_secs(1);
/// How long a node leaves the work to another one whose log is as long.
const DEFERS_FOR: Duration = Duration::from_secs(5);

impl HostVolumes {
    /// Returns when the epoch has ended.
    pub(super) async fn recover(self: &Arc<Self>, id: VolumeId, epoch: CopyId) -> Result<(), VolumeError> {
        muster_block::server::abandon(&self.directory, epoch).await;
        let began = Instant::now();
        while let Some(log) = self.log(id, epoch) {
            if let Some(ends) = self.ends(id, &log).await
                && let Some((first, longest)) = ends.iter().max_by_key(|(_, end)| **end)
                && ends.get(&self.node) == Some(longest)
                && (*first == self.node || began.elapsed() > DEFERS_FOR)
            {
                let closed = self.close_at(id, &log, *longest).await;
                if let Err(error) = &closed
                    && !error.may_retry()
                {
                    self.report_recovery(id, &log, error.text()).await;
                }
                return closed;
            }
            sleep(CHECK_EVERY).await;
        }
        Ok(())
    }

    /// `None` unless enough nodes respond.
    async fn ends(self: &Arc<Self>, id: VolumeId, log: &Log) -> Option<BTreeMap<NodeId, Position>> {
        let epoch = log.epoch.id;
        let state = self.consensus.cluster_state();
        let ask = async |node: NodeId| {
            let end = match node == self.node {
                true => self.sealed_end(id, epoch).await,
                false => END.call(&self.peer(node)?, &(id, epoch), ASKED_WITHIN).await.ok()?,
            };
            Some((node, end?))
        };
        // A node that is held down may still respond, and is asked if the others do not suffice.
        let lacking = state.volumes.get(id).map(|volume| state.lacking_members(volume)).unwrap_or_default();
        let asked =
            state.nodes.iter().filter(|(id, it)| it.condition != Condition::Down || lacking.contains(id));
        let mut responses: FuturesUnordered<_> = asked.map(|(node, _)| ask(node)).collect();
        let mut reaches = BTreeMap::new();
        while !state.awaited_members(log, &trusted(log, &reaches)).is_empty()
            || !reaches.contains_key(&self.node)
        {
            let Some(response) = responses.next().await else {
                if reaches.contains_key(&self.node) && !trusted(log, &reaches).contains_key(&self.node) {
                    self.report_recovery(id, log, format!("its log on node {} is damaged", self.node)).await;
                }
                return None;
            };
            reaches.extend(response);
        }
        let is_covered = log.epoch.is_covered_by(&trusted(log, &reaches));
        let deadline = Instant::now() + if is_covered { STRAGGLERS_WITHIN } else { ASKED_WITHIN };
        while let Ok(Some(response)) = timeout_at(deadline, responses.next()).await {
            reaches.extend(response);
        }
        let ends = trusted(log, &reaches);
        // A node with a full disk cannot store a checkpoint.
        let mut of_sound = ends.clone();
        of_sound.retain(|node, _| state.nodes.get(*node).is_some_and(|it| it.impairment.is_none()));
        let has_longest =
            of_sound.values().max() >= of_sound.keys().map(|node| &reaches[node].synced_to).max();
        Some(if has_longest && log.epoch.is_covered_by(&of_sound) { of_sound } else { ends })
    }

    /// Only the first reason is kept, so that nodes do not replace each other's.
    async fn report_recovery(&self, id: VolumeId, log: &Log, why: String) {
        if let Ok(volume) = self.volume(id)
            && volume.log.as_ref() == Some(log)
            && volume.trouble.is_none()
        {
            self.report(id, &volume, Some(Trouble::Unsaved(why))).await;
        }
    }

    async fn close_at(&self, id: VolumeId, log: &Log, end: Position) -> Result<(), VolumeError> {
        let previous = self.read_checkpoint(log.base).await?;
        let folded = self.fold(id, log, previous, log.epoch.checkpoint..end).await?;
        self.advance_log(id, log.epoch.id, LogStep::Recover(folded.upload.content)).await?;
        tracing::info!(volume = %id, bytes = end - log.epoch.checkpoint, "a volume was recovered from its log");
        Ok(())
    }
}

/// The ends of the logs that count. A damaged one does only if another has all that it had synced, or its loss is accepted.
fn trusted(log: &Log, reaches: &BTreeMap<NodeId, Reach>) -> BTreeMap<NodeId, Position> {
    let longest = reaches.values().map(|reach| reach.end).max();
    let counts = |reach: &Reach| Some(reach.synced_to) <= longest || log.is_loss_accepted;
    reaches.iter().filter(|(_, reach)| counts(reach)).map(|(node, reach)| (*node, reach.end)).collect()
}
