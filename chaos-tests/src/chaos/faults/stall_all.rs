//! `stall-all`: the storage that all hosts share hangs. Every node must keep its permission lease.

use anyhow::Result;
use async_trait::async_trait;

use super::disk_frozen::DiskFrozen;
use super::{Fault, FaultInfo, Layer, Prerequisite, Target, await_readyz};
use crate::Cluster;

/// Longer than a lease, and than a disk takes to count as frozen.
const INFO: FaultInfo =
    FaultInfo::new("stall-all", Layer::Disk, (6_000, 15_000)).needing(Prerequisite::Disks).everywhere();

pub(super) struct StallAll;

#[async_trait]
impl Fault for StallAll {
    fn info(&self) -> &FaultInfo {
        &INFO
    }

    async fn inject(&self, cluster: &Cluster, target: &Target) -> Result<Vec<u64>> {
        DiskFrozen.inject(cluster, target).await
    }

    async fn last(&self, cluster: &Cluster, target: &Target) -> Result<()> {
        tokio::time::sleep(target.span).await;
        for node in &target.nodes {
            await_readyz(cluster, *node).await?;
        }
        Ok(())
    }

    async fn heal(&self, cluster: &Cluster, target: &Target) -> Result<()> {
        DiskFrozen.heal(cluster, target).await
    }
}
