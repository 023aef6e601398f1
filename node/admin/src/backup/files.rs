//! Writes the files that the state refers to into a backup. Each file is checked, and is fetched from another node if this one
//! has no intact copy. Writing blocks the thread.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read, Write};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use muster_agent::packages::{PackageError, Packages};
use muster_archive::{PACKAGES_MAX, Package, Writer};
use muster_blobs::Blob;
use muster_core::ClusterState;
use muster_core::ids::PackageDigest;
use muster_jobs::{ContentError, Contents};
use muster_storage::blobs::{FileGuard, Files};
use sha2::{Digest, Sha256};
use tokio::runtime::Handle;

/// The most bundles of bodies. An archive limits packages and bundles together, and a cluster may have the most packages.
/// A few bundles are left for the gaps of volumes.
const BUNDLES_MAX: usize = PACKAGES_MAX - muster_core::packages::PACKAGES_MAX - 16;
/// How often the other nodes are asked for a file.
const ROUNDS: usize = 2;
/// The most pieces in a bundle, so that their list fits into one frame of the archive.
const PIECES_PER_BUNDLE: usize = 2_000;
/// A bundle ends once it has this size, because the client receives nothing while the node hashes a bundle.
const BUNDLE_BYTES: u64 = 512 << 20;
/// How many files are checked or fetched at a time. Each tenant adds a few small ones.
const FILES_AT_ONCE: usize = 8;

/// Keeps the files of a backup on this node, however long it takes to write them.
#[derive(Debug, Default)]
pub(super) struct Held {
    packages: BTreeMap<PackageDigest, FileGuard>,
    pub(super) package_bytes: u64,
    bodies: Vec<FileGuard>,
}

impl Held {
    pub(super) async fn add_packages(&mut self, packages: &Packages, state: &ClusterState) {
        let Ok(files) = packages.files() else { return };
        for (digest, known) in state.packages.iter() {
            self.add_package(files, digest, known.sizes.bytes);
            if known.has_pieces()
                && let Ok(manifest) = packages.manifest(digest, known).await
            {
                for piece in manifest.pieces() {
                    self.add_package(files, piece.digest, piece.bytes);
                }
            }
        }
    }

    pub(super) fn add_bodies(&mut self, contents: &Contents, state: &ClusterState) {
        if let Ok(files) = contents.files() {
            self.bodies.extend(state.calls.files().map(|digest| files.hold(digest)));
        }
    }

    fn add_package(&mut self, files: &Files, digest: PackageDigest, bytes: u64) {
        if self.packages.insert(digest, files.hold(digest)).is_none() {
            self.package_bytes += bytes;
        }
    }
}

/// Adds all packages, including unused ones. Returns those that are missing.
pub(super) fn add_packages(
    writer: &mut Writer<impl Write>,
    packages: &Packages,
    state: &ClusterState,
) -> io::Result<BTreeSet<PackageDigest>> {
    // A package without all of its pieces is left out, so that every reader sees that it is missing.
    let incomplete = add_pieces(writer, packages, state)?;
    let mut missing = incomplete.clone();
    for (digest, package) in state.packages.iter().filter(|(digest, _)| !incomplete.contains(digest)) {
        let bytes = package.sizes.bytes;
        match Handle::current().block_on(Source::of(packages, Blob { digest, bytes })) {
            Ok(source) => {
                let mut content = source.open()?;
                writer.begin_package(&entry(digest, bytes))?;
                io::copy(&mut content, writer)?;
            }
            Err(why) => {
                tracing::warn!(package = %digest, %why, "a package is missing in a backup");
                missing.insert(digest);
            }
        }
    }
    Ok(missing)
}

/// Adds the pieces of all packages, each piece once. Returns the packages whose manifest or pieces no reachable node has.
fn add_pieces(
    writer: &mut Writer<impl Write>,
    packages: &Packages,
    state: &ClusterState,
) -> io::Result<BTreeSet<PackageDigest>> {
    let mut incomplete = BTreeSet::new();
    let mut manifests = Vec::new();
    let in_pieces = state.packages.iter().filter(|(_, known)| known.has_pieces());
    let read = in_pieces.map(async |(digest, known)| (digest, packages.manifest(digest, known).await));
    for (digest, manifest) in run_all(read) {
        match manifest {
            Ok(manifest) => manifests.push((digest, manifest)),
            Err(_) => {
                incomplete.insert(digest);
            }
        }
    }
    let listed = manifests.iter().flat_map(|(_, manifest)| manifest.pieces());
    let sizes: BTreeMap<_, _> = listed.map(|piece| (piece.digest, piece.bytes)).collect();
    let mut pieces = sizes.into_iter().peekable();
    let mut lost = BTreeSet::new();
    let mut frames_left = muster_core::packages::PACKAGES_MAX - state.packages.len();
    while pieces.peek().is_some() {
        let mut wanted = Vec::new();
        let mut bundle_bytes = 0;
        let has_room = packages.files().is_ok_and(|files| files.room_for(BUNDLE_BYTES).is_ok());
        while bundle_bytes < if has_room { BUNDLE_BYTES } else { BUNDLE_BYTES / 8 }
            && wanted.len() < PIECES_PER_BUNDLE
            && let Some((digest, bytes)) = pieces.next()
        {
            bundle_bytes += bytes;
            wanted.push(async move {
                let file = Source::of(packages, Blob { digest, bytes }).await.map_err(|_| digest)?;
                Ok::<_, PackageDigest>(HeldPiece { digest, bytes, file })
            });
        }
        let mut bundle = Vec::new();
        for obtained in run_all(wanted) {
            match obtained {
                Ok(piece) => bundle.push(piece),
                Err(digest) => {
                    lost.insert(digest);
                }
            }
        }
        if !bundle.is_empty() {
            frames_left =
                frames_left.checked_sub(1).ok_or_else(|| io::Error::other("there are too many packages"))?;
            write_pieces(writer, &bundle)?;
        }
    }
    for (digest, manifest) in manifests {
        if manifest.pieces().any(|piece| lost.contains(&piece.digest)) {
            incomplete.insert(digest);
        }
    }
    for package in &incomplete {
        tracing::warn!(%package, "a package is missing in a backup");
    }
    Ok(incomplete)
}

/// Returns only when all have ended, because a fetch that is not polled while the archive is written would time out.
fn run_all<F: Future>(work: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    Handle::current().block_on(stream::iter(work).buffered(FILES_AT_ONCE).collect())
}

/// A piece of a package, whose file is not deleted until this is dropped.
struct HeldPiece {
    digest: PackageDigest,
    bytes: u64,
    file: Source,
}

enum Source {
    File(FileGuard),
    /// This node lacks the file, and has no room for it.
    Memory(Vec<u8>),
}

impl Source {
    async fn of(packages: &Packages, blob: Blob) -> Result<Source, PackageError> {
        match packages.blobs.obtain(blob).await {
            Err(PackageError::DiskFull(_)) => packages.blobs.read(blob).await.map(Source::Memory),
            obtained => obtained.map(Source::File),
        }
    }

    fn open(&self) -> io::Result<Box<dyn Read + '_>> {
        Ok(match self {
            Source::File(held) => Box::new(File::open(held.path())?),
            Source::Memory(content) => Box::new(content.as_slice()),
        })
    }

    fn read(&self) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        self.open()?.read_to_end(&mut content).map(|_bytes| content)
    }
}

/// Reads the pieces twice, because the digest of a bundle precedes its content.
fn write_pieces(writer: &mut Writer<impl Write>, pieces: &[HeldPiece]) -> io::Result<()> {
    let mut hash = Sha256::new();
    for piece in pieces {
        hash.update(piece.file.read()?);
    }
    let bundle = entry(PackageDigest(hash.finalize().into()), pieces.iter().map(|piece| piece.bytes).sum());
    writer.begin_pieces(bundle, pieces.iter().map(|piece| entry(piece.digest, piece.bytes)).collect())?;
    pieces.iter().try_for_each(|piece| writer.write_all(&piece.file.read()?))
}

/// How the archive announces a file or a bundle.
fn entry(digest: PackageDigest, bytes: u64) -> Package {
    Package { digest: digest.to_string(), bytes }
}

/// Adds the files with the requests and results of async invocations. Returns how many are missing.
pub(super) fn add_bodies(
    writer: &mut Writer<impl Write>,
    contents: &Contents,
    state: &ClusterState,
) -> io::Result<usize> {
    let mut missing: Vec<PackageDigest> = state.calls.files().collect();
    // The files that this node lacks come first, because other nodes may delete them during the backup.
    missing.sort_by_cached_key(|digest| contents.files().is_ok_and(|files| files.has(*digest)));
    let mut bundles = Bundles::new(writer, missing.len());
    let mut problem = String::new();
    for _round in 0..ROUNDS {
        for digest in std::mem::take(&mut missing) {
            match Handle::current().block_on(read(contents, digest)) {
                Ok(file) => bundles.add(digest, file)?,
                Err(why) => {
                    missing.push(digest);
                    problem = why.to_string();
                }
            }
        }
    }
    bundles.flush()?;
    if !missing.is_empty() {
        tracing::warn!(files = missing.len(), problem, "bodies of async invocations are missing in a backup");
    }
    Ok(missing.len())
}

/// Reads a file from this node, or else from another. Nodes that are down are not asked, because each file would wait for them.
async fn read(contents: &Contents, digest: PackageDigest) -> Result<Bytes, ContentError> {
    match contents.read_own(digest).await {
        Ok(Some(file)) => Ok(file),
        Ok(None) | Err(_) => contents.read_from(digest, contents.other_nodes(false)).await,
    }
}

/// Writes files in as many bundles as the archive allows, because a bundle is in memory until its digest is known.
struct Bundles<'a, W> {
    writer: &'a mut Writer<W>,
    files_per_bundle: usize,
    files: Vec<BodyFile>,
}

struct BodyFile {
    digest: PackageDigest,
    content: Bytes,
}

impl<'a, W: Write> Bundles<'a, W> {
    fn new(writer: &'a mut Writer<W>, files: usize) -> Self {
        Bundles { writer, files_per_bundle: files.div_ceil(BUNDLES_MAX), files: Vec::new() }
    }

    fn add(&mut self, digest: PackageDigest, content: Bytes) -> io::Result<()> {
        self.files.push(BodyFile { digest, content });
        if self.files.len() >= self.files_per_bundle { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        let digest = match &self.files[..] {
            [] => return Ok(()),
            [only] => only.digest,
            files => {
                let hash = files.iter().fold(Sha256::new(), |hash, file| hash.chain_update(&file.content));
                PackageDigest(hash.finalize().into())
            }
        };
        let bodies: Vec<Package> =
            self.files.iter().map(|file| entry(file.digest, file.content.len() as u64)).collect();
        let bytes = bodies.iter().map(|body| body.bytes).sum();
        self.writer.begin_bundle(entry(digest, bytes), bodies)?;
        self.files.drain(..).try_for_each(|file| self.writer.write_all(&file.content))
    }
}

#[cfg(test)]
mod tests {
    use muster_archive::{Counts, Metadata, Piece};

    use super::*;

    #[test]
    fn more_files_than_the_limit_of_bundles_fit_an_archive() {
        let metadata = Metadata {
            cluster: String::new(),
            index: 1,
            term: 1,
            taken_at: String::new(),
            node: 1,
            version: String::new(),
            counts: Counts::default(),
        };
        let files: Vec<Bytes> = (0..3 * BUNDLES_MAX + 1).map(|number| number.to_string().into()).collect();
        let mut archive = Vec::new();
        let mut writer = Writer::new(&mut archive, &metadata).unwrap();
        let mut bundles = Bundles::new(&mut writer, files.len());
        for file in &files {
            bundles.add(PackageDigest(Sha256::digest(file).into()), file.clone()).unwrap();
        }
        bundles.flush().unwrap();
        writer.finish().unwrap();
        let mut read = Vec::new();
        let keep = |piece: Piece<'_>| {
            if let Piece::Data(_, data) = piece {
                read.push(Bytes::copy_from_slice(data));
            }
        };
        assert_eq!(muster_archive::read_all(&archive[..], keep).unwrap().bodies, files.len() as u64);
        assert!(read == files);
    }
}
