//! `disk-full`: writes that extend a file fail with ENOSPC. If no node is affected, all writes fail. A node that cannot
//! write must end with a clear message, and recover when there is space again.

use std::time::Duration;

use anyhow::Result;
use async_trait::async_trait;
use muster_faultdisk::Command;

use super::{Fault, FaultInfo, Layer, Prerequisite, Target, node_exit};
use crate::Cluster;

pub(super) const EXIT_MESSAGES: &[&str] = &["No space left on device"];
/// A store that reuses its files may need no new space for a long time.
const GROWS_WITHIN: Duration = Duration::from_secs(2);

const INFO: FaultInfo = FaultInfo::new("disk-full", Layer::Disk, (200, 5_000))
    .needing(Prerequisite::Disks)
    .with_exit_messages(EXIT_MESSAGES);

pub(super) struct DiskFull;

#[async_trait]
impl Fault for DiskFull {
    fn info(&self) -> &FaultInfo {
        &INFO
    }

    async fn inject(&self, cluster: &Cluster, target: &Target) -> Result<Vec<u64>> {
        let mut before = Vec::new();
        for node in &target.nodes {
            cluster.allow_exit(*node, true);
            let counters = cluster.disk(*node).tell(&Command::Full { overwrites: false })?;
            before.push((*node, counters.refused_full));
        }
        let mut affected = Vec::new();
        for (node, before) in before {
            let refused = |within| node_exit::grows(cluster, node, before, within, |c| c.refused_full);
            if !refused(GROWS_WITHIN).await? {
                cluster.disk(node).tell(&Command::Full { overwrites: true })?;
                if !refused(node_exit::EFFECT_WITHIN).await? {
                    continue;
                }
            }
            affected.push(node);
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
