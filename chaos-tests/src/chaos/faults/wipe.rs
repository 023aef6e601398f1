//! `wipe`: a node loses its data and restarts with its old id. It has forgotten its votes and acknowledgements, so it must not
//! take part. It has `raft.rebuild = false` meanwhile, so it must exit. Healing restores its data.

use std::time::Duration;

use anyhow::{Result, ensure};
use async_trait::async_trait;
use muster_testing::wait::until_within;

use super::{Fault, FaultInfo, Layer, Target};
use crate::Cluster;

/// The node is refused with the first message from another node.
const REFUSED_WITHIN: Duration = Duration::from_secs(20);
/// The node's message when it ends.
const REASON: &str = "was lost or replaced";

const INFO: FaultInfo = FaultInfo::new("wipe", Layer::Process, (100, 3_000))
    .sparing_a_majority()
    .restarting()
    .with_exit_messages(&[REASON]);

pub(super) struct Wipe;

#[async_trait]
impl Fault for Wipe {
    fn info(&self) -> &FaultInfo {
        &INFO
    }

    async fn inject(&self, cluster: &Cluster, target: &Target) -> Result<Vec<u64>> {
        let mut logged = Vec::new();
        for node in &target.nodes {
            tokio::task::block_in_place(|| cluster.kill(*node))?;
            logged.push((*node, cluster.log(*node).len()));
            cluster.set_data_aside(*node)?;
            // Then only the other nodes can tell. The founder keeps its file, or it would found a cluster while they are down.
            if *node != 1 && (target.choice >> 8).is_multiple_of(2) {
                cluster.remove_member_file(*node)?;
            }
            cluster.allow_rebuild(*node, false)?;
            cluster.begin(*node)?;
        }
        let mut affected = Vec::new();
        for (node, from) in logged {
            let refused = || async {
                cluster.ended_within(node, Duration::ZERO).await?;
                let log = cluster.log(node);
                let reported = log.get(from..).is_some_and(|reported| reported.contains(REASON));
                ensure!(reported, "its process ended without a message about its data");
                Ok(())
            };
            // If the other nodes have faults too, they may not refuse it in time. Then nothing was tested.
            if until_within("a wiped node leaves", REFUSED_WITHIN, refused).await.is_ok() {
                affected.push(node);
            }
        }
        Ok(affected)
    }

    async fn heal(&self, cluster: &Cluster, target: &Target) -> Result<()> {
        for node in &target.nodes {
            tokio::task::block_in_place(|| cluster.kill(*node))?;
            cluster.put_data_back(*node)?;
            cluster.allow_rebuild(*node, true)?;
            cluster.begin(*node)?;
        }
        Ok(())
    }
}
