//! Packages: uploaded files from which functions are deployed, identified by their digest.
//!
//! The replicated state lists the packages, and a store of [`Blobs`] has their files. A node prepares a package ahead of need for
//! functions in the state ([`keeper`]), or when a launch waits for it. [`unpacked`] repairs the folders from which instances run.
//! [`linkage`] records the interpreters that a package was built for.
//!
//! A large package consists of [`pieces`], which arrive as [`uploads`] and count as [`shares`].

mod keeper;
mod linkage;
mod pieces;
mod shares;
mod unpacked;
mod uploads;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

pub use muster_blobs::Error as PackageError;
use muster_blobs::{Blob, Blobs, Hold, Kind};
use muster_consensus::Consensus;
use muster_core::ClusterState;
use muster_core::functions::{Source, Spec};
use muster_core::ids::{NodeId, PackageDigest};
use muster_core::nodes::Node;
use muster_core::packages::Package;
use muster_engine::Engine;
use muster_net::PeerClient;
use muster_net::rpc::Router;
use muster_pieces::Piece;
use muster_storage::blobs::{FileGuard, Files};
use muster_util::shares::Shares;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

pub use self::pieces::PieceSizes;
pub use self::shares::AddedSizes;
pub use self::uploads::PieceSearch;
use crate::engines::Engines;
use crate::images::ProvisionError;

/// The folder in a node's data directory that has the files.
pub const FOLDER: &str = "packages";
/// The most uploads to this node at the same time.
const UPLOADS_MAX: usize = 16;
/// The most uploads of one account at the same time.
const UPLOADS_PER_ACCOUNT_MAX: usize = 4;
/// How many pieces each upload may send at the same time.
const PIECES_PER_UPLOAD: usize = 4;

/// Clones share the same state.
#[derive(Clone, Debug)]
pub struct Packages {
    node: NodeId,
    consensus: Consensus,
    pub blobs: Blobs,
    /// The engines of this host. They are set once all are connected.
    engines: Arc<OnceLock<Engines>>,
    unpacked: Arc<Mutex<unpacked::RepairChecks>>,
    index: Arc<Mutex<pieces::ManifestIndex>>,
    received: Arc<Mutex<uploads::ReceivedPieces>>,
    pub uploads: Shares,
    pub piece_uploads: Shares,
    pub bytes_max: u64,
    keep_unused: Duration,
}

/// The packages on this node's disk.
#[derive(Clone, Copy, Debug)]
pub struct DiskUsage {
    pub packages: u64,
    pub bytes: u64,
}

impl Packages {
    pub fn new(
        settings: &crate::config::Packages,
        files: Option<Files>,
        consensus: Consensus,
        peers: PeerClient,
    ) -> Self {
        let bytes_max = settings.max_mb.saturating_mul(1 << 20);
        let keep_unused = Duration::from_secs(settings.keep_unused_seconds);
        let on_disk = files.as_ref().filter(|files| files.is_on_disk());
        let received = on_disk.map(uploads::ReceivedPieces::open).unwrap_or_default();
        Packages {
            node: consensus.node(),
            blobs: Blobs::new(Kind::Packages { bytes_max, keep_unused }, files, consensus.clone(), peers),
            consensus,
            index: Arc::default(),
            received: Arc::new(Mutex::new(received)),
            engines: Arc::default(),
            unpacked: Arc::default(),
            uploads: Shares::new(UPLOADS_MAX, UPLOADS_PER_ACCOUNT_MAX),
            piece_uploads: Shares::new(
                PIECES_PER_UPLOAD * UPLOADS_MAX,
                PIECES_PER_UPLOAD * UPLOADS_PER_ACCOUNT_MAX,
            ),
            bytes_max,
            keep_unused,
        }
    }

    pub fn serve(&self, engines: Engines) {
        let _set_once = self.engines.set(engines);
    }

    /// Adds the endpoints at which other nodes find, read and copy packages.
    pub fn register(&self, router: &mut Router) {
        self.blobs.register(router);
        self.register_uploads(router);
    }

    /// The directory of the packages. A simulated node has none.
    pub fn files(&self) -> Result<&Files, PackageError> {
        self.blobs.files().ok().filter(|files| files.is_on_disk()).ok_or(PackageError::NoFiles)
    }

    pub fn disk_usage(&self) -> DiskUsage {
        let here = self.files().ok().and_then(|files| files.list().ok()).unwrap_or_default();
        let state = self.consensus.cluster_state();
        let pieces = self.known_pieces();
        let size =
            |file| state.packages.get(file).map(|known| known.sizes.bytes).or(pieces.get(&file).copied());
        DiskUsage {
            packages: here.iter().filter(|file| !pieces.contains_key(file)).count() as u64,
            bytes: here.iter().copied().filter_map(size).sum(),
        }
    }

    /// Fetches the file of a package or a piece, unless this node has an intact copy.
    pub async fn obtain(&self, package: PackageDigest) -> Result<FileGuard, PackageError> {
        let known = self.consensus.with_state(|state| state.packages.get(package).map(|p| p.sizes.bytes));
        self.obtain_sized(package, known.or_else(|| self.known_pieces().get(&package).copied())).await
    }

    /// Like [`Packages::obtain`], for a caller that knows the file's size. If `bytes` is `None`, the file is not fetched.
    pub async fn obtain_sized(
        &self,
        package: PackageDigest,
        bytes: Option<u64>,
    ) -> Result<FileGuard, PackageError> {
        if let Some(bytes) = bytes {
            return self.blobs.obtain(Blob { digest: package, bytes }).await;
        }
        let files = self.files()?;
        let held = files.hold(package);
        files.has_intact(package).await.then_some(held).ok_or(PackageError::Unknown(package))
    }

    /// Stores the file of a package and its pieces on a majority of the voters.
    pub async fn store(
        &self,
        package: PackageDigest,
        bytes: u64,
        mut pieces: Vec<Piece>,
    ) -> Result<Hold, PackageError> {
        pieces.push(Piece { digest: package, bytes, unpacked_bytes: bytes });
        self.copy_pieces(pieces).await
    }

    /// Stores files that some node has on a majority of the voters.
    pub async fn copy_pieces(&self, pieces: Vec<Piece>) -> Result<Hold, PackageError> {
        let hold = self.blobs.hold();
        hold.add(pieces.iter().map(blob_of));
        hold.store().await?;
        Ok(hold)
    }

    /// Whether the nodes that can be reached have the files of a package. Large files are not read to check them.
    pub async fn is_stored(&self, package: PackageDigest, known: &Package) -> bool {
        if !self.blobs.is_anywhere(Blob { digest: package, bytes: known.sizes.bytes }).await {
            return false;
        }
        if !known.has_pieces() {
            return true;
        }
        let Ok(manifest) = self.manifest(package, known).await else { return false };
        self.has_pieces(&manifest).await
    }

    /// Fetches a function's package and has the engine unpack or load it, unless that was done. Does nothing for a
    /// function without a package.
    pub(crate) async fn provide(&self, source: &Source) -> Result<(), ProvisionError> {
        let later = |why| ProvisionError { why, may_retry: true };
        let Some(package) = source.package else { return Ok(()) };
        let engine = self
            .engine_of(source)
            .ok_or_else(|| later("this host does not have the engine that the function needs".into()))?;
        if engine.has_package(source).await.map_err(|error| later(error.reason()))? {
            return Ok(());
        }
        let files = self.files().map_err(|error| later(error.to_string()))?;
        let state = self.consensus.cluster_state();
        let mut held = Vec::new();
        let mut layers = Vec::new();
        let mut bytes = 0;
        for needed in state.packages.with_dependencies(package) {
            let known =
                state.packages.get(needed).ok_or_else(|| later(PackageError::Unknown(needed).to_string()))?;
            let alone = Source { package: Some(needed), ..source.clone() };
            if needed != package && engine.has_package(&alone).await.map_err(|error| later(error.reason()))? {
                layers.push((needed, Box::new(pieces::stored(files, needed, known))));
                continue;
            }
            let (guard, stored) = self.obtain_whole(needed).await.map_err(|error| match error {
                PackageError::Lost(_) => later(format!("{error}, so upload the package {needed} again")),
                _ => later(error.to_string()),
            })?;
            held.push(guard);
            layers.push((needed, Box::new(stored)));
            bytes += known.share(None).counted();
        }
        // A small file may unpack to gigabytes. The Docker engine itself checks the space for the copy that it needs.
        files.room_for(bytes).map_err(|full| later(full.to_string()))?;
        // The first layer is the package itself. A second one has its dependencies.
        let (_, mut stored) = layers.remove(0);
        stored.dependencies = layers.pop();
        let lock = self.blobs.lock_of(package);
        let _alone = lock.lock().await;
        let taken = engine.take_package(source, &stored).await;
        taken.map_err(|error| ProvisionError { why: error.reason(), may_retry: error.may_retry() })
    }

    /// Why a function's package cannot be used, for the answer to its deployment. `None` if it can be used, if that is
    /// not known by the deadline, or if this host may not run the function.
    pub async fn check_usable(&self, spec: &Spec, deadline: Instant) -> Option<String> {
        spec.source.package?;
        let now = self.consensus.now();
        if let Some(need) = self.consensus.with_state(|state| state.missing_interpreter(spec, now)) {
            return Some(format!("it was built for {need}, which no available host has"));
        }
        self.engine_of(&spec.source)?;
        self.consensus.with_state(|state| may_run(state, state.nodes.get(self.node)?, spec).then_some(()))?;
        let packages = self.clone();
        let source = spec.source.clone();
        // A separate task continues after the deadline, because a launch will need the package soon.
        let providing = tokio::spawn(async move { packages.provide(&source).await });
        match timeout_at(deadline, providing).await {
            Ok(Ok(provided)) => provided.err().map(|unready| unready.why),
            Ok(Err(panicked)) => Some(panicked.to_string()),
            Err(_elapsed) => None,
        }
    }

    /// The engine of this host that runs a source.
    fn engine_of(&self, source: &Source) -> Option<&Arc<dyn Engine>> {
        let engines = self.engines.get()?;
        engines.get(&source.engine_on(|kind| engines.contains_key(&kind))?)
    }
}

pub(crate) fn blob_of(piece: &Piece) -> Blob {
    Blob { digest: piece.digest, bytes: piece.bytes }
}

/// Whether a host should prepare the package of a spec. The Docker engine would copy an unsuitable interpreter into its image.
fn may_run(state: &ClusterState, host: &Node, spec: &Spec) -> bool {
    host.may_host(spec) && host.lacks(&state.interpreter_needs(&spec.source)).is_none()
}
