//! `membership`: a temporary node joins the cluster and is removed later, while quorums grow and shrink. No write may be lost,
//! and no invocation may fail because of it.

use std::time::Duration;

use anyhow::Result;
use async_trait::async_trait;
use muster_testing::wait::until_within;
use parking_lot::Mutex;

use super::{Fault, FaultInfo, Layer, Target};
use crate::Cluster;

/// If other faults prevent it from joining for this long, nothing is tested.
const JOINS_WITHIN: Duration = Duration::from_secs(20);
/// Longer than any other fault.
const LEAVES_WITHIN: Duration = Duration::from_secs(120);

const INFO: FaultInfo = FaultInfo::new("membership", Layer::Members, (300, 8_000));

#[derive(Default)]
pub(super) struct Membership {
    guest: Mutex<Option<u64>>,
}

impl Membership {
    fn guest(&self) -> Option<u64> {
        *self.guest.lock()
    }
}

#[async_trait]
impl Fault for Membership {
    fn info(&self) -> &FaultInfo {
        &INFO
    }

    async fn inject(&self, cluster: &Cluster, target: &Target) -> Result<Vec<u64>> {
        let invited = || async {
            if let Some(guest) = self.guest() {
                return Ok(guest);
            }
            let guest = cluster.invite().await?;
            *self.guest.lock() = Some(guest);
            Ok(guest)
        };
        let Ok(guest) = until_within("a temporary node has started", JOINS_WITHIN, invited).await else {
            return Ok(Vec::new());
        };
        match cluster.join_guest(guest, JOINS_WITHIN).await {
            Ok(()) => Ok(target.nodes.clone()),
            Err(_not_in_time) => Ok(Vec::new()),
        }
    }

    async fn heal(&self, cluster: &Cluster, _target: &Target) -> Result<()> {
        let Some(guest) = self.guest() else { return Ok(()) };
        cluster.remove_guest(guest, LEAVES_WITHIN).await
    }
}
