//! What a pool reports to the leader and to the agent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use muster_core::functions::Calls;
use muster_core::instances::CAUSE_ACCOUNTS_MAX;
use muster_core::load::balance::Tier;
use muster_core::load::cpu::CpuUse;
use muster_core::load::running::Running;
use muster_core::observation::{Health, InstanceLoad, QueueLoad, Signals, VersionCalls};
use tokio::time::Instant;

use super::member::Member;
use super::state::State;
use super::{Pool, whole_ms};
use crate::instance::health::Vitals;
use crate::instance::pause::Rest;

impl Pool {
    /// The calls that entered at this node.
    pub(crate) fn calls(&self) -> VersionCalls {
        let calls = Calls { ended: self.ended_calls.get(), failed: self.failed_calls.load(Relaxed) };
        VersionCalls::new(&self.callee, calls)
    }

    /// `None` if no request is queued.
    pub(crate) fn queue_load(&self) -> Option<QueueLoad> {
        let state = self.state.lock();
        let in_instances: u32 = state.members().map(|member| member.sent_ahead()).sum();
        let waiting =
            state.queue.requests() + state.queue.forwarded() + state.ahead.requests() + in_instances;
        if waiting == 0 {
            return None;
        }
        let mut accounts = BTreeMap::<_, u32>::new();
        for (name, requests) in state.queue.requests_by_account().chain(state.ahead.requests_by_account()) {
            *accounts.entry(name.clone()).or_default() += requests;
        }
        for member in state.members() {
            for name in member.instance.pipeline.iter().flat_map(|line| line.waiters(member.sent_ahead())) {
                *accounts.entry(name).or_default() += 1;
            }
        }
        let mut accounts: Vec<_> = accounts.into_iter().collect();
        accounts.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
        accounts.truncate(CAUSE_ACCOUNTS_MAX);
        let oldest_ms = whole_ms(state.queue.oldest_wait().max(state.ahead.oldest_wait()));
        Some(QueueLoad { callee: self.callee.clone(), waiting, oldest_ms, accounts })
    }

    pub(crate) fn vitals(&self) -> Vec<Vitals> {
        let vitals = |member: Member<'_>| Vitals {
            instance: member.instance.id,
            in_flight: member.in_flight,
            signs_of_life: member.instance.health.responses() + member.completed,
            is_piling_up: member.in_flight > 1 && member.instance.health.is_piling_up(),
            awaited_since: member.awaited_since.front().copied(),
        };
        let runs =
            |member: &Member<'_>| !member.instance.may_be_paused() && !member.instance.health.is_loading();
        self.state.lock().members().filter(runs).map(vitals).collect()
    }

    /// Called for each report, so it also ends the measurements that expire.
    pub(crate) fn loads(self: &Arc<Self>) -> Vec<InstanceLoad> {
        self.admission.forget_outdated(self.clock(Instant::now()));
        let state = self.state.lock();
        let now = Instant::now();
        let State { balance, .. } = &*state;
        let moment = balance.moment(now);
        let load = |mut member: Member<'_>| {
            member.count(now);
            let running = Running { oldest_ms: member.taken_at.front().map_or(0, |at| whole_ms(now - *at)) };
            let health = &member.instance.health;
            let pending = member.gauge.pending().min(member.running());
            let has_inner_queue = pending > 1 && health.is_blocked()
                || balance.crowding.has_queue(pending, member.gauge.read(moment));
            let is_avoided = member.health(moment.us).0 != Tier::Awake;
            // Idle connections are load only if they keep others waiting. The leader launches nothing while it knows of free slots.
            let is_in_the_way = member.is_full() && !state.queue.is_empty();
            InstanceLoad {
                instance: member.instance.id,
                in_flight: if is_in_the_way { member.instance.concurrency } else { member.running() },
                busy_ms: whole_ms(member.busy),
                ready_ms: whole_ms(now.duration_since(member.instance.ready_at)),
                completed: member.completed,
                signals: Signals {
                    running,
                    health: Health { is_avoided, has_inner_queue, verdict: health.verdict() },
                    cpu: CpuUse { permille: if has_inner_queue { 1000 } else { 0 } },
                    ..Signals::default()
                },
            }
        };
        let loads = state.members().filter(|member| member.rest() != Rest::Asleep).map(load).collect();
        // An ejection may have expired as well.
        if !state.queue.is_empty() || !state.ahead.is_empty() {
            self.grant_slots(state);
        }
        loads
    }
}
