//! Moves the instances of one callee, one at a time, when they are [unevenly spread](moves).
//!
//! A move is a launch that names the instance it replaces. The [inventory](crate::planner::inventory) counts that one as
//! leaving for as long as its successor lives. So a new leader completes a move, and a failed launch cancels it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::{COMMANDS_MIN, FunctionPlanner, WantedInstance};
use crate::autoscaler::ScalingReason;
use crate::ids::{InstanceId, NodeId};
use crate::instances::{DecidedAction, DrainReason, LaunchCause, Phase, Trigger};
use crate::scheduler::moves::{self, Imbalance, Occupancy, TrackRecord};
use crate::scheduler::{self, Candidate};
use crate::units::Millis;
use crate::zones;

/// All instances of a callee must have been ready for this long, so it is also the time between its moves.
const SETTLED_AFTER: Millis = Millis::from_secs(15);
/// The time between two moves in the whole cluster.
const MOVE_EVERY: Millis = Millis::from_secs(2);
/// The same for a move that adds no redundancy. It is longer, so that the others come first.
const LEVEL_EVERY: Millis = Millis::from_secs(5);
/// After this time without requests, only a callee's minimum is worth a launch.
const UNUSED_AFTER: Millis = Millis::from_secs(10);

struct Move<'a> {
    member: WantedInstance<'a>,
    to: NodeId,
    imbalance: Imbalance,
}

impl<'a> FunctionPlanner<'_, 'a> {
    /// `moved_at`: when this leader last began a move of any callee.
    pub(super) fn spread(&mut self, moved_at: &mut Millis) {
        let pause = Millis(self.context.elapsed.0.saturating_sub(moved_at.0));
        if pause < MOVE_EVERY || !self.is_settled() {
            return;
        }
        let Some(Move { member, to, imbalance }) = self.best_move(pause) else { return };
        let from = member.instance.node;
        let mut reason = format!("moves an instance from node {from} to node {to}: {imbalance}");
        if self.room_below_maximum() == 0 {
            self.drain_one(member.id, DrainReason::Spread);
            reason.push_str("; at the maximum, the old one is drained first");
        }
        self.launch_successor(member.id, to, reason);
        *moved_at = self.context.elapsed;
    }

    pub(super) fn launch_successor(&mut self, replaces: InstanceId, node: NodeId, reason: String) {
        let instance = self.reserve(node);
        let cause = LaunchCause { trigger: Trigger::Move { replaces }, accounts: Vec::new() };
        self.push_placement(instance, self.called.version.number, node, cause);
        self.record(DecidedAction::Launch { instance, node }, reason);
    }

    /// Whether nothing else is happening to the callee, or about to.
    fn is_settled(&self) -> bool {
        let inventory = &self.inventory;
        let now = self.context.now;
        let is_old =
            |m: &WantedInstance<'_>| m.instance.ready_at.is_some_and(|at| now.since(at) >= SETTLED_AFTER);
        // A scale-down evens the instances out without a launch.
        let will_shrink = self.called.version.spec.scaling.sleep_after.is_none()
            && matches!(self.decision.reason, ScalingReason::CoolingDown | ScalingReason::Uninformed);
        // At the maximum, the others have to serve alone until the new instance is ready.
        let other_slots = inventory.serving.saturating_sub(1).saturating_mul(self.supply.concurrency);
        self.commands.is_empty()
            && self.room >= 2 * COMMANDS_MIN
            && self.queue.waiting == 0
            && !will_shrink
            && !self.called.is_tenant
            && !self.called.version.spec.has_local_volumes()
            && !self.is_singleton()
            && (self.room_below_maximum() > 0 || inventory.in_flight < other_slots)
            && inventory.launching() + inventory.leaving() + inventory.draining == 0
            && inventory.staying_ready.iter().all(is_old)
            && self.called.health.consecutive_failures == 0
            && self.context.hosts.informed(self.context.elapsed, MOVE_EVERY)
    }

    /// The move from the fullest place to the emptiest one that can take the instance without preemption.
    fn best_move(&self, pause: Millis) -> Option<Move<'a>> {
        let moves = self.useful_moves(pause);
        if moves.is_empty() {
            return None;
        }
        let nodes: BTreeMap<NodeId, Candidate> = self.candidates().into_iter().map(|c| (c.node, c)).collect();
        moves.into_iter().find(|Move { member, to, .. }| {
            let source = &nodes[&member.instance.node];
            let target = &nodes[to];
            scheduler::choose(&[*target], self.need()).is_ok()
                && !self.context.hosts.by_id[to].node.profile.would_fail(&self.called.version.spec)
                && target.backlog == Millis::ZERO
                && (target.has_image || target.may_fetch || !source.has_image)
                && self.track_record(*to).is_trusted()
        })
    }

    fn useful_moves(&self, pause: Millis) -> Vec<Move<'a>> {
        let mut sources = self.inventory.staying_ready.clone();
        sources.retain(|member| self.is_worth_moving(member) && self.is_harmless_to_move(member));
        if sources.is_empty() {
            return Vec::new();
        }
        self.cheapest_first(&mut sources);
        let state = self.context.state;
        let by_zone = self.instances_by_zone();
        let place = |id: &NodeId| {
            let domain = self.context.has_zones.then(|| zones::domain(state, *id));
            let zone = domain.and_then(|domain| by_zone.get(&domain).copied()).unwrap_or(0);
            let node = self.instances_on(*id) as usize;
            let total = state.instances.count_on(*id);
            (*id, (domain, Occupancy { zone, node, total }))
        };
        let places: BTreeMap<_, _> = self.context.hosts.by_id.keys().map(place).collect();
        // A move that adds no redundancy is not worth a moment with fewer instances.
        let may_optimize = pause >= LEVEL_EVERY && self.room_below_maximum() > 0;
        let mut found = Vec::new();
        let mut seen = BTreeSet::new();
        for member in sources.into_iter().filter(|member| seen.insert(member.instance.node)) {
            let (own_zone, here) = places[&member.instance.node];
            for (&to, &(zone, there)) in &places {
                let uneven = moves::imbalance(here, there, own_zone != zone).filter(|imbalance| {
                    !matches!(imbalance, Imbalance::Totals(..)) || may_optimize && self.may_level(&member, to)
                });
                if let Some(imbalance) = uneven
                    && self.context.hosts.by_id[&to].node.takes_work()
                {
                    found.push(Move { member, to, imbalance });
                }
            }
        }
        found.sort_by_cached_key(|m| {
            let here = places[&m.member.instance.node].1;
            let there = places[&m.to].1;
            (matches!(m.imbalance, Imbalance::Totals(..)), Reverse(here), there)
        });
        found
    }

    /// Totals change all the time. They count only if the node was away when the instance was placed.
    fn may_level(&self, member: &WantedInstance<'_>, to: NodeId) -> bool {
        let host = &self.context.hosts.by_id[&to];
        member.instance.placed_at < host.node.changed_at
            && host.free.memory_mb >= host.node.profile.capacity.memory_mb / 2
    }

    /// Instances in use are. Idle ones are only as far as the minimum asks for redundancy.
    fn is_worth_moving(&self, member: &WantedInstance<'_>) -> bool {
        let members = &self.inventory.staying_ready;
        let min = self.called.scaling().min as usize;
        let domains = || zones::count(self.context.state, members.iter().map(|m| m.instance.node)).len();
        let used_at = self.counters.get(&member.id).and_then(|known| known.used_at);
        used_at.is_some_and(|at| at + UNUSED_AFTER > self.context.elapsed)
            || members.len() <= min
            || min > 1 && domains() < min
    }

    /// Whether it has no session that a drain would end. The leader does not know when sessions end.
    fn is_harmless_to_move(&self, member: &WantedInstance<'_>) -> bool {
        let known = self.counters.get(&member.id);
        self.called.version.spec.traffic.affinity.is_none()
            || known.is_some_and(|known| known.used_at.is_none() && known.counters.completed == 0)
    }

    fn track_record(&self, node: NodeId) -> TrackRecord {
        let now = self.context.now;
        let mut outages = BTreeSet::new();
        let mut failures = Vec::new();
        for ended in self.ended_within(moves::REMEMBERED_FOR).filter(|ended| ended.node == node) {
            let has_failed = ended.phase == Phase::Failed && !ended.was_proven();
            if ended.phase == Phase::Lost {
                outages.extend(ended.ended_at);
            } else if ended.version == self.called.version.number && has_failed {
                failures.extend(ended.ended_at);
            }
        }
        // A restart or a drain may have repaired the node.
        let changed_at = self.context.hosts.by_id[&node].node.changed_at;
        failures.retain(|at| *at > changed_at);
        TrackRecord {
            ready_for: now.since(changed_at),
            outages: outages.len(),
            failures: failures.len(),
            since_failure: failures.iter().max().map(|at| now.since(*at)),
        }
    }
}
