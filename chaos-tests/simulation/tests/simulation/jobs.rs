//! A node keeps an async invocation for as long as it works on it, and loses it when it counts as down.

use muster_api::CallState;
use muster_simulation::invocation::Invocation;
use muster_simulation::scenario::{Cluster, assert_within, job, scenario};
use serde_json::json;

/// Deploys `f` on all nodes, and begins a job on a follower. Returns that node and the job's id.
fn begin(cluster: &mut Cluster, job: Invocation) -> (u64, String) {
    cluster.deploy("f", json!({ "timeout_ms": 10_000, "scaling": { "min": 3 } }));
    let leader = cluster.leader();
    let node = cluster.others(leader)[0];
    let id = cluster.invoke(node, job).id;
    cluster.until("the job runs", |cluster| !cluster.executions().is_empty());
    assert_eq!(cluster.executions()[0].node, node);
    (node, id)
}

#[track_caller]
fn check_succeeds(cluster: &mut Cluster, id: &str, attempts: u32) {
    let outcome = cluster.outcome(id);
    assert_eq!((outcome.state, outcome.attempts), (CallState::Succeeded, attempts));
}

#[test]
fn a_job_outlasts_a_deployment_a_drain_and_the_leader() {
    scenario(3, |cluster| {
        let (node, id) = begin(cluster, job("f?work_ms=6000"));
        cluster.deploy("f", json!({ "scaling": { "min": 1 } }));
        cluster.put(&format!("/v1/nodes/{node}/drain"), json!(null));
        let leader = cluster.leader();
        cluster.crash(leader);
        check_succeeds(cluster, &id, 1);
        assert_eq!(cluster.executions().len(), 1);
    });
}

#[test]
fn the_job_of_a_crashed_node_runs_again_on_another() {
    scenario(3, |cluster| {
        let (node, id) = begin(cluster, job("f?work_ms=500"));
        cluster.crash(node);
        // 2 s after its last report the node is down. The first backoff is 1 s with a jitter of 25 %.
        assert_within(
            cluster.until("it runs again", |cluster| cluster.executions().len() == 2),
            2_250..=3_500,
        );
        check_succeeds(cluster, &id, 2);
    });
}

#[test]
fn an_ordered_job_is_not_repeated_while_an_isolated_node_may_still_run_it() {
    scenario(3, |cluster| {
        let (node, id) = begin(cluster, job("f?work_ms=5000").header("ordering-key", "k"));
        cluster.isolate(node);
        cluster.stays("it is not repeated", 4_000, |cluster| cluster.executions().len() == 1);
        cluster.network.repair();
        check_succeeds(cluster, &id, 2);
        let [first, second] = cluster.executions()[..] else { panic!("{:?}", cluster.executions()) };
        assert!(first.ended_ms.unwrap() < second.began_ms, "{first:?} overlaps {second:?}");
    });
}

#[test]
fn the_time_limit_of_a_job_leaves_out_the_cold_start() {
    scenario(1, |cluster| {
        cluster.host(1).containers.set_trouble(0, (3_500, 3_500));
        cluster.deploy("f", json!({ "timeout_ms": 4_000 }));
        let id = cluster.invoke(1, job("f?work_ms=3990")).id;
        check_succeeds(cluster, &id, 1);
    });
}
