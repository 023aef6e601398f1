//! A volume is new until an instance has been ready with it. Databases mark their directory before they load a dump, and would take
//! half of it for the whole at their next start.
//!
//! **Invariant.** Only the writes of a server that has never been ready are undone, and nobody has seen those: a host serves only once the
//! cluster knows that its instance is ready. The last few attempts also stay in snapshots. What a worker or a command writes always counts.

use crate::ids::{ChangeId, VolumeId};
use crate::instances::{Instance, Phase, Trigger};
use crate::state::ClusterState;
use crate::version::SAFE_DEFAULTS_SINCE;
use crate::volumes::{Cause, Content, Volume};

impl ClusterState {
    pub fn has_new_volume(&self, instance: &Instance) -> bool {
        instance.volumes.iter().any(|id| self.volumes.get(*id).is_some_and(|it| it.beginning.is_some()))
    }

    /// For a volume that gets its first content.
    pub(super) fn may_begin_again(&self, id: VolumeId) -> bool {
        let is_of_servers = |it: &Volume| {
            !it.is_shared && self.users_of(it).all(|(_, user)| !user.is_task || is_release(user))
        };
        self.version >= SAFE_DEFAULTS_SINCE && self.volumes.get(id).is_some_and(|it| is_of_servers(it))
    }

    /// For an instance that is placed.
    pub(in crate::state) fn note_first_use(&mut self, instance: &Instance) {
        if instance.is_task {
            return self.keep_writes_of(instance);
        }
        // What a command has left is the new beginning, once a snapshot has all of it.
        self.change_new_volumes(instance, |volume| {
            if volume.beginning.is_none() && !volume.is_open && volume.users.len() == 1 {
                let latest = volume.history.latest().map(|snapshot| snapshot.content);
                volume.beginning = volume.restoring.map(|(_, content)| content).or(latest);
            }
        });
    }

    /// What an instance writes counts from now on. For a release, [`begin_after`](Self::begin_after) or its failure settles that.
    pub(in crate::state) fn keep_writes_of(&mut self, instance: &Instance) {
        if !is_release(instance) {
            self.change_new_volumes(instance, |volume| {
                volume.beginning = None;
                volume.is_new = instance.is_one_off();
            });
        }
    }

    /// For a release that passes. The latest snapshot has its writes.
    pub(in crate::state) fn begin_after(&mut self, release: &Instance) {
        self.change_new_volumes(release, |volume| {
            let latest = volume.history.latest().map(|snapshot| snapshot.content);
            volume.beginning = if volume.users.len() == 1 { latest } else { None };
        });
    }

    /// For an instance that has ended, and is no user any more.
    pub(in crate::state) fn undo_first_start(&mut self, ended: &Instance) {
        if is_release(ended) && ended.phase == Phase::Stopped && ended.drain_reason.is_none() {
            return;
        }
        // It may have moved files from there.
        let is_used = |volume: &Volume| !volume.is_new && volume.history.latest().is_some();
        let has_used_volume =
            ended.volumes.iter().any(|id| self.volumes.get(*id).is_some_and(|it| is_used(it)));
        let is_new = |id: &VolumeId| self.volumes.get(*id).is_some_and(|it| it.is_new && it.is_open);
        if !ended.is_task && ended.volumes.iter().any(is_new) {
            self.note_first_start(ended, !has_used_volume && self.has_new_volume(ended));
        }
        self.change_new_volumes(ended, |volume| {
            if ended.is_task || has_used_volume {
                volume.beginning = None;
            }
            let Some(first) = volume.beginning else { return };
            let is_touched = volume.is_open || volume.history.latest().is_some_and(|it| it.content != first);
            if volume.users.is_empty() && !volume.is_detached && is_touched {
                volume.last_restore = Some(ChangeId(ended.generation.0));
                volume.restoring = Some((Cause::Restore, Content { added_bytes: 0, ..first }));
            }
        });
    }

    fn change_new_volumes(&mut self, instance: &Instance, change: impl Fn(&mut Volume)) {
        for id in &instance.volumes {
            if self.volumes.get(*id).is_some_and(|volume| volume.is_new) {
                let _has_no_new_content = self.change_volume(*id, |volume, _| {
                    change(volume);
                    Ok(())
                });
            }
        }
    }
}

fn is_release(instance: &Instance) -> bool {
    instance.cause.trigger == Trigger::Release
}
