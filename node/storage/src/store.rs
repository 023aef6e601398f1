//! The store: one directory, one database, one durability thread.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use muster_core::ids::{ClusterId, Incarnation, NodeId, StoreId};
use muster_core::integrity::WrongData;
use muster_core::mutant;
use openraft::{Entry, RaftTypeConfig};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::backend::Backend;
use crate::database::{Database, SyncPolicy};
use crate::durability::{FatalHandler, FileWatch, Progress, Target, Writer};
use crate::durability_marker::MarkerFile;
use crate::error::StoreError;
use crate::identity::Identity;
use crate::journal::{self, Journal};
use crate::log::LogStore;
use crate::memory::Memory;
use crate::notes::Notes;
use crate::open::{self, DirectoryLock, OpenedDirectory};
use crate::snapshot::{self, SnapshotStore};

/// sled's default is 1 GiB. The last log entries are cached outside of sled, so its cache serves rare reads.
const CACHE_BYTES: u64 = 64 << 20;

/// How to open a store.
#[derive(Clone, Debug)]
pub struct Options {
    /// The size of sled's page cache.
    pub(crate) cache_bytes: u64,
    pub(crate) sync: SyncPolicy,
    pub(crate) fatal: FatalHandler,
}

impl Default for Options {
    fn default() -> Self {
        Options { cache_bytes: CACHE_BYTES, sync: SyncPolicy::FlushAndSync, fatal: FatalHandler::abort() }
    }
}

impl Options {
    /// Sets the size of the database's page cache (default 64 MiB).
    #[must_use]
    pub fn cache_bytes(mut self, bytes: u64) -> Self {
        self.cache_bytes = bytes;
        self
    }
}

/// Figures for metrics. Counters start at zero when the store is opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Size of the database's files.
    pub disk_bytes: u64,
    /// Bytes that wait for the durability thread.
    pub queued_bytes: u64,
    /// Acknowledged writes.
    pub writes: u64,
    /// Flushes with sync. Fewer than `writes` when several writes shared one.
    pub barriers: u64,
    /// Time spent in barriers, in microseconds.
    pub barrier_micros: u64,
    /// Usage records in the journal.
    pub journal_records: u64,
}

/// A node's durable storage. Cheap to clone. The directory can be opened again once every clone, and everything
/// obtained from one, is dropped.
#[derive(Clone)]
pub struct Store(Arc<Parts>);

struct Parts {
    backend: Arc<Backend>,
    snapshots: SnapshotStore,
    journal: Journal,
    identity: Mutex<Identity>,
    log_taken: AtomicBool,
}

impl Store {
    /// Opens the store in `dir`. Creates the directory with mode 0700 if necessary.
    ///
    /// # Errors
    /// [`StoreError::InUse`], [`StoreError::UnknownFormat`], [`StoreError::Corrupt`] (this replica is lost), or errors
    /// of the file system.
    pub fn open(dir: &Path, options: Options) -> Result<Store, StoreError> {
        let opened = open::open(dir, options.cache_bytes, options.sync)?;
        Store::load_opened(opened, dir, options.fatal)
    }

    /// Opens a store in a new or empty directory, to restore data into it. Until
    /// [`finish_restore`](Self::finish_restore) is called, [`open`](Self::open) refuses the directory.
    ///
    /// # Errors
    /// [`StoreError::NotEmpty`], and those of [`open`](Self::open).
    pub fn begin_restore(dir: &Path, options: Options) -> Result<Store, StoreError> {
        open::mark_as_restoring(dir)?;
        let opened = open::open_marked(dir, options.cache_bytes, options.sync)?;
        Store::load_opened(opened, dir, options.fatal)
    }

    /// Marks the data in a directory as complete. The store must be closed. Durable when it returns.
    ///
    /// # Errors
    /// Errors of the file system.
    pub fn finish_restore(dir: &Path) -> Result<(), StoreError> {
        open::unmark_as_restoring(dir)
    }

    /// Opens the store on a simulated disk. A task on the current runtime makes its writes, in the runtime's time.
    /// There is no thread, so a simulation that controls the runtime's clock can repeat every step.
    ///
    /// # Errors
    /// If the stored data cannot be read.
    pub fn in_memory(memory: &Memory) -> Result<Store, StoreError> {
        memory.write_again();
        let owned = memory.clone();
        let fatal = FatalHandler(Arc::new(move |message| owned.give_up(message)));
        Store::load(Database::Memory(memory.clone()), Path::new("memory"), fatal, None)
    }

    fn load_opened(opened: OpenedDirectory, dir: &Path, fatal: FatalHandler) -> Result<Store, StoreError> {
        Store::load(opened.db, dir, fatal, Some((opened.lock, opened.marker)))
    }

    fn load(
        db: Database,
        dir: &Path,
        fatal: FatalHandler,
        files: Option<(DirectoryLock, MarkerFile)>,
    ) -> Result<Store, StoreError> {
        let (lock, marker) = files.unzip();
        // Everything is read before the thread starts, so that a corrupt store is never written to.
        let snapshots = snapshot::LiveGenerations::load(&db, dir)?;
        let journal = journal::Contents::load(&db, dir)?;
        let identity = Identity::load(&db, dir)?;
        let writer = Writer::start(Target {
            db: db.clone(),
            dir: dir.to_owned(),
            fatal,
            marker,
            files: FileWatch::default(),
        })?;
        let backend = Arc::new(Backend { writer, db, dir: dir.to_owned(), _lock: lock });
        Ok(Store(Arc::new(Parts {
            snapshots: SnapshotStore::new(Arc::clone(&backend), snapshots)?,
            journal: Journal::new(Arc::clone(&backend), journal)?,
            identity: Mutex::new(identity),
            log_taken: AtomicBool::new(false),
            backend,
        })))
    }

    /// The Raft log and vote. Call this once and clone the result: the log's state is in memory.
    ///
    /// # Errors
    /// If the stored log cannot be read.
    ///
    /// # Panics
    /// When called twice.
    pub fn log<C>(&self) -> Result<LogStore<C>, StoreError>
    where
        C: RaftTypeConfig<Entry = Entry<C>>,
        C::D: Clone,
    {
        let again = self.0.log_taken.swap(true, Ordering::SeqCst);
        assert!(!again, "two log stores on one store would not see each other's writes");
        LogStore::load(Arc::clone(&self.0.backend), self.0.snapshots.arrivals())
    }

    /// The snapshots of the state machine.
    pub fn snapshots(&self) -> SnapshotStore {
        self.0.snapshots.clone()
    }

    /// The usage journal.
    pub fn journal(&self) -> Journal {
        self.0.journal.clone()
    }

    /// What the node keeps in order to recognize wrong data.
    pub fn notes(&self) -> Notes {
        Notes(Arc::clone(&self.0.backend))
    }

    /// Carries the reason once the store has closed itself, because its files were deleted, replaced or overwritten.
    pub fn lost(&self) -> watch::Receiver<Option<WrongData>> {
        self.0.backend.writer.lost()
    }

    pub fn dir(&self) -> &Path {
        &self.0.backend.dir
    }

    /// The current figures for metrics.
    pub fn stats(&self) -> Stats {
        let Backend { writer, db, .. } = &*self.0.backend;
        let Progress { barriers, writes, barrier_micros, queued_bytes } = writer.progress();
        Stats {
            disk_bytes: db.disk_bytes(),
            queued_bytes,
            writes,
            barriers,
            barrier_micros,
            journal_records: self.0.journal.len(),
        }
    }

    /// Reserves room on the disk for the database to grow by `bytes`, even if other programs fill the disk. Call it
    /// regularly, since the growing database uses up the reserve.
    ///
    /// # Errors
    /// If the disk has no such room, or its file system cannot reserve any.
    pub fn hold_room(&self, bytes: u64) -> std::io::Result<()> {
        self.0.backend.db.hold_room(bytes)
    }

    /// Makes all queued writes durable and ends the durability thread. Blocks until then. Later writes fail with
    /// [`StoreError::Closed`].
    pub fn close(&self) {
        self.0.backend.writer.close();
    }

    #[cfg(test)]
    pub(crate) fn db(&self) -> &Database {
        &self.0.backend.db
    }
}

/// Which node the store belongs to. Each change is durable when the method returns.
impl Store {
    pub fn identity(&self) -> Identity {
        *self.0.identity.lock()
    }

    /// Starts a new incarnation of the node. Call this once per start, before the node sends anything.
    ///
    /// # Errors
    /// [`StoreError::Closed`].
    pub fn begin_incarnation(&self) -> Result<Incarnation, StoreError> {
        let identity = self.change_identity(|identity| {
            let last = if mutant!("incarnation-not-raised") { 0 } else { identity.incarnation.0 };
            identity.incarnation = Incarnation(last + 1);
            Ok(())
        })?;
        Ok(identity.incarnation)
    }

    /// Makes the next incarnation higher than this one.
    ///
    /// # Errors
    /// [`StoreError::Closed`].
    pub fn skip_incarnations(&self, up_to: Incarnation) -> Result<(), StoreError> {
        let skip = |identity: &mut Identity| {
            identity.incarnation = identity.incarnation.max(up_to);
            Ok(())
        };
        self.change_identity(skip).map(drop)
    }

    /// Assigns the store to a node, and gives it the id `fresh` unless it has one. Returns the store's id, which never
    /// changes.
    ///
    /// # Errors
    /// [`StoreError::OtherNode`] if it belongs to another node.
    pub fn claim_node(&self, node: NodeId, fresh: StoreId) -> Result<StoreId, StoreError> {
        let identity = self.change_identity(|identity| {
            if let Some(owner) = identity.node.filter(|owner| *owner != node) {
                return Err(StoreError::OtherNode { dir: self.dir().to_owned(), owner, claimed: node });
            }
            identity.node = Some(node);
            identity.store.get_or_insert(fresh);
            Ok(())
        })?;
        Ok(identity.store.unwrap_or(fresh))
    }

    /// Gives the store the id `fresh` unless it has one, before its node is known. Returns the store's id.
    ///
    /// # Errors
    /// [`StoreError::Closed`].
    pub fn adopt(&self, fresh: StoreId) -> Result<StoreId, StoreError> {
        let identity = self.change_identity(|identity| {
            identity.store.get_or_insert(fresh);
            Ok(())
        })?;
        Ok(identity.store.unwrap_or(fresh))
    }

    /// Stores the cluster's id, so that the node knows it before it has read its log.
    ///
    /// # Errors
    /// [`StoreError::Closed`].
    pub fn remember_cluster(&self, cluster: ClusterId) -> Result<(), StoreError> {
        self.change_identity(|identity| {
            identity.cluster = Some(cluster);
            Ok(())
        })?;
        Ok(())
    }

    /// Removes the stored cluster id.
    ///
    /// # Errors
    /// [`StoreError::Closed`].
    pub fn forget_cluster(&self) -> Result<(), StoreError> {
        self.change_identity(|identity| {
            identity.cluster = None;
            Ok(())
        })?;
        Ok(())
    }

    /// Makes the next incarnation greater than this one, for the new store of a node that had another one before.
    ///
    /// # Errors
    /// [`StoreError::Closed`].
    pub fn continue_after(&self, incarnation: Incarnation) -> Result<(), StoreError> {
        self.change_identity(|identity| {
            identity.incarnation = identity.incarnation.max(incarnation);
            Ok(())
        })?;
        Ok(())
    }

    fn change_identity(
        &self,
        change: impl FnOnce(&mut Identity) -> Result<(), StoreError>,
    ) -> Result<Identity, StoreError> {
        let mut identity = self.0.identity.lock();
        let mut next = *identity;
        change(&mut next)?;
        if next != *identity {
            next.save(&self.0.backend.writer)?;
            *identity = next;
        }
        Ok(next)
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("dir", &self.dir()).finish_non_exhaustive()
    }
}
