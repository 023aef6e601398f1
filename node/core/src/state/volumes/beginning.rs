//! A volume is new until an instance has been ready with it. Databases mark their directory before they load a dump, and would take
//! half of it for the whole at their next start.
//!
//! **Invariant.** A first start has its new volumes to itself, and no later one finds what it has left. Nobody has seen the writes that
//! are undone: a host serves only once the cluster knows that its instance is ready. The last few attempts also stay in snapshots.

use crate::functions::{ChildKind, Spec};
use crate::ids::{ChangeId, VolumeId};
use crate::instances::{Instance, Phase, Trigger};
use crate::state::{ClusterState, VolumeObstacle};
use crate::version::SAFE_DEFAULTS_SINCE;
use crate::volumes::{Cause, Content, Volume};

impl ClusterState {
    pub fn has_new_volume(&self, instance: &Instance) -> bool {
        instance.volumes.iter().any(|id| self.volumes.get(*id).is_some_and(|it| it.beginning.is_some()))
    }

    /// For a volume that gets its first content.
    pub(super) fn mark_as_new(&mut self, id: VolumeId, content: Content) {
        let Some(volume) = self.volumes.get(id) else { return };
        let has_worker = self.users_of(volume).any(|(_, user)| self.counts_at_once(user));
        if self.version >= SAFE_DEFAULTS_SINCE && !volume.is_shared && !has_worker {
            let users: Vec<_> = self.users_of(volume).map(|(_, user)| user.clone()).collect();
            self.volumes.update(id, |volume| volume.is_new = true);
            let has_command = users.iter().any(|user| user.is_one_off() && !self.is_first_release(user));
            let beginning = (!has_command).then_some(content);
            self.change_new_volumes(&[id], |volume| volume.beginning = beginning);
        }
    }

    /// What keeps an instance from a volume that is new.
    pub(in crate::state) fn first_start_obstacle(
        &self,
        (id, volume): (VolumeId, &Volume),
        spec: &Spec,
        is_exec: bool,
    ) -> Option<VolumeObstacle> {
        if self.version < SAFE_DEFAULTS_SINCE || !volume.is_new && volume.history.latest().is_some() {
            return None;
        }
        if is_exec {
            return self.has_server(volume).then_some(VolumeObstacle::FirstStart(id));
        }
        if spec.parent_as(&ChildKind::Worker).is_some() {
            let app = self.functions.get(volume.app.as_str())?.in_service()?;
            return (!app.has_worked && !app.spec.is_worker()).then_some(VolumeObstacle::FirstStart(id));
        }
        let has_exec = self.users_of(volume).any(|(_, user)| user.cause.trigger == Trigger::Exec);
        if spec.is_worker() || spec.is_portless() {
            None
        } else if has_exec || volume.is_open && volume.users.is_empty() {
            Some(VolumeObstacle::Prepared(id))
        } else {
            self.is_unfinished(volume).then_some(VolumeObstacle::Unfinished(id))
        }
    }

    /// Whether it has the writes of a first start that has ended, and was not undone.
    pub(in crate::state) fn is_unfinished(&self, volume: &Volume) -> bool {
        is_touched(volume) && volume.restoring.is_none() && !self.has_server(volume)
    }

    /// For an instance that is placed. What commands have left is the beginning of the next start.
    pub(in crate::state) fn note_first_use(&mut self, instance: &Instance) {
        if instance.is_one_off() && !self.is_first_release(instance) {
            self.change_new_volumes(&instance.volumes, |volume| {
                if !is_touched(volume) {
                    volume.beginning = None;
                }
            });
        } else if self.counts_at_once(instance) {
            self.keep_writes_of(instance);
        } else {
            self.change_new_volumes(&instance.volumes, |volume| {
                volume.beginning = volume.beginning.or(volume.history.latest().map(|it| it.content));
            });
        }
    }

    /// What a release has written is the beginning of the next start.
    pub(in crate::state) fn keep_release(&mut self, passed: &Instance) {
        if self.is_first_release(passed) {
            self.change_new_volumes(&passed.volumes, |volume| volume.beginning = None);
        }
    }

    /// What a server or a worker writes counts from now on.
    pub(in crate::state) fn keep_writes_of(&mut self, instance: &Instance) {
        if !instance.is_one_off() {
            self.change_new_volumes(&instance.volumes, |volume| {
                volume.beginning = None;
                volume.is_new = false;
            });
        }
    }

    /// For an instance that has ended, and is no user any more.
    pub(in crate::state) fn undo_first_start(&mut self, ended: &Instance) {
        let volumes = || ended.volumes.iter().filter_map(|id| Some((*id, self.volumes.get(*id)?)));
        let touched = volumes().find(|(_, it)| is_touched(it) && it.users.is_empty());
        let Some((id, volume)) = touched else { return };
        if ended.is_task && !self.is_first_release(ended) {
            return;
        }
        // It may have moved files from there, so only its owner can decide.
        let is_older = |it: &Volume| it.created_at < volume.created_at && it.history.latest().is_some();
        if volumes().any(|(_, it)| !it.is_new && is_older(it)) {
            let why = VolumeObstacle::Unfinished(id).to_string();
            // The previous version returns only after a failure.
            if ended.phase != Phase::Failed && ended.tenant.is_none() && self.spec_of_volume(volume).is_some()
            {
                let now = self.clock;
                self.functions
                    .update_health(&ended.callee(), |it| it.failed(None, &why, Some(why.clone()), now));
            }
            return self.note_failure(&ended.function, "start_not_undone", why);
        }
        let function = &ended.function;
        let message = format!(
            "the first start of `{function}` on a new volume has ended early, and the next one begins with the files from before it"
        );
        self.note_failure(function, "start_undone", message);
        self.change_new_volumes(&ended.volumes, |volume| {
            if let Some(first) = volume.beginning
                && is_touched(volume)
            {
                volume.last_restore = Some(ChangeId(ended.generation.0));
                volume.restoring = Some((Cause::Restore, Content { added_bytes: 0, ..first }));
            }
        });
    }

    /// Whether it works before it is ready, or shares a volume with another server, so that nothing may undo its writes.
    fn counts_at_once(&self, instance: &Instance) -> bool {
        let version =
            self.functions.get(instance.function.as_str()).and_then(|it| it.version(instance.version));
        let volumes = instance.volumes.iter().filter_map(|id| self.volumes.get(*id));
        let mut servers = volumes.flat_map(|volume| self.users_of(volume)).filter(|(_, user)| !user.is_task);
        let works_at_once = instance.is_task || version.is_some_and(|it| it.spec.is_portless());
        !instance.is_one_off()
            && (works_at_once || servers.any(|(_, user)| user.function != instance.function))
    }

    /// Whether it is the release of a server whose volumes are all new. That is a part of its first start.
    fn is_first_release(&self, instance: &Instance) -> bool {
        let version =
            self.functions.get(instance.function.as_str()).and_then(|it| it.version(instance.version));
        let mut volumes = instance.volumes.iter().filter_map(|id| self.volumes.get(*id));
        instance.cause.trigger == Trigger::Release
            && version.is_none_or(|it| !it.spec.is_worker() && !it.spec.is_portless())
            && volumes.all(|it| it.is_new || it.history.latest().is_none())
    }

    fn has_server(&self, volume: &Volume) -> bool {
        self.users_of(volume).any(|(_, user)| !user.is_task || self.is_first_release(user))
    }

    fn change_new_volumes(&mut self, ids: &[VolumeId], change: impl Fn(&mut Volume)) {
        for id in ids {
            if self.volumes.get(*id).is_some_and(|volume| volume.is_new) {
                let _has_no_new_content = self.change_volume(*id, |volume, _| {
                    change(volume);
                    Ok(())
                });
            }
        }
    }
}

/// Whether a first start may have written to it.
fn is_touched(volume: &Volume) -> bool {
    let latest = volume.history.latest().map(|it| it.content.manifest);
    volume.beginning.is_some_and(|first| volume.is_open || latest != Some(first.manifest))
}
