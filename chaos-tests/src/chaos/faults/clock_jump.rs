//! `clock-jump`: a node's wall clock jumps forward or back, as after a manual change or an error of a time server. Healing
//! sets it right again.

use anyhow::Result;
use async_trait::async_trait;

use super::{Fault, FaultInfo, Layer, Prerequisite, Target, node_exit};
use crate::Cluster;

/// The possible jumps.
const JUMPS_MS: [i64; 10] =
    [100, -100, 1_500, -1_500, 10_000, -10_000, 300_000, -300_000, 7_200_000, -7_200_000];

const INFO: FaultInfo =
    FaultInfo::new("clock-jump", Layer::Clock, (200, 10_000)).needing(Prerequisite::Clocks);

pub(super) struct ClockJump;

#[async_trait]
impl Fault for ClockJump {
    fn info(&self) -> &FaultInfo {
        &INFO
    }

    async fn inject(&self, cluster: &Cluster, target: &Target) -> Result<Vec<u64>> {
        let choice = usize::try_from(target.choice % JUMPS_MS.len() as u64).expect("an index");
        let mut before = Vec::new();
        for node in &target.nodes {
            let clock = cluster.clock(*node);
            before.push((*node, clock.shifted_readings()?));
            clock.shift_ms(JUMPS_MS[choice])?;
        }
        node_exit::counted(before, |node| cluster.clock(node).shifted_readings()).await
    }

    async fn heal(&self, cluster: &Cluster, target: &Target) -> Result<()> {
        target.nodes.iter().try_for_each(|node| cluster.clock(*node).shift_ms(0))
    }
}
