//! The state of a pool: its instances, its queue and their counts. Has no locks and wakes no tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use muster_core::ids::{AccountName, NodeId};
use tokio::time::Instant;

use super::queue::{Queue, Waiter};
use crate::instance::Instance;
use crate::instance::pause::Rest;

#[derive(Default)]
pub(super) struct State {
    pub(super) members: Vec<Member>,
    pub(super) queue: Queue,
    /// Nodes that are polled for slots, and the accounts for which they are polled.
    pub(super) polled: BTreeMap<NodeId, BTreeSet<AccountName>>,
    /// An estimate of the median time for which requests have their slots. A few very long requests hardly change it.
    median_duration: Option<Duration>,
}

/// The instance of a slot, and when the slot was taken.
pub(super) type Taken = (Arc<Instance>, Instant);

/// Each request changes the estimate of the median duration by this part of it.
const MEDIAN_STEP: u32 = 16;

pub(super) struct Member {
    pub(super) instance: Arc<Instance>,
    pub(super) in_flight: u32,
    pub(super) draining: bool,
    /// The instance failed, and gets no requests until then.
    pub(super) avoided_until: Option<Instant>,
    /// The integral of `in_flight` over time.
    pub(super) busy: Duration,
    pub(super) counted_at: Instant,
    pub(super) completed: u64,
    /// Polls for the requests of its sessions, which no other instance can serve.
    pub(super) queue: Queue,
}

impl State {
    /// Takes a slot of the least loaded instance, and of one whose last request failed or that a job has claimed only
    /// if no other is free. Among equals the first is chosen, so that the others stay idle and can be stopped. A
    /// sleeper is woken only if no healthy instance has a free slot.
    pub(super) fn take_free(&mut self) -> Option<Taken> {
        let now = Instant::now();
        let members = || self.members.iter().enumerate();
        let free = members().filter(|(_, member)| member.rest() != Rest::Asleep && member.has_free_slot(now));
        let has_failed = |member: &Member| {
            member.instance.last_failed.load(Relaxed) || member.instance.company.is_claimed()
        };
        let awake = free.min_by(|(_, a), (_, b)| {
            let a_load = u64::from(a.in_flight) * u64::from(b.instance.concurrency);
            let b_load = u64::from(b.in_flight) * u64::from(a.instance.concurrency);
            has_failed(a).cmp(&has_failed(b)).then(a.rest().cmp(&b.rest())).then(a_load.cmp(&b_load))
        });
        let sleeper =
            || members().find(|(_, member)| member.rest() == Rest::Asleep && member.has_free_slot(now));
        let (chosen, _) = awake.filter(|(_, member)| !has_failed(member)).or_else(sleeper).or(awake)?;
        Some(self.members[chosen].take(now))
    }

    /// Takes the next waiter for which a slot is free, and that slot. Of the common queue and that of an instance, the
    /// one whose next waiter is older goes first.
    pub(super) fn take_next(&mut self) -> Option<(Waiter, Taken)> {
        let common = self.queue.next_since();
        for member in &mut self.members {
            if member.queue.next_since().is_some_and(|own| common.is_none_or(|common| own <= common))
                && let now = Instant::now()
                && member.has_free_slot(now)
            {
                return Some((member.queue.pop()?, member.take(now)));
            }
        }
        let instance = common.and_then(|_| self.take_free())?;
        Some((self.queue.pop().expect("the queue is not empty"), instance))
    }

    /// Whether nothing waits in any queue.
    pub(super) fn has_no_waiters(&self) -> bool {
        self.queue.is_empty() && self.members.iter().all(|member| member.queue.is_empty())
    }

    /// Records how long a request had its slot.
    pub(super) fn served_in(&mut self, duration: Duration) {
        let Some(median) = self.median_duration else {
            self.median_duration = Some(duration);
            return;
        };
        let step = median / MEDIAN_STEP + Duration::from_nanos(1);
        self.median_duration =
            Some(if duration > median { median + step } else { median.saturating_sub(step) });
    }

    /// How long a new request of an account will wait if `slots` slots serve the function. `None`: unknown.
    pub(super) fn expected_wait(&self, account: &AccountName, slots: u32) -> Option<Duration> {
        Some(self.median_duration? * self.queue.ahead_of(account) / slots.max(1))
    }

    pub(super) fn end_polling(&mut self, node: NodeId, account: &AccountName) {
        if let Some(accounts) = self.polled.get_mut(&node) {
            accounts.remove(account);
            if accounts.is_empty() {
                self.polled.remove(&node);
            }
        }
    }

    pub(super) fn member(&mut self, instance: &Arc<Instance>) -> Option<&mut Member> {
        self.members.iter_mut().find(|member| Arc::ptr_eq(&member.instance, instance))
    }
}

impl Member {
    fn take(&mut self, now: Instant) -> Taken {
        self.count(now);
        self.in_flight += 1;
        (Arc::clone(&self.instance), now)
    }

    pub(super) fn has_free_slot(&self, now: Instant) -> bool {
        !self.draining
            && self.in_flight < self.instance.concurrency
            && self.avoided_until.is_none_or(|until| until <= now)
            && (self.in_flight > 0 || self.instance.may_wake())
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
            if self.instance.company.is_claimed() { self.instance.concurrency } else { self.in_flight };
        self.busy += now.duration_since(self.counted_at) * slots;
        self.counted_at = now;
    }
}
