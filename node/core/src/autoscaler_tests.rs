use super::ScalingReason::*;
use super::*;

const MINUTE: Millis = Millis::from_secs(60);

fn policy() -> ScalingPolicy {
    ScalingPolicy {
        min: 0,
        max: 100,
        step: None,
        target_permille: 700,
        window: MINUTE,
        keep_alive: KeepAlive::Fixed(Millis::from_secs(300)),
        sleep_after: None,
    }
}

/// A number of ready instances at a utilization, without other demand.
fn steady(utilization_pct: u64, ready: u32, concurrency: u32) -> (Demand, Supply) {
    let slots = u64::from(ready) * u64::from(concurrency);
    let load = Load { milli_slots: slots * utilization_pct * 10, milli_cpu: 0 };
    let demand = Demand { load, informed: true, ..Demand::default() };
    (demand, Supply { ready, serving: ready, concurrency, ..Supply::default() })
}

#[test]
fn desired_by_demand() {
    // two slots an instance, 0..=100 instances, 60 s window
    for (utilization_pct, waiting, ready, launching, calm_s, want, reason) in [
        (0, 0, 0, 0, 0, 0, Steady),
        (0, 1, 0, 0, 0, 1, Queued),
        (0, 2, 0, 0, 0, 1, Queued),
        (0, 5, 0, 0, 0, 3, Queued),
        (0, 5, 0, 2, 0, 3, Queued),
        (0, 5, 0, 3, 0, 3, Steady),
        (0, 99, 0, 0, 0, 10, Queued),
        (0, 99, 0, 10, 0, 10, Queued),
        (70, 0, 3, 0, 0, 3, Steady),
        (71, 0, 3, 0, 0, 4, Utilization),
        (95, 0, 3, 0, 0, 5, Utilization),
        (95, 0, 3, 1, 0, 5, Utilization),
        (95, 0, 3, 2, 0, 5, Steady),
        (95, 9, 3, 0, 0, 8, Queued),
        (95, 99, 3, 0, 0, 13, Queued),
        (95, 99, 30, 0, 0, 60, Queued),
        (10, 0, 3, 0, 59, 3, CoolingDown),
        (10, 0, 3, 0, 60, 1, Utilization),
        (10, 1, 3, 1, 60, 4, CoolingDown),
        (0, 0, 3, 0, 60, 1, Utilization),
        (0, 0, 1, 0, 60, 1, Steady),
    ] {
        let (mut demand, mut supply) = steady(utilization_pct, ready, 2);
        demand.waiting = waiting;
        supply.launching = launching;
        let case = format!("{utilization_pct} %, {waiting} waiting, {ready} + {launching}, calm {calm_s} s");
        let got = desired(&policy(), &demand, supply, Millis::from_secs(calm_s));
        assert_eq!(got, Decision { desired: want, reason }, "{case}");
    }
}

#[test]
fn desired_within_minimum_and_maximum() {
    for (utilization_pct, waiting, ready, min, max, want, reason) in [
        (0, 0, 0, 2, 5, 2, Minimum),
        (0, 0, 2, 2, 5, 2, Steady),
        (0, 0, 4, 2, 5, 2, Utilization),
        (0, 0, 0, 25, 50, 10, Minimum),
        (0, 9, 0, 2, 5, 5, Queued),
        (0, 1, 0, 2, 5, 2, Minimum),
        (95, 0, 4, 0, 5, 5, Utilization),
        (95, 0, 5, 0, 5, 5, AtMaximum),
        (50, 9, 5, 0, 5, 5, AtMaximum),
        (95, 9, 8, 0, 5, 5, AboveMaximum),
        (0, 0, 8, 0, 5, 5, AboveMaximum),
    ] {
        let (mut demand, supply) = steady(utilization_pct, ready, 1);
        demand.waiting = waiting;
        let policy = ScalingPolicy { min, max, ..policy() };
        let got = desired(&policy, &demand, supply, MINUTE);
        let case = format!("{utilization_pct} %, {waiting} waiting, {ready} of {min}..={max}");
        assert_eq!(got, Decision { desired: want, reason }, "{case}");
    }
}

#[test]
fn launches_for_waiting_requests_by_duration() {
    // A start-up takes 1 s.
    for (waiting, oldest_ms, duration_ms, ready, idle, concurrency, want) in [
        (20, 0, None, 0, 0, 1, 20),
        (20, 0, None, 2, 0, 1, 20),
        (20, 0, None, 0, 0, 8, 3),
        (20, 0, Some(10), 0, 0, 1, 1),
        (20, 0, Some(750), 0, 0, 1, 12),
        (20, 0, Some(750), 0, 0, 4, 3),
        (20, 0, Some(60_000), 0, 0, 1, 20),
        (20, 0, Some(1), 1, 0, 1, 0),
        (31, 0, Some(1), 1, 0, 1, 1),
        (500, 0, Some(1), 1, 0, 32, 0),
        (1, 0, Some(300), 2, 0, 1, 1),
        (1, 0, Some(300), 2, 0, 8, 0),
        (20, 0, Some(300), 2, 0, 1, 19),
        (20, 0, None, 5, 20, 1, 0),
        (20, 5000, Some(9000), 5, 20, 1, 0),
        (20, 0, None, 5, 18, 1, 2),
        (0, 0, None, 5, 0, 1, 0),
    ] {
        let demand = Demand {
            waiting,
            oldest_wait: Millis(oldest_ms),
            duration: duration_ms.map(Millis),
            startup: Millis(1000),
            is_cold: ready == 0,
            ..Demand::default()
        };
        let supply = Supply { ready, serving: ready, launching: 0, idle_slots: idle, concurrency };
        assert_eq!(queue::launches(&demand, supply), want, "{demand:?} {supply:?}");
        assert_eq!(queue::launches(&Demand { dequeued: waiting, ..demand }, supply), 0);
    }
}

#[test]
fn a_queue_that_is_gone_within_a_long_startup_launches_at_most_two() {
    for (startup_ms, duration_ms) in [(6_000, 10), (10_000, 100), (10_000, 900), (60_000, 5_000)] {
        for waiting in 1..startup_ms / duration_ms {
            let duration = Some(Millis(duration_ms.into()));
            let startup = Millis(startup_ms.into());
            let demand = Demand { waiting, duration, startup, ..Demand::default() };
            assert!(queue::launches(&demand, steady(0, 1, 1).1) <= 2, "{demand:?}");
        }
    }
}

#[test]
fn a_queue_that_stands_for_the_tolerated_wait_gets_all_its_instances() {
    // Seven requests wait behind one.
    for (startup_ms, oldest_ms, duration_ms, want) in [
        (3_000, 500, Some(500), 7),
        (3_000, 500, None, 7),
        (10_000, 4_000, Some(4_000), 7),
        (10_000, 1_000, Some(1_000), 1),
        // This queue is old, but it moves.
        (10_000, 4_000, Some(100), 1),
    ] {
        let demand = Demand {
            waiting: 7,
            oldest_wait: Millis(oldest_ms),
            duration: duration_ms.map(Millis),
            startup: Millis(startup_ms),
            ..Demand::default()
        };
        assert_eq!(queue::launches(&demand, steady(0, 1, 1).1), want, "{demand:?}");
    }
}

#[test]
fn only_a_queue_that_grows_or_returns_counts_as_growing() {
    // The waiting requests in each second.
    for (case, queue, is_cold, growing_s) in [
        ("one burst", &[9, 7, 8, 4, 0][..], false, 0),
        ("it grows", &[3, 6, 9, 4], false, 2),
        ("it returns", &[9, 0, 0, 5], false, 3),
        ("after a whole window", &[9, 0, 0, 0, 0, 5], false, 0),
        ("after a single waiting request", &[1, 0, 9], false, 0),
        ("during a cold start", &[3, 6, 9], true, 0),
    ] {
        let mut growth = queue::Growth::default();
        let supply = steady(0, 1, 1).1;
        let observe = |(second, waiting): (u64, &u32)| {
            let demand = Demand { waiting: *waiting, is_cold, ..Demand::default() };
            growth.observe(&demand, supply, Millis::from_secs(5), Millis::from_secs(second))
        };
        assert_eq!(
            (0..).zip(queue).map(observe).fold(Millis::ZERO, |_, last| last).0,
            growing_s * 1000,
            "{case}"
        );
    }
}

#[test]
fn launches_are_the_fewest_that_keep_the_wait_within_20_ms() {
    for (ready, concurrency) in [(1, 1), (7, 1), (1, 8), (3, 32)] {
        for duration_ms in [1, 7, 20, 300, 60_000] {
            for waiting in 1..200 {
                let demand = Demand { waiting, duration: Some(Millis(duration_ms)), ..Demand::default() };
                let suffices = |launches: &u32| {
                    let left = u64::from(waiting.saturating_sub(launches * concurrency));
                    left * duration_ms <= 20 * u64::from((ready + launches) * concurrency)
                };
                let launches = queue::launches(&demand, steady(0, ready, concurrency).1);
                assert_eq!(Some(launches), (0..=waiting).find(suffices), "{demand:?}");
            }
        }
    }
}

#[test]
fn instances_for_the_scarcest_resource() {
    for (case, concurrency, milli_slots, milli_cpu, in_flight, duration_ms, is_uncontended, want) in [
        ("slots", 32, 30_000, 100, 30, 50, true, 2),
        ("CPU", 32, 4_000, 1_000, 4, 50, true, 2),
        ("neither", 32, 4_000, 700, 4, 50, true, 1),
        ("one sequential client", 1, 990, 500, 1, 50, true, 1),
        ("two clients that share a slot", 1, 1_000, 500, 1, 1, false, 2),
        ("one long request", 1, 1_000, 1_000, 1, 9_000, false, 1),
        ("three long requests", 1, 3_000, 0, 3, 9_000, false, 3),
        ("three short requests at a time", 1, 3_000, 0, 3, 50, true, 5),
        ("many streams", 32, 30_000, 0, 30, 9_000, true, 2),
    ] {
        let load = Load { milli_slots, milli_cpu };
        let duration = Some(Millis(duration_ms));
        let demand = Demand { load, in_flight, duration, is_uncontended, ..Demand::default() };
        let (_, supply) = steady(0, 1, concurrency);
        assert_eq!(desired(&policy(), &demand, supply, Millis::ZERO).desired, want, "{case}");
        let ended = Demand { in_flight: 0, idle_for: Some(Millis(1000)), ..demand };
        assert_eq!(desired(&policy(), &ended, supply, Millis::ZERO).desired, 1, "{case}");
    }
}

#[test]
fn reasons_have_the_figures() {
    let (demand, supply) = steady(75, 1, 4);
    let queued = Demand { waiting: 3, oldest_wait: Millis(7), startup: Millis(90), ..demand };
    let saturated = Demand { load: Load { milli_cpu: 980, ..demand.load }, ..demand };
    for (reason, demand, figures) in [
        (
            Queued,
            queued,
            "3 for up to 7 ms, with 0 of 4 slots free; estimated slot time per request unknown, start-up 90 ms",
        ),
        (Utilization, demand, "3.00 slots are busy, an instance has 4, and the target is 0.70"),
        (Utilization, saturated, "the CPU or the workers of 0.98 instances are busy, and the target is 0.70"),
    ] {
        assert_eq!(reason.explain(&policy(), &demand, supply), format!("{reason}: {figures}"));
    }
}

#[test]
fn down_to_the_minimum_only_when_idle() {
    // (in flight, idle for, informed, min, keep-alive in seconds) → of 3 ready
    for (in_flight, idle_s, informed, min, keep_alive_s, want, reason) in [
        (0, 299, true, 0, 300, 3, CoolingDown),
        (0, 300, true, 0, 300, 0, Idle),
        (0, 300, true, 2, 300, 2, Idle),
        (0, 300, false, 0, 300, 3, Uninformed),
        (1, 300, true, 0, 300, 3, CoolingDown),
        (0, 0, true, 0, 0, 0, Idle),
        (0, 0, false, 0, 0, 3, Uninformed),
        (1, 0, true, 0, 0, 3, CoolingDown),
        (3, 0, true, 0, 0, 3, Steady),
    ] {
        // There was no calm period, and the window contains a little work.
        let (mut demand, supply) = steady(10, 3, 1);
        demand.idle_for = (in_flight == 0).then_some(Millis::from_secs(idle_s));
        demand.in_flight = in_flight;
        demand.informed = informed;
        let policy =
            ScalingPolicy { min, keep_alive: KeepAlive::Fixed(Millis::from_secs(keep_alive_s)), ..policy() };
        let got = desired(&policy, &demand, supply, Millis::ZERO);
        let case = format!("{in_flight} in flight, idle {idle_s} s of {keep_alive_s}, informed: {informed}");
        assert_eq!(got, Decision { desired: want, reason }, "{case}");
    }
}

#[test]
fn the_last_instance_by_prediction() {
    // (prediction, idle for, in flight, informed, ready, launching, min) under an adaptive keep-alive
    for (prediction, idle_s, in_flight, informed, ready, launching, min, want, reason) in [
        (Prediction::Unknown, 599, 0, true, 1, 0, 0, 1, Steady),
        (Prediction::Unknown, 600, 0, true, 1, 0, 0, 0, Idle),
        (Prediction::Keep, 9000, 0, true, 1, 0, 0, 1, Steady),
        (Prediction::Keep, 9, 0, true, 0, 0, 0, 0, Steady),
        (Prediction::NotExpected, 9, 0, true, 1, 0, 0, 0, NotExpected),
        (Prediction::NotExpected, 9, 0, true, 3, 0, 0, 0, NotExpected),
        (Prediction::NotExpected, 9, 0, true, 3, 0, 2, 2, NotExpected),
        (Prediction::NotExpected, 9, 0, false, 1, 0, 0, 1, Uninformed),
        (Prediction::NotExpected, 9, 1, true, 1, 0, 0, 1, Steady),
        (Prediction::NotExpected, 9, 0, true, 0, 0, 0, 0, Steady),
        (Prediction::Expected, 9, 0, true, 0, 0, 0, 1, Expected),
        (Prediction::Expected, 9, 0, false, 0, 0, 0, 1, Expected),
        (Prediction::Expected, 9, 0, true, 0, 1, 0, 1, Steady),
        (Prediction::Expected, 9, 0, true, 1, 0, 0, 1, Steady),
        (Prediction::Expected, 9, 0, true, 0, 0, 2, 2, Minimum),
        (Prediction::Expected, 9, 1, true, 0, 0, 0, 0, Steady),
    ] {
        let (mut demand, mut supply) = steady(0, ready, 1);
        demand.idle_for = (in_flight == 0).then_some(Millis::from_secs(idle_s));
        demand.prediction = prediction;
        demand.in_flight = in_flight;
        demand.informed = informed;
        supply.launching = launching;
        let policy = ScalingPolicy { min, keep_alive: KeepAlive::Adaptive, ..policy() };
        let got = desired(&policy, &demand, supply, Millis::ZERO);
        assert_eq!(
            got,
            Decision { desired: want, reason },
            "{prediction:?} {idle_s} s, {ready} + {launching}"
        );
    }
}

/// A new leader has no reports of the last minute, and must not take that for low demand.
#[test]
fn no_scale_down_before_a_whole_window_of_reports() {
    let (mut demand, supply) = steady(10, 4, 1);
    demand.informed = false;
    assert_eq!(desired(&policy(), &demand, supply, MINUTE), Decision { desired: 4, reason: Uninformed });
    let (mut demand, supply) = steady(95, 4, 1);
    demand.informed = false;
    assert_eq!(desired(&policy(), &demand, supply, MINUTE), Decision { desired: 6, reason: Utilization });
}

/// Known defects of autoscalers that a single decision could have. See `planner/tests/known_defects.rs`.
mod known_defects {
    use super::*;

    /// Two instances at 0.65 must not become one at 1.3, which would become two again.
    #[test]
    fn no_flapping_at_small_counts() {
        for (ready, utilization_pct, want) in [(2, 65, 2), (2, 32, 2), (2, 31, 1), (3, 42, 2), (3, 43, 3)] {
            let (demand, supply) = steady(utilization_pct, ready, 1);
            let got = desired(&policy(), &demand, supply, MINUTE);
            assert_eq!(got.desired, want, "{ready} at {utilization_pct} %");
        }
    }

    /// After a scale-down the remaining instances are not busier than the target, so the next decision does not undo
    /// it.
    #[test]
    fn after_each_scale_down_utilization_is_at_most_the_target() {
        for ready in 1..40 {
            for utilization_pct in 0..=100 {
                for concurrency in [1, 3] {
                    let (demand, supply) = steady(utilization_pct, ready, concurrency);
                    let down = desired(&policy(), &demand, supply, MINUTE).desired;
                    if down < ready {
                        let slots = u64::from(down) * u64::from(concurrency);
                        let predicted = demand.load.milli_slots / slots;
                        assert!(
                            predicted <= 700,
                            "{ready} at {utilization_pct} % became {down} at {predicted}"
                        );
                        let again = Supply { ready: down, ..supply };
                        assert_eq!(desired(&policy(), &demand, again, Millis::ZERO).desired, down);
                    }
                }
            }
        }
    }

    /// N waiting requests must not launch N containers, nor more with each plan while those are starting.
    #[test]
    fn cold_requests_do_not_launch_a_container_each() {
        let demand = Demand { waiting: 50, ..Demand::default() };
        let mut supply = Supply { concurrency: 1, ..Supply::default() };
        for _plan in 0..20 {
            supply.launching = desired(&policy(), &demand, supply, Millis::ZERO).desired;
        }
        assert_eq!(supply.launching, STEP_MIN);
        let short = Demand { duration: Some(Millis(10)), is_cold: true, startup: Millis(1000), ..demand };
        let none = Supply { launching: 0, ..supply };
        assert_eq!(
            desired(&policy(), &short, none, Millis::ZERO).desired,
            1,
            "50 × 10 ms is half a start-up"
        );
        let wide = Supply { concurrency: 50, ..none };
        assert_eq!(desired(&policy(), &demand, wide, Millis::ZERO).desired, 1, "50 slots take 50 requests");
    }

    /// The maximum must be enforced.
    #[test]
    fn never_more_than_the_maximum() {
        let policy = ScalingPolicy { max: 4, ..policy() };
        for ready in 0..10 {
            for launching in 0..10 {
                let (mut demand, supply) = steady(100, ready, 1);
                demand.waiting = 1000;
                let supply = Supply { launching, ..supply };
                assert!(desired(&policy, &demand, supply, Millis::ZERO).desired <= 4);
            }
        }
    }

    /// An idle function must scale to zero.
    #[test]
    fn scales_to_zero() {
        let (mut demand, supply) = steady(0, 1, 1);
        demand.idle_for = Some(Millis::from_secs(300));
        assert_eq!(desired(&policy(), &demand, supply, MINUTE), Decision { desired: 0, reason: Idle });
    }

    /// Instances with requests in flight must be kept.
    #[test]
    fn busy_instances_are_kept() {
        for (in_flight, want) in [(0, 1), (3, 1), (4, 2), (9, 3), (11, 4)] {
            let (mut demand, supply) = steady(1, 4, 3);
            demand.in_flight = in_flight;
            assert_eq!(desired(&policy(), &demand, supply, MINUTE).desired, want, "{in_flight} in flight");
        }
    }

    /// There must be no scale-down while requests wait.
    #[test]
    fn no_scale_down_while_requests_wait() {
        let (mut demand, supply) = steady(5, 5, 1);
        demand.waiting = 1;
        let supply = Supply { idle_slots: 5, ..supply };
        assert_eq!(desired(&policy(), &demand, supply, MINUTE), Decision { desired: 5, reason: CoolingDown });
        assert!(!is_calm(&policy(), &demand, supply));
        // Utilization was above the target recently, and the larger of both averages counts.
        let (demand, supply) = steady(71, 5, 1);
        assert!(!is_calm(&policy(), &demand, supply));
    }
}
