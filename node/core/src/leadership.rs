//! Decides whether a voter is fit to lead, from what the voters tell each other about their links and disks.
//!
//! Two voters are *linked* if each gets large requests through to the other, and neither has a stalled disk. A leader serves
//! only the voters that it is linked with. Voters are compared with each other, so trouble that all of them share deposes
//! nobody.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::health::Cause;
use crate::ids::NodeId;
use crate::state::ClusterState;
use crate::units::Millis;

/// A disk is outpaced by one that is this many times faster. Reports are a little old, so a factor of 2 would be too low.
const OUTPACED_BY: u64 = 4;

/// What a voter tells the others. It is a peer message, so its fields must not be reordered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The voters that do not respond to its probes.
    pub unreached: BTreeSet<NodeId>,
    /// The voters that it is not linked with, for any reason.
    pub unlinked: BTreeSet<NodeId>,
    pub sync_time: Millis,
    pub is_stalled: bool,
    /// The log index of the membership that `rank` refers to.
    pub membership: u64,
    /// `None` if it does not know all its links yet, or does not want to lead.
    pub rank: Option<Rank>,
}

/// How well a voter would lead. Greater is better, and earlier fields weigh more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Rank {
    /// Whether it is linked with a quorum.
    pub can_commit: bool,
    /// How many linked voters have a quorum of links in common with it. With up to five voters, these are the members of the
    /// fully linked majorities that it belongs to.
    pub in_majorities: usize,
    pub linked: usize,
    pub is_sound: bool,
}

/// What one voter knows.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    pub own: NodeId,
    /// Two sets during a change of the voters. A quorum needs a majority of each.
    pub voter_sets: Vec<BTreeSet<NodeId>>,
    /// The log index of `voter_sets`.
    pub membership: u64,
    /// Whether each other voter responds to probes, once that is known.
    pub reached: BTreeMap<NodeId, bool>,
    /// The recent reports of other voters.
    pub reports: BTreeMap<NodeId, Report>,
    /// How long the present sync has been running.
    pub syncing_for: Millis,
    /// The voters that have not shown, since that sync began, that their disks still work.
    pub untested: BTreeSet<NodeId>,
    /// The duration of the last sync, or of the present one if that is longer.
    pub sync_time: Millis,
    /// No sync up to this duration is too slow.
    pub sync_limit: Millis,
    /// Whether it has a fault that may soon keep it from leading. See [`is_ailing`].
    pub is_ailing: bool,
}

/// What a voter should do if it leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Stay,
    /// It can commit, but these voters rank higher. The best is first.
    HandOver(Vec<NodeId>),
    /// It cannot commit, and another voter can or might.
    Resign,
}

/// Whether a node commits only thanks to the reserve on its disk, or to connections that it accepted earlier. Impairments that
/// depend on who leads do not count, because the leadership would go back and forth.
pub fn is_ailing(state: &ClusterState, node: NodeId) -> bool {
    use Cause::{DiskFull, DiskReadOnly, NoInodes, Unreachable};
    matches!(
        state.nodes.get(node).and_then(|node| Some(node.impairment?.cause)),
        Some(DiskFull | NoInodes | DiskReadOnly | Unreachable)
    )
}

impl Survey {
    pub fn verdict(&self) -> Verdict {
        let own = self.rank();
        let linked = self.linked();
        if !own.can_commit {
            let hears_quorum = self.is_quorum(|node| node == self.own || self.reports.contains_key(&node));
            return if hears_quorum && !self.another_can_commit() { Verdict::Stay } else { Verdict::Resign };
        }
        let is_better = |node: &NodeId| {
            let report = self.reports.get(node);
            report.is_some_and(|report| report.membership == self.membership && report.rank > Some(own))
        };
        let mut better: Vec<NodeId> = linked.into_iter().filter(is_better).collect();
        better.sort_by_key(|node| std::cmp::Reverse(self.reports[node].rank));
        if better.is_empty() { Verdict::Stay } else { Verdict::HandOver(better) }
    }

    /// Whether this voter should let the others stand for election first.
    pub fn defers(&self) -> bool {
        (!self.rank().can_commit || self.is_outpaced(self.sync_time, &BTreeSet::new()))
            && self.another_can_commit()
    }

    /// Whether this is a voter, and neither it nor any that it hears from is linked with a quorum.
    pub fn is_disconnected(&self) -> bool {
        let is_unable = |rank: Option<Rank>| rank.is_some_and(|rank| !rank.can_commit);
        is_unable(self.report().rank) && self.reports.values().all(|report| is_unable(report.rank))
    }

    /// Whether the present sync takes too long, and a quorum of other voters may have much faster disks.
    pub fn is_stalled(&self) -> bool {
        self.is_outpaced(self.syncing_for, &self.untested)
    }

    /// Whether the other voters should test their disks. An idle one does not know that the storage that all share has stalled.
    pub fn wants_disk_tests(&self) -> bool {
        let soon = self.syncing_for.max(self.sync_limit + Millis(1));
        self.syncing_for.0 > self.sync_limit.0 / OUTPACED_BY && self.is_outpaced(soon, &BTreeSet::new())
    }

    pub fn report(&self) -> Report {
        let voters = self.voters();
        let knows_links = voters.iter().all(|node| *node == self.own || self.reached.contains_key(node));
        Report {
            unreached: self.reached.iter().filter(|(_, reached)| !**reached).map(|(node, _)| *node).collect(),
            unlinked: &voters - &self.linked(),
            sync_time: self.sync_time,
            is_stalled: self.is_stalled(),
            membership: self.membership,
            rank: (knows_links && voters.contains(&self.own) && !self.defers()).then(|| self.rank()),
        }
    }

    /// The callers and targets of the probes that are known to fail.
    pub fn broken_links(&self) -> BTreeSet<(NodeId, NodeId)> {
        let own = self.report();
        let reports = self.reports.iter().chain([(&self.own, &own)]);
        reports.flat_map(|(from, report)| report.unreached.iter().map(move |to| (*from, *to))).collect()
    }

    /// The voters that this one is linked with, itself included. A link counts as working until it is known to fail.
    pub fn linked(&self) -> BTreeSet<NodeId> {
        if self.is_stalled() {
            return BTreeSet::new();
        }
        let complains = |report: &Report| report.is_stalled || report.unreached.contains(&self.own);
        let works = |node: &NodeId| {
            self.reached.get(node) != Some(&false) && !self.reports.get(node).is_some_and(complains)
        };
        self.voters().into_iter().filter(works).collect()
    }

    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.voter_sets.iter().flatten().copied().collect()
    }

    fn rank(&self) -> Rank {
        let linked = self.linked();
        let shares_quorum = |other: &&NodeId| {
            let report = self.reports.get(*other);
            self.is_quorum(|node| {
                linked.contains(&node) && report.is_none_or(|report| !report.unlinked.contains(&node))
            })
        };
        Rank {
            can_commit: self.is_quorum(|node| linked.contains(&node)),
            in_majorities: linked.iter().filter(shares_quorum).count(),
            linked: linked.len(),
            is_sound: !self.is_ailing,
        }
    }

    fn another_can_commit(&self) -> bool {
        self.reports.values().any(|report| report.rank.is_some_and(|rank| rank.can_commit))
    }

    fn is_outpaced(&self, sync: Millis, untested: &BTreeSet<NodeId>) -> bool {
        let is_faster = |node| {
            let report = self.reports.get(&node);
            report.is_none_or(|report| report.sync_time.0 < sync.0 / OUTPACED_BY && !untested.contains(&node))
        };
        sync > self.sync_limit && self.is_quorum(|node| node != self.own && is_faster(node))
    }

    fn is_quorum(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        self.voter_sets
            .iter()
            .all(|voters| voters.iter().filter(|node| counts(**node)).count() * 2 > voters.len())
    }
}

#[cfg(test)]
#[path = "leadership_tests.rs"]
mod tests;
