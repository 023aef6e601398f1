//! Renews the reservation of a response that is about to outgrow it, and ends the response if nothing is left.

use std::sync::Arc;
use std::time::Duration;

use muster_core::ClusterState;
use muster_core::plans::Decimal;
use muster_core::quota::estimate::RunningCost;
use muster_core::units::Millis;
use tokio::time::Instant;

use super::{Tab, Tabs};
use crate::deps::Reservation;

const CHECK_EVERY_MS: u64 = 250;
pub(super) const CHECK_EVERY: Duration = Duration::from_millis(CHECK_EVERY_MS);
/// A reservation is renewed when it lasts for fewer checks, and then for twice as many. In that time, short requests release theirs.
const CHECKS_AHEAD: u64 = 8;

/// The money of one attempt.
#[derive(Default)]
pub(super) struct Funds {
    pub(super) reservation: Option<Arc<dyn Reservation>>,
    /// All that has been reserved, and the part of it that was recorded and released.
    granted: Decimal,
    released: Decimal,
    /// The cost until `checked_ms`.
    cost: RunningCost,
    checked_ms: u64,
    /// When units first had a cost, and that cost. It may be a whole prompt, which says nothing of the pace.
    first_units: Option<(u64, Decimal)>,
    is_renewing: bool,
    was_refused: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Need {
    Nothing,
    Renewal(Decimal),
    End,
}

impl Funds {
    pub(super) fn new(reservation: Option<Arc<dyn Reservation>>, granted: Decimal) -> Self {
        Funds { reservation, granted, ..Funds::default() }
    }

    pub(super) fn granted(&self) -> Decimal {
        self.granted
    }

    /// Replaces the reservation with one that is larger by `more`.
    pub(super) fn extend(&mut self, more: Decimal, reserve: impl FnOnce(Decimal) -> Arc<dyn Reservation>) {
        self.granted = self.granted.plus(more);
        self.reservation = Some(reserve(self.granted.minus(self.released)));
    }

    pub(super) fn note_units(&mut self, cost: Decimal) {
        self.cost.units = cost;
    }

    /// The cost of what a record would have now.
    pub(super) fn recordable(&self, with_units: bool) -> Decimal {
        if with_units { self.cost.time.plus(self.cost.units) } else { self.cost.time }
    }

    /// For a record with this `cost` in total.
    pub(super) fn release(&mut self, cost: Decimal) {
        let amount = cost.min(self.granted).minus(self.released);
        self.released = self.released.plus(amount);
        self.reservation.iter().for_each(|reservation| reservation.release(amount));
    }

    /// `step` has the cost of the time since the last check, and that of all units. `is_overtime`: until the next check.
    fn check(&mut self, busy_ms: u64, step: RunningCost, is_overtime: bool) -> Need {
        let per_check = |cost: Decimal, ms: u64| {
            Decimal::from_trillionths(cost.times(CHECK_EVERY_MS).trillionths() / u128::from(ms.max(1)))
        };
        let has_grown = !step.time.is_zero() || step.units > self.cost.units;
        let pace_of_time = per_check(step.time, busy_ms - self.checked_ms);
        let mut pace = pace_of_time;
        if !step.units.is_zero() {
            let (since_ms, first) = *self.first_units.get_or_insert((busy_ms, step.units));
            pace = pace.plus(per_check(step.units.minus(first), busy_ms - since_ms));
        }
        self.cost = RunningCost { time: self.cost.time.plus(step.time), ..step };
        self.checked_ms = busy_ms;

        let spent = self.cost.invocation.plus(self.recordable(true));
        // Before its deadline, a response that stays within its reservation always runs to its end. Units beyond it wait for the balance.
        let next = if is_overtime { spent.plus(pace_of_time) } else { spent };
        if self.was_refused && has_grown && next > self.granted {
            Need::End
        } else if !self.is_renewing && spent.plus(pace.times(CHECKS_AHEAD)) > self.granted {
            Need::Renewal(spent.plus(pace.times(2 * CHECKS_AHEAD)).minus(self.granted))
        } else {
            Need::Nothing
        }
    }
}

impl Tabs {
    pub(super) fn fund(&self, tab: &Arc<Tab>, cluster: &ClusterState, now: Instant) {
        // It asks for itself, and has units that may never be delivered.
        if tab.affording.try_lock().is_err() {
            return;
        }
        let units = tab.units_so_far();
        let Some(mut state) = tab.unless_ended() else { return };
        let busy_ms = tab.busy_ms(&state, now).max(state.funds.checked_ms);
        let funds = &mut state.funds;
        let step = Millis(busy_ms - funds.checked_ms);
        let account = &tab.billing.account;
        let function = &tab.billing.function;
        let Some(cost) =
            cluster.running_cost(account, function, tab.memory_mb, step, &units, self.control.now())
        else {
            // What was used without a limit needs no reservation afterwards.
            funds.checked_ms = busy_ms;
            return;
        };
        match funds.check(busy_ms, cost, now + CHECK_EVERY >= tab.deadline) {
            Need::Renewal(wanted) if tab.has_begun() => {
                funds.is_renewing = true;
                let new = || {
                    self.reserved.notify_one();
                    self.control.reserve(account, Decimal::ZERO)
                };
                tokio::spawn(renew(
                    Arc::clone(tab),
                    Arc::clone(funds.reservation.get_or_insert_with(new)),
                    wanted,
                ));
            }
            Need::End => {
                drop(state);
                tab.end_unfunded();
            }
            Need::Renewal(_) | Need::Nothing => {}
        }
    }
}

/// The response goes on while no leader responds, so that an election cuts no stream.
async fn renew(tab: Arc<Tab>, reservation: Arc<dyn Reservation>, wanted: Decimal) {
    let renewed = reservation.renew(wanted).await;
    if let Some(mut state) = tab.unless_ended() {
        state.funds.granted = state.funds.granted.plus(renewed);
        state.funds.was_refused = renewed < wanted;
        state.funds.is_renewing = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn money(amount: u128) -> Decimal {
        Decimal::from_trillionths(amount)
    }

    /// Each check has the cost of its time and that of all units so far. Returns the needs, with each renewal refused.
    fn needs(granted: u128, is_overtime: bool, checks: &[(u128, u128)]) -> Vec<Need> {
        let mut funds = Funds::new(None, money(granted));
        let check = |(&(time, units), number): (_, u64)| {
            let cost = RunningCost { invocation: Decimal::ZERO, time: money(time), units: money(units) };
            let need = funds.check(number * CHECK_EVERY_MS, cost, is_overtime);
            funds.was_refused |= need != Need::Nothing;
            need
        };
        checks.iter().zip(1..).map(check).collect()
    }

    #[test]
    fn a_response_asks_in_time_and_ends_before_it_overspends() {
        let more = |amount| Need::Renewal(money(amount));
        assert_eq!(needs(10, true, &[(1, 0); 3]), [Need::Nothing, Need::Nothing, more(9)]);
        assert_eq!(needs(3, true, &[(1, 0); 3]), [more(14), more(15), Need::End]);
        assert_eq!(
            needs(3, false, &[(1, 0); 4]),
            [more(14), more(15), more(16), Need::End],
            "its time was reserved"
        );
        assert_eq!(
            needs(999, false, &[(0, 900), (0, 901)]),
            [Need::Nothing, Need::Nothing],
            "a prompt is no pace"
        );
        assert_eq!(needs(1, true, &[(0, 5); 2]), [more(4), more(4)], "ending it would save nothing");
        assert_eq!(needs(1, false, &[(0, 5), (0, 5), (0, 6)]), [more(4), more(4), Need::End]);
    }
}
