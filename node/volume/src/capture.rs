//! Reads a directory as it is at one moment, with a short pause of its writers.
//!
//! [`Capture::begin`] reads what has changed while they run. [`Capture::complete`] reads what has changed since, while they are
//! paused. Like restic, it takes a file as unchanged if its inode, size, modification time and change time are. That alone
//! misses two kinds of writes, so a stamp is trusted only if it is older than a sync that preceded the read:
//!
//! * A write within the same tick of the clock leaves the times as they are.
//! * A write through `mmap` changes them only if the page was clean. The sync makes all pages clean.
//!
//! [`Capture::begin_frequent`] is for many captures a second. It syncs only what has changed, and usually makes only the second pass.

use std::collections::{BTreeMap, HashMap};
use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_util::disk::Disk;
use rustix::fs::{self, Advice, AtFlags, Dir, DirEntry, FileType, Mode, OFlags, SeekFrom, Stat};
use rustix::io::Errno;

use crate::draft::{Draft, Staging};
use crate::listing::{Listing, is_wal_index};
use crate::snapshot::Snapshot;
use crate::tree::{self, BLOCK_BYTES, Block, Entry, FoundEntry, Kind, TreeSize};

const NANOS: i128 = 1_000_000_000;
/// Twice the longest tick of the clock that stamps files. File systems that count whole seconds get two seconds instead.
const TICK_NANOS: i128 = 20_000_000;
/// The file systems whose stamps are trusted: ext4, XFS, Btrfs, ZFS and overlayfs. On others, such as tmpfs, a write through
/// `mmap` may leave the times as they are.
const STAMPING: [u32; 5] = [0xef53, 0x5846_5342, 0x9123_683e, 0x2fc1_2fc1, 0x794c_7630];
/// During the pause, a changed file of this size is cloned and read later. Reading a smaller one is quicker than cloning it.
const CLONED_FROM_BYTES: u64 = 1 << 20;
const CLONES_MAX: usize = 64;
/// This many entries of a directory are requested from the disk together.
const BATCH_ENTRIES: usize = 1_024;

/// The metadata that a write changes. The times are nanoseconds since the epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    bytes: u64,
    modified: i128,
    changed: i128,
}

/// The files that were read, by inode. The next capture reads only those whose stamp has changed.
#[derive(Debug, Default)]
pub struct Stamps {
    files: HashMap<u64, KnownFile>,
    /// Whether they are the result of a capture.
    has_captured: bool,
}

#[derive(Debug)]
struct KnownFile {
    stamp: Stamp,
    blocks: Arc<[Block]>,
    /// Whether the second pass has found it.
    is_found: bool,
}

#[derive(Debug)]
pub struct Capture {
    root: PathBuf,
    scratch: PathBuf,
    base: Arc<Snapshot>,
    size_bytes: u64,
    staging: Staging,
    stamps: Stamps,
    /// The stamps of files that changed before this time are trusted. `None` if no stamp of this file system is.
    synced_at: Option<i128>,
    /// Whether each changed file and directory is synced before it is read, in place of the whole file system.
    syncs_each: bool,
    is_paused: bool,
    /// The entries that the second pass has found.
    found: Vec<FoundEntry>,
    tree_size: TreeSize,
    /// Reflinks of the files that are still to be read, by their index in `found`.
    clones: BTreeMap<usize, File>,
    buffer: Vec<u8>,
}

impl Capture {
    /// Makes the first pass over `root`, while its writers run. `stamps` are from the previous capture of `root`, and
    /// `scratch` is a directory for temporary files.
    ///
    /// # Errors
    /// If a file cannot be read, or the files exceed a limit.
    pub fn begin(
        root: &Path,
        size_bytes: u64,
        base: Arc<Snapshot>,
        stamps: Stamps,
        scratch: &Path,
        disk: &Disk,
    ) -> io::Result<Capture> {
        let mut capture = Capture::new(root, size_bytes, base, stamps, scratch, disk)?;
        fs::syncfs(File::open(root)?)?;
        capture.first_pass()?;
        Ok(capture)
    }

    /// Like [`begin`](Self::begin), with a first pass only if there are no stamps. All that the capture reads is durable.
    ///
    /// # Errors
    /// As [`begin`](Self::begin).
    pub fn begin_frequent(
        root: &Path,
        size_bytes: u64,
        base: Arc<Snapshot>,
        stamps: Stamps,
        scratch: &Path,
        disk: &Disk,
    ) -> io::Result<Capture> {
        let is_first = !stamps.has_captured;
        let mut capture = Capture::new(root, size_bytes, base, stamps, scratch, disk)?;
        capture.syncs_each = true;
        if is_first {
            capture.first_pass()?;
        }
        Ok(capture)
    }

    pub(crate) fn new(
        root: &Path,
        size_bytes: u64,
        base: Arc<Snapshot>,
        mut stamps: Stamps,
        scratch: &Path,
        disk: &Disk,
    ) -> io::Result<Capture> {
        stamps.files.retain(|_, file| file.blocks.iter().all(|block| base.has_block(&block.hash)));
        stamps.files.values_mut().for_each(|file| file.is_found = false);
        let staging = Staging::new(scratch, disk)?;
        let top = File::open(root)?;
        // The staging file was just created, so its change time is the present by the clock that stamps files.
        let now = Stamp::of(&fs::fstat(&staging.file)?).changed;
        let kind = fs::fstatfs(&top)?.f_type;
        Ok(Capture {
            root: root.to_owned(),
            scratch: scratch.to_owned(),
            base,
            size_bytes,
            staging,
            stamps,
            synced_at: STAMPING.iter().any(|known| i128::from(*known) == i128::from(kind)).then_some(now),
            syncs_each: false,
            is_paused: false,
            found: Vec::new(),
            tree_size: TreeSize::new(0),
            clones: BTreeMap::new(),
            buffer: vec![0; BLOCK_BYTES],
        })
    }

    fn first_pass(&mut self) -> io::Result<()> {
        self.pass()?;
        self.found.reserve_exact(self.tree_size.entries + BATCH_ENTRIES);
        Ok(())
    }

    /// Makes the second pass. Nothing may write to the directory meanwhile.
    ///
    /// # Errors
    /// As [`begin`](Self::begin).
    pub fn complete(&mut self) -> io::Result<()> {
        self.is_paused = true;
        self.pass()
    }

    /// Like [`complete`](Self::complete), but also lists the files. While that listing is current, they are as captured. So if
    /// it is current afterwards, the capture is of one moment even without a pause.
    ///
    /// Returns `None` if a stamp cannot be trusted.
    ///
    /// # Errors
    /// As [`begin`](Self::begin).
    pub fn complete_listed(&mut self) -> io::Result<Option<Listing>> {
        let listing = Listing::of(&self.root)?;
        self.complete()?;
        let is_trusted = listing.stamps().all(|stamp| self.trusts(stamp));
        Ok(is_trusted.then_some(listing))
    }

    /// Reads the files that the second pass has cloned. The writers may run again.
    ///
    /// # Errors
    /// As [`begin`](Self::begin).
    pub fn finish(mut self) -> io::Result<(Draft, Stamps)> {
        for (at, clone) in std::mem::take(&mut self.clones) {
            let bytes = clone.metadata()?.len();
            self.found[at].entry.kind = Kind::File { bytes, blocks: self.read(&clone, bytes)? };
        }
        self.stamps.files.retain(|_, file| file.is_found);
        self.stamps.has_captured = true;
        let entries = tree::arrange(self.found);
        let used_bytes = self.tree_size.used_bytes;
        Ok((Draft { entries, used_bytes, staging: self.staging }, self.stamps))
    }

    fn pass(&mut self) -> io::Result<()> {
        // Only an image enforces the volume's size. A directory is saved up to twice that, so that its owner can still
        // export the files.
        self.tree_size = TreeSize::new(2 * self.size_bytes + (8 << 20));
        let top = File::open(&self.root)?;
        self.add_directory(Vec::new(), &top, &fs::fstat(&top)?)?;
        self.walk(top.as_fd(), &[])
    }

    fn walk(&mut self, directory: BorrowedFd<'_>, path: &[u8]) -> io::Result<()> {
        let mut listing = Dir::read_from(directory)?.fuse();
        loop {
            let mut batch: Vec<DirEntry> =
                listing.by_ref().take(BATCH_ENTRIES).collect::<Result<_, Errno>>()?;
            if batch.is_empty() {
                return Ok(());
            }
            batch.retain(|listed| !matches!(listed.file_name().to_bytes(), b"." | b".."));
            // A directory lists its names by their hashes. The order of the inodes is closer to that on the disk.
            batch.sort_unstable_by_key(DirEntry::ino);
            if !self.is_paused {
                self.read_ahead(directory, &batch);
            }
            for listed in &batch {
                let name = listed.file_name();
                let path = [path, if path.is_empty() { b"" } else { b"/" }, name.to_bytes()].concat();
                match self.visit(directory, name, path) {
                    // The running app has removed or replaced the file since it was listed.
                    Err(error) if !self.is_paused && is_gone(&error) => {}
                    visited => visited?,
                }
            }
        }
    }

    /// Asks the disk for the first block of each new file. Otherwise each small file would wait for a read of its own.
    fn read_ahead(&self, directory: BorrowedFd<'_>, batch: &[DirEntry]) {
        for listed in batch {
            if listed.file_type() == FileType::RegularFile
                && !self.stamps.files.contains_key(&listed.ino())
                && let Ok(file) = open(directory, listed.file_name(), OFlags::RDONLY)
            {
                let _only_advice =
                    fs::fadvise(file, 0, NonZeroU64::new(BLOCK_BYTES as u64), Advice::WillNeed);
            }
        }
    }

    fn visit(&mut self, directory: BorrowedFd<'_>, name: &CStr, path: Vec<u8>) -> io::Result<()> {
        let stat = fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)?;
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory => {
                let opened = open(directory, name, OFlags::DIRECTORY)?;
                self.add_directory(path.clone(), &opened, &stat)?;
                self.walk(opened.as_fd(), &path)
            }
            FileType::Symlink => {
                let target = fs::readlinkat(directory, name, Vec::new())?;
                self.add(path, &stat, Kind::Symlink(target.into_bytes()))
            }
            FileType::RegularFile => {
                let stamp = Stamp::of(&stat);
                let blocks = match self.stamps.files.get_mut(&stat.st_ino) {
                    Some(known) if known.stamp == stamp => {
                        self.tree_size.add_blocks(known.blocks.len())?;
                        known.is_found = self.is_paused;
                        Arc::clone(&known.blocks)
                    }
                    _ => {
                        let file = open(directory, name, OFlags::RDONLY)?;
                        let must_sync = self.syncs_each && !is_wal_index(directory, name.to_bytes());
                        self.read_changed(&file, &stat, must_sync)?
                    }
                };
                self.add(path, &stat, Kind::File { bytes: stamp.bytes, blocks })
            }
            // Sockets and pipes belong to processes that a restore does not bring back.
            _ => Ok(()),
        }
    }

    /// Returns the blocks of a new or changed file. Those of a cloned file are empty until [`finish`](Self::finish).
    fn read_changed(&mut self, file: &File, listed: &Stat, must_sync: bool) -> io::Result<Arc<[Block]>> {
        self.stamps.files.remove(&listed.st_ino);
        let opened = fs::fstat(file)?;
        let stamp = Stamp::of(listed);
        if opened.st_ino != listed.st_ino || FileType::from_raw_mode(opened.st_mode) != FileType::RegularFile
        {
            return Err(Errno::NOENT.into());
        }
        if must_sync {
            file.sync_all()?;
        }
        // A clone gets no stamp. Without a first pass, it would be read by every capture.
        let may_clone = self.is_paused && !self.syncs_each && self.clones.len() < CLONES_MAX;
        if may_clone && stamp.bytes >= CLONED_FROM_BYTES {
            let clone = tempfile::tempfile_in(&self.scratch)?;
            if fs::ioctl_ficlone(&clone, file).is_ok() {
                self.clones.insert(self.found.len(), clone);
                return Ok(Arc::default());
            }
        }
        let blocks = self.read(file, stamp.bytes)?;
        if must_sync || !self.syncs_each {
            self.remember(listed, Arc::clone(&blocks));
        }
        Ok(blocks)
    }

    fn trusts(&self, stamp: Stamp) -> bool {
        let tick = if stamp.changed % NANOS == 0 { 2 * NANOS } else { TICK_NANOS };
        self.synced_at.is_some_and(|at| stamp.changed + tick < at)
    }

    /// Keeps the stamp of a file that was synced and then read, if it can be trusted.
    fn remember(&mut self, stat: &Stat, blocks: Arc<[Block]>) {
        let stamp = Stamp::of(stat);
        if self.trusts(stamp) {
            self.stamps.files.insert(stat.st_ino, KnownFile { stamp, blocks, is_found: self.is_paused });
        }
    }

    fn add_directory(&mut self, path: Vec<u8>, directory: &File, stat: &Stat) -> io::Result<()> {
        if self.syncs_each {
            if self.stamps.files.remove(&stat.st_ino).is_none_or(|known| known.stamp != Stamp::of(stat)) {
                directory.sync_all()?;
            }
            self.remember(stat, Arc::default());
        }
        self.add(path, stat, Kind::Directory)
    }

    /// Stages the blocks of a file, and skips its holes. The search for holes also waits for a write that has changed the
    /// stamp, but not yet the data.
    fn read(&mut self, file: &File, bytes: u64) -> io::Result<Arc<[Block]>> {
        let mut blocks = Vec::new();
        let mut next = 0;
        let size = BLOCK_BYTES as u64;
        while next < bytes {
            let start = match fs::seek(file, SeekFrom::Data(next)) {
                Err(Errno::NXIO) => break,
                Err(Errno::INVAL | Errno::NOTSUP) => next,
                found => found? / size * size,
            };
            let wanted = usize::try_from(bytes.saturating_sub(start).min(size)).expect("at most a block");
            match file.read_exact_at(&mut self.buffer[..wanted], start) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof && !self.is_paused => break,
                read => read?,
            }
            self.tree_size.add_blocks(1)?;
            blocks.extend(self.staging.add(start / size, &self.buffer[..wanted], Some(&self.base))?);
            next = start + size;
        }
        Ok(blocks.into())
    }

    fn add(&mut self, path: Vec<u8>, stat: &Stat, kind: Kind) -> io::Result<()> {
        self.tree_size.add_entry(&path, if let Kind::Symlink(target) = &kind { target } else { &[] })?;
        let is_file = matches!(kind, Kind::File { .. });
        let names = if is_file { u64::try_from(i128::from(stat.st_nlink)).unwrap_or(1).max(1) } else { 1 };
        // Each name of a file counts for an equal share of its space.
        self.tree_size.add_used(stat.st_blocks.unsigned_abs().saturating_mul(512) / names)?;
        if !self.is_paused {
            return Ok(());
        }
        let entry = Entry {
            path,
            mode: stat.st_mode & 0o7777,
            user: stat.st_uid,
            group: stat.st_gid,
            modified: (stat.st_mtime, u32::try_from(stat.st_mtime_nsec).unwrap_or(0)),
            kind,
        };
        self.found.push(FoundEntry { entry, inode: (names > 1).then_some(stat.st_ino) });
        Ok(())
    }
}

impl Stamp {
    pub(crate) fn of(stat: &Stat) -> Stamp {
        Stamp {
            bytes: stat.st_size.unsigned_abs(),
            modified: i128::from(stat.st_mtime) * NANOS + i128::from(stat.st_mtime_nsec),
            changed: i128::from(stat.st_ctime) * NANOS + i128::from(stat.st_ctime_nsec),
        }
    }
}

pub(crate) fn open(directory: BorrowedFd<'_>, name: &CStr, flags: OFlags) -> io::Result<File> {
    let flags = flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    Ok(fs::openat(directory, name, flags, Mode::empty())?.into())
}

fn is_gone(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::INVAL | Errno::NXIO)
    )
}
