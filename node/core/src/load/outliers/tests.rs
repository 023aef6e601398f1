use std::collections::BTreeMap;

use proptest::prelude::*;

use super::Ending::{Abandoned, Broken, Refused, ServerError, Succeeded};
use super::Standing::{Ejected, Sound, Suspect, Trial};
use super::*;
use crate::ids::InstanceId;
use crate::units::Millis;

/// One request for each letter. Capitals take a second, and the others 10 ms.
fn after(requests: &str) -> (Record, Millis) {
    let (mut record, mut now) = (Record::default(), Millis::ZERO);
    for letter in requests.chars() {
        let begun = record.begin(now);
        now += Millis(if letter.is_uppercase() { 1000 } else { 10 });
        let ending = match letter.to_ascii_lowercase() {
            's' => Succeeded,
            'e' => ServerError,
            'b' => Broken,
            'r' => Refused,
            _ => Abandoned,
        };
        record.end(begun, ending, now);
    }
    (record, now)
}

#[test]
fn standing_by_recent_requests() {
    for (requests, at_once, a_second_later) in [
        ("", Sound, Sound),
        ("eeee", Sound, Sound),
        ("eeeee", Ejected, Trial),
        ("eeeees", Sound, Sound),
        ("esesesese", Suspect, Trial),
        ("b", Suspect, Trial),
        ("saaaaa", Sound, Sound),
        ("sAAAAA", Ejected, Ejected),
        ("sS", Sound, Trial),
        ("sSSSS", Suspect, Trial),
        ("sSSSSSSSS", Sound, Sound),
        ("SSSS", Sound, Sound),
    ] {
        let (record, now) = after(requests);
        assert_eq!(
            [now, now + Millis(1000)].map(|at| record.standing(at)),
            [at_once, a_second_later],
            "{requests}"
        );
    }
}

#[test]
fn trials_come_one_at_a_time_and_ever_more_rarely() {
    let (mut record, mut now) = after("eeeee");
    for pause in [1, 2, 4, 8, 16, 32, 60, 60].map(Millis::from_secs) {
        assert_eq!(record.avoided_for(now), pause);
        now += pause;
        assert_eq!(record.standing(now), Trial);
        let begun = record.begin(now);
        assert_eq!(record.standing(now), Ejected);
        record.end(begun, ServerError, now);
    }
}

#[test]
fn trials_wait_behind_a_long_request_only_the_first_time() {
    let (mut record, mut now) = after("ssss");
    for (seconds, expected) in [(30, 3), (40, 0), (55, 2)] {
        let mut waiting = vec![record.begin(now)];
        for _ in 0..seconds {
            now += Millis(1000);
            if record.standing(now) == Trial {
                waiting.push(record.begin(now));
            }
        }
        assert_eq!((waiting.len() - 1, record.standing(now)), (expected, Suspect), "{seconds} s");
        waiting.into_iter().for_each(|begun| record.end(begun, Succeeded, now));
        let quick = record.begin(now);
        record.end(quick, Succeeded, now);
    }
}

#[test]
fn idle_time_after_an_abandoned_request_is_no_silence() {
    let ((mut record, _), later) = (after("saaa"), Millis::from_secs(20));
    assert_eq!(record.standing(later), Trial);
    record.finished_late();
    assert_eq!((record.standing(later), record.outcomes(later).silent_ms), (Sound, 0));
}

#[test]
fn only_a_request_that_reached_the_instance_can_have_killed_it() {
    for (requests, expected) in
        [("", false), ("b", true), ("sbrr", true), ("bs", false), ("sr", false), ("e", false)]
    {
        assert_eq!(after(requests).0.dropped_last_request(), expected, "{requests}");
    }
}

/// Sends a request every 100 ms for a minute to the best of three instances. `respond` gets the instance and the time,
/// and returns the ending and the latency. Returns the first sick instance and the reason.
fn first_sick(mut respond: impl FnMut(u64, u64) -> (Ending, u64)) -> Option<(u64, String)> {
    let mut records: BTreeMap<u64, Record> = (0..3).map(|id| (id, Record::default())).collect();
    let (mut comparison, mut running) = (Comparison::default(), Vec::<(u64, Begun, Ending, Millis)>::new());
    for now in (0..60_000).step_by(100).map(Millis) {
        for (id, begun, ending, at) in running.extract_if(.., |request| request.3 <= now) {
            records.get_mut(&id).unwrap().end(begun, ending, at);
        }
        let in_flight =
            |id: u64| u32::try_from(running.iter().filter(|request| request.0 == id).count()).unwrap();
        let report = |id| Observed {
            outcomes: records[&id].outcomes(now),
            in_flight: in_flight(id),
            concurrency: 32,
            cpu_permille: 0,
        };
        let ready = (0..3).map(|id| (InstanceId(id), Some(report(id)))).collect();
        if let Some((id, reason)) = comparison.judge(&ready, now).pop() {
            return Some((id.0, reason));
        }
        let id = (0..3).min_by_key(|id| (records[id].standing(now), in_flight(*id))).unwrap();
        let (ending, took_ms) = respond(id, now.0);
        running.push((id, records.get_mut(&id).unwrap().begin(now), ending, now + Millis(took_ms)));
    }
    None
}

const GOOD: (Ending, u64) = (Succeeded, 20);

#[test]
fn an_instance_that_differs_is_found_within_ten_bad_requests() {
    for (bad, one_in, expected) in [
        ((ServerError, 1), 1, "it fails"),
        ((ServerError, 1), 3, "it fails"),
        ((Broken, 1), 1, "it fails"),
        ((Abandoned, 500), 1, "it fails"),
        ((Succeeded, 600_000), 1, "it hangs"),
    ] {
        let mut requests = 0_u64;
        let found = first_sick(|id, at_ms| {
            let is_affected = id == 0 && at_ms > 1000;
            requests += u64::from(is_affected);
            if is_affected && requests.is_multiple_of(one_in) { bad } else { GOOD }
        });
        assert!(
            found.as_ref().is_some_and(|(id, why)| *id == 0 && why.starts_with(expected)),
            "{bad:?}: {found:?}"
        );
        assert!(requests / one_in <= 10, "{bad:?}: {requests}");
    }
}

#[test]
fn bad_requests_among_good_ones_make_no_instance_sick() {
    for bad in [(ServerError, 1), (Broken, 1), (Succeeded, 3000)] {
        for (seed, percent) in (0..4_u64).flat_map(|seed| [5, 15, 30, 50, 90].map(|percent| (seed, percent)))
        {
            let mut random = seed;
            let found = first_sick(|_, _| {
                random =
                    random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                if (random >> 33) % 100 < percent { bad } else { GOOD }
            });
            assert_eq!(found, None, "{percent} % {bad:?}, seed {seed}");
        }
    }
}

#[test]
fn an_instance_without_siblings_is_sick_only_if_it_has_served_and_now_hangs() {
    let hang = "A".repeat(15);
    for (requests, expected) in
        [(format!("s{hang}"), 1), (hang, 0), ("sAAAAAA".into(), 0), (format!("s{}", "E".repeat(60)), 0)]
    {
        let (record, now) = after(&requests);
        let observed =
            Observed { outcomes: record.outcomes(now), in_flight: 6, concurrency: 32, cpu_permille: 1000 };
        let sick = Comparison::default().judge(&[(InstanceId(1), Some(observed))].into(), now);
        assert_eq!(sick.len(), expected, "{requests}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 50, rng_seed: prop::test_runner::RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_common_outage_makes_no_instance_sick(from_ms in 0..10_000_u64, span_ms in 0..20_000_u64, kind in 0..4_usize) {
        let outage = from_ms..from_ms + span_ms;
        let found = first_sick(|_, at_ms| match outage.contains(&at_ms) {
            true => [(ServerError, 1), (Abandoned, 2000), (Succeeded, 2000), (Succeeded, outage.end - at_ms)][kind],
            false => GOOD,
        });
        prop_assert_eq!(found, None);
    }
}
