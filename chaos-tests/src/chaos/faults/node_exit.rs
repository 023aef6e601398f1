//! Shared by faults that make a node end by itself. The node must end with an expected message, and is then started again,
//! even if it has other faults at the same time.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use muster_faultdisk::{Command, Counters};
use muster_testing::wait::{until, until_within};

use super::Target;
use crate::Cluster;

/// A node that is stopped by another fault is only affected after it continues.
pub(super) const EFFECT_WITHIN: Duration = Duration::from_secs(45);
/// A node ends immediately after a failed write or sync; the rest is for a busy machine.
const ENDS_WITHIN: Duration = Duration::from_secs(10);
pub(super) const POLL: Duration = Duration::from_millis(5);

/// Waits until a counter of a node's disk exceeds `before`. Returns whether it did.
pub(super) async fn grows(
    cluster: &Cluster,
    node: u64,
    before: u64,
    within: Duration,
    counter: impl Fn(Counters) -> u64,
) -> Result<bool> {
    let began = Instant::now();
    while counter(cluster.disk(node).tell(&Command::Counters)?) <= before {
        if began.elapsed() >= within {
            return Ok(false);
        }
        tokio::time::sleep(POLL).await;
    }
    Ok(true)
}

/// Waits until each node's counter exceeds its earlier value. Returns the nodes where it did. Only for events that happen
/// several times a second.
pub(super) async fn counted(before: Vec<(u64, u64)>, count: impl Fn(u64) -> Result<u64>) -> Result<Vec<u64>> {
    let mut affected = Vec::new();
    for (node, before) in before {
        let began = Instant::now();
        while began.elapsed() < EFFECT_WITHIN {
            if count(node)? > before {
                affected.push(node);
                break;
            }
            tokio::time::sleep(POLL).await;
        }
    }
    Ok(affected)
}

/// Checks that an affected node ends. It must not continue after a failed write.
///
/// # Errors
/// If it continues.
pub(super) async fn ends(cluster: &Cluster, node: u64) -> Result<()> {
    until_within(&format!("node {node} ends"), ENDS_WITHIN, || async {
        // A node that is stopped or was restarted meanwhile shows nothing.
        let shows =
            cluster.running().contains(&node) && cluster.ended_within(node, Duration::ZERO).await.is_err();
        ensure!(!shows, "it continues although its disk has failed");
        Ok(())
    })
    .await
}

/// Heals the disks and starts the nodes that have ended because of them.
pub(super) fn heal(cluster: &Cluster, target: &Target, exit_messages: &[&str]) -> Result<()> {
    for node in &target.nodes {
        cluster.disk(*node).tell(&Command::Heal)?;
        cluster.revive(*node, exit_messages)?;
    }
    Ok(())
}

/// Waits until all nodes are ready. Restarts a node that ended after its disk was healed.
pub(super) async fn recover(cluster: &Cluster, target: &Target, exit_messages: &[&str]) -> Result<()> {
    for node in &target.nodes {
        let cuts = || cluster.disk(*node).tell(&Command::Counters).map(|counters| counters.cuts);
        loop {
            let cuts_before = cuts()?;
            revive_until_ready(cluster, *node, exit_messages).await?;
            match cluster.await_ready(*node).await {
                // A power cut at this moment ends the node again. Nothing else may.
                Err(_) if cuts()? > cuts_before => {}
                ready => break ready?,
            }
        }
        cluster.allow_exit(*node, false);
    }
    Ok(())
}

/// Fails if the node has ended without one of `exit_messages`.
async fn revive_until_ready(cluster: &Cluster, node: u64, exit_messages: &[&str]) -> Result<()> {
    until(&format!("node {node} has recovered"), || async {
        cluster.revive(node, exit_messages)?;
        super::readyz(cluster, node).await
    })
    .await
}
