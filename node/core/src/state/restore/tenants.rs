//! Applies a [`RestoreTenants`], also as a whole or not at all.

use crate::functions::{Function, RestoreTenants, RestoredTenant};
use crate::ids::{ChangeId, FunctionName, VolumeId};
use crate::rejection::{Rejection, ResourceKind};
use crate::state::{ClusterState, CommandResult, Reply};
use crate::tenants::TenantSource;
use crate::volumes::{Command, Content, Origin, TENANT_VOLUMES_MAX};

impl ClusterState {
    /// Whether a tenant of a backup would be orphaned, because the account with its name is not the one that had it.
    ///
    /// # Errors
    /// If it must not replace the present tenant with its id.
    pub fn check_restored_tenant(
        &self,
        name: &FunctionName,
        from: TenantSource,
        saved: &RestoredTenant,
    ) -> Result<bool, Rejection> {
        let id = &saved.id;
        let account_created_at = self.accounts.get(id.as_str()).map(|account| account.created_at);
        let is_orphaned = saved.was_orphaned
            || from == TenantSource::Account && account_created_at != saved.account_created_at;
        let problem = match self.tenants.get(name, id) {
            Some(present) if present.is_deleting => "is being deleted",
            Some(present) if is_orphaned && !present.is_orphaned => {
                "belongs to another account than in the backup"
            }
            _ => return Ok(is_orphaned),
        };
        Err(Rejection::Conflict(format!("the tenant `{id}` {problem}")))
    }

    pub(in crate::state) fn restore_tenants(&mut self, restore: &RestoreTenants) -> CommandResult {
        let RestoreTenants { name, owner, from, .. } = restore;
        let function = self.functions.get(name.as_str()).cloned();
        let function = function.ok_or_else(|| Rejection::missing(ResourceKind::Function, name))?;
        if function.owner != *owner {
            return Err(Rejection::Conflict(format!("`{name}` is not an app of `{owner}`")));
        }
        // The version that brings the table back may not be in service yet.
        let next = function.current().spec.app.tenants.as_ref();
        let tenancy = function.tenancy().or(next);
        let tenancy = tenancy.ok_or_else(|| Rejection::Conflict(format!("`{name}` has no `[tenants]`")))?;
        let mut sources =
            [Some(tenancy.from), next.map(|next| next.from), self.tenants.source(name)].into_iter().flatten();
        if sources.any(|source| source != *from) {
            return Err(Rejection::Conflict(format!(
                "`{name}` has another `tenants.from` than in the backup, so the files would go to other callers"
            )));
        }
        let mut restored = self.clone();
        for tenant in &restore.tenants {
            restored.restore_tenant(restore, &function, tenant)?;
        }
        let max = tenancy.max_in_effect();
        if restored.tenants.count(name) > self.tenants.count(name).max(max as usize) {
            return Err(Rejection::Limit { what: format!("tenants of `{name}`"), max: max.into() });
        }
        if restored.volumes.count_of_tenants() > TENANT_VOLUMES_MAX {
            return Err(Rejection::Limit {
                what: "volumes of tenants".into(),
                max: TENANT_VOLUMES_MAX as u64,
            });
        }
        let added_bytes = restored.volumes.owned_bytes(owner).saturating_sub(self.volumes.owned_bytes(owner));
        self.check_volume_room(owner, added_bytes)?;
        *self = restored;
        Ok(Reply::Done)
    }

    fn restore_tenant(
        &mut self,
        restore: &RestoreTenants,
        function: &Function,
        saved: &RestoredTenant,
    ) -> Result<(), Rejection> {
        let RestoreTenants { name, from, change, .. } = restore;
        let id = &saved.id;
        let is_orphaned = self.check_restored_tenant(name, *from, saved)?;
        let now = self.clock;
        self.tenants.add(name, id, *from, now, self.instances.last_generation());
        self.tenants.update(name, id, |tenant| {
            tenant.is_orphaned |= is_orphaned;
            tenant.used_at = now;
        });
        for version in [function.of_tenants(), function.current()] {
            self.provide_tenant_volumes(name, id, &version.spec);
        }
        for (volume, content) in &saved.volumes {
            let missing = || Rejection::Conflict(format!("`{name}` has no volume `{volume}`"));
            let (volume, _) = self.volumes.find_for(name, volume, Some(id)).ok_or_else(missing)?;
            self.fill_tenant_volume(volume, *content, *change)?;
        }
        Ok(())
    }

    /// A resting volume has no copy to save or to replace, so thousands of them need no work of a node.
    fn fill_tenant_volume(&mut self, id: VolumeId, content: Content, change: ChangeId) -> CommandResult {
        let volume = self.volumes.existing(id)?;
        let is_resting = volume.is_resting();
        let is_same =
            volume.history.latest().is_some_and(|latest| latest.content.manifest == content.manifest);
        // Another snapshot of the same files could displace the one that an earlier restore has replaced.
        if is_resting && is_same {
            return self.change_volume(id, |volume, _| {
                volume.last_restore = Some(change);
                Ok(())
            });
        }
        let from = Origin::Import(content);
        self.volumes_command(&Command::Restore { volume: id, from, accepts_loss: false, change })?;
        if !is_resting || self.volumes.existing(id)?.restoring.is_none() {
            return Ok(Reply::Done);
        }
        let version = self.version;
        self.change_volume(id, |volume, now| {
            volume.finish_restore(None, now, version);
            Ok(())
        })
    }
}
