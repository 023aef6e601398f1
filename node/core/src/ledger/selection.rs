//! Reads usage by account, function and time. Rows that are not selected are skipped without reading them.

use std::cmp::Ordering;
use std::ops::{Bound, Range};

use imbl::OrdMap;

use super::period::RowPeriod;
use super::{Charge, Ledger, Period, RowKey, Slice, Sums};
use crate::ids::{AccountName, FunctionName, TenantId};
use crate::units::{Day, Hour, Month, Timestamp};

/// Selects usage by account, by function, and by the time in `from..to`. `None` selects all.
#[derive(Clone, Debug)]
pub struct Selection {
    pub account: Option<AccountName>,
    pub function: Option<FunctionName>,
    pub from: Timestamp,
    pub to: Timestamp,
}

/// A bound of a selection that lies inside a period of which the ledger has only the sum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnalignedBound {
    /// Whether the bound is `from`, not `to`.
    pub at_start: bool,
    /// Its start and its end are the nearest bounds that can be honoured.
    pub period: Range<Timestamp>,
}

impl Ledger {
    /// The shortest period around a time for which usage is known.
    pub fn period_around(&self, at: Timestamp, now: Timestamp) -> Range<Timestamp> {
        match self.rollups.period_of(at.hour()) {
            Period::Month(month) => month.start()..month.next().start(),
            Period::Day(day) => day.start()..day.next().start(),
            Period::Hour(_) => {
                let step = self.parts.step_at(at, now);
                at.floor(step)..at.floor(step) + step
            }
        }
    }
}

impl Selection {
    /// The first bound in the past that lies within a period with selected usage. What was before it cannot be told from the rest.
    pub fn unaligned_bound(&self, ledger: &Ledger, now: Timestamp) -> Option<UnalignedBound> {
        let check = |at: Timestamp, at_start| {
            let period = (at < now).then(|| ledger.period_around(at, now))?;
            let within = Selection { from: period.start, to: period.end, ..self.clone() };
            let has_usage = || within.read_ledger(ledger, |_, _, _, _| Err(())).is_err();
            (period.start != at && has_usage()).then_some(UnalignedBound { at_start, period })
        };
        check(self.from, true).or_else(|| check(self.to, false))
    }

    pub(crate) fn includes_function(&self, function: &FunctionName) -> bool {
        self.function.as_ref().is_none_or(|selected| selected == function)
    }

    pub(crate) fn includes_account(&self, account: &AccountName) -> bool {
        self.account.as_ref().is_none_or(|selected| selected == account)
    }

    /// The selected part of time that has passed evenly during `span`. `None` if no part is selected.
    pub(crate) fn part_of(&self, charge: &Charge, span: &Range<Timestamp>) -> Option<Sums> {
        let is_selected =
            self.includes_account(&charge.account) && self.from < span.end && span.start < self.to;
        is_selected.then(|| Sums { time: charge.time.during(span, &(self.from..self.to)), ..Sums::default() })
    }

    /// The selected part of an hourly row. `None` if it is empty. `field` takes the row's own kind from the sums of its parts.
    fn clip(
        &self,
        ledger: &Ledger,
        key: impl Fn() -> RowKey,
        hour: Hour,
        whole: Sums,
        field: fn(Sums) -> Sums,
    ) -> Option<Sums> {
        let cuts_start = self.from > hour.start();
        let cuts_end = self.to < hour.next().start();
        if !cuts_start && !cuts_end {
            return Some(whole);
        }
        let after = |bound| field(ledger.parts.after(&key(), bound));
        let mut part = if cuts_start { after(self.from) } else { whole };
        if cuts_end {
            let later = after(self.to);
            part.usage.subtract(&later.usage);
            part.time.subtract(&later.time);
        }
        (!part.is_empty()).then_some(part)
    }

    /// Calls `visit` with all selected rows of the ledger. Stops at the first error of `visit`.
    pub(crate) fn read_ledger<E>(
        &self,
        ledger: &Ledger,
        mut visit: impl FnMut(&AccountName, &FunctionName, Period, &Sums) -> Result<(), E>,
    ) -> Result<(), E> {
        let rollups = ledger.rollups();
        if self.from >= self.to {
            return Ok(());
        }
        let hours = (self.from.hour(), Hour::not_before(self.to));
        let mut visit_hour = |account: &AccountName, function: &FunctionName, hour, whole, field| {
            let part = self.clip(ledger, || (account.clone(), function.clone(), hour), hour, whole, field);
            part.map_or(Ok(()), |part| visit(account, function, rollups.period_of(hour), &part))
        };
        self.read_rows(ledger.usage(), hours, |account, function, hour, usage| {
            let whole = Sums { usage: usage.clone(), ..Sums::default() };
            visit_hour(account, function, hour, whole, |sums| Sums { usage: sums.usage, ..Sums::default() })
        })?;
        self.read_rows(ledger.instance_time(), hours, |account, function, hour, time| {
            let whole = Sums { time: *time, ..Sums::default() };
            visit_hour(account, function, hour, whole, |sums| Sums { time: sums.time, ..Sums::default() })
        })?;
        let days = (Day::not_before(self.from), Day::not_before(self.to));
        self.read_rows(rollups.days(), days, |account, function, day, sums| {
            visit(account, function, rollups.period_of_day(day), sums)
        })?;
        let months = (Month::not_before(self.from), Month::not_before(self.to));
        self.read_rows(rollups.months(), months, |account, function, month, sums| {
            visit(account, function, Period::Month(month), sums)
        })
    }

    /// Like [`Selection::read_ledger`], for the months of tenants.
    pub(crate) fn read_tenants<E>(
        &self,
        ledger: &Ledger,
        mut visit: impl FnMut(&AccountName, &FunctionName, &TenantId, Month, &Sums) -> Result<(), E>,
    ) -> Result<(), E> {
        let months = (Month::not_before(self.from), Month::not_before(self.to));
        self.read_rows(&ledger.tenants, months, |account, function, month, tenants| {
            tenants.iter().try_for_each(|(tenant, sums)| visit(account, function, tenant, month, sums))
        })
    }

    /// Visits the selected rows of one map. The rows of one account and function are in the order of time, so each look-up
    /// goes directly to the next pair that may have selected rows.
    fn read_rows<P: RowPeriod, V, E>(
        &self,
        map: &OrdMap<Slice<P>, V>,
        (from, to): (P, P),
        mut visit: impl FnMut(&AccountName, &FunctionName, P, &V) -> Result<(), E>,
    ) -> Result<(), E> {
        if from >= to {
            return Ok(());
        }
        let first_function = || self.function.clone().unwrap_or_else(FunctionName::before_all);
        let first_account = self.account.clone().unwrap_or_else(AccountName::before_all);
        let mut next = Bound::Included((first_account, first_function(), from));
        loop {
            let found = map.range((next, Bound::Unbounded)).next();
            let Some(((account, function, _), _)) = found else { return Ok(()) };
            if self.account.as_ref().is_some_and(|selected| selected != account) {
                return Ok(());
            }
            next = match self.function.as_ref().map(|selected| function.cmp(selected)) {
                Some(Ordering::Less) => Bound::Included((account.clone(), first_function(), from)),
                Some(Ordering::Greater) => {
                    Bound::Excluded((account.clone(), FunctionName::after_all(), P::MAX))
                }
                Some(Ordering::Equal) | None => {
                    let key = |period| (account.clone(), function.clone(), period);
                    for ((_, _, period), value) in map.range(key(from)..key(to)) {
                        visit(account, function, *period, value)?;
                    }
                    Bound::Excluded(key(P::MAX))
                }
            };
        }
    }
}
