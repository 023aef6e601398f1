//! A file of a package, and how it is written to a tar. The same files always give the same bytes.

use std::fs::{self, File, Metadata};
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use flate2::Compression;
use flate2::write::GzEncoder;
use tar::{Builder, EntryType, Header};

use super::platform;
use crate::failure::Failure;

/// A file's time advances in steps of a few milliseconds, or of up to 2 s on a file system that keeps no fractions.
const FINE_STEP: Duration = Duration::from_millis(20);
const COARSE_STEP: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    /// In the package.
    pub(super) path: PathBuf,
    /// On this machine.
    pub(super) from: PathBuf,
    pub(super) bytes: u64,
    pub(super) is_link: bool,
    /// Changes whenever the file does. `None` if the file is so new that another change might not show.
    pub(super) stamp: Option<[u128; 2]>,
}

impl Entry {
    pub(super) fn new(path: PathBuf, from: PathBuf) -> Result<Entry, Failure> {
        let found = fs::symlink_metadata(&from);
        let found = found.map_err(|why| Failure::failed(format!("cannot pack {}: {why}", from.display())))?;
        Ok(Entry { path, from, bytes: found.len(), is_link: found.is_symlink(), stamp: stamp(&found) })
    }

    pub(super) fn append_to(&self, tar: &mut Builder<impl Write>) -> Result<(), Failure> {
        let Entry { path, from, .. } = self;
        let mut add = || {
            let found = fs::symlink_metadata(from)?;
            let mut header = Header::new_gnu();
            if found.is_symlink() {
                header.set_entry_type(EntryType::Symlink);
                header.set_mode(0o777);
                header.set_size(0);
                return tar.append_link(&mut header, path, fs::read_link(from)?);
            }
            if !found.is_file() {
                return Err(io::Error::other("it is not a file, a directory or a link"));
            }
            let mut file = File::open(from)?;
            let mode = platform::mode(&mut file)?;
            let usual = if mode & 0o111 != 0 { 0o755 } else { 0o644 };
            // Some programs refuse a private key that others may read.
            header.set_mode(if mode & 0o077 == 0 { usual & 0o700 } else { usual });
            header.set_size(found.len());
            tar.append_data(&mut header, path, &file)?;
            if file.metadata()?.len() == found.len() {
                Ok(())
            } else {
                Err(io::Error::other("it changed while it was read"))
            }
        };
        add().map_err(|why| Failure::failed(format!("cannot pack {}: {why}", from.display())))
    }
}

fn stamp(found: &Metadata) -> Option<[u128; 2]> {
    let modified = found.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
    // No program can set this time, as `cp -p` does with the other one.
    #[cfg(unix)]
    let changed = {
        use std::os::unix::fs::MetadataExt;
        Duration::new(found.ctime().try_into().ok()?, found.ctime_nsec().try_into().ok()?)
    };
    #[cfg(not(unix))]
    let changed = modified;
    let step = if changed.subsec_nanos() == 0 { COARSE_STEP } else { FINE_STEP };
    (UNIX_EPOCH + changed + step < SystemTime::now()).then_some([modified.as_nanos(), changed.as_nanos()])
}

pub(super) fn total_bytes(entries: &[Entry]) -> u64 {
    entries.iter().map(|entry| entry.bytes).sum()
}

pub(super) fn write_archive(entries: &[Entry], level: Compression, to: impl Write) -> Result<(), Failure> {
    let mut tar = Builder::new(GzEncoder::new(to, level));
    entries.iter().try_for_each(|entry| entry.append_to(&mut tar))?;
    tar.into_inner()
        .and_then(GzEncoder::finish)
        .and_then(|mut to| to.flush())
        .map_err(|why| cannot_pack(&why))
}

pub(super) fn cannot_pack(why: &io::Error) -> Failure {
    Failure::failed(format!("cannot write the package: {why}"))
}
