//! `instance-hang`: an instance is frozen, as in a deadlock. It keeps its connections but does not respond. Healing
//! continues it if it still exists.

use std::collections::BTreeSet;

use anyhow::Result;
use async_trait::async_trait;
use parking_lot::Mutex;

use super::{Fault, FaultInfo, Layer, Target, instances};
use crate::Cluster;
use crate::cluster::{InstanceSignal, RunningInstance};

const INFO: FaultInfo = FaultInfo::new("instance-hang", Layer::Engine, (200, 10_000));

#[derive(Default)]
pub(super) struct InstanceHang {
    frozen: Mutex<Vec<RunningInstance>>,
}

#[async_trait]
impl Fault for InstanceHang {
    fn info(&self) -> &FaultInfo {
        &INFO
    }

    async fn inject(&self, cluster: &Cluster, target: &Target) -> Result<Vec<u64>> {
        let frozen = instances::each(cluster, target, |running| async move {
            Ok(cluster.signal_instance(&running, InstanceSignal::Freeze).await?
                && cluster.is_frozen(&running).await?)
        });
        let frozen = frozen.await?;
        let affected: BTreeSet<u64> =
            frozen.iter().map(|running| target.context().ids.number(running.node)).collect();
        *self.frozen.lock() = frozen;
        Ok(affected.into_iter().collect())
    }

    async fn heal(&self, cluster: &Cluster, _target: &Target) -> Result<()> {
        let frozen = std::mem::take(&mut *self.frozen.lock());
        for running in frozen {
            // The cluster may have removed it already.
            let _there = cluster.signal_instance(&running, InstanceSignal::Thaw).await?;
        }
        Ok(())
    }
}
