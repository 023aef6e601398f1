//! The state of a pool: its instances, its queue and their counts. Has no locks and wakes no tasks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use muster_api::ahead::PATIENCE;
use muster_core::ids::{AccountName, NodeId};
use muster_core::load::balance::{Failures, Gauge};
use tokio::time::Instant;

use super::choice::Balance;
use super::queue::{Queue, Waiter};
use crate::instance::Instance;
use crate::instance::pause::Rest;

#[derive(Default)]
pub(super) struct State {
    pub(super) members: Vec<Member>,
    pub(super) balance: Balance,
    pub(super) queue: Queue,
    /// Jobs that wait for a [spare](super::spare) slot.
    pub(super) ahead: Queue,
    /// Nodes that are polled for slots, and the accounts for which they are polled.
    pub(super) polled: BTreeMap<NodeId, BTreeSet<AccountName>>,
}

/// The instance of a slot, and when the slot was taken.
pub(super) type Taken = (Arc<Instance>, Instant);

pub(super) struct Member {
    pub(super) instance: Arc<Instance>,
    pub(super) in_flight: u32,
    pub(super) gauge: Gauge,
    pub(super) failures: Failures,
    pub(super) draining: bool,
    /// A poll has its slot. Nothing is sent ahead meanwhile, because the poll's request may be one that cannot go elsewhere.
    pub(super) is_promised: bool,
    /// The instance failed, and gets no requests until then.
    pub(super) avoided_until: Option<Instant>,
    /// The integral of `in_flight` over time.
    pub(super) busy: Duration,
    pub(super) counted_at: Instant,
    /// When each slot in use was taken, in ascending order.
    pub(super) taken_at: VecDeque<Instant>,
    /// The same, without the slots whose callers have left.
    pub(super) awaited_since: VecDeque<Instant>,
    pub(super) completed: u64,
    /// Polls for the requests of its sessions, which no other instance can serve.
    pub(super) queue: Queue,
}

impl State {
    /// Takes the next waiter for which a slot is free, and that slot. Of the common queue and that of an instance, the
    /// one whose next waiter is older goes first.
    pub(super) fn take_next(&mut self) -> Option<(Waiter, Taken)> {
        let common = self.queue.next_since();
        for member in &mut self.members {
            if member.queue.next_since().is_some_and(|own| common.is_none_or(|common| own <= common))
                && let now = Instant::now()
                && member.has_free_slot(now)
            {
                member.is_promised = true;
                return Some((member.queue.pop()?, member.take(now)));
            }
        }
        if common.is_none() && !self.ahead.is_empty() {
            let instance = self.take_healthy()?;
            return Some((self.ahead.pop().expect("the queue is not empty"), instance));
        }
        let instance = common.and_then(|_| self.take_free(self.queue.is_poll_next()))?;
        Some((self.queue.pop().expect("the queue is not empty"), instance))
    }

    /// Whether no request and no poll waits.
    pub(super) fn has_no_waiters(&self) -> bool {
        self.queue.is_empty() && self.members.iter().all(|member| member.queue.is_empty())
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
    pub(super) fn take(&mut self, now: Instant) -> Taken {
        self.count(now);
        self.in_flight += 1;
        self.taken_at.insert(self.taken_at.partition_point(|at| *at <= now), now);
        self.awaited_since.insert(self.awaited_since.partition_point(|at| *at <= now), now);
        (Arc::clone(&self.instance), now)
    }

    pub(super) fn forget_caller(&mut self, taken_at: Instant) {
        self.awaited_since.remove(self.awaited_since.partition_point(|at| *at < taken_at));
    }

    pub(super) fn has_free_slot(&self, now: Instant) -> bool {
        !self.draining
            && !self.instance.health.is_loading()
            && (self.running() < self.instance.concurrency || self.takes_one_ahead(now))
            && self.avoided_until.is_none_or(|until| until <= now)
            && (self.in_flight > 0 || self.instance.may_wake())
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
        self.busy += now.duration_since(self.counted_at) * slots;
        self.counted_at = now;
    }
}
