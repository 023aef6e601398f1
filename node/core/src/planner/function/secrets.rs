//! Replaces the instances that have a replaced secret, where no new version will. A secret's new value normally comes with a copy of the
//! current version, but that does not help if the current version fails, or if requests name another.

use super::{FunctionPlanner, WantedInstance};
use crate::instances::DrainReason;
use crate::units::Millis;

const WHY: &str = "a secret of its version has changed";

impl<'a> FunctionPlanner<'_, 'a> {
    pub(super) fn replace_outdated(&mut self) {
        let ready = self.inventory.staying_ready.iter().chain(&self.inventory.leaving_ready);
        let outdated: Vec<WantedInstance<'a>> = ready.filter(|m| self.is_outdated(m)).copied().collect();
        if self.called.by_version || self.called.is_tenant {
            for member in outdated {
                self.drain_because(member.id, DrainReason::OldVersion, WHY.to_owned());
            }
            return;
        }
        let current = self.called.function.current();
        let is_held_up = self.called.version.number != current.number || self.needs_fallback();
        if is_held_up && let Some(member) = outdated.first() {
            self.replace_behind_failure(member, &outdated);
        }
    }

    /// If only the secret differs from the current version, a replacement would fail just as that does.
    pub(super) fn is_outdated(&self, member: &WantedInstance<'_>) -> bool {
        let function = self.called.function;
        let current = function.current();
        let is_renewed = !self.called.by_version
            && function.version(member.instance.version).is_some_and(|own| {
                own.number == current.number || own.spec == current.spec && own.image == current.image
            });
        !is_renewed && self.context.state.has_replaced_secret(member.instance)
    }

    /// One at a time, and the successor first where both can run, so that a wrong value does not stop the function.
    fn replace_behind_failure(&mut self, first: &WantedInstance<'a>, outdated: &[WantedInstance<'a>]) {
        let inventory = &self.inventory;
        let mut ready = inventory.staying_ready.iter().chain(&inventory.leaving_ready);
        let replaced = ready.find_map(|new| outdated.iter().find(|old| new.predecessor() == Some(old.id)));
        if let Some(old) = replaced {
            self.drain_because(old.id, DrainReason::OldVersion, WHY.to_owned());
            return;
        }
        let state = self.context.state;
        let now = self.context.now;
        let Some(fallback) = state.fallback(self.callee, now) else { return };
        let number = fallback.version.number;
        let mut launching = inventory.staying_launching.iter().chain(&inventory.leaving_launching);
        if launching.any(|m| m.instance.version == number)
            || fallback.health.pause(now) > Millis::ZERO
            || self.target == 0
            || !self.commands.is_empty()
        {
            return;
        }
        let ready = inventory.staying_ready.iter().chain(&inventory.leaving_ready);
        let running = ready.filter(|m| m.instance.version == number).count();
        let is_at_maximum = running >= fallback.scaling().max as usize;
        let planned = std::mem::replace(&mut self.called, fallback);
        match self.choose().ok().and_then(|node| self.node_sparing_callees(node)) {
            Some(node) if !is_at_maximum && !self.is_singleton() && self.has_room() => {
                self.launch_successor(first.id, node, format!("replaces instance {}; {WHY}", first.id));
            }
            // The usual rules launch the replacement.
            _ => self.drain_because(first.id, DrainReason::OldVersion, WHY.to_owned()),
        }
        self.called = planned;
    }
}
