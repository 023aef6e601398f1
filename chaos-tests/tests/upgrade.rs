//! Rolling upgrades. Some processes claim to be a made-up next release: see `Cluster::claim_versions`.
//!
//! Only debug builds support this, as built by `cargo test`.
#![cfg(debug_assertions)]

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;
use muster_api::VersionRange;
use muster_chaos::load::{Load, Outcome};
use muster_chaos::{Cluster, Settings, functions};
use muster_client::{Client, Error};
use muster_testing::wait::{stays, until};

/// Several times the interval in which the leader checks the members' versions.
const A_WHILE: Duration = Duration::from_secs(3);
/// The newest cluster version of this release.
const CURRENT: u16 = 20;
/// The cluster version that only the made-up next release supports.
const NEWEST: u16 = CURRENT + 1;
const PREVIOUS: &str = "1..19";
const OLD: Option<&str> = None;
const NEW: Option<&str> = Some("1..21");
/// How many writes must be acknowledged in each intermediate state.
const WRITES: usize = 20;

/// With frequent snapshots, so that nodes of both releases exchange them.
fn old() -> Settings {
    Settings::default().set("raft.snapshot_after_entries", 60).set("raft.keep_entries", 20)
}

/// Restarts a node as another release.
async fn switch(cluster: &Cluster, n: u64, to: Option<&str>) {
    cluster.terminate(n).unwrap();
    assert!(cluster.ended(n).await.unwrap().success());
    cluster.claim_versions(n, to);
    cluster.begin(n).unwrap();
    cluster.await_ready(n).await.unwrap();
}

/// Checks the cluster version on all nodes.
async fn is_at(cluster: &Cluster, version: u16) -> anyhow::Result<()> {
    for n in cluster.numbers() {
        let view: muster_api::Cluster = cluster.get(n, "/v1/cluster").await?;
        ensure!(view.version == version, "node {n} sees version {}", view.version);
    }
    Ok(())
}

async fn is_held_back_by(cluster: &Cluster, at: u64, nodes: &[u64]) -> anyhow::Result<()> {
    let view: muster_api::Cluster = cluster.get(at, "/v1/cluster").await?;
    let by = view.next_version.as_ref().map(|next| &next.held_back_by);
    let by: BTreeSet<u64> = by.into_iter().flatten().map(|by| by.node).collect();
    ensure!(view.version == CURRENT && by == nodes.iter().copied().collect(), "{view:?}");
    Ok(())
}

async fn write(client: Client, writer: usize, turn: usize) -> (String, Result<(), Error>) {
    let name = format!("w-{writer}-{turn}");
    let written = client.put_function(&name, &functions::command("/never/launched")).await;
    (name, written.map(drop))
}

/// The versions in the audit log's records of upgrades.
async fn recorded_upgrades(cluster: &Cluster) -> Vec<u16> {
    let audit = cluster.client().audit(None, None).await.unwrap();
    let upgrades = audit.iter().filter(|record| record.action == "cluster.version");
    upgrades.map(|record| record.object.parse().unwrap()).collect()
}

#[test]
async fn a_new_cluster_begins_at_the_newest_version() {
    let cluster = Cluster::start(Settings::shipped().patient()).await.unwrap();
    is_at(&cluster, CURRENT).await.unwrap();
    assert_eq!(recorded_upgrades(&cluster).await, Vec::<u16>::new());
}

#[test]
async fn a_cluster_of_the_previous_release_rises_in_one_step_with_its_last_node() {
    let cluster = Cluster::start(Settings::shipped().patient().versions(PREVIOUS)).await.unwrap();
    let mut upgrades = recorded_upgrades(&cluster).await;
    for n in [1, 2] {
        switch(&cluster, n, None).await;
    }
    stays("the version is that of node 3", A_WHILE, || is_at(&cluster, CURRENT - 1)).await.unwrap();
    switch(&cluster, 3, None).await;
    until("the version is raised", || is_at(&cluster, CURRENT)).await.unwrap();
    upgrades.push(CURRENT);
    assert_eq!(recorded_upgrades(&cluster).await, upgrades);
}

#[test(slow)]
#[ignore = "left to .ci/full: restarts nodes under load"]
async fn a_rolling_upgrade_under_load_loses_nothing() {
    let mut cluster = Cluster::start(old()).await.unwrap();
    let acknowledged = std::sync::Arc::new(std::sync::atomic::AtomicUsize::new(0));
    let writes = {
        let client = cluster.client();
        let acknowledged = std::sync::Arc::clone(&acknowledged);
        Load::start(3, Duration::from_millis(5), move |writer, turn| {
            let client = client.clone();
            let acknowledged = std::sync::Arc::clone(&acknowledged);
            async move {
                let written = write(client, writer, turn).await;
                if written.1.is_ok() {
                    acknowledged.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                }
                written
            }
        })
    };
    let more = || async {
        let before = acknowledged.load(std::sync::atomic::Ordering::Relaxed);
        let enough = || async {
            let now = acknowledged.load(std::sync::atomic::Ordering::Relaxed);
            ensure!(now >= before + WRITES, "{} of {WRITES}", now - before);
            Ok(())
        };
        until("writes are acknowledged", enough).await.unwrap();
    };
    more().await;

    // The leader last, as operators do. One node is downgraded once.
    let leader = cluster.leader().await.unwrap();
    let mut order: Vec<u64> = cluster.numbers().into_iter().filter(|n| *n != leader).collect();
    order.push(leader);
    switch(&cluster, order[0], NEW).await;
    more().await;
    switch(&cluster, order[0], OLD).await;
    more().await;
    for (done, n) in (1..).zip(order.iter().copied()) {
        switch(&cluster, n, NEW).await;
        more().await;
        let left = &order[done..];
        if left.is_empty() {
            break;
        }
        // If the leader is old itself, it does not know the next version.
        let held = || async {
            is_at(&cluster, CURRENT).await?;
            let view: muster_api::Cluster = cluster.get(n, "/v1/cluster").await?;
            for node in &view.nodes {
                let newest = if left.contains(&node.id) { CURRENT } else { NEWEST };
                let want = VersionRange { oldest: 1, newest };
                ensure!(node.versions == Some(want), "{view:?}");
            }
            is_held_back_by(&cluster, n, left).await
        };
        until("the reason for the delay is shown", held).await.unwrap();
        stays("the version stays", A_WHILE, || is_at(&cluster, CURRENT)).await.unwrap();
    }
    until("the version is raised", || is_at(&cluster, NEWEST)).await.unwrap();
    assert_eq!(cluster.metric(1, "muster_cluster_version").await.unwrap(), u64::from(NEWEST));
    more().await;
    let outcomes = writes.stop().await;
    let written: BTreeSet<String> = acknowledged_of(outcomes);
    cluster.converged().await.unwrap();
    for n in cluster.numbers() {
        let there = cluster.client_at(n).functions().await.unwrap();
        let there: BTreeSet<String> = there.into_iter().map(|function| function.name).collect();
        let lost: Vec<_> = written.difference(&there).collect();
        assert!(lost.is_empty(), "node {n} lost {lost:?}");
    }

    // The old release can no longer be used, neither with a member's data nor to join.
    let n = order[0];
    cluster.kill(n).unwrap();
    cluster.claim_versions(n, OLD);
    cluster.begin(n).unwrap();
    assert!(!cluster.ended(n).await.unwrap().success());
    let reported = cluster.log(n);
    let clear =
        &format!("the cluster is at version {NEWEST}, and this muster-node supports only 1 to {CURRENT}");
    assert!(reported.contains(clear), "{reported}");
    cluster.claim_versions(n, NEW);
    cluster.begin(n).unwrap();
    cluster.await_ready(n).await.unwrap();

    let joiner = cluster.join().await.unwrap();
    assert!(!cluster.ended(joiner).await.unwrap().success());
    let reported = cluster.log(joiner);
    assert!(reported.contains("refuses this node") && reported.contains(clear), "{reported}");
    cluster.claim_versions(joiner, NEW);
    cluster.begin(joiner).unwrap();
    cluster.await_ready(joiner).await.unwrap();
    until("the new node has the version", || is_at(&cluster, NEWEST)).await.unwrap();
}

fn acknowledged_of(outcomes: Vec<Outcome<(String, Result<(), Error>)>>) -> BTreeSet<String> {
    let values = outcomes.into_iter().map(|outcome| outcome.value);
    values.filter(|(_, written)| written.is_ok()).map(|(name, _)| name).collect()
}

#[test]
#[ignore = "left to .ci/full: depends on real leases and failure detection"]
async fn an_offline_member_delays_the_new_version_until_it_is_removed() {
    let mut cluster = Cluster::start(old()).await.unwrap();
    cluster.kill(3).unwrap();
    for n in [1, 2] {
        cluster.kill(n).unwrap();
        cluster.claim_versions(n, NEW);
        cluster.begin(n).unwrap();
    }
    for n in [1, 2] {
        cluster.await_ready(n).await.unwrap();
    }
    let held = || async { is_held_back_by(&cluster, 1, &[3]).await };
    until("node 3 delays the version", held).await.unwrap();
    stays("the version stays", A_WHILE, held).await.unwrap();
    cluster.remove(3, true).await.unwrap();
    cluster.kill_and_retire(3).unwrap();
    until("the version is raised without it", || is_at(&cluster, NEWEST)).await.unwrap();
}

#[test]
async fn an_operator_can_hold_the_version() {
    let cluster = Cluster::start(old().patient().nodes(1).set("raft.hold_version", true)).await.unwrap();
    let is_held = || async {
        let view: muster_api::Cluster = cluster.get(1, "/v1/cluster").await?;
        let by: Vec<u64> =
            view.next_version.iter().flat_map(|next| &next.held_back_by).map(|by| by.node).collect();
        ensure!(view.version == CURRENT - 1 && by == [1], "{view:?}");
        Ok(())
    };
    until("node 1 holds", is_held).await.unwrap();
    stays("the version stays", A_WHILE, is_held).await.unwrap();
    let unpin = || async { cluster.client().unpin_role("root").await };
    let refused = unpin().await.unwrap_err().to_string();
    assert!(refused.contains("needs version 20") && refused.contains("hold_version"), "{refused}");
    let config = std::fs::read_to_string(cluster.config_file(1)).unwrap();
    let config = config.replace("hold_version = true", "hold_version = false");
    std::fs::write(cluster.config_file(1), config).unwrap();
    switch(&cluster, 1, NEW).await;
    until("the version is raised", || is_at(&cluster, NEWEST)).await.unwrap();
    unpin().await.unwrap();
}
