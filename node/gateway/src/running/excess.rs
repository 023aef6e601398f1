//! Lets a report that exceeds its reservation reach the caller only if the account has something left for it.
//!
//! Nothing tells the size of a request that is larger than any before, and many such requests may run at once. So they take turns at
//! the balance, like new requests. Those that find it used up are withheld, and their units are not charged.

use std::time::Duration;

use muster_core::plans::Decimal;
use muster_core::units::Millis;
use tokio::time::{Instant, sleep, timeout};

use super::{Tab, Tabs};

const ASK_EVERY: Duration = Duration::from_millis(50);
/// A leader that is silent for this long is taken to be gone.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// The longest wait for the reservations of other requests.
const WAIT_MAX: Duration = Duration::from_secs(60);

impl Tabs {
    /// Whether an attempt must wait for [`is_afforded`](Self::is_afforded) before its last row is recorded.
    #[inline]
    pub(crate) fn is_in_excess(&self, tab: &Tab) -> bool {
        tab.has_units() && !tab.has_begun() && !tab.is_afforded.initialized() && self.excess(tab).is_some()
    }

    /// Decides once whether a response that has not begun may be passed on.
    pub(crate) async fn is_afforded(&self, tab: &Tab) -> bool {
        let decide = async || match self.excess(tab) {
            Some(cost) => self.reserve_anew(tab, cost).await,
            None => true,
        };
        *tab.is_afforded.get_or_init(decide).await
    }

    /// The cost of the reported units, if the reservation does not cover it.
    fn excess(&self, tab: &Tab) -> Option<Decimal> {
        let units = tab.tally()?.charged();
        let state = tab.unless_ended()?;
        let busy = Millis(tab.busy_ms(&state, Instant::now()));
        let cost = self.control.state().running_cost(
            &tab.billing.account,
            &tab.billing.function,
            tab.memory_mb,
            busy,
            &units,
            self.control.now(),
        )?;
        let total = cost.invocation.plus(cost.time).plus(cost.units);
        (!cost.units.is_zero() && total > state.funds.granted()).then_some(cost.units)
    }

    async fn reserve_anew(&self, tab: &Tab, cost: Decimal) -> bool {
        let account = &tab.billing.account;
        // Otherwise requests that have reserved all between them would wait for each other.
        if let Some(mut state) = tab.unless_ended() {
            state.funds.reservation = None;
        }
        let claim = self.control.reserve(account, Decimal::ZERO);
        let now = Instant::now();
        let until = now + (tab.deadline.saturating_duration_since(now) / 2).min(WAIT_MAX);
        // As at an admission, any rest is enough. The response goes on if no leader responds.
        while timeout(ANSWER_MAX, claim.renew(cost)).await == Ok(Decimal::ZERO) {
            let left = self.control.state().left_for_running(account, self.control.now());
            if left == Some(Decimal::ZERO) || Instant::now() >= until {
                return false;
            }
            sleep(ASK_EVERY).await;
        }
        if let Some(mut state) = tab.unless_ended() {
            state.funds.extend(cost, |amount| self.control.reserve(account, amount));
            self.reserved.notify_one();
        }
        true
    }
}
