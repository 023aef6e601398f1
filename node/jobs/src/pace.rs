//! How fast this node finishes the jobs of each function, which decides how many it asks for.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use muster_core::calls::AHEAD_MAX;
use muster_core::ids::FunctionName;
use tokio::time::Instant;

/// A job is quick if it takes less. Beside a longer one, a commit hardly matters.
pub(super) const QUICK: Duration = Duration::from_millis(50);
/// A node holds this many times what it has finished within [`QUICK`]. More than 1, so that the number can grow.
const GROWTH: usize = 2;
/// A function is busy if this many of its jobs have ended here within [`QUICK`].
const BUSY_MIN: usize = 4;
/// Beyond this many functions all are forgotten, and each is measured again by its next job.
const FUNCTIONS_MAX: usize = 4_096;

/// What an attempt says about its function.
#[derive(Clone, Copy, Debug)]
pub(super) enum Sample {
    /// An instance on this node has responded after this time.
    Served(Duration),
    /// The job was refused, got no response, or found no slot here.
    Unserved,
}

/// For each function with quick jobs, when the last ones ended.
#[derive(Debug, Default)]
pub(super) struct Pace(BTreeMap<FunctionName, VecDeque<Instant>>);

impl Pace {
    pub(super) fn record(&mut self, function: &FunctionName, sample: Sample, now: Instant) {
        match sample {
            Sample::Served(took) if took < QUICK => {
                if self.0.len() > FUNCTIONS_MAX {
                    self.0.clear();
                }
                let ends = self.0.entry(function.clone()).or_default();
                ends.truncate(
                    ends.partition_point(|end| now - *end < QUICK).min(AHEAD_MAX as usize / GROWTH - 1),
                );
                ends.push_front(now);
            }
            // One slow job among quick ones changes nothing.
            Sample::Served(_) if self.0.get(function).is_some_and(|ends| now - ends[0] < QUICK) => {}
            Sample::Served(_) | Sample::Unserved => drop(self.0.remove(function)),
        }
    }

    pub(super) fn is_busy(&self, function: &FunctionName) -> bool {
        self.0.get(function).is_some_and(|ends| ends.len() >= BUSY_MIN)
    }

    /// How many jobs of the function this node should hold. 0 unless they are quick.
    pub(super) fn ahead(&self, function: &FunctionName) -> u32 {
        self.0.get(function).map_or(0, |ends| u32::try_from(ends.len() * GROWTH).unwrap_or(AHEAD_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_holds_about_a_tenth_of_a_second_of_work() {
        let function = "f".parse().unwrap();
        let mut pace = Pace::default();
        let mut now = Instant::now();
        for (jobs, took_us, want) in
            [(1, 100, 2), (999, 100, 128), (99, 5_000, 20), (1, 60_000, 0), (9, 30_000, 4)]
        {
            let took = Duration::from_micros(took_us);
            for _ in 0..jobs {
                now += took;
                pace.record(&function, Sample::Served(took), now);
            }
            assert_eq!(pace.ahead(&function), want, "{jobs} of {took:?}");
        }
        pace.record(&function, Sample::Unserved, now);
        assert_eq!(pace.ahead(&function), 0);
    }
}
