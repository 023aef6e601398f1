//! The parts of hourly rows, for bounds that lie within an hour: minutes for the last hours, and after that half hours, at which
//! the days of India or Iran begin. They only break down what the hourly rows hold already.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::{InstanceTime, RowKey, Sums};
use crate::ids::{AccountName, FunctionName};
use crate::maps::Map;
use crate::units::{Hour, Millis, Timestamp};

pub const MINUTE: Millis = Millis::from_secs(60);
pub const HALF_HOUR: Millis = Millis::from_secs(30 * 60);
const HOUR: Millis = Millis::from_secs(60 * 60);
/// For how long usage is kept by minute.
pub const MINUTES_KEPT: Millis = Millis(3 * HOUR.0);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Parts {
    /// The first hour that has all of its parts.
    from: Option<Hour>,
    minutes: Map<(Timestamp, AccountName, FunctionName), Sums>,
    second_halves: Map<RowKey, Sums>,
}

impl Parts {
    pub(crate) fn begin(&mut self, from: Hour) {
        self.from = Some(from);
    }

    /// The shortest period by which the usage of a time is known, if it is known by hour at all.
    pub(super) fn step_at(&self, at: Timestamp, now: Timestamp) -> Millis {
        match self.from {
            Some(from) if at >= from.start() && now.since(at) <= MINUTES_KEPT => MINUTE,
            Some(from) if at >= from.start() => HALF_HOUR,
            _ => HOUR,
        }
    }

    /// Adds what was used at a time in the hour of `key`.
    pub(super) fn add(&mut self, key: &RowKey, at: Timestamp, sums: &Sums, now: Timestamp) {
        let (account, function, hour) = key;
        if sums.is_empty() || self.from.is_none_or(|from| *hour < from) {
            return;
        }
        if at >= hour.start() + HALF_HOUR {
            self.second_halves.entry(key.clone()).or_default().add(sums);
        }
        let minute = at.floor(MINUTE);
        if now.since(minute) <= MINUTES_KEPT {
            self.minutes.entry((minute, account.clone(), function.clone())).or_default().add(sums);
        }
        while let Some((oldest, _)) =
            self.minutes.get_min().filter(|(key, _)| now.since(key.0) > MINUTES_KEPT)
        {
            let oldest = oldest.clone();
            self.minutes.remove(&oldest);
        }
    }

    /// Adds time that has passed evenly during `span`, which lies in the hour of `key`.
    pub(super) fn add_time(
        &mut self,
        key: &RowKey,
        span: &Range<Timestamp>,
        time: &InstanceTime,
        now: Timestamp,
    ) {
        let step = if now.since(span.end) <= MINUTES_KEPT { MINUTE } else { HALF_HOUR };
        let mut at = span.start.floor(step);
        while at < span.end {
            let time = time.during(span, &(at..at + step));
            self.add(key, at, &Sums { time, ..Sums::default() }, now);
            at = at + step;
        }
    }

    /// The part of a row from a bound on that [`step_at`](Self::step_at) allows, or that lies in an empty period.
    pub(super) fn after(&self, key: &RowKey, bound: Timestamp) -> Sums {
        let (account, function, hour) = key;
        let half = hour.start() + HALF_HOUR;
        let (mut sums, end) = if bound <= half {
            (self.second_halves.get(key).cloned().unwrap_or_default(), half)
        } else {
            (Sums::default(), hour.next().start())
        };
        let mut minute = bound.ceil(MINUTE);
        while minute < end {
            self.minutes.get(&(minute, account.clone(), function.clone())).inspect(|part| sums.add(part));
            minute = minute + MINUTE;
        }
        sums
    }

    pub(super) fn remove(&mut self, key: &RowKey) {
        self.second_halves.remove(key);
    }
}

impl InstanceTime {
    /// The part within `range` of time that has passed evenly during `span`. The parts of adjacent ranges add up exactly.
    pub(crate) fn during(&self, span: &Range<Timestamp>, range: &Range<Timestamp>) -> InstanceTime {
        let mut part = self.until(span, range.end);
        part.subtract(&self.until(span, range.start));
        part
    }

    fn until(&self, span: &Range<Timestamp>, end: Timestamp) -> InstanceTime {
        let passed = u128::from(end.min(span.end).since(span.start).0);
        let length = u128::from(span.end.since(span.start).0.max(1));
        let part =
            |whole: u64| u64::try_from(u128::from(whole) * passed / length).expect("it is at most the whole");
        InstanceTime {
            millis: part(self.millis),
            memory_mb_ms: part(self.memory_mb_ms),
            // The start comes first.
            startup_millis: self.startup_millis.min(part(self.millis)),
            burst_startup_millis: part(self.burst_startup_millis),
            sleep_millis: part(self.sleep_millis),
            sleep_mb_ms: part(self.sleep_mb_ms),
        }
    }
}
