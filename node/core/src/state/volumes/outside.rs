//! Applies the rules for [files outside of volumes](crate::volumes::Outside).

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::functions::{Function, Version};
use crate::ids::{FunctionName, InstanceId, VolumeId};
use crate::instances::{Instance, Phase, Trigger};
use crate::rejection::{Rejection, ResourceKind};
use crate::state::{ClusterState, CommandResult, Reply};
use crate::trash::{Item, KEPT_FOR};
use crate::units::Timestamp;
use crate::version::SAFE_DEFAULTS_SINCE;
use crate::volumes::{
    Cause, Content, DATA_PATHS_MAX, History, Legacy, Outside, OutsideStep, Setup, Volume, WRITERS_MAX, Writer,
};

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
        let is_minded = self.version >= SAFE_DEFAULTS_SINCE && version.spec.minds_files();
        is_minded.then_some(Minded { instance, function, version })
    }

    /// The volume for the files of an instance, once one of its function has had some.
    pub fn outside_for(&self, id: InstanceId) -> Option<(VolumeId, &Arc<Volume>)> {
        let Minded { instance, function, .. } = self.minded(id)?;
        self.outside_of(&instance.function, function)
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

    /// The instance whose files a new one should get, if it replaces exactly one.
    pub fn predecessor_of(&self, id: InstanceId) -> Option<InstanceId> {
        let Minded { instance, version, .. } = self.minded(id)?;
        let is_replaced = |other_id: InstanceId, other: &Instance| {
            other.phase == Phase::Draining
                || other.version < instance.version
                || instance.cause.trigger == Trigger::Move { replaces: other_id }
                || self.nodes.get(other.node).is_some_and(|node| !node.takes_work())
        };
        let callee = instance.callee();
        let others = self.instances.serving(&callee);
        let mut replaced = others.filter(|(other, it)| it.ready_at.is_some() && is_replaced(*other, it));
        let (only, _) = replaced.next().filter(|_| replaced.next().is_none())?;
        let former = self.minded(only)?.version;
        (former.spec.hands_over_files() && Setup::of(former).suits(&version.spec, version.image))
            .then_some(only)
    }

    /// The paths at which the version in service has data outside of volumes, in its instances or from an earlier one.
    pub fn data_outside(&self, name: &FunctionName) -> BTreeSet<&str> {
        let found = self.functions.get(name.as_str()).and_then(|function| {
            let (_, volume) = self.outside_of(name, function)?;
            Some((volume, volume.outside.as_ref()?, function.in_service()?))
        });
        let Some((volume, outside, serving)) = found else { return BTreeSet::new() };
        let is_serving = |id: InstanceId| {
            self.minded(id).is_some_and(|Minded { instance, version, .. }| {
                let is_alike = Setup::of(version).suits(&serving.spec, serving.image);
                !instance.phase.is_ended() && (is_alike || version.number == serving.number)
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

    fn is_running(&self, id: InstanceId) -> bool {
        self.instances.get(id).is_some_and(|it| !it.phase.is_ended())
    }

    fn outside_of(&self, name: &FunctionName, function: &Function) -> Option<(VolumeId, &Arc<Volume>)> {
        self.volumes.outside().find(|(_, volume)| {
            volume.app == *name && volume.created_at == function.created_at && volume.deleted_at.is_none()
        })
    }

    pub(super) fn report_outside(&mut self, id: InstanceId, step: &OutsideStep) -> CommandResult {
        let minded = self.minded(id).ok_or_else(|| Rejection::missing(ResourceKind::Instance, id))?;
        let name = minded.instance.function.clone();
        if self.outside_for(id).is_none() {
            let mut volume = Volume::for_outside(&name, minded.function);
            volume.accessory_of = minded.function.current().spec.followed_app().filter(|app| {
                self.functions.app_of(&name).as_ref() == Some(app)
                    || self.functions.get(name.as_str()).is_none()
            });
            self.volumes.create(id.0, volume);
        }
        let (volume_id, volume) = self.outside_for(id).expect("it was just created");
        let mut outside = Outside::clone(volume.outside.as_ref().expect("it was found by this"));
        let mut history = volume.history.clone();
        let mut writer = outside.writers.remove(&id).unwrap_or_default();
        match step {
            OutsideStep::Inherit(manifest) => {
                let data = outside.legacy.as_ref().map(|legacy| legacy.data.clone()).unwrap_or_default();
                writer = Writer { base: Some(*manifest), data };
            }
            OutsideStep::Note(data) => writer.data = data.iter().take(DATA_PATHS_MAX).cloned().collect(),
            OutsideStep::Leave(content) => self.leave(id, &mut writer, *content, &mut outside, &mut history),
        }
        if outside.writers.len() >= WRITERS_MAX {
            // Those that have ended make room first.
            let least = outside.writers.keys().copied().min_by_key(|other| self.is_running(*other));
            outside.writers.retain(|other, _| Some(*other) != least);
        }
        outside.writers.insert(id, writer);
        self.store_outside(volume_id, outside, history)?;
        self.settle_outside(&name);
        Ok(Reply::Done)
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
        if latest == Some(content.manifest) || !version.spec.hands_over_files() {
            return;
        }
        let data = writer.data.clone();
        let own = Legacy { version: version.number, setup: Setup::of(version), data, unused_since: None };
        let continues = writer.base == latest;
        // The cluster has gone on without a lost instance.
        let is_successor = |other: &InstanceId| self.is_running(*other) && self.has_data(*other);
        let is_overtaken =
            instance.phase.is_ended() && (!continues || outside.writers.keys().any(is_successor));
        let is_outranked = outside.legacy.as_ref().is_some_and(|present| {
            let has_more = !present.data.is_empty() && own.data.is_empty();
            !continues
                && present.goes_to(function.current())
                && (has_more || !own.goes_to(function.current()))
        });
        if !is_overtaken && !is_outranked {
            outside.replace_latest(history, content, own, continues, self.clock);
            writer.base = Some(content.manifest);
        } else if !own.data.is_empty() && history.iter().all(|it| it.content.manifest != content.manifest) {
            let number = history.push(Cause::SetAside, content, self.clock);
            outside.set_aside(history, number, self.clock);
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

    /// Makes the files of a function follow a new version, a new owner or its deletion.
    pub(in crate::state) fn settle_outside(&mut self, name: &FunctionName) {
        let present = self.functions.get(name.as_str()).cloned();
        let now = self.clock;
        let named = self.volumes.outside().filter(|(_, it)| it.app == *name && it.deleted_at.is_none());
        for id in named.map(|(id, _)| id).collect::<Vec<_>>() {
            self.volumes.update(id, |volume| {
                let function = present.as_ref().filter(|it| it.created_at == volume.created_at);
                if let Some(function) = function {
                    volume.owner = function.owner.clone();
                }
                if let Some(legacy) = volume.outside.as_mut().and_then(|it| Arc::make_mut(it).legacy.as_mut())
                {
                    let is_used = function.is_some_and(|function| legacy.goes_to(function.current()));
                    legacy.unused_since = (!is_used).then(|| legacy.unused_since.unwrap_or(now));
                }
            });
        }
    }

    pub(in crate::state) fn has_expired_outside(&self, now: Timestamp) -> bool {
        self.volumes.outside().any(|(_, volume)| self.expired(volume, now) != Expired::default())
    }

    pub(in crate::state) fn expire_outside(&mut self) {
        let volumes: Vec<_> = self.volumes.outside().map(|(id, volume)| (id, Arc::clone(volume))).collect();
        for (id, volume) in volumes {
            let expired = self.expired(&volume, self.clock);
            let Some(outside) = volume.outside.as_ref().filter(|_| expired != Expired::default()) else {
                continue;
            };
            let mut outside = Outside::clone(outside);
            let mut history = volume.history.clone();
            outside.writers.retain(|writer, _| !expired.writers.contains(writer));
            for number in expired.snapshots {
                history.omit(number);
                outside.set_aside_until.remove(&number);
            }
            outside.legacy = outside.legacy.filter(|_| history.latest().is_some());
            if outside.writers.is_empty() && history.iter().next().is_none() {
                self.erase_volumes(&[id]);
            } else {
                self.store_outside(id, outside, history).expect("only new snapshots need room");
            }
        }
    }

    /// A volume in the trash goes with its entry.
    fn expired(&self, volume: &Volume, now: Timestamp) -> Expired {
        let Some(outside) = volume.outside.as_ref().filter(|_| volume.deleted_at.is_none()) else {
            return Expired::default();
        };
        // A lost instance may return.
        let has_ended = |id: &InstanceId| {
            self.instances.get(*id).is_none_or(|it| matches!(it.phase, Phase::Stopped | Phase::Failed))
        };
        let is_obsolete = outside.legacy.as_ref().is_some_and(|legacy| {
            let function =
                || self.functions.get(volume.app.as_str()).filter(|it| it.created_at == volume.created_at);
            legacy.unused_since.is_some_and(|since| now >= since + KEPT_FOR)
                && !function().and_then(|it| it.in_service()).is_some_and(|serving| legacy.goes_to(serving))
        });
        let set_aside = outside.set_aside_until.iter().filter(|(_, until)| now >= **until);
        let obsolete = volume.history.latest().filter(|_| is_obsolete).map(|latest| latest.number);
        Expired {
            writers: outside.writers.keys().copied().filter(has_ended).collect(),
            snapshots: set_aside.map(|(number, _)| *number).chain(obsolete).collect(),
        }
    }
}

#[derive(Default, PartialEq, Eq)]
struct Expired {
    writers: Vec<InstanceId>,
    snapshots: Vec<u64>,
}
