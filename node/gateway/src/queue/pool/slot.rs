//! A slot of an instance on this node, and what its pool measures when it is freed.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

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
    /// Only requests whose callers wait are measured.
    pub(crate) is_awaited: bool,
    served: bool,
    /// How long the request ran, if that differs from how long it held the slot.
    pub(crate) ran: Option<Duration>,
}

impl SlotGuard {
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
            is_awaited: false,
            served: false,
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
            if slot.is_awaited && slot.served {
                member.paces.record(slot.position, duration);
                state.durations.record(at, duration);
            }
        }
        self.grant_slots(state);
        if is_idle {
            slot.instance.idle.notify_waiters();
        }
    }
}
