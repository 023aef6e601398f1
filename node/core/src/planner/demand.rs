//! Computes the demand for each function from the reports of all nodes.

use std::collections::BTreeMap;

use super::hosts::Hosts;
use crate::functions::Callee;
use crate::ids::{AccountName, NodeId};
use crate::instances::CAUSE_ACCOUNTS_MAX;
use crate::state::ClusterState;
use crate::units::Millis;

/// The requests that wait for one callee, on all nodes together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Queue {
    pub waiting: u32,
    pub oldest_ms: u64,
    /// The age of the oldest report that is included.
    pub reported_ago: Millis,
    pub by_account: BTreeMap<AccountName, u32>,
    pub by_node: BTreeMap<NodeId, u32>,
}

impl Queue {
    /// The accounts with the most requests, in descending order and then by name.
    pub(super) fn accounts(&self) -> Vec<(AccountName, u32)> {
        let mut accounts: Vec<_> = self.by_account.iter().map(|(name, n)| (name.clone(), *n)).collect();
        accounts.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
        accounts.truncate(CAUSE_ACCOUNTS_MAX);
        accounts
    }
}

/// Adds up the waiting requests in recent reports. Those of a node that stopped reporting may have failed with it.
pub(super) fn queues(state: &ClusterState, hosts: &Hosts<'_>) -> BTreeMap<Callee, Queue> {
    let mut queues: BTreeMap<Callee, Queue> = BTreeMap::new();
    for (id, host) in &hosts.by_id {
        let Some(latest) = host.latest else { continue };
        for load in &latest.report.queues {
            if load.waiting == 0 || state.functions.called(&load.callee).is_none() {
                continue;
            }
            let queue = queues.entry(load.callee.clone()).or_default();
            queue.waiting = queue.waiting.saturating_add(load.waiting);
            queue.oldest_ms = queue.oldest_ms.max(load.oldest_ms);
            queue.reported_ago = queue.reported_ago.max(latest.age);
            let here = queue.by_node.entry(*id).or_default();
            *here = here.saturating_add(load.waiting);
            for (account, count) in &load.accounts {
                let known = queue.by_account.entry(account.clone()).or_default();
                *known = known.saturating_add(*count);
            }
        }
    }
    queues
}
