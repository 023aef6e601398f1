//! `overload`: a function at its maximum of instances gets three times the requests that it can serve, through all nodes.

use anyhow::Result;
use async_trait::async_trait;
use tokio::time::sleep;

use super::saturation::{offer, reaches_maximum};
use super::{Fault, FaultInfo, Impact, LASTING_MS, Layer, Target};
use crate::Cluster;
use crate::chaos::catalog::OVERLOADED;

pub(in crate::chaos) const NAME: &str = "overload";
const TIMES_CAPACITY: u32 = 3;

const INFO: FaultInfo = FaultInfo::new(NAME, Layer::Load, LASTING_MS).alone();

pub(super) struct Overload;

#[async_trait]
impl Fault for Overload {
    fn info(&self) -> &FaultInfo {
        &INFO
    }

    fn impact(&self, _target: &Target, all: &[u64]) -> Impact {
        Impact { nodes: all.to_vec(), severed: Vec::new() }
    }

    async fn inject(&self, cluster: &Cluster, target: &Target) -> Result<Vec<u64>> {
        let at_maximum = async {
            if !reaches_maximum(cluster, OVERLOADED).await {
                return Vec::new();
            }
            sleep(target.span).await;
            cluster.numbers()
        };
        offer(target.context(), OVERLOADED, TIMES_CAPACITY, at_maximum).await
    }

    /// The load has lasted for the planned time already.
    async fn last(&self, _cluster: &Cluster, _target: &Target) -> Result<()> {
        Ok(())
    }
}
