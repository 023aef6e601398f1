//! Applies the commands of [`volumes`](crate::volumes).

mod beginning;
mod defaults;
mod groups;
mod log;
mod outside;
mod seeds;
mod succession;
mod tenants;

use std::sync::Arc;

pub use self::outside::Minded;
use super::{ClusterState, CommandResult, Reply};
use crate::accounts::Action;
use crate::ids::{AccountName, ChangeId, CopyId, InstanceId, NodeId, VolumeId};
use crate::instances::{DrainReason, truncated};
use crate::mutant;
use crate::nodes::Condition;
use crate::rejection::Rejection;
use crate::units::Timestamp;
use crate::version::{SAFE_DEFAULTS_SINCE, Version};
use crate::volumes::{
    Cause, Command, Content, FENCE, Failover, HOST_AWAY_MAX, Home, Log, Origin, SAVED_WITHIN,
    SUCCESSION_SINCE, Trouble, Volume, VolumeSpec,
};

/// From this version on, every host makes an image that holds any snapshot of its volume.
const ENLARGED_IMAGES_SINCE: Version = Version(19);

/// The copy with which a volume opens.
enum Opened {
    Current(CopyId),
    New(CopyId, Option<Log>),
}

impl ClusterState {
    /// Whether an account may read, restore and delete a volume. Whoever manages its app can read its files anyway.
    pub fn may_manage_volume(&self, account: &AccountName, volume: &Volume) -> bool {
        if volume.is_detached {
            self.accounts.is_admin(account) || volume.owner == *account && self.may_manage_any(account)
        } else {
            self.allows(account, Action::Manage, &volume.app)
        }
    }

    /// What the current version of its app says about a volume.
    pub fn spec_of_volume(&self, volume: &Volume) -> Option<&VolumeSpec> {
        let app = self.functions.get(volume.app.as_str())?;
        if volume.is_detached {
            return None;
        }
        let spec = &app.current().spec;
        if spec.volume_group(&volume.app).is_some_and(|owner| owner != volume.app) {
            return None;
        }
        spec.hosting
            .volumes
            .iter()
            .find(|named| named.name == volume.name)
            .or_else(|| self.spec_in_group(volume))
    }

    /// Whether a volume has been out of reach for longer than a restart takes, and does not fail over by itself.
    pub fn waits_for_host(&self, id: VolumeId, now: Timestamp) -> bool {
        let waiting = self.volumes.get(id).filter(|volume| !fails_over(volume));
        waiting
            .and_then(|volume| self.stranded_since(volume))
            .is_some_and(|since| now >= since + HOST_AWAY_MAX)
    }

    /// Since when the copy of an open volume is out of reach.
    pub fn stranded_since(&self, volume: &Volume) -> Option<Timestamp> {
        let host = volume.open_on()?;
        match self.nodes.get(host) {
            _ if volume.trouble == Some(Trouble::Missing) => Some(Timestamp(0)),
            Some(node) => (node.condition == Condition::Down).then_some(node.changed_at),
            // A host that has rebuilt itself registers in a moment.
            None => Some(
                self.members.enrolled().find(|(id, _)| *id == host).map_or(Timestamp(0), |(_, new)| new.at),
            ),
        }
    }

    /// Whether the snapshot of an open volume should have been stored by now, whatever its host reports.
    pub fn is_overdue(&self, volume: &Volume, now: Timestamp) -> bool {
        let Some(host) = volume.open_on().and_then(|node| self.nodes.get(node)) else { return false };
        // A host that has just returned needs its time too.
        volume.due_at().is_some_and(|due_at| now > due_at.max(host.changed_at) + SAVED_WITHIN)
    }

    /// Whether the snapshots of a volume fail, or are overdue.
    pub(crate) fn is_unsaved(&self, volume: &Volume, now: Timestamp) -> bool {
        volume.trouble.is_some() || self.is_overdue(volume, now)
    }

    /// Continues each volume from its latest snapshot, because whoever restores a backup has chosen its data.
    ///
    /// This is no command: only a restore uses it, on a state that no cluster has yet.
    pub fn close_volumes(&mut self) {
        for id in self.volumes.iter().filter(|(_, it)| !it.is_shared).map(|(id, _)| id).collect::<Vec<_>>() {
            let _stays_open_without_room = self.change_volume(id, |volume, _| {
                volume.home = None;
                volume.log = None;
                volume.is_open = false;
                volume.trouble = None;
                volume.previous = None;
                volume.setback = None;
                Ok(())
            });
        }
    }

    pub(super) fn volumes_command(&mut self, command: &Command) -> CommandResult {
        let version = self.version;
        match *command {
            Command::Seed { volume, content } => {
                if self.volumes.existing(volume)?.history.latest().is_none() {
                    self.change_volume(volume, |volume, now| {
                        volume.add_snapshot(Cause::First, content, now, version);
                        Ok(())
                    })?;
                    self.mark_as_new(volume, content);
                    return Ok(Reply::Done);
                }
                self.change_volume(volume, |_, _| Ok(()))
            }
            Command::Open { volume, revision, instance, copy, is_new } => {
                let opened = if is_new { Opened::New(copy, None) } else { Opened::Current(copy) };
                self.open_volume(volume, revision, instance, opened)
            }
            Command::OpenLog { volume, revision, instance, ref epoch, base } => {
                let log = Log { epoch: epoch.clone(), base, is_loss_accepted: false };
                self.open_volume(volume, revision, instance, Opened::New(epoch.id, Some(log)))
            }
            Command::Log { volume, epoch, ref step } => self.advance_log(volume, epoch, step),
            Command::Save { volume, revision, content, at, requests, closes } => {
                self.change_volume(volume, |volume, now| {
                    volume.check_revision(revision)?;
                    volume.size_mb = volume.outgrown_size_mb(content.used_bytes).unwrap_or(volume.size_mb);
                    save(volume, content, at.min(now), requests, closes, version)
                })
            }
            Command::SetAside { volume, content } => self.change_volume(volume, |volume, now| {
                if volume.history.iter().all(|known| known.content.manifest != content.manifest) {
                    volume.add_snapshot(Cause::SetAside, content, now, version);
                }
                Ok(())
            }),
            Command::Report { volume, revision, ref trouble } => self.change_volume(volume, |volume, now| {
                volume.check_revision(revision)?;
                let trouble = if volume.is_open { trouble.clone() } else { None };
                volume.trouble = trouble.map(|trouble| match trouble {
                    Trouble::Unsaved(why) => Trouble::Unsaved(truncated(why)),
                    Trouble::Missing => Trouble::Missing,
                });
                if let Some(Trouble::Unsaved(why)) = volume.trouble.clone()
                    && version >= SUCCESSION_SINCE
                {
                    volume.failed_requests = volume.requests;
                    volume.fail_restore(format!("its present files cannot be saved: {why}"), now);
                }
                Ok(())
            }),
            Command::FailOver { volume: id, revision } => {
                let volume = self.volumes.existing(id)?;
                volume.check_revision(revision)?;
                if !fails_over(volume) || self.stranded_since(volume).is_none() {
                    return Err(Rejection::Stale(format!("volume {id} stays on its host")));
                }
                self.fail_over(id)
            }
            Command::Request { volume: id, is_routine } => {
                if self.stranding(id).is_none_or(|stranding| !stranding.is_brief) {
                    self.check_within_reach(id)?;
                }
                self.change_volume(id, |volume, now| {
                    if volume.history.latest().is_none() {
                        return Err(Rejection::Conflict(format!(
                            "volume {id} is empty, because its app has not run yet"
                        )));
                    }
                    let cause =
                        if is_routine { volume.wanted.unwrap_or(Cause::Periodic) } else { Cause::Manual };
                    volume.request(cause, now);
                    Ok(())
                })
            }
            Command::Restore { volume, from, accepts_loss, change } => {
                self.restore_volume(volume, from, accepts_loss, change)
            }
            Command::Delete { volume } => self.delete_volume(volume),
            Command::Advance { volume, change, ref step } => self.advance_restore(volume, change, step),
            Command::NoCopy { volume, revision, node, ref why } => {
                self.note_no_copy(volume, revision, node, why)
            }
            Command::Return { volume, revision } => self.return_to_previous(volume, revision),
            Command::Pace { volume, every } => self.change_volume(volume, |volume, now| {
                volume.snapshot_every = Some(every);
                volume.active_at = now;
                Ok(())
            }),
            Command::Outside { instance, ref step } => self.report_outside(instance, step),
            Command::RestoreOutside { ref function, version, ref files, change } => {
                self.restore_saved_outside(function, version, files, change)
            }
            Command::Vacate { volume, revision } => self.vacate(volume, revision),
            Command::Replicate { volume, revision, content, at } => {
                self.change_volume(volume, |volume, now| {
                    volume.check_revision(revision)?;
                    if !volume.is_open {
                        return Err(Rejection::Stale("the volume is closed".into()));
                    }
                    volume.replicate(content, at.min(now), version);
                    Ok(())
                })
            }
        }
    }

    /// Continues the open volumes of a node that can never return, from their logs or their latest snapshots.
    pub(super) fn settle_volumes_of_removed(&mut self, node: NodeId) {
        if self.version >= SAFE_DEFAULTS_SINCE {
            for id in self.volumes.open_on(node).map(|(id, _)| id).collect::<Vec<_>>() {
                let _stays_stranded_without_room = self.fail_over(id);
            }
        }
    }

    fn fail_over(&mut self, id: VolumeId) -> CommandResult {
        let version = self.version;
        let host = self.volumes.existing(id)?.open_on().and_then(|host| self.nodes.get(host));
        let down_since = host.filter(|host| host.condition == Condition::Down).map(|host| host.changed_at);
        self.change_volume(id, |volume, now| {
            if volume.log.is_some() {
                volume.seal(now.max(down_since.unwrap_or(now) + FENCE));
            } else {
                volume.abandon_copy(now, version);
            }
            Ok(())
        })?;
        self.drain_users(id, "its volume has failed over", |_| true);
        self.tell_of_failover(id);
        Ok(Reply::Done)
    }

    /// Makes a change that may add or remove snapshots. After a refusal, nothing has changed.
    pub(super) fn change_volume(
        &mut self,
        id: VolumeId,
        change: impl FnOnce(&mut Volume, Timestamp) -> Result<(), Rejection>,
    ) -> CommandResult {
        let before = Arc::clone(self.volumes.existing(id)?);
        let mut after = Volume::clone(&before);
        change(&mut after, self.clock)?;
        after.settle(self.clock, self.version);
        self.packages.replace_snapshots(&before.contents(), &after.contents(), self.version, self.clock)?;
        self.volumes.update(id, |volume| *volume = after);
        self.after_tenant_volume(id, &before);
        if before.is_elastic && self.volumes.get(id).is_some_and(|it| it.used_bytes() != before.used_bytes())
        {
            self.charge_packages();
        }
        Ok(Reply::Done)
    }

    fn open_volume(
        &mut self,
        id: VolumeId,
        revision: u64,
        instance: InstanceId,
        opened: Opened,
    ) -> CommandResult {
        let (Opened::Current(copy) | Opened::New(copy, _)) = opened;
        let is_new = matches!(opened, Opened::New(..));
        let node = self.instances.live_one(instance, None)?.node;
        self.change_volume(id, |volume, now| {
            volume.check_revision(revision)?;
            let is_current = volume.home.is_some_and(|home| (home.node, home.copy) == (node, copy));
            let is_free = !volume.is_open
                && volume.history.latest().is_some()
                && now >= volume.fenced_until
                && (!volume.is_shared || volume.home.is_none());
            if !volume.users.contains(&instance) || !(if is_new { is_free } else { is_current }) {
                return Err(Rejection::Stale(format!("node {node} may not open volume {id} with this copy")));
            }
            if let Opened::New(_, log) = opened {
                volume.move_to(Home { node, copy, since: now });
                volume.log = log;
            }
            if !volume.is_open {
                volume.saved_at = now;
            }
            volume.is_open = !volume.is_shared;
            volume.revision = revision + 1;
            Ok(())
        })
    }

    /// Refuses a shared volume, and one whose host cannot save it.
    fn check_within_reach(&self, id: VolumeId) -> Result<(), Rejection> {
        let volume = self.volumes.existing(id)?;
        if volume.is_shared {
            return Err(Rejection::Conflict(format!(
                "volume {id} is shared, and has no snapshots: use the tools of its file system"
            )));
        }
        if volume.outside.is_some() {
            return Err(Rejection::Conflict(format!(
                "volume {id} has what instances have written outside of volumes, and can only go back to one of its snapshots"
            )));
        }
        self.stranding(id).map_or(Ok(()), |stranding| Err(Rejection::Conflict(stranding.to_string())))
    }

    /// Returns whether a restore would lose the present files.
    ///
    /// # Errors
    /// If the volume cannot be restored now, whatever the content.
    pub fn check_restorable(&self, id: VolumeId, accepts_loss: bool) -> Result<bool, Rejection> {
        let volume = self.volumes.existing(id)?;
        let is_unsaved = self.is_unsaved(volume, self.clock);
        if accepts_loss && (self.stranded_since(volume).is_some() || is_unsaved || volume.is_sealed()) {
            return Ok(true);
        }
        self.check_within_reach(id)?;
        if self.version < SUCCESSION_SINCE {
            return Ok(false);
        }
        if is_unsaved {
            return Err(Rejection::Conflict(format!(
                "the present files of volume {id} cannot be saved: `muster volume snapshot {id}` says why. To go on \
                 without them, run `muster volume restore {id} --accept-loss`"
            )));
        }
        if volume.restoring.is_some() {
            return Err(Rejection::Conflict(format!(
                "volume {id} is being restored: wait until that has ended"
            )));
        }
        Ok(false)
    }

    fn restore_volume(
        &mut self,
        id: VolumeId,
        from: Origin,
        accepts_loss: bool,
        change: ChangeId,
    ) -> CommandResult {
        let volume = self.volumes.existing(id)?;
        if volume.last_restore == Some(change) {
            return Ok(Reply::Done);
        }
        if volume.outside.is_some() {
            return self.restore_outside(id, from, change);
        }
        let abandons = self.check_restorable(id, accepts_loss)?;
        let next = match from {
            Origin::Latest if abandons => None,
            Origin::Latest => {
                return Err(Rejection::Conflict(format!(
                    "volume {id} has lost nothing, and was left as it is: to go back, name a snapshot"
                )));
            }
            Origin::Snapshot(number) => {
                let unknown = || Rejection::Conflict(format!("volume {id} has no snapshot {number}"));
                let content = volume.history.get(number).ok_or_else(unknown)?.content;
                Some((Cause::Restore, Content { added_bytes: 0, ..content }))
            }
            Origin::Import(content) => Some((Cause::Import, content)),
        };
        let has_room = matches!(from, Origin::Snapshot(_)) && self.version >= ENLARGED_IMAGES_SINCE;
        // A full volume holds a little more than its size.
        if !has_room
            && let Some((_, content)) = next.filter(|(_, it)| it.used_bytes > volume.size_bytes() / 4 * 5)
        {
            return Err(Rejection::Conflict(format!(
                "the files take {} MiB, and volume {id} has {}: raise its `size_mb` first",
                content.used_bytes >> 20,
                volume.size_mb
            )));
        }
        if let Origin::Import(content) = from
            && volume.is_elastic
        {
            self.check_volume_room(&volume.owner, content.used_bytes.saturating_sub(volume.used_bytes()))?;
        }
        let version = self.version;
        // A log is given up only if that is asked for again, because even the logs of the hosts that are up have failed.
        let salvages = next.is_none()
            && volume.log.as_ref().is_some_and(|log| !log.is_loss_accepted)
            && (volume.is_sealed() || self.stranded_since(volume).is_some());
        let waits_for_restorer =
            version >= SUCCESSION_SINCE && !abandons && volume.history.latest().is_some();
        self.change_volume(id, |volume, now| {
            if salvages {
                volume.seal(now + FENCE);
                volume.log.iter_mut().for_each(|log| log.is_loss_accepted = true);
            } else if abandons {
                volume.abandon_copy(now, version);
            }
            volume.setback = None;
            // Who asks for the latest snapshot must not get that of an unfinished restore.
            volume.restoring = if version >= SUCCESSION_SINCE { next } else { next.or(volume.restoring) };
            volume.last_restore = Some(change);
            volume.beginning = None;
            Ok(())
        })?;
        if !waits_for_restorer {
            self.drain_users(id, "its volume is being restored", |_| true);
        }
        Ok(Reply::Done)
    }

    pub(super) fn delete_volume(&mut self, id: VolumeId) -> CommandResult {
        let volume = Arc::clone(self.volumes.existing(id)?);
        if self.spec_of_volume(&volume).is_some() || self.is_used_by_tenants(&volume) {
            return Err(Rejection::Conflict(format!(
                "`{}` uses volume {id}: deploy it without `{}`, or delete it first",
                volume.app, volume.name
            )));
        }
        let copies: Vec<_> = self.volumes.copies_of(id).map(|(_, copy)| copy).collect();
        let is_written = |id: &VolumeId| self.volumes.get(*id).is_some_and(|it| self.has_running_writer(it));
        if copies.iter().chain([&id]).any(is_written) {
            return Err(Rejection::Conflict(format!(
                "an instance of `{}` has these files, and would store them again: wait until it has stopped, or deploy with \
                 `disposable_files = true` first",
                volume.app
            )));
        }
        let is_used = |id: &VolumeId| self.volumes.get(*id).is_some_and(|it| !it.users.is_empty());
        if copies.iter().chain([&id]).any(is_used) {
            return Err(Rejection::Conflict(format!(
                "instances still have volume {id}: wait until they have stopped"
            )));
        }
        if self.version >= SAFE_DEFAULTS_SINCE {
            self.keep_volume(id);
            return Ok(Reply::Done);
        }
        self.packages.replace_snapshots(&volume.contents(), &[], self.version, self.clock)?;
        self.erase_volumes(&copies);
        self.volumes.delete(&[id], self.clock);
        self.charge_packages();
        Ok(Reply::Done)
    }

    /// Stops the instances with a volume that `which` selects.
    pub(super) fn drain_users(
        &mut self,
        id: VolumeId,
        why: &str,
        which: impl Fn(&crate::instances::Instance) -> bool,
    ) {
        let users = self.volumes.get(id).into_iter().flat_map(|volume| volume.users.iter().copied());
        for user in
            users.filter(|user| self.instances.get(*user).is_some_and(|it| which(it))).collect::<Vec<_>>()
        {
            self.drain_and_record(user, DrainReason::Volume, why).expect("the users of a volume are live");
        }
    }
}

/// Whether the owner has accepted the loss in advance, or there is none.
pub(crate) fn fails_over(volume: &Volume) -> bool {
    volume.failover == Failover::Snapshot || volume.loses_nothing() || mutant!("volume-fails-over-unasked")
}

fn save(
    volume: &mut Volume,
    content: Content,
    at: Timestamp,
    requests: u64,
    closes: bool,
    version: Version,
) -> Result<(), Rejection> {
    if !volume.is_open {
        return Err(Rejection::Stale("the volume is closed".into()));
    }
    let has_changed = volume.history.latest().is_none_or(|latest| {
        latest.content.manifest != content.manifest || latest.cause == Cause::Replicated
    });
    let routine = has_changed.then_some(if closes { Cause::Stop } else { Cause::Periodic });
    let is_served = requests == volume.requests;
    if let Some(cause) = volume.wanted.take_if(|_| is_served).or(routine) {
        volume.add_snapshot(cause, content, at, version);
    }
    volume.is_open = !closes;
    volume.saved_at = at;
    volume.trouble = None;
    volume.revision += 1;
    Ok(())
}
