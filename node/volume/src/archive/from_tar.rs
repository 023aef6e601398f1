//! Reads the files of a tar.

use std::io::{self, Read};
use std::mem::take;

use muster_image::tar_reader::{self, EXTENSION_BYTES_MAX, Entry};

use super::files::{Description, Files};
use crate::tree::{self, invalid};

/// Reads to the end of the input, so that checksums are verified, and tars that were joined with `cat` are read whole.
pub(super) fn read(input: &mut impl Read, files: &mut Files) -> io::Result<()> {
    let mut has_ended = false;
    while tar_reader::read(input, |entry| {
        has_ended = false;
        add(entry, files)
    })? {
        has_ended = true;
    }
    // A tar ends with a block of zeros. Without one, it was cut off.
    if has_ended { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

fn add(entry: &mut Entry<'_>, files: &mut Files) -> io::Result<()> {
    let description = Description {
        name: take(&mut entry.name),
        mode: entry.mode & tree::PERMISSIONS,
        user: entry.user,
        group: entry.group,
        modified_s: entry.modified_s,
    };
    // Other programs write `./`.
    files.is_verbatim |= description.name == b"." && entry.header.as_gnu().is_some();
    match entry.header.entry_type().as_byte() {
        b'5' => files.add_directory(description)?,
        b'0' if description.name.ends_with(b"/") => files.add_directory(description)?,
        b'D' => {
            entry.stored.by_ref().take(EXTENSION_BYTES_MAX).read_to_end(&mut entry.listing)?;
            files.add_directory(description)?;
        }
        b'0' | b'7' | b'S' => files.add_file(description, take(&mut entry.layout), &mut entry.stored)?,
        b'1' => files.add_hard_link(description.name, &entry.target)?,
        b'2' => files.add_symlink(description, take(&mut entry.target))?,
        b'3' | b'4' | b'6' => files.note("devices and named pipes were left out"),
        _ => {
            let name = tree::shown(&description.name);
            return Err(invalid(format!("`{name}` is no whole file, directory or link")));
        }
    }
    if entry.listing.split(|byte| *byte == 0).any(|name| name.starts_with(b"N")) {
        files.note("warning: the archive is incremental, and lacks some files of its directories");
    }
    Ok(())
}
