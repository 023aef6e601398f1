//! The members that a cluster must have after its faults. Only a node whose store was destroyed has a new id.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use parking_lot::Mutex;

use crate::Cluster;

/// The default of `raft.voters_max`.
const VOTERS_MAX: usize = 5;

/// How often a run destroys the store of one node. The back-off before further rebuilds takes minutes.
pub const REBUILDS_MAX: usize = 3;

/// The numbers of rebuilt nodes, by each id that they got. The evidence of a run has only numbers.
#[derive(Debug, Default)]
pub struct Ids(Mutex<BTreeMap<u64, u64>>);

impl Ids {
    pub fn add(&self, node: u64, id: u64) {
        self.0.lock().insert(id, node);
    }

    /// The newest id of a node.
    pub fn of(&self, node: u64) -> u64 {
        self.0.lock().iter().rfind(|(_, number)| **number == node).map_or(node, |(id, _)| *id)
    }

    pub fn rebuilds(&self, node: u64) -> usize {
        self.0.lock().values().filter(|number| **number == node).count()
    }

    /// The node that has or had this id.
    pub fn number(&self, id: u64) -> u64 {
        self.0.lock().get(&id).copied().unwrap_or(id)
    }
}

/// Checks that every node knows exactly the expected members, that all of them are ready, and that no vote is missing.
///
/// # Errors
/// With what a node knows instead.
pub async fn complete(cluster: &Cluster, ids: &Ids) -> Result<()> {
    let expected: BTreeSet<u64> = cluster.numbers().into_iter().map(|node| ids.of(node)).collect();
    for node in cluster.numbers() {
        let members = cluster.members_at(node).await?;
        let known: Vec<_> = members.iter().map(|m| (m.id, m.role.as_str(), m.condition.as_str())).collect();
        let ready = known.iter().filter(|(.., condition)| *condition == "ready").map(|(id, ..)| id);
        let voters = known.iter().filter(|(_, role, _)| ["leader", "voter"].contains(role)).count();
        ensure!(
            known.len() == expected.len() && ready.eq(&expected) && voters >= expected.len().min(VOTERS_MAX),
            "node {node} knows {known:?}, but the members must be {expected:?}"
        );
    }
    Ok(())
}
