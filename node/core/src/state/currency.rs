//! An amount keeps its currency. Corrections, budgets, credit and totals take theirs from the account's plan, and Muster knows no
//! exchange rates, so it refuses what would give them another.

use super::{AccountScope, ClusterState};
use crate::accounts::{Budget, Limits};
use crate::ids::AccountName;
use crate::plans::{Amount, Currency, Decimal, Plans, RESCHEDULING_SINCE};
use crate::rejection::Rejection;
use crate::units::{Millis, Month, Timestamp};

impl ClusterState {
    /// Checks the plans that an account would have.
    pub(super) fn check_currencies(&self, account: &AccountName, changed: &Plans) -> Result<(), Rejection> {
        for (from, _) in changed.assigned_after(account, self.clock) {
            // A change that was committed in this millisecond may be the start of an account with a reused name.
            if self.accounts.get(account.as_str()).is_some_and(|known| known.billed_from() < *from) {
                let before = currency(changed, account, Timestamp(from.0 - 1));
                check_start(account, before, currency(changed, account, *from), *from)?;
            }
        }
        for month in (self.ledger.billable.open().0..=self.clock.month().0).map(Month) {
            let end = Timestamp(month.next().start().0 - 1);
            let [old, new] = [&self.plans, changed].map(|plans| currency(plans, account, end));
            let corrections = self.ledger.corrections.of(account, month);
            let own = corrections.filter(|made| self.is_in_scope(account, AccountScope::Present, made.at));
            let sum: Amount = own.map(|made| made.amount).sum();
            if old != new && !sum.is_zero() {
                return Err(Rejection::Conflict(format!(
                    "`from`: the account `{account}` has corrections of {sum} {old}, which cannot become {new}: choose \
                     the start of the next month, or reverse them first"
                )));
            }
        }
        let [old, new] = [&self.plans, changed].map(|plans| self.currencies_ahead(plans, account));
        let added = if old[0] == new[0] { new.iter().find(|new| !old.contains(new)) } else { new.first() };
        if let Some(new) = added
            && let Some(balance) = self.credit_balance(account, self.clock)
            && (self.is_prepaid(account) || !balance.amount.is_zero())
        {
            return Err(Rejection::Conflict(format!(
                "the account `{account}` has credit of {} {}, which cannot become {new}: return it to invoices, and take \
                 back what is left",
                balance.amount, old[0]
            )));
        }
        match self.budget_of(account).zip(added) {
            Some((budget, new)) => Err(Rejection::Conflict(format!(
                "the account `{account}` has a budget of {budget} {}, which cannot become {new}: remove it with `muster \
                 limit {account} --budget none`, and set one in {new} once the plan has begun",
                old[0]
            ))),
            None => Ok(()),
        }
    }

    /// Refuses a new budget whose currency is scheduled to change.
    pub(super) fn check_budget(&self, account: &AccountName, limits: &Limits) -> Result<(), Rejection> {
        let is_new = amount(limits.budget).is_some_and(|new| Some(new) != self.budget_of(account));
        if self.version < RESCHEDULING_SINCE || !is_new || self.accounts.get(account.as_str()).is_none() {
            return Ok(());
        }
        self.check_one_currency("budget", "set the budget", account)
    }

    /// Refuses the amount in `field` if the account's currency is scheduled to change.
    pub(super) fn check_one_currency(
        &self,
        field: &str,
        action: &str,
        account: &AccountName,
    ) -> Result<(), Rejection> {
        match self.currencies_ahead(&self.plans, account)[..] {
            [old, new, ..] => Err(Rejection::Conflict(format!(
                "`{field}`: the account `{account}` is scheduled to change from {old} to {new}: {action} after \
                 that, or run `muster plans cancel --account {account}`"
            ))),
            _ => Ok(()),
        }
    }

    /// The price period for usage at a time. Usage of a closed month appears on a later statement. If that has another
    /// currency, the usage gets that statement's first prices.
    pub(super) fn period_of_usage(&self, account: &AccountName, at: Timestamp) -> Timestamp {
        let period = self.plans.price_period(account, at);
        let open = self.ledger.billable.open().start();
        if self.version < RESCHEDULING_SINCE || period >= open {
            return period;
        }
        let tenures = self.tenures(account, AccountScope::All);
        let tenure = tenures.iter().find(|tenure| tenure.has_period(period));
        let billed_at = tenure.map_or(open, |tenure| tenure.nearest(open));
        if currency(&self.plans, account, period) == currency(&self.plans, account, billed_at) {
            period
        } else {
            self.plans.price_period(account, billed_at)
        }
    }

    /// The present currency of an account, and each one that it is scheduled to change to.
    fn currencies_ahead(&self, plans: &Plans, account: &AccountName) -> Vec<Currency> {
        let now = self.clock + Millis(1);
        let later = plans.assigned_after(account, now).iter().map(|(from, _)| *from);
        let mut all: Vec<_> = [now].into_iter().chain(later).map(|at| currency(plans, account, at)).collect();
        all.dedup();
        all
    }

    fn budget_of(&self, account: &AccountName) -> Option<Decimal> {
        amount(self.accounts.get(account.as_str())?.limits.budget)
    }
}

/// Refuses a change of currency inside a month.
pub(super) fn check_start(
    account: &AccountName,
    old: Currency,
    new: Currency,
    from: Timestamp,
) -> Result<(), Rejection> {
    if old == new || from == from.month().start() {
        return Ok(());
    }
    Err(Rejection::Conflict(format!(
        "the account `{account}` would change from {old} to {new} at {from}, but a statement has one currency: \
         choose the start of a month for that change"
    )))
}

fn currency(plans: &Plans, account: &AccountName, at: Timestamp) -> Currency {
    plans.of(account, at).1.currency
}

/// Zero is the same in every currency.
fn amount(budget: Option<Budget>) -> Option<Decimal> {
    budget.map(|budget| budget.amount).filter(|amount| !amount.is_zero())
}
