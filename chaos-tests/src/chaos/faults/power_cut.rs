//! `power-cut`: the node is killed in the middle of a write, and its disk loses data that was not synced. Depending on the
//! plan, none of it survives, or a part: complete writes, incomplete ones, or some changes of directories.

use std::time::Duration;

use anyhow::Result;
use async_trait::async_trait;
use muster_faultdisk::{Command, Survivors};

use super::{Fault, FaultInfo, Layer, Prerequisite, Target, node_exit};
use crate::Cluster;

pub(in crate::chaos) const NAME: &str = "power-cut";
/// The node may see an error of its disk just before it is killed.
const EXIT_MESSAGES: &[&str] = &["Input/output error"];
/// Under load, a node writes all the time. Without a write in this time, the power is cut anyway.
const WRITES_WITHIN: Duration = Duration::from_secs(1);

const INFO: FaultInfo = FaultInfo::new(NAME, Layer::Process, (100, 5_000))
    .needing(Prerequisite::Disks)
    .restarting()
    .with_exit_messages(EXIT_MESSAGES);

pub(super) struct PowerCut;

#[async_trait]
impl Fault for PowerCut {
    fn info(&self) -> &FaultInfo {
        &INFO
    }

    async fn inject(&self, cluster: &Cluster, target: &Target) -> Result<Vec<u64>> {
        let survivors = match target.choice % 2 {
            0 => Survivors::None,
            _ => Survivors::Some { seed: target.choice },
        };
        let mut before = Vec::new();
        for node in &target.nodes {
            let counters = cluster.disk(*node).tell(&Command::CutAtWrite { survivors })?;
            before.push((*node, counters.cuts));
        }
        let mut affected = Vec::new();
        for (node, before) in before {
            if !node_exit::grows(cluster, node, before, WRITES_WITHIN, |c| c.cuts).await? {
                cluster.disk(node).tell(&Command::Cut { survivors })?;
            }
            tokio::task::block_in_place(|| cluster.kill(node))?;
            cluster.kill_helper(node, "muster-volumes");
            cluster.lose_memory(node);
            let after = cluster.disk(node).tell(&Command::Counters)?;
            if after.cuts == before + 1 && !cluster.running().contains(&node) {
                affected.push(node);
            }
        }
        Ok(affected)
    }

    async fn heal(&self, cluster: &Cluster, target: &Target) -> Result<()> {
        target.nodes.iter().try_for_each(|node| cluster.begin(*node))
    }
}
