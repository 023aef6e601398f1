//! Turns a log into a checkpoint on a majority, and a snapshot of files into a checkpoint.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use muster_block::{Checkpoint, CheckpointDraft, Position, StoredCheckpoint};
use muster_core::ids::VolumeId;
use muster_core::volumes::{Content, Log, LogStep};
use muster_volume::Store;

use super::{Base, LoggedCopy};
use crate::packages::{PackageError, blob_of};
use crate::volumes::store::{Stored, unwrapped};
use crate::volumes::{HostVolumes, Upload, VolumeError, blocking};

/// A log of this length gets a checkpoint, whenever its next snapshot is due. A failover has about as much to read.
const LOG_BYTES: u64 = 64 << 20;

/// A checkpoint that is on a majority.
pub(super) struct Folded {
    pub(super) checkpoint: Arc<Checkpoint>,
    pub(super) upload: Upload,
}

pub(super) fn is_due(copy: &LoggedCopy, log: &Log) -> bool {
    // A proposal that had timed out may have been applied after all.
    let has_other_base = copy.folding.try_lock().is_ok_and(|base| base.manifest != log.base.manifest);
    has_other_base || copy.image.end().saturating_sub(log.epoch.checkpoint) >= LOG_BYTES
}

impl HostVolumes {
    /// Commits a checkpoint. With a position, it is there and is meant to become a snapshot. Otherwise it is at the end of the log.
    pub(in crate::volumes) async fn checkpoint(
        &self,
        copy: &LoggedCopy,
        at: Option<Position>,
    ) -> Result<Upload, VolumeError> {
        let mut base = copy.folding.lock().await;
        let log = self.observe(copy).ok_or(VolumeError::Busy("its epoch has ended"))?;
        if base.manifest != log.base.manifest {
            base.checkpoint = Arc::new(self.read_checkpoint(log.base).await?);
            base.manifest = log.base.manifest;
            copy.image.read_from(Arc::clone(&base.checkpoint));
        }
        let position = at.unwrap_or_else(|| copy.image.end());
        if position < log.epoch.checkpoint {
            return Err(VolumeError::Busy("a later checkpoint has been made"));
        }
        let stored = self.advance(copy, &mut base, &log, position).await;
        if stored.is_err() {
            self.repair(copy, &base, &log, position).await?;
        }
        let mut upload = stored?;
        if at.is_some() {
            upload.content.added_bytes = std::mem::take(&mut base.added_bytes);
        }
        Ok(upload)
    }

    async fn advance(
        &self,
        copy: &LoggedCopy,
        base: &mut Base,
        log: &Log,
        position: Position,
    ) -> Result<Upload, VolumeError> {
        if position == log.epoch.checkpoint {
            return self.secure(log.base, self.packages.blobs.hold()).await;
        }
        let previous = Checkpoint::clone(&base.checkpoint);
        let Folded { checkpoint, upload } =
            self.fold(copy.volume, log, previous, log.epoch.checkpoint..position).await?;
        let step = LogStep::Checkpoint { position, content: upload.content };
        self.advance_log(copy.volume, copy.epoch, step).await?;
        copy.image.read_from(Arc::clone(&checkpoint));
        self.observe(copy);
        let added_bytes = base.added_bytes + upload.content.added_bytes;
        *base = Base { manifest: upload.content.manifest, checkpoint, added_bytes };
        Ok(upload)
    }

    /// After a checkpoint has failed, looks for damage that would make the next one fail too.
    async fn repair(
        &self,
        copy: &LoggedCopy,
        base: &Base,
        log: &Log,
        position: Position,
    ) -> Result<(), VolumeError> {
        let start = log.epoch.checkpoint;
        let mut reader = self.member(copy.volume, copy.epoch).files.reader();
        if !log.epoch.followers.is_empty()
            && blocking(move || reader.end_after(start)).await? < position
            && self.observe(copy).is_some_and(|now| now.epoch.checkpoint == start)
        {
            // It then continues from the logs of its followers.
            copy.image.fail("its log is damaged".to_owned()).await;
        }
        let mut lost = self.lost_pieces(log.base).await?;
        if lost.contains(&log.base.manifest) {
            lost.extend(self.lost_among(base.checkpoint.packs().iter().map(blob_of).collect()).await?);
        }
        if let Some(&digest) = lost.first() {
            tracing::warn!(volume = %copy.volume, pieces = lost.len(), "a checkpoint has lost pieces, and is stored anew");
            copy.image.rewrite(base.checkpoint.blocks_in(&lost)).await;
            // The next attempt may succeed, so this is reported only if it lasts.
            let last_problem = "no working node has an intact copy".to_owned();
            return Err(PackageError::NotFetched { digest, last_problem }.into());
        }
        Ok(())
    }

    /// Applies a part of this node's log to the epoch's checkpoint.
    pub(super) async fn fold(
        &self,
        volume: VolumeId,
        log: &Log,
        previous: Checkpoint,
        range: Range<Position>,
    ) -> Result<Folded, VolumeError> {
        let mut reader = self.member(volume, log.epoch.id).files.reader();
        let has_time = !log.epoch.is_sealed;
        let write = move |store: &mut dyn Store| {
            let mut draft = CheckpointDraft::new(previous, store);
            draft.apply(&mut reader, range)?;
            if has_time {
                draft.compact()?;
            }
            draft.finish(volume)
        };
        // Only a mount can count the files and their zeros. There may be some files by now.
        let counted = self.volume(volume)?.history.latest().map_or(log.base, |latest| latest.content);
        let mut folded =
            self.store_checkpoint(Content { files: counted.files.max(1), ..log.base }, write).await?;
        folded.upload.content.used_bytes = folded.checkpoint.data_bytes().max(counted.used_bytes);
        Ok(folded)
    }

    /// `like`: what is known about its files.
    pub(super) async fn store_checkpoint(
        &self,
        like: Content,
        write: impl FnOnce(&mut dyn Store) -> io::Result<StoredCheckpoint> + Send + 'static,
    ) -> Result<Folded, VolumeError> {
        let mut store = self.store();
        let (stored, hold) =
            blocking(move || Ok((write(&mut store)?, store.hold))).await.map_err(unwrapped)?;
        let StoredCheckpoint { checkpoint, manifest, added_bytes } = stored;
        let content =
            Content { manifest: manifest.digest, manifest_bytes: manifest.bytes, added_bytes, ..like };
        Ok(Folded { checkpoint: Arc::new(checkpoint), upload: self.secure(content, hold).await? })
    }

    pub(super) async fn read_checkpoint(&self, content: Content) -> Result<Checkpoint, VolumeError> {
        match self.read_stored(content).await? {
            Stored::Blocks(checkpoint) => Ok(checkpoint),
            Stored::Files(_) => Err(io::Error::other("a log begins at no checkpoint").into()),
        }
    }
}
