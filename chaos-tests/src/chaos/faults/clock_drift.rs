//! `clock-drift`: all clocks of a node run too fast or too slow, within the limits that leases allow. After healing they
//! run at the right speed, but keep the difference.

use anyhow::Result;
use async_trait::async_trait;

use super::{Fault, FaultInfo, Layer, Prerequisite, Target, node_exit};
use crate::Cluster;

/// In parts per million. Two nodes differ by at most 4 %, and leases have a margin of 5 %. Real clocks are a hundred
/// times better.
const RATES_PPM: [i64; 6] = [20_000, -20_000, 10_000, -10_000, 2_000, -2_000];
pub(in crate::chaos) const MOST_PPM: i64 = 20_000;

pub(in crate::chaos) const NAME: &str = "clock-drift";
const INFO: FaultInfo = FaultInfo::new(NAME, Layer::Clock, (1_000, 15_000)).needing(Prerequisite::Clocks);

pub(super) struct ClockDrift;

#[async_trait]
impl Fault for ClockDrift {
    fn info(&self) -> &FaultInfo {
        &INFO
    }

    async fn inject(&self, cluster: &Cluster, target: &Target) -> Result<Vec<u64>> {
        let mut before = Vec::new();
        for (turn, node) in (0..).zip(&target.nodes) {
            let clock = cluster.clock(*node);
            before.push((*node, clock.drifted_readings()?));
            // Several targeted nodes get different rates.
            let choice = usize::try_from((target.choice + turn) % RATES_PPM.len() as u64).expect("an index");
            clock.drift_ppm(RATES_PPM[choice])?;
        }
        node_exit::counted(before, |node| cluster.clock(node).drifted_readings()).await
    }

    async fn heal(&self, cluster: &Cluster, target: &Target) -> Result<()> {
        target.nodes.iter().try_for_each(|node| cluster.clock(*node).correct_drift_ppm(MOST_PPM))
    }
}
