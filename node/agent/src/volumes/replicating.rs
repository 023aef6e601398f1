//! Holds responses until a majority has the writes before them. For a volume with a log, that is a sync. For any other, it is a snapshot.
//!
//! Each app has at most one *round* at a time, which serves all who were waiting when it began. If the [`Listing`] of the files
//! is still that of an earlier round, it ends at once. Otherwise it pauses the app and reads what has changed. Only if the data
//! differs from the latest snapshot does it store one, and commit it in place of the previous round's.
//!
//! **Invariant.** What a round has committed is also durable in the copy, because a host that is back in time keeps its copy.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::try_join_all;
use muster_core::ids::{InstanceId, VolumeId};
use muster_core::instances::Instance;
use muster_core::mutant;
use muster_core::units::Timestamp;
use muster_core::volumes::{Command, Content, Durability, Volume};
use muster_gateway::{BoxFuture, NotReplicated, WriteBarrier};
use muster_volume::{Listing, LocalCopy, Marker};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::holders::HeldCopy;
use super::saving::PendingSnapshot;
use super::{AppKey, AppVolumes, HostVolumes, Upload, VolumeError, Volumes, blocking};

/// How often a response that waits checks whether this host still has a quorum.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// Longer than a tick of the clock that stamps files, so that the next round can trust the stamps.
const RETRY_PAUSE: Duration = Duration::from_millis(25);
/// How long rounds may fail in a way that can pass: longer than an election takes.
const FAILING_MAX: Duration = Duration::from_secs(5);

/// The rounds of one app.
#[derive(Debug, Default)]
pub(super) struct Replication {
    /// Those who wait for the next round.
    waiters: Vec<Waiter>,
    pub(super) is_running: bool,
    saved: BTreeMap<VolumeId, SavedFiles>,
}

#[derive(Debug)]
struct Waiter {
    copies: Arc<[HeldCopy]>,
    done: oneshot::Sender<Result<(), NotReplicated>>,
}

/// Files that are in a committed snapshot.
#[derive(Clone, Debug)]
struct SavedFiles {
    /// Does not keep the copy mounted.
    copy: Weak<LocalCopy>,
    listing: Arc<Listing>,
}

/// A capture that is complete.
struct Captured {
    pending: PendingSnapshot,
    listing: Option<Listing>,
}

/// A snapshot that is on a majority, but not committed yet.
struct Stored {
    copy: Arc<LocalCopy>,
    content: Content,
    /// `None` if `content` is that of the latest snapshot.
    upload: Option<Upload>,
    listing: Option<Listing>,
}

/// The barrier of one instance. It outlives the holder, because an instance may stop before its last response has left.
struct Barrier {
    host: Arc<HostVolumes>,
    key: AppKey,
    app: Arc<AppVolumes>,
    copies: Arc<[HeldCopy]>,
    /// The agent's. The gateway calls from its workers.
    runtime: Handle,
}

impl Volumes {
    /// What the output of a running instance must wait for. `None` unless it has a replicated volume.
    pub(crate) fn barrier(&self, id: InstanceId, instance: &Instance) -> Option<Arc<dyn WriteBarrier>> {
        let host = &self.0;
        let volumes = instance.volumes.iter().filter_map(|id| Some((*id, host.volume(*id).ok()?)));
        let state = host.consensus.cluster_state();
        let function = state.functions.get(instance.function.as_str());
        let spec = function.and_then(|it| it.version(instance.version)).map(|version| &version.spec);
        let only_syncs = |volume: &Volume| {
            let named = spec.and_then(|spec| {
                Some((spec, spec.hosting.volumes.iter().find(|it| it.name == volume.name)?))
            });
            volume.log.is_some()
                && named.is_some_and(|(spec, it)| state.durability_of(spec, it) == Durability::Synced)
        };
        let replicated: Vec<_> = volumes.filter(|(_, it)| it.is_replicated() && !only_syncs(it)).collect();
        let key = AppKey::of(&replicated.first()?.1);
        let app = host.app(&key);
        let held = app.holders.lock().by_id.get(&id).map(|holder| holder.copies.clone()).unwrap_or_default();
        let copy_of = |volume: VolumeId| held.iter().find(|it| it.volume == volume).and_then(|it| it.copy);
        let copies = replicated.iter().map(|(id, _)| HeldCopy { volume: *id, copy: copy_of(*id) }).collect();
        Some(Arc::new(Barrier { host: Arc::clone(host), key, app, copies, runtime: Handle::current() }))
    }
}

impl WriteBarrier for Barrier {
    fn replicated(&self) -> BoxFuture<'static, Result<(), NotReplicated>> {
        let (done, mut result) = oneshot::channel();
        let was_running = {
            let mut replication = self.app.replication.lock();
            replication.waiters.push(Waiter { copies: Arc::clone(&self.copies), done });
            std::mem::replace(&mut replication.is_running, true)
        };
        if !was_running {
            self.runtime.spawn(Arc::clone(&self.host).run_rounds(self.key.clone(), Arc::clone(&self.app)));
        }
        let host = Arc::clone(&self.host);
        Box::pin(async move {
            if mutant!("response-before-replication") {
                return Ok(());
            }
            loop {
                match timeout(CHECK_EVERY, &mut result).await {
                    Ok(result) => return result.unwrap_or(Err(NotReplicated::Failed)),
                    Err(_elapsed) if host.has_lease() => {}
                    Err(_elapsed) => return Err(NotReplicated::NoMajority),
                }
            }
        })
    }
}

impl HostVolumes {
    /// Returns when nobody waits any more.
    async fn run_rounds(self: Arc<Self>, key: AppKey, app: Arc<AppVolumes>) {
        let mut waiters: Vec<Waiter> = Vec::new();
        let mut failing_since = None;
        loop {
            {
                let mut replication = app.replication.lock();
                waiters.append(&mut replication.waiters);
                waiters.retain(|waiter| !waiter.done.is_closed());
                if waiters.is_empty() {
                    replication.is_running = false;
                    return;
                }
            }
            let state = self.consensus.cluster_state();
            let is_abandoned = |held: &HeldCopy| {
                let home =
                    state.volumes.get(held.volume).and_then(|volume| self.home_of(held.volume, volume));
                home.is_none_or(|home| Some(home.copy) != held.copy)
            };
            for waiter in waiters.extract_if(.., |waiter| waiter.copies.iter().any(is_abandoned)) {
                let _has_given_up = waiter.done.send(Err(NotReplicated::Abandoned));
            }
            let mut wanted = BTreeMap::new();
            wanted.extend(waiters.iter().flat_map(|it| it.copies.iter()).map(|held| (held.volume, *held)));
            let result = match self.round(&key, &app, wanted.into_values().collect()).await {
                Ok(()) => Ok(()),
                Err(VolumeError::Busy(_)) => {
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
                Err(error) if error.may_retry() => {
                    tracing::debug!(app = %key.name, why = error.text(), "a volume was not replicated");
                    if failing_since.get_or_insert_with(Instant::now).elapsed() < FAILING_MAX {
                        sleep(CHECK_EVERY).await;
                        continue;
                    }
                    Err(NotReplicated::NoMajority)
                }
                Err(error) => {
                    tracing::warn!(app = %key.name, why = error.text(), "a volume cannot be replicated");
                    // Otherwise each request would read the files in vain, and add a line to the log.
                    sleep(CHECK_EVERY).await;
                    Err(NotReplicated::Failed)
                }
            };
            failing_since = None;
            for waiter in waiters.drain(..) {
                let _has_given_up = waiter.done.send(result);
            }
        }
    }

    /// Returns once a majority has what was written to these copies before the call.
    async fn round(
        &self,
        key: &AppKey,
        app: &AppVolumes,
        mut wanted: Vec<HeldCopy>,
    ) -> Result<(), VolumeError> {
        let has_log = |held: &mut HeldCopy| self.volume(held.volume).is_ok_and(|volume| volume.log.is_some());
        let logged: Vec<_> = wanted.extract_if(.., has_log).collect();
        try_join_all(logged.into_iter().map(|held| self.sync_log(app, held))).await?;
        if wanted.is_empty() || app.are_saved(&wanted).await? {
            return Ok(());
        }
        let mut saving = app.saving.lock().await;
        // A volume closes with a snapshot that has all writes. Only after a crash of this node can a holder be awake then.
        wanted.retain(|held| {
            let Ok(volume) = self.volume(held.volume) else { return true };
            let is_current = volume.home.map(|home| home.copy) == held.copy;
            let is_closed = !volume.is_open && app.starts_if_idle(held.volume).is_some();
            !is_current || !is_closed && volume.is_replicated()
        });
        if wanted.is_empty() {
            return Ok(());
        }
        let sources = self.open_copies(key, app).await?;
        let mut pending = Vec::new();
        for held in wanted {
            let source = sources.iter().find(|source| Some(source.copy.dir.copy) == held.copy);
            let source = source.ok_or(VolumeError::Busy("the volume is not open"))?;
            let stamps = saving.stamps.remove(&held.volume).unwrap_or_default();
            pending.push(self.begin(source.clone(), stamps).await?);
        }
        let at = self.consensus.now();
        let (captured, is_of_one_moment) = self.capture(app, pending).await?;

        let mut stored = Vec::new();
        for Captured { pending, listing } in captured {
            let PendingSnapshot { source, capture, base, base_content, .. } = pending;
            let id = source.copy.dir.volume;
            // Nothing was cloned, so this does not block.
            let (draft, stamps) = capture.finish()?;
            saving.stamps.insert(id, stamps);
            if is_of_one_moment {
                let upload =
                    if draft.has_data_of(&base) { None } else { self.upload(id, draft, Some(base)).await? };
                let content =
                    upload.as_ref().map_or(Content { added_bytes: 0, ..base_content }, |it| it.content);
                stored.push(Stored { copy: source.copy, content, upload, listing });
            }
        }
        if !is_of_one_moment {
            return Err(VolumeError::Busy("the files change while an instance starts or stops"));
        }
        self.commit_replicated(app, &stored, at).await?;

        let saved = &mut app.replication.lock().saved;
        saved.retain(|_, files| files.copy.strong_count() > 0);
        for Stored { copy, listing, .. } in &mut stored {
            match listing.take().map(Arc::new) {
                Some(listing) => {
                    saved.insert(copy.dir.volume, SavedFiles { copy: Arc::downgrade(copy), listing })
                }
                None => saved.remove(&copy.dir.volume),
            };
        }
        Ok(())
    }

    async fn sync_log(&self, app: &AppVolumes, held: HeldCopy) -> Result<(), VolumeError> {
        let volume = self.volume(held.volume)?;
        if let Some(copy) = held.copy.and_then(|epoch| self.hosted(epoch))
            && volume.is_open
        {
            return copy.flush().await;
        }
        // A volume closes with a snapshot that has all writes. Otherwise the keeper continues its epoch, or seals it.
        let is_current = held.copy.is_some_and(|epoch| volume.log_of(epoch).is_some());
        if is_current && !volume.is_open && app.starts_if_idle(held.volume).is_some() {
            return Ok(());
        }
        Err(VolumeError::Busy("its image is not served"))
    }

    /// Completes the captures, and returns whether they show one moment. A holder that starts or stops cannot be paused, and may
    /// take long. The captures then count if no file has changed during them.
    async fn capture(
        &self,
        app: &AppVolumes,
        pending: Vec<PendingSnapshot>,
    ) -> Result<(Vec<Captured>, bool), VolumeError> {
        let _alone = app.pausing.lock().await;
        let are_all_paused = app.can_pause_all();
        let completing = blocking(move || {
            let mut captured = Vec::new();
            for mut pending in pending {
                let listing = pending.capture.complete_listed()?;
                captured.push(Captured { pending, listing });
            }
            let is_unchanged = |Captured { pending, listing }: &Captured| {
                listing.as_ref().is_some_and(|listing| listing.is_current(&pending.source.copy.root()))
            };
            let is_of_one_moment = are_all_paused || captured.iter().all(is_unchanged);
            Ok((captured, is_of_one_moment))
        });
        match app.pause_running(self, completing).await?.0 {
            Err(error)
                if !are_all_paused
                    && matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof) =>
            {
                Err(VolumeError::Busy("a file has changed while it was read"))
            }
            completed => Ok(completed?),
        }
    }

    async fn commit_replicated(
        &self,
        app: &AppVolumes,
        stored: &[Stored],
        at: Timestamp,
    ) -> Result<(), VolumeError> {
        let mut copies = app.copies.lock().await;
        let mut commands = Vec::new();
        for Stored { copy, content, upload, .. } in stored {
            let id = copy.dir.volume;
            let volume = self.volume(id)?;
            let current = self.current_copy(&mut copies, id, &volume).await?;
            let current =
                current.filter(|it| it.mounted.copy.dir == copy.dir).ok_or(VolumeError::Missing(id))?;
            let revision = volume.revision;
            // If the marker is ahead, an earlier proposal with other content may still be applied.
            let is_latest = volume.history.latest().is_some_and(|it| it.content.manifest == content.manifest);
            if upload.is_some() || !is_latest || current.marker.revision > revision {
                self.mark(&copy.dir, Marker { revision: revision + 1, ..current.marker }).await?;
                let command = Command::Replicate { volume: id, revision, content: *content, at };
                commands.push(muster_core::Command::Volumes(command));
            }
        }
        if !commands.is_empty() {
            for result in self.consensus.propose_all(commands).await? {
                result?;
            }
        }
        Ok(())
    }
}

impl AppVolumes {
    /// Whether the files of these copies are certainly those of an earlier round. It reads none, and pauses nothing.
    async fn are_saved(&self, wanted: &[HeldCopy]) -> io::Result<bool> {
        let find =
            |held: &HeldCopy| Some((held.copy?, self.replication.lock().saved.get(&held.volume)?.clone()));
        let Some(saved) = wanted.iter().map(find).collect::<Option<Vec<_>>>() else { return Ok(false) };
        blocking(move || {
            Ok(saved.into_iter().all(|(id, SavedFiles { copy, listing })| {
                copy.upgrade().is_some_and(|copy| copy.dir.copy == id && listing.is_current(&copy.root()))
            }))
        })
        .await
    }
}
