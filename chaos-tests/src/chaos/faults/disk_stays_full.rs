//! `disk-stays-full`: like `disk-full`, but it lasts. A node that exits is restarted on its full disk, as by systemd.

use std::time::Instant;

use anyhow::Result;
use async_trait::async_trait;

use super::disk_full::{DiskFull, EXIT_MESSAGES};
use super::{Fault, FaultInfo, LASTING_MS, Layer, Prerequisite, RESTART_AFTER, Target};
use crate::Cluster;

const INFO: FaultInfo = FaultInfo::new("disk-stays-full", Layer::Disk, LASTING_MS)
    .needing(Prerequisite::Disks)
    .with_exit_messages(EXIT_MESSAGES)
    .alone();

pub(super) struct DiskStaysFull;

#[async_trait]
impl Fault for DiskStaysFull {
    fn info(&self) -> &FaultInfo {
        &INFO
    }

    async fn inject(&self, cluster: &Cluster, target: &Target) -> Result<Vec<u64>> {
        DiskFull.inject(cluster, target).await
    }

    async fn last(&self, cluster: &Cluster, target: &Target) -> Result<()> {
        let began = Instant::now();
        while began.elapsed() < target.span {
            for node in &target.nodes {
                cluster.revive(*node, EXIT_MESSAGES)?;
            }
            tokio::time::sleep(RESTART_AFTER).await;
        }
        Ok(())
    }

    async fn heal(&self, cluster: &Cluster, target: &Target) -> Result<()> {
        DiskFull.heal(cluster, target).await
    }

    async fn recover(&self, cluster: &Cluster, target: &Target) -> Result<()> {
        DiskFull.recover(cluster, target).await
    }
}
