//! Utilization in a sliding window, computed from the cumulative counters in the nodes' reports.
//!
//! Each function has one window. The work of an instance that has ended stays in the window until it is too old,
//! because the remaining instances have to do that work now. Without it, utilization would jump at each scale-down.

use std::collections::VecDeque;

use crate::observation::InstanceLoad;
use crate::units::Millis;

/// Buckets per window. They bound its memory, however often nodes report.
const BUCKETS: u64 = 60;
/// The minimum length of the recent part of a window. In a shorter part the result would depend on when reports
/// arrive.
const RECENT_MIN: Millis = Millis::from_secs(2);

/// The cumulative counters of an instance, or the difference between two readings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    pub busy_ms: u64,
    pub ready_ms: u64,
    pub completed: u64,
}

impl From<&InstanceLoad> for Counters {
    fn from(load: &InstanceLoad) -> Self {
        Counters { busy_ms: load.busy_ms, ready_ms: load.ready_ms, completed: load.completed }
    }
}

impl Counters {
    /// The difference to `previous`. If there is no previous reading, or the counters were reset by a restart of the
    /// node, they began at zero. Then they count in full if they began within `span`. Older counters do not count,
    /// because it is unknown when the work was done.
    pub fn since(self, previous: Option<Counters>, span: Millis) -> Counters {
        let forward = previous.filter(|p| {
            p.busy_ms <= self.busy_ms && p.ready_ms <= self.ready_ms && p.completed <= self.completed
        });
        match forward {
            Some(p) => Counters {
                busy_ms: self.busy_ms - p.busy_ms,
                ready_ms: self.ready_ms - p.ready_ms,
                completed: self.completed - p.completed,
            },
            None if self.ready_ms <= span.0 => self,
            None => Counters::default(),
        }
    }
}

/// Averages over some time, of all instances of a function together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// Busy slots, in thousandths.
    pub milli_slots: u64,
    /// In thousandths of the CPU that one instance can get.
    pub milli_cpu: u64,
}

/// The recent load of one function. Times are on the leader's monotonic clock.
#[derive(Clone, Debug)]
pub struct Window {
    span: Millis,
    /// Oldest first, at most [`BUCKETS`] + 1. There is no bucket for a time without ready instances.
    buckets: VecDeque<Bucket>,
    /// The busy time since a request last finished.
    unfinished_ms: u64,
}

#[derive(Clone, Debug)]
struct Bucket {
    /// Its start time divided by the length of a bucket.
    index: u64,
    busy_ms: u64,
    /// Ready time multiplied by the CPU utilization in thousandths.
    cpu_us: u64,
    /// Ready time multiplied by the concurrency.
    ready_slot_ms: u64,
    completed: u64,
    /// The part of the bucket in which an instance was ready.
    from: u64,
    to: u64,
}

#[derive(Default)]
struct Totals {
    cpu_us: u64,
    busy_ms: u64,
    ready_slot_ms: u64,
    completed: u64,
    covered_ms: u64,
}

impl Window {
    pub fn new(span: Millis) -> Self {
        Window { span, buckets: VecDeque::new(), unfinished_ms: 0 }
    }

    pub fn span(&self) -> Millis {
        self.span
    }

    /// Adds the work of one instance, spread evenly over the `delta.ready_ms` before `at`. The busy time is limited
    /// to that of all its slots.
    pub fn add(&mut self, at: Millis, delta: Counters, concurrency: u32, cpu_permille: u32) {
        let slots = u64::from(concurrency.max(1));
        let busy_ms = delta.busy_ms.min(delta.ready_ms.saturating_mul(slots));
        self.unfinished_ms = if delta.completed > 0 { 0 } else { self.unfinished_ms.saturating_add(busy_ms) };
        let start = at.0.saturating_sub(delta.ready_ms);
        let mut from = start.max(at.0.saturating_sub(self.span.0));
        while from < at.0 {
            let to = at.0.min((from / self.bucket_ms() + 1) * self.bucket_ms());
            let busy_until = |moment: u64| share(busy_ms, moment - start, at.0 - start);
            let bucket = self.bucket(from, to);
            bucket.busy_ms += busy_until(to) - busy_until(from);
            bucket.cpu_us += (to - from) * u64::from(cpu_permille.min(1000));
            bucket.ready_slot_ms += (to - from) * slots;
            if to == at.0 {
                bucket.completed += delta.completed;
            }
            from = to;
        }
        self.drop_before(at);
    }

    /// The busy part of all slots within the window, in thousandths, at most 1000.
    pub fn utilization_permille(&self, at: Millis) -> u32 {
        let totals = self.totals(at, self.span);
        let ratio = totals.busy_ms * 1000 / totals.ready_slot_ms.max(1);
        u32::try_from(ratio.min(1000)).expect("at most 1000")
    }

    /// The larger of the averages over the whole window and over its recent part, so a rise takes effect soon and a fall
    /// late. For slots that part is a tenth. For CPU it is [`RECENT_MIN`], because no queue shows that CPU is short.
    pub fn load(&self, at: Millis) -> Load {
        let tenth = Millis(self.span.0 / 10).max(RECENT_MIN).min(self.span);
        let whole = self.average(at, self.span, tenth);
        Load {
            milli_slots: whole.milli_slots.max(self.average(at, tenth, tenth).milli_slots),
            milli_cpu: whole.milli_cpu.max(self.current_load(at).milli_cpu),
        }
    }

    /// The average over the last [`RECENT_MIN`].
    pub fn current_load(&self, at: Millis) -> Load {
        let span = RECENT_MIN.min(self.span);
        self.average(at, span, span)
    }

    /// The mean time for which a request occupied a slot, within the window or lately, whichever is longer. `None` if no
    /// request has finished within the window.
    pub fn mean_duration(&self, at: Millis) -> Option<Millis> {
        let mean = |span: Millis| {
            let totals = self.totals(at, span);
            totals.busy_ms.checked_div(totals.completed).map(|mean| Millis(mean.max(1)))
        };
        mean(self.span).max(mean(RECENT_MIN.min(self.span)))
    }

    /// A lower bound for the mean age of the requests in flight.
    pub fn running_for(&self, in_flight: u32) -> Millis {
        Millis(self.unfinished_ms.checked_div(u64::from(in_flight)).unwrap_or(0))
    }

    /// If instances were ready for less than `at_least`, the average is still taken over that time, because one busy
    /// moment says little.
    fn average(&self, at: Millis, span: Millis, at_least: Millis) -> Load {
        let totals = self.totals(at, span);
        let covered_ms = totals.covered_ms.max(at_least.0);
        Load { milli_slots: totals.busy_ms * 1000 / covered_ms, milli_cpu: totals.cpu_us / covered_ms }
    }

    fn bucket_ms(&self) -> u64 {
        self.span.0.div_ceil(BUCKETS).max(1)
    }

    /// The bucket that contains the time from `from` to `to`, extended to cover it.
    fn bucket(&mut self, from: u64, to: u64) -> &mut Bucket {
        let index = from / self.bucket_ms();
        let place = match self.buckets.binary_search_by_key(&index, |b| b.index) {
            Ok(place) => place,
            Err(place) => {
                let new = Bucket { index, busy_ms: 0, cpu_us: 0, ready_slot_ms: 0, completed: 0, from, to };
                self.buckets.insert(place, new);
                place
            }
        };
        let bucket = &mut self.buckets[place];
        bucket.from = bucket.from.min(from);
        bucket.to = bucket.to.max(to);
        bucket
    }

    fn drop_before(&mut self, at: Millis) {
        let first = at.0.saturating_sub(self.span.0) / self.bucket_ms();
        while self.buckets.front().is_some_and(|b| b.index < first) {
            self.buckets.pop_front();
        }
    }

    fn totals(&self, at: Millis, span: Millis) -> Totals {
        let first = at.0.saturating_sub(span.0) / self.bucket_ms();
        let mut totals = Totals::default();
        for bucket in self.buckets.iter().filter(|b| b.index >= first) {
            totals.busy_ms += bucket.busy_ms;
            totals.ready_slot_ms += bucket.ready_slot_ms;
            totals.cpu_us += bucket.cpu_us;
            totals.completed += bucket.completed;
            totals.covered_ms += bucket.to - bucket.from;
        }
        totals
    }
}

/// `total` × `part` / `whole`, rounded down.
fn share(total: u64, part: u64, whole: u64) -> u64 {
    u64::try_from(u128::from(total) * u128::from(part) / u128::from(whole)).expect("at most the total")
}

#[cfg(test)]
#[path = "window_tests.rs"]
mod tests;
