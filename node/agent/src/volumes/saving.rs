//! Takes snapshots of an app's open volumes, all at the same moment, and closes those that nothing can write to.
//!
//! Each volume is read while the app runs, read again while the app is paused, uploaded to a majority, and then committed. One with a
//! log is only synced instead of read, and needs no pause if it is the app's only one.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use muster_block::{Position, Usage};
use muster_core::ids::VolumeId;
use muster_core::units::Timestamp;
use muster_core::volumes::{Command, Content, SIZE_MB_MAX, Volume};
use muster_volume::{Capture, CopyDir, LocalCopy, Marker, Snapshot, Stamps};
use tracing::{Instrument, Span};

use super::logs::LoggedCopy;
use super::{AppVolumes, HostVolumes, MountedCopy, SaveState, Upload, VolumeError, blocking};

/// A volume and the copy of it that is to be saved.
#[derive(Clone)]
pub(super) struct SnapshotSource {
    /// The volume as it was before the snapshot began.
    pub(super) volume: Arc<Volume>,
    pub(super) copy: Arc<LocalCopy>,
}

/// An open volume with a log.
pub(super) struct LogSource {
    /// The volume as it was before the snapshot began.
    pub(super) volume: Arc<Volume>,
    pub(super) copy: Arc<LoggedCopy>,
}

/// The place of a snapshot in a log.
struct Cut<'a> {
    source: &'a LogSource,
    position: Position,
    usage: Usage,
    idle_starts: Option<u64>,
}

/// A snapshot whose files are being read.
pub(super) struct PendingSnapshot {
    pub(super) source: SnapshotSource,
    pub(super) capture: Capture,
    /// The volume's latest snapshot, with which the files are compared, without what is lost of it.
    pub(super) base: Arc<Snapshot>,
    pub(super) base_content: Content,
    /// What [`AppVolumes::starts_if_idle`] returned during the pause.
    idle_starts: Option<u64>,
}

/// A snapshot that is on a majority, but not committed yet.
struct UploadedSnapshot {
    source: SnapshotSource,
    content: Content,
    idle_starts: Option<u64>,
    /// Keeps the new pieces on this node until the commit. `None` if no file has changed.
    _upload: Option<Upload>,
}

/// The command that commits one snapshot.
struct Proposal {
    command: Command,
    /// If the command closes a volume without a log, the marker that its copy gets after the commit.
    clean_marker: Option<(CopyDir, Marker)>,
}

impl SnapshotSource {
    /// The span for a step of this volume's snapshot. The steps of an app's volumes alternate, so each enters its own.
    fn span(&self) -> Span {
        let dir = &self.copy.dir;
        let Volume { app, revision, .. } = &*self.volume;
        tracing::info_span!("snapshot", volume = %dir.volume, %app, copy = %dir.copy, revision)
    }
}

impl LogSource {
    fn span(&self) -> Span {
        let Volume { app, revision, .. } = &*self.volume;
        tracing::info_span!("snapshot", volume = %self.copy.volume, %app, copy = %self.copy.epoch, revision)
    }

    /// Applies what the limit of its owner leaves now. Returns whether it has taken so much of that since its latest snapshot
    /// that the owner's other volumes must learn of it.
    pub(super) async fn follow_limit(&self, host: &HostVolumes) -> Result<bool, VolumeError> {
        let (room, allowed_mb) =
            host.consensus.with_state(|state| (state.room_for(&self.volume), state.allowed_mb(&self.volume)));
        let Some(left_bytes) = room else { return Ok(false) };
        let usage = self.copy.limit(allowed_mb).await?;
        Ok(usage.used_bytes.saturating_sub(self.volume.used_bytes()) > (left_bytes / 8).max(1 << 20))
    }

    async fn cut(&self, host: &HostVolumes, app: &AppVolumes) -> Result<Cut<'_>, VolumeError> {
        let idle_starts = app.starts_if_idle(self.copy.volume);
        let allowed_mb = host.consensus.with_state(|state| state.allowed_mb(&self.volume));
        if self.copy.unsaved_bytes(&self.volume) > 0 {
            self.copy.shed_copies().await?;
        }
        let mut usage = self.copy.settle(allowed_mb, idle_starts.is_some()).await?;
        if let Some(size_mb) = self.volume.outgrown_size_mb(usage.used_bytes) {
            usage = self.copy.settle(size_mb, false).await?;
        }
        Ok(Cut { source: self, position: self.copy.image.end(), usage, idle_starts })
    }
}

impl Cut<'_> {
    async fn store(&self, host: &HostVolumes, paused_for: Duration) -> Result<Upload, VolumeError> {
        let upload = host.checkpoint(&self.source.copy, Some(self.position)).await?;
        if upload.content.added_bytes > 0 {
            log_taken(upload.content, paused_for);
        }
        Ok(upload)
    }
}

fn log_taken(content: Content, paused_for: Duration) {
    let paused_us = paused_for.as_micros();
    tracing::info!(added_bytes = content.added_bytes, paused_us, "a snapshot was taken");
}

impl HostVolumes {
    pub(super) async fn save(
        &self,
        app: &AppVolumes,
        saving: &mut SaveState,
        sources: &[SnapshotSource],
        logs: &[LogSource],
    ) -> Result<(), VolumeError> {
        let needs_pause = !sources.is_empty() || logs.len() > 1;
        if needs_pause {
            // The sync during the pause then has little to do.
            try_join_all(logs.iter().map(|source| source.copy.flush())).await?;
        }
        let mut pending = Vec::new();
        for source in sources {
            let stamps = saving.stamps.remove(&source.copy.dir.volume).unwrap_or_default();
            pending.push(self.begin(source.clone(), stamps).instrument(source.span()).await?);
        }

        let completing = async {
            for snapshot in &mut pending {
                snapshot.idle_starts = app.starts_if_idle(snapshot.source.copy.dir.volume);
            }
            let at = self.consensus.now();
            let cuts = try_join_all(logs.iter().map(|source| source.cut(self, app))).await?;
            let reading = blocking(move || {
                for PendingSnapshot { source, capture, .. } in &mut pending {
                    source.span().in_scope(|| capture.complete())?;
                }
                Ok(pending)
            });
            Ok::<_, VolumeError>((reading.await?, cuts, at))
        };
        let (completed, paused_for) = if needs_pause {
            app.while_paused(self, completing).await?
        } else {
            (completing.await, Duration::ZERO)
        };
        let (pending, cuts, at) = completed?;
        let checkpoints = cuts.iter().map(|cut| cut.store(self, paused_for).instrument(cut.source.span()));
        let checkpoints: Result<Vec<_>, _> = join_all(checkpoints).await.into_iter().collect();
        let checkpoints: Vec<_> = cuts.into_iter().zip(checkpoints?).collect();

        let mut uploaded = Vec::new();
        for snapshot in pending {
            let span = snapshot.source.span();
            uploaded.push(self.finish(snapshot, saving, paused_for).instrument(span).await?);
        }
        self.commit_all(app, &uploaded, &checkpoints, at).await
    }

    /// Stores an abandoned copy as a snapshot, if it differs from the latest one. No instance may have the copy open.
    pub(super) async fn set_aside(&self, dir: CopyDir, volume: Arc<Volume>) -> Result<(), VolumeError> {
        let id = dir.volume;
        let source = SnapshotSource { volume, copy: Arc::new(blocking(move || dir.open()).await?) };
        let storing = async {
            let PendingSnapshot { mut capture, base, .. } =
                self.begin(source.clone(), Stamps::default()).await?;
            let (draft, _) = blocking(move || capture.complete().and_then(|()| capture.finish())).await?;
            if let Some(upload) = self.upload(id, draft, Some(base)).await? {
                self.commit(Command::SetAside { volume: id, content: upload.content }).await?;
                tracing::warn!(volume = %id, "a copy of a volume had unsaved writes, and was set aside as a snapshot");
            }
            Ok(())
        };
        storing.instrument(source.span()).await
    }

    /// Reads the files that have changed since the latest snapshot. The app may still write to them.
    pub(super) async fn begin(
        &self,
        source: SnapshotSource,
        stamps: Stamps,
    ) -> Result<PendingSnapshot, VolumeError> {
        let latest = source.volume.history.latest();
        let base_content = latest.ok_or_else(|| io::Error::other("the volume has no snapshot"))?.content;
        let base = Arc::new(self.base(base_content).await?);
        let disk = self.disk.clone();
        let begun = blocking(move || {
            let SnapshotSource { volume, copy } = &source;
            // An image limits its files itself. A directory may be larger than the volume, if it could not be resized.
            let copy_mb = match copy.device() {
                Some(_) => SIZE_MB_MAX,
                None => copy.dir.marker().map_or(0, |marker| marker.size_mb),
            };
            let size_bytes = u64::from(volume.size_mb.max(copy_mb)) << 20;
            let scratch = &copy.dir.path;
            let begin = if volume.is_replicated() { Capture::begin_frequent } else { Capture::begin };
            let capture = begin(&copy.root(), size_bytes, Arc::clone(&base), stamps, scratch, &disk)?;
            Ok(PendingSnapshot { source, capture, base, base_content, idle_starts: None })
        });
        Ok(begun.await?)
    }

    /// Reads the part of a snapshot on which the next one may build.
    pub(super) async fn base(&self, content: Content) -> Result<Snapshot, VolumeError> {
        let lost = self.lost_pieces(content).await?;
        if lost.is_empty() {
            return self.read(content).await;
        }
        tracing::warn!(pieces = lost.len(), "a volume's latest snapshot has lost pieces, and is stored anew");
        // If the manifest or the tree is lost, no block can be found.
        Ok(self.read(content).await.unwrap_or_default().without(&lost))
    }

    /// Finishes a capture after the pause, and uploads what has changed.
    async fn finish(
        &self,
        snapshot: PendingSnapshot,
        saving: &mut SaveState,
        paused_for: Duration,
    ) -> Result<UploadedSnapshot, VolumeError> {
        let PendingSnapshot { source, capture, base, base_content, idle_starts } = snapshot;
        let id = source.copy.dir.volume;
        let copy = Arc::clone(&source.copy);
        let (draft, stamps) = blocking(move || {
            // An idle copy will be closed. A closed copy is reused without a check of its files, even after a power cut.
            if idle_starts.is_some() {
                copy.sync()?;
            }
            capture.finish()
        })
        .await?;
        saving.stamps.insert(id, stamps);
        let upload = self.upload(id, draft, Some(base)).await?;
        let mut content = Content { added_bytes: 0, ..base_content };
        if let Some(upload) = &upload {
            content = upload.content;
            log_taken(content, paused_for);
        } else if idle_starts.is_some() && !self.lost_pieces(base_content).await?.is_empty() {
            // The volume would close on that snapshot. The next attempt stores the lost pieces anew.
            return Err(VolumeError::Busy("a piece of the latest snapshot has just been lost"));
        }
        Ok(UploadedSnapshot { source, content, idle_starts, _upload: upload })
    }

    /// Commits snapshots that show the files as they were at the time `at`.
    async fn commit_all(
        &self,
        app: &AppVolumes,
        snapshots: &[UploadedSnapshot],
        checkpoints: &[(Cut<'_>, Upload)],
        at: Timestamp,
    ) -> Result<(), VolumeError> {
        let mut copies = app.copies.lock().await;
        let mut proposals: Vec<Proposal> = Vec::new();
        for snapshot in snapshots {
            let preparing = self.prepare_commit(app, &mut copies, snapshot, at);
            proposals.extend(preparing.instrument(snapshot.source.span()).await?);
        }
        for (cut, upload) in checkpoints {
            proposals.extend(self.prepare_checkpoint(app, cut, upload.content, at)?);
        }
        let commands = proposals.iter().map(|it| muster_core::Command::Volumes(it.command.clone())).collect();
        let results = self.consensus.propose_all(commands).await?;
        for (proposal, result) in proposals.into_iter().zip(results) {
            result?;
            if let Some((dir, marker)) = proposal.clean_marker {
                self.mark(&dir, marker).await?;
            }
        }
        Ok(())
    }

    /// Returns `None` if the epoch has ended.
    fn prepare_checkpoint(
        &self,
        app: &AppVolumes,
        cut: &Cut<'_>,
        content: Content,
        at: Timestamp,
    ) -> Result<Option<Proposal>, VolumeError> {
        let LoggedCopy { volume: id, epoch, .. } = *cut.source.copy;
        let volume = self.volume(id)?;
        if volume.log_of(epoch).is_none() || volume.is_sealed() {
            return Ok(None);
        }
        let closes = cut.idle_starts.is_some() && cut.idle_starts == app.starts_if_idle(id);
        if closes {
            app.closing.lock().insert(id);
        }
        let content = Content { files: cut.usage.files, used_bytes: cut.usage.used_bytes, ..content };
        let requests = cut.source.volume.requests;
        let command = Command::Save { volume: id, revision: volume.revision, content, at, requests, closes };
        Ok(Some(Proposal { command, clean_marker: None }))
    }

    /// Writes the next revision to the copy's marker. Returns `None` if the copy is no longer the volume's current one.
    async fn prepare_commit(
        &self,
        app: &AppVolumes,
        copies: &mut BTreeMap<VolumeId, MountedCopy>,
        snapshot: &UploadedSnapshot,
        at: Timestamp,
    ) -> Result<Option<Proposal>, VolumeError> {
        let UploadedSnapshot { ref source, content, idle_starts, .. } = *snapshot;
        let dir = source.copy.dir.clone();
        let id = dir.volume;
        let volume = self.volume(id)?;
        let current = self.current_copy(copies, id, &volume).await?;
        let Some(current) = current.filter(|it| it.mounted.copy.dir == dir) else { return Ok(None) };
        let revision = volume.revision;
        // The snapshot has all writes only if no instance has run since the pause.
        let closes = idle_starts.is_some() && idle_starts == app.starts_if_idle(id);
        let marker = Marker { revision: revision + 1, ..current.marker };
        self.mark(&dir, marker).await?;
        if closes {
            copies.entry(id).and_modify(|mounted| mounted.may_be_closed = true);
        }
        let requests = source.volume.requests;
        let command = Command::Save { volume: id, revision, content, at, requests, closes };
        let clean_marker = closes.then_some((dir, Marker { is_dirty: false, ..marker }));
        Ok(Some(Proposal { command, clean_marker }))
    }
}
