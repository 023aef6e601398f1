//! The ledger. 36a0362 had no statements, so their input is computed from its usage.

use std::collections::BTreeMap;

use muster_core::ids::{AccountName, Generation, Incarnation, NodeId};
use muster_core::ledger::{Corrections, Export, InstanceTime, Interval, Key, Quantities, Size, Slice};
use muster_core::units::{Day, Hour, Month, Timestamp};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(super) struct Ledger {
    usage: BTreeMap<Slice<Hour>, Usage>,
    instance_time: BTreeMap<Slice<Hour>, InstanceTime>,
    intervals: BTreeMap<(Timestamp, Generation), Interval>,
    marks: BTreeMap<NodeId, (Incarnation, u64)>,
    #[serde(skip_deserializing)]
    pub(super) rollups: Rollups,
    #[serde(skip_deserializing)]
    billable: Billable,
    #[serde(skip_deserializing)]
    corrections: Corrections,
    #[serde(skip_deserializing)]
    export: Export,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Rollups {
    hours_from: Day,
    days_from: Month,
    days: BTreeMap<Slice<Day>, (Usage, InstanceTime)>,
    months: BTreeMap<Slice<Month>, (Usage, InstanceTime)>,
}

#[derive(Default, Serialize, Deserialize)]
struct Usage {
    invocations: u64,
    failures: u64,
    #[serde(skip_deserializing)]
    errors: u64,
    cold_starts: u64,
    busy_ms: u64,
    memory_mb_ms: u64,
    request_bytes: u64,
    response_bytes: u64,
}

#[derive(Default, Serialize)]
struct Billable {
    open: Month,
    rows: BTreeMap<Key, Quantities>,
    /// The bytes of each account's packages, and since when they are charged.
    stored: BTreeMap<AccountName, (u64, Timestamp)>,
}

/// The usage of one account and function in one month.
#[derive(Default)]
struct Monthly {
    invocations: u64,
    busy_ms: u64,
    busy_mb_ms: u64,
    time: InstanceTime,
}

impl Ledger {
    /// Puts all usage on the statements of its months. Packages are charged from `now` on.
    pub(super) fn fill_new_fields(&mut self, package_bytes: BTreeMap<AccountName, u64>, now: Timestamp) {
        for ((account, function, month), sums) in self.by_month() {
            // Rows do not name the memory of their instances, so its average is used.
            let memory_mb = sums.time.memory_mb_ms.checked_div(sums.time.millis);
            let memory_mb = memory_mb.or(sums.busy_mb_ms.checked_div(sums.busy_ms)).unwrap_or_default();
            let quantities = Quantities {
                invocations: sums.invocations,
                busy_mb_ms: sums.busy_mb_ms,
                instance_mb_ms: sums.time.memory_mb_ms,
                burst_mb_ms: sums.time.burst_startup_millis * memory_mb,
                ..Quantities::default()
            };
            let key = (account, month, month.start(), Some(function), Size::of(memory_mb));
            self.billable.rows.insert(key, quantities);
        }
        let stored = package_bytes.into_iter().filter(|(_, bytes)| *bytes > 0);
        self.billable.stored = stored.map(|(account, bytes)| (account, (bytes, now))).collect();
    }

    fn by_month(&self) -> BTreeMap<Slice<Month>, Monthly> {
        let mut months = BTreeMap::<_, Monthly>::new();
        let mut add = |slice, usage: &Usage, time: &InstanceTime| {
            let sums = months.entry(slice).or_default();
            sums.invocations += usage.invocations;
            sums.busy_ms += usage.busy_ms;
            sums.busy_mb_ms += usage.memory_mb_ms;
            sums.time.add(time);
        };
        for ((account, function, hour), usage) in &self.usage {
            add((account.clone(), function.clone(), hour.day().month()), usage, &InstanceTime::default());
        }
        for ((account, function, hour), time) in &self.instance_time {
            add((account.clone(), function.clone(), hour.day().month()), &Usage::default(), time);
        }
        for ((account, function, day), (usage, time)) in &self.rollups.days {
            add((account.clone(), function.clone(), day.month()), usage, time);
        }
        for (slice, (usage, time)) in &self.rollups.months {
            add(slice.clone(), usage, time);
        }
        months
    }
}
