//! One image in the server: a cache of its blocks, its log, and the waits for its node.
//!
//! One thread serves the requests of the kernel in their order, so each prefix of the log is a state that a disk could have after a
//! power cut. Another thread passes on what the node says.

use std::fs::File;
use std::io::{self, Write};
use std::net::Shutdown;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use muster_core::ids::CopyId;
use parking_lot::{Condvar, Mutex, MutexGuard};
use rangemap::RangeMap;
use rustix::fs::FallocateFlags;

use crate::protocol::Storage;
use crate::record::Record;
use crate::segments::{LogFiles, LogWriter};
use crate::wire::{self, FromServer, Welcome};
use crate::{BLOCK_BYTES, Blocks, Position, bytes_in, overlap};

/// For how long a request waits while no node is connected. A process that unmounts the image could otherwise never be killed.
const PATIENCE: Duration = Duration::from_secs(60);
/// The followers get large writes while these go on, so that the flush after them is short.
const ANNOUNCED_EVERY_BYTES: u64 = 1 << 20;

pub(super) struct Image {
    pub(super) epoch: CopyId,
    pub(super) blocks: u32,
    /// It has no name, and is never synced.
    cache: File,
    log: Mutex<LogWriter>,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Checkpoint,
    Cache,
}

struct State {
    /// The other blocks are zeros.
    places: RangeMap<u32, Place>,
    end: Position,
    announced: Position,
    replicated: Position,
    room: Position,
    /// The block for which a read waits.
    missing: Option<u32>,
    node: Option<UnixStream>,
    /// Counts the connections, so that the last messages of an earlier node have no effect.
    connection: u64,
    alone_since: Instant,
    is_dismissed: bool,
    failure: Option<String>,
}

impl Image {
    pub(super) fn new(log: &LogFiles, blocks: u32) -> io::Result<Image> {
        let writer = log.writer()?;
        if writer.end() > 0 {
            return Err(io::Error::other("an epoch cannot continue after its server"));
        }
        let state = State {
            places: [(0..blocks.max(1), Place::Checkpoint)].into(),
            end: 0,
            announced: 0,
            replicated: 0,
            room: 0,
            missing: None,
            node: None,
            connection: 0,
            alone_since: Instant::now(),
            is_dismissed: false,
            failure: None,
        };
        Ok(Image {
            epoch: log.epoch,
            blocks,
            cache: tempfile::tempfile_in(&log.directory)?,
            log: Mutex::new(writer),
            state: Mutex::new(state),
            changed: Condvar::new(),
        })
    }

    pub(super) fn read(&self, blocks: &Blocks) -> io::Result<Vec<u8>> {
        let mut state = self.state.lock();
        while let Some(block) = state.first_missing(blocks) {
            state.missing = Some(block);
            state.tell(&FromServer::Missing(block));
            self.wait(&mut state, |state| state.places.get(&block) != Some(&Place::Checkpoint))?;
            state.missing = None;
        }
        state.check()?;
        let cached: Vec<_> = state.places.overlapping(blocks).map(|(it, _)| overlap(it, blocks)).collect();
        drop(state);
        let mut data = vec![0; blocks.len() * BLOCK_BYTES];
        for part in cached {
            let into = &mut data[bytes_of(&part, blocks.start)];
            self.or_fail(self.cache.read_exact_at(into, bytes_in(part.start)))?;
        }
        Ok(data)
    }

    /// Without data, the blocks become zeros.
    pub(super) fn write(&self, record: &Record<'_>) -> io::Result<()> {
        let mut log = self.log.lock();
        let mut state = self.state.lock();
        self.wait(&mut state, |state| state.end < state.room || state.is_dismissed)?;
        // From here on, no late content of the checkpoint replaces them.
        if record.data.is_empty() {
            state.places.remove(record.blocks.clone());
        } else {
            state.places.insert(record.blocks.clone(), Place::Cache);
        }
        MutexGuard::unlocked(&mut state, || {
            let bytes = record.encode(self.epoch, log.end());
            self.or_fail(log.append(&bytes).and_then(|()| self.put_into_cache(record)))
        })?;
        state.end = log.end();
        if state.end - state.announced >= ANNOUNCED_EVERY_BYTES || state.end >= state.room {
            state.announce();
        }
        Ok(())
    }

    /// See [`FromNode::Rewrite`](crate::wire::FromNode::Rewrite).
    pub(super) fn rewrite(&self, extents: Vec<Blocks>) -> io::Result<()> {
        let mut log = self.log.lock();
        for block in extents.into_iter().flatten() {
            if self.state.lock().places.get(&block) == Some(&Place::Cache) {
                let mut data = [0; BLOCK_BYTES];
                self.or_fail(self.cache.read_exact_at(&mut data, bytes_in(block)))?;
                let bytes = Record { blocks: block..block + 1, data: &data }.encode(self.epoch, log.end());
                self.or_fail(log.append(&bytes))?;
            }
        }
        let mut state = self.state.lock();
        state.end = log.end();
        state.announce();
        Ok(())
    }

    pub(super) fn has_node(&self) -> bool {
        self.state.lock().node.is_some()
    }

    /// This host syncs while the followers do.
    pub(super) fn flush(&self) -> io::Result<()> {
        let mut log = self.log.lock();
        self.state.lock().announce();
        self.or_fail(log.sync())?;
        self.wait(&mut self.state.lock(), |state| state.replicated >= state.end || state.is_dismissed)
    }

    /// Welcomes a node, and repeats what the previous one has left undone. Returns the number of the connection.
    pub(super) fn connect(&self, mut node: UnixStream, path: Option<PathBuf>) -> io::Result<u64> {
        let mut state = self.state.lock();
        state.check()?;
        if state.is_dismissed {
            return Err(io::Error::other("the image has taken writes that were not replicated"));
        }
        node.write_all(&wire::encode(&Ok::<_, String>(Welcome { path, end: state.end })))?;
        state.hang_up();
        state.node = Some(node);
        state.announced = state.end;
        if let Some(block) = state.missing {
            state.tell(&FromServer::Missing(block));
        }
        Ok(state.connection)
    }

    pub(super) fn disconnect(&self, connection: u64) {
        let mut state = self.state.lock();
        if state.connection == connection {
            state.hang_up();
        }
    }

    /// For an image that the kernel has released.
    pub(super) fn release(&self) {
        self.state.lock().hang_up();
    }

    pub(super) fn note_progress(&self, connection: u64, replicated: Position, room: Position) {
        let mut state = self.state.lock();
        if state.connection == connection {
            state.replicated = state.replicated.max(replicated);
            state.room = room;
            self.changed.notify_all();
        }
    }

    pub(super) fn fill(&self, blocks: &Blocks, data: &[u8]) {
        let mut state = self.state.lock();
        let absent = state.places.overlapping(blocks).filter(|(_, place)| **place == Place::Checkpoint);
        for part in absent.map(|(it, _)| overlap(it, blocks)).collect::<Vec<_>>() {
            if data.is_empty() {
                state.places.remove(part);
            } else if let Err(error) =
                self.cache.write_all_at(&data[bytes_of(&part, blocks.start)], bytes_in(part.start))
            {
                state.fail(format!("its cache cannot be written: {error}"));
            } else {
                state.places.insert(part, Place::Cache);
            }
        }
        self.changed.notify_all();
    }

    pub(super) fn fail(&self, why: String) {
        self.state.lock().fail(why);
        self.changed.notify_all();
    }

    /// One that is dismissed waits for nothing, and its unmount need not fill the kernel's log with errors.
    pub(super) fn abandon(&self) {
        if !self.state.lock().is_dismissed {
            self.fail("its epoch has ended".to_owned());
        }
    }

    pub(super) fn dismiss(&self) {
        let mut state = self.state.lock();
        state.is_dismissed = true;
        state.hang_up();
        self.changed.notify_all();
    }

    fn put_into_cache(&self, Record { blocks, data }: &Record<'_>) -> io::Result<()> {
        if data.is_empty() {
            let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            let _only_frees_space = rustix::fs::fallocate(
                &self.cache,
                punch,
                bytes_in(blocks.start),
                bytes_in(blocks.end - blocks.start),
            );
        }
        self.cache.write_all_at(data, bytes_in(blocks.start))
    }

    /// A disk that has failed once may have lost any write, so the image fails for good.
    fn or_fail(&self, result: io::Result<()>) -> io::Result<()> {
        result.inspect_err(|error| self.fail(format!("the disk of its host has failed: {error}")))
    }

    fn wait(&self, state: &mut MutexGuard<'_, State>, is_done: impl Fn(&State) -> bool) -> io::Result<()> {
        let began = Instant::now();
        while state.failure.is_none() && !is_done(state) {
            if state.is_dismissed || state.node.is_none() && state.alone_since.max(began).elapsed() > PATIENCE
            {
                state.fail("its node was away for too long".to_owned());
            } else {
                self.changed.wait_for(state, Duration::from_secs(1));
            }
        }
        state.check()
    }
}

impl State {
    fn first_missing(&self, blocks: &Blocks) -> Option<u32> {
        let (absent, _) = self.places.overlapping(blocks).find(|(_, place)| **place == Place::Checkpoint)?;
        Some(absent.start.max(blocks.start))
    }

    fn announce(&mut self) {
        if self.announced < self.end {
            self.announced = self.end;
            self.tell(&FromServer::Written(self.end));
        }
    }

    /// The messages are tiny, and each flush or read waits for a response. So the socket never fills.
    fn tell(&mut self, message: &FromServer) {
        if self.node.as_mut().is_some_and(|node| node.write_all(&wire::encode(message)).is_err()) {
            self.hang_up();
        }
    }

    fn hang_up(&mut self) {
        if let Some(node) = self.node.take() {
            let _is_closed_already = node.shutdown(Shutdown::Both);
            self.alone_since = Instant::now();
        }
        self.connection += 1;
    }

    fn fail(&mut self, why: String) {
        if self.failure.is_none() {
            self.tell(&FromServer::Failed(why.clone()));
            self.failure = Some(why);
        }
    }

    fn check(&self) -> io::Result<()> {
        self.failure.clone().map_or(Ok(()), |why| Err(io::Error::other(why)))
    }
}

/// Where blocks are in data that begins with the block `first`.
fn bytes_of(blocks: &Blocks, first: u32) -> std::ops::Range<usize> {
    (blocks.start - first) as usize * BLOCK_BYTES..(blocks.end - first) as usize * BLOCK_BYTES
}
