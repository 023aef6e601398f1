//! The host's account of its followers: what each must get, and which flushes may return.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use muster_core::ids::NodeId;
use muster_core::mutant;

use super::Epoch;
use crate::Position;

#[derive(Clone, Debug)]
pub struct Primary {
    epoch: Epoch,
    /// Of the host's own log.
    end: Position,
    synced: BTreeMap<NodeId, Position>,
    change: Option<Change>,
}

/// While other followers are being proposed, a flush needs a majority of both sets.
#[derive(Clone, Debug)]
struct Change {
    followers: BTreeSet<NodeId>,
    /// The old majority alone may have acknowledged up to here.
    since: Position,
}

impl Primary {
    /// No change of the followers that an earlier process has proposed may be undecided. `end`: that of the host's log.
    pub fn new(epoch: Epoch, end: Position) -> Primary {
        Primary { epoch, end, synced: BTreeMap::new(), change: None }
    }

    pub fn epoch(&self) -> &Epoch {
        &self.epoch
    }

    pub fn end(&self) -> Position {
        self.end
    }

    /// For each state that this node applies. `None` or another epoch if this one has ended.
    pub fn observe(&mut self, epoch: Option<&Epoch>) {
        match epoch {
            Some(epoch) if epoch.id == self.epoch.id => self.epoch = epoch.clone(),
            _ => self.epoch.is_sealed = true,
        }
    }

    pub fn note_written(&mut self, end: Position) {
        self.end = self.end.max(end);
    }

    /// For each response of a follower, in the order of the requests. A lower position than before means that it has lost records.
    pub fn note_synced(&mut self, follower: NodeId, position: Position) {
        self.synced.insert(follower, position);
    }

    /// The present followers, and those that are being proposed.
    pub fn receivers(&self) -> BTreeSet<NodeId> {
        let proposed = self.change.iter().flat_map(|change| &change.followers);
        self.epoch.followers.iter().chain(proposed).copied().collect()
    }

    /// The part of the log that a follower lacks.
    pub fn due(&self, follower: NodeId) -> Option<Range<Position>> {
        let start = self.reach_of(follower);
        (start < self.end && !self.epoch.is_sealed).then_some(start..self.end)
    }

    /// Up to where flushes may return, once the host has synced its own log too. `None` if no flush ever will.
    pub fn replicated(&self) -> Option<Position> {
        let mut position = self.reach_of_majority(&self.epoch.followers);
        if let Some(change) = &self.change
            && !mutant!("log-changes-followers-at-once")
        {
            position = position.min(self.reach_of_majority(&change.followers));
        }
        (!self.epoch.is_sealed).then_some(position)
    }

    /// Begins to replace the followers. The previous change must have [ended](Self::end_change).
    pub fn begin_change(&mut self, followers: BTreeSet<NodeId>) {
        assert!(self.change.is_none(), "the previous change may still be committed");
        self.change = Some(Change { followers, since: self.end });
    }

    /// Whether the new followers have all that was acknowledged without them.
    pub fn may_propose_change(&self) -> bool {
        self.change.as_ref().is_some_and(|change| self.reach_of_majority(&change.followers) >= change.since)
    }

    /// If the change was proposed, its outcome must have been [observed](Self::observe).
    pub fn end_change(&mut self) {
        self.change = None;
    }

    fn reach_of(&self, follower: NodeId) -> Position {
        self.synced.get(&follower).copied().unwrap_or(0).max(self.epoch.checkpoint)
    }

    fn reach_of_majority(&self, followers: &BTreeSet<NodeId>) -> Position {
        let mut reaches: Vec<_> = followers.iter().map(|follower| self.reach_of(*follower)).collect();
        reaches.sort_unstable();
        reaches.into_iter().rev().take(Epoch::needed_of(followers)).fold(self.end, Position::min)
    }
}
