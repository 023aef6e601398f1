//! Reads a zip file. Its list of entries is at its end, so it is first copied to a temporary file.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

use muster_image::compression::peek;
use muster_util::disk::Disk;
use zip::read::{ArchiveOffset, Config, ZipFile};
use zip::result::ZipError;
use zip::unstable::read::ZipIterable;
use zip::{ExtraField, SUPPORTED_COMPRESSION_METHODS, System, ZipReadOptions};

use muster_image::tar_reader::Layout;

use super::files::{Description, Files, LINK_BYTES_MAX};
use crate::tree::{self, invalid};

const LISTED_ENTRY: &[u8] = b"PK\x01\x02";
const COPY_BYTES: u64 = 1 << 20;
const TYPE_BITS: u32 = 0o170_000;
const DIRECTORY_TYPE: u32 = 0o040_000;

/// Whether these bytes begin the first entry of a zip, or the end of an empty one.
pub(super) fn is_start(start: &[u8]) -> bool {
    start.starts_with(b"PK\x03\x04") || start.starts_with(b"PK\x05\x06")
}

pub(super) fn read(input: &mut impl Read, scratch: &Path, disk: &Disk, files: &mut Files) -> io::Result<()> {
    let copy = copy_to_disk(input, scratch, &disk.of(scratch))?;
    let mut unread = copy.metadata()?.len();
    // If it were searched for, a zip within a truncated one could be taken for the whole.
    let config = Config { archive_offset: ArchiveOffset::Known(0) };
    // `ZipArchive` would keep all entries in memory, however many there are.
    let mut archive = ZipIterable::try_new(BufReader::new(copy), config).map_err(refusal)?;
    let entries = archive.files().map_err(refusal)?;
    while let Some(entry) = entries.next() {
        let entry = entry.map_err(refusal)?;
        // Some programs let the count overflow at 65,536.
        if entries.is_empty() && peek(entries.reader_mut())?.0.starts_with(LISTED_ENTRY) {
            return Err(unreadable("it has more files than it counts"));
        }
        if entry.encrypted() || !SUPPORTED_COMPRESSION_METHODS.contains(&entry.compression()) {
            return Err(unreadable("it is encrypted, or compressed with a method other than Deflate"));
        }
        // Otherwise a small archive could have the same bytes decompressed for hours.
        unread =
            unread.checked_sub(entry.compressed_size()).ok_or_else(|| unreadable("its files overlap"))?;
        let file = entry.with_reader(entries.reader_mut(), ZipReadOptions::new()).map_err(refusal)?;
        read_entry(file, files)?;
    }
    Ok(())
}

fn copy_to_disk(input: &mut impl Read, scratch: &Path, disk: &Disk) -> io::Result<File> {
    let mut copy = tempfile::tempfile_in(scratch)?;
    loop {
        disk.room_for(COPY_BYTES)?;
        if io::copy(&mut input.by_ref().take(COPY_BYTES), &mut copy)? < COPY_BYTES {
            return Ok(copy);
        }
    }
}

fn read_entry<R: Read>(mut entry: ZipFile<'_, R>, files: &mut Files) -> io::Result<()> {
    let unix_mode = if entry.system() == System::Dos { 0 } else { entry.unix_mode().unwrap_or(0) };
    let mut name = entry.name_raw().to_vec();
    // On Unix, a name is any bytes. Elsewhere, it is text, and may have backslashes between its parts.
    if unix_mode & TYPE_BITS == 0 {
        if str::from_utf8(&name).is_err() {
            files.note("warning: names that are not in UTF-8 were read in code page 437");
        }
        name = entry.name().map_err(refusal)?.replace('\\', "/").into_bytes();
    }
    let is_directory = name.ends_with(b"/") || unix_mode & TYPE_BITS == DIRECTORY_TYPE;
    let default_mode = if is_directory { 0o755 } else { 0o644 };
    let permissions = if unix_mode & 0o777 == 0 { default_mode } else { unix_mode & tree::PERMISSIONS };
    // A zip has no owners.
    let mode = permissions | tree::UNOWNED;
    let shown = tree::shown(&name);
    let description =
        Description { name, mode, user: 0, group: 0, modified_s: modified_s(&entry).unwrap_or(0) };
    if is_directory {
        return files.add_directory(description);
    }
    if entry.is_symlink() {
        let mut target = Vec::new();
        entry.by_ref().take(LINK_BYTES_MAX as u64 + 1).read_to_end(&mut target)?;
        files.add_symlink(description, target)?;
    } else {
        files.add_file(description, Layout::whole(entry.size()), &mut entry)?;
    }
    // The read at the end compares the checksum.
    match entry.read(&mut [0]) {
        Ok(0) => Ok(()),
        _ => Err(invalid(format!("`{shown}` is damaged: make the archive again"))),
    }
}

/// Without the extended field, a time has no zone, and is taken as UTC.
fn modified_s<R: Read>(entry: &ZipFile<'_, R>) -> Option<i64> {
    let extended = entry.extra_data_fields().find_map(|field| match field {
        ExtraField::ExtendedTimestamp(times) => times.mod_time(),
        _ => None,
    });
    if let Some(seconds) = extended {
        return Some(seconds.into());
    }
    let time: jiff::Timestamp = format!("{}Z", entry.last_modified()?).parse().ok()?;
    Some(time.as_second())
}

fn refusal(error: ZipError) -> io::Error {
    match error {
        ZipError::Io(error) => error,
        ZipError::UnsupportedArchive(why) => unreadable(why),
        _ => io::ErrorKind::UnexpectedEof.into(),
    }
}

fn unreadable(why: &str) -> io::Error {
    invalid(format!("the zip file cannot be read: {why}. Unpack it, and import the directory"))
}
