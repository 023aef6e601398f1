//! Reads what an instance has at one path, as the first content of a volume there.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io::{self, BufWriter, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use muster_core::volumes::is_database;
use rustix::fs::OFlags;
use rustix::io::Errno;
use tar::{EntryType, Header};

use super::{DEPTH_MAX, Entry, HOME, InstanceFiles, Place, is_gone, open, open_below};

/// SQLite adds these to the name of a database for its journals.
pub(super) const SQLITE_ENDINGS: [&str; 3] = ["-journal", "-shm", "-wal"];
/// As many as a snapshot can have.
const ENTRIES_MAX: u64 = 500_000;
/// A volume holds one file or directory for this much of its size.
const ENTRY_BYTES: u64 = 8 << 10;
const NOT_WRITTEN: &str = "it has written nothing there";

/// Gets an entry, the directory that has it, and its path in the volume.
type Visitor<'a> = dyn FnMut(&Entry, &File, &Path) -> io::Result<()> + 'a;

/// The first path of each file that has several, by its device and inode.
#[derive(Default)]
pub(super) struct Links(HashMap<(u64, u64), PathBuf>);

impl Links {
    /// The earlier path of the same file. Equal files of a package may share an inode, but must stay separate files.
    fn target(&mut self, entry: &Entry, path: &Path) -> Option<PathBuf> {
        let Entry { metadata, is_written, .. } = entry;
        if !is_written || !metadata.is_file() || metadata.nlink() == 1 {
            return None;
        }
        let first = self.0.entry((metadata.dev(), metadata.ino())).or_insert_with(|| path.to_owned());
        (first != path).then(|| first.clone())
    }
}

impl InstanceFiles {
    /// The room that the files at `path` need in a volume, in bytes.
    ///
    /// # Errors
    /// If the instance has written nothing there, or the files cannot become a volume.
    pub fn measure(&self, path: &str) -> io::Result<u64> {
        let mut entries = 0;
        let mut bytes = 0_u64;
        let mut has_written = false;
        let mut links = Links::default();
        self.visit(path, &mut |entry, _, path| {
            entries += 1;
            if entries > ENTRIES_MAX {
                return Err(io::Error::other(format!("there are more than {ENTRIES_MAX} files")));
            }
            if links.target(entry, path).is_none() {
                bytes = bytes.saturating_add(entry.metadata.len().max(ENTRY_BYTES));
            }
            has_written |= entry.is_written && entry.metadata.is_file();
            Ok(())
        })?;
        if has_written { Ok(bytes) } else { Err(io::Error::other(NOT_WRITTEN)) }
    }

    /// Writes the files at `path` as a tar, with those that came with the package or image. The instance must be paused.
    ///
    /// # Errors
    /// If a file cannot be read, or `out` fails. What was written may then look like a complete tar.
    pub fn archive(&self, path: &str, out: impl Write) -> io::Result<()> {
        let mut tar = tar::Builder::new(BufWriter::new(out));
        let mut links = Links::default();
        self.visit(path, &mut |entry, directory, path| {
            self.append(&mut tar, &mut links, entry, directory, path)
        })?;
        tar.into_inner()?.flush()
    }

    /// Adds an entry of `directory` under the name `path`. Special files are left out.
    pub(super) fn append(
        &self,
        tar: &mut tar::Builder<impl Write>,
        links: &mut Links,
        entry: &Entry,
        directory: &File,
        path: &Path,
    ) -> io::Result<()> {
        let Entry { name, metadata, .. } = entry;
        let mut header = self.header_of(metadata);
        if metadata.is_dir() {
            header.set_entry_type(EntryType::Directory);
            tar.append_data(&mut header, path, io::empty())
        } else if metadata.is_symlink() {
            header.set_entry_type(EntryType::Symlink);
            let target = rustix::fs::readlinkat(directory, name.as_os_str(), Vec::new())?;
            tar.append_link(&mut header, path, OsStr::from_bytes(target.as_bytes()))
        } else if let Some(first) = links.target(entry, path) {
            header.set_entry_type(EntryType::Link);
            tar.append_link(&mut header, path, first)
        } else if metadata.is_file() {
            header.set_size(metadata.len());
            let mut content = open(directory, name, OFlags::RDONLY)?.take(metadata.len());
            tar.append_data(&mut header, path, &mut content)?;
            if content.limit() == 0 { Ok(()) } else { Err(io::Error::other("a file has shrunk meanwhile")) }
        } else {
            Ok(())
        }
    }

    pub(super) fn header_of(&self, metadata: &Metadata) -> Header {
        let mut header = Header::new_gnu();
        header.set_mode(metadata.mode() & 0o7777);
        header.set_uid(self.id_inside(metadata.uid()));
        header.set_gid(self.id_inside(metadata.gid()));
        header.set_mtime(metadata.mtime().try_into().unwrap_or(0));
        header.set_size(0);
        header
    }

    fn visit(&self, path: &str, visitor: &mut Visitor<'_>) -> io::Result<()> {
        let path = self.working_dir.join(path);
        if !is_database(&path.to_string_lossy()) {
            let (place, directory) = self.directory_at(&path)?;
            let top = Entry { name: ".".into(), metadata: directory.metadata()?, is_written: false };
            visitor(&top, &directory, Path::new("."))?;
            return self.visit_all(place, &directory, Path::new(""), visitor);
        }
        let (place, directory) = self.directory_at(path.parent().unwrap_or(&path))?;
        if self.links_need_overlay && !place.is_overlay {
            return Err(io::Error::other(
                "with Docker, no single file can be a volume there: keep its directory",
            ));
        }
        let file = path.file_name().unwrap_or_default().as_bytes();
        for entry in self.entries(&directory)? {
            let entry = entry?;
            let Some(ending) = entry.name.as_bytes().strip_prefix(file) else { continue };
            if ending.is_empty() && !entry.metadata.is_file() {
                return Err(io::Error::other("a volume with such a name must be an SQLite file"));
            }
            if ending.is_empty() || SQLITE_ENDINGS.iter().any(|known| known.as_bytes() == ending) {
                visitor(&entry, &directory, Path::new(&entry.name))?;
            }
        }
        Ok(())
    }

    fn visit_all(
        &self,
        place: &Place,
        directory: &File,
        path: &Path,
        visitor: &mut Visitor<'_>,
    ) -> io::Result<()> {
        if directory.metadata()?.dev() != place.device {
            return Err(io::Error::other("another file system is mounted within it"));
        }
        if path.iter().count() > DEPTH_MAX {
            return Err(io::Error::other(format!("it has more than {DEPTH_MAX} levels of directories")));
        }
        for entry in self.entries(directory)? {
            let entry = entry?;
            let own = path.join(&entry.name);
            visitor(&entry, directory, &own)?;
            if entry.metadata.is_dir() {
                match open(directory, &entry.name, OFlags::DIRECTORY) {
                    Err(error) if is_gone(&error) => {}
                    below => self.visit_all(place, &below?, &own, visitor)?,
                }
            }
        }
        Ok(())
    }

    fn directory_at(&self, path: &Path) -> io::Result<(&Place, File)> {
        let is_of_process = self.working_dir.as_os_str().is_empty();
        if is_of_process && (path.is_absolute() || path.starts_with(HOME)) {
            return Err(io::Error::other(
                "with the process engine, a volume must be in the working directory",
            ));
        }
        let candidates =
            self.places.iter().filter_map(|place| Some((place, path.strip_prefix(&place.path).ok()?)));
        let deepest = candidates.min_by_key(|(_, rest)| rest.iter().count());
        let (place, rest) = deepest.ok_or_else(|| io::Error::other(NOT_WRITTEN))?;
        match open_below(&place.directory, rest) {
            Ok(directory) if directory.metadata()?.dev() == place.device => Ok((place, directory)),
            Ok(_) => Err(io::Error::other("it is within a volume, or read-only")),
            Err(error) if is_gone(&error) => Err(io::Error::other(NOT_WRITTEN)),
            Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::NOTDIR | Errno::LOOP)) => {
                Err(io::Error::other(
                    "it is a file or behind a link, but a volume is a directory or an SQLite file",
                ))
            }
            Err(error) => Err(error),
        }
    }

    /// A user or group of the host, as the instance sees it. Muster maps both alike, with one range.
    fn id_inside(&self, id: u32) -> u64 {
        let numbers: Vec<u64> = self.user_map.split_whitespace().filter_map(|it| it.parse().ok()).collect();
        match numbers[..] {
            [inside, outside, count] if (outside..outside + count).contains(&u64::from(id)) => {
                u64::from(id) - outside + inside
            }
            [_, _, _] => 0,
            _ => id.into(),
        }
    }
}
