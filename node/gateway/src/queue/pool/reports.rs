//! What a pool reports to the leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use muster_core::functions::Calls;
use muster_core::instances::CAUSE_ACCOUNTS_MAX;
use muster_core::load::cpu::CpuUse;
use muster_core::load::running::Running;
use muster_core::observation::{InstanceLoad, QueueLoad, Signals, VersionCalls};
use muster_core::units::Millis;
use tokio::time::Instant;

use super::state::Member;
use super::{Pool, whole_ms};
use crate::instance::pause::Rest;

impl Pool {
    /// The calls that entered at this node.
    pub(crate) fn calls(&self) -> VersionCalls {
        let calls = Calls { ended: self.ended_calls.load(Relaxed), failed: self.failed_calls.load(Relaxed) };
        VersionCalls::new(&self.callee, calls)
    }

    /// `None` if no request is queued.
    pub(crate) fn queue_load(&self) -> Option<QueueLoad> {
        let state = self.state.lock();
        let in_instances: u32 = state.members.iter().map(Member::sent_ahead).sum();
        let waiting =
            state.queue.requests() + state.queue.forwarded() + state.ahead.requests() + in_instances;
        if waiting == 0 {
            return None;
        }
        let mut accounts = BTreeMap::<_, u32>::new();
        for (name, requests) in state.queue.requests_by_account().chain(state.ahead.requests_by_account()) {
            *accounts.entry(name.clone()).or_default() += requests;
        }
        for member in &state.members {
            for name in member.instance.pipeline.iter().flat_map(|line| line.waiters(member.sent_ahead())) {
                *accounts.entry(name).or_default() += 1;
            }
        }
        let mut accounts = Vec::from_iter(accounts);
        accounts.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
        accounts.truncate(CAUSE_ACCOUNTS_MAX);
        let oldest_ms = whole_ms(state.queue.oldest_wait().max(state.ahead.oldest_wait()));
        Some(QueueLoad { callee: self.callee.clone(), waiting, oldest_ms, accounts })
    }

    /// Called for each report, so it also ends the measurements that expire.
    pub(crate) fn loads(self: &Arc<Self>) -> Vec<InstanceLoad> {
        self.admission.forget_outdated(self.clock(Instant::now()));
        let (mut state, now) = (self.state.lock(), Instant::now());
        let load = |member: &mut Member| {
            member.count(now);
            let running = Running { oldest_ms: member.taken_at.front().map_or(0, |at| whole_ms(now - *at)) };
            let is_saturated = member.paces.has_inner_queue(member.running(), Millis(running.oldest_ms));
            InstanceLoad {
                instance: member.instance.id,
                in_flight: member.running(),
                busy_ms: whole_ms(member.busy),
                ready_ms: whole_ms(now.duration_since(member.instance.ready_at)),
                completed: member.completed,
                signals: Signals {
                    running,
                    outcomes: member.instance.health.outcomes(now),
                    cpu: CpuUse { permille: if is_saturated { 1000 } else { 0 } },
                },
            }
        };
        let loads =
            state.members.iter_mut().filter(|member| member.rest() != Rest::Asleep).map(load).collect();
        // An ejection may have expired as well.
        if !state.queue.is_empty() || !state.ahead.is_empty() {
            self.grant_slots(state);
        }
        loads
    }
}
