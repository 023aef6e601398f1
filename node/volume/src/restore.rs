//! Writes the files of a snapshot into an empty directory.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Timespec, Timestamps};
use serde::{Deserialize, Serialize};

use crate::layout::PAGE_BYTES;
use crate::packs::{self, Location, Store};
use crate::snapshot::Snapshot;
use crate::tree::{self, BLOCK_BYTES, Entry, Kind};

/// How many user and group ids a container image has.
const IDS: u32 = 65_535;

/// Whom the files of a copy belong to on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Owners {
    /// One user and group, for an instance that has no other.
    All(u32, u32),
    /// The user and group ids in the snapshot, plus this number.
    Shifted(u32),
}

/// A block that is to be copied from a pack into a file.
pub(crate) struct BlockWrite<'a> {
    path: &'a [u8],
    offset: u64,
    pub(crate) location: Location,
}

impl Snapshot {
    /// Whether it is an import with entries for which the archive names no owner.
    pub fn has_unowned(&self) -> bool {
        self.entries.iter().any(|entry| entry.mode & tree::UNOWNED != 0)
    }

    /// Gives those entries to the app's user.
    pub fn give_unowned_to(&mut self, user: u32) {
        for entry in self.entries.iter_mut().filter(|entry| entry.mode & tree::UNOWNED != 0) {
            entry.user = user;
        }
    }

    /// Writes the files into `root`, and returns once they are durable. No other process may use the directory meanwhile.
    ///
    /// # Errors
    /// If the store or the file system fails.
    pub fn restore(&self, root: &Path, owners: Owners, store: &mut dyn Store) -> io::Result<()> {
        let top = File::open(root)?;
        // This path is short however long the data directory's is, so the paths of all entries fit `PATH_MAX`.
        let root = PathBuf::from(format!("/proc/self/fd/{}/.", top.as_raw_fd()));
        let at =
            |path: &[u8]| if path.is_empty() { root.clone() } else { root.join(OsStr::from_bytes(path)) };
        for entry in &self.entries[1..] {
            match &entry.kind {
                Kind::Directory => fs::DirBuilder::new().mode(0o700).create(at(&entry.path))?,
                Kind::File { bytes, .. } => {
                    File::options()
                        .write(true)
                        .create_new(true)
                        .mode(0o600)
                        .open(at(&entry.path))?
                        .set_len(*bytes)?;
                }
                Kind::HardLink(target) => fs::hard_link(at(target), at(&entry.path))?,
                Kind::Symlink(target) => symlink(OsStr::from_bytes(target), at(&entry.path))?,
            }
        }
        for writes in self.writes_by_pack() {
            let content = packs::load(store, &self.packs, writes[0].location.pack)?;
            for writes in writes.chunk_by(|one, other| one.path == other.path) {
                let file = File::options().write(true).open(at(writes[0].path))?;
                for write in writes {
                    write_sparse(&file, write.offset, write.location.within(&content)?)?;
                }
            }
        }
        // A directory comes after its content, because its mode and owner may lock the node out.
        for entry in self.entries.iter().rev().filter(|entry| !matches!(entry.kind, Kind::HardLink(_))) {
            set_metadata(&at(&entry.path), entry, owners)?;
        }
        crate::sync::all_in(&top)
    }

    /// Groups all blocks by their packs, so that each pack is loaded only once. The packs are in the order in which the files
    /// first need them. So a file is written from its start to its end, apart from blocks that later snapshots have replaced.
    pub(crate) fn writes_by_pack(&self) -> Vec<Vec<BlockWrite<'_>>> {
        let mut groups: Vec<Vec<BlockWrite<'_>>> = Vec::new();
        let mut group_of_pack = HashMap::new();
        for entry in &self.entries {
            for block in entry.blocks() {
                let location = self.blocks[&block.hash];
                let offset = block.number.saturating_mul(BLOCK_BYTES as u64);
                let group = *group_of_pack.entry(location.pack).or_insert(groups.len());
                if group == groups.len() {
                    groups.push(Vec::new());
                }
                groups[group].push(BlockWrite { path: &entry.path, offset, location });
            }
        }
        groups
    }
}

/// Leaves out pages of zeros, so that a sparse file takes no more room than it did.
fn write_sparse(file: &File, mut offset: u64, block: &[u8]) -> io::Result<()> {
    if !block.chunks(PAGE_BYTES).any(tree::is_zero) {
        return file.write_all_at(block, offset);
    }
    for page in block.chunks(PAGE_BYTES) {
        if !tree::is_zero(page) {
            file.write_all_at(page, offset)?;
        }
        offset = offset.saturating_add(page.len() as u64);
    }
    Ok(())
}

/// Sets a file's mode, times and owner. The owner comes last, because the node may not be able to change the file afterwards.
fn set_metadata(path: &Path, entry: &Entry, owners: Owners) -> io::Result<()> {
    match entry.kind {
        Kind::Symlink(_) => {}
        Kind::Directory => fs::set_permissions(path, Permissions::from_mode(entry.mode & 0o3777))?,
        // No file becomes a set-user-ID program of the host.
        Kind::File { .. } | Kind::HardLink(_) => {
            fs::set_permissions(path, Permissions::from_mode(entry.mode & 0o777))?
        }
    }
    let (tv_sec, nanos) = entry.modified;
    let time = Timespec { tv_sec, tv_nsec: nanos.min(999_999_999).into() };
    let times = Timestamps { last_access: time, last_modification: time };
    rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?;
    let (user, group) = match owners {
        Owners::All(user, group) => (user, group),
        Owners::Shifted(base) => (base + entry.user.min(IDS - 1), base + entry.group.min(IDS - 1)),
    };
    lchown(path, Some(user), Some(group)).map_err(|error| {
        io::Error::new(error.kind(), format!("the node cannot give files to the user {user}: {error}"))
    })
}
