//! `sync-error`: the next sync fails with EIO, and its data is lost. As on Linux, a second sync would succeed without the
//! data. So the node must end immediately with a clear message, instead of retrying.

use anyhow::Result;
use async_trait::async_trait;
use muster_faultdisk::Command;

use super::{Fault, FaultInfo, Layer, Prerequisite, Target, node_exit};
use crate::Cluster;

const EXIT_MESSAGES: &[&str] = &["Input/output error"];

const INFO: FaultInfo = FaultInfo::new("sync-error", Layer::Disk, (100, 3_000))
    .needing(Prerequisite::Disks)
    .with_exit_messages(EXIT_MESSAGES);

pub(super) struct SyncError;

#[async_trait]
impl Fault for SyncError {
    fn info(&self) -> &FaultInfo {
        &INFO
    }

    async fn inject(&self, cluster: &Cluster, target: &Target) -> Result<Vec<u64>> {
        let mut before = Vec::new();
        for node in &target.nodes {
            cluster.allow_exit(*node, true);
            let counters = cluster.disk(*node).tell(&Command::SyncError { syncs: 1 })?;
            before.push((*node, counters.failed_syncs));
        }
        let mut affected = Vec::new();
        for (node, before) in before {
            if node_exit::grows(cluster, node, before, node_exit::EFFECT_WITHIN, |c| c.failed_syncs).await? {
                node_exit::ends(cluster, node).await?;
                affected.push(node);
            }
        }
        Ok(affected)
    }

    async fn heal(&self, cluster: &Cluster, target: &Target) -> Result<()> {
        node_exit::heal(cluster, target, EXIT_MESSAGES)
    }

    async fn recover(&self, cluster: &Cluster, target: &Target) -> Result<()> {
        node_exit::recover(cluster, target, EXIT_MESSAGES).await
    }
}
