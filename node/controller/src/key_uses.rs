//! Reports to the cluster which API keys were used through this node, so that unused ones can be found.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use muster_consensus::Consensus;
use muster_core::accounts::Command;
use muster_core::ids::KeyId;
use muster_core::units::{Millis, Timestamp};
use muster_core::{ClusterState, Command as Any};
use muster_gateway::Gateway;
use muster_net::tasks::{Tasks, every};

/// At most one report of each node goes into the log in this time.
const CHECK_EVERY: Duration = Duration::from_secs(10);
/// A key in constant use is reported this often.
const PRECISION: Millis = Millis::from_secs(5 * 60);
/// Keys in one report. The others wait for the next one.
const REPORTED_MAX: usize = 1_000;

pub fn spawn(gateway: Arc<Gateway>, consensus: Consensus, tasks: &Tasks) {
    tasks.spawn("key uses", report(gateway, consensus));
}

async fn report(gateway: Arc<Gateway>, consensus: Consensus) {
    let mut used = BTreeSet::new();
    every(CHECK_EVERY, async move || {
        used.extend(gateway.key_uses().take());
        let now = consensus.now();
        let due = consensus.with_state(|state| due(state, &mut used, now));
        if due.is_empty() {
            return;
        }
        let command = Command::MarkKeysUsed { keys: due.clone() };
        if let Ok(Ok(_)) = consensus.propose(Any::Accounts(command)).await {
            used.retain(|key| !due.contains(key));
        }
    })
    .await;
}

/// The used keys whose last report is old enough. Removes those that do not exist any more.
fn due(state: &ClusterState, used: &mut BTreeSet<KeyId>, now: Timestamp) -> Vec<KeyId> {
    used.retain(|key| state.accounts.key(*key).is_some());
    let is_due = |key: &&KeyId| {
        let last = state.accounts.key(**key).and_then(|key| key.last_used_at);
        last.is_none_or(|last| last + PRECISION <= now)
    };
    used.iter().filter(is_due).take(REPORTED_MAX).copied().collect()
}
