//! What a snapshot says about files. Their content is in blocks at fixed offsets, because databases change pages in place.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub(crate) const BLOCK_BYTES: usize = 64 << 10;
/// This limit and those on blocks, names and paths bound the memory that a tree takes.
pub const ENTRIES_MAX: usize = 500_000;
const BLOCKS_MAX: usize = 1 << 20;
const NAMES_BYTES_MAX: usize = 64 << 20;
/// With the directory of a copy in front, a path still fits `PATH_MAX`.
const PATH_BYTES_MAX: usize = 3_900;
/// The deepest nesting of directories. A capture holds a file descriptor for each level.
pub(crate) const DEPTH_MAX: usize = 100;

/// A truncated BLAKE3 hash. Blocks are compared only within one volume, so a collision could harm only whoever made it.
pub(crate) type Hash = [u8; 16];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Block {
    /// The block's offset in its file, in blocks. A block that has only zeros is left out.
    pub(crate) number: u64,
    pub(crate) hash: Hash,
}

/// The bits of [`Entry::mode`] that a file system has.
pub(crate) const PERMISSIONS: u32 = 0o7777;
/// A bit of [`Entry::mode`]: the imported archive names no owner for the entry, so it belongs to the app's user.
pub(crate) const UNOWNED: u32 = 1 << 16;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// Names with `/` between them. Empty for the top directory.
    #[serde(with = "serde_bytes")]
    pub(crate) path: Vec<u8>,
    pub(crate) mode: u32,
    pub(crate) user: u32,
    pub(crate) group: u32,
    /// The modification time, as seconds since the epoch and nanoseconds.
    pub(crate) modified: (i64, u32),
    pub(crate) kind: Kind,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    Directory,
    File {
        bytes: u64,
        blocks: Arc<[Block]>,
    },
    Symlink(#[serde(with = "serde_bytes")] Vec<u8>),
    /// Another name of the earlier file with this path.
    HardLink(#[serde(with = "serde_bytes")] Vec<u8>),
}

/// An entry as a capture or an import finds it: each name of a file is still a [`Kind::File`].
#[derive(Clone, Debug)]
pub(crate) struct FoundEntry {
    pub(crate) entry: Entry,
    /// A number that all names of one file share. `None` if the entry can have no other name.
    pub(crate) inode: Option<u64>,
}

impl Entry {
    pub(crate) fn blocks(&self) -> &[Block] {
        match &self.kind {
            Kind::File { blocks, .. } => blocks,
            Kind::Directory | Kind::Symlink(_) | Kind::HardLink(_) => &[],
        }
    }
}

pub(crate) fn hash(bytes: &[u8]) -> Hash {
    *blake3::hash(bytes).as_bytes().first_chunk().expect("a hash has 32 bytes")
}

pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
    *bytes == ZEROS[..bytes.len()]
}

pub(crate) fn parent(path: &[u8]) -> &[u8] {
    &path[..path.iter().rposition(|byte| *byte == b'/').unwrap_or(0)]
}

pub(crate) fn invalid(problem: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, problem.into())
}

/// Sorts entries by path, so that a directory precedes its content. Of the names of one file, the first one stays a file, and
/// the others become hard links to it.
pub(crate) fn arrange(mut found: Vec<FoundEntry>) -> Vec<Entry> {
    found.sort_unstable_by(|one, other| one.entry.path.cmp(&other.entry.path));
    let mut first_paths: HashMap<u64, Vec<u8>> = HashMap::new();
    let link = |FoundEntry { mut entry, inode }| {
        if let Some(inode) = inode {
            let first = first_paths.entry(inode).or_insert_with(|| entry.path.clone());
            if *first != entry.path {
                entry.kind = Kind::HardLink(first.clone());
            }
        }
        entry
    };
    found.into_iter().map(link).collect()
}

/// Refuses a tree that could lead out of its directory: each entry has a plain name, in a directory of the tree.
pub(crate) fn check(entries: &[Entry]) -> io::Result<()> {
    if entries.is_empty() {
        return Err(invalid("there is no top directory"));
    }
    for (at, entry) in entries.iter().enumerate() {
        if !may_follow(&entries[..at], entry) {
            return Err(invalid(format!("`{}` is not within a directory", shown(&entry.path))));
        }
    }
    Ok(())
}

/// Whether an entry sorts after the `earlier` ones, which must include its directory and the target of its hard link.
fn may_follow(earlier: &[Entry], entry: &Entry) -> bool {
    let Some(previous) = earlier.last() else {
        return entry.path.is_empty() && entry.kind == Kind::Directory;
    };
    let kind_of = |path: &[u8]| {
        earlier.binary_search_by(|other| other.path.as_slice().cmp(path)).ok().map(|at| &earlier[at].kind)
    };
    let is_plain = entry.path.split(|byte| *byte == b'/').all(|name| !matches!(name, b"" | b"." | b".."));
    let has_target = match &entry.kind {
        Kind::HardLink(target) => matches!(kind_of(target), Some(Kind::File { .. })),
        Kind::Directory | Kind::File { .. } | Kind::Symlink(_) => true,
    };
    previous.path < entry.path
        && is_plain
        && has_target
        && kind_of(parent(&entry.path)) == Some(&Kind::Directory)
}

/// A tenant's path for an error message, shortened and with its control characters escaped.
pub(crate) fn shown(path: &[u8]) -> String {
    String::from_utf8_lossy(path).chars().take(100).flat_map(char::escape_debug).collect()
}

/// The size of a tree while it is read. Each addition fails if it exceeds a limit.
#[derive(Debug)]
pub(crate) struct TreeSize {
    pub(crate) entries: usize,
    blocks: usize,
    names_bytes: usize,
    pub(crate) used_bytes: u64,
    used_max: u64,
}

impl TreeSize {
    pub(crate) fn new(used_max: u64) -> TreeSize {
        TreeSize { entries: 0, blocks: 0, names_bytes: 0, used_bytes: 0, used_max }
    }

    pub(crate) fn add_entry(&mut self, path: &[u8], target: &[u8]) -> io::Result<()> {
        self.entries += 1;
        self.names_bytes += path.len() + target.len();
        if path.len() > PATH_BYTES_MAX || path.iter().filter(|byte| **byte == b'/').count() >= DEPTH_MAX {
            return Err(invalid(format!(
                "the path `{}…` has more than {PATH_BYTES_MAX} bytes or {DEPTH_MAX} levels",
                shown(path)
            )));
        }
        if self.entries > ENTRIES_MAX || self.names_bytes > NAMES_BYTES_MAX {
            return Err(invalid(format!("there are more than {ENTRIES_MAX} files, or 64 MiB of names")));
        }
        Ok(())
    }

    pub(crate) fn add_blocks(&mut self, count: usize) -> io::Result<()> {
        self.blocks += count;
        if self.blocks > BLOCKS_MAX {
            return Err(invalid(format!("the files have more than {BLOCKS_MAX} blocks of up to 64 KiB")));
        }
        Ok(())
    }

    pub(crate) fn add_used(&mut self, bytes: u64) -> io::Result<()> {
        self.used_bytes = self.used_bytes.saturating_add(bytes);
        if self.used_bytes > self.used_max {
            return Err(invalid("the files take more than the volume's `size_mb`"));
        }
        Ok(())
    }
}
