//! What was deleted in the last week, so that it can be brought back. `state/trash.rs` has the rules.
//!
//! A deleted volume stays in the catalog, where it is marked. So its host still saves its last writes, and backups have it.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::functions::Function;
use crate::ids::{AccountName, FunctionName, PackageDigest, TenantId, VolumeId};
use crate::maps::Map;
use crate::references::Owner;
use crate::secrets::{Secret, SecretName};
use crate::tenants::{Roster, Tenant, TenantSource};
use crate::units::{Millis, Timestamp};

pub const KEPT_FOR: Millis = Millis::from_secs(7 * 24 * 3600);
/// Beyond this, an account's oldest deleted apps are forgotten early. Their volumes stay.
pub const APPS_PER_ACCOUNT_MAX: usize = 1_000;
/// Beyond this, the oldest deleted tenants are erased early, so that they leave room for new ones.
pub const TENANT_VOLUMES_MAX: usize = crate::volumes::TENANT_VOLUMES_MAX / 2;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    Undelete {
        app: FunctionName,
        entry: u64,
    },
    /// Deletes the app of `owner` for good, with its volumes. If there is none, erases what is left of earlier ones with its name.
    PurgeApp {
        owner: AccountName,
        name: FunctionName,
        force: bool,
    },
    /// Erases the tenant, and the deleted ones with its id.
    PurgeTenant {
        owner: AccountName,
        function: FunctionName,
        tenant: TenantId,
    },
    /// The volume may be deleted already.
    PurgeVolume {
        volume: VolumeId,
    },
    /// Erases what is due.
    Expire,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub owner: AccountName,
    /// For a volume of an accessory, the app of that.
    pub app: FunctionName,
    pub deleted_at: Timestamp,
    /// From then on it cannot be brought back. It is erased once no instance has its volumes.
    pub until: Timestamp,
    pub item: Item,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Item {
    App(DeletedApp),
    Tenant(DeletedTenant),
    Volume {
        id: VolumeId,
        /// When the function was created to which it was attached.
        attached_to: Option<Timestamp>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedApp {
    /// With its workers and accessories.
    pub(crate) functions: BTreeMap<FunctionName, Arc<Function>>,
    /// The owners that their targets meant.
    pub(crate) targets: BTreeMap<FunctionName, BTreeMap<FunctionName, Owner>>,
    pub(crate) roster: Option<Roster>,
    /// They stay detached when the entry expires.
    pub(crate) volumes: Vec<VolumeId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedTenant {
    pub id: TenantId,
    pub(crate) record: Tenant,
    pub(crate) from: TenantSource,
    pub(crate) volumes: Vec<VolumeId>,
}

impl DeletedApp {
    pub(crate) fn packages(&self) -> Vec<PackageDigest> {
        let versions = self.functions.values().flat_map(|function| function.needed_versions());
        versions.flat_map(|version| version.spec.packages()).collect()
    }

    pub(crate) fn secrets(&self) -> impl Iterator<Item = &SecretName> {
        let versions = self.functions.values().flat_map(|function| function.needed_versions());
        versions.flat_map(|version| version.spec.needed_secrets())
    }
}

impl Entry {
    /// The volumes that are erased with it.
    pub(crate) fn own_volumes(&self) -> &[VolumeId] {
        match &self.item {
            Item::App(_) => &[],
            Item::Tenant(tenant) => &tenant.volumes,
            Item::Volume { id, .. } => std::slice::from_ref(id),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trash {
    /// By a number that rises.
    entries: Map<u64, Arc<Entry>>,
    /// The same entries, by their ends.
    due: Map<(Timestamp, u64), ()>,
    last_number: u64,
    /// The last values of secrets that were deleted after an app that uses them.
    pub(crate) secrets: Map<(AccountName, SecretName), Arc<Secret>>,
}

impl Trash {
    pub fn get(&self, number: u64) -> Option<&Arc<Entry>> {
        self.entries.get(&number)
    }

    pub fn secret(&self, owner: &AccountName, name: &SecretName) -> Option<&Arc<Secret>> {
        self.secrets.get(&(owner.clone(), name.clone()))
    }

    /// The oldest first, also those that have ended.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (u64, &Arc<Entry>)> {
        self.entries.iter().map(|(number, entry)| (*number, entry))
    }

    pub(crate) fn ended(&self, now: Timestamp) -> impl Iterator<Item = (u64, &Arc<Entry>)> {
        let ended = self.due.keys().take_while(move |(until, _)| *until <= now);
        ended.map(|(_, number)| (*number, &self.entries[number]))
    }

    pub(crate) fn add(&mut self, owner: &AccountName, app: &FunctionName, item: Item, now: Timestamp) -> u64 {
        self.last_number += 1;
        let entry =
            Entry { owner: owner.clone(), app: app.clone(), deleted_at: now, until: now + KEPT_FOR, item };
        self.due.insert((entry.until, self.last_number), ());
        self.entries.insert(self.last_number, Arc::new(entry));
        self.last_number
    }

    /// `change` must leave its end as it is.
    pub(crate) fn update(&mut self, number: u64, change: impl FnOnce(&mut Entry)) {
        change(Arc::make_mut(&mut self.entries[&number]));
    }

    /// Ends the entries that `which` selects. Returns whether there was one.
    pub(crate) fn end(&mut self, now: Timestamp, which: impl Fn(u64, &Entry) -> bool) -> bool {
        let numbers: Vec<_> =
            self.iter().filter(|(number, entry)| which(*number, entry)).map(|(number, _)| number).collect();
        for number in &numbers {
            let entry = Arc::make_mut(&mut self.entries[number]);
            self.due.remove(&(entry.until, *number));
            entry.until = entry.until.min(now);
            self.due.insert((entry.until, *number), ());
        }
        !numbers.is_empty()
    }

    pub(crate) fn remove(&mut self, number: u64) {
        let Some(entry) = self.entries.remove(&number) else { return };
        self.due.remove(&(entry.until, number));
        if matches!(entry.item, Item::App(_)) {
            let unused = self.secrets.keys().filter(|(owner, name)| !self.needs_secret(owner, name));
            for key in unused.cloned().collect::<Vec<_>>() {
                self.secrets.remove(&key);
            }
        }
    }

    pub(crate) fn needs_secret(&self, owner: &AccountName, secret: &SecretName) -> bool {
        self.entries.values().any(|entry| {
            entry.owner == *owner
                && matches!(&entry.item, Item::App(app) if app.secrets().any(|it| it == secret))
        })
    }
}
