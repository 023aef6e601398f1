//! Puts deleted apps, tenants and volumes into the [`trash`](crate::trash), and erases them. [`undelete`] brings them back.
//!
//! **Invariant.** Only a manager of the owner erases files before their week has passed.

mod undelete;

use std::sync::Arc;

use super::{Actor, ClusterState, CommandResult, Reply};
use crate::accounts::Action;
use crate::functions::{self, Function};
use crate::ids::{AccountName, FunctionName, TenantId, VolumeId};
use crate::rejection::{Rejection, ResourceKind};
use crate::secrets::SecretName;
use crate::teams::MemberRole;
use crate::trash::{
    APPS_PER_ACCOUNT_MAX, Command, DeletedApp, DeletedTenant, Entry, Item, TENANT_VOLUMES_MAX,
};
use crate::units::Timestamp;
use crate::version::SAFE_DEFAULTS_SINCE;
use crate::volumes::Volume;

impl ClusterState {
    /// Whether an actor may see an entry, and bring it back.
    pub fn may_undelete(&self, actor: &Actor, entry: &Entry) -> bool {
        let account = &actor.account;
        let acts_for_owner = if *account == entry.owner {
            self.may_manage_any(account)
        } else {
            self.role_as(account, &entry.owner).is_ok_and(|role| role >= MemberRole::Developer)
        };
        // A grant on a name says nothing about what another account had under it.
        let is_same_owner = self.functions.get(entry.app.as_str()).is_none_or(|it| it.owner == entry.owner);
        let is_granted = is_same_owner && self.allows(account, Action::Manage, &entry.app);
        let is_open =
            !self.protections.has(&entry.owner, &entry.app) || self.is_trusted_by(actor, &entry.owner);
        actor.role >= MemberRole::Developer && (acts_for_owner || is_granted) && is_open
    }

    /// Whether [`Command::Expire`] would erase something. A trial restore keeps everything.
    pub(crate) fn has_due_trash(&self, now: Timestamp) -> bool {
        let has_due_entry = self.trash.ended(now).any(|(_, entry)| self.is_unused(entry));
        !self.paused && (has_due_entry || self.has_expired_outside(now))
    }

    pub(super) fn trash_command(&mut self, command: &Command) -> CommandResult {
        match command {
            Command::Undelete { app, entry } => {
                let mut after = self.clone();
                after.undelete(app, *entry)?;
                *self = after;
                return Ok(Reply::Done);
            }
            Command::PurgeApp { owner, name, force } => self.purge_app(owner, name, *force)?,
            Command::PurgeTenant { owner, function, tenant } => self.purge_tenant(owner, function, tenant)?,
            Command::PurgeVolume { volume } => {
                if self.volumes.existing(*volume)?.deleted_at.is_none() {
                    self.delete_volume(*volume)?;
                }
                self.trash.end(self.clock, |_, entry| entry.own_volumes().contains(volume));
            }
            Command::Expire => self.expire_outside(),
        }
        self.erase_ended();
        Ok(Reply::Done)
    }

    /// Deletes a function with its parts, and keeps it unless it is derived from an app, or a preview without data.
    pub(super) fn delete_app(&mut self, name: &FunctionName, command: &functions::Command) -> CommandResult {
        let is_app = self.version >= SAFE_DEFAULTS_SINCE && self.functions.app_of(name).is_none();
        let kept = if is_app { self.functions.get(name.as_str()).cloned() } else { None };
        let Some(function) = kept else { return self.change_with_parts(name, command) };
        let app = self.as_deleted(name);
        let is_preview = function.current().spec.claimed_environment().is_some_and(|it| it.name.is_none());
        let reply = self.change_with_parts(name, command)?;
        if is_preview && app.volumes.is_empty() {
            return Ok(reply);
        }
        self.packages.replace_uses(&[], &app.packages(), self.clock);
        self.trash.add(&function.owner, name, Item::App(app), self.clock);
        let is_own = |entry: &Entry| entry.owner == function.owner && matches!(entry.item, Item::App(_));
        let surplus = self.trash.iter().rev().filter(|(_, entry)| is_own(entry)).nth(APPS_PER_ACCOUNT_MAX);
        if let Some((number, _)) = surplus {
            self.erase(number);
        }
        Ok(reply)
    }

    fn as_deleted(&self, name: &FunctionName) -> DeletedApp {
        let mut names = self.functions.parts_of(name);
        names.push(name.clone());
        let function =
            |name: &FunctionName| Some((name.clone(), Arc::clone(self.functions.get(name.as_str())?)));
        let targets = |name: &FunctionName| Some((name.clone(), self.references.targets.get(name)?.clone()));
        DeletedApp {
            functions: names.iter().filter_map(function).collect(),
            targets: names.iter().filter_map(targets).collect(),
            roster: self.tenants.roster(name).cloned(),
            volumes: names.iter().flat_map(|name| self.volumes.of_app(name)).map(|(id, _)| id).collect(),
        }
    }

    pub(super) fn keep_volume(&mut self, id: VolumeId) {
        let Some(volume) = self.volumes.get(id).filter(|volume| volume.deleted_at.is_none()).cloned() else {
            return;
        };
        let function = self.functions.get(volume.app.as_str());
        let attached_to = if volume.is_detached { None } else { function.map(|it| it.created_at) };
        self.volumes.mark_deleted(id, self.clock);
        self.trash.add(&volume.owner, app_of(&volume), Item::Volume { id, attached_to }, self.clock);
        self.charge_packages();
    }

    /// Before its record is removed. One without volumes has nothing to keep.
    pub(super) fn keep_tenant(&mut self, function: &FunctionName, id: &TenantId, volumes: Vec<VolumeId>) {
        let Some(owner) = volumes.first().and_then(|it| self.volumes.get(*it)).map(|it| it.owner.clone())
        else {
            return;
        };
        let Some((record, from)) = self.tenants.get(function, id).cloned().zip(self.tenants.source(function))
        else {
            return;
        };
        for volume in &volumes {
            self.volumes.mark_deleted(*volume, self.clock);
        }
        self.trash.add(
            &owner,
            function,
            Item::Tenant(DeletedTenant { id: id.clone(), record, from, volumes }),
            self.clock,
        );
        while self.volumes.count_of_deleted_tenants() > TENANT_VOLUMES_MAX {
            let oldest = self.trash.iter().find(|(_, entry)| matches!(entry.item, Item::Tenant(_)));
            let Some((number, _)) = oldest else { break };
            self.erase(number);
        }
        self.charge_packages();
    }

    /// Before a secret is deleted.
    pub(super) fn keep_secret(&mut self, owner: &AccountName, name: &SecretName) {
        if let Some(secret) = self.secrets.get(owner, name)
            && self.trash.needs_secret(owner, name)
        {
            self.trash.secrets.insert((owner.clone(), name.clone()), Arc::clone(secret));
        }
    }

    /// For a transfer: the tenants and volumes that were deleted from `former` follow it, so that its next owner can erase them.
    pub(super) fn give_trash(&mut self, name: &FunctionName, former: &Function, owner: &AccountName) {
        let is_of_app = |id: &VolumeId| {
            let own = self.volumes.get(*id).and_then(|it| self.volumes.get(it.original.unwrap_or(*id)));
            own.is_some_and(|own| !own.is_detached || own.created_at >= former.created_at)
        };
        let moving = self.trash.iter().filter(|(_, entry)| {
            entry.owner == former.owner && entry.app == *name && entry.own_volumes().iter().any(is_of_app)
        });
        for (number, entry) in moving.map(|(number, entry)| (number, Arc::clone(entry))).collect::<Vec<_>>() {
            self.trash.update(number, |entry| entry.owner = owner.clone());
            for id in entry.own_volumes() {
                self.volumes.update_with_copies(*id, |volume| volume.owner = owner.clone());
            }
        }
    }

    /// For an account that is deleted.
    pub(super) fn purge_account(&mut self, name: &AccountName) {
        self.trash.end(self.clock, |_, entry| entry.owner == *name);
        self.erase_ended();
    }

    /// An earlier app with the name of one that exists stays, because that may be why the later one is purged.
    fn purge_app(&mut self, owner: &AccountName, name: &FunctionName, force: bool) -> Result<(), Rejection> {
        let now = self.clock;
        let live = self.functions.get(name.as_str()).filter(|function| function.owner == *owner);
        let since = live.map_or(Timestamp(0), |function| function.created_at);
        let mut volumes = live.map(|_| self.as_deleted(name).volumes).unwrap_or_default();
        let is_live = live.is_some();
        if is_live {
            self.functions_command(&functions::Command::Delete { name: name.clone(), force })?;
        }
        let is_left = |volume: &Volume| {
            volume.is_detached
                && volume.tenant.is_none()
                && volume.owner == *owner
                && volume.created_at >= since
        };
        volumes.extend(
            self.volumes.iter().filter(|(_, it)| is_left(it) && app_of(it) == name).map(|(id, _)| id),
        );
        for id in volumes {
            self.keep_volume(id);
        }
        let catalog = &self.volumes;
        let has_ended = self.trash.end(now, |_, entry| {
            let mut own = entry.own_volumes().iter().filter_map(|id| catalog.get(*id));
            let is_earlier =
                entry.deleted_at < since || entry.deleted_at < now && own.any(|it| it.created_at < since);
            entry.owner == *owner && entry.app == *name && !is_earlier
        });
        if is_live || has_ended { Ok(()) } else { Err(Rejection::missing(ResourceKind::Function, name)) }
    }

    fn purge_tenant(
        &mut self,
        owner: &AccountName,
        function: &FunctionName,
        id: &TenantId,
    ) -> Result<(), Rejection> {
        let has_ended = self.trash.end(self.clock, |_, entry| {
            entry.owner == *owner
                && entry.app == *function
                && matches!(&entry.item, Item::Tenant(it) if it.id == *id)
        });
        let is_own = self.functions.get(function.as_str()).is_some_and(|it| it.owner == *owner);
        if is_own && self.tenants.get(function, id).is_some() {
            self.tenants.update(function, id, |known| known.is_purging = true);
            return self.delete_tenant(function, id);
        }
        if has_ended { Ok(()) } else { Err(Rejection::missing(ResourceKind::Tenant, id)) }
    }

    fn is_unused(&self, entry: &Entry) -> bool {
        let copies = |id: &VolumeId| self.volumes.copies_of(*id).map(|(_, copy)| copy).chain([*id]);
        let mut volumes = entry.own_volumes().iter().flat_map(copies).filter_map(|id| self.volumes.get(id));
        volumes.all(|volume| volume.users.is_empty())
    }

    fn erase_ended(&mut self) {
        let due = self.trash.ended(self.clock).filter(|(_, entry)| self.is_unused(entry));
        for number in due.map(|(number, _)| number).collect::<Vec<_>>() {
            self.erase(number);
        }
    }

    fn erase(&mut self, number: u64) {
        let Some(entry) = self.trash.get(number).cloned() else { return };
        self.trash.remove(number);
        match &entry.item {
            Item::App(app) => self.packages.replace_uses(&app.packages(), &[], self.clock),
            Item::Tenant(tenant) => self.erase_volumes(&tenant.volumes),
            Item::Volume { id, .. } => {
                // The deleted tenants' copies could not come back without it.
                let of_tenants = self.trash.iter().flat_map(|(_, entry)| entry.own_volumes()).copied();
                let of_tenants = of_tenants
                    .filter(|copy| self.volumes.get(*copy).is_some_and(|it| it.original == Some(*id)));
                let ids: Vec<_> = of_tenants
                    .chain(self.volumes.copies_of(*id).map(|(_, copy)| copy))
                    .chain([*id])
                    .collect();
                self.erase_volumes(&ids);
            }
        }
    }
}

fn app_of(volume: &Volume) -> &FunctionName {
    volume.accessory_of.as_ref().unwrap_or(&volume.app)
}
