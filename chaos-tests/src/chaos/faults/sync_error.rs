//! `sync-error`: the next sync fails with EIO, and its data is lost. As on Linux, a second sync would succeed without the
//! data. So if it was a sync of the store, the node must end with a clear message before it acknowledges anything else. If it was
//! that of another file, such as the body of a background call, only this file is lost, and another sync is made to fail.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use anyhow::Result;
use async_trait::async_trait;
use futures_util::future::try_join_all;
use muster_faultdisk::Command;

use super::{Fault, FaultInfo, Layer, Prerequisite, Target, node_exit};
use crate::Cluster;

const EXIT_MESSAGES: &[&str] = &["Input/output error"];
/// How long to wait after a failed sync of another file for the node to end, before another sync is made to fail.
const OTHER_EXIT_WITHIN: Duration = Duration::from_secs(2);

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
        let ended = try_join_all(target.nodes.iter().map(|node| fail_sync_of_store(cluster, *node))).await?;
        Ok(ended.into_iter().flatten().collect())
    }

    async fn heal(&self, cluster: &Cluster, target: &Target) -> Result<()> {
        node_exit::heal(cluster, target, EXIT_MESSAGES)
    }

    async fn recover(&self, cluster: &Cluster, target: &Target) -> Result<()> {
        node_exit::recover(cluster, target, EXIT_MESSAGES).await
    }
}

/// Makes syncs fail, one at a time, until one of the store has failed. Returns the node, unless it made no such sync.
async fn fail_sync_of_store(cluster: &Cluster, node: u64) -> Result<Option<u64>> {
    cluster.allow_exit(node, true);
    let began = Instant::now();
    while let Some(left) = node_exit::EFFECT_WITHIN.checked_sub(began.elapsed()) {
        let before = cluster.disk(node).tell(&Command::SyncError { syncs: 1 })?;
        if !node_exit::grows(cluster, node, before.failed_syncs, left, |c| c.failed_syncs).await? {
            break;
        }
        let failed = cluster.disk(node).tell(&Command::Counters)?.failed_inode;
        let database = match fs::metadata(cluster.database_file(node)) {
            // The node's data was wiped.
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            found => Some(found?.ino()),
        };
        if database == Some(failed) {
            node_exit::ends(cluster, node).await?;
            return Ok(Some(node));
        }
        // A starting node also ends if it cannot sync another file.
        if cluster.ended_within(node, OTHER_EXIT_WITHIN).await.is_ok() {
            return Ok(Some(node));
        }
    }
    Ok(None)
}
