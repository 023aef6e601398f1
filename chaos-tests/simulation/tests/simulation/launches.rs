//! Instances are launched as soon as requests need them, and not for requests that do not.

use muster_simulation::scenario::{assert_within, like_up, request, scenario, statuses};
use serde_json::json;

#[test]
fn a_request_that_finds_no_slot_launches_at_once_through_any_node() {
    scenario(3, |cluster| {
        cluster.set_startup(50);
        for node in 1..=3 {
            let function = format!("f{node}");
            cluster.deploy(&function, json!({}));
            let work = request(&format!("{function}?work_ms=400"));
            cluster.invoke(node, work.clone());
            // The host's last report shows a free slot.
            cluster.pass(1_000);
            let responses = cluster.burst(&[node % 3 + 1; 2], work);
            let longest_ms = responses.iter().map(|response| response.wait_ms.unwrap()).max().unwrap();
            assert_within(longest_ms, 50..=200);
            let reasons = cluster.reasons(&function, "launch");
            assert!(reasons.len() == 2 && reasons[1].contains("with 0 of 1 slots free"), "{reasons:?}");
        }
    });
}

#[test]
fn a_long_request_among_short_ones_does_not_hold_up_the_next() {
    scenario(1, |cluster| {
        cluster.set_startup(500);
        cluster.deploy("f", json!({ "scaling": { "min": 1 } }));
        for _ in 0..50 {
            cluster.invoke(1, request("f"));
        }
        cluster.pass(500);
        let long = cluster.send(1, request("f?work_ms=3000"));
        cluster.pass(100);
        assert_within(cluster.invoke(1, request("f")).took_ms(), 500..=650);
        assert_eq!(cluster.wait(long).status, 200);
    });
}

#[test]
fn long_requests_after_many_short_ones_start_together() {
    scenario(1, |cluster| {
        cluster.set_startup(3_000);
        cluster.deploy("f", json!({ "timeout_ms": 60_000, "scaling": { "min": 1 } }));
        for _ in 0..50 {
            cluster.invoke(1, request("f"));
        }
        cluster.pass(1_000);
        let responses = cluster.burst(&[1; 8], request("f?work_ms=8000"));
        assert_eq!(statuses(&responses), [(200, 8)].into());
        let longest_ms = responses.iter().map(|response| response.wait_ms.unwrap()).max().unwrap();
        assert_within(longest_ms, 3_000..=6_000);
    });
}

#[test]
#[ignore = "left to .ci/full: computes for a long time"]
fn long_requests_and_a_sequential_client_launch_no_spare() {
    scenario(3, |cluster| {
        for function in ["waits", "computes", "pair", "sequence"] {
            cluster.deploy(function, json!({}));
        }
        cluster.deploy("up", like_up(json!({})));
        let sequence = cluster.load(&[2], 1, request("sequence?work_ms=200"));
        let paths = ["waits?work_ms", "computes?cpu_ms", "up?cpu_ms", "pair?work_ms", "pair?work_ms"];
        for sent in paths.map(|path| cluster.send(3, request(&format!("{path}=9000")))) {
            assert_eq!(cluster.wait(sent).status, 200);
        }
        cluster.stop_served(sequence);
        cluster.pass(3_000);
        let launches =
            ["waits", "computes", "up", "sequence", "pair"].map(|name| cluster.reasons(name, "launch"));
        assert_eq!(launches.each_ref().map(Vec::len), [1, 1, 1, 1, 2], "{launches:?}");
    });
}

#[test]
fn a_burst_of_short_requests_launches_few_instances() {
    scenario(1, |cluster| {
        cluster.deploy("f", json!({ "scaling": { "min": 1 } }));
        for _ in 0..10 {
            cluster.invoke(1, request("f?work_ms=1"));
        }
        assert_eq!(statuses(&cluster.burst(&[1; 32], request("f?work_ms=1"))), [(200, 32)].into());
        let reasons = cluster.reasons("f", "launch");
        assert!(reasons.len() <= 4, "{reasons:?}");
    });
}

#[test]
#[ignore = "left to .ci/full: computes for a long time"]
fn a_slow_start_is_repeated_only_for_a_queue_that_outlasts_it() {
    scenario(1, |cluster| {
        cluster.set_startup(10_000);
        let rows = [("first", 0, 10, 1..=1), ("later", 3, 10, 1..=1), ("long", 3, 250, 5..=9)];
        rows.iter().for_each(|(name, ..)| cluster.deploy(name, json!({ "scaling": { "min": 1 } })));
        for (name, earlier, burst, launches) in rows {
            let work = request(&format!("{name}?work_ms=100"));
            for _ in 0..earlier {
                cluster.invoke(1, work.clone());
            }
            assert_eq!(statuses(&cluster.burst(&vec![1; burst], work)), [(200, burst as u64)].into());
            assert_within(cluster.reasons(name, "launch").len() - 1, launches);
        }
    });
}

#[test]
fn a_slow_cold_start_launches_two_until_it_is_known_how_long_requests_take() {
    scenario(1, |cluster| {
        cluster.set_startup(5_000);
        for (name, work_ms, launches) in [("short", 100, 2..=2), ("long", 8_000, 5..=10)] {
            let spec = |min: u32| json!({ "timeout_ms": 60_000, "scaling": { "min": min, "keep_alive_ms": 0, "window_ms": 1_000 } });
            cluster.deploy(name, spec(1));
            cluster.deploy(name, spec(0));
            cluster.until("none is left", |cluster| cluster.live(name) == 0);
            // With that short window, instances would stop in a lull of the burst, and be launched again.
            cluster.deploy(name, json!({ "timeout_ms": 60_000 }));
            let before = cluster.reasons(name, "launch").len();
            let responses = cluster.burst(&[1; 10], request(&format!("{name}?work_ms={work_ms}")));
            assert_eq!(statuses(&responses), [(200, 10)].into());
            assert_within(cluster.reasons(name, "launch").len() - before, launches);
        }
    });
}

#[test]
#[ignore = "left to .ci/full: computes for a long time"]
fn a_burst_every_85_seconds_finds_its_instances() {
    scenario(1, |cluster| {
        cluster.deploy("slow", json!({}));
        cluster.deploy("quick", json!({}));
        let launches = [0, 85_000, 85_000].map(|pause_ms| {
            cluster.pass(pause_ms);
            [("slow", 1_000), ("quick", 100)].map(|(function, startup_ms)| {
                cluster.set_startup(startup_ms);
                let responses = cluster.burst(&[1; 4], request(&format!("{function}?work_ms=200")));
                assert_eq!(statuses(&responses), [(200, 4)].into());
                cluster.reasons(function, "launch").len()
            })
        });
        // Instances that start quickly are kept only after the burst has come back once.
        assert_eq!(launches, [[4, 4], [4, 7], [4, 7]]);
    });
}

#[test]
fn the_spare_instances_of_a_burst_sleep_while_light_load_goes_on() {
    scenario(3, |cluster| {
        cluster.deploy("f", like_up(json!({ "concurrency": 4 })));
        assert_eq!(
            statuses(&cluster.burst(&[1, 2, 3].repeat(4), request("f?work_ms=1000"))),
            [(200, 12)].into()
        );
        let light = cluster.offer(&[1, 2, 3], 2, request("f?work_ms=1000"));
        // Each node first tries the two other hosts, which takes 3 s. The last of these requests takes 1 s, and 2 s idle follow.
        assert_within(cluster.until("two sleep", |cluster| cluster.frozen("f") == 2), 2_000..=6_500);
        cluster.stays("they sleep on", 4_000, |cluster| (cluster.live("f"), cluster.frozen("f")) == (3, 2));
        cluster.stop_served(light);
    });
}

#[test]
#[ignore = "left to .ci/full: computes for a long time"]
fn real_bursts_with_sleep_through_all_nodes() {
    replay(CODE, 100, 8, 3, (1, Some(105)));
}

#[test]
#[ignore = "left to .ci/full: computes for a long time"]
fn real_bursts_with_a_slow_start() {
    replay(CODE, 3_000, 1, 1, (17, None));
}

#[test]
#[ignore = "left to .ci/full: computes for a long time"]
fn real_steady_arrivals_with_sleep() {
    replay(CONV, 100, 1, 1, (2, Some(207)));
}

/// A trace of `node/benches/replay.py`, with the milliseconds for each token.
const CODE: (&str, u64) = (include_str!("../../../../node/benches/traces/code.csv"), 10);
const CONV: (&str, u64) = (include_str!("../../../../node/benches/traces/conv.csv"), 2);

/// Compares the first 40 s of a trace with the figures of `ideal` in `replay.py`. Without a time awake, the function does
/// not sleep.
fn replay(
    (trace, token_ms): (&'static str, u64),
    startup_ms: u64,
    concurrency: u64,
    nodes: u64,
    (ideal_wait_ms, ideal_awake_s): (u64, Option<u64>),
) {
    scenario(3, move |cluster| {
        let arrival = |line: &str| {
            let (at_ms, tokens) = line.split_once(',').expect("two columns");
            let work_ms = (50 + tokens.parse::<u64>().expect("a number") * token_ms).min(2_500)
                * u64::min(concurrency, 4);
            (at_ms.parse::<u64>().expect("a number"), request(&format!("f?work_ms={work_ms}")))
        };
        let arrivals: Vec<_> =
            trace.lines().skip(1).map(arrival).filter(|(at_ms, _)| *at_ms < 40_000).collect();
        let spec = json!({ "concurrency": concurrency, "cpu_millis": 100 });
        cluster.set_startup(startup_ms);
        cluster.deploy("f", if ideal_awake_s.is_some() { like_up(spec) } else { spec });
        cluster.invoke(1, request("f?work_ms=300"));
        let load = cluster.arrivals(&(1..=nodes).collect::<Vec<u64>>(), arrivals);
        cluster.pass(50_000);
        let waits: Vec<u64> =
            cluster.stop_served(load).iter().map(|r| r.wait_ms.expect("it has run")).collect();
        let wait_ms = waits.iter().sum::<u64>() / waits.len() as u64;
        let awake_s = cluster.usage("f", "instance_ms") / 1000;
        eprintln!("waited {wait_ms} ms (ideal {ideal_wait_ms}), awake {awake_s} s (ideal {ideal_awake_s:?})");
        assert!(wait_ms <= ideal_wait_ms * 3 / 2 + 15, "{:#?}", cluster.reasons("f", "launch"));
        assert!(ideal_awake_s.is_none_or(|ideal: u64| awake_s <= ideal * 3 / 2));
    });
}
