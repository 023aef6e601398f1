//! Functions with `serve_without_quorum`, with the default settings.

use anyhow::ensure;
use http::Method;
use muster_api::{Action, FunctionSpec, InvocationState, Limits, UsageDurability};
use muster_chaos::cluster::send;
use muster_chaos::{Cluster, Settings, functions};
use muster_client::UsageQuery;
use muster_testing::wait::until;
use serde_json::Value;

use crate::needs::NETWORK;

/// Deploys a function for `alice`. Returns the nodes of its instances.
async fn deploy(cluster: &Cluster, name: &str, instances: u32, spec: FunctionSpec) -> Vec<u64> {
    let mut spec = spec;
    spec.scaling.min = instances;
    spec.scaling.max = instances;
    let client = cluster.client();
    client.put_function(name, &spec).await.unwrap();
    client.put_grant("alice", name, &[Action::Invoke]).await.unwrap();
    let ready = || async {
        let all = client.instances(Some(name)).await?;
        ensure!(client.function(name).await?.instances.ready == instances, "{all:?}");
        Ok(all.iter().map(|instance| instance.node).collect())
    };
    let nodes = until("all instances are ready", ready).await.unwrap();
    cluster.await_applied().await.unwrap();
    nodes
}

fn outliving(usage_durability: UsageDurability) -> FunctionSpec {
    FunctionSpec { serve_without_quorum: true, usage_durability, ..functions::faulty("echo") }
}

/// Waits until the permission lease of a node has ended, which a function without the field shows.
async fn loses_its_lease(cluster: &Cluster, n: u64) {
    let refused = || async {
        let answer = cluster.invoke(n, cluster.root_key(), "plain", "").await?;
        let is_for_lease = answer
            .problem
            .as_ref()
            .is_some_and(|problem| problem.detail.contains("cannot check permissions"));
        ensure!(answer.status == 503 && is_for_lease, "{answer:?}");
        Ok(())
    };
    until("the lease has ended", refused).await.unwrap();
}

async fn is_billed(cluster: &Cluster, function: &str, invocations: u64) {
    let query = UsageQuery { function: Some(function.into()), ..UsageQuery::default() };
    let billed = || async {
        let rows = cluster.client().usage(&query).await?;
        let billed: u64 = rows.iter().filter(|row| row.account == "alice").map(|row| row.invocations).sum();
        ensure!(billed == invocations, "{billed} of {invocations} invocations of {function}");
        Ok(())
    };
    until("each invocation is billed once", billed).await.unwrap();
}

#[test]
#[ignore = "left to .ci/full: depends on real leases and failure detection"]
async fn the_last_node_serves_and_its_usage_survives_its_crash() {
    let cluster = Cluster::start(Settings::shipped()).await.unwrap();
    let alice = cluster.key_for("alice").await.unwrap();
    let stranger = cluster.key_for("bob").await.unwrap();
    // Limits need the leader, and `replicated` needs a commit.
    let limits = Limits { requests_per_second: Some(1_000), ..Limits::default() };
    cluster.client().set_limits("alice", &limits).await.unwrap();
    deploy(&cluster, "plain", 3, functions::faulty("echo")).await;
    let nodes = deploy(&cluster, "shop", 3, outliving(UsageDurability::Replicated)).await;
    let last = nodes[0];
    for name in ["plain", "shop"] {
        let shown: Value = cluster.get(last, &format!("/v1/functions/{name}")).await.unwrap();
        let field = shown["spec"].get("serve_without_quorum");
        assert_eq!(field, (name == "shop").then_some(&Value::Bool(true)), "older clients refuse the field");
    }
    let cold = outliving(UsageDurability::Interval);
    cluster.client_at(last).put_function("cold", &cold).await.unwrap();
    cluster.others(last).into_iter().for_each(|n| cluster.kill(n).unwrap());

    // Before, while and after the lease ends.
    let mut served = 0;
    for has_lease in [true, false] {
        for _ in 0..5 {
            let answer = cluster.invoke(last, &alice, "shop", "").await.unwrap();
            assert_eq!(
                (answer.status, answer.node),
                (200, Some(last)),
                "with a lease: {has_lease}: {answer:?}"
            );
            served += 1;
        }
        loses_its_lease(&cluster, last).await;
    }
    assert_eq!(cluster.invoke(last, &stranger, "shop", "").await.unwrap().status, 403);
    assert_eq!(cluster.invoke(last, "mk_wrong", "shop", "").await.unwrap().status, 401);
    let cold = cluster.invoke(last, cluster.root_key(), "cold", "").await.unwrap();
    assert_eq!((cold.status, cold.state()), (503, Some(InvocationState::NotStarted)), "{cold:?}");
    let later =
        send(cluster.request(last, Method::POST, "/async-function/shop", Some(&alice))).await.unwrap();
    assert_eq!((later.status, later.state()), (503, Some(InvocationState::NotStarted)), "{later:?}");

    // After a restart, the node's state may be older than the one that it knew.
    cluster.kill(last).unwrap();
    cluster.begin(last).unwrap();
    loses_its_lease(&cluster, last).await;
    assert_eq!(cluster.invoke(last, &stranger, "shop", "").await.unwrap().status, 503);

    cluster.others(last).into_iter().for_each(|n| cluster.begin(n).unwrap());
    is_billed(&cluster, "shop", served).await;
}

#[test(needs(NETWORK))]
#[ignore = "left to .ci/full: depends on real leases and failure detection"]
async fn a_partitioned_node_keeps_its_last_permissions_until_the_quorum_is_back() {
    let cluster = Cluster::start(Settings::shipped().networked()).await.unwrap();
    let alice = cluster.key_for("alice").await.unwrap();
    deploy(&cluster, "plain", 1, functions::faulty("echo")).await;
    let alone = deploy(&cluster, "shop", 3, outliving(UsageDurability::Interval)).await[0];
    let other = cluster.others(alone)[0];
    let cut = cluster.network().isolate(alone);
    loses_its_lease(&cluster, alone).await;
    let revoked = || async { Ok(cluster.client_at(other).delete_grant("alice", "shop").await?) };
    until("the majority revokes the grant", revoked).await.unwrap();
    assert_eq!(cluster.invoke(other, &alice, "shop", "").await.unwrap().status, 403);

    // More requests than the node has slots: none is sent to an instance behind the partition.
    let request = || cluster.request(alone, Method::GET, "/function/shop?work_ms=50", Some(&alice));
    for answer in futures_util::future::join_all((0..8).map(|_| send(request()))).await {
        let answer = answer.unwrap();
        assert_eq!((answer.status, answer.node), (200, Some(alone)), "{answer:?}");
    }

    drop(cut);
    cluster.await_ready(alone).await.unwrap();
    assert_eq!(cluster.invoke(alone, &alice, "shop", "").await.unwrap().status, 403);
    is_billed(&cluster, "shop", 8).await;
}

#[test]
#[ignore = "left to .ci/full: depends on real leases and failure detection"]
async fn a_minority_forwards_to_the_instances_that_it_reaches() {
    let cluster = Cluster::start(Settings::shipped().nodes(5)).await.unwrap();
    let alice = cluster.key_for("alice").await.unwrap();
    deploy(&cluster, "plain", 1, functions::faulty("echo")).await;
    let host = deploy(&cluster, "shop", 1, outliving(UsageDurability::Acknowledged)).await[0];
    let others = cluster.others(host);
    others[1..].iter().for_each(|n| cluster.kill(*n).unwrap());
    loses_its_lease(&cluster, others[0]).await;
    let answer = cluster.invoke(others[0], &alice, "shop", "").await.unwrap();
    assert_eq!((answer.status, answer.node), (200, Some(host)), "{answer:?}");
}
