//! A node that sends reports but cannot work loses its work, is named in the status, and returns by itself.

use http::Method;
use muster_api::{CallState, ClusterProblem};
use muster_core::health::Cause;
use muster_core::ids::NodeId;
use muster_core::nodes::Condition;
use muster_simulation::scenario::{Cluster, Setup, assert_within, job, request, scenario, scenario_with};
use serde_json::json;

/// Deploys `f` with one instance. Returns its host, the leader, and the third node.
fn begin(cluster: &mut Cluster) -> [u64; 3] {
    cluster.deploy("f", json!({ "timeout_ms": 60_000, "scaling": { "min": 1, "max": 1 } }));
    let host = cluster.ready("f")[0];
    let others = cluster.others(host);
    cluster.admin(Method::POST, "/v1/cluster/transfer", json!({ "to": others[0] }));
    cluster.pass(1_000);
    [host, others[0], others[1]]
}

fn status(cluster: &mut Cluster, node: u64) -> muster_api::Cluster {
    serde_json::from_value(cluster.status(node)).expect("a status")
}

#[track_caller]
fn check_shows(cluster: &mut Cluster, via: u64, (code, node): (&str, Option<u64>), is_healthy: bool) {
    let status = status(cluster, via);
    let is_named = status.problems.iter().any(|problem| problem.code == code && problem.node == node);
    assert!(is_named && status.is_healthy() == is_healthy, "{:?}", status.problems);
}

fn readyz(cluster: &mut Cluster, node: u64) -> u16 {
    cluster.ask(node, Method::GET, "/readyz", json!(null)).0.as_u16()
}

fn takes_work(cluster: &Cluster, node: u64) -> bool {
    cluster.state().nodes.get(NodeId(node)).is_some_and(|node| node.takes_work())
}

fn set_disk_fault(cluster: &Cluster, node: u64, fault: Option<Cause>) {
    cluster.services(node).health().set_disk_fault(fault);
}

/// `fault` gets the nodes of [`begin`]. `readiness` is the status of the host's `/readyz` while it lasts.
fn check_replaced(code: &'static str, readiness: u16, fault: fn(&mut Cluster, [u64; 3])) {
    scenario(3, move |cluster| {
        let nodes @ [host, leader, third] = begin(cluster);
        fault(cluster, nodes);
        let has_moved = |cluster: &Cluster| cluster.ready("f").iter().any(|node| *node != host);
        assert_within(cluster.until("the instance is replaced", has_moved), 0..=9_500);
        for via in [leader, third] {
            assert_eq!(cluster.invoke(via, request("f")).status, 200);
        }
        cluster.stays("only the host gets no work", 8_000, |cluster| {
            nodes.map(|node| takes_work(cluster, node)) == [false, true, true]
        });
        check_shows(cluster, third, (code, Some(host)), true);
        assert_eq!((readyz(cluster, host), readyz(cluster, third)), (readiness, 200));
        assert_eq!(status(cluster, leader).failures_tolerated, Some(usize::from(readiness == 200)));

        cluster.network.repair();
        cluster.host(host).disk.set_frozen(false);
        set_disk_fault(cluster, host, None);
        assert_within(cluster.until("it returns", |cluster| takes_work(cluster, host)), 4_000..=8_000);
        assert_eq!(status(cluster, host).problems, []);
    });
}

#[test]
fn only_voters_probe_a_silent_node() {
    let setup = Setup::founders(3).joiners(2).configure(|_, config| {
        config.raft.voters_max = 3;
        config.controller.down_after_ms = 10_000;
    });
    scenario_with(setup, |cluster| {
        let leader = cluster.leader();
        cluster.network.watch(5, "/peer/health/echo");
        cluster.network.block_calls(5, leader);
        cluster.pass(4_000);
        assert_eq!(cluster.network.watched_callers(), [1, 2, 3]);
        cluster.network.repair();
    });
}

#[test]
#[ignore = "left to .ci/full: computes for a long time"]
fn a_node_whose_port_is_closed() {
    check_replaced("unreachable", 503, |cluster, [host, ..]| cluster.make_unreachable(host));
}

#[test]
#[ignore = "left to .ci/full: computes for a long time"]
fn a_node_that_loses_large_packets() {
    check_replaced("unreachable", 503, |cluster, [host, ..]| cluster.lose_large_packets(host));
}

#[test]
#[ignore = "left to .ci/full: computes for a long time"]
fn a_node_that_one_follower_cannot_reach() {
    check_replaced("partly_unreachable", 200, |cluster, [host, _, third]| {
        cluster.network.block_calls(third, host)
    });
}

#[test]
#[ignore = "left to .ci/full: computes for a long time"]
fn a_node_whose_disk_is_frozen() {
    check_replaced("disk_frozen", 503, |cluster, [host, ..]| {
        cluster.host(host).disk.set_frozen(true);
        cluster.account("causes-a-write");
    });
}

#[test]
#[ignore = "left to .ci/full: computes for a long time"]
fn a_node_whose_disk_becomes_read_only() {
    check_replaced("disk_read_only", 200, |cluster, [host, ..]| {
        set_disk_fault(cluster, host, Some(Cause::DiskReadOnly))
    });
}

#[test]
fn jobs_that_were_assigned_to_a_frozen_node_run_elsewhere() {
    scenario(3, |cluster| {
        let [_, leader, frozen] = begin(cluster);
        cluster.host(frozen).disk.set_frozen(true);
        // An ordered job is assigned to the node that accepts it, but this one never learns that.
        let _unanswered = cluster.send(frozen, job("f").header("ordering-key", "k"));
        cluster.until("it has a job", |cluster| cluster.state().background_calls_on(NodeId(frozen)) == 1);
        let id = cluster.invoke(leader, job("f")).id;
        assert_within(cluster.until("both have run", |cluster| cluster.executions().len() == 2), 0..=10_000);
        assert_eq!(cluster.outcome(&id).state, CallState::Succeeded);
    });
}

#[test]
fn a_node_with_a_full_disk_keeps_its_instances_and_gets_no_more_work() {
    scenario(3, |cluster| {
        let [host, _, third] = begin(cluster);
        set_disk_fault(cluster, host, Some(Cause::NoInodes));
        cluster.until("it is impaired", |cluster| !takes_work(cluster, host));
        cluster.deploy("g", json!({ "scaling": { "min": 4 } }));
        assert!(!cluster.ready("g").contains(&host));
        cluster.invoke(host, job("g?work_ms=500"));
        cluster.until("the job runs", |cluster| !cluster.executions().is_empty());
        assert_eq!(cluster.state().background_calls_on(NodeId(host)), 0);
        assert_eq!((cluster.ready("f"), readyz(cluster, host)), (vec![host], 200));
        check_shows(cluster, third, ("no_inodes", Some(host)), true);
    });
}

#[test]
fn if_all_nodes_are_impaired_they_do_what_they_can() {
    scenario(3, |cluster| {
        let nodes = begin(cluster);
        nodes.iter().for_each(|node| set_disk_fault(cluster, *node, Some(Cause::DiskReadOnly)));
        cluster.until("all are impaired", |cluster| !cluster.state().nodes.any_takes_work());
        cluster.deploy("g", json!({ "scaling": { "min": 1 } }));
        let id = cluster.invoke(1, job("g")).id;
        assert_eq!(cluster.outcome(&id).state, CallState::Succeeded);
        cluster.pass(2_000);
        assert_eq!(cluster.reasons("g", "launch").len(), 1);
        assert_eq!((cluster.invoke(2, request("f")).status, readyz(cluster, 2)), (200, 200));
        check_shows(cluster, 3, ("no_healthy_host", None), false);
    });
}

#[test]
fn a_leader_that_gets_no_reports_does_not_declare_the_others_down() {
    scenario(3, |cluster| {
        let [host, leader, third] = begin(cluster);
        cluster.make_unreachable(leader);
        cluster.stays("the others are ready", 12_000, |cluster| {
            let state = cluster.state();
            let is_ready =
                |node| state.nodes.get(NodeId(node)).is_some_and(|it| it.condition == Condition::Ready);
            is_ready(host) && is_ready(third) && cluster.ready("f") == [host]
        });
    });
}

#[test]
fn the_status_fails_promptly_while_a_frozen_majority_stalls_writes() {
    scenario(3, |cluster| {
        let nodes @ [host, leader, third] = begin(cluster);
        [host, third].iter().for_each(|node| cluster.host(*node).disk.set_frozen(true));
        let _stalled = cluster.send(leader, job("f"));
        cluster.pass(6_000);
        for node in nodes {
            let began_ms = cluster.now_ms();
            assert_eq!(status(cluster, node).healthy, Some(false), "node {node}");
            assert_within(cluster.now_ms() - began_ms, 0..=2_000);
        }
    });
}

#[test]
fn a_problem_that_one_node_raises_shows_on_all() {
    scenario(3, |cluster| {
        let [host, _, third] = begin(cluster);
        cluster.services(host).health().raise(ClusterProblem::failure("broken", Some(host), "it is broken"));
        cluster.pass(600);
        check_shows(cluster, third, ("broken", Some(host)), false);
        cluster.services(host).health().clear("broken");
        cluster.pass(600);
        assert_eq!(status(cluster, third).problems, []);
    });
}

#[test]
#[ignore = "left to .ci/full: computes for a long time"]
fn a_pause_or_a_partition_leaves_no_impairment() {
    scenario(3, |cluster| {
        let nodes = begin(cluster);
        let is_sound =
            |cluster: &Cluster| cluster.state().nodes.iter().all(|(_, node)| node.impairment.is_none());
        nodes.iter().for_each(|node| cluster.pause(*node, 6_000));
        cluster.stays("after a pause of all", 10_000, is_sound);
        cluster.isolate(nodes[2]);
        cluster.stays("during a partition", 6_000, is_sound);
        cluster.network.repair();
        cluster.stays("after a partition", 5_000, is_sound);
    });
}
