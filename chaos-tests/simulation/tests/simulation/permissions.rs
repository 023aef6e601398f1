//! The permission lease, which lasts 3 s.

use http::Method;
use muster_simulation::scenario::{Cluster, assert_within, request, scenario, statuses};
use serde_json::json;

/// Isolates a node with an instance, and revokes the grant of a caller that goes on invoking through all nodes.
fn check_revocation(cluster: &mut Cluster, isolated: u64) {
    cluster.deploy("f", json!({ "scaling": { "min": 3 } }));
    let invocation = request("f").key(&cluster.account("alice"));
    let load = cluster.load(&[1, 2, 3], 50, invocation.clone());
    cluster.pass(500);
    cluster.isolate(isolated);
    let isolated_ms = cluster.now_ms();
    cluster.until("the majority has a leader", |cluster| {
        cluster.hosts().iter().any(|host| host.id != isolated && host.leads())
    });
    let began_ms = cluster.now_ms();
    cluster.admin(Method::DELETE, "/v1/accounts/alice/grants/*", json!(null));
    let revoked_ms = cluster.now_ms();
    // 1.05 leases after the commit.
    assert_within(revoked_ms - began_ms, 0..=3_200);
    assert_eq!(statuses(&cluster.burst(&[1, 2, 3], invocation.clone())), [(403, 2), (503, 1)].into());

    cluster.network.repair();
    cluster.until("it has a lease again", |cluster| {
        cluster.host(isolated).admits_by(cluster.now_ms()).is_some()
    });
    assert_eq!(cluster.invoke(isolated, invocation).status, 403);
    cluster.stop(load);
    let last = cluster.executions().pop().expect("requests were served");
    assert_eq!(last.node, isolated);
    assert_within(last.began_ms, isolated_ms + 2_000..=revoked_ms.min(isolated_ms + 3_000));
}

#[test]
fn a_revocation_waits_for_the_lease_of_an_isolated_follower() {
    scenario(3, |cluster| {
        let leader = cluster.leader();
        check_revocation(cluster, cluster.others(leader)[0]);
    });
}

#[test]
fn a_revocation_waits_for_the_lease_of_an_isolated_leader() {
    scenario(3, |cluster| {
        let leader = cluster.leader();
        check_revocation(cluster, leader);
    });
}

#[test]
fn leases_outlast_the_election_after_a_leader_has_crashed() {
    scenario(3, |cluster| {
        cluster.deploy("f", json!({ "scaling": { "min": 3 } }));
        let leader = cluster.leader();
        let load = cluster.load(&cluster.others(leader), 50, request("f"));
        cluster.crash(leader);
        cluster.pass(5_000);
        assert!(cluster.stop_served(load).iter().all(|response| response.took_ms() <= 2));
    });
}
