//! The counts of a ledger row.

use serde::{Deserialize, Serialize};

use super::UnitCounts;
use crate::ids::AccountName;
use crate::layout::Since;
use crate::units::Hour;

/// The invocations of one ledger row. All fields are sums.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    pub invocations: u64,
    /// Invocations that ended without a response from the function.
    pub failures: u64,
    /// Invocations that the function answered with a status from 500.
    pub errors: u64,
    pub cold_starts: u64,
    /// The time for which the invocations occupied a slot.
    pub busy_ms: u64,
    /// Busy time multiplied by the memory of the instance.
    pub memory_mb_ms: u64,
    pub request_bytes: u64,
    pub response_bytes: u64,
    /// What the function has reported.
    #[serde(with = "Since::<14>")]
    pub units: UnitCounts,
}

impl Usage {
    /// All fields but `units`.
    #[inline]
    pub fn counters(&self) -> [u64; 8] {
        let Usage { invocations, failures, errors, cold_starts, busy_ms, memory_mb_ms, .. } = *self;
        [
            invocations,
            failures,
            errors,
            cold_starts,
            busy_ms,
            memory_mb_ms,
            self.request_bytes,
            self.response_bytes,
        ]
    }

    /// In the order of [`counters`](Self::counters).
    pub fn counters_mut(&mut self) -> [&mut u64; 8] {
        let Usage {
            invocations,
            failures,
            errors,
            cold_starts,
            busy_ms,
            memory_mb_ms,
            request_bytes,
            response_bytes,
            ..
        } = self;
        [invocations, failures, errors, cold_starts, busy_ms, memory_mb_ms, request_bytes, response_bytes]
    }

    pub fn add(&mut self, other: &Usage) {
        self.counters_mut().into_iter().zip(other.counters()).for_each(|(own, more)| *own += more);
        self.units.add(&other.units);
    }

    pub(super) fn subtract(&mut self, part: &Usage) {
        self.counters_mut()
            .into_iter()
            .zip(part.counters())
            .for_each(|(own, less)| *own = own.saturating_sub(less));
        self.units = self.units.minus(&part.units);
    }
}

/// Time for which instances existed, charged to one account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceTime {
    /// From launch to end, including start-up but not sleep.
    pub millis: u64,
    /// `millis` multiplied by the memory of the instances.
    pub memory_mb_ms: u64,
    /// The part of `millis` before the instances were ready.
    pub startup_millis: u64,
    /// The start-up time of short-lived instances, charged to the accounts that caused them (the per-invocation
    /// model). Not part of `millis`.
    pub burst_startup_millis: u64,
    /// The time asleep.
    #[serde(with = "Since::<6>")]
    pub sleep_millis: u64,
    /// `sleep_millis` multiplied by the memory that the instances have when they are awake.
    #[serde(with = "Since::<6>")]
    pub sleep_mb_ms: u64,
}

impl InstanceTime {
    pub fn add(&mut self, other: &InstanceTime) {
        self.millis += other.millis;
        self.memory_mb_ms += other.memory_mb_ms;
        self.startup_millis += other.startup_millis;
        self.burst_startup_millis += other.burst_startup_millis;
        self.sleep_millis += other.sleep_millis;
        self.sleep_mb_ms += other.sleep_mb_ms;
    }

    pub(super) fn subtract(&mut self, part: &InstanceTime) {
        self.millis = self.millis.saturating_sub(part.millis);
        self.memory_mb_ms = self.memory_mb_ms.saturating_sub(part.memory_mb_ms);
        self.startup_millis = self.startup_millis.saturating_sub(part.startup_millis);
        self.burst_startup_millis = self.burst_startup_millis.saturating_sub(part.burst_startup_millis);
        self.sleep_millis = self.sleep_millis.saturating_sub(part.sleep_millis);
        self.sleep_mb_ms = self.sleep_mb_ms.saturating_sub(part.sleep_mb_ms);
    }
}

/// Usage and instance time together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sums {
    pub usage: Usage,
    pub time: InstanceTime,
}

impl Sums {
    pub fn add(&mut self, other: &Sums) {
        self.usage.add(&other.usage);
        self.time.add(&other.time);
    }

    pub fn is_empty(&self) -> bool {
        *self == Sums::default()
    }
}

/// The part of an instance's time in one hour that one account pays for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Charge {
    pub account: AccountName,
    pub hour: Hour,
    pub time: InstanceTime,
}
