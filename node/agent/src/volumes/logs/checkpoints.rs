//! Turns a log into a checkpoint on a majority, and a snapshot of files into a checkpoint.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use muster_block::{Checkpoint, CheckpointDraft, Position, StoredCheckpoint};
use muster_core::ids::VolumeId;
use muster_core::volumes::{Content, Log, LogStep};
use muster_volume::Store;

use super::LoggedCopy;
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
        let mut upload = if position == log.epoch.checkpoint {
            self.secure(log.base, self.packages.blobs.hold()).await?
        } else {
            let previous = Checkpoint::clone(&base.checkpoint);
            let range = log.epoch.checkpoint..position;
            let folded = self.fold(copy.volume, &log, previous, range).await;
            if folded.is_err() && !log.epoch.followers.is_empty() {
                let mut reader = self.member(copy.volume, copy.epoch).files.reader();
                if blocking(move || reader.end_after(log.epoch.checkpoint)).await? < position
                    && self.observe(copy).is_some_and(|now| now.epoch.checkpoint == log.epoch.checkpoint)
                {
                    // It then continues from the logs of its followers.
                    copy.image.fail("its log is damaged".to_owned()).await;
                }
            }
            let Folded { checkpoint, upload } = folded?;
            let step = LogStep::Checkpoint { position, content: upload.content };
            self.advance_log(copy.volume, copy.epoch, step).await?;
            copy.image.read_from(Arc::clone(&checkpoint));
            self.observe(copy);
            base.manifest = upload.content.manifest;
            base.checkpoint = checkpoint;
            base.added_bytes += upload.content.added_bytes;
            upload
        };
        if at.is_some() {
            upload.content.added_bytes = std::mem::take(&mut base.added_bytes);
        }
        Ok(upload)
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
        // Only a mount can count the files, and there may be some by now.
        let mut folded =
            self.store_checkpoint(Content { files: log.base.files.max(1), ..log.base }, write).await?;
        folded.upload.content.used_bytes = folded.checkpoint.data_bytes();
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
