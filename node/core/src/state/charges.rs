//! Records what statements are computed from: the usage of invocations, the time of instances and packages, and closed months.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::ClusterState;
use crate::billing::{self, TIMES_AWAKE_SINCE};
use crate::functions::Payer;
use crate::ids::{AccountName, InstanceId};
use crate::instances::{CallerActivity, Instance};
use crate::ledger::{CHARGED_MAX, Charge, Quantities, Served, Size, StoredPackages, UNITS_SINCE, UsageRow};
use crate::mutant;
use crate::rejection::Rejection;
use crate::statement::{Rows, TenantRows};
use crate::units::{Millis, Month, Timestamp};
use crate::version::{SAFE_DEFAULTS_SINCE, Version};

/// How the shares of callers in running instances are computed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shares {
    /// Hour by hour, as when the instance ends.
    Exact,
    /// In one step, which may differ by some milliseconds.
    Estimated,
}

impl ClusterState {
    /// The rows of a statement, with running requests, and the time of running instances and of stored packages until now.
    pub(super) fn billable_rows(
        &self,
        account: &AccountName,
        month: Month,
        shares: Shares,
        now: Timestamp,
    ) -> Rows {
        let now = now.max(self.clock);
        let billable = &self.ledger.billable;
        let mut rows = Rows::new();
        for ((_, _, period, function, size), quantities) in billable.of(account, month) {
            rows.insert((*period, function.clone(), *size), quantities.clone());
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
            self.read_uncharged(instance, account, shares, now, |period, quantities| {
                add(
                    period,
                    Some(instance.function.clone()),
                    Size::of(instance.resources.memory_mb),
                    quantities,
                );
            });
        }
        for (row, period, quantities) in self.running_quantities(account, now) {
            add(period, Some(row.function), Size::default(), quantities);
        }
        if let Some(stored) = billable.stored().get(account) {
            for (period, quantities) in self.stored_by_price(account, *stored, now) {
                add(period, None, Size::default(), quantities);
            }
        }
        rows
    }

    /// The tenants' parts of the exact [`ClusterState::billable_rows`].
    pub(super) fn tenant_rows(&self, account: &AccountName, month: Month, now: Timestamp) -> TenantRows {
        let billable = &self.ledger.billable;
        let mut rows = TenantRows::new();
        for ((_, _, period, function, size), tenants) in billable.tenants_of(account, month) {
            rows.insert((*period, function.clone(), *size), tenants.clone());
        }
        for (_, instance) in self.instances.live() {
            let Some(tenant) = &instance.tenant else { continue };
            self.read_uncharged(
                instance,
                account,
                Shares::Exact,
                now.max(self.clock),
                |period, quantities| {
                    if billable.month_of(period) == month {
                        let key =
                            (period, Some(instance.function.clone()), Size::of(instance.resources.memory_mb));
                        rows.entry(key).or_default().entry(tenant.clone()).or_default().add(&quantities);
                    }
                },
            );
        }
        for (row, period, quantities) in self.running_quantities(account, now.max(self.clock)) {
            if let Some(tenant) = row.tenant
                && billable.month_of(period) == month
            {
                let key = (period, Some(row.function), Size::default());
                rows.entry(key).or_default().entry(tenant).or_default().add(&quantities);
            }
        }
        rows
    }

    /// The units of an account's running requests, each with its price period.
    fn running_quantities(
        &self,
        account: &AccountName,
        now: Timestamp,
    ) -> impl Iterator<Item = (UsageRow, Timestamp, Quantities)> {
        self.ledger.running.rows_of(account, now).map(move |row| {
            let quantities =
                Quantities { served: self.served(&row).into_iter().collect(), ..Quantities::default() };
            (row, self.plans.price_period(account, now), quantities)
        })
    }

    /// Visits what an account owes for a running instance until `now` beyond the ledger, by price period.
    fn read_uncharged(
        &self,
        instance: &Instance,
        account: &AccountName,
        shares: Shares,
        now: Timestamp,
        mut visit: impl FnMut(Timestamp, Quantities),
    ) {
        let mut add = |(period, quantities): (Timestamp, Quantities)| {
            if quantities != Quantities::default() {
                visit(period, quantities);
            }
        };
        if shares == Shares::Exact
            && instance.payer == Payer::Callers
            && instance.busy_by.contains_key(account)
        {
            let own = billing::charges(instance, now).into_iter().filter(|charge| charge.account == *account);
            own.flat_map(|charge| self.charge_by_price(instance, &charge, now)).for_each(add);
        } else {
            for (span, millis) in billing::shares(instance, account, now) {
                self.time_by_price(account, span.start, span.end, millis, instance).for_each(&mut add);
            }
        }
    }

    /// Splits `millis` of an instance's time, which an account pays for the time from `from` to `to`, by price period.
    fn time_by_price(
        &self,
        account: &AccountName,
        from: Timestamp,
        to: Timestamp,
        millis: u64,
        instance: &Instance,
    ) -> impl Iterator<Item = (Timestamp, Quantities)> + use<> {
        // An hour before the first call is charged at the prices of the first call.
        let to = to.max(Timestamp(from.0 + 1));
        let memory_mb = instance.resources.memory_mb;
        let is_asleep = instance.sleep.is_asleep();
        let is_task = instance.is_task;
        self.plans.split(account, from, to, millis).map(move |(period, millis)| {
            let mb_ms = millis * memory_mb;
            let task_mb_ms = if is_task { mb_ms } else { 0 };
            if is_asleep {
                (period, Quantities { sleep_mb_ms: mb_ms, ..Quantities::default() })
            } else {
                (period, Quantities { instance_mb_ms: mb_ms, task_mb_ms, ..Quantities::default() })
            }
        })
    }

    fn stored_by_price(
        &self,
        account: &AccountName,
        stored: StoredPackages,
        until: Timestamp,
    ) -> impl Iterator<Item = (Timestamp, Quantities)> + use<> {
        let StoredPackages { bytes, since, volume_bytes } = stored;
        self.plans.split(account, since, until, until.since(since).0).map(move |(period, millis)| {
            let package_byte_ms = u128::from(bytes) * u128::from(millis);
            let volume_byte_ms = u128::from(volume_bytes) * u128::from(millis);
            (period, Quantities { package_byte_ms, volume_byte_ms, ..Quantities::default() })
        })
    }

    /// Adds an instance's time until `until` to the ledger.
    pub(super) fn charge(&mut self, instance: &Instance, until: Timestamp) {
        let function = &instance.function;
        let tenant = instance.tenant.as_ref();
        let size = Size::of(instance.resources.memory_mb);
        for charge in billing::charges(instance, until) {
            for (period, quantities) in self.charge_by_price(instance, &charge, until) {
                self.ledger.billable.add(&charge.account, period, Some(function), tenant, size, &quantities);
            }
            let span = billing::span_in(instance, charge.hour, until);
            self.ledger.add_charge(function, tenant, charge, &span, self.clock);
        }
    }

    fn charge_by_price(
        &self,
        instance: &Instance,
        charge: &Charge,
        until: Timestamp,
    ) -> impl Iterator<Item = (Timestamp, Quantities)> + use<> {
        let from = charge.hour.start().max(billing::priced_from(instance, &charge.account));
        let to = charge.hour.next().start().min(until);
        let millis = charge.time.millis + charge.time.sleep_millis;
        self.time_by_price(&charge.account, from, to, millis, instance)
    }

    /// Counts a row towards its caller's share of the instance. It counts as usage only if the instance or the row's day has
    /// ended, because their cost is split already, or if the caller was deleted, because another may get its name.
    pub(super) fn count_share(&mut self, row: &UsageRow) {
        let id = row.instance;
        let account = &row.account;
        let busy = Millis(row.usage.busy_ms);
        let now = self.clock;
        if self.version < TIMES_AWAKE_SINCE {
            self.fix_earlier_shares(id);
            let first = CallerActivity { time: Millis::ZERO, since: now };
            let _ended = self.instances.update(id, None, |instance| {
                instance.busy_by.entry(account.clone()).or_insert(first).time += busy;
            });
        } else if self.instances.get(id).is_some_and(|instance| instance.payer == Payer::Callers)
            && row.hour.day() >= now.hour().day()
            && self.accounts.get(account.as_str()).is_some()
        {
            self.fix_earlier_shares(id);
            let _ended =
                self.instances.update(id, None, |instance| instance.count_caller(account, busy, now));
        }
    }

    /// At [`TIMES_AWAKE_SINCE`], all callers so far count as today's. So their shares end, but no earlier time changes.
    pub(super) fn date_shares(&mut self) {
        let today = Some(self.clock.hour().day());
        let shared = self.instances.live().filter(|(_, instance)| instance.payer == Payer::Callers);
        for id in shared.map(|(id, _)| id).collect::<Vec<_>>() {
            self.instances.update(id, None, |instance| instance.sharing.day = today).expect("it is live");
        }
    }

    /// Charges an instance that its callers share until the start of today, before a new call changes their shares.
    fn fix_earlier_shares(&mut self, id: InstanceId) {
        let today = self.clock.hour().day().start();
        let is_open = |instance: &&Arc<Instance>| {
            instance.payer == Payer::Callers && !instance.phase.is_ended() && instance.charged_from() < today
        };
        if let Some(instance) = self.instances.get(id).filter(is_open).cloned()
            && self.version >= Version::THIRD
            && !mutant!("earlier-shares-change")
        {
            self.charge(&instance, today);
            self.instances
                .update(id, None, |instance| instance.charged_until = Some(today))
                .expect("it is live");
        }
    }

    /// Charges the start-up of an instance that has ended or fallen asleep, if it was launched for a burst.
    pub(super) fn charge_burst(&mut self, instance: &Instance, now: Timestamp) {
        let memory_mb = instance.resources.memory_mb;
        for charge in billing::burst_charges(instance, now) {
            let holder = self.accounts.get(charge.account.as_str());
            let is_name_reused = holder.is_some_and(|holder| holder.created_at > instance.placed_at);
            if is_name_reused && self.version >= TIMES_AWAKE_SINCE {
                continue;
            }
            let burst_mb_ms = charge.time.burst_startup_millis * memory_mb;
            let quantities = Quantities { burst_mb_ms, ..Quantities::default() };
            let period = self.plans.price_period(&charge.account, now);
            let function = Some(&instance.function);
            let size = Size::of(memory_mb);
            let tenant = instance.tenant.as_ref();
            self.ledger.billable.add(&charge.account, period, function, tenant, size, &quantities);
            self.ledger.add_charge(&instance.function, tenant, charge, &(now..now + Millis(1)), self.clock);
        }
    }

    /// The price is that of the moment when the usage is recorded, or of the end of its hour if it arrives later.
    pub(super) fn bill_usage(&mut self, row: &UsageRow) {
        let first = row.hour.start();
        let end = row.hour.next().start();
        let at = self.clock.clamp(first, Timestamp(end.0 - 1));
        let period = self.period_of_usage(&row.account, at);
        let usage = &row.usage;
        // All invocations of a row ran on one instance.
        let memory_mb = usage.memory_mb_ms.checked_div(usage.busy_ms).unwrap_or_default();
        let quantities = Quantities {
            invocations: usage.invocations,
            busy_mb_ms: usage.memory_mb_ms,
            served: self.served(row).into_iter().collect(),
            ..Quantities::default()
        };
        let size = Size::of(memory_mb);
        self.ledger.billable.add(
            &row.account,
            period,
            Some(&row.function),
            row.tenant.as_ref(),
            size,
            &quantities,
        );
    }

    /// The owner is that of the instance, because the function's name may have passed to another account since.
    fn served(&self, row: &UsageRow) -> Option<Served> {
        let of_instance = self.instances.get(row.instance).map(|instance| self.as_owner(&instance.owner));
        let owner = of_instance.or_else(|| self.owner_of(&row.function))?;
        if self.version < UNITS_SINCE {
            return None;
        }
        let units = row.usage.units.clone();
        let inherits_prices = self.version >= SAFE_DEFAULTS_SINCE;
        Some(Served { owner, invocations: row.usage.invocations, units, inherits_prices })
    }

    /// At [`UNITS_SINCE`], running tasks are marked. Their time until then keeps its price.
    pub(super) fn mark_tasks(&mut self) {
        let is_worker = |instance: &Instance| {
            let function = self.functions.get(instance.function.as_str());
            function.and_then(|known| known.version(instance.version)).is_some_and(|it| it.spec.is_worker())
        };
        let tasks =
            self.instances.live().filter(|(_, instance)| instance.is_one_off() || is_worker(instance));
        let now = self.clock;
        for (id, instance) in tasks.map(|(id, instance)| (id, Instance::clone(instance))).collect::<Vec<_>>()
        {
            self.charge(&instance, now);
            let mark =
                |instance: &mut Instance| (instance.charged_until, instance.is_task) = (Some(now), true);
            self.instances.update(id, None, mark).expect("it is live");
        }
    }

    /// Instances are not charged for the time that the clock skips, because the cluster was off then. Storage is.
    pub(super) fn advance_clock(&mut self, to: Timestamp) {
        if to <= self.clock {
            return;
        }
        let live: Vec<InstanceId> = self.instances.live().map(|(id, _)| id).collect();
        for id in live {
            let instance = self.instances.get(id).cloned().expect("it is live");
            self.charge(&instance, self.clock);
            let skipped = self.instances.update(id, None, |instance| {
                instance.charged_until = Some(to);
                // The start-up that a burst pays for would include the skipped time.
                if instance.ready_at.is_none() {
                    instance.cause.accounts.clear();
                }
            });
            skipped.expect("it is live");
        }
        self.clock = to;
    }

    /// Charges for storage until now where an account's packages or volumes have changed.
    pub(super) fn charge_packages(&mut self) {
        let stored = self.ledger.billable.stored();
        let volumes = self.volumes.bytes_by_owner();
        let of_volumes = |account: &AccountName| volumes.get(account).copied().unwrap_or(0);
        let has_changed = |account: &&AccountName| {
            let before = stored.get(*account).map_or((0, 0), |stored| (stored.bytes, stored.volume_bytes));
            before != (self.packages.owned_bytes(account), of_volumes(account))
        };
        let changed: BTreeSet<AccountName> = stored
            .keys()
            .chain(self.packages.owners())
            .chain(volumes.keys())
            .filter(has_changed)
            .cloned()
            .collect();
        for account in changed {
            self.charge_stored(&account, self.clock);
            let bytes = self.packages.owned_bytes(&account);
            let volume_bytes = of_volumes(&account);
            let stored = StoredPackages { bytes, since: self.clock, volume_bytes };
            self.ledger.billable.set_stored(&account, stored);
        }
    }

    /// Charges an account for its packages until `until`.
    fn charge_stored(&mut self, account: &AccountName, until: Timestamp) {
        let Some(stored) = self.ledger.billable.stored().get(account).copied() else { return };
        for (period, quantities) in self.stored_by_price(account, stored, until) {
            self.ledger.billable.add(account, period, None, None, Size::default(), &quantities);
        }
        let since = stored.since.max(until);
        self.ledger.billable.set_stored(account, StoredPackages { since, ..stored });
    }

    /// Charges an account that is deleted for its part of running instances. Otherwise a later account with the same name
    /// would pay it.
    pub(super) fn charge_deleted(&mut self, account: &AccountName) {
        let called = self.instances.live().filter(|(_, instance)| instance.has_caller(account));
        let called: Vec<InstanceId> = called.map(|(id, _)| id).collect();
        for id in called {
            let instance = self.instances.get(id).cloned().expect("it is live");
            self.charge(&instance, self.clock);
            let until = self.clock;
            let charged = self.instances.update(id, None, |instance| {
                instance.charged_until = Some(until);
                instance.forget_caller(account);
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
            self.settle_credits();
            let deleted =
                self.ledger.reports.keys().filter(|name| self.functions.get(name.as_str()).is_none());
            for name in deleted.cloned().collect::<Vec<_>>() {
                self.ledger.reports.remove(&name);
            }
        }
        Ok(())
    }
}

/// Refuses to close months that have not ended.
fn check_ended(until: Timestamp, now: Timestamp) -> Result<(), Rejection> {
    if until <= now && until == until.month().start() {
        Ok(())
    } else {
        Err(Rejection::Stale("no month ended at this time".into()))
    }
}
