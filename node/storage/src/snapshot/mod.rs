//! Snapshots of the state machine. At any time there is one complete snapshot at most, and it is never in memory as a
//! whole.
//!
//! A snapshot is stored as a *generation*: chunks, each with a CRC-32, and a manifest with a BLAKE3 hash over all of
//! them. The manifest is written last. The same batch removes the old manifest, so it replaces the old snapshot
//! atomically. The old chunks are removed once no [reader](SnapshotReader) uses them.
//!
//! Chunks without a manifest belong to a [`Draft`]: a snapshot that this node builds, or one that a peer sends. After
//! an interruption, the next open removes the chunks of a build. It keeps those of a transfer, together with a record
//! about the transfer, so that the peer need not send them again.

mod arrivals;
mod draft;
mod generations;
mod reader;

use std::fmt;
use std::io;
use std::sync::Arc;

use tokio::sync::oneshot;

pub use self::arrivals::Arrivals;
#[cfg(test)]
pub(crate) use self::draft::put_chunk;
pub use self::draft::{Draft, Pace};
use self::generations::Generations;
pub(crate) use self::generations::LiveGenerations;
pub use self::generations::Transfer;
#[cfg(test)]
pub(crate) use self::generations::{CHUNK_BYTES, MANIFEST_FORMAT, Manifest, PENDING_FORMAT, PendingTransfer};
pub use self::reader::{SnapshotReader, Stream};
use crate::backend::Backend;
use crate::background::{self, Work, spawn_low_priority};
use crate::error::StoreError;

/// The most bytes in the name of a transfer.
const TRANSFER_ID_MAX: usize = 1024;

/// A complete snapshot in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    pub meta: Vec<u8>,
    pub data: Vec<u8>,
}

/// A node's snapshots. Cheap to clone.
#[derive(Clone)]
pub struct SnapshotStore {
    generations: Arc<Generations>,
    arrivals: Arrivals,
}

impl SnapshotStore {
    pub(crate) fn new(backend: Arc<Backend>, in_use: LiveGenerations) -> Result<SnapshotStore, StoreError> {
        let generations = Arc::new(Generations::new(backend, in_use)?);
        Ok(SnapshotStore { generations, arrivals: Arrivals::default() })
    }

    /// To tell the store about snapshots that were received from peers.
    pub fn arrivals(&self) -> Arrivals {
        self.arrivals.clone()
    }

    /// Begins a snapshot that this node builds.
    pub fn begin(&self, pace: Pace) -> Draft {
        Draft::new(Arc::clone(&self.generations), pace, None)
    }

    /// Begins a snapshot that a peer sends, or continues it: the peer need not send again what the draft already has.
    /// An unfinished transfer of another snapshot is discarded.
    ///
    /// # Errors
    /// [`StoreError::TooLarge`] if the snapshot can never be stored. Also if the stored chunks cannot be read.
    pub async fn receive(&self, transfer: Transfer) -> Result<Draft, StoreError> {
        draft::check_size("a transfer's name", transfer.id.len(), TRANSFER_ID_MAX)?;
        draft::check_data_size(transfer.bytes)?;
        let generations = Arc::clone(&self.generations);
        match self.generations.take_pending() {
            Some(pending) if pending.transfer == transfer => {
                self.offload(move || Draft::resume(generations, pending)).await
            }
            other => {
                if let Some(pending) = other {
                    generations.remove_chunks(pending.generation)?;
                }
                Ok(Draft::new(generations, Pace::Full, Some(transfer)))
            }
        }
    }

    /// The current snapshot, if there is one. Its chunks stay until the reader is dropped.
    pub fn current(&self) -> Option<SnapshotReader> {
        SnapshotReader::of_current(&self.generations)
    }

    /// Replaces the snapshot by one that is in memory. Durable when it returns. If a crash interrupts it, or the future
    /// is dropped, the old snapshot stays.
    ///
    /// # Errors
    /// [`StoreError::TooLarge`], [`StoreError::Closed`].
    pub async fn save(&self, meta: &[u8], data: &[u8]) -> Result<(), StoreError> {
        let mut draft = self.begin(Pace::Full);
        draft.append(data).await?;
        draft.finish(meta).await
    }

    /// Reads the whole snapshot into memory, if there is one.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if it is not, byte for byte, what was saved.
    pub fn load(&self) -> Result<Option<Snapshot>, StoreError> {
        let Some(reader) = self.current() else { return Ok(None) };
        let data = reader.stream().read_all()?;
        Ok(Some(Snapshot { meta: reader.meta().to_vec(), data }))
    }

    /// Whether blocking work can run on threads of its own. A store in memory has none.
    pub fn has_threads(&self) -> bool {
        self.generations.backend.has_threads()
    }

    /// Runs blocking work outside of the runtime's threads. For a store in memory, runs it directly.
    ///
    /// # Panics
    /// When the work does.
    pub async fn offload<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        self.generations.backend.offload(work).await
    }

    /// Like [`offload`](Self::offload), on a thread with low priority.
    ///
    /// # Panics
    /// When the work does.
    pub async fn offload_low_priority<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        self.offload_to(spawn_low_priority, work).await
    }

    /// Runs some work on the thread that `begin` starts. If it starts none, the work gets a normal thread.
    pub(crate) async fn offload_to<T: Send + 'static>(
        &self,
        begin: impl FnOnce(Work<Option<T>>) -> io::Result<oneshot::Receiver<Option<T>>>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        if !self.has_threads() {
            return work();
        }
        match background::run(begin, work).await {
            Ok(result) => result,
            Err(work) => self.offload(work).await,
        }
    }
}

impl fmt::Debug for SnapshotStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotStore").field("dir", &self.generations.backend.dir).finish_non_exhaustive()
    }
}
