//! `disk-frozen`: writes and syncs hang, while the node still responds and sends reports.

use anyhow::Result;
use async_trait::async_trait;
use muster_faultdisk::Command;

use super::{Fault, FaultInfo, LASTING_MS, Layer, Prerequisite, Target, node_exit};
use crate::Cluster;

const INFO: FaultInfo =
    FaultInfo::new("disk-frozen", Layer::Disk, LASTING_MS).needing(Prerequisite::Disks).alone();

pub(super) struct DiskFrozen;

#[async_trait]
impl Fault for DiskFrozen {
    fn info(&self) -> &FaultInfo {
        &INFO
    }

    async fn inject(&self, cluster: &Cluster, target: &Target) -> Result<Vec<u64>> {
        let mut before = Vec::new();
        for node in &target.nodes {
            before.push((*node, cluster.disk(*node).tell(&Command::Freeze)?.frozen_requests));
        }
        node_exit::counted(before, |node| Ok(cluster.disk(node).tell(&Command::Counters)?.frozen_requests))
            .await
    }

    async fn heal(&self, cluster: &Cluster, target: &Target) -> Result<()> {
        for node in &target.nodes {
            cluster.disk(*node).tell(&Command::Thaw)?;
        }
        Ok(())
    }
}
