//! Collects the entries of an archive, whatever its format, within the limits of a volume.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io::{self, Read};

use muster_image::tar_reader::Layout;

use super::SPARSENESS_MAX;
use crate::draft::{Draft, Staging};
use crate::tree::{self, Entry, FoundEntry, Kind, TreeSize, invalid};

const PAGE_BYTES: usize = 4 << 10;
const INODE_BYTES: u64 = 256;
/// With those that later entries replace, the files of an archive may take this many times the size of the volume.
const READ_SIZES_MAX: u64 = 4;
/// With its holes. A file of ext4 is shorter than 16 TiB.
const FILE_BYTES_MAX: u64 = 15 << 40;
pub(super) const LINK_BYTES_MAX: usize = 4095;

pub(super) struct Files {
    /// By path. It always has the top directory. A later entry replaces an earlier one, as when `tar` extracts them.
    pub(super) found: BTreeMap<Vec<u8>, Found>,
    /// Whether Muster has made the archive, so that every entry is meant as it is.
    pub(super) is_verbatim: bool,
    /// For the user: how the volume differs from the archive.
    pub(super) notes: BTreeSet<String>,
    pub(super) staging: Staging,
    size_bytes: u64,
    /// The size of all entries so far, including replaced ones.
    read_size: TreeSize,
    /// How large all further blocks may be, with their zeros.
    unread_bytes: u64,
    next_inode: u64,
}

#[derive(Clone)]
pub(super) struct Found {
    pub(super) file: FoundEntry,
    /// Whether it is a directory that only the paths of other entries name.
    pub(super) is_implied: bool,
    /// The size of the pages that are not all zeros.
    used_bytes: u64,
}

/// What an archive says about an entry of any kind.
pub(super) struct Description {
    pub(super) name: Vec<u8>,
    pub(super) mode: u32,
    pub(super) user: u32,
    pub(super) group: u32,
    pub(super) modified_s: i64,
}

impl Files {
    pub(super) fn new(size_bytes: u64, staging: Staging) -> Files {
        Files {
            found: BTreeMap::from([(Vec::new(), implied_directory(&[]))]),
            is_verbatim: false,
            notes: BTreeSet::new(),
            staging,
            size_bytes,
            read_size: TreeSize::new(size_bytes * READ_SIZES_MAX),
            unread_bytes: size_bytes * SPARSENESS_MAX,
            next_inode: 0,
        }
    }

    pub(super) fn note(&mut self, text: impl Into<String>) {
        self.notes.insert(text.into());
    }

    pub(super) fn add_directory(&mut self, description: Description) -> io::Result<()> {
        self.insert(description.of(Kind::Directory))
    }

    /// Stages the content of a file. `stored` has the parts of its layout.
    pub(super) fn add_file(
        &mut self,
        description: Description,
        mut layout: Layout,
        stored: &mut impl Read,
    ) -> io::Result<()> {
        let bytes = layout.bytes;
        if bytes > FILE_BYTES_MAX {
            return Err(invalid(format!("`{}` is longer than 15 TiB", tree::shown(&description.name))));
        }
        let mut blocks = Vec::new();
        let mut used_bytes = 0;
        let mut block = Vec::new();
        while let Some(number) = layout.read_block(stored, tree::BLOCK_BYTES as u64, &mut block)? {
            self.unread_bytes = self.unread_bytes.checked_sub(block.len() as u64).ok_or_else(too_large)?;
            let pages = block.chunks(PAGE_BYTES).filter(|page| !tree::is_zero(page)).count();
            let pages_bytes = (pages * PAGE_BYTES) as u64;
            used_bytes += pages_bytes;
            self.read_size.add_used(pages_bytes)?;
            self.read_size.add_blocks(pages.min(1))?;
            blocks.extend(self.staging.add(number, &block, None)?);
        }
        let mut found = description.of(Kind::File { bytes, blocks: blocks.into() });
        found.used_bytes = used_bytes;
        found.file.inode = Some(self.next_inode);
        self.next_inode += 1;
        self.insert(found)
    }

    pub(super) fn add_symlink(&mut self, description: Description, target: Vec<u8>) -> io::Result<()> {
        if !(1..=LINK_BYTES_MAX).contains(&target.len()) || target.contains(&0) {
            return Err(invalid(format!(
                "the link `{}` has no valid target",
                tree::shown(&description.name)
            )));
        }
        self.insert(description.of(Kind::Symlink(target)))
    }

    pub(super) fn add_hard_link(&mut self, name: Vec<u8>, target: &[u8]) -> io::Result<()> {
        let found = self.found.get(&clean(target)?).filter(|found| !found.is_directory()).cloned();
        let mut link = found.ok_or_else(|| invalid(format!("`{}` links to no file", tree::shown(&name))))?;
        link.file.entry.path = name;
        self.insert(link)
    }

    fn insert(&mut self, mut found: Found) -> io::Result<()> {
        let path = clean(&found.file.entry.path)?;
        let target: &[u8] = if let Kind::Symlink(target) = &found.file.entry.kind { target } else { &[] };
        self.read_size.add_entry(&path, target)?;
        let mut above = tree::parent(&path);
        while !self.found.contains_key(above) {
            self.read_size.add_entry(above, &[])?;
            self.found.insert(above.to_vec(), implied_directory(above));
            above = tree::parent(above);
        }
        found.file.entry.path.clone_from(&path);
        self.found.insert(path, found);
        Ok(())
    }

    pub(super) fn into_draft(self) -> io::Result<Draft> {
        let mut size = TreeSize::new(self.size_bytes / 8 * 9);
        let mut counted = HashSet::new();
        for found in self.found.values().skip(1) {
            size.add_used(if found.is_directory() { PAGE_BYTES as u64 } else { INODE_BYTES })?;
            if counted.insert(found.file.inode) {
                size.add_used(found.used_bytes)?;
            }
        }
        let entries = tree::arrange(self.found.into_values().map(|found| found.file).collect());
        tree::check(&entries)?;
        Ok(Draft { entries, used_bytes: size.used_bytes, staging: self.staging })
    }
}

impl Found {
    pub(super) fn is_directory(&self) -> bool {
        self.file.entry.kind == Kind::Directory
    }
}

impl Description {
    fn of(self, kind: Kind) -> Found {
        let Description { name, mode, user, group, modified_s } = self;
        let entry = Entry { path: name, mode, user, group, modified: (modified_s, 0), kind };
        Found { file: FoundEntry { entry, inode: None }, is_implied: false, used_bytes: 0 }
    }
}

pub(super) fn too_large() -> io::Error {
    invalid("the files are larger than the volume's `size_mb`")
}

fn implied_directory(path: &[u8]) -> Found {
    let description =
        Description { name: path.to_vec(), mode: 0o755 | tree::UNOWNED, user: 0, group: 0, modified_s: 0 };
    Found { is_implied: true, ..description.of(Kind::Directory) }
}

/// Removes `.` and empty names from a path, which also makes it relative. Refuses a path that could lead out of the volume.
fn clean(path: &[u8]) -> io::Result<Vec<u8>> {
    let names: Vec<_> =
        path.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b".")).collect();
    if names.iter().any(|name| *name == b".." || name.len() > 255 || name.contains(&0)) {
        return Err(invalid(format!("`{}` is not a plain relative path", tree::shown(path))));
    }
    Ok(names.join(&b'/'))
}
