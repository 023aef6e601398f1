//! Records billable usage, closes months, and computes statements.

use std::collections::BTreeMap;

use super::ClusterState;
use crate::billing;
use crate::ids::{AccountName, ChangeId, InstanceId, PlanName};
use crate::instances::Instance;
use crate::ledger::{CHARGED_MAX, Correction, Quantities, Size, StoredPackages, UsageRow};
use crate::plans::Amount;
use crate::rejection::{Rejection, ResourceKind};
use crate::statement::{Line, Rows, Statement, Terms};
use crate::units::{Month, Timestamp};

/// Selects whose usage a statement includes, because an account may reuse the name of a deleted one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccountScope {
    Present,
    Deleted,
    All,
}

impl ClusterState {
    /// What an account pays for a month, or, with `plan`, what it would pay with that plan. `now`: the end of the time of
    /// instances that still run.
    ///
    /// `None`: there is no such plan.
    pub fn statement(
        &self,
        account: &AccountName,
        month: Month,
        plan: Option<&PlanName>,
        scope: AccountScope,
        now: Timestamp,
    ) -> Option<Statement> {
        let rows = self.billable_rows(account, month, scope, now);
        let mut statement = self.statement_of(&rows, account, month, plan, now)?;
        // Corrections apply only to the account's real plan.
        if plan.is_none() {
            let corrections = self.ledger.corrections.of(account, month);
            let corrections =
                corrections.filter(|correction| self.is_in_scope(account, scope, correction.at));
            statement.lines.extend(corrections.map(|correction| Line::correction(month, correction)));
            statement.total = statement.lines.iter().map(|line| line.amount).sum();
        }
        Some(statement)
    }

    /// Whether usage at a time belongs to the present account with a name, or to a deleted one.
    fn is_in_scope(&self, account: &AccountName, scope: AccountScope, at: Timestamp) -> bool {
        let known = self.accounts.get(account.as_str());
        let reused = known.filter(|known| known.usage_from.is_some());
        match scope {
            AccountScope::All => true,
            AccountScope::Present => reused.is_none_or(|account| at > account.created_at),
            AccountScope::Deleted => reused.map_or(known.is_none(), |account| at <= account.created_at),
        }
    }

    /// Adds a correction to the account's statement of the present month.
    pub(super) fn correct(
        &mut self,
        account: &AccountName,
        change: ChangeId,
        amount: Amount,
        reason: &str,
    ) -> Result<(), Rejection> {
        if self.accounts.get(account.as_str()).is_none() {
            return Err(Rejection::missing(ResourceKind::Account, account));
        }
        let month = self.ledger.billable.month_of(self.clock);
        let correction = Correction { amount, reason: reason.to_owned(), at: self.clock };
        self.ledger.corrections.add(account, month, change, correction)
    }

    /// The statement with these rows.
    pub(super) fn statement_of(
        &self,
        rows: &Rows,
        account: &AccountName,
        month: Month,
        plan: Option<&PlanName>,
        now: Timestamp,
    ) -> Option<Statement> {
        let last = Timestamp(month.next().start().0 - 1).min(self.clock.max(now).max(month.start()));
        let (name, terms) = match plan {
            Some(plan) => (plan.clone(), self.plans.get(plan.as_str())?),
            None => self.plans.of(account, last),
        };
        let (currency, present) = (terms.currency, terms.prices.at(last));
        let prices = |period| match plan {
            Some(_) => terms.prices.at(period),
            None => self.plans.of(account, period).1.prices.at(period),
        };
        let terms = Terms { prices: &prices, minimum: present.minimum };
        let (lines, total) = terms.charge(rows, month);
        let closed = month < self.ledger.billable.open();
        let total = total.into();
        Some(Statement { account: account.clone(), month, plan: name, currency, lines, total, closed })
    }

    /// The rows of a statement, with the time of running instances and of stored packages until now.
    pub(super) fn billable_rows(
        &self,
        account: &AccountName,
        month: Month,
        scope: AccountScope,
        now: Timestamp,
    ) -> Rows {
        let mut rows = self.all_rows(account, month, self.clock.max(now));
        rows.retain(|(period, ..), _| self.is_in_scope(account, scope, *period));
        rows
    }

    fn all_rows(&self, account: &AccountName, month: Month, now: Timestamp) -> Rows {
        let billable = &self.ledger.billable;
        let mut rows = Rows::new();
        for ((_, _, period, function, size), quantities) in billable.of(account, month) {
            rows.insert((*period, function.clone(), *size), *quantities);
        }
        if month < billable.open() {
            return rows;
        }
        let mut add = |period: Timestamp, function, size, quantities: Quantities| {
            if billable.month_of(period) == month {
                rows.entry((period, function, size)).or_default().add(&quantities);
            }
        };
        for (_, instance) in self.instances.live() {
            let millis = billing::share(instance, account, now);
            if millis == 0 {
                continue;
            }
            let (from, memory_mb) = (billing::priced_from(instance, account), instance.resources.memory_mb);
            for (period, quantities) in self.time_by_price(account, from, now, millis, memory_mb) {
                add(period, Some(instance.function.clone()), Size::of(memory_mb), quantities);
            }
        }
        if let Some(stored) = billable.stored().get(account) {
            for (period, quantities) in self.stored_by_price(account, *stored, now) {
                add(period, None, Size::default(), quantities);
            }
        }
        rows
    }

    /// Splits `millis` of an instance's time, which an account pays for the time from `from` to `to`, by price period.
    fn time_by_price(
        &self,
        account: &AccountName,
        from: Timestamp,
        to: Timestamp,
        millis: u64,
        memory_mb: u64,
    ) -> impl Iterator<Item = (Timestamp, Quantities)> + use<> {
        // An hour before the first call is charged at the prices of the first call.
        let to = to.max(Timestamp(from.0 + 1));
        self.plans.split(account, from, to, millis).map(move |(period, millis)| {
            (period, Quantities { instance_mb_ms: millis * memory_mb, ..Quantities::default() })
        })
    }

    fn stored_by_price(
        &self,
        account: &AccountName,
        stored: StoredPackages,
        until: Timestamp,
    ) -> impl Iterator<Item = (Timestamp, Quantities)> + use<> {
        let StoredPackages { bytes, since } = stored;
        self.plans.split(account, since, until, until.since(since).0).map(move |(period, millis)| {
            let package_byte_ms = u128::from(bytes) * u128::from(millis);
            (period, Quantities { package_byte_ms, ..Quantities::default() })
        })
    }

    /// Adds an instance's time until `until` to the ledger.
    pub(super) fn charge(&mut self, instance: &Instance, until: Timestamp) {
        let memory_mb = instance.resources.memory_mb;
        let size = Size::of(memory_mb);
        for charge in billing::charges(instance, until) {
            let from = charge.hour.start().max(billing::priced_from(instance, &charge.account));
            let to = charge.hour.next().start().min(until);
            let (account, function, millis) = (&charge.account, &instance.function, charge.time.millis);
            for (period, quantities) in self.time_by_price(account, from, to, millis, memory_mb) {
                self.ledger.billable.add(account, period, Some(function), size, &quantities);
            }
            self.ledger.add_charge(&instance.function, charge);
        }
    }

    /// Charges the start-up of an instance that has ended, if it was launched for a burst.
    pub(super) fn charge_burst(&mut self, ended: &Instance, now: Timestamp) {
        let memory_mb = ended.resources.memory_mb;
        for charge in billing::burst_charges(ended, now) {
            let burst_mb_ms = charge.time.burst_startup_millis * memory_mb;
            let quantities = Quantities { burst_mb_ms, ..Quantities::default() };
            let period = self.plans.price_period(&charge.account, now);
            let (function, size) = (Some(&ended.function), Size::of(memory_mb));
            self.ledger.billable.add(&charge.account, period, function, size, &quantities);
            self.ledger.add_charge(&ended.function, charge);
        }
    }

    /// The price is that of the moment when the usage is recorded, or of the end of its hour if it arrives later.
    pub(super) fn bill_usage(&mut self, row: &UsageRow) {
        let (first, end) = (row.hour.start(), row.hour.next().start());
        let at = self.clock.clamp(first, Timestamp(end.0 - 1));
        let period = self.plans.price_period(&row.account, at);
        let usage = &row.usage;
        // All invocations of a row ran on one instance.
        let memory_mb = usage.memory_mb_ms.checked_div(usage.busy_ms).unwrap_or_default();
        let quantities = Quantities {
            invocations: usage.invocations,
            busy_mb_ms: usage.memory_mb_ms,
            ..Quantities::default()
        };
        self.ledger.billable.add(&row.account, period, Some(&row.function), Size::of(memory_mb), &quantities);
    }

    /// Charges for packages until now where an account's packages have changed.
    pub(super) fn charge_packages(&mut self) {
        let mut bytes: BTreeMap<AccountName, u64> =
            self.ledger.billable.stored().keys().map(|account| (account.clone(), 0)).collect();
        for (_, package) in self.packages.iter() {
            for owner in &package.owners {
                *bytes.entry(owner.clone()).or_default() += package.sizes.counted();
            }
        }
        for (account, bytes) in bytes {
            if self.ledger.billable.stored().get(&account).is_none_or(|stored| stored.bytes != bytes) {
                self.charge_stored(&account, self.clock);
                let stored = StoredPackages { bytes, since: self.clock };
                self.ledger.billable.set_stored(&account, stored);
            }
        }
    }

    /// Charges an account for its packages until `until`.
    fn charge_stored(&mut self, account: &AccountName, until: Timestamp) {
        let Some(stored) = self.ledger.billable.stored().get(account).copied() else { return };
        for (period, quantities) in self.stored_by_price(account, stored, until) {
            self.ledger.billable.add(account, period, None, Size::default(), &quantities);
        }
        let since = stored.since.max(until);
        self.ledger.billable.set_stored(account, StoredPackages { since, ..stored });
    }

    /// Charges an account that is deleted for its part of running instances. Otherwise a later account with the same name
    /// would pay it.
    pub(super) fn charge_deleted(&mut self, account: &AccountName) {
        let called = self.instances.live().filter(|(_, instance)| instance.busy_by.contains_key(account));
        let called: Vec<InstanceId> = called.map(|(id, _)| id).collect();
        for id in called {
            let instance = self.instances.get(id).cloned().expect("it is live");
            self.charge(&instance, self.clock);
            let until = self.clock;
            let charged = self.instances.update(id, None, |instance| {
                instance.charged_until = Some(until);
                instance.busy_by.remove(account);
            });
            charged.expect("it is live");
        }
    }

    pub(super) fn charge_instances(
        &mut self,
        instances: &[InstanceId],
        until: Timestamp,
    ) -> Result<(), Rejection> {
        if instances.len() > CHARGED_MAX {
            return Err(Rejection::Limit { what: "instances in one charge".into(), max: CHARGED_MAX as u64 });
        }
        check_ended(until, self.clock)?;
        for id in instances {
            let Some(instance) = self.instances.get(*id).cloned() else { continue };
            if !instance.phase.is_ended() && instance.charged_from() < until {
                self.charge(&instance, until);
                self.instances.update(*id, None, |instance| instance.charged_until = Some(until))?;
            }
        }
        Ok(())
    }

    pub(super) fn close_months(&mut self, open: Month) -> Result<(), Rejection> {
        check_ended(open.start(), self.clock)?;
        if self.instances.live().any(|(_, instance)| instance.charged_from() < open.start()) {
            return Err(Rejection::Stale("instances are not charged until the end of the month".into()));
        }
        if open > self.ledger.billable.open() {
            let accounts: Vec<AccountName> = self.ledger.billable.stored().keys().cloned().collect();
            accounts.iter().for_each(|account| self.charge_stored(account, open.start()));
            self.ledger.billable.close(open);
        }
        Ok(())
    }
}

/// Refuses to close months that have not ended.
fn check_ended(until: Timestamp, now: Timestamp) -> Result<(), Rejection> {
    match until <= now && until == until.month().start() {
        true => Ok(()),
        false => Err(Rejection::Stale("no month ended at this time".into())),
    }
}
