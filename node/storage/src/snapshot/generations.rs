//! The snapshots in the database, each a generation of chunks, and which of them are in use.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::backend::Backend;
use crate::database::Database;
use crate::durability::Writer;
use crate::error::StoreError;
use crate::keys::{Key, RecordKind};
use crate::records::{self, PART_MAX};

/// Format of a manifest.
pub(crate) const MANIFEST_FORMAT: u8 = 1;

/// Format of the record about an unfinished transfer.
pub(crate) const PENDING_FORMAT: u8 = 1;

pub(super) const CRC_BYTES: usize = 4;

/// Bytes of data in one chunk. All chunks but the last are full.
pub(crate) const CHUNK_BYTES: usize = PART_MAX - CRC_BYTES;

/// A snapshot that a peer sends: its name, and the size and hash to check it with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    pub id: String,
    pub bytes: u64,
    /// BLAKE3 over all bytes.
    pub hash: [u8; 32],
}

/// Describes a complete snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) meta: Vec<u8>,
    pub(crate) bytes: u64,
    pub(crate) chunks: u32,
    pub(crate) hash: [u8; 32],
}

/// An unfinished transfer, some of whose chunks are stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PendingTransfer {
    pub(crate) generation: u64,
    pub(crate) transfer: Transfer,
}

/// Shared by the readers and writers of a store's snapshots.
pub(super) struct Generations {
    pub(super) backend: Arc<Backend>,
    /// The last generation that was begun. Abandoned generations keep their numbers.
    begun: AtomicU64,
    in_use: Mutex<LiveGenerations>,
    /// Locked while a manifest is written, so that `in_use` and the database change in the same order.
    pub(super) finishing: tokio::sync::Mutex<()>,
}

#[derive(Default)]
pub(crate) struct LiveGenerations {
    current: Option<(u64, Arc<Manifest>)>,
    /// The number of readers of each generation.
    readers: BTreeMap<u64, usize>,
    /// An unfinished transfer that no draft continues at the moment.
    pending: Option<PendingTransfer>,
}

impl LiveGenerations {
    pub(crate) fn load(db: &Database, dir: &Path) -> Result<LiveGenerations, StoreError> {
        let current = match records::last_id(db, dir, RecordKind::SnapshotManifest)? {
            Some(generation) => Some((generation, Arc::new(read_manifest(db, dir, generation)?))),
            None => None,
        };
        let pending = records::get(db, dir, RecordKind::SnapshotPending, 0)?;
        let pending: Option<PendingTransfer> = pending
            .map(|record| records::decode(dir, "the unfinished snapshot transfer", PENDING_FORMAT, &record))
            .transpose()?;
        Ok(LiveGenerations { current, readers: BTreeMap::new(), pending })
    }

    /// The complete generation and the unfinished one, in order.
    fn generations(&self) -> Vec<u64> {
        let current = self.current.as_ref().map(|(generation, _)| *generation);
        let pending = self.pending.as_ref().map(|pending| pending.generation);
        let mut generations: Vec<u64> = current.into_iter().chain(pending).collect();
        generations.sort_unstable();
        generations
    }
}

impl Generations {
    /// Also removes the chunks of all generations that are neither complete nor part of an unfinished transfer.
    pub(super) fn new(backend: Arc<Backend>, in_use: LiveGenerations) -> Result<Generations, StoreError> {
        let kept = in_use.generations();
        let last = records::last_id(&backend.db, &backend.dir, RecordKind::SnapshotChunk)?;
        let begun = kept.iter().copied().chain(last).max().unwrap_or(0);
        let mut from = Key::first(RecordKind::SnapshotChunk, 0);
        for generation in kept {
            let end = Key::first(RecordKind::SnapshotChunk, generation);
            backend.writer.remove_in_background(from, end)?;
            from = Key::first(RecordKind::SnapshotChunk, generation + 1);
        }
        backend.writer.remove_in_background(from, Key::end(RecordKind::SnapshotChunk))?;
        Ok(Generations {
            backend,
            begun: AtomicU64::new(begun),
            in_use: Mutex::new(in_use),
            finishing: tokio::sync::Mutex::default(),
        })
    }

    pub(super) fn next(&self) -> u64 {
        self.begun.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// The current generation, to be read until it is [released](Self::release).
    pub(super) fn acquire(&self) -> Option<(u64, Arc<Manifest>)> {
        let mut in_use = self.in_use.lock();
        let (generation, manifest) = in_use.current.clone()?;
        *in_use.readers.entry(generation).or_default() += 1;
        Some((generation, manifest))
    }

    /// Ends one reader's use of a generation. Removes the generation's chunks if they are not needed any more.
    pub(super) fn release(&self, generation: u64) {
        let mut in_use = self.in_use.lock();
        let left = in_use.readers.get_mut(&generation).map_or(0, |count| {
            *count -= 1;
            *count
        });
        if left > 0 {
            return;
        }
        in_use.readers.remove(&generation);
        if in_use.current.as_ref().is_none_or(|(current, _)| *current != generation) {
            self.remove_chunks_or_leave(generation);
        }
    }

    /// Makes a generation the current one.
    pub(super) fn replace(&self, generation: u64, manifest: Manifest) -> Result<(), StoreError> {
        let mut in_use = self.in_use.lock();
        let old = in_use.current.replace((generation, Arc::new(manifest)));
        match old {
            Some((old, _)) if !in_use.readers.contains_key(&old) => self.remove_chunks(old),
            _ => Ok(()),
        }
    }

    /// The unfinished transfer, if no draft continues it yet.
    pub(super) fn take_pending(&self) -> Option<PendingTransfer> {
        self.in_use.lock().pending.take()
    }

    /// Keeps the chunks of an interrupted transfer, so that it can be continued. Replaces an older one.
    pub(super) fn set_pending(&self, pending: PendingTransfer) {
        let replaced = self.in_use.lock().pending.replace(pending);
        if let Some(replaced) = replaced {
            self.remove_chunks_or_leave(replaced.generation);
        }
    }

    pub(super) fn remove_chunks(&self, generation: u64) -> Result<(), StoreError> {
        let chunks = |generation| Key::first(RecordKind::SnapshotChunk, generation);
        self.backend.writer.remove_in_background(chunks(generation), chunks(generation + 1))
    }

    /// Like [`remove_chunks`](Self::remove_chunks). A closed store leaves the chunks, and its next open removes them.
    pub(super) fn remove_chunks_or_leave(&self, generation: u64) {
        let _closed = self.remove_chunks(generation);
    }

    pub(super) fn writer(&self) -> &Writer {
        &self.backend.writer
    }
}

fn read_manifest(db: &Database, dir: &Path, generation: u64) -> Result<Manifest, StoreError> {
    let record = records::get(db, dir, RecordKind::SnapshotManifest, generation)?.ok_or_else(|| {
        StoreError::Corrupt { dir: dir.to_owned(), what: "the snapshot's manifest is missing".into() }
    })?;
    records::decode(dir, "the snapshot's manifest", MANIFEST_FORMAT, &record)
}
