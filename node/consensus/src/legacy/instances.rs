//! Instances and scaling decisions. A restore ends the live instances, and charges them until the time of the backup.

use std::collections::{BTreeMap, BTreeSet};

use muster_core::functions::{EngineKind, Payer};
use muster_core::ids::{AccountName, ChangeId, FunctionName, Generation, InstanceId, NodeId};
use muster_core::instances::{DecidedAction, Inputs, InstanceTotals, LaunchCause, Phase};
use muster_core::nodes::Resources;
use muster_core::units::{Millis, Timestamp};
use serde::{Deserialize, Serialize};

use super::functions::Functions;
use super::{Empty, root};

#[derive(Serialize, Deserialize)]
pub(super) struct Instances {
    by_id: BTreeMap<InstanceId, Instance>,
    live_by_function: BTreeMap<FunctionName, BTreeSet<InstanceId>>,
    live_by_node: BTreeMap<NodeId, BTreeSet<InstanceId>>,
    finished: BTreeMap<(Timestamp, Generation), InstanceId>,
    #[serde(skip_deserializing)]
    finished_by: FairEviction<(Timestamp, Generation)>,
    #[serde(skip_deserializing)]
    totals: BTreeMap<AccountName, InstanceTotals>,
    last_generation: Generation,
    decisions: Decisions,
}

#[derive(Serialize, Deserialize)]
struct Instance {
    function: FunctionName,
    version: u64,
    node: NodeId,
    generation: Generation,
    phase: Phase,
    cause: LaunchCause,
    reason: Option<String>,
    #[serde(skip_deserializing)]
    observed: Empty,
    engine: EngineKind,
    resources: Resources,
    concurrency: u32,
    owner: AccountName,
    #[serde(skip_deserializing, default = "root")]
    accountable: AccountName,
    payer: Payer,
    placed_at: Timestamp,
    ready_at: Option<Timestamp>,
    draining_at: Option<Timestamp>,
    ended_at: Option<Timestamp>,
    busy_by: BTreeMap<AccountName, CallerActivity>,
    /// No instance outlives the restore, so none needs to keep its package.
    #[serde(skip_deserializing)]
    package: Empty,
    #[serde(skip_deserializing)]
    drain_reason: Empty,
    #[serde(skip_deserializing)]
    by_version: bool,
    #[serde(skip_deserializing)]
    charged_until: Empty,
}

#[derive(Serialize, Deserialize)]
struct CallerActivity {
    time: Millis,
    #[serde(skip_deserializing)]
    since: Timestamp,
}

#[derive(Serialize, Deserialize)]
struct Decisions {
    kept: BTreeMap<u64, (Timestamp, Decision)>,
    #[serde(skip_deserializing)]
    kept_by: FairEviction<u64>,
    next: u64,
}

#[derive(Serialize, Deserialize)]
struct Decision {
    id: ChangeId,
    function: FunctionName,
    action: DecidedAction,
    inputs: Inputs,
    reason: String,
    #[serde(skip_deserializing)]
    version: Empty,
}

#[derive(Default, Serialize)]
struct FairEviction<K> {
    by_function: BTreeMap<(AccountName, FunctionName), Vec<K>>,
    count: usize,
}

impl Instances {
    pub(super) fn fill_new_fields(&mut self, functions: &Functions) {
        for instance in self.by_id.values_mut() {
            instance.accountable = instance.owner.clone();
            for activity in instance.busy_by.values_mut() {
                activity.since = instance.placed_at;
            }
            if !instance.phase.is_ended() {
                let totals = self.totals.entry(instance.owner.clone()).or_default();
                totals.instances += 1;
                totals.resources = totals.resources.plus(instance.resources);
            }
        }
        for (key, id) in &self.finished {
            if let Some(instance) = self.by_id.get(id) {
                self.finished_by.insert(instance.owner.clone(), &instance.function, *key);
            }
        }
        for (key, (_, decision)) in &self.decisions.kept {
            let owner = functions.by_name.get(&decision.function).map_or_else(root, |f| f.owner.clone());
            self.decisions.kept_by.insert(owner, &decision.function, *key);
        }
    }

    /// The function, version and launch time of each instance that has been ready.
    pub(super) fn that_were_ready(&self) -> impl Iterator<Item = (&FunctionName, u64, Timestamp)> {
        let ready = self.by_id.values().filter(|instance| instance.ready_at.is_some());
        ready.map(|instance| (&instance.function, instance.version, instance.placed_at))
    }
}

impl<K> FairEviction<K> {
    fn insert(&mut self, owner: AccountName, function: &FunctionName, key: K) {
        self.by_function.entry((owner, function.clone())).or_default().push(key);
        self.count += 1;
    }
}
