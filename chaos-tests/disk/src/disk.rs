//! The whole disk: a tree of files with injected faults, and system calls as methods.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::time::Duration;

use nix::errno::Errno;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng};

use crate::content::Content;
use crate::control::{Command, Counters, Survivors};
use crate::tree::{Inode, Node, Tree};

/// The maximum size of the disk. No test should need more.
pub const CAPACITY_BYTES: usize = 1 << 30;
/// The most files and directories, including removed ones that may reappear.
pub const INODES_MAX: usize = 100_000;
/// The maximum length of a file, including holes. Everything is in memory.
const FILE_BYTES_MAX: usize = CAPACITY_BYTES;

type SyscallResult<T> = Result<T, Errno>;

#[derive(Debug, Default)]
pub struct Disk {
    tree: Tree,
    handles: BTreeMap<u64, Handle>,
    next_handle: u64,
    full: Option<FullDiskMode>,
    /// Cut the power after the next write.
    cut_at_write: Option<Survivors>,
    failing_syncs: u32,
    slow: Option<(u64, u64)>,
    is_frozen: bool,
    counters: Counters,
}

#[derive(Clone, Copy, Debug)]
struct FullDiskMode {
    overwrites: bool,
}

#[derive(Clone, Copy, Debug)]
struct Handle {
    inode: u64,
    /// The number of power cuts when it was opened. It becomes invalid with the next one.
    cuts: u64,
    /// A sync through another handle has failed, and this one has not reported it yet.
    has_error: bool,
}

impl Disk {
    pub fn execute(&mut self, command: &Command) -> Counters {
        match *command {
            Command::Cut { survivors } => self.cut(survivors),
            Command::CutAtWrite { survivors } => self.cut_at_write = Some(survivors),
            Command::Full { overwrites } => self.full = Some(FullDiskMode { overwrites }),
            Command::SyncError { syncs } => self.failing_syncs = syncs,
            Command::Slow { sync_ms, jitter_ms } => self.slow = Some((sync_ms, jitter_ms)),
            Command::Freeze => self.is_frozen = true,
            Command::Thaw => self.is_frozen = false,
            Command::Heal => {
                self.is_frozen = false;
                self.full = None;
                self.cut_at_write = None;
                self.failing_syncs = 0;
                self.slow = None;
            }
            Command::Counters => {}
        }
        let dirty = self.tree.files().map(Content::dirty_bytes).sum::<usize>();
        Counters { dirty_bytes: dirty as u64, ..self.counters }
    }

    pub fn inode(&self, inode: u64) -> SyscallResult<&Inode> {
        self.tree.get(inode).ok_or(Errno::ESTALE)
    }

    pub fn inode_mut(&mut self, inode: u64) -> SyscallResult<&mut Inode> {
        self.tree.get_mut(inode).ok_or(Errno::ESTALE)
    }

    pub fn find(&self, directory: u64, name: &OsStr) -> SyscallResult<u64> {
        self.inode(directory)?;
        self.tree.find(directory, name).ok_or(Errno::ENOENT)
    }

    pub fn create(&mut self, directory: u64, name: &OsStr, inode: Inode) -> SyscallResult<u64> {
        if self.find(directory, name).is_ok() {
            return Err(Errno::EEXIST);
        }
        if self.full.is_some() || self.tree.count() >= INODES_MAX {
            return Err(self.refuse());
        }
        Ok(self.tree.create(directory, name, inode))
    }

    pub fn unlink(&mut self, directory: u64, name: &OsStr) -> SyscallResult<()> {
        let inode = self.find(directory, name)?;
        if self.tree.entries(inode).is_some() {
            return Err(Errno::EISDIR);
        }
        self.tree.unlink(directory, name);
        Ok(())
    }

    pub fn remove_directory(&mut self, directory: u64, name: &OsStr) -> SyscallResult<()> {
        let inode = self.find(directory, name)?;
        let entries = self.tree.entries(inode).ok_or(Errno::ENOTDIR)?;
        if !entries.is_empty() {
            return Err(Errno::ENOTEMPTY);
        }
        self.tree.unlink(directory, name);
        Ok(())
    }

    pub fn rename(&mut self, from: (u64, &OsStr), to: (u64, &OsStr), replace: bool) -> SyscallResult<()> {
        let moved = self.find(from.0, from.1)?;
        self.inode(to.0)?;
        match self.tree.find(to.0, to.1) {
            Some(there) if there == moved => return Ok(()),
            Some(_) if !replace => return Err(Errno::EEXIST),
            Some(there) if self.tree.entries(there).is_some_and(|entries| !entries.is_empty()) => {
                return Err(Errno::ENOTEMPTY);
            }
            _ => {}
        }
        self.tree.rename(from, to);
        Ok(())
    }

    /// The entries of a directory, sorted by name, with whether each is a directory.
    pub fn list(&self, directory: u64) -> SyscallResult<Vec<(OsString, u64, bool)>> {
        let entries = self.tree.entries(directory).ok_or(Errno::ENOTDIR)?;
        let row =
            |(name, inode): (&OsString, &u64)| (name.clone(), *inode, self.tree.entries(*inode).is_some());
        Ok(entries.iter().map(row).collect())
    }

    pub fn open(&mut self, inode: u64) -> SyscallResult<u64> {
        self.inode(inode)?;
        self.next_handle += 1;
        self.handles.insert(self.next_handle, Handle { inode, cuts: self.counters.cuts, has_error: false });
        Ok(self.next_handle)
    }

    pub fn release(&mut self, handle: u64) {
        self.handles.remove(&handle);
        self.tree.collect(self.handles.values().map(|handle| handle.inode));
    }

    pub fn read(&mut self, handle: u64, offset: u64, most: u32) -> SyscallResult<&[u8]> {
        let inode = self.opened(handle)?;
        let from = usize::try_from(offset).unwrap_or(usize::MAX);
        Ok(self.file(inode)?.read(from, most as usize))
    }

    pub fn write(&mut self, handle: u64, offset: u64, data: &[u8]) -> SyscallResult<()> {
        let inode = self.opened(handle)?;
        let offset = usize::try_from(offset).map_err(|_| Errno::EFBIG)?;
        let end = offset.checked_add(data.len()).filter(|end| *end <= FILE_BYTES_MAX).ok_or(Errno::EFBIG)?;
        let grows = self.file(inode)?.would_grow(end);
        let full = self.full.is_some_and(|full| grows || full.overwrites);
        if full || (grows && self.used_bytes() + data.len() > CAPACITY_BYTES) {
            return Err(self.refuse());
        }
        self.counters.writes += 1;
        self.counters.written_bytes += data.len() as u64;
        self.file(inode)?.write(offset, data);
        if let Some(survivors) = self.cut_at_write.take() {
            self.cut(survivors);
        }
        Ok(())
    }

    // Through the handle if there is one, because a file can also be resized by name.
    pub fn resize(&mut self, inode: u64, handle: Option<u64>, len: u64) -> SyscallResult<()> {
        if let Some(handle) = handle {
            self.opened(handle)?;
        }
        let len = usize::try_from(len).ok().filter(|len| *len <= FILE_BYTES_MAX).ok_or(Errno::EFBIG)?;
        self.file(inode)?.resize(len);
        Ok(())
    }

    /// Whether a new write or sync must wait until the disk thaws.
    pub fn holds_request(&mut self) -> bool {
        self.counters.frozen_requests += u64::from(self.is_frozen);
        self.is_frozen
    }

    pub fn is_frozen(&self) -> bool {
        self.is_frozen
    }

    /// The delay of the next sync. Only its caller waits.
    pub fn sync_delay(&mut self) -> Option<Duration> {
        let (sync_ms, jitter_ms) = self.slow?;
        self.counters.slowed_syncs += 1;
        // Needs to be evenly distributed, not random, so a counter is enough.
        let jitter_ms = if jitter_ms == 0 { 0 } else { self.counters.slowed_syncs * 7_919 % (jitter_ms + 1) };
        Some(Duration::from_millis(sync_ms + jitter_ms))
    }

    /// fsync or fdatasync, which have the same effect here.
    pub fn sync(&mut self, handle: u64) -> SyscallResult<()> {
        let inode = self.opened(handle)?;
        if self.handles.get_mut(&handle).is_some_and(|open| std::mem::take(&mut open.has_error)) {
            return Err(Errno::EIO);
        }
        let failed = self.failing_syncs > 0;
        if failed {
            self.failing_syncs -= 1;
            self.counters.failed_syncs += 1;
            self.counters.failed_inode = inode;
            for (number, other) in &mut self.handles {
                other.has_error |= other.inode == inode && *number != handle;
            }
        }
        let full = self.full.is_some();
        match &mut self.inode_mut(inode)?.node {
            // Nothing retries a failed write of the journal, so its changes stay unsynced.
            Node::Directory(_) if failed => return Err(Errno::EIO),
            Node::Directory(_) => {
                self.tree.sync(inode);
                self.tree.collect(self.handles.values().map(|handle| handle.inode));
            }
            Node::File(content) if failed => {
                content.lose();
                return Err(Errno::EIO);
            }
            Node::File(content) if full && content.has_grown() => {
                content.lose();
                return Err(self.refuse());
            }
            Node::File(content) => content.sync(),
        }
        self.counters.syncs += 1;
        Ok(())
    }

    pub fn used_bytes(&self) -> usize {
        self.tree.files().map(Content::len).sum()
    }

    pub fn is_full(&self) -> bool {
        self.full.is_some()
    }

    fn cut(&mut self, survivors: Survivors) {
        self.cut_at_write = None;
        let mut rng = match survivors {
            Survivors::None => None,
            Survivors::Some { seed } => Some(ChaCha8Rng::seed_from_u64(seed)),
        };
        let unsynced = self.tree.unsynced();
        let keep = rng.as_mut().map_or(0, |rng| rng.next_u32() as usize % (unsynced + 1));
        self.tree.revert(keep);
        for content in self.tree.files_mut() {
            let loss = content.cut(rng.as_mut());
            self.counters.dropped_bytes += loss.dropped_bytes;
            self.counters.survived_bytes += loss.survived_bytes;
            self.counters.torn_writes += loss.torn;
        }
        self.counters.dropped_entries += (unsynced - keep) as u64;
        self.counters.cuts += 1;
        self.tree.collect(std::iter::empty());
    }

    /// The inode of a handle, unless the power was cut since it was opened.
    fn opened(&mut self, handle: u64) -> SyscallResult<u64> {
        let found = self.handles.get(&handle).copied().ok_or(Errno::EBADF)?;
        if found.cuts != self.counters.cuts {
            self.counters.stale_requests += 1;
            return Err(Errno::EIO);
        }
        Ok(found.inode)
    }

    fn file(&mut self, inode: u64) -> SyscallResult<&mut Content> {
        match &mut self.inode_mut(inode)?.node {
            Node::File(content) => Ok(content),
            Node::Directory(_) => Err(Errno::EISDIR),
        }
    }

    fn refuse(&mut self) -> Errno {
        self.counters.refused_full += 1;
        Errno::ENOSPC
    }
}
