//! A stored package with a program: its content, its dependencies, and the modification times of its files.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_core::ids::PackageDigest;
use muster_core::packages::DEPENDENCIES_FILE;
use muster_pieces::{Piece, Reader, digest_of};

use crate::tarball::{self, PackageError};

/// The start of 1980. A zip file cannot hold an earlier time, and archives that are reproducible have such times.
pub const TIME_MIN: u64 = 315_532_800;
/// Enough for the first entry of a tar.
const HEAD_BYTES: u64 = 64 << 10;
const END_OF_TAR: &[u8] = &[0; 1024];

#[derive(Clone, Debug)]
pub struct StoredPackage {
    /// Its digest must have been checked.
    pub file: PathBuf,
    /// For files that have no time of their own, in seconds.
    pub time: u64,
    /// Their files appear beside the package's own.
    pub dependencies: Option<(PackageDigest, Box<StoredPackage>)>,
    /// Set if `file` is a manifest. Only the cluster's state can say so: anybody may upload a file that looks like one.
    pub pieces: Option<Pieces>,
}

/// Their files are beside the manifest, and their digests must have been checked.
#[derive(Clone, Debug)]
pub struct Pieces {
    pub parts: Arc<Vec<Vec<Piece>>>,
    /// Only packages of one owner share unpacked files, because a file's link count and time reveal that it is shared.
    pub owner: String,
}

impl StoredPackage {
    /// Without dependencies.
    pub fn new(file: &Path, time: u64) -> Self {
        StoredPackage { file: file.to_owned(), time, dependencies: None, pieces: None }
    }

    /// The most bytes to which it may unpack.
    pub fn bytes_max(&self) -> io::Result<u64> {
        if self.pieces.is_some() {
            Ok(tarball::UNPACKED_BYTES_MAX)
        } else {
            tarball::unpacked_max(&self.file)
        }
    }

    /// Reads it as a tar, without its dependencies.
    pub fn open(&self) -> io::Result<Box<dyn Read + Send>> {
        let Some(pieces) = &self.pieces else { return tarball::open(&self.file, self.bytes_max()?) };
        let manifest = self.file.clone();
        let load = move |piece: Piece| {
            let name = manifest.with_file_name(piece.digest.hex());
            std::fs::read(name.with_extension(manifest.extension().unwrap_or_default()))
        };
        Ok(Box::new(Reader::new(pieces.parts.concat(), load).chain(END_OF_TAR)))
    }

    /// Each part as a package of its own, with a name for its owner and content. `None` for an archive.
    pub fn parts(&self) -> Option<Vec<(PackageDigest, StoredPackage)>> {
        let Pieces { parts, owner } = self.pieces.as_ref()?;
        let alone = |part: &Vec<Piece>| {
            let mut named = digest_of(owner.as_bytes()).0.to_vec();
            named.extend(part.iter().flat_map(|piece| piece.digest.0));
            let pieces = Some(Pieces { parts: Arc::new(vec![part.clone()]), owner: owner.clone() });
            (digest_of(&named), StoredPackage { pieces, ..StoredPackage::new(&self.file, self.time) })
        };
        Some(parts.iter().map(alone).collect())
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
    let digest = io::read_to_string(entry).ok().and_then(|text| text.trim().parse().ok());
    let problem = "must contain the digest of a package";
    digest.map(Some).ok_or_else(|| PackageError::Refused { path: DEPENDENCIES_FILE.to_owned(), problem })
}
