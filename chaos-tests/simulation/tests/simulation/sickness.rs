//! Sick instances are avoided and replaced. Bad requests and common outages replace none.

use muster_core::ids::InstanceId;
use muster_engine::Exit;
use muster_simulation::scenario::{Cluster, Condition, assert_within, like_up, request, scenario, statuses};
use serde_json::{Value, json};

const WORK: &str = "f?work_ms=40";

fn fixed(instances: u32, concurrency: u32) -> Value {
    json!({ "concurrency": concurrency, "scaling": { "min": instances, "max": instances } })
}

/// Deploys `f`, and returns an instance that has served, with its node.
fn serving(cluster: &mut Cluster, spec: Value) -> (u64, InstanceId) {
    cluster.deploy("f", spec);
    let response = cluster.invoke(1, request(WORK));
    response.host.zip(response.instance).expect("an instance has responded")
}

#[track_caller]
fn await_replacement(cluster: &mut Cluster, sick: InstanceId, reason: &str) {
    let count = cluster.instances("f").len();
    let took_ms = cluster.until("it is replaced", |cluster| {
        let instances = cluster.instances("f");
        instances.len() == count && instances.iter().all(|(_, id)| *id != sick)
    });
    assert_within(took_ms, 0..=20_000);
    let reasons = cluster.reasons("f", "drain");
    assert!(matches!(&reasons[..], [only] if only.starts_with(reason)), "{reasons:?}");
}

#[test]
fn a_failing_instance_is_replaced_although_its_siblings_have_never_served() {
    scenario(3, |cluster| {
        let (node, sick) = serving(cluster, like_up(fixed(3, 32)));
        cluster.set_condition(sick, Condition::Failing);
        let load = cluster.load(&[node], 50, request(WORK));
        await_replacement(cluster, sick, "it fails");
        assert_within(statuses(&cluster.stop(load))[&500], 5..=10);
    });
}

#[test]
fn a_failing_instance_does_not_take_the_queue_of_a_busy_sibling() {
    scenario(3, |cluster| {
        let (_, sick) = serving(cluster, fixed(2, 1));
        let load = cluster.load(&[1, 2, 3, 1, 2, 3], 1, request(WORK));
        cluster.pass(500);
        cluster.set_condition(sick, Condition::Failing);
        await_replacement(cluster, sick, "it fails");
        assert_within(statuses(&cluster.stop(load))[&500], 5..=10);
    });
}

#[test]
fn a_sleeper_takes_over_from_a_failing_instance() {
    scenario(3, |cluster| {
        cluster.deploy("f", json!({ "concurrency": 1, "scaling": { "max": 2, "sleep_after_ms": 2000 } }));
        cluster.burst(&[1; 4], request("f?work_ms=1000"));
        cluster.until("both sleep", |cluster| cluster.frozen("f") == 2);
        let woken = cluster.invoke(1, request(WORK));
        let (node, sick) = woken.host.zip(woken.instance).unwrap();
        cluster.set_condition(sick, Condition::Failing);
        let load = cluster.load(&[node], 100, request(WORK));
        cluster.until("it is stopped", |cluster| cluster.instances("f").iter().all(|(_, id)| *id != sick));
        assert!(cluster.reasons("f", "drain")[0].starts_with("it fails"));
        assert_within(statuses(&cluster.stop(load))[&500], 5..=10);
    });
}

#[test]
fn a_hanging_instance_is_replaced_before_its_requests_time_out() {
    scenario(3, |cluster| {
        let (node, sick) = serving(cluster, fixed(3, 32));
        cluster.set_condition(sick, Condition::Hanging);
        let load = cluster.offer(&[node], 20, request(WORK));
        await_replacement(cluster, sick, "it hangs");
        load.end();
        cluster.pass(200);
        let stuck = cluster.executions().iter().filter(|execution| execution.ended_ms.is_none()).count();
        assert_within(stuck, 3..=10);
    });
}

#[test]
fn a_long_computation_on_a_single_thread_is_no_hang() {
    scenario(1, |cluster| {
        cluster.deploy("f", fixed(2, 32));
        let (instances, load) = (cluster.instances("f"), cluster.offer(&[1], 10, request("f?cpu_ms=10")));
        cluster.pass(1_050);
        assert_eq!(cluster.invoke(1, request("f?cpu_ms=14000")).status, 200);
        assert_eq!(cluster.instances("f"), instances);
        assert_within(cluster.stop_served(load).iter().filter(|r| r.took_ms() > 500).count(), 0..=4);
    });
}

#[test]
fn a_slow_instance_gets_few_requests_and_stays() {
    scenario(3, |cluster| {
        let (node, sick) = serving(cluster, fixed(2, 32));
        cluster.set_condition(sick, Condition::Slow { factor: 10 });
        let load = cluster.load(&[node], 50, request(WORK));
        cluster.pass(15_000);
        assert!(cluster.instances("f").contains(&(node, sick)));
        let responses = cluster.stop_served(load);
        let slowed = responses.iter().filter(|response| response.instance == Some(sick)).count();
        assert_within(slowed, 1..=responses.len() / 10);
    });
}

#[test]
fn instances_that_fail_alike_keep_serving_and_recover() {
    scenario(3, |cluster| {
        cluster.deploy("f", fixed(3, 1));
        let instances = cluster.instances("f");
        instances.iter().for_each(|(_, id)| cluster.set_condition(*id, Condition::Failing));
        let load = cluster.offer(&[1, 2, 3], 20, request(WORK));
        cluster.pass(6_000);
        for response in cluster.stop(load) {
            assert!(response.status == 500 && response.took_ms() < 500, "{response:?}");
        }

        instances.iter().for_each(|(_, id)| cluster.set_condition(*id, Condition::Healthy));
        let load = cluster.load(&[1, 2, 3], 1, request("f?work_ms=100"));
        cluster.pass(4_000);
        let responses = cluster.stop_served(load);
        for (_, id) in &instances {
            assert!(responses.iter().any(|response| response.instance == Some(*id)), "{id} is still avoided");
        }
        assert_eq!(cluster.instances("f"), instances);
    });
}

#[test]
fn bad_requests_long_polls_and_streams_through_one_node_replace_nothing() {
    scenario(3, |cluster| {
        cluster.deploy("f", fixed(3, 32));
        let (instances, good) = (cluster.instances("f"), cluster.offer(&[2, 3], 15, request(WORK)));
        let _others = [(1, "f?status=500"), (2, "f?work_ms=8000"), (3, "f?stream_ms=8000")]
            .map(|(node, target)| cluster.load(&[node; 2], 400, request(target)));
        cluster.pass(15_000);
        assert_eq!(cluster.instances("f"), instances);
        cluster.stop_served(good);
    });
}

#[test]
fn the_second_replacement_waits() {
    scenario(1, |cluster| {
        cluster.deploy("f", fixed(3, 1));
        let sick = cluster.instances("f")[..2].to_vec();
        sick.iter().for_each(|(_, id)| cluster.set_condition(*id, Condition::Failing));
        let _load = cluster.load(&[1; 3], 100, request(WORK));
        let left = |cluster: &Cluster| cluster.instances("f").iter().filter(|one| sick.contains(one)).count();
        cluster.until("the first is stopped", |cluster| left(cluster) < 2);
        assert_within(cluster.until("the second is stopped", |cluster| left(cluster) == 0), 9_900..=30_000);
    });
}

#[test]
fn requests_that_kill_instances_fail_no_other_request() {
    scenario(3, |cluster| {
        cluster.deploy("f", like_up(json!({ "concurrency": 1, "scaling": { "max": 1 } })));
        // Each is the first request of its instance.
        for _ in 0..4 {
            let response = cluster.invoke(1, request("f?exit=oom"));
            assert!(response.status == 502 && response.instance.is_some(), "{response:?}");
        }
        let others = cluster.offer(&[1, 2, 3], 10, request("f"));
        for _ in 0..4 {
            assert_eq!(cluster.invoke(2, request("f?work_ms=200&exit=oom")).status, 502);
        }
        cluster.stop_served(others);
        assert_eq!(cluster.state().functions.get("f").unwrap().health.consecutive_failures, 0);
    });
}

#[test]
fn a_program_that_crashes_between_requests_is_in_a_crash_loop() {
    scenario(1, |cluster| {
        cluster.deploy("f", fixed(1, 1));
        for _ in 0..3 {
            let instance = cluster.invoke(1, request(WORK)).instance.unwrap();
            cluster.host(1).containers.kill(instance, Exit { code: Some(1), ..Exit::default() });
            cluster.until("it has failed", |cluster| cluster.live("f") == 0);
        }
        assert!(cluster.state().functions.get("f").unwrap().health.is_crash_loop());
    });
}
