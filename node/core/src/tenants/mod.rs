//! Tenants: keys below a function. Each has at most one instance, which serves no other, and its own copies of the volumes.
//!
//! A tenant is a [callee](crate::functions::Callee), so it is queued, scaled and put to sleep like a function. Its first
//! placement creates it. The function's own callee gets no requests: it only shows that a new version starts.
//!
//! [`spec`] is what a function asks for. `state/tenants/` has the rules for access, instances and deletion.

mod spec;

use std::ops::Bound;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

pub use self::spec::{TENANTS_DEFAULT, TENANTS_MAX, Tenancy, TenantSource};
use crate::functions::LaunchHealth;
use crate::ids::{FunctionName, Generation, InvalidId, TenantId};
use crate::layout::Since;
use crate::mutant;
use crate::units::{Millis, Timestamp};
use crate::version::Version;

pub const TENANTS_SINCE: Version = Version(19);
const HEALTHY: &LaunchHealth = &LaunchHealth::HEALTHY;

/// The live instances that a tenant may have, apart from those of `muster exec`.
pub(crate) fn instances_max() -> u32 {
    1 + u32::from(mutant!("tenant-gets-two-instances"))
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Ignored if it exists.
    Create { function: FunctionName, tenant: TenantId },
    /// Stops its instances, and then removes it with its volumes.
    Delete { function: FunctionName, tenant: TenantId },
    /// Like `Delete`, if it [has expired](crate::ClusterState::has_expired).
    Expire { function: FunctionName, tenant: TenantId },
    /// Requests have waited for it, although it could not be started.
    NoteUse { function: FunctionName, tenant: TenantId },
    /// Idle time counts from now on, against the `delete_after` that is in effect.
    BeginExpiry { function: FunctionName },
}

/// Why a request gets no tenant.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TenantRefusal {
    #[error("the request names a tenant, but the function has no `[tenants]`")]
    NoTenants,
    #[error("the function has tenants: name one in the header `Muster-Tenant`, or with `--tenant`")]
    Missing,
    #[error("{0}")]
    Invalid(InvalidId),
    #[error("the function has tenants, so it serves no anonymous requests")]
    Anonymous,
    #[error("only an account with a grant for the function may name a tenant")]
    Forbidden,
    #[error(
        "this tenant belongs to a deleted account with the same name: a manager of the function must delete it"
    )]
    Orphaned,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenant {
    pub created_at: Timestamp,
    /// When an instance of it last began or ended, or a request waited for one.
    pub used_at: Timestamp,
    /// Whether its account was deleted. A later account with the same name does not get it.
    pub is_orphaned: bool,
    /// Whether it is removed when its last instance has ended.
    pub is_deleting: bool,
    /// The version whose release command has last passed on its files, or 0.
    pub released: u64,
    /// Whether a release command has begun on its files, and none has passed since. They may be half migrated.
    pub(crate) is_mid_release: bool,
    /// Until when an interrupted release command may still run.
    pub(crate) fenced_until: Timestamp,
    /// With the version whose launches have failed.
    failures: Option<Box<(u64, LaunchHealth)>>,
    /// The cluster's newest placement when it was created.
    created_after: Generation,
    /// Whether its volumes are erased at its removal, and not kept for a week.
    #[serde(with = "Since::<20>")]
    pub(crate) is_purging: bool,
}

impl Tenant {
    /// Whether an instance with its id was placed for it, and not for a deleted tenant with the same id.
    pub fn owns(&self, instance: Generation) -> bool {
        instance > self.created_after
    }

    /// That of the version that it has tried last.
    pub fn health(&self) -> &LaunchHealth {
        self.failures.as_ref().map_or(HEALTHY, |failures| &failures.1)
    }

    pub fn health_with(&self, version: u64) -> &LaunchHealth {
        self.failures.as_ref().filter(|failures| failures.0 == version).map_or(HEALTHY, |it| &it.1)
    }

    pub(crate) fn update_health(&mut self, version: u64, update: impl FnOnce(&mut LaunchHealth)) {
        let mut health = self.health_with(version).clone();
        update(&mut health);
        self.failures = (health.consecutive_failures > 0).then(|| Box::new((version, health)));
    }
}

/// The tenants of one function. There is at least one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Roster {
    /// What their ids mean.
    pub from: TenantSource,
    /// The latest version whose release command the function has run. A rollback or a new secret runs none.
    pub released: u64,
    /// The `delete_after` that applies, and since when. Earlier idle time does not count.
    pub expiry: Option<(Millis, Timestamp)>,
    #[serde(deserialize_with = "crate::maps::map")]
    by_id: OrdMap<TenantId, Tenant>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenants(#[serde(deserialize_with = "crate::maps::map")] OrdMap<FunctionName, Roster>);

impl Tenants {
    pub fn get(&self, function: &FunctionName, tenant: &TenantId) -> Option<&Tenant> {
        self.roster(function)?.by_id.get(tenant)
    }

    /// In the order of their ids.
    pub fn of(&self, function: &FunctionName) -> impl Iterator<Item = (&TenantId, &Tenant)> + use<'_> {
        self.roster(function).into_iter().flat_map(|roster| &roster.by_id)
    }

    /// Those with greater ids, in order.
    pub fn after(
        &self,
        function: &FunctionName,
        tenant: &TenantId,
    ) -> impl Iterator<Item = (&TenantId, &Tenant)> + use<'_> {
        let later = (Bound::Excluded(tenant.clone()), Bound::Unbounded);
        self.roster(function).map(|roster| roster.by_id.range(later)).into_iter().flatten()
    }

    pub fn count(&self, function: &FunctionName) -> usize {
        self.roster(function).map_or(0, |roster| roster.by_id.len())
    }

    /// The functions that have tenants.
    pub fn functions(&self) -> impl Iterator<Item = &FunctionName> {
        self.0.keys()
    }

    /// What the ids of a function's tenants mean. `None` if it has none.
    pub fn source(&self, function: &FunctionName) -> Option<TenantSource> {
        self.roster(function).map(|roster| roster.from)
    }

    pub(crate) fn roster(&self, function: &FunctionName) -> Option<&Roster> {
        self.0.get(function)
    }

    pub(crate) fn roster_mut(&mut self, function: &FunctionName) -> Option<&mut Roster> {
        self.0.get_mut(function)
    }

    /// Does nothing if it exists.
    pub(crate) fn add(
        &mut self,
        function: &FunctionName,
        tenant: &TenantId,
        from: TenantSource,
        now: Timestamp,
        created_after: Generation,
    ) {
        let empty = || Roster { from, released: 0, expiry: None, by_id: OrdMap::new() };
        self.0.entry(function.clone()).or_insert_with(empty).by_id.entry(tenant.clone()).or_insert(Tenant {
            created_at: now,
            used_at: now,
            is_orphaned: false,
            is_deleting: false,
            released: 0,
            is_mid_release: false,
            fenced_until: Timestamp(0),
            failures: None,
            created_after,
            is_purging: false,
        });
    }

    /// Does nothing if it is gone.
    pub(crate) fn update(
        &mut self,
        function: &FunctionName,
        tenant: &TenantId,
        change: impl FnOnce(&mut Tenant),
    ) {
        if let Some(tenant) = self.roster_mut(function).and_then(|roster| roster.by_id.get_mut(tenant)) {
            change(tenant);
        }
    }

    pub(crate) fn remove(&mut self, function: &FunctionName, tenant: &TenantId) {
        let Some(roster) = self.roster_mut(function) else { return };
        roster.by_id.remove(tenant);
        if roster.by_id.is_empty() {
            self.forget(function);
        }
    }

    /// Nobody could use the tenants of a deleted function, so their idle time begins anew.
    pub(crate) fn bring_back(&mut self, function: &FunctionName, roster: &Roster) {
        self.0.insert(function.clone(), Roster { expiry: None, ..roster.clone() });
    }

    pub(crate) fn forget(&mut self, function: &FunctionName) {
        self.0.remove(function);
    }

    /// Nobody could use a tenant while the cluster was down or paused, so that time must not expire it.
    pub(crate) fn restart_expiry(&mut self) {
        for function in self.functions().cloned().collect::<Vec<_>>() {
            self.0[&function].expiry = None;
        }
    }
}
