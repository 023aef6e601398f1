//! Instances: launched copies of functions, each on one node, from placement to end.

mod callers;
mod decision;
mod fair_eviction;
mod one_off;
mod phase;
mod reason;

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

pub use callers::{CallerActivity, Sharing};
pub use decision::*;
pub use one_off::*;
pub use phase::*;
pub(crate) use reason::ReasonPart;
pub use reason::{Reason, StoredReason};

use fair_eviction::FairEviction;

use crate::functions::{Callee, EngineKind, PROVEN_AFTER, Payer};
use crate::ids::{
    AccountName, FunctionName, Generation, InstanceId, NodeId, PackageDigest, TenantId, VolumeId,
};
use crate::layout::Since;
use crate::nodes::Resources;
use crate::private::Private;
use crate::rejection::{Rejection, ResourceKind};
use crate::sleep::{Sleep, SleepState};
use crate::units::{Millis, Timestamp};

/// Ended instances that are kept for users to see, of all accounts together. Beyond that the account with the most of
/// them loses its oldest; see [`fair_eviction`].
pub const FINISHED_MAX: usize = 1024;
/// Characters in the reason of a failure.
pub const REASON_MAX: usize = 512;
/// The most time between SIGTERM and SIGKILL for an instance that is forced to end.
pub const FORCED_GRACE_MAX: Millis = Millis::from_secs(30);

/// A change to one instance. The proposer chose the id and the node, so every replica applies the command with the
/// same result. Repeating a command is harmless.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    Place {
        instance: InstanceId,
        function: FunctionName,
        version: u64,
        node: NodeId,
        cause: LaunchCause,
        /// See [`Instance::by_version`].
        by_version: bool,
        /// It is created if it does not exist.
        #[serde(with = "Since::<19>")]
        tenant: Option<TenantId>,
    },
    MarkStarting {
        instance: InstanceId,
        generation: Generation,
    },
    MarkReady {
        instance: InstanceId,
        generation: Generation,
    },
    MarkFailed {
        instance: InstanceId,
        generation: Generation,
        /// May quote the output of the function.
        reason: String,
        /// See [`Instance::observed`]. `None` keeps what was observed last.
        observed: Option<String>,
    },
    Drain {
        instance: InstanceId,
        reason: DrainReason,
    },
    MarkStopped {
        instance: InstanceId,
        generation: Generation,
    },
    /// Keeps a decision of the leader and its reason, for users to read.
    Record {
        decision: Decision,
    },
    /// Keeps what its node observes while an instance starts; see [`Instance::observed`].
    Observe {
        instance: InstanceId,
        generation: Generation,
        observed: String,
    },
    /// Begins the next [round](Sleep::round) of a ready instance that is awake.
    Sleep {
        instance: InstanceId,
        round: u64,
        /// See [`SleepState::Ordered`].
        if_completed: Option<u64>,
    },
    /// Gives a sleeper its whole reservation back, so that its host wakes it. Refused if there is no room.
    Wake {
        instance: InstanceId,
        round: u64,
    },
    MarkAsleep {
        instance: InstanceId,
        round: u64,
        resident_mb: u64,
    },
    /// Its host has woken it for a request, or has kept it awake.
    MarkAwake {
        instance: InstanceId,
        round: u64,
    },
    /// Like `MarkFailed`, for an instance that ended during a request. That is no failed launch: otherwise one caller
    /// could put a function into a crash loop.
    MarkCrashed {
        instance: InstanceId,
        generation: Generation,
        reason: String,
        observed: Option<String>,
    },
    Exec(Exec),
    /// The release command of this instance has exited with code 0. Ends the instance.
    PassRelease {
        instance: InstanceId,
        generation: Generation,
    },
    /// A lost instance still runs on its node, and is ready again.
    Return {
        instance: InstanceId,
        generation: Generation,
    },
    /// Ends an instance within seconds, also one that drains already.
    Stop {
        instance: InstanceId,
    },
    /// The program of an accessory that need not always run has exited with code 0. Ends the instance.
    Complete {
        instance: InstanceId,
        generation: Generation,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    pub function: FunctionName,
    pub version: u64,
    pub node: NodeId,
    pub generation: Generation,
    pub phase: Phase,
    /// Its accounts are removed when it first sleeps, because their burst is charged then.
    pub cause: LaunchCause,
    /// Why it is draining, has failed or was lost.
    pub reason: Option<Private>,
    /// What its node observed while it started or when it failed, such as the ports at which it listens. Every account
    /// that may invoke the function may read it, so it never contains output of the function.
    pub observed: Option<String>,
    pub engine: EngineKind,
    pub resources: Resources,
    pub concurrency: u32,
    pub owner: AccountName,
    /// The account whose limits it counts towards. See
    /// [`Function::accountable`](crate::functions::Function::accountable).
    pub accountable: AccountName,
    pub payer: Payer,
    pub placed_at: Timestamp,
    pub ready_at: Option<Timestamp>,
    pub draining_at: Option<Timestamp>,
    pub ended_at: Option<Timestamp>,
    /// The callers who share the time that is not in the ledger yet.
    #[serde(deserialize_with = "crate::maps::map")]
    pub busy_by: OrdMap<AccountName, CallerActivity>,
    /// The package that it runs from, which is kept while it lives.
    pub package: Option<PackageDigest>,
    pub drain_reason: Option<DrainReason>,
    /// Whether it serves only requests that name its version or an alias of it, and not those for the function.
    pub by_version: bool,
    /// Its time until then is in the ledger, because a month was closed, the function got another owner, an account that
    /// called it was deleted, it fell asleep or woke, or the clock was advanced.
    pub charged_until: Option<Timestamp>,
    #[serde(with = "Since::<6>")]
    pub sleep: Sleep,
    #[serde(with = "Since::<9>")]
    pub sharing: Sharing,
    /// Whether it runs a command, a release or a worker. It serves no invocations, so every plan charges for its time.
    #[serde(with = "Since::<14>")]
    pub is_task: bool,
    /// In the order of its spec.
    #[serde(with = "Since::<15>")]
    pub volumes: Vec<VolumeId>,
    /// That of its spec, which is gone when its function is deleted.
    #[serde(with = "Since::<16>")]
    pub stop_grace: Option<Millis>,
    #[serde(with = "Since::<19>")]
    pub tenant: Option<TenantId>,
}

impl Instance {
    /// Whose requests it serves.
    pub fn callee(&self) -> Callee {
        Callee {
            function: self.function.clone(),
            version: self.callee_version(),
            tenant: self.tenant.clone(),
        }
    }

    fn callee_version(&self) -> Option<u64> {
        self.by_version.then_some(self.version)
    }

    /// The time between SIGTERM and SIGKILL. `usual`: that of its host.
    pub fn grace(&self, usual: Millis) -> Millis {
        /// As on Heroku, for which many workers are written.
        const OF_WORKERS: Millis = Millis::from_secs(30);
        let is_worker = self.is_task && !self.is_one_off();
        self.stop_grace.unwrap_or(if is_worker { usual.max(OF_WORKERS) } else { usual })
    }

    /// What it reserves on its node while it lives.
    pub fn reserved(&self) -> Resources {
        match self.sleep.state {
            SleepState::Asleep { resident_mb } => {
                Resources { memory_mb: resident_mb.min(self.resources.memory_mb), cpu_millis: 0 }
            }
            SleepState::Awake | SleepState::Ordered { .. } => self.resources,
        }
    }

    /// The part of its resources that it has given up to sleep.
    pub fn needed_to_wake(&self) -> Resources {
        self.resources.minus(self.reserved())
    }

    /// How long it took from its placement until it was ready.
    pub fn startup(&self) -> Option<Millis> {
        self.ready_at.map(|ready_at| ready_at.since(self.placed_at))
    }

    /// The start of the time that is not in the ledger yet.
    pub fn charged_from(&self) -> Timestamp {
        self.charged_until.unwrap_or(self.placed_at)
    }

    /// Whether it was ready for so long that its launch counts as successful, even if it failed later.
    pub fn was_proven(&self) -> bool {
        let ready = self.ready_at;
        let ended = self.ended_at;
        ready.zip(ended).is_some_and(|(ready, ended)| ended.since(ready) >= PROVEN_AFTER)
    }
}

/// The number of an account's live instances and the resources that they reserve together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceTotals {
    pub instances: u64,
    pub resources: Resources,
}

impl InstanceTotals {
    pub(crate) fn one(resources: Resources) -> InstanceTotals {
        InstanceTotals { instances: 1, resources }
    }

    pub(crate) fn allowed_by(limits: crate::accounts::Limits) -> InstanceTotals {
        let [instances, memory_mb, cpu_millis] =
            [limits.instances, limits.memory_mb, limits.cpu_millis].map(|max| max.unwrap_or(u64::MAX));
        InstanceTotals { instances, resources: Resources { memory_mb, cpu_millis } }
    }

    pub(crate) fn fits(self, room: InstanceTotals) -> bool {
        self.instances <= room.instances && self.resources.fits(&room.resources)
    }

    /// The difference, at least zero.
    pub(crate) fn minus(self, other: InstanceTotals) -> InstanceTotals {
        InstanceTotals {
            instances: self.instances.saturating_sub(other.instances),
            resources: self.resources.minus(other.resources),
        }
    }

    #[must_use]
    pub fn plus(self, other: InstanceTotals) -> InstanceTotals {
        InstanceTotals {
            instances: self.instances + other.instances,
            resources: self.resources.plus(other.resources),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instances {
    #[serde(deserialize_with = "crate::maps::map")]
    by_id: OrdMap<InstanceId, Arc<Instance>>,
    #[serde(deserialize_with = "crate::maps::map_of_sets")]
    live_by_function: OrdMap<FunctionName, OrdSet<InstanceId>>,
    #[serde(deserialize_with = "crate::maps::map_of_sets")]
    live_by_node: OrdMap<NodeId, OrdSet<InstanceId>>,
    /// Ended instances, in the order in which they ended.
    #[serde(deserialize_with = "crate::maps::map")]
    finished: OrdMap<(Timestamp, Generation), InstanceId>,
    finished_by: FairEviction<(Timestamp, Generation)>,
    /// The totals of accounts that have live instances.
    #[serde(deserialize_with = "crate::maps::map")]
    totals: OrdMap<AccountName, InstanceTotals>,
    last_generation: Generation,
    decisions: Decisions,
    #[serde(with = "Since::<19>")]
    live_by_tenant: ByTenant,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct ByTenant(
    #[serde(deserialize_with = "crate::maps::map_of_sets")]
    OrdMap<(FunctionName, TenantId), OrdSet<InstanceId>>,
);

impl Instances {
    /// A quick check that no instance has changed since `earlier` was cloned.
    pub fn is_clone_of(&self, earlier: &Instances) -> bool {
        self.by_id.ptr_eq(&earlier.by_id)
    }

    pub fn get(&self, id: InstanceId) -> Option<&Arc<Instance>> {
        self.by_id.get(&id)
    }

    /// All live instances, and the ended ones that are kept.
    pub fn iter(&self) -> impl Iterator<Item = (InstanceId, &Arc<Instance>)> {
        self.by_id.iter().map(|(id, instance)| (*id, instance))
    }

    /// The live instances of a function: placed, starting, ready or draining.
    pub fn of_function(&self, name: &str) -> impl Iterator<Item = (InstanceId, &Arc<Instance>)> {
        self.listed(self.live_by_function.get(name))
    }

    /// The live instances that serve a callee.
    pub fn serving(&self, callee: &Callee) -> impl Iterator<Item = (InstanceId, &Arc<Instance>)> {
        let version = callee.version;
        let is_tenant = callee.tenant.is_some();
        let ids = match &callee.tenant {
            Some(tenant) => self.live_by_tenant.0.get(&(callee.function.clone(), tenant.clone())),
            None => self.live_by_function.get(&callee.function),
        };
        self.listed(ids).filter(move |(_, i)| {
            i.callee_version() == version && i.tenant.is_some() == is_tenant && !i.is_one_off()
        })
    }

    /// The live instances of a tenant, also one-off ones.
    pub fn of_tenant(
        &self,
        function: &FunctionName,
        tenant: &TenantId,
    ) -> impl Iterator<Item = (InstanceId, &Arc<Instance>)> + use<'_> {
        self.listed(self.live_by_tenant.0.get(&(function.clone(), tenant.clone())))
    }

    /// The instances of tenants that count towards a function's `scaling.max`.
    pub fn holding_places(
        &self,
        function: &FunctionName,
    ) -> impl Iterator<Item = (InstanceId, &Arc<Instance>)> + use<'_> {
        self.listed(self.live_by_function.get(function))
            .filter(|(_, i)| i.tenant.is_some() && i.phase.is_wanted() && i.cause.trigger != Trigger::Exec)
    }

    fn listed<'a>(
        &'a self,
        ids: Option<&'a OrdSet<InstanceId>>,
    ) -> impl Iterator<Item = (InstanceId, &'a Arc<Instance>)> {
        ids.into_iter().flatten().map(|id| (*id, &self.by_id[id]))
    }

    /// The live instances on a node.
    pub fn on_node(&self, node: NodeId) -> impl Iterator<Item = (InstanceId, &Arc<Instance>)> {
        self.listed(self.live_by_node.get(&node))
    }

    pub fn count_on(&self, node: NodeId) -> usize {
        self.live_by_node.get(&node).map_or(0, OrdSet::len)
    }

    pub fn live(&self) -> impl Iterator<Item = (InstanceId, &Arc<Instance>)> {
        self.live_by_node.values().flatten().map(|id| (*id, &self.by_id[id]))
    }

    /// Functions with live instances.
    pub fn functions(&self) -> impl Iterator<Item = &FunctionName> {
        self.live_by_function.keys()
    }

    /// The kept ended instances that served a callee, latest first.
    pub fn ended(&self, callee: &Callee) -> impl Iterator<Item = &Arc<Instance>> {
        let ended =
            self.finished.values().rev().filter_map(|id| self.by_id.get(id)).filter(|i| !i.is_one_off());
        ended.filter(move |i| {
            i.function == callee.function && i.callee_version() == callee.version && i.tenant == callee.tenant
        })
    }

    /// The kept instances that ended at this time or later.
    pub(crate) fn ended_since(&self, since: Timestamp) -> impl Iterator<Item = &Arc<Instance>> {
        self.finished.range((since, Generation(0))..).filter_map(|(_, id)| self.by_id.get(id))
    }

    /// The live instances that count towards an account's limits.
    pub fn totals(&self, account: &AccountName) -> InstanceTotals {
        self.totals.get(account).copied().unwrap_or_default()
    }

    /// The generation of the newest placement.
    pub fn last_generation(&self) -> Generation {
        self.last_generation
    }

    pub fn decisions(&self) -> &Decisions {
        &self.decisions
    }

    pub(crate) fn split_reasons(&mut self) {
        self.decisions.split_reasons();
    }

    pub(crate) fn place(&mut self, id: InstanceId, mut instance: Instance) -> Generation {
        self.last_generation = Generation(self.last_generation.0 + 1);
        instance.generation = self.last_generation;
        self.insert_live(id, instance);
        self.last_generation
    }

    /// Replaces the record of an ended instance by a live one.
    pub(crate) fn revive(&mut self, id: InstanceId, instance: Instance) {
        if let Some(ended) = self.by_id.get(&id) {
            let at = (ended.ended_at.unwrap_or_default(), ended.generation);
            self.finished.remove(&at);
            self.finished_by.remove(&ended.owner, &ended.function, &at);
        }
        self.insert_live(id, instance);
    }

    /// Keeps the lost instances of a function that `is_stale` selects from returning.
    pub(crate) fn drain_lost(&mut self, function: &FunctionName, is_stale: impl Fn(&Instance) -> bool) {
        for id in self.finished.values() {
            let Some(lost) = self.by_id.get(id).filter(|it| it.phase == Phase::Lost) else { continue };
            if lost.function == *function && is_stale(lost) {
                let draining_at = lost.draining_at.or(lost.ended_at);
                self.by_id.insert(*id, Arc::new(Instance { draining_at, ..Instance::clone(lost) }));
            }
        }
    }

    fn insert_live(&mut self, id: InstanceId, instance: Instance) {
        self.count(&instance.accountable, instance.resources);
        self.live_by_function.entry(instance.function.clone()).or_default().insert(id);
        self.live_by_node.entry(instance.node).or_default().insert(id);
        if let Some(tenant) = instance.tenant.clone() {
            self.live_by_tenant.0.entry((instance.function.clone(), tenant)).or_default().insert(id);
        }
        self.by_id.insert(id, Arc::new(instance));
    }

    /// A live instance. Refused if `generation` is given and is not the present one: then the sender used an old state.
    pub(crate) fn live_one(
        &self,
        id: InstanceId,
        generation: Option<Generation>,
    ) -> Result<&Arc<Instance>, Rejection> {
        let current = self.by_id.get(&id).ok_or_else(|| Rejection::missing(ResourceKind::Instance, id))?;
        if let Some(generation) = generation.filter(|g| *g != current.generation) {
            return Err(Rejection::Stale(format!(
                "instance {id} has generation {}, not {generation}",
                current.generation
            )));
        }
        if current.phase.is_ended() {
            return Err(Rejection::Stale(format!("instance {id} has ended: {}", current.phase)));
        }
        Ok(current)
    }

    /// Changes a live instance; see [`Instances::live_one`].
    pub(crate) fn update<R>(
        &mut self,
        id: InstanceId,
        generation: Option<Generation>,
        change: impl FnOnce(&mut Instance) -> R,
    ) -> Result<R, Rejection> {
        let mut instance = Instance::clone(self.live_one(id, generation)?);
        let answer = change(&mut instance);
        self.by_id.insert(id, Arc::new(instance));
        Ok(answer)
    }

    /// Gives a live instance, whose time is charged until `now`, to another account.
    pub(crate) fn give(
        &mut self,
        id: InstanceId,
        owner: &AccountName,
        accountable: &AccountName,
        now: Timestamp,
    ) {
        let Some(instance) = self.by_id.get_mut(&id) else { return };
        let instance = Arc::make_mut(instance);
        instance.owner = owner.clone();
        instance.charged_until = Some(now);
        let before = std::mem::replace(&mut instance.accountable, accountable.clone());
        let resources = instance.resources;
        self.discount(&before, resources);
        self.count(accountable, resources);
    }

    fn count(&mut self, accountable: &AccountName, resources: Resources) {
        let totals = self.totals.entry(accountable.clone()).or_default();
        *totals = totals.plus(InstanceTotals { instances: 1, resources });
    }

    fn discount(&mut self, accountable: &AccountName, resources: Resources) {
        let totals = self.totals.get_mut(accountable).expect("live instances are counted");
        totals.instances -= 1;
        totals.resources = totals.resources.minus(resources);
        if totals.instances == 0 {
            self.totals.remove(accountable);
        }
    }

    /// Ends a live instance and returns its final record.
    pub(crate) fn end(
        &mut self,
        id: InstanceId,
        generation: Option<Generation>,
        phase: Phase,
        reason: Option<String>,
        observed: Option<String>,
        now: Timestamp,
    ) -> Result<Arc<Instance>, Rejection> {
        assert!(phase.is_ended(), "an instance ends as stopped, failed or lost, not as {phase}");
        self.update(id, generation, |instance| {
            instance.phase = phase;
            instance.ended_at = Some(now);
            if let Some(reason) = reason {
                instance.reason = Some(truncated(reason).into());
            }
            if let Some(observed) = observed {
                instance.observed = Some(truncated(observed));
            }
        })?;
        let ended = Arc::clone(&self.by_id[&id]);
        unlist(&mut self.live_by_function, &ended.function, id);
        unlist(&mut self.live_by_node, &ended.node, id);
        if let Some(tenant) = ended.tenant.clone() {
            unlist(&mut self.live_by_tenant.0, &(ended.function.clone(), tenant), id);
        }
        self.discount(&ended.accountable, ended.resources);
        let at = (now, ended.generation);
        self.finished.insert(at, id);
        if let Some(forgotten) = self.finished_by.insert(&ended.owner, &ended.function, at, FINISHED_MAX) {
            let forgotten = self.finished.remove(&forgotten).expect("counted instances are kept");
            self.by_id.remove(&forgotten);
        }
        Ok(ended)
    }

    /// Keeps a decision about a function that `owner` owns.
    pub(crate) fn record(&mut self, decision: &Decision, owner: &AccountName, now: Timestamp) {
        self.decisions.record(decision, owner, now);
    }
}

fn unlist<K: Ord + Clone>(index: &mut OrdMap<K, OrdSet<InstanceId>>, key: &K, id: InstanceId) {
    let emptied = index.get_mut(key).is_some_and(|ids| {
        ids.remove(&id);
        ids.is_empty()
    });
    if emptied {
        index.remove(key);
    }
}

pub(crate) fn truncated(mut text: String) -> String {
    if let Some((end, _)) = text.char_indices().nth(REASON_MAX) {
        text.truncate(end);
    }
    text
}
