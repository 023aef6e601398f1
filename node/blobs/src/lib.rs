//! The replicated store of blobs: files that are too large for the log, named by their SHA-256. Garage's `src/block` is the model.
//!
//! A node has two stores, one of each [`Kind`]. The user of a store only says what it [`Needs`]. To add blobs, it puts them into a
//! [`Hold`], stores that on a majority, commits a command that refers to them, and only then drops the hold.
//!
//! Read on in this order:
//!
//! * `hold`: what uploads keep, and how other nodes learn of it;
//! * `put`: copies blobs to a majority, and `nodes`: which nodes count;
//! * `get`: reads blobs, if necessary from other nodes;
//! * `repair`: every voter fetches what it lacks, and `scrub` finds damaged copies;
//! * `collect`: removes what nothing needs or holds;
//! * `rpc`: the endpoints.
//!
//! **Invariant.** Whatever the state refers to, or a stored hold has, survives the loss of any minority of the voters.
//!
//! **Limit.** A blob that is stored in the seconds between a learner's last fetch and its vote is on a majority of the earlier
//! voters, until the new voter has fetched it.
//!
//! **Limit.** The holds of a node that has not responded for ten minutes no longer count.

mod census;
mod collect;
mod error;
mod get;
mod hold;
mod nodes;
mod put;
mod repair;
mod rpc;
mod scrub;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use muster_consensus::Consensus;
use muster_core::ids::{NodeId, PackageDigest};
use muster_net::PeerClient;
use muster_net::tasks::Tasks;
use muster_storage::blobs::Files;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, Semaphore};

pub use self::error::Error;
pub use self::hold::Hold;
pub use self::repair::{Pace, Turn};
pub use self::scrub::Passes;

/// The most packages or pieces that a node fetches for its own use at the same time.
pub const FETCHES_MAX: usize = 2;
/// How many nodes are asked the same question at the same time.
pub const ASKED_AT_ONCE: usize = 8;
/// The most streams that other nodes read at the same time, apart from those that an upload on this node has asked for.
const READERS_MAX: usize = 8;
/// The memory for pushed copies that a majority does not need. A voter that hangs holds it, and fetches the blobs later.
const SPARE_COPIES_MAX_BYTES: usize = 32 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blob {
    pub digest: PackageDigest,
    /// Not needed for [`Kind::Bodies`].
    pub bytes: u64,
}

/// Each kind has its own directory and endpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Packages, their pieces, and the snapshots of volumes. They may be large, so other nodes pull them as streams.
    Packages { bytes_max: u64, keep_unused: Duration },
    /// The requests and responses of jobs. Each fits into a message, and is pushed.
    Bodies,
}

/// The user of a store.
pub trait Needs: Clone + Send + Sync + 'static {
    /// What the newest applied state refers to. Asks no other node.
    fn needed(&self) -> impl Future<Output = Needed> + Send;

    /// Whenever this changes, voters look for missing blobs: at once, unless there are very many.
    fn revision(&self) -> u64 {
        0
    }
}

#[derive(Debug, Default)]
pub struct Needed {
    /// What every voter keeps, with the sizes.
    pub blobs: BTreeMap<PackageDigest, u64>,
    /// Those of `blobs` that list further ones, and that this node could not read.
    pub unread: Vec<Blob>,
    /// What stays on this node without being replicated.
    pub kept: BTreeSet<PackageDigest>,
    /// Those of `blobs` that are needed only until the next write replaces them. They are removed soon afterwards.
    pub fleeting: BTreeSet<PackageDigest>,
}

/// Clones share the same state.
#[derive(Clone, Debug)]
pub struct Blobs(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    kind: Kind,
    node: NodeId,
    consensus: Consensus,
    peers: PeerClient,
    /// `None` in most simulations.
    files: Option<Files>,
    claims: Mutex<hold::Claims>,
    census: census::Census,
    /// Begins a collection before its time.
    upload_failed: Notify,
    locks: Mutex<BTreeMap<PackageDigest, Arc<tokio::sync::Mutex<()>>>>,
    fetches: Semaphore,
    readers: Arc<Semaphore>,
    /// One permit for each byte of [`SPARE_COPIES_MAX_BYTES`].
    spare_copies: Arc<Semaphore>,
}

impl Blobs {
    pub fn new(kind: Kind, files: Option<Files>, consensus: Consensus, peers: PeerClient) -> Self {
        Blobs(Arc::new(Inner {
            kind,
            node: consensus.node(),
            consensus,
            peers,
            files,
            claims: Mutex::default(),
            census: census::Census::default(),
            upload_failed: Notify::new(),
            locks: Mutex::default(),
            fetches: Semaphore::new(FETCHES_MAX),
            readers: Arc::new(Semaphore::new(READERS_MAX)),
            spare_copies: Arc::new(Semaphore::new(SPARE_COPIES_MAX_BYTES)),
        }))
    }

    /// Starts repair, scrubbing and collection.
    pub fn spawn(&self, needs: &impl Needs, tasks: &Tasks) {
        let Some(files) = &self.0.files else { return };
        let [repair, scrub, collection] = match self.0.kind {
            Kind::Packages { .. } => ["copies of packages", "scrub-packages", "unused packages"],
            Kind::Bodies => ["copies of bodies", "scrub-bodies", "unused bodies"],
        };
        tasks.spawn(repair, self.clone().repair(files.clone(), needs.clone()));
        tasks.spawn(scrub, self.clone().scrub(files.clone(), needs.clone(), Passes::new(files, scrub)));
        tasks.spawn(collection, self.clone().collect(files.clone(), needs.clone()));
    }

    /// The copies on this node.
    pub fn files(&self) -> Result<&Files, Error> {
        self.0.files.as_ref().ok_or(Error::NoFiles)
    }

    /// A lock that is held while the blob is fetched. Users take it for other work that must be done only once at a time.
    pub fn lock_of(&self, digest: PackageDigest) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.0.locks.lock();
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(locks.entry(digest).or_default())
    }
}
