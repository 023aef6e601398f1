//! Counts the instances that wait for a slot of their own function. The rule is in [`muster_core::load::chains`].

use std::collections::BTreeMap;

use muster_core::ids::{InstanceId, NodeId};
use muster_core::load::chains::BLOCKED_AFTER;
use muster_core::units::Millis;
use parking_lot::Mutex;

use super::Pool;
use super::admission::HEARD_FOR;

#[derive(Default)]
pub(super) struct SelfCalls {
    /// The caller of each waiting request, and when it began to wait.
    waiting: Mutex<Vec<(InstanceId, Millis)>>,
    /// The blocked instances of each other host, and when that was heard.
    hosts: Mutex<BTreeMap<NodeId, (u32, Millis)>>,
}

/// A waiting request of one of the pool's own instances, until it is dropped.
pub(crate) struct SelfCall<'a> {
    pool: &'a Pool,
    entry: (InstanceId, Millis),
}

impl Pool {
    /// `None` unless the caller is in this pool and has one slot. With more, its other requests may still end.
    pub(crate) fn self_call(&self, caller: InstanceId, now: Millis) -> Option<SelfCall<'_>> {
        self.state.lock().instances.iter().find(|one| one.id == caller && one.concurrency == 1)?;
        self.self_calls.waiting.lock().push((caller, now));
        Some(SelfCall { pool: self, entry: (caller, now) })
    }

    pub(super) fn blocked_here(&self, now: Millis) -> u32 {
        let mut callers = self.self_calls.waiting.lock().clone();
        callers.retain(|(_, since)| now >= *since + BLOCKED_AFTER);
        if callers.is_empty() {
            return 0;
        }
        let state = self.state.lock();
        let serving = state.members().filter(|member| !member.draining);
        // A request that began later than the call does not wait for it.
        let began =
            serving.filter_map(|member| Some((member.instance.id, self.clock(*member.taken_at.front()?))));
        began
            .map(|(id, at)| u32::from(callers.iter().any(|(caller, since)| *caller == id && at <= *since)))
            .sum()
    }

    pub(super) fn note_blocked(&self, host: NodeId, blocked: u32, now: Millis) {
        let mut hosts = self.self_calls.hosts.lock();
        hosts.insert(host, (blocked, now));
        hosts.retain(|_, (blocked, at)| *blocked > 0 && now < *at + HEARD_FOR);
    }
}

impl SelfCall<'_> {
    /// The blocked instances on all nodes.
    pub(crate) fn blocked(&self, now: Millis) -> u32 {
        let here = self.pool.blocked_here(now);
        let hosts = self.pool.self_calls.hosts.lock();
        let recent = hosts.values().filter(|(_, at)| now < *at + HEARD_FOR);
        recent.fold(here, |sum, (blocked, _)| sum.saturating_add(*blocked))
    }
}

impl Drop for SelfCall<'_> {
    fn drop(&mut self) {
        let mut waiting = self.pool.self_calls.waiting.lock();
        if let Some(index) = waiting.iter().position(|entry| *entry == self.entry) {
            waiting.swap_remove(index);
        }
    }
}
