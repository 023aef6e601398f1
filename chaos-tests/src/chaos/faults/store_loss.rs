//! `store-wiped`, `store-vanished`, `store-rolled-back` and `store-damaged`: a node's data is destroyed for good. Nothing
//! heals these faults. The node must notice, and rebuild itself under a new id.

use anyhow::{Result, ensure};
use async_trait::async_trait;
use muster_testing::wait::until;
use tokio::task::block_in_place;

use super::{ENDS_BY_ITSELF_MS, Fault, FaultInfo, Layer, Target};
use crate::Cluster;
use crate::chaos::members;
use crate::cluster::Damage;

/// How many acknowledged entries a node loses at least when it is rolled back.
const LOST_ENTRIES: u64 = 10;

/// A way to destroy a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreLoss {
    Wiped,
    /// Wiped under the running node.
    Vanished,
    RolledBack,
    Damaged,
}

impl StoreLoss {
    pub const ALL: [Self; 4] = [Self::Wiped, Self::Vanished, Self::RolledBack, Self::Damaged];

    /// Destroys the store of a running node. Except for [`Self::Vanished`], the node is killed and stays down.
    ///
    /// # Errors
    /// If its files cannot be changed, or nothing is written that it could lose.
    pub async fn destroy(self, cluster: &Cluster, node: u64, choice: u64) -> Result<()> {
        match self {
            Self::Vanished => block_in_place(|| cluster.wipe(node)),
            Self::Wiped => block_in_place(|| cluster.kill(node).and_then(|()| cluster.wipe(node))),
            Self::Damaged => {
                let damage = if choice.is_multiple_of(2) { Damage::Overwritten } else { Damage::Truncated };
                block_in_place(|| cluster.kill(node).and_then(|()| cluster.damage_store(node, damage)))
            }
            Self::RolledBack => {
                let copy = block_in_place(|| cluster.copy_data(node))?;
                let copied = until("the node continues", || cluster.applied(node)).await?;
                let is_old = || async {
                    ensure!(cluster.applied(node).await? >= copied + LOST_ENTRIES, "too little was written");
                    Ok(())
                };
                until("the copy is old", is_old).await?;
                block_in_place(|| cluster.kill(node).and_then(|()| cluster.roll_back(node, &copy)))
            }
        }
    }
}

#[async_trait]
impl Fault for StoreLoss {
    fn info(&self) -> &FaultInfo {
        const fn named(name: &'static str) -> FaultInfo {
            FaultInfo::new(name, Layer::Disk, ENDS_BY_ITSELF_MS).destroying_the_store()
        }
        match self {
            Self::Wiped => &const { named("store-wiped") },
            Self::Vanished => &const { named("store-vanished") },
            Self::RolledBack => &const { named("store-rolled-back") },
            Self::Damaged => &const { named("store-damaged") },
        }
    }

    async fn inject(&self, cluster: &Cluster, target: &Target) -> Result<Vec<u64>> {
        let ids = &target.context().ids;
        until("the cluster is complete", || members::complete(cluster, ids)).await?;
        for node in &target.nodes {
            self.destroy(cluster, *node, target.choice >> 8).await?;
            if *self != Self::Vanished {
                cluster.begin(*node)?;
            }
        }
        Ok(target.nodes.clone())
    }

    async fn last(&self, cluster: &Cluster, target: &Target) -> Result<()> {
        let ids = &target.context().ids;
        for node in &target.nodes {
            ids.add(*node, cluster.await_rebuilt(*node, ids.of(*node)).await?);
        }
        until("the cluster is complete again", || members::complete(cluster, ids)).await
    }
}
