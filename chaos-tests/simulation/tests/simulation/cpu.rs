//! Instances follow the CPU where it is scarcer than slots.

use muster_simulation::scenario::{assert_within, like_up, percentile, request, scenario};
use serde_json::json;

#[test]
fn an_instance_at_its_cpu_limit_gets_a_second_one() {
    scenario(3, |cluster| {
        cluster.deploy("f", like_up(json!({})));
        let load = cluster.load(&[1, 2, 3, 1, 2, 3], 1, request("f?cpu_ms=100"));
        assert_within(cluster.until("two are ready", |cluster| cluster.ready("f").len() > 1), 0..=5_000);
        cluster.stop_served(load);
        let reasons = cluster.reasons("f", "launch");
        assert!(reasons[1].contains("CPU"), "{reasons:?}");
    });
}

#[test]
fn a_server_that_uses_one_of_its_two_cores_gets_a_second_instance_after_a_calm_time() {
    scenario(1, |cluster| {
        cluster.deploy("f", like_up(json!({ "cpu_millis": 2_000 })));
        let calm = cluster.load(&[1; 4], 1, request("f?cpu_ms=100&work_ms=900"));
        cluster.stays("0.4 cores need one instance", 15_000, |cluster| cluster.live("f") <= 1);
        cluster.stop_served(calm);

        let busy = cluster.load(&[1; 4], 1, request("f?cpu_ms=200"));
        assert_within(cluster.until("two are ready", |cluster| cluster.ready("f").len() > 1), 0..=5_000);
        cluster.stays("no more instances than callers", 15_000, |cluster| cluster.live("f") <= 4);
        cluster.stop_served(busy);
    });
}

#[test]
fn a_single_worker_with_a_short_queue_gets_a_second_instance_although_it_uses_no_cpu() {
    scenario(1, |cluster| {
        let [serial, parallel] = [("f", "f?serial_ms=200"), ("g", "g?work_ms=1000")].map(|(name, target)| {
            cluster.deploy(name, like_up(json!({ "concurrency": 8 })));
            cluster.load(&[1; 5], 1, request(target))
        });
        assert_within(cluster.until("two are ready", |cluster| cluster.ready("f").len() > 1), 0..=5_000);
        cluster
            .stays("no more than needed", 15_000, |cluster| cluster.live("f") <= 3 && cluster.live("g") <= 1);
        assert_within(percentile(cluster.stop_served(serial).iter().map(|r| r.took_ms()), 70), 200..=650);
        cluster.stop_served(parallel);
        assert!(cluster.reasons("f", "launch")[1].contains("lower `concurrency` from 8"));
    });
}

#[test]
#[ignore = "left to .ci/full: computes for a long time"]
fn an_instance_that_has_ended_a_queue_inside_stays_until_the_load_falls() {
    scenario(1, |cluster| {
        cluster.deploy(
            "f",
            json!({ "concurrency": 32, "scaling": { "window_ms": 5_000, "keep_alive_ms": 5_000 } }),
        );
        let [light, heavy] =
            [1, 3].map(|callers| cluster.load(&vec![1; callers], 1, request("f?serial_ms=200")));
        cluster.pass(40_000);
        assert_eq!((cluster.live("f"), cluster.reasons("f", "drain")), (2, vec![]));
        cluster.stop_served(heavy);
        assert_within(cluster.until("one is left", |cluster| cluster.live("f") == 1), 0..=20_000);
        cluster.stop_served(light);
    });
}

#[test]
fn the_owner_of_a_server_with_a_queue_inside_gets_advice_at_the_maximum() {
    scenario(1, |cluster| {
        cluster.deploy("f", like_up(json!({ "scaling": { "max": 1 } })));
        let load = cluster.load(&[1; 8], 1, request("f?serial_ms=200"));
        cluster.pass(10_000);
        cluster.stop_served(load);
        let blocked = cluster.get("/v1/functions/f")["blocked"].to_string();
        assert!(blocked.contains("requests queue inside the server"), "{blocked}");
    });
}

#[test]
fn one_request_at_a_time_launches_no_spare_however_much_it_computes() {
    scenario(1, |cluster| {
        cluster.deploy("f", like_up(json!({})));
        let load = cluster.load(&[1], 1, request("f?cpu_ms=5000"));
        cluster.stays("one instance", 14_000, |cluster| cluster.live("f") <= 1);
        cluster.stop_served(load);
    });
}
