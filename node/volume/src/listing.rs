//! Tells whether the files of a volume have changed, without reading them.
//!
//! In WAL mode, SQLite also writes for a mere query: it updates the index `NAME-shm`, and may create it and an empty `NAME-wal`.
//! It rebuilds both when it opens the database after a crash, so neither counts as a change.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;

use rustix::fs::{self, AtFlags, Dir, FileType, OFlags};

use crate::capture::{Stamp, open};
use crate::draft::Draft;
use crate::snapshot::Snapshot;
use crate::tree::{DEPTH_MAX, ENTRIES_MAX, Entry, Kind, invalid};

/// The inode and the stamp of each entry of a directory tree. A new, removed or renamed entry changes the stamp of its directory.
#[derive(Debug, PartialEq, Eq)]
pub struct Listing(Vec<(u64, Stamp)>);

impl Listing {
    pub(crate) fn of(root: &Path) -> io::Result<Listing> {
        let top = File::open(root)?;
        let stat = fs::fstat(&top)?;
        let mut listing = Listing(vec![(stat.st_ino, Stamp::of(&stat))]);
        listing.walk(top.as_fd(), DEPTH_MAX)?;
        Ok(listing)
    }

    /// Whether the tree has had no write between the listing and this call. False also if it cannot be read.
    pub fn is_current(&self, root: &Path) -> bool {
        Listing::of(root).is_ok_and(|present| present == *self)
    }

    pub(crate) fn stamps(&self) -> impl Iterator<Item = Stamp> {
        self.0.iter().map(|(_, stamp)| *stamp)
    }

    fn walk(&mut self, directory: BorrowedFd<'_>, levels: usize) -> io::Result<()> {
        for listed in Dir::read_from(directory)? {
            let listed = listed?;
            let name = listed.file_name();
            if matches!(name.to_bytes(), b"." | b"..") {
                continue;
            }
            if levels == 0 || self.0.len() >= ENTRIES_MAX {
                return Err(invalid(format!(
                    "there are more than {ENTRIES_MAX} files, or {DEPTH_MAX} levels"
                )));
            }
            let stat = fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)?;
            match FileType::from_raw_mode(stat.st_mode) {
                FileType::Directory => {
                    self.0.push((stat.st_ino, Stamp::of(&stat)));
                    self.walk(open(directory, name, OFlags::DIRECTORY)?.as_fd(), levels - 1)?;
                }
                FileType::RegularFile if is_wal_index(directory, name.to_bytes()) => {}
                FileType::RegularFile | FileType::Symlink => self.0.push((stat.st_ino, Stamp::of(&stat))),
                _ => {}
            }
        }
        Ok(())
    }
}

impl Draft {
    /// Whether `base` is whole, and has the same data. Owners and the times of directories may differ, because each new copy
    /// and each temporary file changes those.
    pub fn has_data_of(&self, base: &Snapshot) -> bool {
        !base.is_damaged && data_of(&self.entries).eq(data_of(&base.entries))
    }
}

/// What counts of an entry.
#[derive(PartialEq)]
struct EntryData<'a> {
    path: &'a [u8],
    mode: u32,
    modified: Option<(i64, u32)>,
    kind: &'a Kind,
}

fn data_of(entries: &[Entry]) -> impl Iterator<Item = EntryData<'_>> {
    let exists = |path: Vec<u8>| entries.binary_search_by(|entry| entry.path.cmp(&path)).is_ok();
    let is_rebuilt = move |entry: &Entry| match entry.kind {
        Kind::File { bytes: 0, .. } if entry.path.ends_with(b"-wal") => true,
        Kind::File { .. } => wal_of_index(&entry.path).is_some_and(exists),
        _ => false,
    };
    entries.iter().filter(move |entry| !is_rebuilt(entry)).map(|entry| EntryData {
        path: &entry.path,
        mode: entry.mode & crate::tree::PERMISSIONS,
        modified: (entry.kind != Kind::Directory).then_some(entry.modified),
        kind: &entry.kind,
    })
}

pub(crate) fn is_wal_index(directory: BorrowedFd<'_>, name: &[u8]) -> bool {
    wal_of_index(name).is_some_and(|wal| fs::statat(directory, wal, AtFlags::SYMLINK_NOFOLLOW).is_ok())
}

fn wal_of_index(path: &[u8]) -> Option<Vec<u8>> {
    Some([path.strip_suffix(b"-shm")?, b"-wal"].concat())
}
