use super::*;
use crate::units::Millis;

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
