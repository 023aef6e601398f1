//! Lets what exceeds a reservation reach the caller only if the account has something left for it.
//!
//! Nothing tells the size of a request that is larger than any before, and many such requests may run at once. So they take turns at
//! the balance, like new requests. Once that is used up, the rest of a response is withheld, and is not charged.

use std::time::Duration;

use muster_core::ledger::UnitCounts;
use muster_core::plans::Decimal;
use muster_core::quota::estimate::RunningCost;
use muster_core::units::Millis;
use tokio::time::{Instant, sleep, timeout};

use super::{Tab, Tabs};

const ASK_EVERY: Duration = Duration::from_millis(50);
/// A leader that is silent for this long is taken to be gone. The response goes on then.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// The longest wait for the reservations of other requests.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Nodes give back within this time what they have reserved for requests that did not come.
const GIVEN_BACK_WITHIN: Duration = Duration::from_secs(2);
/// A stream asks for this part of its cost on top, so that it need not ask for each event.
const AHEAD_DIVISOR: u128 = 4;

struct Excess {
    /// By how much the cost exceeds the reservation.
    excess: Decimal,
    /// The cost of the units, and of those that a record would have. A prompt stays reserved until its price is known.
    units: Decimal,
    recordable: Decimal,
}

impl Tabs {
    /// Whether what was read last must wait for [`is_afforded`](Self::is_afforded) before it is passed on or recorded.
    #[inline]
    pub(crate) fn is_in_excess(&self, tab: &Tab) -> bool {
        tab.has_units() && self.excess(tab).is_some()
    }

    /// Whether what was read last may be passed on.
    pub(crate) async fn is_afforded(&self, tab: &Tab) -> bool {
        let _alone = tab.affording.lock().await;
        if let Some(Excess { excess, units, recordable }) = self.excess(tab) {
            let wanted = if tab.has_begun() {
                excess.plus(Decimal::from_trillionths(units.trillionths() / AHEAD_DIVISOR))
            } else {
                units
            };
            if tab.has_begun() {
                // The next record releases them, so that streams which pause together do not wait for each other.
                tab.unless_ended().iter_mut().for_each(|state| state.funds.note_units(recordable));
            }
            let granted = self.claim_in_turn(tab, wanted).await;
            // As at an admission, any rest is enough.
            if granted.is_zero() {
                // A renewal that was under way may have covered it.
                if self.excess(tab).is_some() {
                    tab.withhold();
                }
            } else if let Some(mut state) = tab.unless_ended() {
                state
                    .funds
                    .extend(granted.max(excess), |amount| self.control.reserve(&tab.billing.account, amount));
                self.reserved.notify_one();
            }
        }
        tab.tally().is_none_or(|tally| !tally.is_withheld())
    }

    /// `None` also if withholding would save nothing.
    fn excess(&self, tab: &Tab) -> Option<Excess> {
        let cluster = self.control.state();
        if !cluster.can_end_requests(&tab.billing.account) {
            return None;
        }
        let (units, least) = tab.tally().map(|mut tally| (tally.charged(), tally.charged_if_withheld()))?;
        let so_far = tab.units_so_far();
        let state = tab.unless_ended()?;
        let busy = Millis(tab.busy_ms(&state, Instant::now()));
        let cost_of = |units: &UnitCounts| -> Option<RunningCost> {
            cluster.running_cost(
                &tab.billing.account,
                &tab.billing.function,
                tab.memory_mb,
                busy,
                units,
                self.control.now(),
            )
        };
        let cost = cost_of(&units)?;
        let excess = cost.invocation.plus(cost.time).plus(cost.units).minus(state.funds.granted());
        if excess.is_zero() || cost_of(&least)?.units >= cost.units {
            return None;
        }
        Some(Excess { excess, units: cost.units, recordable: cost_of(&so_far)?.units.min(cost.units) })
    }

    async fn claim(&self, tab: &Tab, wanted: Decimal) -> Decimal {
        let claim = self.control.reserve(&tab.billing.account, Decimal::ZERO);
        timeout(ANSWER_MAX, claim.renew(wanted)).await.unwrap_or(wanted)
    }

    /// A response that has not begun gives its own reservation back, or requests that have reserved all between them would wait for
    /// each other. A stream has spent its own. It pauses for long only while the account could pay for what it wants.
    async fn claim_in_turn(&self, tab: &Tab, wanted: Decimal) -> Decimal {
        let began = Instant::now();
        let mut wait_max = WAIT_MAX;
        if !tab.has_begun() {
            tab.unless_ended().iter_mut().for_each(|state| state.funds.reservation = None);
            wait_max = (tab.deadline.saturating_duration_since(began) / 2).min(WAIT_MAX);
        }
        loop {
            let granted = self.claim(tab, wanted).await;
            let left = || self.control.state().left_for_running(&tab.billing.account, self.control.now());
            let is_hopeless = |left: Decimal| {
                left.is_zero() || tab.has_begun() && left < wanted && began.elapsed() >= GIVEN_BACK_WITHIN
            };
            if !granted.is_zero() || left().is_some_and(is_hopeless) || began.elapsed() >= wait_max {
                return granted;
            }
            sleep(ASK_EVERY).await;
        }
    }
}
