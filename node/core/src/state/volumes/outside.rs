//! Applies the rules for [files outside of volumes](crate::volumes::Outside). [`expiry`] removes those that no instance will get,
//! and [`restore`] brings earlier ones back.

mod expiry;
mod restore;

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::functions::{Function, Protocol, Version};
use crate::ids::{FunctionName, InstanceId, TenantId, VolumeId};
use crate::instances::{Instance, Phase, Trigger};
use crate::nodes::Condition;
use crate::rejection::{Rejection, ResourceKind};
use crate::state::{ClusterState, CommandResult, Reply};
use crate::tenants::Tenant;
use crate::trash::Item;
use crate::units::Millis;
use crate::version::SAFE_DEFAULTS_SINCE;
use crate::volumes::{
    Content, DATA_PATHS_MAX, History, Legacy, Outside, OutsideStep, SetAside, Setup, TENANT_VOLUMES_MAX,
    Volume, WRITERS_MAX, Writer,
};

/// Stands for the paths of tenants, because a reader of a message about an app may not know its tenants.
const OF_TENANTS: &str = "files of its tenants";

/// An instance whose files outside of volumes matter.
#[derive(Clone, Copy, Debug)]
pub struct Minded<'s> {
    pub instance: &'s Instance,
    pub function: &'s Function,
    pub version: &'s Version,
}

impl ClusterState {
    /// Also an instance of a deleted app, which may come back.
    pub fn minded(&self, id: InstanceId) -> Option<Minded<'_>> {
        let instance = self.instances.get(id).filter(|it| !it.is_one_off() && !it.by_version)?;
        let deleted = self.trash.iter().rev().filter(|(_, entry)| self.clock < entry.until);
        let deleted = deleted.filter_map(|(_, entry)| match &entry.item {
            Item::App(app) if entry.deleted_at >= instance.placed_at => app.functions.get(&instance.function),
            _ => None,
        });
        // An app that was brought back counts as created then, but its versions keep their age.
        let is_back = |function: &Function| {
            let version = function.version(instance.version).filter(|it| it.created_at <= instance.placed_at);
            function.owner == instance.owner
                && version.is_some_and(|it| it.spec.source.package == instance.package)
        };
        let present = self.functions.get(instance.function.as_str());
        let mut candidates = present.into_iter().chain(deleted);
        let function = candidates.find(|it| it.created_at <= instance.placed_at);
        let function = function.or(present.filter(|it| is_back(it)))?;
        let version = function.version(instance.version)?;
        let has_user = match &instance.tenant {
            // A tenant is deleted only after its live instances. A lost one may be that of a former tenant.
            Some(tenant) => {
                let owns_it = |known: &Tenant| known.owns(instance.generation);
                !instance.phase.is_ended()
                    || self.tenants.get(&instance.function, tenant).is_some_and(owns_it)
            }
            // With tenants, it only proves that its version starts.
            None => version.spec.app.tenants.is_none(),
        };
        let is_minded = self.version >= SAFE_DEFAULTS_SINCE && version.spec.minds_files() && has_user;
        is_minded.then_some(Minded { instance, function, version })
    }

    /// The volume for the files of an instance, once one of its function or tenant has had some.
    pub fn outside_for(&self, id: InstanceId) -> Option<(VolumeId, &Arc<Volume>)> {
        let Minded { instance, function, .. } = self.minded(id)?;
        let own = self.outside_of(&instance.function, function)?;
        match &instance.tenant {
            Some(tenant) => self.volumes.copy_for(own.0, tenant),
            None => Some(own),
        }
    }

    /// The volumes of a tenant, and that with its files outside of them.
    pub(in crate::state) fn all_volumes_of_tenant(
        &self,
        app: &FunctionName,
        tenant: &TenantId,
    ) -> Vec<VolumeId> {
        let outside = self.outside_of_app(app).and_then(|own| self.volumes.copy_for(own, tenant));
        self.volumes.of_tenant(app, tenant).chain(outside).map(|(id, _)| id).collect()
    }

    pub(in crate::state) fn outside_of_app(&self, app: &FunctionName) -> Option<VolumeId> {
        Some(self.outside_of(app, self.functions.get(app.as_str())?)?.0)
    }

    pub fn writer(&self, id: InstanceId) -> Option<&Writer> {
        self.outside_for(id)?.1.outside.as_ref()?.writers.get(&id)
    }

    /// Whether an instance is known to have data outside of volumes.
    pub fn has_data(&self, id: InstanceId) -> bool {
        self.writer(id).is_some_and(|writer| !writer.data.is_empty())
    }

    /// The files with which an instance starts.
    pub fn inheritance(&self, id: InstanceId) -> Option<(VolumeId, Content)> {
        let (volume_id, volume) = self.outside_for(id)?;
        let legacy = volume.outside.as_ref()?.legacy.as_ref()?;
        legacy.goes_to(self.minded(id)?.version).then_some((volume_id, volume.history.latest()?.content))
    }

    /// Whether an instance is a lone server without a volume. Like Redis, it may write its data only when it is asked to exit.
    pub fn may_save_at_exit(&self, id: InstanceId) -> bool {
        self.minded(id).is_some_and(|Minded { instance, version, .. }| {
            let spec = &version.spec;
            let is_server = spec.protocol == Protocol::Tcp || self.functions.is_accessory(&instance.function);
            is_server && spec.scaling.max <= 1 && spec.hosting.volumes.is_empty()
        })
    }

    /// The time between SIGTERM and SIGKILL. `usual`: that of its host, which is too short for an instance that saves its data then.
    pub fn grace_of(&self, id: InstanceId, usual: Millis) -> Millis {
        const TO_SAVE: Millis = Millis::from_secs(30);
        let Some(instance) = self.instances.get(id) else { return usual };
        let function = self.functions.get(instance.function.as_str());
        let version = function.and_then(|function| function.version(instance.version));
        let may_save = self.has_data(id) || version.is_some_and(|version| version.spec.is_tcp());
        let grace = instance.grace(if may_save { usual.max(TO_SAVE) } else { usual });
        if self.is_forced_to_end(instance) { grace.min(crate::instances::FORCED_GRACE_MAX) } else { grace }
    }

    /// Whether no other instance serves its function or tenant.
    fn serves_alone(&self, id: InstanceId) -> bool {
        let Some(instance) = self.instances.get(id) else { return false };
        self.instances.serving(&instance.callee()).all(|(other, _)| other == id)
    }

    /// Whether an instance serves alone, and [is behind](Self::is_behind).
    pub fn lacks_inheritance(&self, id: InstanceId) -> bool {
        self.is_behind(id) && self.serves_alone(id)
    }

    /// Whether another instance has left data since this one started. That happens when the other one wrote only during its drain,
    /// when its node has returned, and when the app scales in.
    pub fn is_behind(&self, id: InstanceId) -> bool {
        let Some((_, volume)) = self.outside_for(id) else { return false };
        let legacy = volume.outside.as_ref().and_then(|outside| outside.legacy.as_ref());
        let base = self.writer(id).and_then(|writer| writer.base);
        legacy.is_some_and(|legacy| !legacy.data.is_empty())
            && self.inheritance(id).is_some_and(|(_, content)| Some(content.manifest) != base)
    }

    /// The instances that a new one replaces, and whose files would suit it.
    pub fn predecessors_of(&self, id: InstanceId) -> Vec<InstanceId> {
        let Some(Minded { instance, version, .. }) = self.minded(id) else { return Vec::new() };
        let is_replaced = |other_id: InstanceId, other: &Instance| {
            other.phase == Phase::Draining
                || other.version < instance.version
                || instance.cause.trigger == Trigger::Move { replaces: other_id }
                || self.nodes.get(other.node).is_some_and(|node| !node.takes_work())
        };
        let callee = instance.callee();
        let others = self.instances.serving(&callee);
        let replaced = others.filter(|(other, it)| it.ready_at.is_some() && is_replaced(*other, it));
        let suits = |former: Minded<'_>| Setup::of(former.version).suits(&version.spec, version.image);
        replaced.map(|(other, _)| other).filter(|other| self.minded(*other).is_some_and(suits)).collect()
    }

    /// The paths at which the version in service has data outside of volumes, in its instances or from an earlier one.
    pub fn data_outside(&self, name: &FunctionName) -> BTreeSet<&str> {
        let Some(function) = self.functions.get(name.as_str()) else { return BTreeSet::new() };
        let Some(((id, own), serving)) = self.outside_of(name, function).zip(function.in_service()) else {
            return BTreeSet::new();
        };
        let mut paths = self.data_in(own, serving);
        let mut of_tenants = self.volumes.copies_of(id).filter_map(|(_, copy)| self.volumes.get(copy));
        if of_tenants.any(|volume| !self.data_in(volume, serving).is_empty()) {
            paths.insert(OF_TENANTS);
        }
        paths
    }

    fn data_in<'s>(&self, volume: &'s Volume, serving: &Version) -> BTreeSet<&'s str> {
        let Some(outside) = &volume.outside else { return BTreeSet::new() };
        let is_serving = |id: InstanceId| {
            self.minded(id).is_some_and(|Minded { instance, version, .. }| {
                let is_alike = Setup::of(version).suits(&serving.spec, serving.image);
                // Its files are probably still on that host.
                let is_away = instance.phase == Phase::Lost
                    && self.nodes.get(instance.node).is_some_and(|node| node.condition == Condition::Down);
                (!instance.phase.is_ended() || is_away) && (is_alike || version.number == serving.number)
            })
        };
        let writers: Vec<_> =
            outside.writers.iter().filter(|(id, _)| is_serving(**id)).map(|(_, writer)| writer).collect();
        let latest = volume.history.latest().map(|latest| latest.content.manifest);
        let has_heir = writers.iter().any(|writer| writer.base == latest);
        let waiting = outside.legacy.iter().filter(|legacy| !has_heir && legacy.goes_to(serving));
        let paths = writers.iter().flat_map(|writer| &writer.data).chain(waiting.flat_map(|it| &it.data));
        paths.map(String::as_str).collect()
    }

    /// The snapshots with data that an app has gone on without, although nobody has allowed that.
    pub fn conflicts_in(&self, volume: &Volume) -> Vec<u64> {
        let set_aside = volume.outside.iter().flat_map(|outside| &outside.set_aside);
        let is_left = |it: &SetAside| it.is_conflict && !it.writer.is_some_and(|id| self.is_running(id));
        let mut numbers: Vec<_> =
            set_aside.filter(|(_, it)| is_left(it)).map(|(number, _)| *number).collect();
        let legacy = volume.outside.as_ref().and_then(|outside| outside.legacy.as_ref());
        let serving = self.function_of_outside(volume).and_then(|function| function.in_service());
        if legacy.zip(serving).is_some_and(|(legacy, serving)| legacy.is_late && !legacy.goes_to(serving)) {
            numbers.extend(volume.history.latest().map(|latest| latest.number));
        }
        numbers
    }

    /// Whether an instance would store the files of this volume again.
    pub(super) fn has_running_writer(&self, volume: &Volume) -> bool {
        let mut writers = volume.outside.iter().flat_map(|outside| outside.writers.keys());
        writers.any(|id| self.is_running(*id) && self.has_data(*id))
    }

    /// Whether the current version would not get the files of an instance.
    fn is_superseded(&self, id: InstanceId) -> bool {
        self.minded(id).is_some_and(|Minded { function, version, .. }| {
            let current = function.current();
            !Setup::of(version).suits(&current.spec, current.image)
        })
    }

    fn is_running(&self, id: InstanceId) -> bool {
        self.instances.get(id).is_some_and(|it| !it.phase.is_ended())
    }

    fn outside_of(&self, name: &FunctionName, function: &Function) -> Option<(VolumeId, &Arc<Volume>)> {
        self.volumes.outside().find(|(_, volume)| {
            volume.app == *name && volume.created_at == function.created_at && volume.deleted_at.is_none()
        })
    }

    pub(super) fn report_outside(&mut self, id: InstanceId, step: &OutsideStep) -> CommandResult {
        if self.outside_for(id).is_none() {
            let missing = || Rejection::missing(ResourceKind::Instance, id);
            let Minded { instance, function, .. } = self.minded(id).ok_or_else(missing)?;
            let callee = instance.callee();
            self.provide_outside(&callee.function, &function.clone(), callee.tenant, id.0)?;
        }
        let (volume_id, volume) = self.outside_for(id).expect("it was just created");
        let mut outside = Outside::clone(volume.outside.as_ref().expect("it was found by this"));
        let mut history = volume.history.clone();
        let mut writer = outside.writers.remove(&id).unwrap_or_default();
        match step {
            OutsideStep::Inherit(manifest) => {
                let data = outside.legacy.as_ref().map(|legacy| legacy.data.clone()).unwrap_or_default();
                writer = Writer { base: Some(*manifest), data, is_late: false };
            }
            OutsideStep::Note(data) => {
                writer.is_late =
                    !data.is_empty() && (writer.is_late || writer.data.is_empty() && self.is_superseded(id));
                writer.data = data.iter().take(DATA_PATHS_MAX).cloned().collect();
            }
            OutsideStep::Leave(content) => self.leave(id, &mut writer, *content, &mut outside, &mut history),
        }
        if outside.writers.len() >= WRITERS_MAX {
            // Those that have ended make room first.
            let least = outside.writers.keys().copied().min_by_key(|other| self.is_running(*other));
            outside.writers.retain(|other, _| Some(*other) != least);
        }
        outside.writers.insert(id, writer);
        self.store_outside(volume_id, outside, history)?;
        self.note_use_of_legacy(volume_id);
        Ok(Reply::Done)
    }

    /// The volume of a function or of its tenant, which is created if need be. `random` is for its id.
    fn provide_outside(
        &mut self,
        name: &FunctionName,
        function: &Function,
        tenant: Option<TenantId>,
        random: u64,
    ) -> Result<VolumeId, Rejection> {
        let own = self.outside_of(name, function).map(|(id, _)| id);
        if let Some((copy, _)) = own.zip(tenant.as_ref()).and_then(|(own, it)| self.volumes.copy_for(own, it))
        {
            return Ok(copy);
        }
        if tenant.is_some() && self.volumes.count_of_tenants() >= TENANT_VOLUMES_MAX {
            return Err(Rejection::Limit {
                what: "volumes of tenants".into(),
                max: TENANT_VOLUMES_MAX as u64,
            });
        }
        let mut volume = Volume::for_outside(name, function);
        volume.accessory_of = function.current().spec.followed_app().filter(|app| {
            self.functions.app_of(name).as_ref() == Some(app) || self.functions.get(name.as_str()).is_none()
        });
        let own = own.unwrap_or_else(|| self.volumes.create(random, volume.clone()));
        if tenant.is_none() {
            return Ok(own);
        }
        Ok(self.volumes.create(random, Volume { tenant, original: Some(own), ..volume }))
    }

    fn leave(
        &self,
        id: InstanceId,
        writer: &mut Writer,
        content: Content,
        outside: &mut Outside,
        history: &mut History,
    ) {
        let Some(Minded { instance, function, version }) = self.minded(id) else { return };
        let latest = history.latest().map(|latest| latest.content.manifest);
        if latest == Some(content.manifest) {
            return;
        }
        let data = writer.data.clone();
        let setup = Setup::of(version);
        let own = Legacy {
            writer: Some(id),
            version: version.number,
            setup,
            data,
            is_late: writer.is_late,
            unused_since: None,
        };
        let continues = writer.base == latest;
        // The cluster has gone on without a lost instance.
        let is_successor = |other: &InstanceId| self.is_running(*other) && self.has_data(*other);
        let is_overtaken =
            instance.phase.is_ended() && (!continues || outside.writers.keys().any(is_successor));
        let has_heir = outside.writers.iter().any(|(other, it)| it.base == latest && is_successor(other));
        let is_outranked = outside.legacy.as_ref().is_some_and(|present| {
            let has_more = !present.data.is_empty() && (own.data.is_empty() || has_heir);
            !continues
                && present.goes_to(function.current())
                && (has_more || !own.goes_to(function.current()))
        });
        let is_replaced = Some(instance.generation) <= outside.restored_after;
        if !is_overtaken && !is_outranked && !is_replaced {
            outside.replace_latest(history, content, own, continues, self.clock);
            writer.base = Some(content.manifest);
        } else if !own.data.is_empty() {
            let is_conflict = (own.goes_to(function.current()) || own.is_late) && !is_replaced;
            outside.add_aside(history, content, SetAside::new(Some(id), is_conflict, self.clock), self.clock);
        }
    }

    fn store_outside(&mut self, id: VolumeId, outside: Outside, history: History) -> CommandResult {
        let added_bytes: u64 = history.iter().map(|snapshot| snapshot.content.added_bytes).sum();
        self.change_volume(id, |volume, _| {
            volume.outside = Some(Arc::new(outside));
            volume.history = history;
            let stored_bytes = added_bytes.max(volume.used_bytes());
            volume.size_mb = u32::try_from(stored_bytes.div_ceil(1 << 20)).unwrap_or(u32::MAX);
            Ok(())
        })?;
        self.charge_packages();
        Ok(Reply::Done)
    }
}
