//! A slow engine is not flooded, and a fast one is not slowed down.

use http::Method;
use muster_simulation::scenario::{Cluster, Setup, assert_within, request, scenario, scenario_with};
use serde_json::{Value, json};

/// Deploys a function with this many small instances, and waits only until they are placed.
fn place(cluster: &mut Cluster, function: &str, count: usize, mut spec: Value) {
    spec["image"] = json!("simulated");
    spec["memory_mb"] = json!(32);
    spec["cpu_millis"] = json!(100);
    spec["scaling"] = json!({ "min": count, "max": count });
    cluster.put(&format!("/v1/functions/{function}"), spec);
    cluster.until("all are placed", |cluster| cluster.live(function) == count);
}

fn until_ready(cluster: &mut Cluster, function: &str, count: usize) -> u64 {
    cluster.until("they are ready", |cluster| cluster.ready(function).len() >= count)
}

/// Node 2 has a slow engine, and the label that [`on_slow_node`] asks for.
fn with_slow_node(script: fn(&mut Cluster)) {
    let setup = Setup::founders(1).joiners(1).configure(|host, config| {
        config.labels.insert("host".to_owned(), host.to_string());
    });
    scenario_with(setup, move |cluster| {
        cluster.host(2).containers.daemon().set_work(600);
        script(cluster);
    });
}

fn on_slow_node() -> Value {
    json!({ "placement": { "host": "2" } })
}

#[test]
fn a_backlog_longer_than_the_startup_timeout_fails_no_launch() {
    scenario(1, |cluster| {
        let daemon = cluster.host(1).containers.daemon();
        daemon.set_work(1_000);
        for function in ["f", "g", "h"] {
            // The engine works on the earlier functions meanwhile.
            cluster.pass(200);
            place(cluster, function, 8, json!({ "startup_timeout_ms": 6_000 }));
        }
        // The last function does not wait for all instances of the others.
        assert_within(until_ready(cluster, "h", 1), 0..=8_000);
        for function in ["f", "g", "h"] {
            until_ready(cluster, function, 8);
            assert_eq!(cluster.reasons(function, "launch").len(), 8);
            let holds = cluster.reasons(function, "hold");
            assert!(holds.len() == 1 && holds[0].contains("waits for the engine of node 1"), "{holds:?}");
        }
        assert_eq!(daemon.peak(), 4);
    });
}

#[test]
fn a_launch_goes_first_once_a_request_waits_for_it_on_another_node() {
    with_slow_node(|cluster| {
        for number in 0..20 {
            place(cluster, &format!("f{number}"), 1, on_slow_node());
        }
        assert_eq!(cluster.invoke(1, request("f19")).status, 200);
        assert_eq!(cluster.ready("f15").len(), 0);
    });
}

#[test]
fn new_instances_avoid_a_host_with_a_backlog() {
    with_slow_node(|cluster| {
        place(cluster, "f", 10, on_slow_node());
        cluster.pass(2_000);
        place(cluster, "g", 2, json!({}));
        until_ready(cluster, "g", 2);
        assert_eq!(cluster.ready("g"), [1, 1]);
    });
}

#[test]
fn launches_that_are_no_longer_wanted_are_dropped() {
    scenario(1, |cluster| {
        cluster.host(1).containers.daemon().set_work(1_000);
        place(cluster, "f", 10, json!({}));
        cluster.pass(500);
        cluster.admin(Method::DELETE, "/v1/functions/f?force=true", Value::Null);
        place(cluster, "g", 1, json!({}));
        assert_within(until_ready(cluster, "g", 1), 1_000..=2_000);
        assert_eq!(cluster.host(1).containers.launched().len(), 1);
    });
}

#[test]
fn neither_a_hung_launch_nor_programs_that_load_slowly_hold_up_the_rest() {
    scenario(1, |cluster| {
        cluster.set_startup(10_000);
        cluster.host(1).containers.daemon().hang(1);
        place(cluster, "f", 10, json!({}));
        assert_within(until_ready(cluster, "f", 9), 10_000..=10_500);
    });
}

#[test]
fn launches_that_wait_for_a_dead_engine_move_to_another_host() {
    with_slow_node(|cluster| {
        cluster.host(2).containers.daemon().hang(u64::MAX);
        place(cluster, "stuck", 4, on_slow_node());
        place(cluster, "f", 2, json!({ "startup_timeout_ms": 2_000 }));
        assert_within(until_ready(cluster, "f", 2), 3_000..=7_000);
    });
}
