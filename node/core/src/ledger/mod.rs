//! The usage ledger: invocations and instance time by account, function and hour. Older rows are added up by day, and
//! later by month; see [`Rollups`].

mod billable;
mod closing;
mod corrections;
pub mod export;
mod parts;
mod period;
mod reports;
mod rollup;
mod rollup_scan;
mod row;
mod running;
mod selection;
mod tenants;
mod unit_counts;
mod usage;

use std::ops::Range;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

pub use billable::{Billable, Key, Quantities, Served, Size, StoredPackages};
pub use closing::{CHARGED_MAX, CLOSING_ON_REQUEST_SINCE, GRACE, closing_step, next_closing};
pub use corrections::{Correction, Corrections, REASON_MAX};
pub use export::Export;
pub use parts::{HALF_HOUR, MINUTE, MINUTES_KEPT};
pub use period::{Granularity, Period};
pub(crate) use reports::Reports;
pub use reports::{Access, STORED_RESPONSES_MAX, StoredResponse};
pub use rollup::{Rollups, SLICES_MAX};
pub use rollup_scan::{Retention, RollupScan};
pub use row::{RowDetail, UsageRow};
pub use selection::{Selection, UnalignedBound};
pub(crate) use tenants::{ByTenant, TenantQuantities};
pub use unit_counts::{UNIT_COUNT_MAX, UNITS_MAX, UNITS_SINCE, UnitCounts};
pub use usage::*;

use crate::ids::{
    AccountName, ChangeId, FunctionName, Generation, Incarnation, InstanceId, NodeId, TenantId,
};
use crate::layout::Since;
use crate::maps::Map;
use crate::plans::Amount;
use crate::state::AccountScope;
use crate::units::{Day, Hour, Month, Timestamp};

/// Ended instances that are listed one by one. Their time stays in the rows when they are dropped from this list.
pub const INTERVALS_MAX: usize = 1_024;
/// Rows in one usage batch, which must fit a log record of 64 KiB.
pub const ROWS_PER_BATCH_MAX: usize = 48;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Adds a numbered batch of usage from one node. Each batch counts once: a node sends its batches in order, and
    /// those of an older incarnation before those of a newer one.
    RecordUsage {
        node: NodeId,
        incarnation: Incarnation,
        batch: u64,
        rows: Vec<UsageRow>,
    },
    /// From now on usage before `hours_from` is not kept by hour, and usage before `days_from` not by day. Existing
    /// rows are moved by later [`Command::RollUp`]s. Neither bound is ever lowered.
    SetRetention {
        hours_from: Day,
        days_from: Month,
    },
    /// Replaces the hours of these days, and the days of these months, by their sum. At most [`SLICES_MAX`] slices; a
    /// slice that is not due yet is left unchanged.
    RollUp {
        days: Vec<Slice<Day>>,
        months: Vec<Slice<Month>>,
    },
    /// Charges live instances for their time until `until`, the start of a month. At most [`CHARGED_MAX`].
    ChargeInstances {
        instances: Vec<InstanceId>,
        until: Timestamp,
    },
    /// Closes the statements of all months before `open`. Refused while an instance is not charged until then.
    CloseMonths {
        open: Month,
    },
    Export(export::Command),
    /// Adds an amount to the account's statement of the present month.
    Correct {
        account: AccountName,
        change: ChangeId,
        amount: Amount,
        reason: String,
    },
    /// The same for any month that is open, and for deleted accounts too.
    CorrectMonth {
        account: AccountName,
        scope: AccountScope,
        month: Month,
        change: ChangeId,
        amount: Amount,
        reason: String,
    },
    /// Adds prepaid credit, or takes it back. Each reference counts once.
    TopUp {
        account: AccountName,
        reference: String,
        amount: Amount,
    },
    /// Returns an account to paying by invoice.
    EndCredit {
        account: AccountName,
    },
}

/// One account's usage of one function in one period.
pub type Slice<P> = (AccountName, FunctionName, P);

/// An ended instance and the times that it is charged for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interval {
    pub instance: InstanceId,
    pub function: FunctionName,
    pub node: NodeId,
    pub memory_mb: u64,
    pub launched_at: Timestamp,
    pub ready_at: Option<Timestamp>,
    pub ended_at: Timestamp,
}

/// The key of an hourly row.
pub type RowKey = Slice<Hour>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger {
    #[serde(deserialize_with = "crate::maps::map")]
    usage: OrdMap<RowKey, Usage>,
    /// The time of ended instances, by the account that pays for it.
    #[serde(deserialize_with = "crate::maps::map")]
    instance_time: OrdMap<RowKey, InstanceTime>,
    /// In the order in which they ended.
    #[serde(deserialize_with = "crate::maps::map")]
    intervals: OrdMap<(Timestamp, Generation), Interval>,
    /// The last batch applied from each node.
    #[serde(deserialize_with = "crate::maps::map")]
    marks: OrdMap<NodeId, (Incarnation, u64)>,
    pub(crate) rollups: Rollups,
    pub(crate) billable: Billable,
    pub(crate) corrections: Corrections,
    pub(crate) export: Export,
    /// The parts of the rows and of the rollups that belong to tenants.
    #[serde(with = "Since::<19>")]
    tenants: Map<Slice<Month>, ByTenant<Sums>>,
    #[serde(with = "Since::<20>")]
    pub(crate) parts: parts::Parts,
    #[serde(with = "Since::<20>")]
    pub(crate) running: running::Running,
    #[serde(with = "Since::<20>")]
    pub(crate) reports: reports::ReportsByFunction,
}

impl Ledger {
    pub fn usage(&self) -> &OrdMap<RowKey, Usage> {
        &self.usage
    }

    pub fn instance_time(&self) -> &OrdMap<RowKey, InstanceTime> {
        &self.instance_time
    }

    /// The last ended instances, oldest first.
    pub fn intervals(&self) -> impl DoubleEndedIterator<Item = &Interval> {
        self.intervals.values()
    }

    /// The sums of older rows.
    pub fn rollups(&self) -> &Rollups {
        &self.rollups
    }

    /// What statements are computed from.
    pub fn billable(&self) -> &Billable {
        &self.billable
    }

    /// What is sent to a receiver outside of the cluster.
    pub fn export(&self) -> &Export {
        &self.export
    }

    /// Whether there are rows of an account.
    pub(crate) fn has_account(&self, account: &AccountName) -> bool {
        has_rows(&self.usage, account)
            || has_rows(&self.instance_time, account)
            || self.rollups.has_account(account)
    }

    /// The last batch that was applied from a node.
    pub fn mark(&self, node: NodeId) -> Option<(Incarnation, u64)> {
        self.marks.get(&node).copied()
    }

    /// Whether this batch is new. If it is, it counts as applied from now on.
    pub(crate) fn advance(&mut self, node: NodeId, incarnation: Incarnation, batch: u64) -> bool {
        let new = self.marks.get(&node).is_none_or(|mark| (incarnation, batch) > *mark);
        if new {
            self.marks.insert(node, (incarnation, batch));
        }
        new
    }

    /// Forgets the batch numbers of all other nodes.
    pub(crate) fn keep_batch_mark_of(&mut self, node: NodeId) {
        self.marks = self.marks.get(&node).map(|mark| OrdMap::unit(node, *mark)).unwrap_or_default();
    }

    /// Adds a row to its hour, or to its day or month if hours are not kept for that time.
    pub(crate) fn add_usage(&mut self, row: &UsageRow, now: Timestamp) {
        let key = (row.account.clone(), row.function.clone(), row.hour);
        let sums = Sums { usage: row.usage.clone(), ..Sums::default() };
        self.export.add(&key.0, &key.1, Period::Hour(row.hour), &sums);
        self.add_to_tenant(&key.0, &key.1, row.hour, row.tenant.as_ref(), &sums);
        match self.rollups.period_of(row.hour) {
            Period::Hour(_) => {
                self.parts.add(&key, row.time(now), &sums, now);
                self.usage.entry(key).or_default().add(&row.usage);
            }
            rolled_up => self.rollups.add(key.0, key.1, rolled_up, &sums),
        }
    }

    /// Like [`Ledger::add_usage`]. The hours of an instance that ran for long may be rolled up already. `span` is the part of the
    /// charge's hour that it is for.
    pub(crate) fn add_charge(
        &mut self,
        function: &FunctionName,
        tenant: Option<&TenantId>,
        charge: Charge,
        span: &Range<Timestamp>,
        now: Timestamp,
    ) {
        let Charge { account, hour, time } = charge;
        let sums = Sums { time, ..Sums::default() };
        self.export.add(&account, function, Period::Hour(hour), &sums);
        self.add_to_tenant(&account, function, hour, tenant, &sums);
        match self.rollups.period_of(hour) {
            Period::Hour(_) => {
                let key = (account, function.clone(), hour);
                self.parts.add_time(&key, span, &time, now);
                self.instance_time.entry(key).or_default().add(&time);
            }
            rolled_up => self.rollups.add(account, function.clone(), rolled_up, &sums),
        }
    }

    fn add_to_tenant(
        &mut self,
        account: &AccountName,
        function: &FunctionName,
        hour: Hour,
        tenant: Option<&TenantId>,
        sums: &Sums,
    ) {
        if let Some(tenant) = tenant {
            let tenants =
                self.tenants.entry((account.clone(), function.clone(), hour.day().month())).or_default();
            tenants.entry(tenant.clone()).or_default().add(sums);
        }
    }

    /// Removes the hourly rows of one slice and returns their sum.
    fn take_day(&mut self, slice: &Slice<Day>) -> Sums {
        let (account, function, day) = slice;
        let mut sums = Sums::default();
        for hour in day.first_hour().0..day.next().first_hour().0 {
            let key = (account.clone(), function.clone(), Hour(hour));
            self.parts.remove(&key);
            if let Some(usage) = self.usage.remove(&key) {
                sums.usage.add(&usage);
            }
            if let Some(time) = self.instance_time.remove(&key) {
                sums.time.add(&time);
            }
        }
        sums
    }

    /// Undoes [`close`](Self::close). What was charged stays.
    pub(crate) fn reopen(&mut self, ended_at: Timestamp, generation: Generation) {
        self.intervals.remove(&(ended_at, generation));
    }

    pub(crate) fn close(&mut self, generation: Generation, interval: Interval) {
        self.intervals.insert((interval.ended_at, generation), interval);
        if self.intervals.len() > INTERVALS_MAX
            && let Some(oldest) = self.intervals.get_min().map(|(key, _)| *key)
        {
            self.intervals.remove(&oldest);
        }
    }
}

fn has_rows<P: Ord + Clone + Default, V: Clone>(rows: &OrdMap<Slice<P>, V>, account: &AccountName) -> bool {
    let first = (account.clone(), FunctionName::before_all(), P::default());
    rows.range(first..).next().is_some_and(|((owner, ..), _)| owner == account)
}
