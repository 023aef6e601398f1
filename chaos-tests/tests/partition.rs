//! Partitions: the majority continues, an isolated node reports that it is not ready, and all recover afterwards.

use anyhow::{Context, ensure};
use http::Method;
use muster_chaos::{Cluster, Settings, functions};
use muster_testing::wait::{DEADLINE, until};

use crate::needs::NETWORK;

/// Tries to write through node `n` once.
async fn write(cluster: &Cluster, n: u64, name: &str) -> anyhow::Result<()> {
    let request = cluster.request(n, Method::PUT, &format!("/v1/functions/{name}"), Some(cluster.root_key()));
    let spec = functions::command("/nowhere");
    let answer = request.json(&spec).timeout(DEADLINE).send().await?;
    ensure!(answer.status().is_success(), "node {n} answers {}", answer.status());
    Ok(())
}

async fn is_ready(cluster: &Cluster, n: u64) -> anyhow::Result<bool> {
    let answer = cluster.request(n, Method::GET, "/readyz", None).timeout(DEADLINE).send().await?;
    if answer.status() == 503 {
        assert_eq!(answer.headers()[muster_api::headers::ERROR_CODE], "no_quorum");
    }
    Ok(answer.status() == 200)
}

#[test(needs(NETWORK))]
async fn an_isolated_leader_is_replaced_and_rejoins() {
    let cluster = Cluster::start(Settings::default().networked()).await.unwrap();
    let old = cluster.leader().await.unwrap();
    let [other, ..] = cluster.others(old)[..] else { panic!("three nodes") };
    let alone = cluster.network().isolate(old);

    until("the others elect a leader", || write(&cluster, other, "meanwhile")).await.unwrap();
    let not_ready = || async {
        ensure!(!is_ready(&cluster, old).await?, "the node is still ready");
        Ok(())
    };
    until("the old leader is not ready", not_ready).await.unwrap();
    assert!(write(&cluster, old, "in-vain").await.is_err(), "an isolated leader must not acknowledge writes");

    drop(alone);
    let joined = || async {
        write(&cluster, old, "again").await?;
        let known: Vec<muster_api::Function> = cluster.get(old, "/v1/functions?consistency=local").await?;
        known.iter().find(|function| function.name == "meanwhile").context("it does not know").map(drop)
    };
    until("the old leader has joined again", joined).await.unwrap();
    cluster.converged().await.unwrap();
}

#[test(needs(NETWORK))]
async fn a_follower_that_cannot_reach_the_leader_does_not_stop_the_cluster() {
    let cluster = Cluster::start(Settings::default().networked()).await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let [follower, third, ..] = cluster.others(leader)[..] else { panic!("three nodes") };
    let cut = cluster.network().cut(leader, follower);
    // Another node may become the leader. The third node can reach both.
    for number in 0..5 {
        let name = format!("meanwhile-{number}");
        until("the third writes", || write(&cluster, third, &name)).await.unwrap();
    }
    drop(cut);
    until("the follower writes", || write(&cluster, follower, "again")).await.unwrap();
    cluster.converged().await.unwrap();
}
