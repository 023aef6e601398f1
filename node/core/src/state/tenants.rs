//! Applies the commands of [`tenants`](crate::tenants).

mod access;
mod launches;

pub(crate) use self::launches::TenantObstacle;
use super::{ClusterState, CommandResult, Reply};
use crate::functions::{Spec, Version};
use crate::ids::{AccountName, FunctionName, TenantId};
use crate::instances::DrainReason;
use crate::rejection::{Rejection, ResourceKind};
use crate::tenants::{Command, Tenancy, Tenant, TenantSource};
use crate::units::Timestamp;
use crate::version::SAFE_DEFAULTS_SINCE;
use crate::volumes::TENANT_VOLUMES_MAX;

impl ClusterState {
    pub fn tenancy(&self, function: &FunctionName) -> Option<&Tenancy> {
        self.functions.get(function.as_str())?.tenancy()
    }

    /// # Errors
    /// [`Rejection::NotFound`].
    pub fn existing_tenant(&self, function: &FunctionName, tenant: &TenantId) -> Result<&Tenant, Rejection> {
        self.tenants.get(function, tenant).ok_or_else(|| Rejection::missing(ResourceKind::Tenant, tenant))
    }

    /// # Errors
    /// If the tenant, or a volume that it lacks, cannot be created.
    pub fn check_tenant_room(&self, name: &FunctionName, tenant: &TenantId) -> Result<(), Rejection> {
        let function = self.functions.get(name.as_str());
        let function = function.ok_or_else(|| Rejection::missing(ResourceKind::Function, name))?;
        let tenancy = function.tenancy();
        let tenancy = tenancy.ok_or_else(|| Rejection::Conflict(format!("`{name}` has no `[tenants]`")))?;
        let wanted = &function.of_tenants().spec.hosting.volumes;
        let lacking =
            wanted.iter().filter(|it| self.volumes.find_for(name, &it.name, Some(tenant)).is_none());
        let lacking = lacking.count();
        if lacking > 0 && self.volumes.count_of_tenants() + lacking > TENANT_VOLUMES_MAX {
            return Err(Rejection::Limit {
                what: "volumes of tenants".into(),
                max: TENANT_VOLUMES_MAX as u64,
            });
        }
        if self.tenants.get(name, tenant).is_some() {
            return Ok(());
        }
        if self.tenants.count(name) >= tenancy.max_in_effect() as usize {
            let max = tenancy.max_in_effect().into();
            return Err(Rejection::Limit { what: format!("tenants of `{name}`"), max });
        }
        if function.current().spec.app.tenants.is_some_and(|next| next.from != tenancy.from) {
            return Err(Rejection::Conflict(format!("a deployment is changing `tenants.from` of `{name}`")));
        }
        let accountable = function.accountable(|name| self.accounts.is_admin(name));
        self.check_volume_room(accountable, lacking as u64)
    }

    /// Whether a tenant has been idle for `delete_after`. A waiting job counts as use, and so does a volume that is not closed.
    pub fn has_expired(&self, function: &FunctionName, id: &TenantId, now: Timestamp) -> bool {
        let Some(tenant) = self.tenants.get(function, id) else { return false };
        let Some((span, since)) = self.tenants.roster(function).and_then(|it| it.expiry) else {
            return false;
        };
        now >= tenant.used_at.max(since) + span
            && self.tenancy(function).is_some_and(|tenancy| tenancy.delete_after == Some(span))
            && !self.paused
            && self.instances.of_tenant(function, id).next().is_none()
            && self.volumes.of_tenant(function, id).all(|(_, it)| !it.is_open && it.restoring.is_none())
            && !self.has_jobs_of_tenant(function, id)
    }

    pub(super) fn tenants_command(&mut self, command: &Command) -> CommandResult {
        let now = self.clock;
        match command {
            Command::Create { function, tenant } => {
                self.check_tenant_room(function, tenant)?;
                if self.tenants.get(function, tenant).is_some_and(|known| known.is_deleting) {
                    return Err(Rejection::Conflict(TenantObstacle::Deleting.to_string()));
                }
                self.add_tenant(function, tenant);
            }
            Command::Delete { function, tenant } => self.delete_tenant(function, tenant)?,
            Command::Expire { function, tenant } => {
                if !self.has_expired(function, tenant, now) {
                    return Err(Rejection::Stale("the tenant is in use".into()));
                }
                self.delete_tenant(function, tenant)?;
            }
            Command::NoteUse { function, tenant } => {
                self.tenants.update(function, tenant, |it| it.used_at = now)
            }
            Command::BeginExpiry { function } => {
                let span = self.tenancy(function).and_then(|tenancy| tenancy.delete_after);
                if let Some(roster) = self.tenants.roster_mut(function) {
                    roster.expiry = span.map(|span| (span, now));
                }
            }
        }
        Ok(Reply::Done)
    }

    /// Creates a tenant, and the volumes that it lacks, without checking any limit. Does nothing without `[tenants]`.
    pub(super) fn add_tenant(&mut self, name: &FunctionName, tenant: &TenantId) {
        let Some(function) = self.functions.get(name.as_str()).cloned() else { return };
        let Some(tenancy) = function.tenancy() else { return };
        self.tenants.add(name, tenant, tenancy.from, self.clock, self.instances.last_generation());
        self.provide_tenant_volumes(name, tenant, &function.of_tenants().spec);
    }

    /// Existing tenants would belong to other callers if their ids meant something else.
    pub(super) fn check_tenant_source(&self, name: &FunctionName, spec: &Spec) -> Result<(), Rejection> {
        match (self.tenants.source(name), spec.app.tenants) {
            (Some(from), Some(next)) if from != next.from => Err(Rejection::Conflict(format!(
                "`tenants.from`: `{name}` has tenants that were made with the other value: delete them first"
            ))),
            _ => Ok(()),
        }
    }

    /// A rollback shows nobody the table that it brings back, so it must neither merge tenants nor delete them sooner.
    pub(super) fn tenancy_after_rollback(
        &self,
        name: &FunctionName,
        old: &Version,
    ) -> Result<Option<Tenancy>, Rejection> {
        let restored = old.spec.app.tenants;
        if self.tenants.count(name) == 0 {
            return Ok(restored);
        }
        match (self.tenancy(name), restored) {
            (Some(_), None) => Err(Rejection::Conflict(format!(
                "version {} of `{name}` has no `[tenants]`, so all callers would share its files: deploy it anew to choose that",
                old.number
            ))),
            (present, Some(restored)) => {
                let both = present.and_then(|present| present.delete_after).zip(restored.delete_after);
                Ok(Some(Tenancy { delete_after: both.map(|(one, other)| one.max(other)), ..restored }))
            }
            (None, None) => Ok(None),
        }
    }

    /// Stops the instances of tenants when the version in service has none. Their records and files stay.
    pub(super) fn settle_tenants(&mut self, name: &FunctionName) {
        if self.tenants.count(name) == 0 || self.tenancy(name).is_some() {
            return;
        }
        let live = self.instances.of_function(name.as_str()).filter(|(_, it)| it.tenant.is_some());
        for id in live.map(|(id, _)| id).collect::<Vec<_>>() {
            self.drain(id, DrainReason::OldVersion).expect("a listed instance is live");
        }
    }

    /// For an account that has been deleted.
    pub(super) fn orphan_tenants(&mut self, account: &AccountName) {
        let Ok(tenant) = TenantId::new(account.as_str()) else { return };
        for function in self.tenants.functions().cloned().collect::<Vec<_>>() {
            if self.tenants.source(&function) == Some(TenantSource::Account) {
                self.tenants.update(&function, &tenant, |known| known.is_orphaned = true);
            }
        }
    }

    pub(super) fn delete_tenant(
        &mut self,
        function: &FunctionName,
        tenant: &TenantId,
    ) -> Result<(), Rejection> {
        self.existing_tenant(function, tenant)?;
        self.tenants.update(function, tenant, |known| known.is_deleting = true);
        self.cancel_jobs_of_tenant(function, tenant);
        for id in self.instances.of_tenant(function, tenant).map(|(id, _)| id).collect::<Vec<_>>() {
            self.drain(id, DrainReason::TenantDeleted)?;
        }
        self.finish_deletion(function, tenant);
        Ok(())
    }

    /// Does nothing unless the tenant is being deleted, and has no instance.
    pub(super) fn finish_deletion(&mut self, function: &FunctionName, tenant: &TenantId) {
        let is_deleting = self.tenants.get(function, tenant).is_some_and(|known| known.is_deleting);
        if !is_deleting || self.instances.of_tenant(function, tenant).next().is_some() {
            return;
        }
        // Its last requests may have added some.
        self.cancel_jobs_of_tenant(function, tenant);
        let volumes = self.all_volumes_of_tenant(function, tenant);
        let is_purging = self.tenants.get(function, tenant).is_some_and(|known| known.is_purging);
        if is_purging || self.version < SAFE_DEFAULTS_SINCE {
            self.erase_volumes(&volumes);
        } else {
            self.keep_tenant(function, tenant, volumes);
        }
        self.tenants.remove(function, tenant);
    }
}
