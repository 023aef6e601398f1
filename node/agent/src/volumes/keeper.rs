//! Decides what is due for the volumes on this host: snapshots, restores, reports, fences, and the removal of abandoned copies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::try_join_all;
use muster_core::ClusterState;
use muster_core::ids::VolumeId;
use muster_core::units::Millis;
use muster_core::volumes::{Command, Room, Trouble, Volume};
use muster_net::tasks::tick_within;
use muster_volume::{CopyDir, LocalCopy, Marker};
use nix::sys::statvfs::statvfs;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep_until};

use super::holders::{HeldCopy, Stage};
use super::pace::{Backoff, Occasion};
use super::saving::{LogSource, SnapshotSource};
use super::{AppKey, AppVolumes, HostVolumes, SaveState, VolumeError, Volumes, blocking, space_for_copies};

/// How often the keeper checks the volumes and this host's lease. `muster_core::volumes::FENCE` allows for this delay.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Failures that may pass by themselves are reported once they have lasted for this long.
const REPORTED_AFTER: Duration = Duration::from_secs(10);
/// The time that an instance gets to stop, unless it sets its own.
const USUAL_GRACE: Millis = Millis::from_secs(30);

impl Volumes {
    /// Runs the keeper, and never returns.
    pub(crate) async fn keep(&self, snapshot_every: Duration) {
        let host = &self.0;
        if !host.keeps_volumes() {
            return std::future::pending().await;
        }
        // No launch has begun yet, so each partial copy is left over from a crash.
        let directory = host.directory.clone();
        let _left_for_the_next_start = blocking(move || {
            CopyDir::remove_partial(&directory);
            Ok(())
        })
        .await;
        let mut tasks = JoinSet::new();
        let mut seen = muster_core::volumes::Volumes::default();
        let mut dirs = Vec::new();
        let mut measuring: Option<JoinHandle<()>> = None;
        let mut changes = host.consensus.changes();
        let mut searched = seen.clone();
        let mut requested = BTreeSet::new();
        let mut check_at = tick_within(CHECK_EVERY);
        loop {
            tokio::select! {
                biased;
                () = sleep_until(check_at) => {}
                () = host.changed.notified() => {}
                Ok(()) = changes.changed() => {}
            }
            while tasks.try_join_next().is_some() {}
            let state = host.consensus.cluster_state();
            if !state.volumes.is_clone_of(&searched) {
                requested = host.note_requests(&state, &requested);
                searched = state.volumes.clone();
            }
            let due = host.take_due();
            if Instant::now() < check_at {
                for (key, app) in due {
                    self.spawn_work(&mut tasks, &state, key, app, Vec::new(), snapshot_every);
                }
                continue;
            }
            check_at = tick_within(CHECK_EVERY);
            host.report_pace(&state, snapshot_every);
            // A disk that hangs must hold up neither this loop nor the host's reports.
            if state.volumes.iter().next().is_some() && measuring.as_ref().is_none_or(JoinHandle::is_finished)
            {
                let host = Arc::clone(host);
                measuring = Some(tokio::task::spawn_blocking(move || host.measure_room()));
            }
            if !state.volumes.is_clone_of(&seen) || dirs.iter().any(|dir| host.is_abandoned(&state, dir)) {
                let directory = host.directory.clone();
                dirs = blocking(move || Ok(CopyDir::all(&directory))).await.unwrap_or_default();
                seen = state.volumes.clone();
            }
            for (key, abandoned) in host.apps_to_tend(&state, &dirs) {
                let app = host.app(&key);
                self.spawn_work(&mut tasks, &state, key, app, abandoned, snapshot_every);
            }
        }
    }

    fn spawn_work(
        &self,
        tasks: &mut JoinSet<()>,
        state: &ClusterState,
        key: AppKey,
        app: Arc<AppVolumes>,
        abandoned: Vec<CopyDir>,
        every: Duration,
    ) {
        if self.0.must_fence(&app, state) {
            let host = Arc::clone(&self.0);
            let app = Arc::clone(&app);
            tasks.spawn(async move { host.fence(&app).await });
        }
        if !app.is_queued.swap(true, Ordering::SeqCst) {
            let volumes = self.clone();
            tasks.spawn(async move { volumes.tend(&key, &app, abandoned, every).await });
        }
    }

    /// What this host had left for new copies a moment ago. `None` while the cluster has no volumes.
    pub(crate) fn room(&self) -> Option<Room> {
        *self.0.room.lock()
    }

    /// Saves and restores an app's volumes if that is due, removes its abandoned copies, and unmounts its unused ones.
    async fn tend(&self, key: &AppKey, app: &AppVolumes, abandoned: Vec<CopyDir>, every: Duration) {
        let host = &self.0;
        let mut saving = app.saving.lock().await;
        app.is_queued.store(false, Ordering::SeqCst);
        if !host.knows_all_holders() || !host.has_lease() {
            saving.saves = Backoff::default();
            return;
        }
        if let Err(error) = Box::pin(host.check_epochs(key, app)).await {
            tracing::warn!(app = %key.name, why = error.text(), "the log of a volume cannot be continued yet");
        }
        host.forget_ended_restores(&mut saving);
        let occasions = host.consensus.with_state(|state| Occasion::all_of(state, key));
        if occasions != saving.occasions {
            saving.occasions = occasions;
            saving.saves.pause(Duration::ZERO);
            saving.removals.pause(Duration::ZERO);
        }
        if saving.removals.is_over() && !abandoned.is_empty() {
            host.remove_all(app, &mut saving, abandoned).await;
        }
        if saving.saves.is_over() {
            let began = Instant::now();
            let result = self.save_and_restore(key, app, &mut saving, every).await;
            host.conclude(key, app, &mut saving, began, result).await;
        }
        host.release_unused(key, app, &mut saving).await;
        if key.tenant.is_some() && saving.removals.is_over() {
            let vacated = host.vacate_unused(key, app).await;
            host.remove_all(app, &mut saving, vacated).await;
        }
    }

    async fn save_and_restore(
        &self,
        key: &AppKey,
        app: &AppVolumes,
        saving: &mut SaveState,
        every: Duration,
    ) -> Result<(), VolumeError> {
        self.prepare_restores(key, app, saving).await?;
        self.0.save_if_due(key, app, saving, every).await?;
        self.0.advance_restores(saving).await
    }
}

impl HostVolumes {
    /// Makes an app due if someone has asked for a snapshot since the `earlier` requests. Returns those that are open now.
    fn note_requests(
        &self,
        state: &ClusterState,
        earlier: &BTreeSet<(VolumeId, u64)>,
    ) -> BTreeSet<(VolumeId, u64)> {
        let mut requests = BTreeSet::new();
        for (id, volume) in state.volumes.open_on(self.node).filter(|(_, volume)| volume.wanted.is_some()) {
            if !earlier.contains(&(id, volume.requests)) {
                self.app(&AppKey::of(volume)).is_due.store(true, Ordering::SeqCst);
            }
            requests.insert((id, volume.requests));
        }
        requests
    }

    fn take_due(&self) -> Vec<(AppKey, Arc<AppVolumes>)> {
        let apps = self.apps.lock();
        let due = apps.iter().filter(|(_, app)| app.is_due.swap(false, Ordering::SeqCst));
        due.map(|(key, app)| (key.clone(), Arc::clone(app))).collect()
    }

    fn measure_room(&self) {
        let room = space_for_copies(&self.disk, &self.directory).ok().map(|space| Room {
            free_bytes: space.free_bytes.saturating_sub(space.reserved_bytes),
            has_images: self.has_images.load(Ordering::Relaxed),
        });
        *self.room.lock() = room;
    }

    /// The apps for which something may be due, each with its abandoned copies. Forgets apps that have nothing on this host.
    fn apps_to_tend(&self, state: &ClusterState, dirs: &[CopyDir]) -> BTreeMap<AppKey, Vec<CopyDir>> {
        let mut apps = BTreeMap::<AppKey, Vec<CopyDir>>::new();
        for (_, volume) in state.volumes.iter() {
            if volume.open_on().or(state.restorer(volume)) == Some(self.node) || self.may_vacate(volume) {
                apps.entry(AppKey::of(volume)).or_default();
            }
        }
        let with_epochs = self.apps_with_epochs();
        for dir in dirs.iter().filter(|dir| self.is_abandoned(state, dir)) {
            let app = match state.volumes.get(dir.volume) {
                Some(volume) => AppKey::of(volume),
                // A deleted volume has no app, so its copies are removed under a made-up name.
                None => {
                    let name = format!("{}-deleted", dir.volume).parse().expect("it is a valid name");
                    AppKey { name, tenant: None }
                }
            };
            apps.entry(app).or_default().push(dir.clone());
        }
        self.apps.lock().retain(|name, app| {
            let holders = app.holders();
            let is_empty = holders.is_empty()
                && !with_epochs.contains(name)
                && app.copies.try_lock().is_ok_and(|copies| copies.is_empty());
            let sleeps = !holders.is_empty()
                && holders.iter().all(|(_, it)| it.stage == Stage::Asleep && !it.has_abandoned_copy(state));
            if !is_empty && !sleeps {
                apps.entry(name.clone()).or_default();
            }
            !is_empty || Arc::strong_count(app) > 1 || apps.contains_key(name)
        });
        apps
    }

    /// Whether the volume of a copy is unknown, or has another current copy or none.
    fn is_abandoned(&self, state: &ClusterState, dir: &CopyDir) -> bool {
        state.volumes.get(dir.volume).is_none_or(|it| self.home_of(dir.volume, it).as_ref() != Some(dir))
    }

    /// Sets the pause after an attempt to save an app's volumes. Tells the cluster of a failure, unless that may soon pass.
    async fn conclude(
        &self,
        key: &AppKey,
        app: &AppVolumes,
        saving: &mut SaveState,
        began: Instant,
        result: Result<(), VolumeError>,
    ) {
        let state = self.consensus.cluster_state();
        if matches!(result, Err(VolumeError::Busy(_))) {
            let holders = app.holders();
            let instances = holders.iter().filter_map(|(id, _)| state.instances.get(*id));
            app.allow(instances.map(|it| it.grace(USUAL_GRACE)).max().unwrap_or_default().to_duration());
            saving.saves.pause(CHECK_EVERY / 4);
            return;
        }
        *app.work.lock() = None;
        let Err(error) = result else {
            saving.saves = Backoff::default();
            return;
        };
        let why = error.text();
        let tenant = key.tenant.as_ref().map(tracing::field::display);
        let failing_for = saving.saves.fail(began);
        if error.may_retry() && failing_for < REPORTED_AFTER {
            tracing::debug!(app = %key.name, tenant, why, "saving the volumes of an app failed, and will be retried");
            return;
        }
        tracing::warn!(app = %key.name, tenant, why, "the volumes of an app cannot be saved");
        for (id, volume) in self.open_volumes(key) {
            if volume.trouble != Some(Trouble::Missing) {
                self.report(id, &volume, Some(Trouble::Unsaved(why.clone()))).await;
            }
        }
    }

    fn open_volumes(&self, key: &AppKey) -> Vec<(VolumeId, Arc<Volume>)> {
        let state = self.consensus.cluster_state();
        let open = key.volumes(&state).filter(|(_, volume)| volume.open_on() == Some(self.node));
        open.map(|(id, volume)| (id, Arc::clone(volume))).collect()
    }

    async fn save_if_due(
        self: &Arc<Self>,
        key: &AppKey,
        app: &AppVolumes,
        saving: &mut SaveState,
        every: Duration,
    ) -> Result<(), VolumeError> {
        // After a crash of this node, a holder may be awake although its volumes are closed.
        for (id, holder) in app.holders() {
            let is_awake = matches!(holder.stage, Stage::Running | Stage::Fenced);
            if is_awake && !self.consensus.with_state(|state| holder.has_open_volumes(state)) {
                self.reopen(app, id).await?;
            }
        }
        let sources = self.open_copies(key, app).await?;
        let mut logs = Vec::new();
        for (_, volume) in self.open_volumes(key) {
            if let Some(log) = &volume.log {
                let copy = self.hosted(log.epoch.id).ok_or(VolumeError::Busy("an image is lost"))?;
                logs.push(LogSource { volume, copy });
            }
        }
        let has_grown = try_join_all(logs.iter().map(|it| it.follow_limit(self))).await?.contains(&true);
        let is_due = |id: VolumeId, volume: &Volume| {
            app.starts_if_idle(id).is_some()
                || volume.wanted.is_some()
                || volume.trouble.is_some()
                || volume.unsaved_for(self.consensus.now()).to_duration() >= every
                || saving.successors.get(&id).is_some_and(|successor| !successor.is_stopping)
        };
        if !has_grown
            && !sources.iter().any(|it| is_due(it.copy.dir.volume, &it.volume))
            && !logs.iter().any(|it| is_due(it.copy.volume, &it.volume))
        {
            return Ok(());
        }
        let measured = sources.clone();
        let bytes =
            blocking(move || Ok(measured.iter().map(|it| most_bytes(&it.volume, &it.copy)).sum::<u64>()))
                .await?;
        app.allow_for(bytes + logs.iter().map(|it| it.copy.unsaved_bytes(&it.volume)).sum::<u64>());
        Box::pin(self.save(app, saving, &sources, &logs)).await
    }

    /// The volumes of an app that are open on this host, without those with a log. Tells the cluster when a copy is missing, and when it is back.
    pub(super) async fn open_copies(
        &self,
        key: &AppKey,
        app: &AppVolumes,
    ) -> Result<Vec<SnapshotSource>, VolumeError> {
        let mut copies = app.copies.lock().await;
        let mut sources = Vec::new();
        for (id, volume) in self.open_volumes(key).into_iter().filter(|(_, volume)| volume.log.is_none()) {
            match self.current_copy(&mut copies, id, &volume).await {
                Ok(Some(current)) => {
                    if volume.trouble == Some(Trouble::Missing) {
                        self.report(id, &volume, None).await;
                    }
                    sources.push(SnapshotSource { volume, copy: current.mounted.copy });
                }
                Ok(None) => self.report(id, &volume, Some(Trouble::Missing)).await,
                Err(error) => {
                    let why = format!("its copy cannot be mounted: {error}");
                    self.report(id, &volume, Some(Trouble::Unsaved(why))).await;
                }
            }
        }
        Ok(sources)
    }

    async fn remove_all(&self, app: &AppVolumes, saving: &mut SaveState, abandoned: Vec<CopyDir>) {
        let began = Instant::now();
        let mut result = Ok(());
        for dir in abandoned {
            // The successor of a restore looks abandoned until it is in place.
            if !saving.successors.contains_key(&dir.volume) {
                result = result.and(self.remove_abandoned(app, dir).await);
            }
        }
        match result {
            Ok(()) => saving.removals = Backoff::default(),
            Err(error) => {
                tracing::warn!(why = error.text(), "an old copy of a volume stays for now");
                saving.removals.fail(began);
            }
        }
    }

    /// Removes an abandoned copy once it has a successor, or opens it again if none could be made. If the copy has unsaved
    /// writes, it becomes a snapshot first.
    async fn remove_abandoned(&self, app: &AppVolumes, dir: CopyDir) -> Result<(), VolumeError> {
        let (marker, volume) = {
            let mut copies = app.copies.lock().await;
            let own = dir.clone();
            let Some(marker) = blocking(move || Ok(own.marker())).await? else { return Ok(()) };
            let state = self.consensus.cluster_state();
            let volume = state.volumes.get(dir.volume).cloned();
            if volume.is_none() && !self.was_deleted(dir.volume, marker).await {
                return Ok(());
            }
            // A copy with a higher revision may be about to be opened. A copy from another cluster may be newer than the
            // backup from which this cluster was recovered. Both are kept.
            let is_outdated = volume.as_ref().is_none_or(|volume| {
                marker.revision <= volume.revision && state.cluster == Some(marker.cluster)
            });
            let held = HeldCopy { volume: dir.volume, copy: Some(dir.copy) };
            // The holders of a deleted volume are not under its made-up name.
            let has_it =
                |app: &Arc<AppVolumes>| app.holders().iter().any(|(_, it)| it.copies.contains(&held));
            let is_held = self.apps.lock().values().any(has_it);
            if !self.is_abandoned(&state, &dir) || is_held {
                return Ok(());
            }
            if let Some(volume) = &volume
                && let Some(previous) = volume.fallback()
                && previous.home.node == self.node
                && previous.home.copy == dir.copy
                && marker.revision >= previous.revision
            {
                let revision = volume.revision;
                self.mark(&dir, Marker { revision: revision + 1, is_dirty: true, ..marker }).await?;
                return self.commit(Command::Return { volume: dir.volume, revision }).await;
            }
            if !is_outdated {
                return Ok(());
            }
            copies.retain(|_, mounted| mounted.copy.dir != dir);
            (marker, volume)
        };
        if let Some(volume) = volume {
            if marker.is_dirty {
                app.allow_for(volume.size_bytes());
                self.set_aside(dir.clone(), Arc::clone(&volume)).await?;
                self.mark(&dir, Marker { is_dirty: false, ..marker }).await?;
            }
            let is_vacated = volume.tenant.is_some() && volume.previous.is_none();
            if volume.home.is_none() && !is_vacated {
                return Ok(());
            }
        }
        Ok(blocking(move || dir.remove()).await?)
    }

    /// Unmounts the closed copies that no holder has. They stay on the disk for the next launch.
    async fn release_unused(&self, key: &AppKey, app: &AppVolumes, saving: &mut SaveState) {
        let mut copies = app.copies.lock().await;
        self.release_epochs(key, app).await;
        let state = self.consensus.cluster_state();
        let holders = app.holders();
        let is_used = |id: &VolumeId| {
            holders.iter().any(|(_, holder)| holder.has(*id))
                || state.volumes.get(*id).is_some_and(|volume| volume.open_on() == Some(self.node))
        };
        let unused: BTreeSet<_> = copies.keys().copied().filter(|id| !is_used(id)).collect();
        let unmounted: Vec<_> = unused.iter().filter_map(|id| copies.remove(id)).collect();
        // A deployment stops all holders for a moment. Its stamps stay, so that the next snapshot need not read every file.
        saving.stamps.retain(|id, _| {
            is_used(id) || state.volumes.get(*id).is_some_and(|it| !it.users.is_empty() && it.home.is_some())
        });
        if !unmounted.is_empty() {
            let _runtime_has_ended = tokio::task::spawn_blocking(move || drop(unmounted)).await;
        }
    }
}

/// The most that a snapshot of a copy may have to read. It blocks.
fn most_bytes(volume: &Volume, copy: &LocalCopy) -> u64 {
    let used_bytes = statvfs(&copy.root()).map_or(u64::MAX, |disk| {
        disk.blocks().saturating_sub(disk.blocks_free()).saturating_mul(disk.fragment_size())
    });
    used_bytes.min(volume.size_bytes())
}
