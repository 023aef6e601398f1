//! The requests of one account that wait for one function on one node, and how long each may wait.
//!
//! A `queue.max_wait_ms` that the owner has set always applies. The default applies only once the backlog grows while a request
//! is overdue, because a burst, or a fixed number of callers, can all be served in the end. Nothing here estimates how long a request takes.

use crate::mutant;
use crate::units::Millis;

/// One waiting request. Points in time are by the node's monotonic clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct Wait {
    pub since: Millis,
    pub timeout: Millis,
    /// `queue.max_wait_ms`.
    pub max: Option<Millis>,
    /// When the oldest instance that is awake became ready.
    pub served_since: Option<Millis>,
    /// When the newest instance became ready. The present, while one starts.
    pub started_at: Millis,
}

/// Forgotten when its last request leaves.
#[derive(Clone, Debug, Default)]
pub struct Backlog {
    waiting: u32,
    peak: u32,
    grew_at: Millis,
    is_overloaded: bool,
}

impl Wait {
    pub fn limit(&self) -> Millis {
        self.max.unwrap_or(Millis(self.timeout.0 / 3))
    }

    /// When the request is overdue. `None` while no instance is awake.
    pub fn due(&self) -> Option<Millis> {
        // A start may never end, so the last third of the timeout is left for the instances that already serve.
        let after_start = (self.started_at + self.limit()).min(self.since + Millis(self.timeout.0 * 2 / 3));
        Some(after_start.max(self.since.max(self.served_since?) + self.limit()))
    }
}

impl Backlog {
    pub fn enter(&mut self, now: Millis) {
        self.waiting += 1;
        if self.waiting > self.peak {
            self.peak = self.waiting;
            self.grew_at = now;
        }
    }

    /// Returns whether it is empty.
    pub fn leave(&mut self) -> bool {
        self.waiting -= 1;
        self.waiting == 0
    }

    /// A request got no slot, here or on another node. A backlog that is full grows in this way.
    pub fn overflow(&mut self, now: Millis) {
        self.grew_at = now;
    }

    pub fn refuses(&mut self, wait: &Wait, now: Millis) -> bool {
        let Some(due) = wait.due().filter(|due| *due <= now && !mutant!("overload-admitted")) else {
            return false;
        };
        self.is_overloaded |= wait.max.is_some() || self.grew_at >= due;
        self.is_overloaded
    }

    pub fn is_overloaded(&self) -> bool {
        self.is_overloaded
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use proptest::prelude::*;

    use super::*;

    /// What happens in 100 ms.
    struct Tick {
        arrivals: u64,
        free_slots: usize,
    }

    fn one_slot(arrivals: u64) -> Tick {
        Tick { arrivals, free_slots: 1 }
    }

    #[derive(Debug, PartialEq, Eq)]
    struct Outcome {
        started: usize,
        refused: usize,
        /// The longest that a request has waited until it started or was refused.
        longest_wait_s: u64,
    }

    /// Runs 600 ticks, with requests whose timeout is 30 s.
    fn run(max_s: Option<u64>, ticks: impl Fn(u64) -> Tick) -> Outcome {
        let mut backlog = Backlog::default();
        let mut queue = VecDeque::new();
        let mut started = 0;
        let mut refused = 0;
        let mut longest = 0;
        let timeout = Millis(30_000);
        let max = max_s.map(Millis::from_secs);
        for tick in 0..600 {
            let now = Millis(tick * 100);
            let Tick { arrivals, mut free_slots } = ticks(tick);
            for _ in 0..arrivals {
                backlog.enter(now);
                queue.push_back(Wait {
                    since: now,
                    timeout,
                    max,
                    served_since: Some(Millis(0)),
                    ..Wait::default()
                });
            }
            while let Some(wait) = queue.front() {
                longest = longest.max((now.0 - wait.since.0) / 1000);
                if backlog.refuses(wait, now) {
                    refused += 1;
                } else if free_slots > 0 {
                    started += 1;
                    free_slots -= 1;
                } else {
                    break;
                }
                queue.pop_front();
                if backlog.leave() {
                    backlog = Backlog::default();
                }
            }
        }
        Outcome { started, refused, longest_wait_s: longest }
    }

    #[test]
    fn by_default_what_can_be_served_is_not_refused() {
        let burst = |tick| if tick < 25 { 10 } else { 0 };
        let only_burst = run(None, |tick| one_slot(burst(tick)));
        assert_eq!(only_burst, Outcome { started: 250, refused: 0, longest_wait_s: 22 });
        let beside_others = run(None, |tick| one_slot(burst(tick) + u64::from(tick % 10 == 0)));
        assert_eq!(beside_others, Outcome { started: 310, refused: 0, longest_wait_s: 22 });
        let gentle_peak = run(None, |tick| one_slot(if tick < 70 { 2 } else { 0 }));
        assert_eq!(gentle_peak, Outcome { started: 140, refused: 0, longest_wait_s: 7 });
        let fixed_callers = run(None, |tick| one_slot(if tick == 0 { 201 } else { 1 }));
        assert_eq!(fixed_callers, Outcome { started: 600, refused: 0, longest_wait_s: 20 });
        let stall = run(None, |tick| Tick { arrivals: 1, free_slots: if tick < 80 { 0 } else { 3 } });
        assert_eq!(stall, Outcome { started: 600, refused: 0, longest_wait_s: 8 });
    }

    #[test]
    fn a_limit_that_is_set_applies_to_a_burst_too() {
        let burst = run(Some(2), |tick| one_slot(if tick == 0 { 50 } else { 0 }));
        assert_eq!(burst, Outcome { started: 20, refused: 30, longest_wait_s: 2 });
    }

    #[test]
    fn a_start_is_allowed_for() {
        for (case, served_since, started_at, due) in [
            ("no start", Some(0), 0, Some(102)),
            ("no instance", None, 105, None),
            ("after a cold start", Some(125), 125, Some(127)),
            ("a further instance", Some(0), 105, Some(107)),
            ("a start that does not end", Some(0), 125, Some(120)),
        ] {
            let s = Millis::from_secs;
            let wait = Wait {
                since: s(100),
                timeout: s(30),
                max: Some(s(2)),
                served_since: served_since.map(s),
                started_at: s(started_at),
            };
            assert_eq!(wait.due(), due.map(s), "{case}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::with_cases(32) })]

        #[test]
        fn overload_keeps_the_slot_busy_and_ends_within_the_limit(factor in 2..20_u64, max_s in prop::option::of(1..10_u64)) {
            let Outcome { started, longest_wait_s: longest, .. } = run(max_s, |tick| one_slot(if tick < 400 { factor } else { 0 }));
            prop_assert!(started >= 400 && longest == max_s.unwrap_or(10), "{started} started, within {longest} s");
        }
    }
}
