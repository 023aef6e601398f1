//! Reading a snapshot. Each chunk is checked against its checksum, and the whole against its hash.

use std::fmt;
use std::io::{self, Read};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use super::generations::{CHUNK_BYTES, CRC_BYTES, Generations, Manifest, Transfer};
use crate::backend::Backend;
use crate::database::Pairs;
use crate::error::StoreError;
use crate::keys::{Key, RecordKind};

/// The size of a snapshot, and the hash over all its data.
#[derive(Clone, Debug)]
pub(super) struct Digest {
    pub(super) bytes: u64,
    pub(super) chunks: u32,
    pub(super) hash: [u8; 32],
}

/// Reads one snapshot, whose chunks stay until this is dropped, even if a newer snapshot replaces it.
pub struct SnapshotReader {
    generations: Arc<Generations>,
    generation: u64,
    manifest: Arc<Manifest>,
}

impl SnapshotReader {
    pub(super) fn of_current(generations: &Arc<Generations>) -> Option<SnapshotReader> {
        let (generation, manifest) = generations.acquire()?;
        Some(SnapshotReader { generations: Arc::clone(generations), generation, manifest })
    }

    pub fn meta(&self) -> &[u8] {
        &self.manifest.meta
    }

    /// The size of the data.
    pub fn bytes(&self) -> u64 {
        self.manifest.bytes
    }

    /// Describes this snapshot for a peer, before it is sent.
    pub fn transfer(&self, id: &str) -> Transfer {
        Transfer { id: id.to_owned(), bytes: self.manifest.bytes, hash: self.manifest.hash }
    }

    /// Reads `limit` bytes from `offset` on, or fewer at the end.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if a chunk is not what was saved.
    pub fn read_at(&self, offset: u64, limit: usize) -> Result<Vec<u8>, StoreError> {
        let left = self.manifest.bytes.saturating_sub(offset);
        let wanted = usize::try_from(left).unwrap_or(usize::MAX).min(limit);
        let mut data = Vec::with_capacity(wanted);
        let chunk = CHUNK_BYTES as u64;
        let first = u32::try_from(offset / chunk).unwrap_or(u32::MAX);
        let mut skip = usize::try_from(offset % chunk).expect("less than a chunk");
        let mut chunks = Chunks::new(&self.generations.backend, self.generation, first);
        while data.len() < wanted {
            let bytes = chunks.next_chunk()?;
            let rest = bytes.get(skip..).filter(|rest| !rest.is_empty());
            let rest = rest.ok_or_else(|| chunks.corrupt("is truncated"))?;
            data.extend_from_slice(&rest[..rest.len().min(wanted - data.len())]);
            skip = 0;
        }
        Ok(data)
    }

    /// Like [`read_at`](Self::read_at), outside of the runtime's threads.
    ///
    /// # Errors
    /// Those of [`read_at`](Self::read_at).
    pub async fn read(self: &Arc<Self>, offset: u64, limit: usize) -> Result<Vec<u8>, StoreError> {
        let reader = Arc::clone(self);
        self.generations.backend.offload(move || reader.read_at(offset, limit)).await
    }

    /// Reads the snapshot from its beginning.
    pub fn stream(&self) -> Stream {
        let Manifest { bytes, chunks, hash, .. } = *self.manifest;
        Stream::new(&self.generations.backend, self.generation, Digest { bytes, chunks, hash })
    }
}

impl Drop for SnapshotReader {
    fn drop(&mut self) {
        self.generations.release(self.generation);
    }
}

impl fmt::Debug for SnapshotReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotReader").field("generation", &self.generation).finish_non_exhaustive()
    }
}

/// The progress of a transfer whose chunks are read while they arrive.
pub(super) struct TransferProgress {
    /// The number of chunks that can be read.
    pub(super) ready: u32,
    /// Receives this number whenever it has grown.
    pub(super) grown: mpsc::Receiver<u32>,
    /// How long to wait for the next chunk.
    pub(super) timeout: Duration,
}

impl TransferProgress {
    /// Whether the draft was dropped. Its chunks may be gone then. Skips pending numbers, so the stream must end afterwards.
    fn is_abandoned(&self) -> bool {
        loop {
            if let Err(error) = self.grown.try_recv() {
                return error == mpsc::TryRecvError::Disconnected;
            }
        }
    }
}

/// Iterates over the chunks of one generation.
pub(super) struct Chunks {
    pairs: Pairs,
    backend: Arc<Backend>,
    generation: u64,
    /// The number of the next chunk.
    number: u32,
}

impl Chunks {
    pub(super) fn new(backend: &Arc<Backend>, generation: u64, first: u32) -> Chunks {
        let from = Key::new(RecordKind::SnapshotChunk, generation, first);
        let to = Key::first(RecordKind::SnapshotChunk, generation + 1);
        Chunks { pairs: backend.db.range(from, to), backend: Arc::clone(backend), generation, number: first }
    }

    /// # Errors
    /// [`StoreError::Corrupt`] if the chunk is missing, truncated or damaged.
    pub(super) fn next_chunk(&mut self) -> Result<Vec<u8>, StoreError> {
        let pair = self.pairs.next().transpose();
        let pair =
            pair.map_err(|source| StoreError::read(&self.backend.dir, "a snapshot's chunk", source))?;
        let expected = Key::new(RecordKind::SnapshotChunk, self.generation, self.number);
        let value = pair.filter(|(key, _)| Key::parse(key) == Some(expected)).map(|(_, value)| value);
        let value = value.ok_or_else(|| self.corrupt("is missing"))?;
        let (bytes, crc) =
            value.split_last_chunk::<CRC_BYTES>().ok_or_else(|| self.corrupt("is truncated"))?;
        if crc32fast::hash(bytes) != u32::from_le_bytes(*crc) {
            return Err(self.corrupt("has a wrong checksum"));
        }
        self.number += 1;
        Ok(bytes.to_vec())
    }

    fn corrupt(&self, how: &str) -> StoreError {
        let what = format!("chunk {} of the snapshot {how}", self.number);
        StoreError::Corrupt { dir: self.backend.dir.clone(), what }
    }
}

/// Reads a snapshot from its beginning. Fails at the end if the data differs from what was saved. Errors of the store
/// are returned as [`io::Error`]; [`Stream::failure`] has the original.
pub struct Stream {
    chunks: Chunks,
    /// Set while the snapshot is still being received.
    growing: Option<TransferProgress>,
    digest: Digest,
    hash: blake3::Hasher,
    bytes: u64,
    chunk: Vec<u8>,
    /// How many bytes of the chunk were returned.
    at: usize,
    ended: bool,
    failure: Option<StoreError>,
}

impl Stream {
    pub(super) fn new(backend: &Arc<Backend>, generation: u64, digest: Digest) -> Stream {
        Stream {
            chunks: Chunks::new(backend, generation, 0),
            growing: None,
            digest,
            hash: blake3::Hasher::new(),
            bytes: 0,
            chunk: Vec::new(),
            at: 0,
            ended: false,
            failure: None,
        }
    }

    /// Reads a snapshot while it is being received.
    pub(super) fn following(
        backend: &Arc<Backend>,
        generation: u64,
        digest: Digest,
        growing: TransferProgress,
    ) -> Stream {
        Stream { growing: Some(growing), ..Stream::new(backend, generation, digest) }
    }

    /// The error that ended the reading. Returned once.
    pub fn failure(&mut self) -> Option<StoreError> {
        self.failure.take()
    }

    pub(super) fn read_all(mut self) -> Result<Vec<u8>, StoreError> {
        let mut data = Vec::new();
        while self.advance()? {
            data.extend_from_slice(&self.chunk);
        }
        Ok(data)
    }

    /// Reads the next chunk. Returns false at the end, after the hash was checked.
    fn advance(&mut self) -> Result<bool, StoreError> {
        self.at = 0;
        if self.chunks.number < self.digest.chunks {
            self.wait_for_chunk()?;
            self.chunk = self.chunks.next_chunk().map_err(|error| match (&error, &self.growing) {
                (StoreError::Corrupt { .. }, Some(growing)) if growing.is_abandoned() => {
                    StoreError::Abandoned
                }
                _ => error,
            })?;
            self.hash.update(&self.chunk);
            self.bytes += self.chunk.len() as u64;
            return Ok(true);
        }
        self.chunk.clear();
        let complete = self.bytes == self.digest.bytes
            && self.hash.finalize() == blake3::Hash::from_bytes(self.digest.hash);
        if !complete && !self.ended {
            let what = "the snapshot has a wrong size or hash".to_owned();
            return Err(StoreError::Corrupt { dir: self.chunks.backend.dir.clone(), what });
        }
        self.ended = true;
        Ok(false)
    }

    /// Waits until the next chunk can be read.
    fn wait_for_chunk(&mut self) -> Result<(), StoreError> {
        let Some(growing) = &mut self.growing else { return Ok(()) };
        let number = self.chunks.number;
        while growing.ready <= number {
            growing.ready = growing.grown.recv_timeout(growing.timeout).map_err(|_| StoreError::Abandoned)?;
            // An iterator may not see chunks that were written after it was made.
            self.chunks = Chunks::new(&self.chunks.backend, self.chunks.generation, number);
        }
        Ok(())
    }
}

impl Read for Stream {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.at == self.chunk.len() && !self.ended {
            if let Err(error) = self.advance() {
                let failed = io::Error::other(error.to_string());
                self.failure = Some(error);
                return Err(failed);
            }
        }
        let rest = &self.chunk[self.at..];
        let count = rest.len().min(into.len());
        into[..count].copy_from_slice(&rest[..count]);
        self.at += count;
        Ok(count)
    }
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stream").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}
