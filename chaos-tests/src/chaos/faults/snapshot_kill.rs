//! `snapshot-kill`: a node is stopped until the others have purged the log entries that it misses. After its restart it needs
//! a snapshot, and is killed repeatedly while it receives or installs it. Its log shows when the installation starts.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use async_trait::async_trait;
use futures_util::future::join_all;
use muster_testing::wait::until_within;
use tokio::time::timeout;

use super::{Fault, FaultInfo, Layer, Prerequisite, Target, log_growth};
use crate::Cluster;

/// More entries than the others keep in their logs: see `run`.
const BEHIND_ENTRIES: u64 = 1_200;
/// If other faults prevent writes for this long, nothing is tested.
const FILLED_WITHIN: Duration = Duration::from_secs(30);
const STARTS_WITHIN: Duration = Duration::from_secs(20);
const ANSWERS_WITHIN: Duration = Duration::from_secs(1);
const KILLS: u64 = 3;
/// The longest time from its first response to the first kill.
const LIVES_MAX_MS: u64 = 60;
/// The longest time from the start of an installation to a later kill.
const INSTALLS_MAX_MS: u64 = 12;
/// What openraft logs when an installation starts, and how long to wait for it.
const INSTALLS: &str = "install_full_snapshot";
const INSTALLS_WITHIN: Duration = Duration::from_secs(15);

const INFO: FaultInfo = FaultInfo::new("snapshot-kill", Layer::Process, (50, 500))
    .needing(Prerequisite::Log(log_growth::LOG))
    .sparing_a_majority()
    .restarting();

pub(super) struct SnapshotKill;

#[async_trait]
impl Fault for SnapshotKill {
    fn info(&self) -> &FaultInfo {
        &INFO
    }

    async fn inject(&self, cluster: &Cluster, target: &Target) -> Result<Vec<u64>> {
        for node in &target.nodes {
            tokio::task::block_in_place(|| cluster.kill(*node))?;
        }
        if fill(cluster, &target.nodes).await.is_err() {
            return Ok(Vec::new());
        }
        let mut affected = Vec::new();
        for node in &target.nodes {
            let from = cluster.log_bytes(*node);
            let installs = || cluster.log_since(*node, from).contains(INSTALLS);
            for kill in 0..KILLS {
                cluster.begin(*node)?;
                let moment = target.choice >> (8 * kill);
                if kill == 0 {
                    let answers = || async { cluster.applied(*node).await };
                    let _late = until_within("it answers", STARTS_WITHIN, answers).await;
                    tokio::time::sleep(Duration::from_millis(moment % LIVES_MAX_MS)).await;
                } else {
                    let began = Instant::now();
                    while !installs() && began.elapsed() < INSTALLS_WITHIN {
                        tokio::time::sleep(Duration::from_millis(2)).await;
                    }
                    tokio::time::sleep(Duration::from_millis(moment % INSTALLS_MAX_MS)).await;
                }
                tokio::task::block_in_place(|| cluster.kill(*node))?;
                if installs() {
                    // The installation is complete, so there will be no other one.
                    affected.push(*node);
                    break;
                }
            }
        }
        Ok(affected)
    }

    async fn heal(&self, cluster: &Cluster, target: &Target) -> Result<()> {
        target.nodes.iter().try_for_each(|node| cluster.begin(*node))
    }
}

/// Writes until the log has grown so much that its present end will be purged.
async fn fill(cluster: &Cluster, absent: &[u64]) -> Result<()> {
    let present: Vec<u64> = cluster.running().into_iter().filter(|node| !absent.contains(node)).collect();
    // Other faults may kill or pause any of these nodes meanwhile.
    let applied = || async {
        let answers = present.iter().map(|node| timeout(ANSWERS_WITHIN, cluster.applied(*node)));
        join_all(answers).await.into_iter().flatten().flatten().max()
    };
    let from = applied().await.context("no node answers")?;
    let enough = || async { Ok(applied().await.is_some_and(|index| index >= from + BEHIND_ENTRIES)) };
    log_growth::write_until(cluster, &present, 0, FILLED_WITHIN, enough).await
}
