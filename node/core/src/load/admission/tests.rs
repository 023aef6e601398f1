use std::collections::VecDeque;

use proptest::prelude::*;

use super::*;
use crate::units::Millis;

#[test]
fn patience_leaves_the_time_to_finish() {
    for (case, typical_ms, slow_ms, patience) in [
        ("unknown", 0, 0, 8000),
        ("constant", 800, 800, 7090),
        ("variable", 100, 1600, 6190),
        ("a few very slow ones", 100, 8000, 3490),
        ("most of the timeout", 5600, 5600, 1690),
        ("nearly all of it", 7400, 7400, 800),
        ("streams", 8000, 8000, 8000),
    ] {
        assert_eq!(ServiceTime { typical_ms, slow_ms }.patience(Millis(8000)), Millis(patience), "{case}");
    }
}

#[test]
fn slow_requests_are_forgotten() {
    let mut durations = Durations::default();
    for _ in 0..4 {
        assert_eq!(durations.summary(Millis(0)), None);
        durations.record(Millis(0), Millis(5000));
    }
    assert_eq!(durations.summary(Millis(20_000)), Some(ServiceTime { typical_ms: 5000, slow_ms: 5000 }));
    assert_eq!(durations.summary(Millis(20_001)), None);
    (0..32).for_each(|_| durations.record(Millis(1), Millis(7)));
    assert_eq!(durations.summary(Millis(1)), Some(ServiceTime { typical_ms: 7, slow_ms: 7 }));
}

/// One slot that completes a request in each tick of 100 ms.
fn one_slot(budget_ms: u64) -> Situation {
    let service = ServiceTime { typical_ms: 100, slow_ms: 100 };
    Situation { budget: Millis(budget_ms), service, slots: 1, slots_max: 100, ..Situation::default() }
}

/// Runs 300 ticks, with the arrivals and free slots of each. Returns how many requests started, were refused, and wait.
fn run(mut situation: Situation, ticks: impl Fn(u64) -> (u64, usize)) -> (u64, u64, usize) {
    let (mut backlog, mut queue, mut started, mut refused) = (Backlog::default(), VecDeque::new(), 0, 0);
    for tick in 0..300 {
        let (now, (arrivals, free)) = (Millis(tick * 100), ticks(tick));
        situation.now = now;
        for _ in 0..arrivals {
            situation.ahead = u32::try_from(queue.len()).unwrap();
            situation.outstanding = situation.ahead + 1;
            if backlog.enter(&situation).is_ok() {
                queue.push_back(now);
            } else {
                backlog.leave(now, Departure::Refused);
                refused += 1;
            }
        }
        while queue.front().is_some_and(|since| *since + backlog.wait_max(&situation) < now) {
            queue.pop_front();
            backlog.leave(now, Departure::Refused);
            refused += 1;
        }
        for _ in queue.drain(..free.min(queue.len())) {
            backlog.leave(now, Departure::Started);
            started += 1;
        }
    }
    (started, refused, queue.len())
}

#[test]
fn what_can_be_served_is_not_refused() {
    let usual = one_slot(30_000);
    assert_eq!(run(usual, |tick| (if tick < 25 { 10 } else { 0 }, 1)), (250, 0, 0), "a burst");
    assert_eq!(run(usual, |tick| (if tick == 0 { 201 } else { 1 }, 1)), (300, 0, 200), "fixed callers");
    assert_eq!(run(usual, |tick| (1 + u64::from(tick % 5 == 0), 1)), (300, 0, 60), "callers that join");
    assert_eq!(run(usual, |tick| (1, if tick < 100 { 0 } else { 3 })), (300, 0, 0), "a stall");
    assert_eq!(run(Situation { is_launching: true, ..usual }, |_| (2, 1)), (300, 0, 300), "a scale-up");
    assert_eq!(run(Situation { slots: 0, ..usual }, |_| (2, 0)), (0, 0, 600), "a cold start");
}

#[test]
fn a_request_that_the_maximum_could_not_serve_in_time_is_refused_at_once() {
    for (ahead, retry_after_s) in [(0, None), (157, None), (158, Some(1)), (300, Some(8)), (9999, Some(60))] {
        let entered = Backlog::default().enter(&Situation { ahead, slots_max: 2, ..one_slot(8000) });
        assert_eq!(entered.err().map(Refusal::retry_after_s), retry_after_s, "{ahead}");
    }
}

#[test]
fn under_overload_requests_start_before_their_callers_give_up() {
    for (disconnects, wait_max_ms) in [(50, 600), (1, 3000)] {
        let (mut backlog, mut situation) = (Backlog::default(), one_slot(30_000));
        for tick in 0..50 {
            situation.now = Millis(tick * 100);
            let lost =
                if tick < disconnects { Departure::Abandoned(Millis(1200)) } else { Departure::Refused };
            for departure in [lost, Departure::Started] {
                backlog.enter(&situation).unwrap();
                backlog.leave(situation.now, departure);
            }
        }
        assert_eq!(backlog.wait_max(&situation), Millis(wait_max_ms));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::with_cases(64) })]

    #[test]
    fn overload_keeps_the_slot_busy_and_the_queue_short(factor in 2..20_u64, doublings in 0..13_u32) {
        let (started, _, waiting) = run(one_slot(500 << doublings), |_| (factor, 1));
        prop_assert!(started >= 295 && waiting <= 20, "{started} started, {waiting} wait");
    }
}

#[test]
fn a_short_queue_is_noticed_only_behind_a_single_worker() {
    for (case, durations_ms, in_flight, oldest_ms, expected) in [
        ("one worker", [200, 400, 600, 800, 1000], 5, 900, true),
        ("after a slow start", [900, 1100, 1300, 1500, 1000], 5, 900, true),
        ("only one waits", [200, 400, 600, 800, 1000], 2, 300, false),
        ("streams", [200, 400, 600, 800, 1000], 5, 2100, false),
        ("a short wait", [10, 20, 30, 40, 50], 5, 40, false),
        ("parallel", [1000; 5], 5, 900, false),
        ("parallel, and slower than before", [200, 200, 200, 200, 1000], 5, 900, false),
    ] {
        let mut paces = Paces::default();
        (1..).zip(durations_ms).for_each(|(position, ms)| paces.record(position, Millis(ms)));
        assert_eq!(paces.has_inner_queue(in_flight, Millis(oldest_ms)), expected, "{case}");
    }
}
