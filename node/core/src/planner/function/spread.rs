//! Spreads the instances of one callee over the zones.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::{FunctionPlanner, WantedInstance};
use crate::ids::NodeId;
use crate::instances::{DrainReason, Phase};
use crate::units::Millis;
use crate::zones::{self, Domain};

/// An instance moves only if the callee's instances and the other node have been ready for this long.
const SETTLED_AFTER: Millis = Millis::from_secs(30);
/// How long no instance moves after one has failed. The other zone may be unable to run the function.
const PAUSE_AFTER_FAILURE: Millis = Millis::from_secs(3_600);

impl<'a> FunctionPlanner<'_, 'a> {
    /// The staying instances, including those that this plan places. Empty in a cluster without zones.
    pub(super) fn instances_by_zone(&self) -> BTreeMap<Domain<'a>, usize> {
        if !self.context.has_zones {
            return BTreeMap::new();
        }
        let staying = self.inventory.staying_ready.iter().chain(&self.inventory.staying_launching);
        let placed = self.placed.iter().flat_map(|(node, count)| (0..*count).map(|_| *node));
        zones::count(self.context.state, staying.map(|m| m.instance.node).chain(placed))
    }

    /// Orders instances so that, however many are taken from the front, the others are spread. Keeps the order otherwise.
    pub(super) fn fullest_zone_first(&self, members: &mut [WantedInstance<'_>]) {
        if !self.context.has_zones {
            return;
        }
        let (mut by_zone, mut remaining) = (BTreeMap::new(), BTreeMap::new());
        for member in members.iter().rev() {
            let count: &mut u32 =
                by_zone.entry(zones::domain(self.context.state, member.instance.node)).or_default();
            *count += 1;
            remaining.insert(member.id, *count);
        }
        members.sort_by_key(|m| (m.instance.phase, Reverse(remaining[&m.id])));
    }

    /// Moves one instance if all are in one zone, as after an outage of the others. It launches another one, and scale-down
    /// then stops the right one. At the maximum, it stops an idle one first.
    pub(super) fn leave_single_zone(&mut self) {
        if !self.is_in_single_zone() || !self.is_settled() {
            return;
        }
        let Some(node) = self.node_in_another_zone() else { return };
        if self.room_below_maximum() > 0 {
            self.place(node, false);
        } else if let Some(idle) = self.inventory.staying_ready.iter().find(|m| m.in_flight == 0) {
            self.drain_one(idle.id, DrainReason::Preempted);
        }
    }

    /// Whether scale-down should wait for an instance that is starting in another zone.
    pub(super) fn is_leaving_single_zone(&self) -> bool {
        self.is_in_single_zone() && self.instances_by_zone().len() > 1
    }

    /// Only for callees whose minimum asks for redundancy. The instances of others come and go anyway.
    fn is_in_single_zone(&self) -> bool {
        let nodes = self.inventory.staying_ready.iter().map(|m| m.instance.node);
        self.context.has_zones
            && self.called.scaling().min > 1
            && nodes.len() > 1
            && zones::count(self.context.state, nodes).len() == 1
    }

    fn is_settled(&self) -> bool {
        let (inventory, now) = (&self.inventory, self.context.now);
        let is_old =
            |m: &WantedInstance<'_>| m.instance.ready_at.is_some_and(|at| now.since(at) >= SETTLED_AFTER);
        let mut ended = self.context.state.instances.ended(self.callee);
        self.commands.is_empty()
            && self.queue.waiting == 0
            && inventory.launching() + inventory.leaving() + inventory.draining == 0
            && inventory.staying_ready.iter().all(is_old)
            && self.called.health.consecutive_failures == 0
            && !ended.any(|i| i.phase == Phase::Failed && now.since(i.placed_at) < PAUSE_AFTER_FAILURE)
    }

    /// The scheduler's next choice, if it is in another zone and has been ready for a while.
    fn node_in_another_zone(&self) -> Option<NodeId> {
        let (id, state) = (self.choose().ok()?, self.context.state);
        let node = state.nodes.get(id)?;
        let is_elsewhere = !self.instances_by_zone().contains_key(&zones::domain(state, id));
        (is_elsewhere && node.takes_work() && self.context.now.since(node.changed_at) >= SETTLED_AFTER)
            .then_some(id)
    }
}
