//! The power of all nodes is cut during writes. All acknowledged writes must survive.
//!
//! The environment variable `MUSTER_POWER_CUTS` sets the number of repetitions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::ensure;
use muster_api::{CallState, Function};
use muster_chaos::load::{Load, Outcome};
use muster_chaos::{Cluster, Settings, functions};
use muster_client::Request;
use muster_faultdisk::{Command, Survivors};
use muster_testing::wait::{holds, until, until_within};
use serde_json::Value;

use crate::needs::FUSE;

const CUTS: u64 = 4;
const WRITERS: usize = 6;
/// The writes of each writer before the power is cut.
const WRITES: u64 = 15;

/// A function's name, its last value that was certainly written, and whether it was acknowledged.
type WriterProgress = (String, u64, bool);

#[test(slow, needs(FUSE))]
#[ignore = "left to .ci/full: restarts nodes under load"]
async fn a_power_cut_of_all_nodes_loses_no_acknowledged_write() {
    let cuts = std::env::var("MUSTER_POWER_CUTS").map_or(CUTS, |cuts| cuts.parse().unwrap());
    // Low, so that the power is also cut while snapshots are written.
    let settings = Settings::default()
        .faulty_disks()
        .set("raft.snapshot_after_entries", 60)
        .set("raft.keep_entries", 20);
    let cluster = Cluster::start(settings).await.unwrap();
    let mut least: BTreeMap<String, u64> = BTreeMap::new();
    let mut dropped = 0;
    for cut in 0..cuts {
        let writes = write(&cluster, cut);
        let written = || async {
            for writer in 0..WRITERS {
                let view: Function = cluster.get(1, &format!("/v1/functions/f-{writer}")).await?;
                ensure!(value(&view) >= cut * 100_000 + WRITES, "{writer} has written {}", value(&view));
            }
            Ok(())
        };
        until("all writers have written", written).await.unwrap();
        let survivors = if cut % 2 == 0 { Survivors::None } else { Survivors::Some { seed: cut } };
        dropped += power_cut(&cluster, survivors).await;
        for Outcome { value: (name, value, acknowledged), .. } in writes.stop().await {
            if acknowledged {
                let most = least.entry(name).or_default();
                *most = value.max(*most);
            }
        }
        cluster.start_all().await.unwrap();
        for node in cluster.numbers() {
            for (name, least) in &least {
                let found: Function = cluster.get(node, &format!("/v1/functions/{name}")).await.unwrap();
                let found = value(&found);
                assert!(
                    found >= *least,
                    "cut {cut}: node {node} has {found} of {name}, acknowledged {least}"
                );
            }
        }
        cluster.converged().await.unwrap();
    }
    assert_eq!(least.len(), WRITERS);
    assert!(dropped > 0, "{cuts} power cuts lost no unsynced data, so nothing was tested");
}

#[test(needs(FUSE))]
#[ignore = "left to .ci/full: restarts nodes under load"]
async fn a_power_cut_of_all_nodes_loses_no_accepted_invocation() {
    let cluster = Cluster::start(Settings::shipped().faulty_disks()).await.unwrap();
    let mut spec = functions::faulty("echo");
    spec.concurrency = 8;
    cluster.client().put_function("echo", &spec).await.unwrap();
    let client = cluster.client();
    let accepted = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&accepted);
    let invocations = Load::start(WRITERS, Duration::from_millis(1), move |_, turn| {
        let client = client.clone();
        let counter = Arc::clone(&counter);
        async move {
            // Small bodies are in the log, and large ones in files.
            let bytes = if turn % 2 == 0 { 100_000 } else { 5 };
            let sent = client.invoke_async("echo", Request::post("x".repeat(bytes)).path("?work_ms=200"));
            let id = tokio::time::timeout(Duration::from_secs(2), sent).await.ok()?.ok()?;
            counter.fetch_add(1, Ordering::Relaxed);
            Some((id, bytes))
        }
    });
    holds(|| accepted.load(Ordering::Relaxed) >= 40).await;
    power_cut(&cluster, Survivors::None).await;
    let outcomes = invocations.stop().await;
    cluster.start_all().await.unwrap();
    let client = cluster.client();
    for (id, bytes) in outcomes.into_iter().filter_map(|outcome| outcome.value) {
        let seen = until("the invocation has succeeded", async || {
            let found = client.invocation(&id).await?;
            ensure!(found.state == CallState::Succeeded, "{found:?}");
            let body = client.invocation_result(&id).await?.body.bytes().await?;
            Ok(serde_json::from_slice::<Value>(&body)?)
        });
        assert_eq!(seen.await.unwrap()["body_bytes"], bytes);
    }
}

/// After a failed sync, the page cache contains data that is not on the disk. A restarted node reads this data, but must not
/// acknowledge anything that depends on it.
#[test(needs(FUSE))]
#[ignore = "left to .ci/full: restarts nodes under load"]
async fn a_restart_after_a_failed_sync_does_not_trust_the_page_cache() {
    let cluster = Cluster::start(Settings::default().faulty_disks()).await.unwrap();
    for turn in 0..3 {
        let node = turn % 3 + 1;
        let writes = write(&cluster, turn);
        cluster.disk(node).tell(&Command::SyncError { syncs: 1 }).unwrap();
        cluster.ended(node).await.unwrap();
        assert!(cluster.log(node).contains("Input/output error"), "the log has no reason for the end");
        cluster.begin(node).unwrap();
        cluster.await_ready(node).await.unwrap();
        let counters = cluster.disk(node).tell(&Command::Cut { survivors: Survivors::None }).unwrap();
        assert_eq!(counters.failed_syncs, turn / 3 + 1);
        cluster.restart(node).await.unwrap();
        drop(writes.stop().await);
        cluster.converged().await.unwrap();
    }
}

/// sled syncs its file in the background after it has shortened it, and may ignore the result.
#[test(needs(FUSE))]
async fn a_node_ends_if_a_sync_of_its_database_fails_for_someone_else() {
    let cluster = Cluster::start(Settings::default().patient().faulty_disks()).await.unwrap();
    cluster.allow_exit(1, true);
    let database = std::fs::File::open(cluster.database_file(1)).unwrap();
    // The node must not be the one that sees the error first.
    cluster.pause(1).unwrap();
    cluster.disk(1).tell(&Command::SyncError { syncs: 1 }).unwrap();
    database.sync_all().unwrap_err();
    cluster.resume(1).unwrap();
    let writes = write(&cluster, 0);
    cluster.ended(1).await.unwrap();
    assert!(cluster.log(1).contains("Input/output error"), "the log has no reason for the end");
    drop(writes.stop().await);
}

/// Writers that each write increasing values to their own function.
fn write(cluster: &Cluster, cut: u64) -> Load<WriterProgress> {
    let client = cluster.client();
    Load::start(WRITERS, Duration::from_millis(1), move |writer, turn| {
        let client = client.clone();
        async move {
            let name = format!("f-{writer}");
            let value = cut * 100_000 + turn as u64;
            let mut spec = functions::command("/never/launched");
            spec.env.insert("VALUE".into(), value.to_string());
            // After the power cut there will be no response.
            let put = tokio::time::timeout(Duration::from_secs(2), client.put_function(&name, &spec)).await;
            (name, value, put.is_ok_and(|put| put.is_ok()))
        }
    })
}

fn value(function: &Function) -> u64 {
    function.spec.env.get("VALUE").and_then(|value| value.parse().ok()).unwrap_or(0)
}

/// Cuts the power of each disk at its next write and kills the nodes. Returns how many bytes were lost.
async fn power_cut(cluster: &Cluster, survivors: Survivors) -> u64 {
    let tell = |node, command| cluster.disk(node).tell(&command).unwrap();
    let mut before = BTreeMap::new();
    for node in cluster.numbers() {
        before.insert(node, tell(node, Command::CutAtWrite { survivors }));
    }
    let cut = || async {
        for (node, before) in &before {
            ensure!(tell(*node, Command::Counters).cuts > before.cuts, "node {node} has not written since");
        }
        Ok(())
    };
    // After a majority is down, the last node may have nothing to write.
    if until_within("all disks have lost their power", Duration::from_secs(2), cut).await.is_err() {
        for node in cluster.numbers() {
            tell(node, Command::Cut { survivors });
        }
    }
    cluster.kill_all().unwrap();
    cluster.numbers().into_iter().for_each(|node| cluster.lose_memory(node));
    before
        .iter()
        .map(|(node, before)| tell(*node, Command::Counters).dropped_bytes - before.dropped_bytes)
        .sum()
}
