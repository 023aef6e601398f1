//! Drains the instances that a callee does not need.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::FunctionPlanner;
use crate::autoscaler::ScalingReason;
use crate::ids::{InstanceId, NodeId};
use crate::instances::DrainReason;
use crate::planner::inventory::{WantedInstance, count};
use crate::units::Timestamp;
use crate::zones;

impl FunctionPlanner<'_, '_> {
    /// Drains surplus instances: first leaving ones that are already replaced, then staying ones.
    pub(super) fn drain(&mut self, launched: u32) {
        let staying = self.inventory.staying() + launched;
        self.drain_leaving(staying);
        self.drain_surplus(staying);
    }

    fn drain_leaving(&mut self, staying: u32) {
        let (mut moving, mut leaving): (Vec<_>, Vec<_>) =
            self.inventory.leaving_ready.iter().copied().partition(WantedInstance::is_moving);
        moving.retain(|old| self.inventory.staying_ready.iter().any(|new| new.predecessor() == Some(old.id)));
        self.cheapest_first(&mut leaving);
        leaving.sort_by_key(|m| (!self.is_outdated(m), m.instance.sleep.is_awake() || m.in_flight > 0));
        let excess = self.inventory.ready().saturating_sub(self.target + count(&moving));
        leaving.truncate(usize::try_from(excess).expect("fits"));
        if staying >= self.target && !self.needs_fallback() {
            leaving.extend(&self.inventory.leaving_launching);
        }
        for member in moving.into_iter().chain(leaving) {
            let reason = match self.decision.reason {
                ScalingReason::Idle => DrainReason::Idle,
                ScalingReason::NotExpected => DrainReason::NotExpected,
                _ => member.leaving.expect("it is among the leaving ones"),
            };
            match self.sickness(&member) {
                Some(why) if member.is_moving() => {
                    self.drain_because(member.id, DrainReason::Sick, why.to_owned())
                }
                _ => self.drain_one(member.id, reason),
            }
        }
    }

    fn drain_surplus(&mut self, staying: u32) {
        let mut surplus = self.inventory.staying_ready.clone();
        if self.decision.reason == ScalingReason::AboveMaximum {
            surplus.extend(&self.inventory.staying_launching);
        }
        self.cheapest_first(&mut surplus);
        surplus.truncate(usize::try_from(staying.saturating_sub(self.decision.desired)).expect("fits"));
        let reason = match self.decision.reason {
            ScalingReason::Idle => DrainReason::Idle,
            ScalingReason::NotExpected => DrainReason::NotExpected,
            ScalingReason::AboveMaximum => DrainReason::AboveMaximum,
            // They sleep instead.
            _ if self.called.version.spec.scaling.sleep_after.is_some() => return,
            _ => DrainReason::LowUtilization,
        };
        for member in surplus {
            self.drain_one(member.id, reason);
        }
    }

    /// Sorts instances by how little it costs to stop them: instances that are not ready first; then those in the fullest zone;
    /// then those that their hosts avoid; then idle ones; then those on the node that has the most of them; then those with the
    /// fewest requests in flight; then those on nodes where the fewest requests wait, since these would have to be
    /// forwarded; then the youngest, whose caches are the coldest; then by id.
    pub(super) fn cheapest_first(&self, members: &mut [WantedInstance<'_>]) {
        members.sort_by_key(|m| {
            let here = self.queue.by_node.get(&m.instance.node).copied().unwrap_or(0);
            let since = m.instance.ready_at.unwrap_or(Timestamp(u64::MAX));
            (m.instance.phase, m.in_flight, here, Reverse(since), m.id)
        });
        let on_node = remaining(members, |node| node);
        members.sort_by_key(|m| {
            (m.instance.phase, !m.health.is_avoided, m.in_flight > 0, Reverse(on_node[&m.id]))
        });
        if self.context.has_zones {
            let in_zone = remaining(members, |node| zones::domain(self.context.state, node));
            members.sort_by_key(|m| (m.instance.phase, Reverse(in_zone[&m.id])));
        }
    }
}

/// For each instance, how many its group still has once those before it are gone. Stopping the highest first leaves the others
/// spread, however many are stopped.
fn remaining<G: Ord>(
    members: &[WantedInstance<'_>],
    group: impl Fn(NodeId) -> G,
) -> BTreeMap<InstanceId, u32> {
    let mut by_group = BTreeMap::new();
    let mut remaining = BTreeMap::new();
    for member in members.iter().rev() {
        let count: &mut u32 = by_group.entry(group(member.instance.node)).or_default();
        *count += 1;
        remaining.insert(member.id, *count);
    }
    remaining
}
