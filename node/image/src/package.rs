//! A stored package with a program: its dependencies, and the modification times of its files.

use std::io::Read;
use std::path::{Path, PathBuf};

use muster_core::ids::PackageDigest;
use muster_core::packages::DEPENDENCIES_FILE;

use crate::tarball::{self, PackageError};

/// The start of 1980. A zip file cannot hold an earlier time, and archives that are reproducible have such times.
pub const TIME_MIN: u64 = 315_532_800;
/// Enough for the first entry of a tar.
const HEAD_BYTES: u64 = 64 << 10;

#[derive(Clone, Debug)]
pub struct StoredPackage {
    /// Its digest must have been checked.
    pub file: PathBuf,
    /// For files that have no time of their own, in seconds.
    pub time: u64,
    /// Their files appear beside the package's own.
    pub dependencies: Option<(PackageDigest, Box<StoredPackage>)>,
}

impl StoredPackage {
    /// Without dependencies.
    pub fn new(file: &Path, time: u64) -> Self {
        StoredPackage { file: file.to_owned(), time, dependencies: None }
    }
}

/// The modification time that a file gets, in seconds. Python compares a time of its own with the one in compiled files.
pub fn file_time(header: &tar::Header, default: u64) -> u64 {
    header.mtime().ok().filter(|time| *time > TIME_MIN).map_or(default, |time| time.min(u32::MAX.into()))
}

/// The dependencies that the first entry of a package names. `None` also if it is no archive.
pub fn dependencies(file: &Path) -> Result<Option<PackageDigest>, PackageError> {
    let mut archive = tar::Archive::new(tarball::open(file, u64::MAX)?.take(HEAD_BYTES));
    let first = archive.entries()?.next().and_then(Result::ok);
    let is_reference =
        |entry: &tar::Entry<'_, _>| entry.path().is_ok_and(|path| path == Path::new(DEPENDENCIES_FILE));
    let Some(entry) = first.filter(is_reference) else { return Ok(None) };
    let digest = std::io::read_to_string(entry).ok().and_then(|text| text.trim().parse().ok());
    let problem = "must contain the digest of a package";
    digest.map(Some).ok_or_else(|| PackageError::Refused { path: DEPENDENCIES_FILE.to_owned(), problem })
}
