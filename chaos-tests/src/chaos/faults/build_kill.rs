//! `build-kill`: a node is killed while it builds a snapshot. Its log shows when the build starts and when the snapshot is
//! complete.

use std::time::{Duration, Instant};

use anyhow::Result;
use async_trait::async_trait;

use super::{Fault, FaultInfo, Layer, Prerequisite, Target, log_growth};
use crate::Cluster;

/// What openraft logs when it starts to build a snapshot, and when it is complete.
const BEGINS: &str = "push snapshot building command";
const BUILT: &str = "update_snapshot: ";
/// If other faults prevent writes for this long, nothing is tested.
const BEGINS_WITHIN: Duration = Duration::from_secs(20);
/// A debug build takes about ten milliseconds to encode and store a snapshot. After a snapshot that was complete before
/// the kill, the next kill comes earlier.
const BUILDS_MAX_MS: u64 = 25;
const POLL: Duration = Duration::from_millis(1);
/// Attempts to kill the node during a build.
const KILLS: u64 = 4;

const INFO: FaultInfo = FaultInfo::new("build-kill", Layer::Process, (50, 2_000))
    .needing(Prerequisite::Log(log_growth::LOG))
    .restarting();

pub(super) struct BuildKill;

#[async_trait]
impl Fault for BuildKill {
    fn info(&self) -> &FaultInfo {
        &INFO
    }

    async fn inject(&self, cluster: &Cluster, target: &Target) -> Result<Vec<u64>> {
        let mut affected = Vec::new();
        let mut killed = None;
        for node in &target.nodes {
            // Without a majority there are no writes, and no snapshot is built.
            killed.replace(*node).map_or(Ok(()), |before| start_again(cluster, before))?;
            for kill in 0..KILLS {
                start_again(cluster, *node)?;
                let longest_ms = BUILDS_MAX_MS >> (2 * kill);
                let delay = Duration::from_millis((target.choice >> (8 * kill)) % longest_ms.max(1));
                if kill_in_building(cluster, *node, delay).await? {
                    affected.push(*node);
                    break;
                }
            }
        }
        Ok(affected)
    }

    async fn heal(&self, cluster: &Cluster, target: &Target) -> Result<()> {
        target.nodes.iter().try_for_each(|node| start_again(cluster, *node))
    }
}

fn start_again(cluster: &Cluster, node: u64) -> Result<()> {
    if cluster.running().contains(&node) { Ok(()) } else { cluster.begin(node) }
}

/// Writes until the node builds a snapshot, and kills it after `delay`. Returns whether the build was incomplete.
async fn kill_in_building(cluster: &Cluster, node: u64, delay: Duration) -> Result<bool> {
    let from = cluster.log_bytes(node);
    let counts = || {
        let reported = cluster.log_since(node, from);
        (reported.matches(BEGINS).count(), reported.matches(BUILT).count())
    };
    let watched = async {
        let began = Instant::now();
        while began.elapsed() < BEGINS_WITHIN {
            let (begun, built) = counts();
            if begun > built {
                tokio::time::sleep(delay).await;
                tokio::task::block_in_place(|| cluster.kill(node))?;
                return Ok(true);
            }
            tokio::time::sleep(POLL).await;
        }
        anyhow::Ok(false)
    };
    let nodes = cluster.running();
    let filled = log_growth::write_until(cluster, &nodes, 0, BEGINS_WITHIN, || async { Ok(false) });
    let killed = tokio::select! {
        killed = watched => killed?,
        // It only ends with an error, if no write was possible.
        _finished = filled => false,
    };
    let (begun, built) = counts();
    Ok(killed && begun > built)
}
