//! Partitions: the majority continues, an isolated node reports that it is not ready, and all recover afterwards.

use std::time::Duration;

use anyhow::{Context, ensure};
use http::Method;
use muster_chaos::wait::until;
use muster_chaos::{Cluster, Settings, functions};

use crate::needs::NETWORK;

/// An election takes at most two of the longest timeouts; the rest is for a busy machine.
const SOON: Duration = Duration::from_secs(20);

/// Tries to write through node `n` once.
async fn write(cluster: &Cluster, n: u64, name: &str) -> anyhow::Result<()> {
    let request = cluster.request(n, Method::PUT, &format!("/v1/functions/{name}"), Some(cluster.root_key()));
    let spec = functions::command("/nowhere");
    let answer = request.json(&spec).timeout(SOON).send().await?;
    ensure!(answer.status().is_success(), "node {n} answers {}", answer.status());
    Ok(())
}

async fn is_ready(cluster: &Cluster, n: u64) -> anyhow::Result<bool> {
    let answer = cluster.request(n, Method::GET, "/readyz", None).timeout(SOON).send().await?;
    Ok(answer.status() == 200)
}

#[test(needs(NETWORK))]
async fn an_isolated_leader_is_replaced_and_rejoins() {
    let cluster = Cluster::start(Settings::default().networked()).await.unwrap();
    let old = cluster.leader().await.unwrap();
    let [other, ..] = cluster.others(old)[..] else { panic!("three nodes") };
    let alone = cluster.network().isolate(old);

    until("the others elect a leader", SOON, || write(&cluster, other, "meanwhile")).await.unwrap();
    let not_ready = || async {
        ensure!(!is_ready(&cluster, old).await?, "the node is still ready");
        Ok(())
    };
    until("the old leader is not ready", SOON, not_ready).await.unwrap();
    assert!(write(&cluster, old, "in-vain").await.is_err(), "an isolated leader must not acknowledge writes");

    drop(alone);
    let joined = || async {
        write(&cluster, old, "again").await?;
        let known: Vec<muster_api::Function> = cluster.get(old, "/v1/functions?consistency=local").await?;
        known.iter().find(|function| function.name == "meanwhile").context("it does not know").map(drop)
    };
    until("the old leader has joined again", SOON, joined).await.unwrap();
    cluster.converged(SOON).await.unwrap();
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
        until("the third writes", SOON, || write(&cluster, third, &name)).await.unwrap();
    }
    drop(cut);
    until("the follower writes", SOON, || write(&cluster, follower, "again")).await.unwrap();
    cluster.converged(SOON).await.unwrap();
}
