//! A slot of an instance on this node.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::Pool;
use super::state::Taken;
use crate::instance::Instance;

/// Dropping it frees the slot.
pub(crate) struct SlotGuard {
    pub(super) pool: Arc<Pool>,
    pub(crate) instance: Arc<Instance>,
    pub(super) taken_at: Instant,
    served: bool,
    is_abandoned: bool,
}

impl SlotGuard {
    /// Counts a served request when the slot is freed.
    pub(crate) fn mark_served(&mut self) {
        self.served = true;
    }

    /// Its caller has left.
    pub(crate) fn abandon(&mut self) {
        if let Some(member) = self.pool.state.lock().member(&self.instance) {
            member.forget_caller(self.taken_at);
            self.is_abandoned = true;
        }
    }

    /// Sends no requests to the instance for a moment, because it could not be reached.
    pub(crate) fn avoid_instance(&self, span: Duration) {
        let until = Instant::now() + span;
        let mut state = self.pool.state.lock();
        let now_us = state.balance.moment(Instant::now()).us;
        if let Some(member) = state.member(&self.instance) {
            member.avoided_until = Some(until);
            member.failures.fail(now_us);
        }
        drop(state);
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
    pub(super) fn guard(self: &Arc<Self>, (instance, taken_at): Taken) -> SlotGuard {
        self.metrics.in_flight.fetch_add(1, Relaxed);
        SlotGuard { pool: Arc::clone(self), instance, taken_at, served: false, is_abandoned: false }
    }

    fn release(self: &Arc<Self>, slot: &SlotGuard) {
        let (mut state, now) = (self.state.lock(), Instant::now());
        self.metrics.in_flight.fetch_sub(1, Relaxed);
        let mut is_idle = true;
        if let Some(member) = state.member(&slot.instance) {
            member.count(now);
            member.in_flight -= 1;
            member.is_promised = false;
            member.taken_at.remove(member.taken_at.partition_point(|at| *at < slot.taken_at));
            member.completed += u64::from(slot.served);
            is_idle = member.in_flight == 0;
            if !slot.is_abandoned {
                member.forget_caller(slot.taken_at);
            }
        }
        self.grant_slots(state);
        if is_idle {
            slot.instance.idle.notify_waiters();
        }
    }
}
