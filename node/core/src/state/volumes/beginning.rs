//! A volume is new until an instance has been ready with it. Databases mark their directory before they load a dump, and would take
//! half of it for the whole at their next start.
//!
//! **Invariant.** Nobody has seen the writes that are undone: a host serves only once the cluster knows that its instance is ready, and
//! the volume of a worker or of `muster exec` is never new. What a release has written counts once it has passed. The undone writes also stay in a snapshot.

use crate::ids::{ChangeId, VolumeId};
use crate::instances::{Instance, Phase, Trigger};
use crate::state::ClusterState;
use crate::version::SAFE_DEFAULTS_SINCE;
use crate::volumes::{Cause, Content, Volume};

impl ClusterState {
    pub fn has_new_volume(&self, instance: &Instance) -> bool {
        instance.volumes.iter().any(|id| self.volumes.get(*id).is_some_and(|it| it.beginning.is_some()))
    }

    pub(super) fn may_begin_again(&self, id: VolumeId) -> bool {
        let is_of_servers = |it: &Volume| {
            !it.is_shared && self.users_of(it).all(|(_, user)| !user.is_task || is_release(user))
        };
        self.version >= SAFE_DEFAULTS_SINCE && self.volumes.get(id).is_some_and(|it| is_of_servers(it))
    }

    /// What an instance writes counts from now on.
    pub(in crate::state) fn keep_writes_of(&mut self, instance: &Instance) {
        if !is_release(instance) {
            self.change_new_volumes(instance, |volume| volume.beginning = None);
        }
    }

    /// For a release that passes. The latest snapshot has its writes.
    pub(in crate::state) fn begin_after(&mut self, release: &Instance) {
        self.change_new_volumes(release, |volume| {
            volume.beginning = volume.history.latest().map(|snapshot| snapshot.content)
        });
    }

    /// For an instance that has ended, and is no user any more.
    pub(in crate::state) fn undo_first_start(&mut self, ended: &Instance) {
        let is_saved = is_release(ended) && ended.phase == Phase::Stopped && ended.drain_reason.is_none();
        self.change_new_volumes(ended, |volume| {
            let is_touched = volume.is_open && !is_saved
                || volume.history.latest().is_some_and(|it| Some(it.content) != volume.beginning);
            if volume.users.is_empty() && !volume.is_detached && is_touched {
                volume.last_restore = Some(ChangeId(ended.generation.0));
                volume.restoring =
                    volume.beginning.map(|first| (Cause::Restore, Content { added_bytes: 0, ..first }));
            }
        });
    }

    fn change_new_volumes(&mut self, instance: &Instance, change: impl Fn(&mut Volume)) {
        for id in &instance.volumes {
            if self.volumes.get(*id).is_some_and(|volume| volume.beginning.is_some()) {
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
