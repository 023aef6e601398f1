//! Prepaid credit.
//!
//! **Invariant.** A balance is the sum of the top-ups minus what the statements of all months have covered. It is computed
//! from the same rows as they are, and no command deducts anything.

use std::sync::Arc;

use super::charges::Shares;
use super::{ClusterState, CommandResult, Reply};
use crate::ids::AccountName;
use crate::plans::{Amount, Credit, Decimal, Tenure, TopUp};
use crate::rejection::{Rejection, ResourceKind};
use crate::statement::{Item, Rows, TenantRows, Terms};
use crate::units::{Millis, Month, Timestamp};

/// An account's name, and the start of its tenure.
pub(super) type Holder = (AccountName, Timestamp);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CreditBalance {
    /// Negative if it is overdrawn.
    pub amount: Amount,
    /// Whether the account is prepaid, and has less than a fifth of what it had after its last top-up.
    pub is_low: bool,
    pub is_used_up: bool,
}

impl ClusterState {
    /// `None` if the account has never had a top-up.
    pub fn credit(&self, account: &AccountName) -> Option<&Credit> {
        self.plans.credits.get(&self.present_holder(account)?).map(Arc::as_ref)
    }

    pub fn is_prepaid(&self, account: &AccountName) -> bool {
        self.credit(account).is_some_and(Credit::is_prepaid)
    }

    /// What a prepaid account may still spend, with estimated shares in running instances.
    pub fn credit_left(&self, account: &AccountName, now: Timestamp) -> Option<Decimal> {
        if !self.is_prepaid(account) {
            return None;
        }
        let balance = self.balance_of(&self.present_holder(account)?, Shares::Estimated, now);
        Some(Decimal::from_trillionths(balance.trillionths().try_into().unwrap_or(0)))
    }

    pub fn credit_balance(&self, account: &AccountName, now: Timestamp) -> Option<CreditBalance> {
        let credit = self.credit(account)?;
        let amount = self.balance_of(&self.present_holder(account)?, Shares::Exact, now);
        let is_used_up = credit.is_prepaid() && amount <= Amount::ZERO;
        let is_low = credit.is_prepaid() && amount.trillionths() * 5 < credit.after_last_top_up.trillionths();
        Some(CreditBalance { amount, is_low: is_low || is_used_up, is_used_up })
    }

    pub(super) fn top_up(&mut self, account: &AccountName, reference: &str, amount: Amount) -> CommandResult {
        let holder = self.existing_holder(account)?;
        let first = || Credit { unsettled_from: self.clock.month(), ..Credit::default() };
        let mut credit = self.credit(account).cloned().unwrap_or_else(first);
        if let Some(earlier) = credit.top_ups.get(reference) {
            if earlier.amount == amount {
                return Ok(Reply::Unchanged);
            }
            return Err(Rejection::Conflict(format!(
                "`reference`: it was used for a top-up of {} at {}",
                earlier.amount, earlier.at
            )));
        }
        if amount > Amount::ZERO {
            self.check_one_currency("amount", "add credit", account)?;
        }
        credit.after_last_top_up = self.balance_of(&holder, Shares::Exact, self.clock) + amount;
        credit.add(TopUp { reference: reference.to_owned(), amount, at: self.clock })?;
        self.plans.credits.insert(holder, Arc::new(credit));
        Ok(Reply::Done)
    }

    /// Returns an account to invoices. What is left of its credit stays, and an overdraft becomes due.
    pub(super) fn end_credit(&mut self, holder: &Holder) -> Reply {
        if !self.plans.credits.get(holder).is_some_and(|credit| credit.is_prepaid()) {
            return Reply::Unchanged;
        }
        let balance = self.balance_of(holder, Shares::Exact, self.clock);
        let credit = Arc::make_mut(self.plans.credits.get_mut(holder).expect("it is prepaid"));
        let span = credit.spans.last_mut().expect("it is prepaid");
        span.time.end = self.clock + Millis(1);
        span.overdraft = Amount::ZERO - balance.min(Amount::ZERO);
        Reply::Done
    }

    /// Adds up what closed months have covered, so that a balance needs only the open ones.
    pub(super) fn settle_credits(&mut self) {
        let open = self.ledger.billable.open();
        let holders: Vec<Holder> = self.plans.credits.keys().cloned().collect();
        for holder in holders {
            let covered = self.covered_before(&holder, open, Shares::Exact, self.clock);
            let credit = Arc::make_mut(self.plans.credits.get_mut(&holder).expect("it was listed"));
            credit.settled = covered;
            credit.unsettled_from = credit.unsettled_from.max(open);
        }
    }

    /// The part of a statement that credit covers. `None` if credit has nothing to do with that month.
    pub(super) fn covered(
        &self,
        account: &AccountName,
        tenure: Tenure,
        rows: &Rows,
        month: Month,
        now: Timestamp,
    ) -> Option<Amount> {
        let credit = self.plans.credits.get(&(account.clone(), tenure.from))?;
        let prices = |at| {
            let (name, plan) = self.plans.of(account, at);
            (name, plan.prices.at(at))
        };
        let terms = Terms { prices: &prices };
        let rows_before = |end: Timestamp| -> Rows {
            let own = rows.iter().filter(|((period, ..), _)| tenure.has_period(*period) && *period < end);
            own.map(|(key, used)| (key.clone(), used.clone())).collect()
        };
        let charge_before = |end| Amount::from(terms.charge(&rows_before(end)).1);
        let end = month.next().start();
        let minimums = self.prorated_minimums(account, tenure, month);
        let lines = terms.charge_at_least(&rows_before(end), &TenantRows::new(), month, &minimums);
        let mut parts = Vec::new();
        for span in credit.spans.iter().filter(|span| span.time.start <= end) {
            let time = &span.time;
            let usage = charge_before(time.end) - charge_before(time.start);
            // Usage that was recorded late may appear in a month after the span.
            if time.start < end && month.start() < time.end || !usage.is_zero() {
                parts.push(usage);
            }
            // What is missing to a minimum is known only when its time is over.
            for line in lines.iter().filter(|line| line.item == Item::Minimum) {
                let last = Timestamp(line.span.as_ref().map_or(end, |span| span.end).0 - 1);
                if last < now.max(self.clock) && time.contains(&last) {
                    parts.push(line.amount);
                }
            }
            // A correction for a deleted account has the time of its last moment.
            let corrections = self.ledger.corrections.of(account, month).filter(|made| {
                time.start < end && time.contains(&made.at) && made.at + Millis(1) < tenure.until
            });
            parts.extend(corrections.map(|made| made.amount));
            if month.start() < time.end && time.end <= end {
                parts.push(Amount::ZERO - span.overdraft);
            }
        }
        (!parts.is_empty()).then(|| parts.into_iter().sum())
    }

    pub(super) fn existing_holder(&self, account: &AccountName) -> Result<Holder, Rejection> {
        self.present_holder(account).ok_or_else(|| Rejection::missing(ResourceKind::Account, account))
    }

    fn present_holder(&self, account: &AccountName) -> Option<Holder> {
        Some((account.clone(), self.accounts.get(account.as_str())?.billed_from()))
    }

    fn balance_of(&self, holder: &Holder, shares: Shares, now: Timestamp) -> Amount {
        let Some(credit) = self.plans.credits.get(holder) else { return Amount::ZERO };
        credit.added - self.covered_before(holder, now.max(self.clock).month().next(), shares, now)
    }

    fn covered_before(&self, holder: &Holder, end: Month, shares: Shares, now: Timestamp) -> Amount {
        let (account, from) = holder;
        let credit = self.plans.credits.get(holder).expect("the caller has found it");
        let tenure = self.holders(account).into_iter().rfind(|tenure| tenure.from == *from);
        let unsettled = (credit.unsettled_from.0..end.0).map(Month).filter_map(|month| {
            self.covered(account, tenure?, &self.billable_rows(account, month, shares, now), month, now)
        });
        credit.settled + unsettled.sum::<Amount>()
    }
}
