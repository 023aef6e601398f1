//! Replaces the instances that [probes](crate::load::probes) have proven sick, one at a time. That is a [move](super::spread),
//! so the old instance goes when the new one is ready.

use super::{FunctionPlanner, WantedInstance};
use crate::instances::DrainReason;
use crate::units::Millis;

impl FunctionPlanner<'_, '_> {
    pub(super) fn replace_sick(&mut self) {
        let mut staying = self.inventory.staying_ready.iter();
        let Some((member, why)) = staying.find_map(|m| Some((*m, self.sickness(m)?))) else { return };
        if !self.commands.is_empty()
            || self.inventory.launching() > 0
            || self.called.health.pause(self.context.now) > Millis::ZERO
        {
            return;
        }
        let node = self.choose().ok();
        let node = if self.room_below_maximum() > 0 && !self.is_singleton() { node } else { None };
        match node.and_then(|node| self.node_sparing_callees(node)) {
            Some(node) => {
                self.launch_successor(member.id, node, format!("replaces instance {}; {why}", member.id))
            }
            // The usual rules launch the replacement.
            None => {
                let why = format!("{why}; there is no room to start its replacement first");
                self.drain_because(member.id, DrainReason::Sick, why);
            }
        }
    }

    pub(super) fn sickness(&self, member: &WantedInstance<'_>) -> Option<&'static str> {
        member
            .health
            .verdict
            .sickness(self.inventory.staying_ready.iter().map(|sibling| sibling.health.verdict))
    }
}
