//! This node's side of the limits on calls. A call that is limited waits until the leader has granted it, usually for a
//! few milliseconds. Calls that arrive meanwhile are requested together. See `muster_core::quota`.
//!
//! `calls` counts the calls of one subject, `reservations` keeps their cost reserved, and `errors` explains refusals.

mod calls;
mod errors;
mod reservations;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use muster_consensus::Consensus;
use muster_core::ids::{AccountName, FunctionName};
use muster_core::plans::Decimal;
use muster_core::quota::{ASK_EVERY, Grant, Refusal, Request, Subject};
use muster_gateway::{CallLimitError, LimitedCall, WantedCall};
use muster_net::shards::Striped;
use muster_net::tasks::{Retry, Tasks, repeat, tick_within};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use self::calls::{SubjectCalls, Waiter};
use self::reservations::Ending;
use crate::Controller;
use crate::metering::Meter;

/// The pause between two requests to the leader.
const PAUSE: Duration = Duration::from_millis(2);
/// The pause after a request that failed.
const RETRY: Retry = Retry::every(Duration::from_millis(20));
/// How often calls in flight are reported to the leader if there is nothing to request.
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// How long a call waits for a leader that does not respond. An election takes less. Without a leader for longer, the
/// permission leases end, and then no calls are admitted at all.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// The limited calls of this node. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Quotas(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    consensus: Consensus,
    controller: Controller,
    calls: Striped<HashMap<Subject, SubjectCalls>>,
    /// Wakes the task that talks to the leader, when there are calls to request or to report.
    changed: Notify,
    /// The same for a reservation that this node has taken over, which the leader may learn a little later.
    reserved: Notify,
    /// When a leader last responded.
    heard_at: Mutex<Instant>,
    ending: Ending,
}

impl Quotas {
    pub fn new(consensus: Consensus, controller: Controller) -> Self {
        Quotas(Arc::new(Inner {
            consensus,
            controller,
            calls: Striped::default(),
            changed: Notify::new(),
            reserved: Notify::new(),
            heard_at: Mutex::new(Instant::now()),
            ending: Ending::default(),
        }))
    }

    /// Whether any limit applies to a call.
    pub fn is_limited(&self, caller: &AccountName, function: &FunctionName) -> bool {
        self.0.consensus.with_state(|state| !state.limited_subjects(caller, function).is_empty())
    }

    /// Waits until all limits that apply to a call allow it.
    ///
    /// # Errors
    /// If a limit refuses it, or no leader responds.
    pub async fn admit(&self, call: WantedCall<'_>) -> Result<Box<dyn LimitedCall>, CallLimitError> {
        let subjects =
            self.0.consensus.with_state(|state| state.limited_subjects(call.caller, call.function));
        let mut permits = Vec::new();
        for subject in subjects {
            let cost = if matches!(subject, Subject::Caller(_)) { call.cost } else { Decimal::ZERO };
            let granted =
                self.take(&subject, cost, call.waits_until).await.ok_or(CallLimitError::NoLeader)?;
            permits.push(granted.map_err(|refusal| errors::reached(&self.0.consensus, &subject, refusal))?);
        }
        Ok(Box::new(CallPermits(permits)))
    }

    /// Waits until the leader grants or refuses one call of `subject`. Returns `None` if no leader responds in time.
    async fn take(
        &self,
        subject: &Subject,
        cost: Decimal,
        waits_until: Instant,
    ) -> Option<Result<CallPermit, Refusal>> {
        let (sender, mut granted) = oneshot::channel();
        let decided = self.with_calls(subject, |calls| calls.arrive(Waiter { sender, cost, waits_until }));
        if let Some(decided) = decided {
            return Some(decided.map(|()| self.permit(subject, cost)));
        }
        self.0.changed.notify_one();
        let mut since = Instant::now();
        loop {
            if let Ok(granted) = timeout_at(since + WAIT_MAX, &mut granted).await {
                return granted.ok();
            }
            let heard_at = *self.0.heard_at.lock();
            if heard_at <= since {
                return None;
            }
            since = heard_at;
        }
    }

    fn with_calls<R>(&self, subject: &Subject, change: impl FnOnce(&mut SubjectCalls) -> R) -> R {
        let (mut all, _) = self.0.calls.of(subject);
        change(all.entry(subject.clone()).or_insert_with(SubjectCalls::new))
    }

    /// The permit for a call that [`SubjectCalls`] has counted, with its cost.
    fn permit(&self, subject: &Subject, cost: Decimal) -> CallPermit {
        CallPermit { quotas: self.clone(), subject: subject.clone(), cost, is_sent: false }
    }

    /// Starts the tasks that request calls from the leader, and release reservations.
    pub fn spawn(&self, meter: Meter, tasks: &Tasks) {
        tasks.spawn("quotas", self.clone().run());
        tasks.spawn("reservations", self.clone().keep_releasing(meter));
    }

    async fn run(self) {
        let mut leadership = self.0.consensus.role();
        let mut reported_term = None;
        let mut has_waiting = false;
        repeat(async move || {
            let new_leader = leadership.wait_for(|now| {
                now.current_leader.is_some() && Some(now.vote.leader_id.term) != reported_term
            });
            let consensus_stopped = async { new_leader.await.is_err() };
            let due = if has_waiting {
                Instant::now() + ASK_EVERY.to_duration()
            } else {
                tick_within(REPORT_EVERY)
            };
            tokio::select! {
                () = self.0.changed.notified() => {}
                () = self.0.reserved.notified().then(|()| sleep(reservations::REPORTED_WITHIN)) => {}
                stopped = consensus_stopped => if stopped {
                    return std::future::pending().await;
                },
                () = sleep_until(due) => {}
            }
            let term = Some(leadership.borrow().vote.leader_id.term);
            let requests = self.requests();
            has_waiting =
                requests.iter().any(|request| request.waiting > 0 || !request.costs.renewal.is_zero());
            // A new leader waits for the report of each node, even if it is empty.
            if requests.is_empty() && reported_term == term {
                return Duration::ZERO;
            }
            let has_requests = !requests.is_empty();
            match self.0.controller.request_calls(requests).await {
                Ok(grants) => grants.iter().for_each(|grant| self.apply(grant)),
                Err(error) => {
                    tracing::debug!(%error, "the leader did not respond to a quota request");
                    if has_requests {
                        self.0.changed.notify_one();
                    }
                    return RETRY.jittered() + PAUSE;
                }
            }
            reported_term = term;
            *self.0.heard_at.lock() = Instant::now();
            PAUSE
        })
        .await;
    }

    fn requests(&self) -> Vec<Request> {
        let mut requests = Vec::new();
        for mut all in self.0.calls.all() {
            all.retain(|_, calls| !calls.is_idle());
            requests.extend(all.iter_mut().map(|(subject, calls)| calls.request(subject)));
        }
        requests
    }

    fn apply(&self, grant: &Grant) {
        let decided = self.with_calls(&grant.subject, |calls| calls.apply(grant));
        // The lock is released by now. If a client has gone, its permit is dropped here, which takes the lock.
        for (waiter, decision) in decided {
            let _gone = waiter.sender.send(decision.map(|()| self.permit(&grant.subject, waiter.cost)));
        }
    }
}

/// A call of one subject, which is in flight until this is dropped.
#[derive(Debug)]
struct CallPermit {
    quotas: Quotas,
    subject: Subject,
    cost: Decimal,
    /// Whether its host has taken over the reservation of `cost`.
    is_sent: bool,
}

impl CallPermit {
    fn set_sent(&mut self, is_sent: bool) {
        if self.is_sent == is_sent || self.cost.is_zero() {
            return;
        }
        self.is_sent = is_sent;
        if is_sent {
            self.quotas.release_soon(&self.subject, self.cost)
        } else {
            self.quotas.add_reserved(&self.subject, self.cost)
        }
    }
}

impl Drop for CallPermit {
    fn drop(&mut self) {
        let unspent = if self.is_sent { Decimal::ZERO } else { self.cost };
        self.quotas.with_calls(&self.subject, |calls| calls.end(unspent));
        // Calls of other nodes may wait for what this one had.
        let limits = self.quotas.0.consensus.with_state(|state| state.call_limits(&self.subject));
        if limits.in_flight.is_some() || !unspent.is_zero() {
            self.quotas.0.changed.notify_one();
        }
    }
}

struct CallPermits(Vec<CallPermit>);

impl LimitedCall for CallPermits {
    fn set_sent(&mut self, is_sent: bool) {
        self.0.iter_mut().for_each(|permit| permit.set_sent(is_sent));
    }
}
