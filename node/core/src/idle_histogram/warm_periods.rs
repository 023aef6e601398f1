//! Computes from a histogram of idle times when it is worth keeping an instance.
//!
//! An unused instance costs its running time. A request without an instance causes a cold start, which is weighted
//! like [`COLD_START_COST`] of running time. The axis of idle times is divided into ranges, and for each one the
//! histogram says how many idle times reach it and how many end in it. Keeping an instance through a range costs
//! its length for each idle time that reaches it. Stopping it costs a cold start for each idle time that ends in the
//! range. Launching an instance again before a request costs [`LAUNCH_COST`]. The algorithm finds the sequence with
//! the lowest total cost.
//!
//! The paper keeps instances between a low and a high percentile of the idle times. Compared with that, this method
//! spends nothing on long, irregular idle times, and it keeps an instance both during a burst and shortly before the
//! next burst.
//!
//! With few idle times the histogram shows patterns that are only chance. So there is a second, plain rule: keep the
//! instance if the mean idle time is shorter than [`COLD_START_COST`], and otherwise stop it at once. The rule that
//! would have cost less recently is used. The cost of both is computed for each new idle time before it is added to
//! the histogram.

use super::histogram::{Bucket, Histogram};
use super::{Costs, IdleHistory};
use crate::units::Millis;

/// The running time of an unused instance that costs as much as a cold start.
pub const COLD_START_COST: Millis = Millis::from_secs(1500);
/// The cost of a launch before a request, in running time. It covers the start and the work of the engine.
pub const LAUNCH_COST: Millis = Millis::from_secs(60);
/// An instance is launched this long before a request is expected, because it needs time to start.
pub const LAUNCH_LEAD: Millis = Millis::from_secs(10);
/// With fewer idle times there is no prediction.
pub const SAMPLES_MIN: u32 = 4;
/// The plain rule keeps an instance for at least this long. After a longer idle time the function is probably not
/// used any more.
const PLAIN_MIN: Millis = Millis::from_secs(3600);
/// It keeps the instance for this many mean idle times, if that is longer.
const PLAIN_TIMES: u64 = 4;
/// Longer idle times count as this long in the mean, so that the nights do not hide how often a function is used
/// during the day.
const PLAIN_IDLE_MAX: Millis = Millis::from_secs(7200);
/// Future idle times will be similar to previous ones, but not equal. So the weight of each idle time is spread over
/// the neighbouring buckets, by distance, in 64ths. Half of it stays close, for periodic calls. The other half
/// reaches 14 to 28 % further in both directions, for calls by people.
const SPREAD: [u64; 10] = [16, 8, 2, 2, 2, 2, 2, 2, 2, 2];
const SPREAD_WHOLE: u64 = 64;

/// The ranges of idle time in which an instance should be running, in order and without their ends. A range that
/// begins at zero keeps the instance that has just served a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WarmPeriods {
    warm: Vec<(Millis, Millis)>,
}

/// The prediction for one idle time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Prediction {
    /// There are not enough idle times.
    #[default]
    Unknown,
    /// Existing instances should be kept.
    Keep,
    /// A request is expected soon: an instance should be running, and is launched if there is none.
    Expected,
    /// No request is expected soon: no instance is needed.
    NotExpected,
}

impl WarmPeriods {
    /// `None` if there are not enough idle times.
    pub fn of(history: &IdleHistory) -> Option<WarmPeriods> {
        let known = history.idle.samples() >= SAMPLES_MIN;
        known.then(|| {
            if history.costs.is_plain_better() {
                WarmPeriods::plain(&history.idle)
            } else {
                WarmPeriods::pattern(&history.idle)
            }
        })
    }

    fn plain(histogram: &Histogram) -> WarmPeriods {
        let weighted = histogram
            .weights()
            .iter()
            .map(|(bucket, weight)| bucket.start().0.min(PLAIN_IDLE_MAX.0) * u64::from(*weight));
        let mean_ms = weighted.sum::<u64>() / u64::from(histogram.total().max(1));
        let kept = Millis(PLAIN_MIN.0.max(mean_ms * PLAIN_TIMES));
        WarmPeriods {
            warm: if mean_ms < COLD_START_COST.0 { vec![(Millis::ZERO, kept)] } else { Vec::new() },
        }
    }

    fn pattern(histogram: &Histogram) -> WarmPeriods {
        let mut warm = Vec::new();
        let ranges = ranges(histogram);
        for (range, keep) in ranges.iter().zip(cheapest(&ranges)) {
            match warm.last_mut() {
                _ if !keep => {}
                Some((_, end)) if *end == range.start => *end = range.end,
                _ => warm.push((range.start, range.end)),
            }
        }
        for (start, _) in &mut warm {
            start.0 = start.0.saturating_sub(LAUNCH_LEAD.0);
        }
        WarmPeriods { warm }
    }

    /// The cost of an idle time under these ranges: the running time of the instance, and a cold start if there is no
    /// instance at the end.
    fn cost(&self, idle: Millis) -> u64 {
        let kept = self.warm.iter().map(|(start, end)| end.0.min(idle.0).saturating_sub(start.0));
        let missing = if self.prediction(idle) == Prediction::NotExpected { COLD_START_COST.0 } else { 0 };
        kept.sum::<u64>() + missing
    }

    pub fn prediction(&self, idle_for: Millis) -> Prediction {
        match self.warm.iter().find(|(start, end)| (*start..*end).contains(&idle_for)) {
            None => Prediction::NotExpected,
            Some((Millis(0), _)) => Prediction::Keep,
            Some(_) => Prediction::Expected,
        }
    }

    /// The ranges, in order.
    pub fn warm(&self) -> &[(Millis, Millis)] {
        &self.warm
    }
}

/// The results of both rules for the same idle times.
#[derive(Clone, Debug)]
pub struct Rules {
    plain: WarmPeriods,
    pattern: WarmPeriods,
}

impl Rules {
    /// `None` if there are not enough idle times.
    pub fn of(history: &IdleHistory) -> Option<Rules> {
        let known = history.idle.samples() >= SAMPLES_MIN;
        known.then(|| Rules {
            plain: WarmPeriods::plain(&history.idle),
            pattern: WarmPeriods::pattern(&history.idle),
        })
    }

    /// The costs of both rules after this idle time, which is not in the histogram yet.
    pub fn costs_after(&self, costs: Costs, idle: Bucket) -> Costs {
        let with = |cost: u64, rule: &WarmPeriods| cost - cost / DECAY + rule.cost(idle.start());
        Costs { plain: with(costs.plain, &self.plain), pattern: with(costs.pattern, &self.pattern) }
    }
}

impl Costs {
    fn is_plain_better(self) -> bool {
        self.plain < self.pattern
    }
}

impl IdleHistory {
    /// The costs of both rules after these idle times, which are not in the histogram yet.
    pub fn costs_after(&self, idle: &[Bucket]) -> Costs {
        let rules = if idle.is_empty() { None } else { Rules::of(self) };
        idle.iter().fold(self.costs, |costs, bucket| {
            rules.as_ref().map_or(costs, |rules| rules.costs_after(costs, *bucket))
        })
    }
}

/// Each new idle time reduces the weight of the previous costs by a twentieth.
const DECAY: u64 = 20;

/// A range of idle times.
#[derive(Clone, Copy, Debug)]
struct IdleRange {
    start: Millis,
    end: Millis,
    /// The weight of the idle times that end in this range, and of those that end in it or later.
    ending: u64,
    lasting: u64,
}

/// The buckets in which idle times end, and the gaps between them. Idle times beyond the last bucket end in no
/// range.
fn ranges(histogram: &Histogram) -> Vec<IdleRange> {
    let mut spread = [0_u64; Bucket::BEYOND.number() + SPREAD.len()];
    let mut lasting = 0;
    for (bucket, weight) in histogram.weights() {
        let weight = u64::from(*weight);
        lasting += weight * SPREAD_WHOLE;
        if *bucket == Bucket::BEYOND {
            continue;
        }
        for (distance, part) in (0..).zip(SPREAD) {
            spread[bucket.before(distance).number()] += weight * part;
            if distance > 0 {
                spread[bucket.after(distance).number()] += weight * part;
            }
        }
    }
    let mut all = Vec::new();
    let mut at = Millis::ZERO;
    for (bucket, ending) in (0..).map(|n| Bucket::FIRST.after(n)).zip(spread) {
        if ending == 0 {
            continue;
        }
        if bucket.start() > at {
            all.push(IdleRange { start: at, end: bucket.start(), ending: 0, lasting });
        }
        at = bucket.end();
        all.push(IdleRange { start: bucket.start(), end: at, ending, lasting });
        lasting -= ending;
    }
    all
}

/// For each range, whether an instance should be running, so that the total cost is lowest.
fn cheapest(ranges: &[IdleRange]) -> Vec<bool> {
    // `without` and `with`: the lowest cost up to the present range if no instance is running in it, or if one is.
    // `from`: for both cases, whether an instance was running in the previous range.
    let mut without = u64::MAX / 2;
    let mut with = 0;
    let mut from = Vec::new();
    for range in ranges {
        let length = range.end.0 - range.start.0;
        // An idle time that ends in the range lasts on average for half of it.
        let keeping = length * (2 * range.lasting - range.ending) / 2;
        let launching = without + LAUNCH_COST.0 * range.lasting;
        from.push((with < without, with <= launching));
        without = with.min(without) + COLD_START_COST.0 * range.ending;
        with = with.min(launching) + keeping;
    }
    let mut there = with < without;
    let mut keep: Vec<bool> = Vec::new();
    for (if_without, if_with) in from.iter().rev() {
        keep.push(there);
        there = if there { *if_with } else { *if_without };
    }
    keep.reverse();
    keep
}

#[cfg(test)]
#[path = "warm_periods_tests.rs"]
mod tests;
