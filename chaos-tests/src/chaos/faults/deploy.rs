//! `deploy`: the functions with jobs are restarted, so that all their instances drain. No job may be cut short.

use std::time::Duration;

use anyhow::Result;
use async_trait::async_trait;
use muster_testing::wait::until_within;

use super::{ENDS_BY_ITSELF_MS, Fault, FaultInfo, Layer, Target};
use crate::Cluster;
use crate::chaos::catalog::{LONG, POISONED};

/// If other faults prevent it for this long, nothing is tested.
const WITHIN: Duration = Duration::from_secs(45);

const INFO: FaultInfo = FaultInfo::new("deploy", Layer::Load, ENDS_BY_ITSELF_MS);

pub(super) struct Deploy;

#[async_trait]
impl Fault for Deploy {
    fn info(&self) -> &FaultInfo {
        &INFO
    }

    async fn inject(&self, cluster: &Cluster, target: &Target) -> Result<Vec<u64>> {
        let client = cluster.client();
        let restart = || async {
            for name in [LONG, POISONED] {
                client.restart_function(name, &client.function(name).await?.spec).await?;
            }
            Ok(target.nodes.clone())
        };
        Ok(until_within("the functions are deployed", WITHIN, restart).await.unwrap_or_default())
    }
}
