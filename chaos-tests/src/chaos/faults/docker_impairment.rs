//! Shared by the faults of the Docker Engine. Each node uses Docker through a proxy, which injects the fault and counts
//! affected requests.

use std::time::Duration;

use anyhow::{Result, ensure};
use async_trait::async_trait;
use muster_testing::wait::until_within;

use super::{Fault, FaultInfo, Layer, Prerequisite, Target};
use crate::Cluster;
use crate::cluster::Impairment;

/// A node lists its containers every second, and immediately after its start. A paused node sends nothing until it
/// continues.
const EFFECT_WITHIN: Duration = Duration::from_secs(45);

/// A fault that affects requests to Docker.
pub(super) struct DockerFault {
    info: FaultInfo,
    /// Chosen by the plan's random number.
    impairment: fn(u64) -> Impairment,
}

impl DockerFault {
    pub(super) const fn new(
        name: &'static str,
        span_ms: (u64, u64),
        impairment: fn(u64) -> Impairment,
    ) -> Self {
        let info = FaultInfo::new(name, Layer::Engine, span_ms).needing(Prerequisite::DockerProxy);
        DockerFault { info, impairment }
    }
}

#[async_trait]
impl Fault for DockerFault {
    fn info(&self) -> &FaultInfo {
        &self.info
    }

    async fn inject(&self, cluster: &Cluster, target: &Target) -> Result<Vec<u64>> {
        for node in &target.nodes {
            cluster.docker_link(*node).set((self.impairment)(target.choice));
        }
        let affected = |node: &u64| cluster.docker_link(*node).affected_requests() > 0;
        let all = until_within("all nodes are affected", EFFECT_WITHIN, || async {
            ensure!(target.nodes.iter().all(affected), "a node has sent no request to Docker");
            Ok(())
        });
        // A timeout is no error: the counters show which nodes are affected.
        let _all = all.await;
        Ok(target.nodes.iter().filter(|node| affected(node)).copied().collect())
    }

    async fn heal(&self, cluster: &Cluster, target: &Target) -> Result<()> {
        for node in &target.nodes {
            cluster.docker_link(*node).set(Impairment::None);
        }
        Ok(())
    }
}
