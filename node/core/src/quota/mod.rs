//! Shares the limits on calls among the nodes: calls per second, calls in flight, budgets and credit.
//!
//! The leader decides, because only it gets reports from all nodes. A node asks it for calls as soon as a limited call
//! arrives, for all calls that wait at once, and reports the state of its earlier calls with each request. So the nodes
//! get as much as they need, and a lost message or a new leader does no lasting harm.
//!
//! **Invariant.** Only recorded spending refuses a call. What a call [may cost](estimate) is *reserved* from its grant until
//! its usage is recorded, and calls wait while the reservations cover all that is left. So the last call that is granted is
//! the only one that can exceed a budget, as long as none costs more than its reservation. A response that is about to
//! *renews* its reservation from what no other call has reserved, and ends if nothing is left.

pub mod estimate;
mod rate;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use rate::Rate;

use crate::accounts::Budget;
use crate::ids::{AccountName, FunctionName, NodeId};
use crate::layout::Since;
use crate::plans::Decimal;
use crate::units::Millis;
use crate::version::Version;

/// From this version on, calls reserve what they may cost.
pub const RESERVATIONS_SINCE: Version = Version(19);
/// How often a node asks again for calls that wait for reservations.
pub const ASK_EVERY: Millis = Millis(20);

/// A node that has not asked for this long has no calls in flight any more.
const SILENT: Millis = Millis::from_secs(5);
/// A node whose calls wait loses its turn if it has not asked for this long.
const TURN_MAX: Millis = Millis(5 * ASK_EVERY.0);
/// Longer than a running call waits before it asks again.
const KEPT_FOR_RUNNING: Millis = Millis(500);
/// For requests that have not arrived yet, a node gets at most one in this many of the calls that the limits still allow.
const AHEAD_IF_LEFT: u64 = 8;
/// The calls per second that are admitted once a budget that throttles is used up.
const THROTTLED_PER_SECOND: u64 = 1;
/// The retry delay if the limit may allow a call soon.
const SOON: Millis = Millis::from_secs(1);
/// Shares of a budget, in percent, whose use is reported.
const WARN_AT: [u8; 3] = [50, 80, 100];

/// Whose calls are limited.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Subject {
    /// The account that calls.
    Caller(AccountName),
    Function(FunctionName),
    /// The account that pays for the instances of a function. Only its budget and its credit count.
    Owner(AccountName),
}

/// What a node asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    pub subject: Subject,
    /// Calls that wait.
    pub waiting: u32,
    /// Calls that probably arrive before the next request.
    pub ahead: u32,
    /// Calls that were granted and have not arrived yet.
    pub unused: u32,
    pub in_flight: u32,
    /// Always zero. Release 1.2 decodes the field.
    pub ended: u64,
    #[serde(with = "Since::<19>")]
    pub costs: Costs,
}

/// The money in a [`Request`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Costs {
    /// What each waiting call may cost, the oldest first. Those after the last entry are free.
    pub waiting: Vec<Decimal>,
    /// What each of the calls ahead may cost.
    pub ahead: Decimal,
    /// All that the node has reserved, for unused calls too.
    pub reserved: Decimal,
    /// What its running calls need beyond that.
    #[serde(with = "Since::<20>")]
    pub renewal: Decimal,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub subject: Subject,
    pub calls: u32,
    /// Why not all waiting calls are granted. Without a refusal, the others wait and the node asks again.
    pub refusal: Option<Refusal>,
    /// What is reserved for `calls`.
    #[serde(with = "Since::<19>")]
    pub reserved: Decimal,
    /// The part of [`Costs::renewal`] that is reserved too.
    #[serde(with = "Since::<20>")]
    pub renewed: Decimal,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    pub limit: Limit,
    pub retry_after: Millis,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Limit {
    PerSecond(u64),
    InFlight(u64),
    /// A budget of this amount is used up.
    Budget(Decimal),
    /// A budget of this amount, which throttles, is used up.
    Throttled(Decimal),
    /// Only a leader of release 1.1 sends it, while it does not know what a call costs.
    FirstCalls(u64),
    /// Other calls have reserved all that is left. It refuses only the calls that cannot wait any longer.
    Reserved,
    /// The prepaid credit is used up.
    Credit,
}

/// The limits of a subject.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    pub per_second: Option<u64>,
    pub in_flight: Option<u64>,
    pub budget: Option<Budget>,
    pub is_prepaid: bool,
}

/// What an account has used of this month's budget, by the ledger.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Balance {
    pub spent: Decimal,
    /// The time until the budget begins again.
    pub renewed_in: Millis,
}

/// What recorded spending has left of a subject's budget and credit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Funds {
    Unlimited,
    /// It is zero only for a budget of zero whose calls are free so far.
    Left(Decimal),
    UsedUp(Refusal),
}

/// The calls of one subject, as the leader knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Quota {
    rate: Rate,
    nodes: BTreeMap<NodeId, Share>,
    /// The last entry of [`WARN_AT`] that was reached.
    warned: u8,
    /// Until then, what other calls release is kept for running ones that could not renew their reservations.
    kept_until: Millis,
}

/// See [`ClusterState::sale`](crate::ClusterState::sale).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sale {
    /// It manages the function.
    Own,
    /// It pays for them, by its plan or to whoever gets usage events.
    Charged,
    /// Its plan charges for other units of the same owner, and does not name this function.
    Unpriced,
    Free,
}

/// What the leader knows of the calls on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Share {
    /// When the node's last request arrived.
    at: Millis,
    /// Calls in flight, and granted ones that may still begin.
    taken: u64,
    reserved: Decimal,
    /// Since when its calls wait for reservations, and it has got none.
    waits_since: Option<Millis>,
}

impl Quota {
    /// Decides a request of a node. `funds` must have all usage that was recorded before the request was sent. `now` is read
    /// from the leader's monotonic clock. `for_running` is what [running calls](crate::ClusterState::left_for_running) have left.
    pub fn grant(
        &mut self,
        limits: &Limits,
        funds: Funds,
        for_running: Option<Decimal>,
        node: NodeId,
        request: &Request,
        now: Millis,
    ) -> Grant {
        self.note(node, request, now);
        let renewed = self.renew(for_running, node, request.costs.renewal, now);
        let waiting = u64::from(request.waiting);
        let mut left = u64::MAX;
        let mut refusal = None;
        let mut restrict = |allowed: u64, limit: Limit, retry_after: Millis| {
            if allowed < left {
                left = allowed;
                refusal = Some(Refusal { limit, retry_after });
            }
        };
        if let Some(max) = limits.in_flight {
            let taken = self.nodes.values().map(|share| share.taken).sum();
            restrict(max.saturating_sub(taken), Limit::InFlight(max), SOON);
        }
        let mut rate = limits.per_second.map(|per_second| (per_second, Limit::PerSecond(per_second)));
        match funds {
            Funds::Unlimited => {}
            Funds::Left(money) => restrict(self.affordable(money, node, request, now), Limit::Reserved, SOON),
            Funds::UsedUp(Refusal { limit: limit @ Limit::Throttled(_), .. }) => {
                rate = Some((THROTTLED_PER_SECOND, limit));
            }
            Funds::UsedUp(Refusal { limit, retry_after }) => restrict(0, limit, retry_after),
        }
        if let Some((per_second, limit)) = rate {
            let allowed = self.rate.left(per_second, waiting > 0, now);
            restrict(allowed, limit, self.rate.wait(now));
        }
        let served = waiting.min(left);
        let ahead = u64::from(request.ahead).min(left.saturating_sub(waiting) / AHEAD_IF_LEFT);
        let refusal = if served < waiting { refusal } else { None };
        let costs = request.costs.waiting.iter().take(usize::try_from(served).unwrap_or(usize::MAX));
        let reserved = costs.copied().sum::<Decimal>().plus(request.costs.ahead.times(ahead));
        let calls = served + ahead;
        self.rate.take(calls);

        let share = self.nodes.entry(node).or_default();
        share.taken += calls;
        share.reserved = share.reserved.plus(reserved);
        share.waits_since = match refusal {
            Some(Refusal { limit: Limit::Reserved, .. }) if served == 0 => share.waits_since.or(Some(now)),
            Some(Refusal { limit: Limit::Reserved, .. }) => Some(now),
            _ => None,
        };
        let calls = u32::try_from(calls).unwrap_or(u32::MAX);
        Grant { subject: request.subject.clone(), calls, refusal, reserved, renewed }
    }

    /// The threshold for a warning, in percent of the budget, if it was reached since this method was last called.
    pub fn warning(&mut self, budget: &Budget, balance: &Balance) -> Option<u8> {
        let reached = |percent: &u8| {
            balance.spent.trillionths() * 100 >= budget.amount.trillionths() * u128::from(*percent)
        };
        let share = WARN_AT.into_iter().filter(reached).max().unwrap_or_default();
        let is_new = share > self.warned;
        self.warned = share;
        is_new.then_some(share)
    }

    /// Whether no node has asked recently, so that this state can be dropped.
    pub fn is_idle(&self, now: Millis) -> bool {
        self.nodes.values().all(|share| share.age(now) >= SILENT)
    }

    /// Records a node's report about its calls.
    pub fn note(&mut self, node: NodeId, request: &Request, now: Millis) {
        self.nodes.retain(|_, share| share.age(now) < SILENT);
        let share = self.nodes.entry(node).or_default();
        share.at = now;
        share.taken = u64::from(request.in_flight) + u64::from(request.unused);
        share.reserved = request.costs.reserved;
        if request.waiting == 0 {
            share.waits_since = None;
        }
    }

    fn renew(&mut self, left: Option<Decimal>, node: NodeId, wanted: Decimal, now: Millis) -> Decimal {
        let renewed = left.map_or(wanted, |left| wanted.min(left.minus(self.reserved())));
        if renewed < wanted {
            self.kept_until = now + KEPT_FOR_RUNNING;
        }
        let share = self.nodes.entry(node).or_default();
        share.reserved = share.reserved.plus(renewed);
        renewed
    }

    fn reserved(&self) -> Decimal {
        self.nodes.values().map(|share| share.reserved).sum()
    }

    /// How many of a request's calls may reserve their cost while `money` is left.
    fn affordable(&self, money: Decimal, node: NodeId, request: &Request, now: Millis) -> u64 {
        let has_turn = self.has_turn(node, now) && now >= self.kept_until;
        let mut reserved = self.reserved();
        for (granted, cost) in (0..).zip(&request.costs.waiting) {
            let has_room = reserved < money || reserved.is_zero();
            let may_reserve = has_turn && has_room;
            if !may_reserve && !cost.is_zero() {
                return granted;
            }
            reserved = reserved.plus(*cost);
        }
        let ahead = money.minus(reserved).trillionths().checked_div(request.costs.ahead.trillionths());
        let ahead = ahead.and_then(|calls| u64::try_from(calls).ok()).unwrap_or(u64::MAX);
        ahead.saturating_add(request.waiting.into())
    }

    /// Whether no other node has waited longer. Otherwise a node would keep all that its own calls release.
    fn has_turn(&self, node: NodeId, now: Millis) -> bool {
        let own = self.nodes.get(&node).and_then(|share| share.waits_since).unwrap_or(now);
        let asking = self.nodes.values().filter(|share| share.age(now) < TURN_MAX);
        asking.filter_map(|share| share.waits_since).all(|since| since >= own)
    }
}

impl Share {
    fn age(&self, now: Millis) -> Millis {
        Millis(now.0.saturating_sub(self.at.0))
    }
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
