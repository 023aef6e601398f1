//! Keeps the files outside of volumes for a week once no instance would get them, and then removes them.

use std::sync::Arc;

use crate::functions::Function;
use crate::ids::{FunctionName, InstanceId, VolumeId};
use crate::instances::Phase;
use crate::state::ClusterState;
use crate::trash::KEPT_FOR;
use crate::units::Timestamp;
use crate::volumes::{Outside, Volume};

/// What has expired in one volume.
struct Expired {
    writers: Vec<InstanceId>,
    snapshots: Vec<u64>,
    /// Whether nothing else is in it.
    is_all: bool,
}

impl ClusterState {
    /// Makes the files of a function follow a new version, a new owner or its deletion.
    pub(in crate::state) fn settle_outside(&mut self, name: &FunctionName) {
        let named = self.volumes.outside().filter(|(_, it)| it.app == *name && it.deleted_at.is_none());
        let with_copies = |(own, _)| self.volumes.copies_of(own).map(|(_, copy)| copy).chain([own]);
        let ids: Vec<_> = named.flat_map(with_copies).collect();
        for id in ids {
            self.note_use_of_legacy(id);
        }
    }

    /// Gives a volume the owner of its function, and notes whether the current version gets its files.
    pub(super) fn note_use_of_legacy(&mut self, id: VolumeId) {
        let function = self.volumes.get(id).and_then(|volume| self.function_of_outside(volume)).cloned();
        let now = self.clock;
        self.volumes.update(id, |volume| {
            if let Some(function) = &function {
                volume.owner = function.owner.clone();
            }
            if let Some(legacy) = volume.outside.as_mut().and_then(|it| Arc::make_mut(it).legacy.as_mut()) {
                let is_used = function.is_some_and(|function| legacy.goes_to(function.current()));
                legacy.unused_since = (!is_used).then(|| legacy.unused_since.unwrap_or(now));
            }
        });
    }

    pub(in crate::state) fn has_expired_outside(&self, now: Timestamp) -> bool {
        self.volumes.unsettled_outside().any(|(id, volume)| self.expired(id, volume, now).is_some())
    }

    pub(in crate::state) fn expire_outside(&mut self) {
        let volumes: Vec<_> = self.volumes.unsettled_outside().map(|(id, it)| (id, Arc::clone(it))).collect();
        let mut emptied = Vec::new();
        for (id, volume) in volumes {
            let Some((expired, outside)) = self.expired(id, &volume, self.clock).zip(volume.outside.as_ref())
            else {
                continue;
            };
            if expired.is_all {
                emptied.push(id);
                continue;
            }
            let mut outside = Outside::clone(outside);
            let mut history = volume.history.clone();
            outside.writers.retain(|writer, _| !expired.writers.contains(writer));
            for number in expired.snapshots {
                history.omit(number);
                outside.set_aside.remove(&number);
            }
            if history.latest().is_none() {
                outside.legacy = None;
            }
            self.store_outside(id, outside, history).expect("only new snapshots need room");
        }
        self.erase_volumes(&emptied);
    }

    /// `None` if nothing has. A volume in the trash goes with its entry.
    fn expired(&self, id: VolumeId, volume: &Volume, now: Timestamp) -> Option<Expired> {
        let outside = volume.outside.as_ref()?;
        if self.volumes.is_gone(volume) {
            return None;
        }
        // A lost instance may return.
        let has_ended = |id: &InstanceId| {
            self.instances.get(*id).is_none_or(|it| matches!(it.phase, Phase::Stopped | Phase::Failed))
        };
        let writers: Vec<_> = outside.writers.keys().copied().filter(has_ended).collect();
        let set_aside = outside.set_aside.iter().filter(|(_, it)| now >= it.until);
        let mut snapshots: Vec<_> = set_aside.map(|(number, _)| *number).collect();
        if self.is_obsolete(volume, outside, now) {
            snapshots.extend(volume.history.latest().map(|latest| latest.number));
        }
        let is_all = writers.len() == outside.writers.len()
            && snapshots.len() == volume.history.iter().count()
            && (volume.tenant.is_some() || !self.volumes.has_copies(id));
        (is_all || !writers.is_empty() || !snapshots.is_empty()).then_some(Expired {
            writers,
            snapshots,
            is_all,
        })
    }

    /// Whether no version has had a use for the latest snapshot for a week.
    fn is_obsolete(&self, volume: &Volume, outside: &Outside, now: Timestamp) -> bool {
        let Some(legacy) = &outside.legacy else { return false };
        let serving = || self.function_of_outside(volume)?.in_service();
        legacy.unused_since.is_some_and(|since| now >= since + KEPT_FOR)
            && !serving().is_some_and(|serving| legacy.goes_to(serving))
    }

    /// `None` if it is deleted. A later function with its name has another volume.
    pub(super) fn function_of_outside(&self, volume: &Volume) -> Option<&Arc<Function>> {
        let own = volume.original.and_then(|id| self.volumes.get(id)).map_or(volume, |own| own);
        self.functions.get(volume.app.as_str()).filter(|it| it.created_at == own.created_at)
    }
}
