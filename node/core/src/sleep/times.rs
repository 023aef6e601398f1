//! Chooses after which idle time an instance sleeps, and after which it stops.
//!
//! Costs are in the time of an idle instance that is awake. A sleeper costs a twentieth of that, and each millisecond that a
//! request waits costs [`WAIT_COST`]. So the longer a function takes to start, the longer it is kept. Each time is the one that
//! would have cost least for the idle times in the histogram.

use crate::functions::{KEEP_ALIVE_UNKNOWN, KeepAlive};
use crate::idle_histogram::{COLD_START_COST, Histogram, IDLE_MAX, SAMPLES_MIN};
use crate::units::Millis;

/// The adaptive time until enough idle times are known.
pub const SLEEP_AFTER_UNKNOWN: Millis = Millis::from_secs(10);
/// The shortest adaptive time. The histogram knows nothing about pauses below a second.
const SLEEP_AFTER_MIN: Millis = Millis::from_secs(2);
/// A start-up of one second costs as much as a cold start does without sleep.
const WAIT_COST: u64 = COLD_START_COST.0 / 1000;
/// How long a request waits for a wake.
const WAKE: Millis = Millis(30);
/// This many sleepers cost as much as one instance that is awake.
const SLEEPERS_PER_INSTANCE: u64 = 20;
/// A shorter start-up counts as this, because a launch also needs the leader and the engine.
const STARTUP_MIN: Millis = Millis(100);

/// All count from the last request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Times {
    /// For the last instance that is awake. The histogram has only the pauses of the whole function.
    pub sleep_after: Millis,
    /// For the others.
    pub spare_sleep_after: Millis,
    pub stop_after: Millis,
}

impl Times {
    /// The times for a policy. `startup`: how long an instance took from its placement until it was ready.
    pub fn of(
        sleep_after: KeepAlive,
        keep_alive: KeepAlive,
        idle: Option<&Histogram>,
        startup: Millis,
    ) -> Times {
        let idle = idle.filter(|idle| idle.samples() >= SAMPLES_MIN);
        let (sleep_after, spare_sleep_after) = match sleep_after {
            KeepAlive::Fixed(span) => (span, span),
            KeepAlive::Adaptive => (idle.map_or(SLEEP_AFTER_UNKNOWN, time_to_sleep), SLEEP_AFTER_MIN),
        };
        let stop_after = match keep_alive {
            KeepAlive::Fixed(span) => span,
            KeepAlive::Adaptive => time_to_stop(idle, startup).max(sleep_after),
        };
        Times { sleep_after, spare_sleep_after, stop_after }
    }
}

fn time_to_sleep(idle: &Histogram) -> Millis {
    // Sleep saves all but the share of a sleeper.
    let wake_cost = WAKE.0 * WAIT_COST * SLEEPERS_PER_INSTANCE / (SLEEPERS_PER_INSTANCE - 1);
    cheapest(idle, [SLEEP_AFTER_MIN], SLEEP_AFTER_MIN, wake_cost)
}

fn time_to_stop(idle: Option<&Histogram>, startup: Millis) -> Millis {
    // The time asleep that costs as much as a cold start adds to a wake.
    let cold_cost = (startup.clamp(STARTUP_MIN, IDLE_MAX).0 - WAKE.0) * WAIT_COST * SLEEPERS_PER_INSTANCE;
    let break_even = Millis(cold_cost).min(IDLE_MAX);
    // Short pauses say nothing about the length of a long one, such as the night after a busy day.
    let idle = idle.filter(|idle| idle.weights().iter().any(|(bucket, _)| bucket.end() > KEEP_ALIVE_UNKNOWN));
    // A sleeper that is worth keeping beyond the default is kept until then: the next idle time may be longer than all before.
    idle.map_or(break_even, |idle| cheapest(idle, [KEEP_ALIVE_UNKNOWN, break_even], break_even, cold_cost))
}

/// The time for which waiting for a request costs least, if giving up costs as much as waiting for `penalty` milliseconds. It is
/// one of `candidates`, or a quarter more than an idle time and at least `least`.
fn cheapest<const N: usize>(
    idle: &Histogram,
    candidates: [Millis; N],
    least: Millis,
    penalty: u64,
) -> Millis {
    let cost = |limit: &Millis| -> u64 {
        let of = |span: Millis| if span <= *limit { span.0 } else { limit.0 + penalty };
        idle.weights().iter().map(|(bucket, weight)| of(bucket.end()) * u64::from(*weight)).sum()
    };
    let ends = idle.weights().iter().map(|(bucket, _)| Millis(bucket.end().0 * 5 / 4).min(IDLE_MAX));
    let all = candidates.into_iter().chain(ends.filter(|end| *end > least));
    all.min_by_key(|limit| (cost(limit), *limit)).unwrap_or(least)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::idle_histogram::Bucket;

    #[test]
    fn adaptive_times_follow_idle_times_and_the_start_up() {
        const DAY: u64 = 86_400;
        // Idle times in seconds, the start-up in milliseconds, and both times in seconds.
        for (idle_s, startup_ms, sleep_s, stop_s) in [
            // Too few idle times.
            (&[5, 5, 5][..], 1000, 10, 29_100),
            (&[], 15, 10, 2100),
            // It stays awake through short pauses, also if there are some long ones.
            (&[5, 5, 5, 5], 1000, 7, 29_100),
            (&[5, 5, 5, 3600], 1000, 7, 29_100),
            (&[1200, 1200, 1200, 1200], 1000, 2, 29_100),
            // Every two hours: a quick start is cheaper than the sleep.
            (&[7200, 7200, 7200, 7200], 15, 2, 600),
            (&[7200, 7200, 7200, 7200], 1000, 2, 29_100),
            (&[DAY, DAY, DAY, DAY], 1000, 2, 600),
            (&[DAY, DAY, DAY, DAY], 4000, 2, 119_100),
            (&[9 * DAY, 9 * DAY, 9 * DAY, 9 * DAY], 60_000, 2, 600),
        ] {
            let mut idle = Histogram::default();
            idle_s.iter().for_each(|secs| idle.add(Bucket::of(Millis::from_secs(*secs)).unwrap()));
            let times = Times::of(KeepAlive::Adaptive, KeepAlive::Adaptive, Some(&idle), Millis(startup_ms));
            let found = (times.sleep_after.0 / 1000, times.stop_after.0 / 1000);
            assert_eq!(found, (sleep_s, stop_s), "{idle_s:?}, {startup_ms} ms");
        }
    }

    #[test]
    fn fixed_times_are_kept() {
        let fixed = |millis| KeepAlive::Fixed(Millis(millis));
        let times = Times::of(fixed(7), fixed(3), None, Millis(1000));
        assert_eq!(
            times,
            Times { sleep_after: Millis(7), spare_sleep_after: Millis(7), stop_after: Millis(3) }
        );
    }
}
