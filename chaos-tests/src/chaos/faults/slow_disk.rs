//! `slow-disk`: each sync takes tens to hundreds of milliseconds longer, by varying times.
//!
//! `throttled-disk`: each sync takes 500 ms, for long enough to check that the cluster works with that.

use anyhow::Result;
use async_trait::async_trait;
use muster_faultdisk::Command;

use super::{Fault, FaultInfo, Layer, Prerequisite, Target, node_exit};
use crate::Cluster;

pub(super) const SLOW_DISK: SlowDisk = SlowDisk {
    info: FaultInfo::new("slow-disk", Layer::Disk, (500, 10_000)).needing(Prerequisite::Disks),
    // From a busy disk to a failing one. With the longest, a leader stops sending.
    delays_ms: &[(20, 10), (80, 40), (250, 125), (500, 250), (1_200, 600)],
};

pub(super) const THROTTLED_DISK: SlowDisk = SlowDisk {
    info: FaultInfo::new("throttled-disk", Layer::Disk, (12_000, 25_000)).needing(Prerequisite::Disks),
    delays_ms: &[(500, 0)],
};

pub(super) struct SlowDisk {
    info: FaultInfo,
    /// The least delay of a sync and the jitter on top of it. The plan chooses one pair.
    delays_ms: &'static [(u64, u64)],
}

#[async_trait]
impl Fault for SlowDisk {
    fn info(&self) -> &FaultInfo {
        &self.info
    }

    async fn inject(&self, cluster: &Cluster, target: &Target) -> Result<Vec<u64>> {
        let choice = usize::try_from(target.choice % self.delays_ms.len() as u64).expect("an index");
        let (sync_ms, jitter_ms) = self.delays_ms[choice];
        let mut before = Vec::new();
        for node in &target.nodes {
            let slow = Command::Slow { sync_ms, jitter_ms };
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
