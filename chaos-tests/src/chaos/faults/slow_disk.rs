//! `slow-disk`: each sync takes tens to hundreds of milliseconds longer, by varying times.

use anyhow::Result;
use async_trait::async_trait;
use muster_faultdisk::Command;

use super::{Fault, FaultInfo, Layer, Prerequisite, Target, node_exit};
use crate::Cluster;

/// From a busy disk to a failing one. The longest exceeds the election timeout.
const SYNC_MS: [u64; 4] = [20, 80, 250, 800];

const INFO: FaultInfo = FaultInfo::new("slow-disk", Layer::Disk, (500, 10_000)).needing(Prerequisite::Disks);

pub(super) struct SlowDisk;

#[async_trait]
impl Fault for SlowDisk {
    fn info(&self) -> &FaultInfo {
        &INFO
    }

    async fn inject(&self, cluster: &Cluster, target: &Target) -> Result<Vec<u64>> {
        let choice = usize::try_from(target.choice % SYNC_MS.len() as u64).expect("an index");
        let sync_ms = SYNC_MS[choice];
        let mut before = Vec::new();
        for node in &target.nodes {
            let slow = Command::Slow { sync_ms, jitter_ms: sync_ms / 2 };
            before.push((*node, cluster.disk(*node).tell(&slow)?.slowed_syncs));
        }
        let mut affected = Vec::new();
        for (node, before) in before {
            if node_exit::grows(cluster, node, before, node_exit::EFFECT_WITHIN, |c| c.slowed_syncs).await? {
                affected.push(node);
            }
        }
        Ok(affected)
    }

    async fn heal(&self, cluster: &Cluster, target: &Target) -> Result<()> {
        for node in &target.nodes {
            cluster.disk(*node).tell(&Command::Heal)?;
        }
        Ok(())
    }
}
