//! The volumes on this host. `muster_core::volumes` has the rules, and `muster_volume` handles the files.
//!
//! An instance that has a local volume is a *holder*. Each launch, wake, pause and stop of a holder passes through [`holders`].
//! [`opening`] gives a holder its copies, [`saving`] takes snapshots and closes volumes, and [`keeper`] decides when.
//! [`pace`] spaces its retries and shows that it is at work, and [`restoring`] replaces a volume's files. [`store`]
//! keeps snapshots on a majority, [`shared`] has the volumes on a network file system, and [`written`] looks for data that
//! instances have written outside of their volumes, which [`kept`] moves into one. [`leaving`] stores it at a stop,
//! [`parting`] when the node stops, and [`inheriting`] gives it to the next instance. [`trial`] makes a volume for the node's [proof](crate::proof).
//! [`logs`] replicates the writes of volumes. Where it cannot, [`replicating`] takes the snapshots that responses wait for, and [`released`] those that a release waits for. [`vacating`] gives up the copies of stopped tenants.
//!
//! Each tenant counts as an app of its own here, so nothing that happens to its volumes reaches another one.
//!
//! A copy is *abandoned* when its volume was deleted, or has continued from another copy or from a snapshot.
//!
//! **Invariant.** A holder runs only while its volumes are open on this host, and this host has recently had a quorum.
//! [`leases`] keeps that true if the node dies or hangs.
//!
//! **Invariant.** A function with a single writer has at most one holder, apart from one-off commands.
//!
//! **Invariant.** A copy with unsaved writes is removed only after it was stored as a snapshot, or its volume was deleted.
//!
//! **Invariant.** No copy is removed before its successor has been made and has become the volume's home.

mod holders;
mod inheriting;
mod keeper;
mod kept;
mod leases;
mod leaving;
mod logs;
mod opening;
mod pace;
mod parting;
mod present;
mod released;
mod replicating;
mod restoring;
mod saving;
mod shared;
mod store;
mod trial;
mod vacating;
mod written;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

pub use muster_block::run_if_asked;
use muster_consensus::{Consensus, ProposeError};
use muster_core::ids::{FunctionName, InstanceId, NodeId, TenantId, VolumeId};
use muster_core::volumes::{Command, Room, Volume};
use muster_core::{ClusterState, Rejection, with_causes};
use muster_net::PeerClient;
use muster_net::rpc::Router;
use muster_util::disk::{Disk, Space};
use muster_volume::{CopyDir, LocalCopy, Stamps};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use self::holders::Holder;
pub(crate) use self::logs::why_no_logs;
use self::pace::{Backoff, Occasion, Work};
pub use self::present::PresentFiles;
use self::replicating::Replication;
use self::restoring::Successor;
pub use self::store::Upload;
pub(crate) use self::trial::TriedVolume;
use crate::engines::Engines;
use crate::packages::{PackageError, Packages};

/// The directory in a node's data directory that has the copies.
pub const FOLDER: &str = "volumes";

#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    #[error(transparent)]
    Files(#[from] io::Error),
    #[error(transparent)]
    Pieces(#[from] PackageError),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error("{0}")]
    Engine(String),
    #[error("this node's disk lacks the current files of volume {0}")]
    Missing(VolumeId),
    #[error("{0}")]
    NotShared(String),
    /// A temporary obstacle: the operation will probably succeed in a moment.
    #[error("{0}")]
    Busy(&'static str),
}

impl VolumeError {
    pub fn may_retry(&self) -> bool {
        use VolumeError::{Busy, Pieces, Propose, Rejected};
        matches!(self, Busy(_) | Propose(_) | Rejected(Rejection::Stale(_)))
            || matches!(self, Pieces(PackageError::NotFetched { .. } | PackageError::NotCopied { .. }))
    }

    pub(crate) fn text(&self) -> String {
        with_causes(self)
    }
}

/// The agent's handle to the volumes on this host. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Volumes(Arc<HostVolumes>);

#[derive(Debug)]
struct HostVolumes {
    node: NodeId,
    consensus: Consensus,
    packages: Packages,
    peers: PeerClient,
    directory: PathBuf,
    shared_dir: Option<PathBuf>,
    disk: Disk,
    /// Whether holders may start without their guard.
    is_trusted: bool,
    engines: std::sync::OnceLock<Engines>,
    apps: Mutex<BTreeMap<AppKey, Arc<AppVolumes>>>,
    by_holder: Mutex<BTreeMap<InstanceId, Arc<AppVolumes>>>,
    /// Instances from before this node's restart that the cluster state does not list. They may be writing to any volume.
    /// `None` until the engines have listed their instances.
    strangers: Mutex<Option<BTreeSet<InstanceId>>>,
    logs: logs::Logs,
    minded: Mutex<leaving::Minded>,
    parting: watch::Sender<parting::Parting>,
    /// Wakes the keeper before its next periodic check, for the apps that are [due](AppVolumes::is_due).
    changed: Notify,
    /// When this node started, or when the keeper last found it without a quorum.
    cut_off_at: Mutex<Instant>,
    /// Whether the latest trial has made an image.
    has_images: AtomicBool,
    room: Mutex<Option<Room>>,
    local_trial: trial::Turn,
    shared_trial: trial::Turn,
}

/// Whose volumes are saved together: an app's own, or those of one of its tenants.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct AppKey {
    name: FunctionName,
    tenant: Option<TenantId>,
}

/// The copies and holders of one app on this host. The locks are taken in the order of the fields.
#[derive(Debug, Default)]
struct AppVolumes {
    /// Held during the keeper's work, and during a snapshot that responses wait for.
    saving: tokio::sync::Mutex<SaveState>,
    /// Held from the decision to open, save or remove a copy until that is committed.
    copies: tokio::sync::Mutex<BTreeMap<VolumeId, MountedCopy>>,
    /// Held while holders are paused or resumed, and during the pause for a snapshot.
    pausing: tokio::sync::Mutex<()>,
    /// Held from the check that a launch may have the volumes until it is a holder.
    joining: Mutex<()>,
    holders: Mutex<Holders>,
    /// The volumes with a log for which a proposal to close them may still be applied. It changes only under `copies`.
    closing: Mutex<BTreeSet<VolumeId>>,
    /// What the keeper has begun, and not finished yet.
    work: Mutex<Option<Work>>,
    replication: Mutex<Replication>,
    /// Whether the keeper should not wait for its next periodic check.
    is_due: AtomicBool,
    /// Whether a task of the keeper waits for `saving`.
    is_queued: AtomicBool,
}

#[derive(Debug, Default)]
struct Holders {
    by_id: BTreeMap<InstanceId, Holder>,
    /// Incremented whenever a holder is about to run. While it stays the same, no sleeping holder has woken.
    starts: u64,
}

#[derive(Clone, Debug)]
struct MountedCopy {
    copy: Arc<LocalCopy>,
    /// Whether a proposal to close the volume may still be applied.
    may_be_closed: bool,
}

#[derive(Debug, Default)]
struct SaveState {
    /// For each volume, the files that its next snapshot need not read again.
    stamps: BTreeMap<VolumeId, Stamps>,
    successors: BTreeMap<VolumeId, Successor>,
    saves: Backoff,
    /// Apart from `saves`, so that an abandoned copy that cannot be stored delays no snapshot.
    removals: Backoff,
    /// As of the latest attempt.
    occasions: Vec<Occasion>,
}

impl Volumes {
    pub fn new(
        settings: &crate::config::Volumes,
        is_trusted: bool,
        data_dir: &Path,
        disk: &Disk,
        packages: Packages,
        consensus: Consensus,
        peers: PeerClient,
    ) -> Volumes {
        let directory = data_dir.join(FOLDER);
        Volumes(Arc::new(HostVolumes {
            node: consensus.node(),
            consensus,
            packages,
            peers,
            directory: std::path::absolute(&directory).unwrap_or(directory),
            shared_dir: settings.shared_dir.as_deref().and_then(|path| std::path::absolute(path).ok()),
            disk: disk.clone(),
            is_trusted,
            engines: std::sync::OnceLock::new(),
            apps: Mutex::default(),
            by_holder: Mutex::default(),
            strangers: Mutex::default(),
            logs: logs::Logs::default(),
            minded: Mutex::default(),
            parting: watch::Sender::new(parting::Parting::Running),
            changed: Notify::new(),
            cut_off_at: Mutex::new(Instant::now()),
            has_images: AtomicBool::new(false),
            room: Mutex::default(),
            local_trial: trial::Turn::default(),
            shared_trial: trial::Turn::default(),
        }))
    }

    pub fn register(&self, router: &mut Router) {
        inheriting::register(&self.0, router);
        logs::register(&self.0, router);
        parting::register(&self.0, router);
        present::register(&self.0, router);
        shared::register(&self.0, router);
        written::register(&self.0, router);
    }

    /// Lets the instances of a host without a node save their data at their exit. The next node recovers that from its logs.
    pub async fn dismiss_images(data_dir: &Path) {
        muster_block::server::dismiss(&data_dir.join(FOLDER)).await;
    }

    /// Makes all copies in a data directory count as rolled back, so that none is used again unless someone chooses it.
    ///
    /// # Errors
    /// If a copy's marker cannot be written.
    pub fn doubt_copies(data_dir: &Path) -> io::Result<()> {
        CopyDir::doubt_all(&data_dir.join(FOLDER))
    }
}

impl AppKey {
    fn of(volume: &Volume) -> AppKey {
        AppKey { name: volume.app.clone(), tenant: volume.tenant.clone() }
    }

    /// Its volumes that are not resting, also those that are detached.
    fn volumes<'a>(&'a self, state: &'a ClusterState) -> impl Iterator<Item = (VolumeId, &'a Arc<Volume>)> {
        state.volumes.iter().filter(|(_, volume)| volume.app == self.name && volume.tenant == self.tenant)
    }
}

impl HostVolumes {
    fn app(&self, key: &AppKey) -> Arc<AppVolumes> {
        Arc::clone(self.apps.lock().entry(key.clone()).or_default())
    }

    /// Has the keeper look at an app at once.
    fn tend_soon(&self, app: &AppVolumes) {
        app.is_due.store(true, Ordering::SeqCst);
        self.changed.notify_one();
    }

    /// Whether this node is simulated, and has the pieces of snapshots in memory.
    fn is_simulated(&self) -> bool {
        self.packages.files().is_err()
    }

    /// A simulated node does so only if it was given a data directory.
    fn keeps_volumes(&self) -> bool {
        !self.is_simulated()
            || self.packages.blobs.files().is_ok() && self.directory.parent().is_some_and(Path::exists)
    }

    fn volume(&self, id: VolumeId) -> Result<Arc<Volume>, Rejection> {
        self.consensus.with_state(|state| state.volumes.existing(id).cloned())
    }

    /// Where the current copy of a volume is, if that is on this host.
    fn home_of(&self, id: VolumeId, volume: &Volume) -> Option<CopyDir> {
        let home = volume.home.filter(|home| home.node == self.node && !volume.is_shared)?;
        Some(CopyDir::new(&self.directory, id, home.copy))
    }

    /// Returns the directory of the copies, which it creates for the node's user only. It never creates the data directory.
    fn own_directory(&self) -> io::Result<&Path> {
        use std::os::unix::fs::DirBuilderExt;
        match std::fs::DirBuilder::new().mode(0o700).create(&self.directory) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            Err(_) => Ok(&self.directory),
            Ok(()) => muster_files::atomic::sync_parent(&self.directory).map(|()| self.directory.as_path()),
        }
    }

    async fn commit(&self, command: Command) -> Result<(), VolumeError> {
        Ok(self.consensus.propose(muster_core::Command::Volumes(command)).await?.map(drop)?)
    }
}

/// Runs `work` on a blocking thread, in the caller's span.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    let span = tracing::Span::current();
    tokio::task::spawn_blocking(move || span.in_scope(work)).await?
}

/// The directory of the volumes may be a disk of its own, or may not exist yet. Blocks.
fn space_for_copies(disk: &Disk, directory: &Path) -> io::Result<Space> {
    disk.of(directory).space().or_else(|_| disk.space())
}
