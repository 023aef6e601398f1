//! Applies the commands for the [log](crate::volumes::Log) of a volume, and chooses its followers.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{CopyId, NodeId, VolumeId};
use crate::nodes::Condition;
use crate::rejection::Rejection;
use crate::state::{ClusterState, CommandResult, Reply};
use crate::volumes::{Cause, Epoch, Log, LogStep, Position, Volume};

impl ClusterState {
    /// The voters that should get the log of a host, so that it has as many members as there are voters. `None` if too few of
    /// them have registered.
    pub fn followers_for(
        &self,
        host: NodeId,
        voters: &BTreeSet<NodeId>,
        present: &BTreeSet<NodeId>,
    ) -> Option<BTreeSet<NodeId>> {
        let mut others = Vec::new();
        for (id, node) in self.nodes.iter().filter(|(id, _)| *id != host && voters.contains(id)) {
            let is_leaving = self.members.removal(id).is_some();
            others.push((node.condition == Condition::Down, is_leaving, !present.contains(&id), id));
        }
        others.sort_unstable();
        let count = voters.len().saturating_sub(1).max(1);
        let followers: BTreeSet<_> = others.into_iter().map(|(.., id)| id).take(count).collect();
        (Epoch::needed_of(&followers) >= voters.len() / 2).then_some(followers)
    }

    /// The members without which a sealed log cannot be recovered yet. `ends`: see [`Epoch::is_covered_by`].
    pub fn awaited_members(&self, log: &Log, ends: &BTreeMap<NodeId, Position>) -> Vec<NodeId> {
        if log.epoch.is_covered_by(ends) {
            return Vec::new();
        }
        // A node that has left the cluster never responds, so the others have the best that is left.
        let may_respond = |id: NodeId| {
            self.nodes.get(id).is_some_and(|node| !log.is_loss_accepted || node.condition != Condition::Down)
        };
        log.epoch.members().filter(|id| !ends.contains_key(id) && may_respond(*id)).collect()
    }

    /// The members that are down, if a sealed log needs one of them.
    pub fn lacking_members(&self, volume: &Volume) -> Vec<NodeId> {
        let Some(log) = volume.log.as_ref().filter(|log| log.epoch.is_sealed) else { return Vec::new() };
        let up = self.nodes.iter().filter(|(_, node)| node.condition != Condition::Down);
        self.awaited_members(log, &up.map(|(id, _)| (id, 0)).collect())
    }

    /// Whether this volume loses nothing with its host, and neither do the others that its instances need.
    pub(crate) fn moves_unasked(&self, volume: &Volume) -> bool {
        let is_harmless = |other: &Volume| !other.is_open || other.loses_nothing();
        volume.loses_nothing()
            && match &volume.tenant {
                Some(tenant) => {
                    self.volumes.of_tenant(&volume.app, tenant).all(|(_, other)| is_harmless(other))
                }
                None => self.volumes.of_app(&volume.app).all(|(_, other)| is_harmless(other)),
            }
    }

    /// Whether the log of a volume will be recovered by the nodes that are up, if its host stays away.
    pub(in crate::state) fn continues_from_log(&self, volume: &Volume) -> bool {
        let up = self.nodes.iter().filter(|(_, node)| node.condition != Condition::Down);
        let ends = up.map(|(id, _)| (id, 0)).collect();
        volume.log.as_ref().is_some_and(|log| self.awaited_members(log, &ends).is_empty())
            && self.moves_unasked(volume)
    }

    /// Whether a host is impaired, and the other members of its log could recover that and take its app.
    pub fn could_recover_without(&self, host: NodeId, log: &Log) -> bool {
        let others = self.nodes.iter().filter(|(id, node)| *id != host && node.takes_work());
        let is_impaired = self.nodes.get(host).is_some_and(|node| node.impairment.is_some());
        is_impaired && log.epoch.is_covered_by(&others.map(|(id, _)| (id, 0)).collect())
    }

    /// Leaves the checkpoints that are no snapshots out of a backup, which has no logs. This is no command.
    pub fn omit_logs(&mut self) {
        for id in self.volumes.iter().filter(|(_, it)| it.log.is_some()).map(|(id, _)| id).collect::<Vec<_>>()
        {
            let omitted = self.change_volume(id, |volume, _| {
                volume.log = None;
                Ok(())
            });
            omitted.expect("only new snapshots need room");
        }
    }

    pub(super) fn advance_log(&mut self, id: VolumeId, epoch: CopyId, step: &LogStep) -> CommandResult {
        let version = self.version;
        self.change_volume(id, |volume, now| {
            let is_sealed = matches!(step, LogStep::Recover(_));
            let log =
                volume.log.as_mut().filter(|it| it.epoch.id == epoch && it.epoch.is_sealed == is_sealed);
            let log = log.ok_or_else(|| Rejection::Stale(format!("that epoch of volume {id} has ended")))?;
            match *step {
                LogStep::Checkpoint { position, content } if position > log.epoch.checkpoint => {
                    log.epoch.checkpoint = position;
                    log.base = content;
                }
                LogStep::Checkpoint { .. } => {}
                LogStep::Follow(ref followers) => log.epoch.followers.clone_from(followers),
                LogStep::Seal if !volume.is_open => volume.log = None,
                LogStep::Seal => volume.seal(now),
                LogStep::Recover(content) => {
                    volume.log = None;
                    if volume
                        .history
                        .latest()
                        .is_none_or(|latest| latest.content.manifest != content.manifest)
                    {
                        volume.add_snapshot(Cause::Stop, content, now, version);
                    }
                    volume.is_open = false;
                    volume.trouble = None;
                    volume.saved_at = now;
                    volume.revision += 1;
                }
            }
            Ok(())
        })?;
        if *step == LogStep::Seal {
            self.drain_users(id, "its host has lost the image of its volume", |_| true);
        }
        Ok(Reply::Done)
    }
}
