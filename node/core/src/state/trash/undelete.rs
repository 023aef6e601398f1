//! Brings an entry of the trash back. After an error, the state must be discarded.

use super::app_of;
use crate::accounts;
use crate::ids::{AccountName, FunctionName, VolumeId};
use crate::rejection::{Rejection, ResourceKind};
use crate::state::ClusterState;
use crate::tenants::TenantSource;
use crate::trash::{DeletedApp, DeletedTenant, Entry, Item};
use crate::units::Timestamp;

impl ClusterState {
    pub(super) fn undelete(&mut self, app: &FunctionName, number: u64) -> Result<(), Rejection> {
        let entry =
            self.trash.get(number).filter(|entry| entry.app == *app && self.clock < entry.until).cloned();
        let entry = entry.ok_or_else(|| Rejection::missing(ResourceKind::Deletion, number))?;
        let stored = self.volumes.owned_bytes(&entry.owner);
        match &entry.item {
            Item::App(deleted) => self.undelete_app(&entry, deleted)?,
            Item::Tenant(deleted) => self.undelete_tenant(&entry, deleted)?,
            Item::Volume { id, attached_to } => self.undelete_volume(*id, *attached_to)?,
        }
        self.trash.remove(number);
        let wanted = self.volumes.owned_bytes(&entry.owner);
        let limit = if wanted > stored { self.limits_of(&entry.owner).package_bytes } else { None };
        accounts::check_limit(
            "bytes of packages and volumes",
            wanted + self.packages.used_bytes(&entry.owner),
            limit,
        )?;
        self.charge_packages();
        Ok(())
    }

    /// It counts as created now, so that it shows nothing of another function that has had its name meanwhile.
    fn undelete_app(&mut self, entry: &Entry, app: &DeletedApp) -> Result<(), Rejection> {
        let owner = &entry.owner;
        self.undelete_secrets(owner, app);
        for (name, function) in &app.functions {
            if self.functions.get(name.as_str()).is_some() {
                return Err(Rejection::Conflict(format!(
                    "there is another function `{name}` by now: delete that first"
                )));
            }
            self.check_name_is_free(name, owner)?;
            self.functions.check_routes(name, &function.current().spec.routes, owner, true)?;
            self.functions.bring_back(name, function, &self.limits_of(owner), self.clock)?;
        }
        self.references.targets.extend(app.targets.clone());
        self.rename_all_former_authors();
        self.renew_leftovers(entry, app);
        for id in &app.volumes {
            self.reattach(*id)?;
        }
        if let Some(roster) = &app.roster {
            self.tenants.bring_back(&entry.app, roster);
        }
        for (name, function) in &app.functions {
            self.check_owner_has(name, &function.current().spec, owner)?;
            // The entry has held its packages.
            self.after_new_version(name, &self.packages_of(name));
        }
        for tenant in self.tenants.of(&entry.app).map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            let is_orphaned = self.has_lost_account(&entry.app, tenant.as_str(), entry.deleted_at);
            self.tenants.update(&entry.app, &tenant, |known| known.is_orphaned |= is_orphaned);
            self.finish_deletion(&entry.app, &tenant);
        }
        Ok(())
    }

    /// The volumes of its removed accessories, and those that were deleted from it, must not count as an earlier app's.
    fn renew_leftovers(&mut self, entry: &Entry, app: &DeletedApp) {
        let now = self.clock;
        let lifetime = app.functions[&entry.app].created_at..=entry.deleted_at;
        let own = self.volumes.iter().filter(|(_, volume)| {
            let is_of_app = volume.owner == entry.owner && *app_of(volume) == entry.app;
            is_of_app && volume.tenant.is_none() && lifetime.contains(&volume.created_at)
        });
        let own: Vec<_> = own.map(|(id, _)| id).collect();
        for id in &own {
            self.volumes.update(*id, |volume| volume.created_at = now);
        }
        let attached = self.trash.iter().filter_map(|(number, other)| match other.item {
            Item::Volume { id, attached_to: Some(_) } if own.contains(&id) => Some((number, id)),
            _ => None,
        });
        for (number, id) in attached.collect::<Vec<_>>() {
            self.trash.update(number, |other| other.item = Item::Volume { id, attached_to: Some(now) });
        }
    }

    /// A secret that exists keeps its present value.
    fn undelete_secrets(&mut self, owner: &AccountName, app: &DeletedApp) {
        for name in app.secrets() {
            if let Some(secret) = self.trash.secret(owner, name) {
                self.secrets.bring_back(owner, name, secret);
            }
        }
    }

    /// Also if the volume was deleted after its app.
    fn reattach(&mut self, id: VolumeId) -> Result<(), Rejection> {
        let own = self.trash.iter().find(|(_, entry)| entry.own_volumes() == [id]);
        let own = own.map(|(number, entry)| (number, entry.until));
        if self.volumes.get(id).is_none() || own.is_some_and(|(_, until)| until <= self.clock) {
            return Err(Rejection::Conflict(format!(
                "its volume {id} was erased: deploy the app again, or restore a backup"
            )));
        }
        if let Some((number, _)) = own {
            self.trash.remove(number);
            self.volumes.unmark_deleted(id)?;
        }
        self.volumes.attach(id);
        let now = self.clock;
        // An accessory's volume that is older than its app belongs to an earlier app.
        self.volumes.update(id, |volume| volume.created_at = now);
        Ok(())
    }

    fn undelete_tenant(&mut self, entry: &Entry, tenant: &DeletedTenant) -> Result<(), Rejection> {
        let app = &entry.app;
        let id = &tenant.id;
        if self.tenants.get(app, id).is_some() {
            return Err(Rejection::Conflict(format!(
                "a request has created the tenant `{id}` again: delete that one, and then name the number of this one"
            )));
        }
        let volumes: Vec<_> =
            tenant.volumes.iter().filter_map(|id| Some((*id, self.volumes.get(*id)?.original?))).collect();
        let own: Vec<_> =
            self.volumes.of_app(app).map(|(id, _)| id).chain(self.outside_of_app(app)).collect();
        let function = self
            .functions
            .get(app.as_str())
            .filter(|it| it.tenancy().is_some_and(|it| it.from == tenant.from));
        let has_volumes = volumes.iter().any(|(_, original)| own.contains(original));
        let function = if has_volumes { function.cloned() } else { None };
        let Some(function) = function else {
            return Err(Rejection::Conflict(format!(
                "`{app}` no longer has the `[tenants]` or the volumes of this tenant: bring those back first"
            )));
        };
        self.check_tenant_room(app, id)?;
        for (volume, _) in volumes {
            self.volumes.unmark_deleted(volume)?;
        }
        self.add_tenant(app, id);
        for volume in self.all_volumes_of_tenant(app, id) {
            self.volumes.update(volume, |volume| volume.owner = function.owner.clone());
        }
        self.settle_outside(app);
        // The new record has passed no release, so those that it has missed run first.
        let is_orphaned =
            tenant.record.is_orphaned || self.has_lost_account(app, id.as_str(), entry.deleted_at);
        self.tenants.update(app, id, |known| {
            known.is_orphaned = is_orphaned;
            known.is_mid_release = tenant.record.is_mid_release;
        });
        Ok(())
    }

    /// Whether a tenant stands for an account that was deleted since then.
    fn has_lost_account(&self, app: &FunctionName, tenant: &str, since: Timestamp) -> bool {
        self.tenants.source(app) == Some(TenantSource::Account)
            && self.accounts.get(tenant).is_none_or(|account| account.created_at > since)
    }

    /// It stays detached if its app is gone, or has another volume with its name.
    fn undelete_volume(&mut self, id: VolumeId, attached_to: Option<Timestamp>) -> Result<(), Rejection> {
        self.volumes.unmark_deleted(id)?;
        let has_app = self.volumes.get(id).is_some_and(|volume| {
            let function = self.functions.get(volume.app.as_str());
            function.is_some_and(|it| it.owner == volume.owner && Some(it.created_at) == attached_to)
        });
        if has_app {
            self.volumes.attach(id);
        }
        Ok(())
    }
}
