//! The slots of one instance. They have their own lock, so a request that does not queue needs no other.
//!
//! The pool's lock comes first, and only one instance is locked at a time.

use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use muster_api::ahead::PATIENCE;
use muster_core::load::balance::{Failures, Gauge};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::queue::Queue;
use crate::instance::Instance;
use crate::instance::pause::Rest;

#[derive(Default)]
pub(crate) struct Slots(Mutex<Counts>);

/// The instance of a slot, and when the slot was taken.
pub(super) type Taken = (Arc<Instance>, Instant);

/// An instance whose slots are locked.
pub(super) struct Member<'a> {
    pub(super) instance: &'a Arc<Instance>,
    counts: MutexGuard<'a, Counts>,
}

#[derive(Default)]
pub(super) struct Counts {
    pub(super) in_flight: u32,
    /// The slots of idle TCP connections, which are not in `in_flight`.
    pub(super) idle_connections: u32,
    pub(super) gauge: Gauge,
    pub(super) failures: Failures,
    pub(super) draining: bool,
    pub(super) is_removed: bool,
    /// A poll has its slot. Nothing is sent ahead meanwhile, because the poll's request may be one that cannot go elsewhere.
    pub(super) is_promised: bool,
    /// The instance failed, and gets no requests until then.
    pub(super) avoided_until: Option<Instant>,
    /// The integral of `in_flight` over time.
    pub(super) busy: Duration,
    counted_at: Option<Instant>,
    /// When each slot in use was taken, in ascending order.
    pub(super) taken_at: VecDeque<Instant>,
    /// The same, without the slots whose callers have left.
    pub(super) awaited_since: VecDeque<Instant>,
    pub(super) completed: u64,
    /// Polls for the requests of its sessions, which no other instance can serve.
    pub(super) queue: Queue,
}

impl Instance {
    pub(crate) fn drain(&self) {
        let mut counts = self.slots.0.lock();
        counts.draining = true;
        // Its sessions move to other instances.
        counts.queue = Queue::default();
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.slots.0.lock().draining
    }

    /// The number of slots that are taken, except by idle connections. Zero once it is removed.
    pub(crate) fn in_flight(&self) -> u32 {
        let counts = self.slots.0.lock();
        if counts.is_removed { 0 } else { counts.in_flight }
    }

    /// Whether it loads, a slot is taken, or it has completed another number of requests than `completed`.
    pub(crate) fn is_busy(&self, completed: Option<u64>) -> bool {
        let counts = self.slots.0.lock();
        let has_served = completed.is_some_and(|completed| completed != counts.completed);
        !counts.is_removed && (counts.in_flight > 0 || self.health.is_loading() || has_served)
    }
}

impl<'a> Member<'a> {
    pub(super) fn lock(instance: &'a Arc<Instance>) -> Self {
        Member { instance, counts: instance.slots.0.lock() }
    }

    /// `None` if no slot is free.
    pub(super) fn take(&mut self, now: Instant) -> Option<Taken> {
        if !self.has_free_slot(now) {
            return None;
        }
        self.begin_work(now);
        Some((Arc::clone(self.instance), now))
    }

    pub(super) fn begin_work(&mut self, now: Instant) {
        self.count(now);
        let Counts { in_flight, taken_at, awaited_since, .. } = &mut **self;
        *in_flight += 1;
        for times in [taken_at, awaited_since] {
            times.insert(times.partition_point(|at| *at <= now), now);
        }
    }

    /// Like [`take`](Self::take), for a request that must not be sent ahead.
    pub(super) fn take_unused(&mut self, now: Instant) -> Option<Taken> {
        (self.in_flight < self.instance.concurrency).then(|| self.take(now)).flatten()
    }

    pub(super) fn forget_caller(&mut self, taken_at: Instant) {
        let index = self.awaited_since.partition_point(|at| *at < taken_at);
        self.awaited_since.remove(index);
    }

    pub(super) fn has_free_slot(&self, now: Instant) -> bool {
        !self.draining
            && !self.instance.health.is_loading()
            && (!self.is_full() || self.takes_one_ahead(now))
            && self.avoided_until.is_none_or(|until| until <= now)
            && (self.in_flight > 0 || self.instance.may_wake())
    }

    pub(super) fn is_full(&self) -> bool {
        self.in_flight + self.idle_connections >= self.instance.concurrency
    }

    fn takes_one_ahead(&self, now: Instant) -> bool {
        self.instance.pipeline.as_ref().is_some_and(|pipeline| self.sent_ahead() < pipeline.depth())
            && !self.is_promised
            && self.queue.is_empty()
            && self.taken_at.front().is_some_and(|oldest| now < *oldest + PATIENCE)
    }

    /// The requests that wait in the instance's [pipeline](crate::instance::ahead).
    pub(super) fn sent_ahead(&self) -> u32 {
        self.in_flight.saturating_sub(self.instance.concurrency)
    }

    pub(super) fn running(&self) -> u32 {
        self.in_flight.min(self.instance.concurrency)
    }

    /// A sleeper that has a request counts as awake, because it is being woken.
    pub(super) fn rest(&self) -> Rest {
        match self.instance.rest() {
            Rest::Asleep if self.in_flight > 0 => Rest::Awake,
            rest => rest,
        }
    }

    /// Adds the slot time since the last call. Called before each change of `in_flight`, so that `busy` is exact.
    /// A job that runs alone counts for all slots, so that other jobs get another instance.
    pub(super) fn count(&mut self, now: Instant) {
        let slots =
            if self.instance.company.is_claimed() { self.instance.concurrency } else { self.running() };
        // Another thread may have read the clock later, and taken the lock first.
        let since = self.counted_at.unwrap_or(now);
        self.busy += now.saturating_duration_since(since) * slots;
        self.counted_at = Some(now.max(since));
    }
}

impl Deref for Member<'_> {
    type Target = Counts;

    fn deref(&self) -> &Counts {
        &self.counts
    }
}

impl DerefMut for Member<'_> {
    fn deref_mut(&mut self) -> &mut Counts {
        &mut self.counts
    }
}
