//! With the default settings, a cluster works over links with a round trip of 150 ms and on disks whose syncs take 500 ms.

use std::time::Duration;

use anyhow::ensure;
use muster_api::{CallState, Grain};
use muster_chaos::cluster::Link;
use muster_chaos::load::Load;
use muster_chaos::{Cluster, Settings, functions};
use muster_client::{Request, UsageQuery};
use muster_faultdisk::Command;
use muster_testing::wait::{DEADLINE, until};

use crate::needs::FUSE;

const SLOW_LINK: Link = Link::Slow(Duration::from_millis(75));
const SLOW_DISK: Command = Command::Slow { sync_ms: 500, jitter_ms: 0 };

/// A cluster whose function `echo` has a ready instance.
async fn serving(settings: Settings) -> Cluster {
    let cluster = Cluster::start(settings).await.unwrap();
    let mut spec = functions::faulty("echo");
    spec.concurrency = 8;
    spec.scaling.min = 1;
    spec.scaling.max = 1;
    cluster.client().put_function("echo", &spec).await.unwrap();
    cluster.client().wait_ready("echo", DEADLINE).await.unwrap();
    cluster.await_applied().await.unwrap();
    cluster
}

fn slow_down_links(cluster: &Cluster) {
    cluster.numbers().into_iter().for_each(|n| cluster.peer_link(n).set(SLOW_LINK));
}

fn slow_down_disks(cluster: &Cluster, nodes: &[u64]) {
    for n in nodes {
        cluster.disk(*n).tell(&SLOW_DISK).unwrap();
    }
}

async fn term(cluster: &Cluster) -> u64 {
    cluster.get::<muster_api::Cluster>(1, "/v1/cluster").await.unwrap().term
}

/// Deploys, invokes and bills while `echo` is invoked through every node. Nothing may fail, and no node may go down.
async fn works(cluster: &Cluster) {
    let admin = cluster.client();
    let changes = || async {
        let nodes = admin.nodes().await.unwrap();
        nodes.into_iter().map(|node| (node.id, node.condition, node.changed_at)).collect::<Vec<_>>()
    };
    let nodes_before = changes().await;
    let term_before = term(cluster).await;
    let entries: Vec<_> =
        cluster.numbers().into_iter().map(|n| cluster.entry(n, cluster.root_key())).collect();
    let load = Load::start(entries.len(), Duration::from_millis(50), move |worker, _| {
        let entry = entries[worker].clone();
        async move { entry.invoke("echo", "").await.unwrap() }
    });

    // A new function is known at once on the other nodes, and starts on demand.
    cluster.client_at(2).put_function("cold", &functions::faulty("echo")).await.unwrap();
    let cold = async {
        let response = cluster.invoke(3, cluster.root_key(), "cold", "").await.unwrap();
        assert_eq!(response.status, 200, "{response:?}");
    };
    // Too large for the log, so that a majority stores it as a file.
    let in_background = async {
        let id = admin.invoke_async("cold", Request::post("x".repeat(10_000))).await.unwrap();
        let succeeded = || async {
            let invocation = admin.invocation(&id).await?;
            ensure!(invocation.state == CallState::Succeeded, "{invocation:?}");
            Ok(())
        };
        until("the async invocation has succeeded", succeeded).await.unwrap();
    };
    tokio::join!(cold, in_background);

    let outcomes = load.stop().await;
    let failed: Vec<_> = outcomes.iter().map(|outcome| &outcome.value).filter(|r| r.status != 200).collect();
    assert!(failed.is_empty(), "{} of {} failed: {:?}", failed.len(), outcomes.len(), failed[0]);
    let query = UsageQuery { function: Some("echo".into()), by: Some(Grain::Total), ..UsageQuery::default() };
    let billed = || async {
        let billed: u64 = admin.usage(&query).await?.iter().map(|row| row.invocations).sum();
        ensure!(billed == outcomes.len() as u64, "{billed} of {} invocations", outcomes.len());
        Ok(())
    };
    until("all invocations are billed", billed).await.unwrap();
    assert_eq!(changes().await, nodes_before, "the condition of a node has changed");
    // A busy machine may cause one election.
    assert!(term(cluster).await <= term_before + 1, "the leader changes again and again");
}

/// Transfers the leadership to `successor`, kills that node, and writes through the others.
async fn changes_leaders(cluster: &Cluster, successor: u64) {
    assert_eq!(cluster.client().transfer_leadership(Some(successor)).await.unwrap(), successor);
    cluster.kill(successor).unwrap();
    let survivors = cluster.client_of(&cluster.others(successor), cluster.root_key());
    survivors.put_function("after-failover", &functions::command("/never/launched")).await.unwrap();
}

/// Waits until a node logs a delay of at least `least_ms` after `text`.
async fn logs_delay(cluster: &Cluster, n: u64, text: &str, least_ms: u64) {
    let logged = || async {
        let log = cluster.log(n);
        let mut delays =
            log.split(text).skip(1).filter_map(|rest| rest.split(' ').next()?.parse::<u64>().ok());
        ensure!(delays.any(|ms| ms >= least_ms), "{log}");
        Ok(())
    };
    until(&format!("node {n} logs `{text}`"), logged).await.unwrap();
}

#[test(slow)]
#[ignore = "left to .ci/full: adds real delays"]
async fn a_cluster_works_over_slow_links() {
    let cluster = serving(Settings::shipped().proxied()).await;
    slow_down_links(&cluster);
    works(&cluster).await;
    for n in cluster.numbers() {
        logs_delay(&cluster, n, "is slow: a round trip takes ", 150).await;
    }
    let follower = cluster.others(cluster.leader().await.unwrap())[0];
    changes_leaders(&cluster, follower).await;
}

#[test(slow, needs(FUSE))]
#[ignore = "left to .ci/full: adds real delays"]
async fn a_cluster_works_with_one_slow_disk() {
    let settings = Settings::shipped().faulty_disks();
    let cluster = serving(settings).await;
    let slow = cluster.others(cluster.leader().await.unwrap())[0];
    slow_down_disks(&cluster, &[slow]);
    works(&cluster).await;
    logs_delay(&cluster, slow, "disk is slow: a sync took ", 500).await;
    changes_leaders(&cluster, slow).await;
}

#[test(slow, needs(FUSE))]
#[ignore = "left to .ci/full: adds real delays"]
async fn a_cluster_works_with_slow_links_and_disks() {
    let settings = Settings::shipped().faulty_disks();
    let cluster = serving(settings.proxied()).await;
    slow_down_links(&cluster);
    slow_down_disks(&cluster, &[1, 2, 3]);
    works(&cluster).await;
    let follower = cluster.others(cluster.leader().await.unwrap())[0];
    changes_leaders(&cluster, follower).await;
}

#[test(slow, needs(FUSE))]
#[ignore = "left to .ci/full: adds real delays"]
async fn a_slow_cluster_starts_and_grows() {
    let settings = Settings::shipped().faulty_disks();
    let mut cluster = Cluster::start(settings.proxied()).await.unwrap();
    cluster.kill_all().unwrap();
    slow_down_links(&cluster);
    slow_down_disks(&cluster, &[1, 2, 3]);
    cluster.start_all().await.unwrap();
    for _ in 0..2 {
        let joiner = cluster.join().await.unwrap();
        cluster.peer_link(joiner).set(SLOW_LINK);
    }
    cluster.voters_are(&[1, 2, 3, 4, 5]).await.unwrap();
}

#[test(slow)]
#[ignore = "left to .ci/full: adds real delays"]
async fn a_node_without_a_quorum_logs_the_measured_delays() {
    let cluster = Cluster::start(Settings::shipped().nodes(5).proxied()).await.unwrap();
    slow_down_links(&cluster);
    for n in 3..=5 {
        cluster.kill(n).unwrap();
    }
    logs_delay(&cluster, 1, &format!("Node 2 responds at {} in ", cluster.peer_link(2).address()), 150).await;
    logs_delay(&cluster, 1, "A sync of its disk takes ", 0).await;
}
