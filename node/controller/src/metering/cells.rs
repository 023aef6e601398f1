//! The shared memory that has a node's usage until it is in the journal. It outlives the process, but not the host.
//!
//! A *cell* has a record that never changes, and counters that grow. A process may be killed between any two instructions, so a
//! cell's length is written last, and cleared first.
//!
//! It is a file in `/dev/shm`. One in the data directory would make requests wait whenever the disk does, and a full disk would
//! end the process with SIGBUS.

#![expect(unsafe_code, reason = "reads a mapped file as atomic words")]

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};

use memmap2::{MmapOptions, MmapRaw};
use muster_core::ids::StoreId;
use rustix::fs::{FallocateFlags, Mode, OFlags};

/// The words of a cell: the length of its record or 0 if it is free, the store that it belongs to, its counters, and its record.
const LENGTH: usize = 0;
const STORE: usize = 1;
const COUNTERS: usize = 8;
const RECORD: usize = 16;
/// The record of the largest row has 1,200 bytes.
const CELL_WORDS: usize = 256;
const CHUNK_CELLS: usize = 32;
/// A multiple of every size of pages.
const CHUNK_BYTES: usize = CHUNK_CELLS * CELL_WORDS * 8;

#[derive(Clone, Debug)]
pub(super) struct Cell {
    chunk: Arc<MmapRaw>,
    index: usize,
}

#[derive(Debug)]
pub(super) struct Cells {
    store: StoreId,
    /// `None` if the cells are in the memory of this process.
    file: Option<(PathBuf, File)>,
    file_bytes: u64,
    free: Vec<Cell>,
}

impl Cell {
    #[inline]
    fn words(&self) -> &[AtomicU64] {
        #[expect(clippy::cast_ptr_alignment, reason = "a mapping begins with a page")]
        let first = self.chunk.as_mut_ptr().cast::<AtomicU64>();
        // SAFETY: the mapping has `CHUNK_BYTES`, lives as long as `self`, and is only ever accessed through these atomics. Its
        // file belongs to this user, and never shrinks.
        let all = unsafe { std::slice::from_raw_parts(first, CHUNK_CELLS * CELL_WORDS) };
        &all[self.index * CELL_WORDS..][..CELL_WORDS]
    }

    /// Only one thread at a time may add to a cell.
    #[inline]
    pub(super) fn add(&self, counts: [u64; 8]) {
        for (counter, count) in self.words()[COUNTERS..RECORD].iter().zip(counts) {
            counter.store(counter.load(Relaxed) + count, Relaxed);
        }
    }

    pub(super) fn counters(&self) -> impl Iterator<Item = u64> {
        self.words()[COUNTERS..RECORD].iter().map(|counter| counter.load(Relaxed))
    }

    /// Empty if the cell is free.
    pub(super) fn record(&self) -> Vec<u8> {
        let words = self.words();
        let length = usize::try_from(words[LENGTH].load(Acquire)).unwrap_or(0);
        words[RECORD..].iter().flat_map(|word| word.load(Relaxed).to_le_bytes()).take(length).collect()
    }
}

impl Cells {
    pub(super) fn private(store: StoreId) -> Cells {
        Cells { store, file: None, file_bytes: 0, free: Vec::new() }
    }

    /// Also returns the cells that earlier processes with this store have left.
    pub(super) fn open(path: &Path, store: StoreId) -> io::Result<(Cells, Vec<Cell>)> {
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(path, flags, Mode::RUSR | Mode::WUSR)?);
        let known = file.metadata()?;
        // Anyone can create a file there.
        if known.uid() != rustix::process::geteuid().as_raw()
            || known.mode() & 0o077 != 0
            || known.nlink() != 1
        {
            return Err(io::Error::other("other users can change it"));
        }
        let mut cells = Cells { file: Some((path.to_owned(), file)), ..Cells::private(store) };
        while cells.file_bytes < known.len().max(1) {
            cells.grow()?;
        }
        let is_left = |cell: &Cell| cell.words()[STORE].load(Relaxed) == store.0 && !cell.record().is_empty();
        let (left, free): (Vec<_>, Vec<_>) = std::mem::take(&mut cells.free).into_iter().partition(is_left);
        cells.release(free);
        Ok((cells, left))
    }

    /// A cell with this record, whose counters are zero.
    pub(super) fn fill(&mut self, record: &[u8]) -> Cell {
        assert!(record.len() <= (CELL_WORDS - RECORD) * 8, "a row is bounded");
        if self.free.is_empty()
            && let Err(error) = self.grow()
        {
            tracing::warn!(%error, "shared memory is full, so a crash of this node could lose 100 ms of usage");
            self.add_chunk(private_chunk());
        }
        let cell = self.free.pop().expect("a chunk was added");
        let words = cell.words();
        words[STORE].store(self.store.0, Relaxed);
        words[COUNTERS..RECORD].iter().for_each(|counter| counter.store(0, Relaxed));
        for (word, bytes) in words[RECORD..].iter().zip(record.chunks(8)) {
            let mut padded = [0; 8];
            padded[..bytes.len()].copy_from_slice(bytes);
            word.store(u64::from_le_bytes(padded), Relaxed);
        }
        words[LENGTH].store(record.len() as u64, Release);
        cell
    }

    pub(super) fn release(&mut self, cells: Vec<Cell>) {
        cells.iter().for_each(|cell| cell.words()[LENGTH].store(0, Release));
        self.free.extend(cells);
    }

    /// For a node that stops, once all of its usage is in the journal.
    pub(super) fn remove_file(&self) {
        if let Some((path, _)) = &self.file {
            let _is_reused_at_the_next_start = std::fs::remove_file(path);
        }
    }

    fn grow(&mut self) -> io::Result<()> {
        let Some((_, file)) = &self.file else {
            self.add_chunk(private_chunk());
            return Ok(());
        };
        // Otherwise a write could find no page.
        rustix::fs::fallocate(file, FallocateFlags::empty(), self.file_bytes, CHUNK_BYTES as u64)?;
        let chunk = MmapOptions::new().offset(self.file_bytes).len(CHUNK_BYTES).map_raw(file)?;
        self.file_bytes += CHUNK_BYTES as u64;
        self.add_chunk(chunk);
        Ok(())
    }

    fn add_chunk(&mut self, chunk: MmapRaw) {
        let chunk = Arc::new(chunk);
        self.free.extend((0..CHUNK_CELLS).map(|index| Cell { chunk: Arc::clone(&chunk), index }));
    }
}

fn private_chunk() -> MmapRaw {
    MmapOptions::new().len(CHUNK_BYTES).map_anon().expect("there is memory").into()
}
