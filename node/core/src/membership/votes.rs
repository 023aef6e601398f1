//! Chooses the voters (ADR 100). Free seats are filled first. Otherwise one vote moves at a time, and no move lowers the
//! number of failures that the cluster tolerates.

use std::collections::BTreeSet;

use super::{
    Standings, View, has_stand_in, is_candidate, is_due_to_go, is_fit, is_replicating, majority, replaced_by,
};
use crate::ids::NodeId;
use crate::nodes::Condition;
use crate::state::ClusterState;
use crate::zones;

/// With fewer zones or voters, no choice tolerates the loss of a zone.
const SPREAD_MIN: usize = 3;

type Nodes = BTreeSet<NodeId>;

pub(super) struct Choice<'a> {
    pub state: &'a ClusterState,
    pub view: &'a View,
    pub standings: &'a Standings,
    pub voters_max: usize,
    /// Learners that are not considered.
    pub passed_over: Nodes,
}

impl Choice<'_> {
    /// The voters after the next change. The present ones if none is due.
    pub(super) fn voters(&self) -> Nodes {
        let present = &self.view.voters;
        let mut staying: Nodes =
            present.iter().copied().filter(|node| !is_due_to_go(self.state, *node)).collect();
        while staying.len() > self.voters_max
            && let Some(surplus) = self.most_dispensable(&staying)
        {
            staying.remove(&surplus);
        }
        let filled = self.spare_drained(self.fill(staying));
        if filled != *present {
            return filled;
        }
        let mut moves = self.replace_failed().chain(self.spread()).chain(self.make_odd());
        moves.find(|voters| self.is_no_worse(voters)).unwrap_or(filled)
    }

    /// Adds learners. In a cluster with enough zones, the voters grow only to a set that tolerates the loss of a zone.
    fn fill(&self, mut voters: Nodes) -> Nodes {
        let mut accepted = voters.clone();
        while voters.len() < self.voters_max
            && let Some(learner) = self.best_learner(&voters, |_| true)
        {
            voters.insert(learner);
            let grows = voters.len() > self.view.voters.len().max(SPREAD_MIN);
            if !grows || !self.has_enough_zones() || self.is_spread(&voters) {
                accepted.clone_from(&voters);
            }
        }
        accepted
    }

    /// Two voters need each other. So one that drains leaves the vote to the other, as soon as that has one.
    fn spare_drained(&self, voters: Nodes) -> Nodes {
        let drains = |node: &NodeId| {
            let known = self.state.nodes.get(*node);
            known.is_some_and(|known| known.condition == Condition::Draining)
                && has_stand_in(self.state, *node)
        };
        let staying: Nodes = voters.iter().copied().filter(|node| !drains(node)).collect();
        let can_vote_alone =
            |node: &NodeId| self.view.voters.contains(node) && is_fit(self.state, self.view, *node);
        if voters.len() == 2 && staying.len() == 1 && staying.iter().all(can_vote_alone) {
            staying
        } else {
            voters
        }
    }

    fn replace_failed(&self) -> impl Iterator<Item = Nodes> {
        let present = &self.view.voters;
        self.failed().filter_map(|failed| {
            let working = present.iter().copied().filter(|node| !self.standings.has_failed(*node)).collect();
            let learner = self.best_learner(&working, |node| self.standings.is_stable(node))?;
            Some(self.exchange(failed, Some(learner)))
        })
    }

    /// Moves a vote to a zone that has at least two fewer.
    fn spread(&self) -> Option<Nodes> {
        let present = &self.view.voters;
        let is_suitable = |node| zones::of(self.state, node).is_some() && self.standings.is_stable(node);
        let learner = self.best_learner(present, is_suitable)?;
        let voter = self.most_dispensable(present)?;
        let is_uneven = self.in_domain_of(voter, present) > self.in_domain_of(learner, present) + 1;
        is_uneven.then(|| self.exchange(voter, Some(learner)))
    }

    /// An even number of voters needs a larger majority than one fewer. So a vote that is of no use does harm.
    fn make_odd(&self) -> Option<Nodes> {
        let present = &self.view.voters;
        if present.len() <= SPREAD_MIN || !present.len().is_multiple_of(2) {
            return None;
        }
        if let Some(failed) = self.failed().next() {
            return Some(self.exchange(failed, None));
        }
        let fewer = self.exchange(self.most_dispensable(present)?, None);
        (self.has_enough_zones() && !self.is_spread(present) && self.is_spread(&fewer)).then_some(fewer)
    }

    /// Whether the change can be committed now, and tolerates all that the present voters do.
    fn is_no_worse(&self, voters: &Nodes) -> bool {
        let present = &self.view.voters;
        let works = |node| is_replicating(self.state, self.view, node);
        let spare =
            |set: &Nodes| set.iter().filter(|node| works(**node)).count().checked_sub(majority(set.len()));
        let survives_a_zone = |set| zones::is_loss_tolerated(self.state, set, works);
        spare(present).is_some()
            && spare(voters) >= spare(present)
            && (survives_a_zone(voters) || !survives_a_zone(present))
    }

    /// The learner whose zone has the fewest of these voters. Then the replacement of a voter, one that is not drained, and the
    /// lowest id.
    fn best_learner(&self, voters: &Nodes, is_suitable: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let Choice { state, view, standings, passed_over, .. } = self;
        let is_free =
            |node: &NodeId| [voters, &view.voters, passed_over].iter().all(|set| !set.contains(node));
        let learners = view.members.keys().copied().filter(is_free);
        learners
            .filter(|node| {
                is_candidate(state, view, *node) && !standings.is_on_probation(*node) && is_suitable(*node)
            })
            .min_by_key(|node| {
                let inherits = replaced_by(state, *node).any(|old| view.voters.contains(&old));
                let is_drained = state.nodes.get(*node).is_some_and(|node| node.drain_wanted);
                (self.in_domain_of(*node, voters), !inherits, is_drained, *node)
            })
    }

    /// A follower in the zone with the most voters. Then one that does not work, and the highest id.
    fn most_dispensable(&self, voters: &Nodes) -> Option<NodeId> {
        let followers = voters.iter().copied().filter(|node| *node != self.view.leader);
        followers.max_by_key(|node| {
            (self.in_domain_of(*node, voters), !is_fit(self.state, self.view, *node), *node)
        })
    }

    /// Those that do not even replicate come first.
    fn failed(&self) -> impl Iterator<Item = NodeId> {
        let mut failed: Vec<_> =
            self.view.voters.iter().copied().filter(|node| self.standings.has_failed(*node)).collect();
        failed.sort_by_key(|node| is_replicating(self.state, self.view, *node));
        failed.into_iter()
    }

    fn exchange(&self, voter: NodeId, learner: Option<NodeId>) -> Nodes {
        self.view.voters.iter().copied().filter(|node| *node != voter).chain(learner).collect()
    }

    fn in_domain_of(&self, node: NodeId, voters: &Nodes) -> usize {
        let domain = zones::domain(self.state, node);
        voters.iter().filter(|voter| zones::domain(self.state, **voter) == domain).count()
    }

    /// A host that is being rebuilt has no labels until it registers again, and may be the only one in its zone.
    fn has_enough_zones(&self) -> bool {
        let state = self.state;
        let is_rebuilding =
            state.members.enrolled().any(|(id, new)| new.replaces.is_some() && state.nodes.get(id).is_none());
        zones::all(state).len() + usize::from(is_rebuilding) >= SPREAD_MIN
    }

    fn is_spread(&self, voters: &Nodes) -> bool {
        zones::is_loss_tolerated(self.state, voters, |_| true)
    }
}
