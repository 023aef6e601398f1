use super::*;

fn secs(secs: u64) -> Millis {
    Millis::from_secs(secs)
}

fn histogram(idle_secs: impl IntoIterator<Item = u64>) -> Histogram {
    let mut histogram = Histogram::default();
    idle_secs.into_iter().for_each(|idle| histogram.add(Bucket::of(secs(idle)).unwrap()));
    histogram
}

/// Exponentially distributed idle times: the expected values of the shortest, the second shortest and so on of a
/// hundred.
fn exponential(mean_secs: u64) -> Histogram {
    let mut ms = 0;
    histogram((1..=100_u64).rev().map(|left| {
        ms += mean_secs * 1000 / left;
        (ms / 1000).max(1)
    }))
}

#[test]
fn prediction_by_history() {
    use Prediction::*;
    let minutes = |minutes: u64, count: usize| std::iter::repeat_n(minutes * 60, count);
    let burst = || std::iter::repeat_n(2, 27).chain(minutes(20, 3));
    for (case, idle, at_secs, want) in [
        ("every 20 minutes: just used", histogram(minutes(20, 10)), 0, NotExpected),
        ("in between", histogram(minutes(20, 10)), 900, NotExpected),
        ("before the 20th minute", histogram(minutes(20, 10)), 1170, Expected),
        ("at the 20th minute", histogram(minutes(20, 10)), 1200, Expected),
        ("long after it", histogram(minutes(20, 10)), 1400, NotExpected),
        ("in a burst", histogram(burst()), 1, Keep),
        ("after a burst", histogram(burst()), 60, NotExpected),
        ("before the next burst", histogram(burst()), 1195, Expected),
        ("every minute: keeping costs less than a launch", histogram(minutes(1, 50)), 30, Keep),
        ("every six hours", histogram(minutes(6 * 60, 5)), 6 * 3600, Expected),
        ("every six hours, in between", histogram(minutes(6 * 60, 5)), 5 * 3600, NotExpected),
        ("once in three days", histogram(minutes(3 * 24 * 60, 5)), 3 * 24 * 3600, NotExpected),
        ("at random, every five minutes", exponential(300), 600, Keep),
        ("at random, every two hours", exponential(7200), 60, NotExpected),
    ] {
        let periods = WarmPeriods::pattern(&idle);
        assert_eq!(periods.prediction(secs(at_secs)), want, "{case}: {periods:?}");
    }
}

#[test]
fn there_is_no_prediction_from_few_idle_times() {
    for (count, known) in [(0, false), (3, false), (4, true)] {
        let history = IdleHistory { idle: histogram(vec![1200; count]), ..IdleHistory::default() };
        assert_eq!(WarmPeriods::of(&history).is_some(), known, "{count}");
    }
}

#[test]
fn an_hourly_call_costs_a_fraction_of_an_hour() {
    let periods = WarmPeriods::pattern(&histogram([3600; 20]));
    let [(start, end)] = periods.warm() else { panic!("{periods:?}") };
    assert!(start.0 < 3_590_000 && end.0 > 3_610_000, "{periods:?}");
    assert!(periods.cost(secs(3600)) < 400_000, "less than a fixed keep-alive of ten minutes: {periods:?}");
}

#[test]
fn the_plain_rule_uses_the_mean() {
    use Prediction::*;
    for (case, idle, at_secs, want) in [
        ("every five minutes", exponential(300), 900, Keep),
        ("kept for an hour, then stopped", exponential(300), 3600, NotExpected),
        ("every 24 minutes", exponential(1440), 3599, Keep),
        ("every hour", exponential(3600), 0, NotExpected),
        (
            "a night does not hide a day",
            histogram((0..20).map(|n| if n == 0 { 80_000 } else { 600 })),
            900,
            Keep,
        ),
    ] {
        assert_eq!(WarmPeriods::plain(&idle).prediction(secs(at_secs)), want, "{case}");
    }
}

/// The costs are computed for each idle time before it is added to the histogram.
#[test]
fn the_cheaper_rule_is_used() {
    let record = |idle_secs: &mut dyn Iterator<Item = u64>| {
        let mut history = IdleHistory::default();
        for idle in idle_secs {
            let bucket = Bucket::of(secs(idle)).unwrap();
            history.costs = history.costs_after(&[bucket]);
            history.idle.add(bucket);
        }
        history
    };
    let timer = record(&mut std::iter::repeat_n(1200, 40));
    assert!(timer.costs.pattern * 3 < timer.costs.plain, "{:?}", timer.costs);
    assert_eq!(WarmPeriods::of(&timer), Some(WarmPeriods::pattern(&timer.idle)));
    // Random idle times from 1 to 1,800 s.
    let mut seed = 1_u64;
    let mut draw = std::iter::repeat_with(|| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        1 + (seed >> 33) % 1800
    });
    let random = record(&mut draw.by_ref().take(60));
    assert!(random.costs.plain < random.costs.pattern, "{:?}", random.costs);
    assert_eq!(WarmPeriods::of(&random).unwrap().prediction(secs(1700)), Prediction::Keep);
    let unchanged = random.costs_after(&[]);
    assert_eq!(unchanged, random.costs, "no idle time, no change");
}

/// Compares the result with all possible sequences, by the cost that the module documentation describes.
#[test]
fn no_other_sequence_is_cheaper() {
    let cost = |ranges: &[IdleRange], keep: &[bool]| {
        let mut total = 0;
        let mut there = true;
        for (range, keep) in ranges.iter().zip(keep) {
            let length = range.end.0 - range.start.0;
            total += match (keep, there) {
                (true, true) => length * (2 * range.lasting - range.ending) / 2,
                (true, false) => {
                    LAUNCH_COST.0 * range.lasting + length * (2 * range.lasting - range.ending) / 2
                }
                (false, _) => COLD_START_COST.0 * range.ending,
            };
            there = *keep;
        }
        total
    };
    let mut seed = 7_u64;
    let mut draw = |below: u64| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (seed >> 33) % below
    };
    for _ in 0..200 {
        let mut lasting: u64 = 100;
        let mut at = Millis::ZERO;
        let ranges: Vec<IdleRange> = (0..10)
            .map(|_| {
                let ending = draw(3) * draw(lasting.min(20) + 1) / 2;
                let range = IdleRange { start: at, end: Millis(at.0 + 1 + draw(300_000)), ending, lasting };
                at = range.end;
                lasting -= ending;
                range
            })
            .collect();
        let found = cost(&ranges, &cheapest(&ranges));
        let all = (0..1_u32 << ranges.len()).map(|bits| {
            let keep: Vec<bool> = (0..ranges.len()).map(|place| bits >> place & 1 == 1).collect();
            cost(&ranges, &keep)
        });
        assert_eq!(Some(found), all.min(), "{ranges:?}");
    }
}

#[test]
fn the_total_weight_is_preserved() {
    for idle in [vec![1, 2, 3], vec![1200; 50], vec![1, 129_599, 200_000], (1..4000).collect()] {
        let histogram = histogram(idle);
        let ranges = ranges(&histogram);
        let beyond = histogram.weights().iter().filter(|(b, _)| *b == Bucket::BEYOND);
        let beyond: u64 = beyond.map(|(_, weight)| u64::from(*weight) * SPREAD_WHOLE).sum();
        let ending: u64 = ranges.iter().map(|range| range.ending).sum();
        assert_eq!(ending + beyond, u64::from(histogram.total()) * SPREAD_WHOLE);
        assert!(
            ranges.windows(2).all(|pair| pair[0].end == pair[1].start),
            "there are no gaps between ranges"
        );
    }
}
