//! Applies the commands of [`ledger`](crate::ledger), and reads usage from the ledger and from running instances.

use super::{ClusterState, CommandResult, Reply};
use crate::billing;
use crate::ids::{AccountName, FunctionName, Incarnation, InstanceId, NodeId, TenantId};
use crate::instances::{Instance, Instances};
use crate::ledger::{Charge, Command, Period, Selection, Sums, UsageRow};
use crate::mutant;
use crate::units::{Hour, Month, Timestamp};
use crate::version::SAFE_DEFAULTS_SINCE;

impl ClusterState {
    pub(super) fn ledger_command(&mut self, command: &Command) -> CommandResult {
        match command {
            Command::RecordUsage { node, incarnation, batch, rows } => {
                self.record_usage(*node, *incarnation, *batch, rows);
            }
            Command::SetRetention { hours_from, days_from } => {
                self.ledger.rollups.set_retention(*hours_from, *days_from);
            }
            Command::RollUp { days, months } => self.ledger.roll_up(days, months)?,
            Command::ChargeInstances { instances, until } => self.charge_instances(instances, *until)?,
            Command::CloseMonths { open } => self.close_months(*open)?,
            Command::Export(command) => self.ledger.export.apply(command, self.clock),
            Command::Correct { account, change, amount, reason } => {
                self.correct(account, *change, *amount, reason)?;
            }
            Command::CorrectMonth { account, scope, month, change, amount, reason } => {
                self.correct_month(account, *scope, *month, *change, *amount, reason)?;
            }
            Command::TopUp { account, reference, amount } => return self.top_up(account, reference, *amount),
            Command::EndCredit { account } => {
                let holder = self.existing_holder(account)?;
                return Ok(self.end_credit(&holder));
            }
        }
        Ok(Reply::Done)
    }

    fn record_usage(&mut self, node: NodeId, incarnation: Incarnation, batch: u64, rows: &[UsageRow]) {
        if !self.ledger.advance(node, incarnation, batch) && !mutant!("usage-counted-twice") {
            return;
        }
        for row in rows {
            if row.is_plain() || self.version < SAFE_DEFAULTS_SINCE {
                self.add_row(row);
                continue;
            }
            let mut row = row.clone();
            if row.detail.running.is_empty() {
                let month = self.clock.month();
                self.ledger.reports.entry(row.function.clone()).or_default().note(&mut row, month);
            }
            self.ledger.running.replace(&mut row);
            self.add_row(&row);
            let has_restarted = self.nodes.get(node).is_some_and(|known| known.incarnation > incarnation);
            if has_restarted || self.instances.get(row.instance).is_none_or(|it| it.phase.is_ended()) {
                self.settle_running(|_, instance| instance == row.instance);
            }
        }
    }

    fn add_row(&mut self, row: &UsageRow) {
        self.ledger.add_usage(row, self.clock);
        self.bill_usage(row);
        self.count_share(row);
    }

    /// Charges the units of the running requests on the chosen instances for good, because their last rows may never come.
    pub(super) fn settle_running(&mut self, is_chosen: impl Fn(&Instances, InstanceId) -> bool) {
        for row in self.ledger.running.take(self.clock, |_, instance| is_chosen(&self.instances, instance)) {
            self.add_row(&row);
        }
    }

    /// Charges the units of running requests at their present prices, if others begin by the time `next`.
    pub(super) fn settle_before_new_prices(&mut self, next: Timestamp) {
        let has_new_prices =
            |account: &_, _| next > self.clock && self.plans.next_period(account, self.clock) <= next;
        for row in self.ledger.running.take(self.clock, has_new_prices) {
            self.add_row(&row);
        }
    }

    /// At [`SAFE_DEFAULTS_SINCE`]. What was used in this hour before has no parts.
    pub(super) fn begin_parts_of_hours(&mut self) {
        let is_unused = self.ledger.usage().is_empty() && self.ledger.instance_time().is_empty();
        self.ledger.parts.begin(if is_unused { Hour(0) } else { self.clock.hour().next() });
    }

    fn running_rows(&self, selection: &Selection) -> impl Iterator<Item = UsageRow> {
        let is_in_time = (selection.from..selection.to).contains(&self.clock);
        self.ledger.running.rows(self.clock).filter(move |row| {
            is_in_time
                && selection.includes_account(&row.account)
                && selection.includes_function(&row.function)
        })
    }

    /// What a running instance has cost so far, as far as it is selected.
    fn uncharged(&self, instance: &Instance, selection: &Selection) -> impl Iterator<Item = (Charge, Sums)> {
        billing::charges(instance, self.clock).into_iter().filter_map(|charge| {
            let sums = selection.part_of(&charge, &billing::span_in(instance, charge.hour, self.clock))?;
            Some((charge, sums))
        })
    }

    /// Calls `visit` with all selected usage, including what running instances and requests have cost so far. There may be
    /// several sums for the same account, function and period. Stops at the first error of `visit`.
    ///
    /// # Errors
    /// The error of `visit`.
    pub fn read_usage<E>(
        &self,
        selection: &Selection,
        mut visit: impl FnMut(&AccountName, &FunctionName, Period, &Sums) -> Result<(), E>,
    ) -> Result<(), E> {
        selection.read_ledger(&self.ledger, &mut visit)?;
        for (_, instance) in self.instances.live() {
            if !selection.includes_function(&instance.function) {
                continue;
            }
            for (charge, sums) in self.uncharged(instance, selection) {
                visit(
                    &charge.account,
                    &instance.function,
                    self.ledger.rollups().period_of(charge.hour),
                    &sums,
                )?;
            }
        }
        for UsageRow { account, function, hour, usage, .. } in self.running_rows(selection) {
            visit(&account, &function, Period::Hour(hour), &Sums { usage, ..Sums::default() })?;
        }
        Ok(())
    }

    /// Like [`ClusterState::read_usage`], for the parts of it that belong to tenants. The bounds of the selection must lie
    /// between months.
    ///
    /// # Errors
    /// The error of `visit`.
    pub fn read_tenant_usage<E>(
        &self,
        selection: &Selection,
        mut visit: impl FnMut(&AccountName, &FunctionName, &TenantId, Month, &Sums) -> Result<(), E>,
    ) -> Result<(), E> {
        selection.read_tenants(&self.ledger, &mut visit)?;
        for (_, instance) in self.instances.live().filter(|(_, it)| selection.includes_function(&it.function))
        {
            let Some(tenant) = &instance.tenant else { continue };
            for (charge, sums) in self.uncharged(instance, selection) {
                visit(&charge.account, &instance.function, tenant, charge.hour.day().month(), &sums)?;
            }
        }
        for UsageRow { account, function, tenant, usage, .. } in self.running_rows(selection) {
            let Some(tenant) = tenant else { continue };
            visit(&account, &function, &tenant, self.clock.month(), &Sums { usage, ..Sums::default() })?;
        }
        Ok(())
    }
}
