//! A slot of an instance on this node, and what its pool measures when it is freed.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use muster_core::load::admission::Completion;
use muster_core::units::Millis;
use tokio::time::{Instant, sleep_until};

use super::state::Taken;
use super::{Pool, whole_ms};
use crate::instance::Instance;

/// Dropping it frees the slot.
pub(crate) struct SlotGuard {
    pub(super) pool: Arc<Pool>,
    pub(crate) instance: Arc<Instance>,
    pub(super) taken_at: Instant,
    /// When its request was here. For a promised slot, that is a round trip after it was taken.
    pub(crate) used_at: Instant,
    /// The instance's requests in flight at that time, including this one.
    position: u32,
    /// From the request's arrival until its deadline.
    allowed: Option<Range<Instant>>,
    served: bool,
    pub(crate) has_response: bool,
    /// How long the request ran, if that differs from how long it held the slot.
    pub(crate) ran: Option<Duration>,
}

impl SlotGuard {
    /// For a request whose caller waits. Only those change the instance's concurrency limit.
    pub(crate) fn set_deadline(&mut self, queued_at: Option<Instant>, deadline: Instant) {
        self.allowed = Some(queued_at.unwrap_or(self.taken_at)..deadline);
    }

    /// Counts a served request when the slot is freed.
    pub(crate) fn mark_served(&mut self) {
        self.served = true;
    }

    /// Sends no requests to the instance for a moment.
    pub(crate) fn avoid_instance(&self, span: Duration) {
        let until = Instant::now() + span;
        if let Some(member) = self.pool.state.lock().member(&self.instance) {
            member.avoided_until = Some(until);
        }
        let pool = Arc::downgrade(&self.pool);
        tokio::spawn(async move {
            sleep_until(until).await;
            if let Some(pool) = pool.upgrade() {
                pool.offer_slots();
            }
        });
    }
}

impl Drop for SlotGuard {
    fn drop(&mut self) {
        self.pool.release(self);
    }
}

impl Pool {
    pub(super) fn guard(self: &Arc<Self>, (instance, taken_at, position): Taken) -> SlotGuard {
        self.metrics.in_flight.fetch_add(1, Relaxed);
        let pool = Arc::clone(self);
        SlotGuard {
            pool,
            instance,
            taken_at,
            used_at: taken_at,
            position,
            allowed: None,
            served: false,
            has_response: false,
            ran: None,
        }
    }

    fn release(self: &Arc<Self>, slot: &SlotGuard) {
        let (mut state, now) = (self.state.lock(), Instant::now());
        let (at, duration) = (self.clock(now), Millis(whole_ms(slot.ran.unwrap_or(now - slot.used_at))));
        self.metrics.in_flight.fetch_sub(1, Relaxed);
        let mut is_idle = true;
        if let Some(member) = state.member(&slot.instance) {
            member.count(now);
            member.in_flight -= 1;
            member.is_promised = false;
            member.taken_at.remove(member.taken_at.partition_point(|at| *at < slot.taken_at));
            member.completed += u64::from(slot.served);
            is_idle = member.in_flight == 0;
            if let Some(allowed) = slot.allowed.as_ref().filter(|_| slot.served) {
                let timeout = Millis(whole_ms(allowed.end - allowed.start));
                let is_late = now >= allowed.end && !slot.has_response;
                member.limit.record(at, Completion { position: slot.position, duration, timeout, is_late });
                // A request that began above the limit took longer than the next ones will.
                match member.limit.admits(slot.position - 1) {
                    true => state.durations.record(at, duration),
                    false => state.durations.clear(),
                }
            }
        }
        self.grant_slots(state);
        if is_idle {
            slot.instance.idle.notify_waiters();
        }
    }
}
