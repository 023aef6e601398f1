//! A node that returns keeps the instances that have no ready replacement yet.

use http::Method;
use muster_core::instances::Phase;
use muster_simulation::checks::conserved;
use muster_simulation::scenario::{Cluster, Setup, assert_within, like_up, request, scenario, scenario_with};
use serde_json::{Value, json};

/// Deploys `f`, whose later instances take 20 s to start. Returns its host, and the leader.
fn begin(cluster: &mut Cluster, spec: Value) -> (u64, u64) {
    cluster.deploy("f", spec);
    assert_eq!(cluster.invoke(1, request("f")).status, 200);
    cluster.until("it is ready", |cluster| !cluster.ready("f").is_empty());
    cluster.set_startup(20_000);
    let host = cluster.ready("f")[0];
    let leader = cluster.others(host)[0];
    cluster.admin(Method::POST, "/v1/cluster/transfer", json!({ "to": leader }));
    cluster.pass(1_000);
    (host, leader)
}

fn check_kept(spec: Value, fault: fn(&mut Cluster, u64)) {
    scenario(3, move |cluster| {
        let (host, leader) = begin(cluster, spec);
        let kept @ (_, id) = cluster.instances("f")[0];
        fault(cluster, host);
        assert_eq!(cluster.state().instances.get(id).expect("it is kept").phase, Phase::Lost);
        let response = cluster.invoke(leader, request("f"));
        assert!(response.status == 200 && response.took_ms() <= 2_000, "{response:?}");
        assert_eq!(cluster.instances("f"), [kept]);
        cluster.until("both requests are billed", |cluster| cluster.billed() == 2);
        cluster.admin(Method::DELETE, "/v1/functions/f?force=true", json!(null));
        cluster.until("none is left", |cluster| cluster.live("f") == 0);
        let state = cluster.state();
        assert_eq!(conserved(&state), Ok(()));
        assert_eq!(state.ledger.intervals().filter(|interval| interval.instance == id).count(), 1);
    });
}

fn pause(cluster: &mut Cluster, host: u64) {
    cluster.pause(host, 4_000);
    cluster.pass(4_000);
}

#[test]
fn after_a_pause() {
    check_kept(json!({ "scaling": { "min": 1 } }), pause);
}

#[test]
fn in_place_of_its_replacement_at_the_maximum() {
    check_kept(json!({ "payer": "callers", "scaling": { "min": 1, "max": 1 } }), pause);
}

#[test]
fn while_it_sleeps() {
    check_kept(like_up(json!({ "scaling": { "sleep_after_ms": 100 } })), |cluster, host| {
        cluster.until("it sleeps", |cluster| {
            cluster.state().instances.live().all(|(_, it)| it.sleep.is_asleep())
        });
        pause(cluster, host);
    });
}

#[test]
fn after_a_crash_that_its_container_survives() {
    check_kept(json!({ "scaling": { "min": 1 } }), |cluster, host| {
        cluster.crash(host);
        cluster.pass(6_000);
        // For the adoption. The replacement is loading already.
        cluster.set_startup(1);
        cluster.start(host);
    });
}

#[test]
fn on_a_full_cluster_whose_only_room_is_its_own() {
    scenario_with(Setup::founders(3).memory_mb(128), |cluster| {
        let (host, _) = begin(cluster, json!({ "memory_mb": 128, "scaling": { "min": 3 } }));
        let before = cluster.instances("f");
        pause(cluster, host);
        assert_within(cluster.until("it is back", |cluster| cluster.instances("f") == before), 1..=2_000);
        cluster.stays("nothing else starts", 2_000, |cluster| cluster.live("f") == 3);
    });
}

fn check_stopped(meanwhile: fn(&mut Cluster)) {
    scenario(3, move |cluster| {
        let (host, _) = begin(cluster, json!({ "scaling": { "min": 1 } }));
        let (_, id) = cluster.instances("f")[0];
        cluster.set_startup(50);
        cluster.isolate(host);
        cluster.until("it is lost", |cluster| {
            cluster.state().instances.get(id).expect("it is kept").phase == Phase::Lost
        });
        meanwhile(cluster);
        cluster.network.repair();
        cluster.until("it has stopped", |cluster| !cluster.host(host).containers.alive().contains(&id));
        assert_eq!(cluster.state().instances.get(id).expect("it is kept").phase, Phase::Lost);
    });
}

#[test]
fn not_if_its_replacement_is_ready() {
    check_stopped(|cluster| _ = cluster.until("it is replaced", |cluster| !cluster.ready("f").is_empty()));
}

#[test]
fn not_if_its_function_was_deleted_and_created_again() {
    check_stopped(|cluster| {
        cluster.admin(Method::DELETE, "/v1/functions/f?force=true", json!(null));
        cluster.put("/v1/functions/f", json!({ "image": "simulated" }));
    });
}
