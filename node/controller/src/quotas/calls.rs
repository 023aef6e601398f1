//! The calls of one subject on this node.

use std::collections::VecDeque;
use std::time::Duration;

use muster_core::plans::Decimal;
use muster_core::quota::{Costs, Grant, Limit, Refusal, Request, Subject};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::CallPermit;

/// Granted calls that were not used for this long are returned to the leader.
const UNUSED_MAX: Duration = Duration::from_millis(500);
/// How long a refusal for a rate or for calls in flight is reused, without a request to the leader.
const REFUSED_FOR: Duration = Duration::from_millis(20);
/// Without calls for this long, a subject is forgotten.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// The most calls that wait for reservations to end. Each keeps a connection and a body.
const WAITING_MAX: usize = 1000;

type Decision = Result<(), Refusal>;

#[derive(Debug)]
pub(super) struct SubjectCalls {
    waiting: VecDeque<Waiter>,
    /// Calls that the leader has granted and that have not arrived yet.
    unused: u32,
    /// What the leader has reserved for them.
    unused_money: Decimal,
    in_flight: u32,
    /// What calls have reserved on this node.
    pub(super) reserved: Decimal,
    /// Calls since the last request to the leader.
    recent: u32,
    /// The cost of the last call, which is expected of the next ones.
    last_cost: Decimal,
    refused: Option<RecentRefusal>,
    /// The oldest first.
    pub(super) renewals: Vec<Renewal>,
    /// How many of them the leader was last asked for.
    asked_renewals: usize,
    used_at: Instant,
}

#[derive(Debug)]
pub(super) struct Waiter {
    pub(super) sender: oneshot::Sender<Result<CallPermit, Refusal>>,
    pub(super) cost: Decimal,
    /// When it stops waiting for the reservations of other calls.
    pub(super) waits_until: Instant,
}

/// A running call that waits for a further reservation.
#[derive(Debug)]
pub(super) struct Renewal {
    pub(super) wanted: Decimal,
    pub(super) sender: oneshot::Sender<Decimal>,
}

/// The leader's last refusal, which applies to further calls for [`REFUSED_FOR`].
#[derive(Clone, Copy, Debug)]
struct RecentRefusal {
    at: Instant,
    refusal: Refusal,
}

impl SubjectCalls {
    pub(super) fn new() -> Self {
        SubjectCalls {
            waiting: VecDeque::new(),
            unused: 0,
            unused_money: Decimal::ZERO,
            in_flight: 0,
            reserved: Decimal::ZERO,
            recent: 0,
            last_cost: Decimal::ZERO,
            refused: None,
            renewals: Vec::new(),
            asked_renewals: 0,
            used_at: Instant::now(),
        }
    }

    /// Decides a new call. Returns `None` if it waits for the leader.
    pub(super) fn arrive(&mut self, call: Waiter) -> Option<Decision> {
        self.used_at = Instant::now();
        self.last_cost = call.cost;
        if self.begin(call.cost) {
            return Some(Ok(()));
        }
        if let Some(RecentRefusal { at, refusal }) = self.refused
            && at.elapsed() < REFUSED_FOR
        {
            return Some(Err(refusal));
        }
        self.waiting.push_back(call);
        None
    }

    /// Ends a call, and releases the reservation that it still has.
    pub(super) fn end(&mut self, unspent: Decimal) {
        self.in_flight = self.in_flight.saturating_sub(1);
        self.reserved = self.reserved.minus(unspent);
    }

    /// What to tell the leader now.
    pub(super) fn request(&mut self, subject: &Subject) -> Request {
        self.waiting.retain(|call| !call.sender.is_closed());
        // If calls wait, the unused ones are too cheap for them.
        if self.used_at.elapsed() >= UNUSED_MAX || !self.waiting.is_empty() {
            self.unused = 0;
        }
        self.unused_money = self.unused_money.min(self.last_cost.times(self.unused.into()));
        let ahead = std::mem::take(&mut self.recent).saturating_sub(self.unused);
        let waiting: Vec<Decimal> = self.waiting.iter().map(|call| call.cost).collect();
        self.asked_renewals = self.renewals.len();
        let renewal = self.renewals.iter().map(|renewal| renewal.wanted).sum();
        Request {
            subject: subject.clone(),
            waiting: u32::try_from(self.waiting.len()).unwrap_or(u32::MAX),
            ahead,
            unused: self.unused,
            in_flight: self.in_flight,
            ended: 0,
            costs: Costs {
                waiting,
                ahead: self.last_cost,
                reserved: self.reserved.plus(self.unused_money),
                renewal,
            },
        }
    }

    /// Returns the waiting calls that a grant decides.
    pub(super) fn apply(&mut self, grant: &Grant) -> Vec<(Waiter, Decision)> {
        let mut renewed = grant.renewed;
        for Renewal { wanted, sender } in self.renewals.drain(..std::mem::take(&mut self.asked_renewals)) {
            let part = wanted.min(renewed);
            if sender.send(part).is_ok() {
                renewed = renewed.minus(part);
                self.reserved = self.reserved.plus(part);
            }
        }
        self.unused += grant.calls;
        self.unused_money = self.unused_money.plus(grant.reserved);
        self.refused = None;
        let now = Instant::now();
        let mut decided = Vec::new();
        for call in std::mem::take(&mut self.waiting) {
            if self.waiting.is_empty() && self.begin(call.cost) {
                decided.push((call, Ok(())));
                continue;
            }
            let can_wait = now < call.waits_until && self.waiting.len() < WAITING_MAX;
            match grant.refusal {
                Some(refusal) if refusal.limit != Limit::Reserved || !can_wait => {
                    decided.push((call, Err(refusal)));
                }
                _ => self.waiting.push_back(call),
            }
        }
        // A top-up or a higher budget takes effect at once.
        if let Some(refusal @ Refusal { limit: Limit::PerSecond(_) | Limit::InFlight(_), .. }) = grant.refusal
        {
            self.refused = Some(RecentRefusal { at: now, refusal });
        }
        decided
    }

    pub(super) fn is_idle(&self) -> bool {
        let has_calls = self.in_flight > 0 || !self.waiting.is_empty() || !self.reserved.is_zero();
        !has_calls && self.renewals.is_empty() && self.used_at.elapsed() >= IDLE_MAX
    }

    /// Counts a call as begun, if an unused one covers its cost.
    fn begin(&mut self, cost: Decimal) -> bool {
        if self.unused == 0 || self.unused_money < cost {
            return false;
        }
        self.unused -= 1;
        self.unused_money = self.unused_money.minus(cost);
        self.reserved = self.reserved.plus(cost);
        self.in_flight += 1;
        self.recent += 1;
        true
    }
}
