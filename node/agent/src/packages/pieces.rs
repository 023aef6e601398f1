//! Packages that consist of pieces. The replicated state lists only their manifests, so each node reads those to learn which
//! pieces are needed. Pieces are files like packages, and are fetched and checked in the same way.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::{StreamExt, TryStreamExt, stream};
use muster_blobs::{Blob, FETCHES_MAX, Needed, Needs};
use muster_core::ClusterState;
use muster_core::ids::PackageDigest;
use muster_core::packages::Package;
use muster_core::volumes::Cause;
use muster_engine::package::{Pieces, StoredPackage};
use muster_pieces::{Manifest, Piece};
use muster_storage::blobs::{FileGuard, Files};

use super::{PackageError, Packages};

/// How many fetches of pieces may fail in a row before the fetch of their package fails.
const FAILURES_MAX: usize = 8;

/// The size of each piece.
pub type PieceSizes = Arc<BTreeMap<PackageDigest, u64>>;

/// The manifests that this node has read.
#[derive(Debug, Default)]
pub(super) struct ManifestIndex {
    manifests: BTreeMap<PackageDigest, Arc<Manifest>>,
    /// The pieces of all these manifests. It is `None` after they have changed, until it is needed again.
    pieces: Option<PieceSizes>,
}

impl ManifestIndex {
    fn insert(&mut self, package: PackageDigest, manifest: Arc<Manifest>) {
        self.manifests.insert(package, manifest);
        self.pieces = None;
    }

    fn pieces(&mut self) -> PieceSizes {
        let sizes = self.manifests.values().flat_map(|it| it.pieces()).map(|it| (it.digest, it.bytes));
        // Many manifests list the same pieces. Unlike `collect`, `extend` does not buffer those repetitions.
        Arc::clone(self.pieces.get_or_insert_with(|| {
            let mut distinct = BTreeMap::new();
            distinct.extend(sizes);
            Arc::new(distinct)
        }))
    }

    /// The files that only the newest snapshots of replicated volumes need.
    fn fleeting(&self, state: &ClusterState) -> BTreeSet<PackageDigest> {
        let mut manifests = BTreeSet::new();
        for (_, volume) in state.volumes.iter() {
            if let Some(latest) = volume.history.latest().filter(|it| it.cause == Cause::Replicated) {
                manifests.insert(latest.content.manifest);
            }
        }
        if manifests.is_empty() {
            return manifests;
        }
        let pieces =
            manifests.iter().filter_map(|digest| self.manifests.get(digest)).flat_map(|it| it.pieces());
        let mut fleeting: BTreeSet<_> = pieces.map(|piece| piece.digest).collect();
        let others = self.manifests.iter().filter(|(digest, _)| !manifests.contains(digest));
        for piece in others.flat_map(|(_, manifest)| manifest.pieces()) {
            fleeting.remove(&piece.digest);
        }
        fleeting.extend(manifests);
        fleeting
    }

    /// The manifests in the state that are not here.
    fn unread(&self, state: &ClusterState) -> Vec<Blob> {
        let manifests = state.packages.iter().filter(|(_, known)| known.has_pieces());
        let unread = manifests.filter(|(digest, _)| !self.manifests.contains_key(digest));
        unread.map(|(digest, known)| Blob { digest, bytes: known.sizes.bytes }).collect()
    }
}

impl Needs for Packages {
    async fn needed(&self) -> Needed {
        self.update_index().await;
        let kept = self.received.lock().still_needed(self.keep_unused);
        let state = self.consensus.cluster_state();
        let mut blobs: BTreeMap<_, _> =
            state.packages.iter().map(|(digest, known)| (digest, known.sizes.bytes)).collect();
        // Under one lock, so that each manifest either adds its pieces or counts as unread.
        let mut index = self.index.lock();
        blobs.extend(index.pieces().iter().map(|(digest, bytes)| (*digest, *bytes)));
        Needed { blobs, unread: index.unread(&state), kept, fleeting: index.fleeting(&state) }
    }

    fn revision(&self) -> u64 {
        let add = |sum: u64, digest: PackageDigest| {
            sum.wrapping_add(u64::from_le_bytes(*digest.0.first_chunk().expect("a digest has 32 bytes")))
        };
        self.consensus.with_state(|state| state.packages.iter().map(|(digest, _)| digest).fold(0, add))
    }
}

impl Packages {
    /// Fetches and reads the manifest of a package that has pieces.
    pub async fn manifest(
        &self,
        package: PackageDigest,
        known: &Package,
    ) -> Result<Arc<Manifest>, PackageError> {
        if let Some(manifest) = self.index.lock().manifests.get(&package) {
            return Ok(Arc::clone(manifest));
        }
        let manifest =
            Arc::new(self.read_manifest(Blob { digest: package, bytes: known.sizes.bytes }).await?);
        self.index.lock().insert(package, Arc::clone(&manifest));
        Ok(manifest)
    }

    /// Like [`manifest`](Self::manifest), but always from its file.
    pub(crate) async fn read_manifest(&self, blob: Blob) -> Result<Manifest, PackageError> {
        let text = self.blobs.read(blob).await?;
        let parsed = self.blobs.files()?.run(move |_| Manifest::parse_stored(&text)).await?;
        parsed.map_err(|error| PackageError::Read(io::Error::other(error)))
    }

    /// The manifests of those packages that have pieces. Lost manifests are left out.
    pub(super) async fn manifests(
        &self,
        packages: Vec<(PackageDigest, &Package)>,
    ) -> Result<BTreeMap<PackageDigest, Arc<Manifest>>, PackageError> {
        let files = self.files()?;
        let mut manifests = BTreeMap::new();
        let mut result = Ok(());
        for (package, known) in packages {
            let is_lost = || files.with_integrity(|found| found.lost.contains(&package));
            if known.has_pieces() && (self.index.lock().manifests.contains_key(&package) || !is_lost()) {
                match self.manifest(package, known).await {
                    Ok(manifest) => drop(manifests.insert(package, manifest)),
                    Err(PackageError::Lost(_)) => {}
                    Err(error) => result = result.and(Err(error)),
                }
            }
        }
        result.map(|()| manifests)
    }

    /// The pieces of the manifests that this node has read so far.
    pub fn known_pieces(&self) -> PieceSizes {
        self.index.lock().pieces()
    }

    /// Forgets the manifests of packages that are gone, and reads those new ones whose files are here.
    async fn update_index(&self) {
        let unread = {
            let mut index = self.index.lock();
            let state = self.consensus.cluster_state();
            let before = index.manifests.len();
            index.manifests.retain(|package, _| state.packages.get(*package).is_some());
            if index.manifests.len() < before {
                index.pieces = None;
            }
            index.unread(&state)
        };
        let Ok(files) = self.blobs.files() else { return };
        if unread.is_empty() {
            return;
        }
        let index = Arc::clone(&self.index);
        let read = move |files: &Files| {
            for Blob { digest, .. } in unread {
                if let Ok(manifest) = parse_own(files, digest) {
                    index.lock().insert(digest, Arc::new(manifest));
                }
            }
        };
        let _they_stay_unread = files.run(read).await;
    }

    /// The packages of which no working node had all files when this node last asked.
    pub fn lost(&self) -> BTreeSet<PackageDigest> {
        let Ok(files) = self.blobs.files() else { return BTreeSet::new() };
        if files.with_integrity(|found| found.lost.is_empty()) {
            return BTreeSet::new();
        }
        let state = self.consensus.cluster_state();
        let pieces = self.known_pieces();
        files.retain_lost(|file| state.packages.get(file).is_some() || pieces.contains_key(&file));
        let mut lost = files.with_integrity(|found| found.lost.clone());
        for (package, manifest) in &self.index.lock().manifests {
            if manifest.pieces().any(|piece| lost.contains(&piece.digest)) {
                lost.insert(*package);
            }
        }
        lost.retain(|file| state.packages.get(*file).is_some());
        lost
    }

    /// Fetches the files of a package, unless this node has intact copies. Its dependencies are not included.
    pub async fn obtain_whole(
        &self,
        package: PackageDigest,
    ) -> Result<(FileGuard, StoredPackage), PackageError> {
        let known = self.consensus.with_state(|state| state.packages.get(package).cloned());
        let known = known.ok_or(PackageError::Unknown(package))?;
        let held = self.obtain(package).await?;
        let mut stored = stored(self.files()?, package, &known);
        if known.has_pieces() {
            let manifest = self.manifest(package, &known).await?;
            self.obtain_pieces(manifest.distinct().into_values().collect()).await?;
            let owner = known.owners.first().map(ToString::to_string).unwrap_or_default();
            stored.pieces = Some(Pieces { parts: Arc::new(manifest.parts.clone()), owner });
        }
        Ok((held, stored))
    }

    /// Fetches the missing pieces. Busy nodes refuse readers, so a failed fetch is repeated as long as other fetches succeed.
    pub(crate) async fn obtain_pieces(&self, pieces: Vec<Piece>) -> Result<(), PackageError> {
        let failures_in_a_row = &AtomicUsize::new(0);
        let obtain = |piece: Piece| async move {
            loop {
                match self.obtain_sized(piece.digest, Some(piece.bytes)).await {
                    Err(PackageError::NotFetched { .. })
                        if failures_in_a_row.fetch_add(1, Relaxed) < FAILURES_MAX => {}
                    Err(error) => return Err(error),
                    Ok(_held) => {
                        failures_in_a_row.store(0, Relaxed);
                        return Ok(());
                    }
                }
            }
        };
        stream::iter(pieces).map(Ok).try_for_each_concurrent(FETCHES_MAX, obtain).await
    }
}

fn parse_own(files: &Files, digest: PackageDigest) -> io::Result<Manifest> {
    let text = files.read(digest)?.ok_or(io::ErrorKind::NotFound)?;
    Manifest::parse_stored(&text).map_err(io::Error::other)
}

/// Describes a package to an engine. Its file need not be on this node.
pub(super) fn stored(files: &Files, package: PackageDigest, known: &Package) -> StoredPackage {
    StoredPackage::new(&files.path(package), known.stored_at.0 / 1000)
}
