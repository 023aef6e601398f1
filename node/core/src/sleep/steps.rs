//! Decides how many of a function's instances are awake, and which sleepers are cheapest to lose.
//!
//! The [`autoscaler`] decides how many instances exist, and counts sleepers among them. So it launches only when the sleepers
//! do not suffice.

use crate::autoscaler::{self, Demand, ScalingReason, Supply};
use crate::functions::{KEEP_ALIVE_MAX, KeepAlive, ScalingPolicy};
use crate::units::Millis;

/// What a launch costs besides the start-up.
const LAUNCH_OVERHEAD: Millis = Millis(100);
/// Added to the time asleep, so that a few seconds do not outweigh the start-up time.
const ASLEEP_BASE: Millis = Millis::from_secs(10);

/// Each has the most instances that it applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Stay,
    /// Utilization is above the target.
    Wake(u32),
    /// Instances that were idle for long enough.
    SleepIdle(u32),
    /// Utilization was low for a whole window.
    SleepSurplus(u32),
}

/// The instances that are awake.
#[derive(Clone, Copy, Debug)]
pub struct Awake {
    pub supply: Supply,
    /// How many were idle for long enough to sleep.
    pub idle: u32,
    /// How long [`autoscaler::is_calm`] has been true for this supply.
    pub calm_for: Millis,
}

/// Waiting requests are no reason to wake, because each host wakes its sleepers for them. A wake is quick, so only the
/// current load keeps idle instances awake, and not that of the whole window.
pub fn next(policy: &ScalingPolicy, sleep_after: Millis, demand: &Demand, awake: Awake) -> Step {
    let Awake { supply, idle, calm_for } = awake;
    let current = Demand { load: demand.current_load, ..*demand };
    let is_idle = demand.idle_for.is_some_and(|idle_for| idle_for >= sleep_after);
    let needed = if is_idle { 0 } else { autoscaler::needed(policy, &current, supply) };
    if needed > supply.running() && demand.is_active() {
        return Step::Wake(needed - supply.running());
    }
    if demand.waiting > 0 {
        return Step::Stay;
    }
    if idle > 0 && supply.ready > needed {
        return Step::SleepIdle(idle.min(supply.ready - needed));
    }
    // The minimum and the keep-alive are about instances that exist, awake or not. But those of the minimum stay awake while
    // there is a request for each: a server may be at its limit with free slots and idle CPU.
    let min = policy.min.min(u32::try_from(demand.load.milli_slots / 1000).unwrap_or(u32::MAX)).max(needed);
    let policy = ScalingPolicy { min, keep_alive: KeepAlive::Fixed(KEEP_ALIVE_MAX), ..policy.clone() };
    let decision = autoscaler::desired(&policy, demand, supply, calm_for);
    if decision.reason == ScalingReason::Utilization && decision.desired < supply.running() {
        Step::SleepSurplus(supply.running() - decision.desired)
    } else {
        Step::Stay
    }
}

/// What is lost for each MB that stopping a sleeper frees, in an arbitrary unit. A sleeper is worth its start-up time, and the
/// less the longer it has not been needed.
pub fn loss(startup: Millis, asleep_for: Millis, resident_mb: u64) -> u128 {
    let divisor = u128::from((asleep_for + ASLEEP_BASE).0) * u128::from(resident_mb.max(1));
    (u128::from((startup + LAUNCH_OVERHEAD).0) << 48) / divisor
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::window::Load;

    #[test]
    fn steps_by_demand() {
        use Step::{SleepIdle, SleepSurplus, Stay, Wake};
        // One slot an instance, a target of 0.7, a window of 60 s, sleep after 10 s, and a minimum of 2.
        let policy = ScalingPolicy { min: 2, ..ScalingPolicy::default() };
        for (busy, waiting, idle_for_s, ready, idle, calm_s, step) in [
            (0, 0, Some(9), 1, 0, 0, Stay),
            (0, 0, Some(10), 1, 1, 0, SleepIdle(1)),
            (0, 0, Some(99), 0, 0, 0, Stay),
            // The work before the idle time does not count.
            (2000, 0, Some(10), 3, 3, 0, SleepIdle(3)),
            // Idle instances of a busy function sleep, except for those that utilization needs.
            (500, 0, None, 3, 2, 0, SleepIdle(2)),
            (900, 0, None, 3, 2, 0, SleepIdle(1)),
            (900, 0, None, 2, 1, 0, Stay),
            (500, 1, None, 3, 2, 0, Stay),
            (2000, 0, None, 1, 0, 0, Wake(2)),
            (2000, 0, Some(0), 1, 0, 0, Wake(2)),
            (2000, 0, Some(2), 1, 0, 0, Stay),
            (0, 5, None, 0, 0, 0, Stay),
            // All instances get requests, but fewer would do.
            (100, 0, None, 3, 0, 59, Stay),
            (100, 0, None, 3, 0, 60, SleepSurplus(2)),
            (100, 0, None, 1, 0, 60, Stay),
        ] {
            let load = Load { milli_slots: busy, milli_cpu: 0 };
            let demand = Demand {
                load,
                current_load: load,
                waiting,
                idle_for: idle_for_s.map(Millis::from_secs),
                informed: true,
                ..Demand::default()
            };
            let supply = Supply { ready, serving: ready, launching: 0, idle_slots: ready, concurrency: 1 };
            let awake = Awake { supply, idle, calm_for: Millis::from_secs(calm_s) };
            assert_eq!(next(&policy, Millis::from_secs(10), &demand, awake), step, "{demand:?}, {awake:?}");
        }
    }

    #[test]
    fn the_current_load_decides_how_many_are_awake() {
        // Two instances with 32 slots are awake. Loads are slots and CPU.
        for (case, min, window, current, idle, step) in [
            ("a burst has ended", 0, (40_000, 0), (1_000, 0), 1, Step::SleepIdle(1)),
            ("saturated", 0, (8_000, 2_000), (8_000, 2_000), 0, Step::Wake(1)),
            ("just woken for CPU", 0, (8_000, 1_000), (8_000, 1_000), 1, Step::Stay),
            ("just woken for slots", 0, (8_000, 0), (30_000, 0), 0, Step::Stay),
            ("the minimum is in use", 2, (8_000, 0), (8_000, 0), 0, Step::Stay),
            ("one would do", 0, (8_000, 0), (8_000, 0), 0, Step::SleepSurplus(1)),
        ] {
            let [load, current_load] =
                [window, current].map(|(milli_slots, milli_cpu)| Load { milli_slots, milli_cpu });
            let demand = Demand { load, current_load, informed: true, ..Demand::default() };
            let supply = Supply { ready: 2, serving: 2, concurrency: 32, ..Supply::default() };
            let policy = ScalingPolicy { min, ..ScalingPolicy::default() };
            let awake = Awake { supply, idle, calm_for: policy.window };
            assert_eq!(next(&policy, Millis::from_secs(10), &demand, awake), step, "{case}");
        }
    }

    #[test]
    fn quick_old_and_large_sleepers_are_cheapest_to_lose() {
        let of = |(startup_ms, asleep_s, mb)| loss(Millis(startup_ms), Millis::from_secs(asleep_s), mb);
        for (cheaper, dearer) in [
            ((15, 60, 20), (1000, 60, 20)),
            ((1000, 3600, 20), (1000, 60, 20)),
            ((1000, 60, 200), (1000, 60, 20)),
            ((15, 1, 20), (4000, 5, 20)),
            ((0, 30 * 86_400, 1 << 20), (0, 30 * 86_400, 0)),
        ] {
            assert!(of(cheaper) < of(dearer), "{cheaper:?}, {dearer:?}");
        }
    }
}
