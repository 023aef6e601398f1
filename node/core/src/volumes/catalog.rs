//! All volumes of the cluster, by id, by app and by tenant.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::Volume;
use crate::ids::{AccountName, FunctionName, NodeId, TenantId, VolumeId, VolumeName};
use crate::layout::Since;
use crate::maps::Map;
use crate::rejection::{Rejection, ResourceKind};
use crate::units::Timestamp;

/// Deleted volumes that are remembered, so that a host that was away removes its copy.
const DELETED_MAX: usize = 4_096;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volumes {
    /// Those that are not [resting](Volume::is_resting).
    #[serde(deserialize_with = "crate::maps::map")]
    by_id: OrdMap<VolumeId, Arc<Volume>>,
    /// The apps' own volumes that are not detached.
    #[serde(deserialize_with = "crate::maps::map")]
    by_app: OrdMap<FunctionName, BTreeMap<VolumeName, VolumeId>>,
    #[serde(deserialize_with = "crate::maps::map")]
    deleted: OrdMap<VolumeId, Timestamp>,
    #[serde(with = "Since::<19>")]
    tenants: OfTenants,
    /// The tenants' volumes that are in the trash. A new tenant with the same id gets another one.
    #[serde(with = "Since::<20>")]
    unlinked: Map<VolumeId, ()>,
    #[serde(with = "Since::<20>")]
    outside: Map<VolumeId, ()>,
    /// The tenants' copies of those in `outside`, while something in them [waits to expire](super::Outside::is_settled).
    #[serde(with = "Since::<20>")]
    unsettled: Map<VolumeId, ()>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct OfTenants {
    /// They are apart, so that nothing that looks for work has to pass them.
    #[serde(deserialize_with = "crate::maps::map")]
    resting: OrdMap<VolumeId, Arc<Volume>>,
    #[serde(deserialize_with = "crate::maps::map")]
    by_original: OrdMap<VolumeId, Copies>,
}

/// The tenants' volumes that one volume of an app stands for. There is at least one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Copies {
    #[serde(deserialize_with = "crate::maps::map")]
    ids: OrdMap<TenantId, VolumeId>,
    used_bytes: u64,
}

impl Volumes {
    pub fn get(&self, id: VolumeId) -> Option<&Arc<Volume>> {
        self.by_id.get(&id).or_else(|| self.tenants.resting.get(&id))
    }

    /// # Errors
    /// [`Rejection::NotFound`].
    pub fn existing(&self, id: VolumeId) -> Result<&Arc<Volume>, Rejection> {
        self.get(id).ok_or_else(|| Rejection::missing(ResourceKind::Volume, id))
    }

    /// Those that are not [resting](Volume::is_resting).
    pub fn iter(&self) -> impl Iterator<Item = (VolumeId, &Arc<Volume>)> {
        self.by_id.iter().map(|(id, volume)| (*id, volume))
    }

    /// Those that keep [what is in no other volume](Volume::outside).
    pub fn outside(&self) -> impl Iterator<Item = (VolumeId, &Arc<Volume>)> {
        self.outside.keys().map(|id| (*id, &self.by_id[id]))
    }

    /// As [`outside`](Self::outside), with those of tenants that have more than the files for their next instance.
    pub fn unsettled_outside(&self) -> impl Iterator<Item = (VolumeId, &Arc<Volume>)> {
        self.outside().chain(self.unsettled.keys().filter_map(|id| Some((*id, self.get(*id)?))))
    }

    /// Also those of stopped tenants, of which there may be thousands.
    pub fn all(&self) -> impl Iterator<Item = (VolumeId, &Arc<Volume>)> {
        self.iter().chain(self.tenants.resting.iter().map(|(id, volume)| (*id, volume)))
    }

    /// The volumes of an app that exists, also those that its current version does not name.
    pub fn of_app(&self, app: &FunctionName) -> impl Iterator<Item = (VolumeId, &Arc<Volume>)> {
        self.by_app.get(app).into_iter().flatten().map(|(_, id)| (*id, &self.by_id[id]))
    }

    pub fn find(&self, app: &FunctionName, name: &VolumeName) -> Option<(VolumeId, &Arc<Volume>)> {
        self.by_app.get(app)?.get(name).map(|id| (*id, &self.by_id[id]))
    }

    /// A tenant's volume with this name, or the app's own.
    pub fn find_for(
        &self,
        app: &FunctionName,
        name: &VolumeName,
        tenant: Option<&TenantId>,
    ) -> Option<(VolumeId, &Arc<Volume>)> {
        let own = self.find(app, name)?;
        tenant.map_or(Some(own), |tenant| self.copy_for(own.0, tenant))
    }

    pub fn of_tenant(
        &self,
        app: &FunctionName,
        tenant: &TenantId,
    ) -> impl Iterator<Item = (VolumeId, &Arc<Volume>)> {
        self.of_app(app).filter_map(move |(original, _)| self.copy_for(original, tenant))
    }

    /// The tenants' volumes that one of an app stands for, in the order of the tenants.
    pub fn copies_of(&self, original: VolumeId) -> impl Iterator<Item = (&TenantId, VolumeId)> {
        let copies = self.tenants.by_original.get(&original);
        copies.into_iter().flat_map(|copies| &copies.ids).map(|(tenant, id)| (tenant, *id))
    }

    /// Also in the trash.
    pub(crate) fn has_copies(&self, original: VolumeId) -> bool {
        let mut deleted = self.unlinked.keys().filter_map(|id| self.get(*id));
        self.tenants.by_original.contains_key(&original) || deleted.any(|it| it.original == Some(original))
    }

    pub(crate) fn copy_for(&self, original: VolumeId, tenant: &TenantId) -> Option<(VolumeId, &Arc<Volume>)> {
        let id = *self.tenants.by_original.get(&original)?.ids.get(tenant)?;
        Some((id, self.get(id)?))
    }

    pub fn open_on(&self, node: NodeId) -> impl Iterator<Item = (VolumeId, &Arc<Volume>)> {
        self.iter().filter(move |(_, volume)| volume.open_on() == Some(node))
    }

    /// Whether a user has deleted it. A volume that is merely unknown may be newer than the backup that the cluster came from.
    pub fn was_deleted(&self, id: VolumeId) -> bool {
        self.deleted.contains_key(&id)
    }

    /// A quick check that nothing has changed since `earlier` was cloned.
    pub fn is_clone_of(&self, earlier: &Volumes) -> bool {
        self.by_id.ptr_eq(&earlier.by_id)
    }

    /// The apps' own volumes, each with what it and the tenants' copies of it [count as](Volume::counted_bytes).
    fn counted(&self) -> impl Iterator<Item = (&Volume, u64)> {
        let own = self.iter().filter(|(_, volume)| volume.tenant.is_none() && volume.deleted_at.is_none());
        own.map(|(id, volume)| (&**volume, volume.counted_bytes() + self.bytes_of_copies(id)))
    }

    fn bytes_of_copies(&self, original: VolumeId) -> u64 {
        self.tenants.by_original.get(&original).map_or(0, |copies| copies.used_bytes)
    }

    /// What each account's volumes count as together.
    pub fn bytes_by_owner(&self) -> BTreeMap<AccountName, u64> {
        let mut bytes = BTreeMap::new();
        for (volume, counted) in self.counted() {
            *bytes.entry(volume.owner.clone()).or_default() += counted;
        }
        bytes
    }

    /// With the files in the trash, which are not charged.
    pub fn owned_bytes(&self, account: &AccountName) -> u64 {
        let of_apps =
            self.iter().filter(|(_, volume)| volume.tenant.is_none() && volume.deleted_at.is_some());
        let of_tenants = self.unlinked.keys().filter_map(|id| Some((*id, self.get(*id)?)));
        let deleted =
            of_apps.chain(of_tenants).map(|(id, it)| (&**it, it.used_bytes() + self.bytes_of_copies(id)));
        self.counted()
            .chain(deleted)
            .filter(|(volume, _)| volume.owner == *account)
            .map(|(_, bytes)| bytes)
            .sum()
    }

    pub(crate) fn bytes_of_app(&self, app: &FunctionName) -> u64 {
        self.counted().filter(|(it, _)| it.app == *app && !it.is_detached).map(|(_, bytes)| bytes).sum()
    }

    /// Those that apps have asked for, without the copies of tenants.
    pub(crate) fn count(&self) -> usize {
        self.by_id.len() + self.tenants.resting.len() - self.count_of_tenants() - self.outside.len()
    }

    pub fn count_of_tenants(&self) -> usize {
        self.tenants.by_original.values().map(|copies| copies.ids.len()).sum::<usize>() + self.unlinked.len()
    }

    pub(crate) fn count_of_deleted_tenants(&self) -> usize {
        self.unlinked.len()
    }

    /// Whether it is in the trash, or the app's own volume for which it is a tenant's copy.
    pub fn is_gone(&self, volume: &Volume) -> bool {
        let original = volume.original.and_then(|id| self.get(id));
        volume.deleted_at.is_some() || original.is_some_and(|original| original.deleted_at.is_some())
    }

    pub(crate) fn mark_deleted(&mut self, id: VolumeId, now: Timestamp) {
        if self.get(id).is_some_and(|volume| volume.tenant.is_none()) {
            self.detach(id);
        }
        let Some(mut volume) = self.take(id) else { return };
        self.unlink(&volume);
        if volume.tenant.is_some() {
            self.unlinked.insert(id, ());
        }
        let changed = Arc::make_mut(&mut volume);
        changed.is_detached = true;
        changed.deleted_at = Some(now);
        self.put(id, volume);
    }

    /// An app's own volume stays detached.
    pub(crate) fn unmark_deleted(&mut self, id: VolumeId) -> Result<(), Rejection> {
        let volume = self.existing(id)?;
        let link = volume.original.zip(volume.tenant.clone());
        if link.as_ref().is_some_and(|(original, tenant)| self.copy_for(*original, tenant).is_some()) {
            return Err(Rejection::Conflict(format!(
                "the tenant has another volume in place of {id} by now"
            )));
        }
        let is_detached =
            volume.original.and_then(|id| self.get(id)).is_none_or(|original| original.is_detached);
        let mut volume = self.take(id).expect("it exists");
        if let Some((original, tenant)) = link {
            self.unlinked.remove(&id);
            self.tenants.by_original.entry(original).or_default().ids.insert(tenant, id);
        }
        let changed = Arc::make_mut(&mut volume);
        changed.is_detached = is_detached;
        changed.deleted_at = None;
        self.put(id, volume);
        Ok(())
    }

    /// For a volume that was [taken](Self::take).
    fn unlink(&mut self, volume: &Volume) {
        let Some((original, tenant)) = volume.linked_original().zip(volume.tenant.as_ref()) else { return };
        let copies = &mut self.tenants.by_original[&original];
        copies.ids.remove(tenant);
        if copies.ids.is_empty() {
            self.tenants.by_original.remove(&original);
        }
    }

    /// `random`: any number, from which the id is derived.
    pub(crate) fn create(&mut self, mut random: u64, volume: Volume) -> VolumeId {
        while self.get(VolumeId(random)).is_some() || self.was_deleted(VolumeId(random)) {
            random = random.rotate_left(29).wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(1);
        }
        let id = VolumeId(random);
        match volume.original.zip(volume.tenant.clone()) {
            Some((original, tenant)) => {
                self.tenants.by_original.entry(original).or_default().ids.insert(tenant, id)
            }
            None if volume.outside.is_some() => self.outside.insert(id, ()).and(None),
            None => self.by_app.entry(volume.app.clone()).or_default().insert(volume.name.clone(), id),
        };
        self.put(id, Arc::new(volume));
        id
    }

    /// For a change that leaves its name as it is. Does nothing if it is gone.
    pub(crate) fn update(&mut self, id: VolumeId, change: impl FnOnce(&mut Volume)) {
        if let Some(mut volume) = self.take(id) {
            change(Arc::make_mut(&mut volume));
            self.put(id, volume);
        }
    }

    /// Changes a volume of an app, and the tenants' copies of it.
    pub(crate) fn update_with_copies(&mut self, id: VolumeId, change: impl Fn(&mut Volume)) {
        for id in self.copies_of(id).map(|(_, copy)| copy).chain([id]).collect::<Vec<_>>() {
            self.update(id, &change);
        }
    }

    fn put(&mut self, id: VolumeId, volume: Arc<Volume>) {
        if let Some(original) = volume.linked_original() {
            self.tenants.by_original[&original].used_bytes += volume.used_bytes();
        }
        if volume.tenant.is_some() && volume.outside.as_ref().is_some_and(|it| !it.is_settled()) {
            self.unsettled.insert(id, ());
        }
        let shelf = if volume.is_resting() { &mut self.tenants.resting } else { &mut self.by_id };
        shelf.insert(id, volume);
    }

    fn take(&mut self, id: VolumeId) -> Option<Arc<Volume>> {
        let shelf = if self.get(id)?.is_resting() { &mut self.tenants.resting } else { &mut self.by_id };
        let volume = shelf.remove(&id)?;
        self.unsettled.remove(&id);
        if let Some(original) = volume.linked_original() {
            self.tenants.by_original[&original].used_bytes -= volume.used_bytes();
        }
        Some(volume)
    }

    /// Undoes [`detach`](Self::detach), unless its app has another volume with its name.
    pub(crate) fn attach(&mut self, id: VolumeId) {
        let Some(volume) = self.get(id).filter(|it| self.find(&it.app, &it.name).is_none()).cloned() else {
            return;
        };
        self.update_with_copies(id, |volume| volume.is_detached = false);
        self.by_app.entry(volume.app.clone()).or_default().insert(volume.name.clone(), id);
    }

    /// For an app's own volume.
    pub(crate) fn detach(&mut self, id: VolumeId) {
        let Some(volume) = self.get(id).filter(|volume| !volume.is_detached).cloned() else { return };
        self.update_with_copies(id, |volume| volume.is_detached = true);
        let named = &mut self.by_app[&volume.app];
        named.remove(&volume.name);
        if named.is_empty() {
            self.by_app.remove(&volume.app);
        }
    }

    /// A volume of an app comes after the tenants' copies of it.
    pub(crate) fn delete(&mut self, ids: &[VolumeId], now: Timestamp) {
        for &id in ids {
            if self.get(id).is_some_and(|volume| volume.tenant.is_none()) {
                self.detach(id);
            }
            let Some(volume) = self.take(id) else { continue };
            self.unlink(&volume);
            self.unlinked.remove(&id);
            self.outside.remove(&id);
            // No host has a copy of such a volume.
            if volume.outside.is_none() {
                self.deleted.insert(id, now);
            }
        }
        if self.deleted.len() > DELETED_MAX {
            let mut by_age: Vec<_> = self.deleted.iter().map(|(id, at)| (*at, *id)).collect();
            by_age.sort_unstable();
            for (_, oldest) in &by_age[..by_age.len() - DELETED_MAX] {
                self.deleted.remove(oldest);
            }
        }
    }

    /// The copies of a host stay with it when it rebuilds itself under a new id.
    pub(crate) fn rename_host(&mut self, old: NodeId, new: NodeId) {
        let hosted =
            self.iter().filter(|(_, volume)| volume.last_home().is_some_and(|home| home.node == old));
        for id in hosted.map(|(id, _)| id).collect::<Vec<_>>() {
            self.update(id, |volume| {
                let previous = volume.previous.as_mut().map(|previous| &mut previous.home);
                volume.home.iter_mut().chain(previous).for_each(|home| home.node = new);
            });
        }
    }
}
