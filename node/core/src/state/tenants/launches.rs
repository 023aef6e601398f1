//! When a tenant may get an instance, and what it remembers of one that has ended.
//!
//! **Invariant.** Apart from those of `muster exec`, a tenant has at most one live instance.

use crate::accounts::Action;
use crate::functions::{Callee, Version};
use crate::ids::{FunctionName, TenantId};
use crate::instances::{Instance, Phase, RELEASE_FENCE, Trigger};
use crate::rejection::Rejection;
use crate::state::ClusterState;
use crate::tenants;
use crate::units::Timestamp;

/// Why a tenant cannot get an instance now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TenantObstacle {
    #[error("the tenant still has an instance")]
    Occupied,
    #[error("the tenant is being deleted")]
    Deleting,
    #[error(
        "the tenant waits until its lost instance or its interrupted release command has certainly stopped"
    )]
    Fenced,
    #[error("the tenant's release command waits because the cluster is paused")]
    Paused,
    #[error("version {0} is the last that has started, and its author does not manage the function any more")]
    Untrusted(u64),
    #[error("{0}")]
    NoRoom(Rejection),
}

impl ClusterState {
    /// Whether the release command of a version must run on a tenant's files before it serves.
    pub fn is_tenant_release_due(
        &self,
        function: &FunctionName,
        tenant: &TenantId,
        version: &Version,
    ) -> bool {
        let passed = self.tenants.get(function, tenant).map_or(0, |known| known.released);
        let needed = self.tenants.roster(function).map_or(0, |roster| roster.released);
        version.spec.app.release.is_some() && passed < needed.clamp(1, version.number)
    }

    pub(crate) fn tenant_obstacle(
        &self,
        name: &FunctionName,
        tenant: &TenantId,
        version: &Version,
        now: Timestamp,
    ) -> Option<TenantObstacle> {
        let known = self.tenants.get(name, tenant);
        let is_current = self.functions.get(name.as_str())?.current().number == version.number;
        if known.is_some_and(|known| known.is_deleting) {
            Some(TenantObstacle::Deleting)
        } else if self.is_occupied(name, tenant) {
            Some(TenantObstacle::Occupied)
        } else if known.is_some_and(|known| now < known.fenced_until) {
            Some(TenantObstacle::Fenced)
        } else if self.paused && self.is_tenant_release_due(name, tenant, version) {
            Some(TenantObstacle::Paused)
        } else if !is_current && !self.allows(&version.by, Action::Manage, name) {
            Some(TenantObstacle::Untrusted(version.number))
        } else {
            self.check_tenant_room(name, tenant).err().map(TenantObstacle::NoRoom)
        }
    }

    fn is_occupied(&self, name: &FunctionName, tenant: &TenantId) -> bool {
        let live = self.instances.of_tenant(name, tenant);
        let count = live.filter(|(_, instance)| instance.cause.trigger != Trigger::Exec).count();
        count >= tenants::instances_max() as usize
    }

    /// Refuses the placement, or the return, of a tenant's instance.
    pub(in crate::state) fn check_tenant_launch(
        &self,
        name: &FunctionName,
        tenant: &TenantId,
        number: u64,
        trigger: Trigger,
    ) -> Result<(), Rejection> {
        if trigger == Trigger::Exec {
            if self.existing_tenant(name, tenant)?.is_deleting {
                return Err(Rejection::Conflict(TenantObstacle::Deleting.to_string()));
            }
            return self.check_tenant_room(name, tenant);
        }
        let called = self.functions.called(&Callee::of_tenant(name.clone(), tenant.clone()));
        let version =
            called.map(|called| called.version).filter(|it| it.number == number && it.release.has_passed());
        let version =
            version.ok_or_else(|| Rejection::Stale(format!("tenants do not run version {number}")))?;
        if let Some(obstacle) = self.tenant_obstacle(name, tenant, version, self.clock) {
            return Err(Rejection::Stale(obstacle.to_string()));
        }
        if self.is_tenant_release_due(name, tenant, version) != (trigger == Trigger::Release) {
            return Err(Rejection::Stale("the tenant's release command runs once, before it serves".into()));
        }
        let max = version.spec.scaling.max;
        if self.instances.holding_places(name).count() >= max as usize {
            return Err(Rejection::Limit { what: format!("running tenants of `{name}`"), max: max.into() });
        }
        Ok(())
    }

    /// Whether the tenant of an instance is still the one for which that was placed.
    pub(in crate::state) fn has_same_tenant(&self, instance: &Instance) -> bool {
        instance.tenant.as_ref().is_none_or(|tenant| {
            self.tenants.get(&instance.function, tenant).is_some_and(|it| it.created_at <= instance.placed_at)
        })
    }

    /// Notes that a release command begins. Returns whether an earlier one may have left its tenant's files half migrated.
    pub(in crate::state) fn begin_tenant_release(&mut self, release: &Instance) -> bool {
        let mut was_mid_release = false;
        if let Some(tenant) = &release.tenant {
            self.tenants.update(&release.function, tenant, |known| {
                was_mid_release = std::mem::replace(&mut known.is_mid_release, true);
            });
        }
        was_mid_release
    }

    pub(in crate::state) fn after_tenant_instance(&mut self, ended: &Instance, tenant: &TenantId) {
        let now = self.clock;
        self.tenants.update(&ended.function, tenant, |known| known.used_at = now);
        self.finish_deletion(&ended.function, tenant);
    }

    /// A release instance has ended without passing. A failure counts as a failed launch, so it is repeated later.
    pub(in crate::state) fn after_tenant_release(&mut self, ended: &Instance, tenant: &TenantId) {
        if ended.phase != Phase::Failed && ended.ready_at.is_some() {
            let until = self.clock + RELEASE_FENCE;
            self.tenants.update(&ended.function, tenant, |known| known.fenced_until = until);
        }
    }
}
