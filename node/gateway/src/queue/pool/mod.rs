//! One callee on this node, which is a function, or one version or tenant of it: its instances, their slots, and one queue
//! for the slots.
//!
//! Accounts take turns in the [`queue`], across the cluster: a poll of another node is for one account, and counts as
//! old as the oldest request that this account has there. So a node serves its own requests and those of other nodes
//! alike. While the queue is not empty, no slot is free, except those of sleepers without room: each change ends with [`Pool::grant_slots`].

pub(crate) mod admission;
pub(crate) mod choice;
pub(crate) mod flight;
pub(crate) mod forwarded;
mod hosts;
mod member;
mod queue;
mod quick;
mod reports;
mod self_calls;
pub(crate) mod sessions;
mod slot;
mod spare;
mod state;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use muster_core::functions::Callee;
use muster_core::ids::{AccountName, InstanceId, NodeId};
use muster_core::mutant;
use muster_net::shards::{Counter, PerWorker};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tokio::time::Instant;

use self::admission::Admission;
use self::member::Member;
pub(crate) use self::member::Slots;
use self::queue::{Position, Waiter};
use self::quick::View;
use self::self_calls::SelfCalls;
pub(crate) use self::slot::SlotGuard;
use self::state::State;
use crate::error::{ErrorKind, InvocationError, SOON_S};
use crate::instance::Instance;
use crate::instance::sessions::Sessions;
use crate::messages::SLOTS_MAX;
use crate::metrics::Metrics;
use crate::metrics::functions::{Counts, FunctionMetrics};
use crate::queue::remote_slot::RemoteSlot;

/// Polls of other nodes in one queue: enough for 128 nodes with [`POLLED_ACCOUNTS_MAX`] each.
const POLLS_MAX: usize = 1024;
/// Polls of one node at a time, each for another account. Each occupies a connection. If more accounts wait, they are
/// next.
const POLLED_ACCOUNTS_MAX: usize = 8;

/// The right to send one request to one instance.
pub(crate) enum Slot {
    Local(SlotGuard),
    Remote(RemoteSlot),
    /// Only a place in the queue of another node, which may still refuse the request.
    AtHost(NodeId),
}

/// What a queued request gets.
pub(crate) type Grant = Result<Slot, InvocationError>;

pub(crate) struct Pool {
    pub(crate) callee: Callee,
    metrics: Arc<Metrics>,
    /// Shared by all versions and tenants of the function.
    pub(crate) function_metrics: Arc<FunctionMetrics>,
    /// Calls that entered at this node.
    ended_calls: Counter,
    failed_calls: AtomicU64,
    /// Queued requests for which no client waits.
    pub(crate) background_waiting: AtomicU32,
    /// Queued requests that cannot use a [`Slot::AtHost`].
    pub(crate) needing_slots: AtomicU32,
    /// Where the sessions that entered at this node were served last, on any node.
    pub(crate) sessions: Sessions<InstanceId>,
    state: Mutex<State>,
    /// Whether any queue may have a waiter. It is set before the instances are searched for a slot, so a slot that is freed later
    /// finds it set.
    has_waiters: AtomicBool,
    /// Locked after `state`, and before an instance.
    views: OnceLock<PerWorker<Option<View>>>,
    admission: Admission,
    self_calls: SelfCalls,
    created_at: Instant,
}

/// A position in the queue. Dropping it leaves the queue.
pub(crate) struct Ticket<T> {
    pool: Arc<Pool>,
    position: Position,
    grant: oneshot::Receiver<T>,
}

/// The requests of one account that are queued here.
pub(crate) struct WaitingAccount {
    pub(crate) account: AccountName,
    pub(crate) requests: u32,
    pub(crate) oldest_wait: Duration,
}

/// Slots for waiters. Sent after the lock is released, because a slot whose receiver is gone is freed at once.
#[derive(Default)]
struct Grants {
    local: Vec<(oneshot::Sender<Grant>, Slot)>,
    polls: Vec<(oneshot::Sender<Vec<SlotGuard>>, Vec<SlotGuard>)>,
}

impl Pool {
    pub(crate) fn new(
        callee: Callee,
        metrics: Arc<Metrics>,
        function_metrics: Arc<FunctionMetrics>,
    ) -> Arc<Self> {
        Arc::new(Pool {
            callee,
            metrics,
            function_metrics,
            ended_calls: Counter::default(),
            failed_calls: AtomicU64::new(0),
            background_waiting: AtomicU32::new(0),
            needing_slots: AtomicU32::new(0),
            sessions: Sessions::default(),
            state: Mutex::default(),
            has_waiters: AtomicBool::new(false),
            views: OnceLock::new(),
            admission: Admission::default(),
            self_calls: SelfCalls::default(),
            created_at: Instant::now(),
        })
    }

    /// Counts a call that was answered or failed. `failed`: by the fault of the function.
    pub(crate) fn count_call(&self, failed: bool) {
        self.ended_calls.add(1);
        if failed {
            self.failed_calls.fetch_add(1, Relaxed);
        }
    }

    /// Counts a call that failed after its response had begun.
    pub(crate) fn count_broken_answer(&self) {
        self.failed_calls.fetch_add(1, Relaxed);
    }

    /// Where the function's next event is counted.
    pub(crate) fn function_counts(&self) -> &Counts {
        self.function_metrics.counts(&self.metrics.other_functions)
    }

    /// Counts the time that a request spent in the queue.
    pub(crate) fn count_wait(&self, span: Duration) {
        self.metrics.waited(span);
        self.function_counts().waited(span);
    }

    /// Takes a free slot if the queue is empty.
    #[cfg(test)]
    pub(crate) fn try_take(self: &Arc<Self>) -> Option<SlotGuard> {
        let mut state = self.state.lock();
        if !state.queue.is_empty() {
            return None;
        }
        state.take_free(false).map(|instance| self.guard(instance))
    }

    /// Queues a request that has waited since `since`. If `max` requests are queued already, it displaces a request of
    /// the account that has the most. `None` if its own account would then have as many.
    pub(crate) fn queue(
        self: &Arc<Self>,
        account: &AccountName,
        since: Instant,
        max: Option<u32>,
    ) -> Option<Ticket<Grant>> {
        let mut state = self.state.lock();
        let displaced = if max.is_some_and(|max| state.queue.requests() >= max) {
            Some(state.queue.displace_for(account)?)
        } else {
            None
        };
        let (grant, receiver) = oneshot::channel();
        let position = state.queue.push(account, since, Waiter::Request(grant));
        self.grant_slots(state);
        match displaced {
            Some(displaced) => drop(displaced.send(Err(self.displaced()))),
            None => drop(self.metrics.waiting.fetch_add(1, Relaxed)),
        }
        Some(Ticket { pool: Arc::clone(self), position, grant: receiver })
    }

    fn displaced(&self) -> InvocationError {
        let detail = format!(
            "too many requests wait for `{}` on this node; this account has the most, so this one was dropped",
            self.callee
        );
        InvocationError::not_started(ErrorKind::QueueFull, detail).retry_after(SOON_S)
    }

    /// Queues a poll of another node, where the oldest request of `account` has waited since `since`. `None` if there
    /// are too many polls.
    pub(crate) fn queue_poll(
        self: &Arc<Self>,
        account: &AccountName,
        slots: u32,
        since: Instant,
    ) -> Option<Ticket<Vec<SlotGuard>>> {
        let mut state = self.state.lock();
        if state.queue.polls() >= POLLS_MAX {
            return None;
        }
        let (grant, receiver) = oneshot::channel();
        let position = state.queue.push(account, since, Waiter::Poll { slots, grant });
        self.grant_slots(state);
        Some(Ticket { pool: Arc::clone(self), position, grant: receiver })
    }

    /// Grants a slot on another node to the oldest request of the account for which the node has given it. If there is
    /// none left, the next account in turn gets it. If the queue is empty, the slot is given back.
    pub(crate) fn grant_remote(&self, account: &AccountName, slot: RemoteSlot) {
        let mut slot = Slot::Remote(slot);
        loop {
            let Some(grant) = self.pop_request(Some(account)) else { return };
            match grant.send(Ok(slot)) {
                Ok(()) => return,
                Err(unsent) => slot = unsent.expect("a slot was sent"),
            }
        }
    }

    /// Fails all queued requests.
    pub(crate) fn fail_queued(&self, error: &InvocationError) {
        loop {
            let Some(grant) = self.pop_request(None) else { return };
            let _sent_or_gone = grant.send(Err(error.clone()));
        }
    }

    fn pop_request(&self, preferred: Option<&AccountName>) -> Option<oneshot::Sender<Grant>> {
        let grant = self.state.lock().queue.pop_request(preferred)?;
        self.metrics.waiting.fetch_sub(1, Relaxed);
        Some(grant)
    }

    /// The number of queued requests.
    pub(crate) fn queued(&self) -> u32 {
        self.state.lock().queue.requests()
    }

    /// The next account for which `node` must be polled, which is marked as polled. `previous` was polled until now.
    /// `None` if there is none. Both happen under one lock, so a request that is queued later starts polling again.
    pub(crate) fn next_poll(&self, node: NodeId, previous: Option<&AccountName>) -> Option<WaitingAccount> {
        let mut state = self.state.lock();
        if let Some(previous) = previous {
            state.end_polling(node, previous);
        }
        let polled = state.polled.get(&node).unwrap_or(const { &BTreeSet::new() });
        if polled.len() >= POLLED_ACCOUNTS_MAX {
            return None;
        }
        let (account, requests, oldest_wait) = state.queue.next_account(polled)?;
        state.polled.entry(node).or_default().insert(account.clone());
        Some(WaitingAccount { account, requests, oldest_wait })
    }

    pub(crate) fn end_polling(&self, node: NodeId, account: &AccountName) {
        self.state.lock().end_polling(node, account);
    }

    pub(crate) fn add(self: &Arc<Self>, instance: Arc<Instance>) {
        let mut state = self.state.lock();
        let instances = state.instances.iter().cloned().chain([instance]).collect();
        self.set_instances(&mut state, instances);
        drop(state);
        self.offer_slots();
    }

    pub(crate) fn remove(&self, instance: &Arc<Instance>) {
        let mut state = self.state.lock();
        instance.drain();
        Member::lock(instance).is_removed = true;
        let others = state.instances.iter().filter(|other| !Arc::ptr_eq(other, instance)).cloned().collect();
        self.set_instances(&mut state, others);
    }

    /// For slots that are new, or have become usable again.
    pub(crate) fn offer_slots(self: &Arc<Self>) {
        if !mutant!("waiters-not-woken") {
            self.grant_slots(self.state.lock());
        }
    }

    /// Whether an instance on this node accepts requests.
    pub(crate) fn can_serve(&self) -> bool {
        self.state.lock().members().any(|member| !member.draining)
    }

    pub(crate) fn is_unused(&self) -> bool {
        let state = self.state.lock();
        state.instances.is_empty() && state.queue.is_empty() && state.polled.is_empty()
    }

    /// Grants free slots to the oldest waiters.
    fn grant_slots(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        let mut grants = Grants::default();
        self.has_waiters.store(true, Relaxed);
        self.collect_grants(&mut state, &mut grants);
        self.has_waiters.store(!state.ahead.is_empty() || !state.has_no_waiters(), Relaxed);
        drop(state);
        grants.send();
    }

    fn collect_grants(self: &Arc<Self>, state: &mut State, grants: &mut Grants) {
        while let Some((waiter, instance)) = state.take_next() {
            let slot = self.guard(instance);
            match waiter {
                Waiter::Request(grant) | Waiter::Forwarded(grant) => {
                    self.metrics.waiting.fetch_sub(1, Relaxed);
                    grants.local.push((grant, Slot::Local(slot)));
                }
                Waiter::Poll { slots: wanted, grant } => {
                    let mut slots = vec![slot];
                    // More than one only if the queue is empty: otherwise it is the turn of another account, and that
                    // node polls again.
                    while slots.len() < wanted.min(SLOTS_MAX) as usize && state.has_no_waiters() {
                        let Some(instance) = state.take_free(true) else { break };
                        slots.push(self.guard(instance));
                    }
                    grants.polls.push((grant, slots));
                }
            }
        }
    }
}

impl<T> Ticket<T> {
    /// Waits for the grant. `None` if the queue was dropped, which happens only at shutdown.
    pub(crate) async fn granted(&mut self) -> Option<T> {
        (&mut self.grant).await.ok()
    }
}

impl<T> Drop for Ticket<T> {
    fn drop(&mut self) {
        // It has left the queue already.
        if self.grant.is_terminated() {
            return;
        }
        let waiter = self.pool.state.lock().queue.remove(&self.position);
        if let Some(Waiter::Request(_) | Waiter::Forwarded(_)) = waiter {
            self.pool.metrics.waiting.fetch_sub(1, Relaxed);
        }
    }
}

impl Grants {
    fn send(self) {
        // A slot whose receiver is gone is dropped, which frees it for the next waiter.
        for (grant, slot) in self.local {
            drop(grant.send(Ok(slot)));
        }
        for (grant, slots) in self.polls {
            drop(grant.send(slots));
        }
    }
}

pub(crate) fn whole_ms(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
