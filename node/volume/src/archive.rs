//! Snapshots as archives: imports, exports, and the first content of a volume. An import opens no path that the archive names.
//!
//! [`from_tar`] and [`from_zip`] add entries to [`Files`], and [`tidy`] removes what the user has not meant.

mod files;
mod from_tar;
mod from_zip;
mod tidy;

use std::ffi::OsStr;
use std::io::{self, BufRead, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use muster_image::PackageError;
use muster_image::compression::{decompressed, format_of, peek};
use muster_image::tarball::SizeCappedReader;
use muster_util::disk::Disk;
use tar::{EntryType, Header};

use self::files::{Files, too_large};
use crate::draft::{Draft, Staging};
use crate::holes;
use crate::packs::{BlockReader, Store};
use crate::snapshot::Snapshot;
use crate::tree::{self, BLOCK_BYTES, Block, Entry, Hash, Kind, invalid};

/// With the zeros that it stores, an archive may be this many times the size of the volume.
const SPARSENESS_MAX: u64 = 16;
/// The memory for Zstandard, as a power of two: the 128 MiB that `zstd --long` and `zstd --ultra` need.
const WINDOW_LOG_MAX: u32 = 27;
const SQLITE: &[u8] = b"SQLite format 3\0";

/// Reads a tar or a zip, with or without gzip or Zstandard, for a volume of this size. Every entry keeps its path. `scratch` is a
/// directory for temporary files.
///
/// # Errors
/// [`io::ErrorKind::InvalidData`] if the archive is malformed, incomplete or too large.
pub fn import(archive: impl Read, size_bytes: u64, scratch: &Path, disk: &Disk) -> io::Result<Draft> {
    read(archive, size_bytes, scratch, disk).map_err(explained)?.into_draft()
}

/// Like [`import`], for an archive that a person has made. It loses the metadata files of macOS, and a directory around all
/// files that has one of `volume_names`. Also returns notes for that person on what was changed, or looks like a mistake.
///
/// # Errors
/// As [`import`], and if the archive has no entries.
pub fn import_upload(
    archive: impl Read,
    volume_names: &[String],
    size_bytes: u64,
    scratch: &Path,
    disk: &Disk,
) -> io::Result<(Draft, Vec<String>)> {
    let mut files = read(archive, size_bytes, scratch, disk).map_err(explained)?;
    files.tidy(volume_names)?;
    let notes = files.notes.iter().cloned().collect();
    Ok((files.into_draft()?, notes))
}

/// Like [`import`], for the files that a package has at the volume's path. `archive` is `None` if it has none there.
///
/// # Errors
/// As [`import`].
pub fn seed(archive: Option<impl Read>, size_bytes: u64, scratch: &Path, disk: &Disk) -> io::Result<Draft> {
    let mut draft = match archive {
        Some(archive) => import(archive, size_bytes, scratch, disk)?,
        // Two blocks of zeros are an empty tar.
        None => import([0; 1024].as_slice(), size_bytes, scratch, disk)?,
    };
    // The files of packages are read-only, but the app must be able to write to those of its volume.
    draft.entries.iter_mut().for_each(|entry| entry.mode |= 0o200);
    if let [top] = draft.entries.as_mut_slice() {
        top.mode = 0o777;
    }
    Ok(draft)
}

fn read(archive: impl Read, size_bytes: u64, scratch: &Path, disk: &Disk) -> io::Result<Files> {
    // One more size of the volume is left for headers and padding.
    let bytes_max = size_bytes * (SPARSENESS_MAX + 1);
    let plain = decompressed(SizeCappedReader::new(archive, bytes_max), WINDOW_LOG_MAX)?;
    let (start, mut plain) = peek(SizeCappedReader::new(plain, bytes_max))?;
    let mut files = Files::new(size_bytes, Staging::new(scratch, disk)?);
    if muster_image::tar_reader::is_start(&start) {
        from_tar::read(&mut plain, &mut files)?;
    } else if from_zip::is_start(&start) {
        from_zip::read(&mut plain, scratch, disk, &mut files)?;
    } else {
        return Err(no_archive(&start));
    }
    Ok(files)
}

fn no_archive(start: &[u8]) -> io::Error {
    match format_of(start) {
        Some(format) => invalid(format!(
            "it is compressed with {format}, and Muster reads a tar or a zip with at most one layer of gzip or Zstandard. \
             Unpack it, and import the tar or the directory"
        )),
        None if start.is_empty() => incomplete("it is empty"),
        None if start.starts_with(SQLITE) => {
            invalid("it is an SQLite file: give its path to `muster volume import`, or put it in a tar")
        }
        None => invalid("it is neither a tar nor a zip file: put it in a directory, and import that"),
    }
}

/// Blames the archive for the errors of its decoders. Those of the connection and the disk have other kinds, and stay.
fn explained(error: io::Error) -> io::Error {
    match error.kind() {
        _ if error.get_ref().is_some_and(|cause| cause.is::<PackageError>()) => too_large(),
        io::ErrorKind::UnexpectedEof => incomplete("it ends too early"),
        io::ErrorKind::Other | io::ErrorKind::InvalidInput => {
            incomplete(&tree::shown(error.to_string().as_bytes()))
        }
        _ => error,
    }
}

fn incomplete(why: &str) -> io::Error {
    invalid(format!("it is not a complete tar or zip file: {why}. Make or copy the archive again"))
}

impl Snapshot {
    /// Writes the snapshot as a tar.
    ///
    /// # Errors
    /// If the store or `out` fails. The archive then lacks its end, so that readers notice.
    pub fn export(&self, store: &mut dyn Store, out: &mut dyn Write) -> io::Result<()> {
        let mut reader = BlockReader::new(store, &self.packs);
        write_tar(&self.entries, &mut |hash| Ok(reader.read(self.blocks[hash])?.to_vec()), out)
    }
}

impl Draft {
    /// Like [`Snapshot::export`], for a draft without a base.
    ///
    /// # Errors
    /// If its temporary file or `out` fails.
    pub fn export(&self, out: &mut dyn Write) -> io::Result<()> {
        write_tar(&self.entries, &mut |hash| self.staging.read(hash), out)
    }
}

type ReadBlock<'a> = dyn FnMut(&Hash) -> io::Result<Vec<u8>> + 'a;

fn write_tar(entries: &[Entry], read: &mut ReadBlock<'_>, out: &mut dyn Write) -> io::Result<()> {
    // A builder would end the archive when it is dropped, even after an error.
    let mut tar = std::mem::ManuallyDrop::new(tar::Builder::new(out));
    for entry in entries {
        let mut header = Header::new_gnu();
        header.set_mode(entry.mode & tree::PERMISSIONS);
        header.set_uid(entry.user.into());
        header.set_gid(entry.group.into());
        header.set_mtime(entry.modified.0.try_into().unwrap_or(0));
        header.set_size(0);
        // An import recognizes an export by the name `.`.
        let path =
            Path::new(if entry.path.is_empty() { ".".as_ref() } else { OsStr::from_bytes(&entry.path) });
        match &entry.kind {
            Kind::Directory => {
                header.set_entry_type(EntryType::Directory);
                tar.append_data(&mut header, path, io::empty())?;
            }
            Kind::File { bytes, blocks } if holes::prevail(*bytes, blocks) => {
                let sparse = holes::leave_out(&mut header, *bytes, blocks);
                let file =
                    FileReader { read, blocks: &sparse.blocks, number: 0, rest: io::Cursor::default() };
                tar.append_data(&mut header, path, sparse.map.as_slice().chain(file.take(sparse.bytes)))?;
            }
            Kind::File { bytes, blocks } => {
                header.set_size(*bytes);
                let file = FileReader { read, blocks, number: 0, rest: io::Cursor::default() };
                tar.append_data(&mut header, path, file.take(*bytes))?;
            }
            Kind::Symlink(target) | Kind::HardLink(target) => {
                let is_hard = matches!(entry.kind, Kind::HardLink(_));
                header.set_entry_type(if is_hard { EntryType::Link } else { EntryType::Symlink });
                tar.append_link(&mut header, path, OsStr::from_bytes(target))?;
            }
        }
    }
    tar.finish()
}

/// The content of a file, followed by zeros without end.
struct FileReader<'a, 'r> {
    read: &'a mut ReadBlock<'r>,
    /// The blocks that are still to be read.
    blocks: &'a [Block],
    /// The number of the next block, which may be a hole.
    number: u64,
    /// The unread part of the current block.
    rest: io::Cursor<Vec<u8>>,
}

impl Read for FileReader<'_, '_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.rest.fill_buf()?.is_empty() {
            let mut content = Vec::new();
            if let [block, later @ ..] = self.blocks
                && block.number == self.number
            {
                content = (self.read)(&block.hash)?;
                self.blocks = later;
            }
            content.resize(BLOCK_BYTES, 0);
            self.rest = io::Cursor::new(content);
            self.number += 1;
        }
        self.rest.read(into)
    }
}

#[cfg(test)]
mod tests;
