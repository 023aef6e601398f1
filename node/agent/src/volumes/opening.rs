//! Gives an instance its volumes: uses the copy that this host has, or makes one from the latest snapshot.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use muster_core::ids::{CopyId, InstanceId, VolumeId};
use muster_core::instances::{Instance, Trigger};
use muster_core::volumes::{Command, Content, Trouble, Volume, VolumeSpec};
use muster_core::{ClusterState, Rejection};
use muster_engine::{Engine, Launch, Mount, VolumeUser};
use muster_volume::{CopyDir, LocalCopy, Marker, Owners, Snapshot};
use tokio::time::{Instant, sleep, timeout};
use tracing::Instrument;

use super::holders::{HeldCopy, Holder, Stage};
use super::logs::LoggedCopy;
use super::{AppKey, AppVolumes, HostVolumes, MountedCopy, VolumeError, Volumes, blocking};

const POLL: Duration = Duration::from_millis(20);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// How long a launch waits for the snapshot that follows the end of the previous instances. A release command waits longer.
const SNAPSHOT_AWAITED: Duration = Duration::from_secs(10);

/// What a launch needs of one volume.
pub(super) struct VolumeRequest<'a> {
    pub(super) id: VolumeId,
    pub(super) spec: &'a VolumeSpec,
    pub(super) launch: &'a Launch,
    pub(super) engine: &'a dyn Engine,
    pub(super) owners: Owners,
    /// Whether the launch fails if this attempt does.
    is_last: bool,
}

/// The copy of a volume that the cluster state names, with the marker that it has on the disk.
pub(super) struct CurrentCopy {
    pub(super) mounted: MountedCopy,
    pub(super) marker: Marker,
}

impl VolumeRequest<'_> {
    /// Whether an error means that this launch cannot make a copy.
    pub(super) fn gives_up(&self, error: &VolumeError) -> bool {
        matches!(error, VolumeError::Files(_) | VolumeError::Pieces(_))
            && (self.is_last || !error.may_retry())
    }

    /// Gives the files of an import that have no owner to the app's user.
    pub(super) async fn complete_owners(&self, snapshot: &mut Snapshot) -> Result<(), VolumeError> {
        if needs_image_user(snapshot, self.owners) {
            let user = self.engine.image_user(self.launch).await;
            if let Some(user) = user.map_err(|error| VolumeError::Engine(error.reason()))? {
                snapshot.give_unowned_to(user);
            }
        }
        Ok(())
    }
}

/// A copy that was opened for a launch.
enum Opened {
    Files(Arc<LocalCopy>),
    Log(Arc<LoggedCopy>),
}

impl Volumes {
    /// Opens the volumes of a launch. Gives up after waiting or failing for `limit`. Restoring a copy may take longer.
    pub(crate) async fn attach(
        &self,
        instance: &Instance,
        launch: &Launch,
        engine: &Arc<dyn Engine>,
        limit: Duration,
    ) -> Result<Vec<Mount>, VolumeError> {
        let host = &self.0;
        let id = launch.instance;
        for volume in &instance.volumes {
            host.await_kept_files(*volume).await?;
        }
        let volumes = instance.volumes.iter().map(|id| Ok((*id, host.volume(*id)?)));
        let mut volumes = volumes.collect::<Result<Vec<_>, Rejection>>()?;
        let app = host.app(&AppKey::of(&volumes[0].1));
        volumes.retain(|(_, volume)| !volume.is_shared);
        let began = Instant::now();
        let become_holder = || {
            let _one_at_a_time = app.joining.lock();
            let state = host.consensus.cluster_state();
            if let Some(why) = host.obstacle(&state, &app, instance, launch, began.elapsed()) {
                return Err(why);
            }
            if !volumes.is_empty() {
                let copies = volumes.iter().map(|(id, _)| HeldCopy { volume: *id, copy: None }).collect();
                host.add_holder(
                    &app,
                    id,
                    Holder { id, engine: Arc::clone(engine), copies, stage: Stage::Opening },
                );
            }
            Ok(())
        };
        let mut changes = host.consensus.changes();
        while let Err(why) = become_holder() {
            if began.elapsed() > limit {
                return Err(VolumeError::Busy(why));
            }
            host.tend_soon(&app);
            let _elapsed = timeout(POLL, changes.changed()).await;
        }
        let host = Arc::clone(host);
        let ids = instance.volumes.clone();
        let launch = launch.clone();
        let engine = Arc::clone(engine);
        let opening = async move {
            let is_wanted =
                |state: &ClusterState| state.instances.get(id).is_some_and(|it| it.phase.is_wanted());
            let mut failing_since: Option<Instant> = None;
            loop {
                let is_last = failing_since.is_some_and(|since| since.elapsed() >= limit);
                let opened = host.open_all(&app, &ids, &launch, engine.as_ref(), is_last).await;
                let retries = opened.as_ref().is_err_and(VolumeError::may_retry)
                    && host.consensus.with_state(is_wanted)
                    && !is_last;
                if !retries {
                    return opened;
                }
                failing_since.get_or_insert_with(Instant::now);
                sleep(RETRY_PAUSE).await;
            }
        };
        // A separate task finishes the copies even if this launch is cancelled, because the next launch needs them too.
        tokio::spawn(opening.in_current_span()).await.map_err(io::Error::from)?
    }
}

impl HostVolumes {
    /// Why the volumes of a launch cannot be opened yet. `None` if they can.
    fn obstacle(
        &self,
        state: &ClusterState,
        app: &AppVolumes,
        instance: &Instance,
        launch: &Launch,
        waited: Duration,
    ) -> Option<&'static str> {
        let phase = |id: InstanceId| state.instances.get(id).map(|other| other.phase);
        let mut others = app.holders();
        others.retain(|(other, _)| *other != launch.instance);
        let is_leftover = |(id, holder): &(InstanceId, Holder)| {
            phase(*id).is_none_or(|it| it.is_ended()) || holder.has_abandoned_copy(state)
        };
        if !self.knows_all_holders() || others.iter().any(is_leftover) {
            return Some("earlier instances have not stopped yet");
        }
        // The leader waits too, but a lost instance may have returned since.
        let is_rival = |(id, holder): &(InstanceId, Holder)| {
            let other = state.instances.get(*id);
            other.is_some_and(|other| other.function == instance.function && !other.is_one_off())
                && instance.volumes.iter().any(|volume| holder.has(*volume))
        };
        if launch.spec.has_single_writer() && !instance.is_one_off() && others.iter().any(is_rival) {
            return Some("the previous instance has not stopped yet");
        }
        let volumes = instance.volumes.iter().filter_map(|id| state.volumes.get(*id));
        for volume in volumes.filter(|volume| volume.is_open) {
            if instance.cause.trigger == Trigger::Release && volume.wanted.is_some() {
                return Some("the snapshot before the release command has not been taken");
            }
            let closes_soon = volume.trouble.is_none()
                && others.iter().all(|(id, _)| !phase(*id).is_some_and(|it| it.is_wanted()));
            if closes_soon && waited < SNAPSHOT_AWAITED
                || !instance.is_one_off() && self.needs_new_epoch(state, volume)
            {
                return Some("its volume is being saved");
            }
        }
        None
    }

    async fn open_all(
        self: &Arc<Self>,
        app: &AppVolumes,
        ids: &[VolumeId],
        launch: &Launch,
        engine: &dyn Engine,
        is_last: bool,
    ) -> Result<Vec<Mount>, VolumeError> {
        let mut mounts = Vec::new();
        for (&id, spec) in ids.iter().zip(&launch.spec.hosting.volumes) {
            let user = engine.volume_user(launch, spec.shared).await;
            let owners = match user.map_err(|error| VolumeError::Engine(error.reason()))? {
                VolumeUser::One(user, group) => Owners::All(user, group),
                VolumeUser::OfImage(root) => Owners::Shifted(root),
            };
            let need = VolumeRequest { id, spec, launch, engine, owners, is_last };
            let mut copies = app.copies.lock().await;
            let opened = if spec.shared {
                Opened::Files(self.open_shared(&need).await?)
            } else {
                self.open(app, &mut copies, &need).await?
            };
            let (copy, source, is_device) = match opened {
                Opened::Files(copy) => {
                    let source = copy.device().map_or_else(|| copy.root(), Path::to_owned);
                    (copy.dir.copy, source, copy.device().is_some())
                }
                Opened::Log(copy) => (copy.epoch, copy.mount.device.clone(), true),
            };
            if let Some(holder) = app.holders.lock().by_id.get_mut(&launch.instance) {
                for held in holder.copies.iter_mut().filter(|held| held.volume == id) {
                    held.copy = Some(copy);
                }
            }
            mounts.push(Mount {
                name: spec.name.clone(),
                path: spec.clean_path(),
                source,
                is_device,
                is_shared: spec.shared,
            });
        }
        Ok(mounts)
    }

    /// Opens a local volume. An unused copy with the wrong size, owners or kind is replaced by a new one, if possible.
    async fn open(
        self: &Arc<Self>,
        app: &AppVolumes,
        copies: &mut BTreeMap<VolumeId, MountedCopy>,
        need: &VolumeRequest<'_>,
    ) -> Result<Opened, VolumeError> {
        let id = need.id;
        let instance = need.launch.instance;
        let volume = self.volume(id)?;
        let is_used = volume.is_open || app.has_opened(id);
        if volume.log.is_some() && is_used {
            return match self.continue_epoch(app, id, instance).await {
                Err(VolumeError::Missing(_)) => Err(VolumeError::Busy("it is being recovered from its log")),
                continued => continued.map(Opened::Log),
            };
        }
        let current = self.current_copy(copies, id, &volume).await;
        let wants_log = self.wants_log(&volume, need);
        let fits =
            |marker: Marker| marker.size_mb == volume.size_mb && marker.owners == need.owners && !wants_log;
        let kept = match current {
            Ok(Some(current)) if fits(current.marker) || is_used => Some(current),
            Ok(Some(unfit)) => match self.open_new(copies, need, wants_log).await {
                // An epoch may have begun, although its image has failed.
                Err(error) if need.gives_up(&error) && self.volume(id)?.log.is_none() => {
                    self.report_no_copy(id, &volume, &error).await;
                    Some(unfit)
                }
                replaced => return replaced,
            },
            Ok(None) if volume.is_open && self.home_of(id, &volume).is_none() => {
                return Err(VolumeError::Busy("it is open on another host"));
            }
            Ok(None) if volume.is_open => {
                self.report(id, &volume, Some(Trouble::Missing)).await;
                return Err(VolumeError::Missing(id));
            }
            Err(error) if volume.is_open => return Err(error.into()),
            Ok(None) | Err(_) => None,
        };
        if let Some(current) = kept {
            return self.open_current(copies, current, &volume, instance).await.map(Opened::Files);
        }
        let opened = self.open_new(copies, need, wants_log).await;
        if let Err(error) = &opened
            && need.gives_up(error)
            && self.home_of(id, &volume).is_none()
        {
            self.report_no_copy(id, &volume, error).await;
        }
        opened
    }

    /// Opens the copy that a holder already has. Fails if that is no longer the volume's current copy.
    pub(super) async fn open_again(
        self: &Arc<Self>,
        app: &AppVolumes,
        held: HeldCopy,
        instance: InstanceId,
    ) -> Result<(), VolumeError> {
        let id = held.volume;
        let mut copies = app.copies.lock().await;
        let volume = self.volume(id)?;
        if held.copy.is_some_and(|epoch| volume.log_of(epoch).is_some()) {
            return self.continue_epoch(app, id, instance).await.map(drop);
        }
        let current = self.current_copy(&mut copies, id, &volume).await?;
        let current = current.filter(|it| Some(it.mounted.copy.dir.copy) == held.copy);
        let current = current.ok_or(VolumeError::Missing(id))?;
        self.open_current(&mut copies, current, &volume, instance).await.map(drop)
    }

    /// Mounts the copy that the state names. `None` if that is on another host, or the disk lacks it or was rolled back.
    pub(super) async fn current_copy(
        &self,
        copies: &mut BTreeMap<VolumeId, MountedCopy>,
        id: VolumeId,
        volume: &Volume,
    ) -> io::Result<Option<CurrentCopy>> {
        let Some(dir) = self.home_of(id, volume) else { return Ok(None) };
        let mounted = copies.get(&id).filter(|mounted| mounted.copy.dir == dir).cloned();
        let revision = volume.revision;
        let found = blocking(move || {
            let Some(marker) = dir.read_marker()?.filter(|marker| marker.revision >= revision) else {
                return Ok(None);
            };
            let mounted = match mounted {
                Some(mounted) => mounted,
                None => MountedCopy { copy: Arc::new(dir.open()?), may_be_closed: false },
            };
            Ok(Some(CurrentCopy { mounted, marker }))
        });
        let Some(current) = found.await? else { return Ok(None) };
        copies.insert(id, current.mounted.clone());
        Ok(Some(current))
    }

    /// Marks the current copy as dirty, and commits that the volume is open, unless both are certain already.
    async fn open_current(
        &self,
        copies: &mut BTreeMap<VolumeId, MountedCopy>,
        CurrentCopy { mounted, marker }: CurrentCopy,
        volume: &Volume,
        instance: InstanceId,
    ) -> Result<Arc<LocalCopy>, VolumeError> {
        let MountedCopy { copy, may_be_closed } = mounted;
        let dir = &copy.dir;
        let revision = volume.revision;
        if !volume.is_open || may_be_closed || !marker.is_dirty {
            self.mark(dir, Marker { revision: revision + 1, is_dirty: true, ..marker }).await?;
            self.commit(Command::Open {
                volume: dir.volume,
                revision,
                instance,
                copy: dir.copy,
                is_new: false,
            })
            .await?;
            copies.insert(dir.volume, MountedCopy { copy: Arc::clone(&copy), may_be_closed: false });
        }
        Ok(copy)
    }

    async fn open_new(
        self: &Arc<Self>,
        copies: &mut BTreeMap<VolumeId, MountedCopy>,
        need: &VolumeRequest<'_>,
        wants_log: bool,
    ) -> Result<Opened, VolumeError> {
        if wants_log {
            return Box::pin(self.begin_epoch(need)).await.map(Opened::Log);
        }
        let (copy, marker) = self.make_copy(need, self.own_directory()?).await?;
        // The copy becomes dirty only after the commit, so that a copy that was never opened is not set aside.
        self.mark(&copy.dir, Marker { is_dirty: true, ..marker }).await?;
        copies.insert(need.id, MountedCopy { copy: Arc::clone(&copy), may_be_closed: false });
        Ok(Opened::Files(copy))
    }

    /// The volume and its latest snapshot, which is made now if it has none.
    pub(super) async fn seeded(
        &self,
        need: &VolumeRequest<'_>,
    ) -> Result<(Arc<Volume>, muster_core::volumes::Snapshot), VolumeError> {
        if self.volume(need.id)?.history.latest().is_none() {
            self.seed(need).await?;
        }
        let volume = self.volume(need.id)?;
        let latest = *volume.history.latest().ok_or(VolumeError::Busy("the volume has no snapshot yet"))?;
        Ok((volume, latest))
    }

    /// Restores the latest snapshot in `parent`, and commits that as the volume's copy.
    pub(super) async fn make_copy(
        self: &Arc<Self>,
        need: &VolumeRequest<'_>,
        parent: &Path,
    ) -> Result<(Arc<LocalCopy>, Marker), VolumeError> {
        let id = need.id;
        let owners = need.owners;
        let (volume, latest) = self.seeded(need).await?;
        let revision = volume.revision;
        let marker = Marker {
            cluster: need.launch.cluster,
            revision: revision + 1,
            is_dirty: false,
            size_mb: volume.size_mb,
            owners,
            is_of_tenant: volume.tenant.is_some(),
        };
        let (mut snapshot, _pieces) = self.read_files(id, latest.content).await?;
        need.complete_owners(&mut snapshot).await?;
        let copy = Arc::new(self.write_copy(id, &volume, (latest.content, snapshot), marker, parent).await?);
        let instance = need.launch.instance;
        let dir = copy.dir.clone();
        let open = Command::Open { volume: id, revision, instance, copy: dir.copy, is_new: true };
        match self.commit(open).await {
            Ok(()) => {
                tracing::info!(volume = %id, snapshot = latest.number, "a volume was opened from a snapshot");
                Ok((copy, marker))
            }
            Err(refused @ VolumeError::Rejected(_)) => {
                drop(copy);
                blocking(move || dir.remove()).await?;
                Err(refused)
            }
            // The command may still be committed, so the copy stays.
            Err(error) => Err(error),
        }
    }

    /// Writes the files of a snapshot into a new copy in `parent`.
    pub(super) async fn write_copy(
        &self,
        id: VolumeId,
        volume: &Volume,
        (content, snapshot): (Content, Snapshot),
        marker: Marker,
        parent: &Path,
    ) -> Result<LocalCopy, VolumeError> {
        let mut store = self.store();
        let dir = CopyDir::new(parent, id, CopyId(muster_util::random::id()));
        let disk = self.disk.of(parent);
        disk.room_for(content.used_bytes).map_err(io::Error::from)?;
        // An image would reserve the whole size.
        let disk = (!volume.is_shared && !volume.is_elastic && !self.is_simulated()).then_some(disk);
        let made = blocking(move || dir.create(marker, disk.as_ref(), &snapshot, &mut store));
        made.await.map_err(super::store::unwrapped)
    }

    /// Commits a volume's first snapshot: the files that the package or image has at the volume's path.
    async fn seed(&self, need: &VolumeRequest<'_>) -> Result<(), VolumeError> {
        let directory = self.own_directory()?.to_owned();
        let size_bytes = self.volume(need.id)?.size_bytes();
        let path = need.spec.clean_path();
        let out = tempfile::tempfile_in(&directory)?;
        let archive = need.engine.first_content(need.launch, &path, out).await;
        let archive = archive.map_err(|error| VolumeError::Engine(error.reason()))?;
        let disk = self.disk.clone();
        let draft = blocking(move || muster_volume::seed(archive, size_bytes, &directory, &disk)).await?;
        let upload =
            self.upload(need.id, draft, None).await?.ok_or(VolumeError::Busy("nothing was stored"))?;
        self.commit(Command::Seed { volume: need.id, content: upload.content }).await
    }

    /// Writes a copy's marker with this cluster's id. So a copy from before a recovery now belongs to the recovered cluster.
    pub(super) async fn mark(&self, dir: &CopyDir, marker: Marker) -> io::Result<()> {
        let dir = dir.clone();
        let cluster = self.consensus.with_state(|state| state.cluster);
        blocking(move || dir.mark(Marker { cluster: cluster.unwrap_or(marker.cluster), ..marker })).await
    }

    /// Tells the cluster that the app has to continue on the copy that it had.
    async fn report_no_copy(&self, id: VolumeId, volume: &Volume, error: &VolumeError) {
        let why = error.text();
        tracing::warn!(volume = %id, why, "a new copy of a volume cannot be made");
        let no_copy = Command::NoCopy { volume: id, revision: volume.revision, node: self.node, why };
        let _repeated_at_the_next_launch = self.commit(no_copy).await;
    }

    /// Tells the cluster that a volume's trouble has changed, or that a request has failed too. If the report is lost, the
    /// keeper repeats it.
    pub(super) async fn report(&self, id: VolumeId, volume: &Volume, trouble: Option<Trouble>) {
        let fails_request =
            matches!(trouble, Some(Trouble::Unsaved(_))) && volume.failed_requests != volume.requests;
        if volume.trouble != trouble || fails_request {
            if let Some(trouble) = &trouble {
                tracing::error!(volume = %id, ?trouble, "a volume cannot be saved");
            }
            let _repeated_later =
                self.commit(Command::Report { volume: id, revision: volume.revision, trouble }).await;
        }
    }
}

/// Whether a copy of the snapshot can be made only for a launch, whose image tells the app's user.
pub(super) fn needs_image_user(snapshot: &Snapshot, owners: Owners) -> bool {
    matches!(owners, Owners::Shifted(_)) && snapshot.has_unowned()
}
