//! An ordered map of keys to values with atomic batches and a sync barrier: sled's tree in a directory, or a simulated
//! disk ([`Memory`]). Everything above it is the same code for both.

use std::fmt;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use muster_core::mutant;
use rustix::fs::{FallocateFlags, fallocate};
use sled::IVec;

use crate::error::means_corruption;
use crate::keys::Key;
use crate::memory::{self, Memory};

/// The unit in which `stat` counts the blocks of a file.
const BLOCK_BYTES: u64 = 512;
/// The most puts that are applied singly: a few log entries with the marks of their round. Many more could fill a segment of
/// sled's file, which sled would take for stable before it is synced.
const SINGLE_PUTS_MAX: usize = 8;

/// A handle. Clones share the database.
#[derive(Clone)]
pub(crate) enum Database {
    Sled {
        db: sled::Db,
        /// Our own handle on sled's `db` file, to sync it. Linux reports a failed write to each open handle, so the next
        /// barrier fails also if a sync of sled's own has seen the error first.
        file: Arc<File>,
        sync: SyncPolicy,
    },
    Memory(Memory),
}

/// What the barrier after a batch does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SyncPolicy {
    /// sled's `flush`, then `fdatasync` of its file.
    FlushAndSync,
    /// Not durable. It proves that the checks detect a missing sync.
    #[cfg(test)]
    FlushOnly,
    /// The sync fails.
    #[cfg(test)]
    Fail,
}

/// One change to the database.
pub(crate) enum Change {
    Put {
        key: Key,
        value: Vec<u8>,
    },
    /// Removes everything that was stored in `from..to` before this change.
    Remove {
        from: Key,
        to: Key,
    },
}

/// Puts and removals of single keys. Unless it is atomic, a crash before the barrier may leave only the first few of them.
#[derive(Default)]
pub(crate) struct WriteBatch {
    pairs: Vec<(IVec, Option<IVec>)>,
    is_atomic: bool,
}

/// An operation on the database that failed.
pub(crate) struct Failure {
    /// Completes the sentence "cannot … the store".
    pub(crate) step: &'static str,
    pub(crate) cause: String,
}

/// The pairs of a range, ordered by key.
pub(crate) enum Pairs {
    Sled(sled::Iter),
    Memory(memory::Pairs),
}

impl Database {
    pub(crate) fn range(&self, from: Key, to: Key) -> Pairs {
        match self {
            Database::Sled { db, .. } => Pairs::Sled(db.range(from..to)),
            Database::Memory(memory) => Pairs::Memory(memory.range(from, to)),
        }
    }

    /// sled writes the header of an atomic batch to the disk separately, so single puts take half as many writes.
    pub(crate) fn apply(&self, WriteBatch { pairs, is_atomic }: WriteBatch) -> Result<(), Failure> {
        if is_atomic || pairs.len() > SINGLE_PUTS_MAX {
            return self.apply_atomically(pairs);
        }
        for pair in pairs {
            match (self, pair) {
                (Database::Sled { db, .. }, (key, Some(value))) => {
                    db.insert(key, value).map_err(failed_in_sled("write to"))?;
                }
                (_, pair) => self.apply_atomically(vec![pair])?,
            }
        }
        Ok(())
    }

    fn apply_atomically(&self, pairs: Vec<(IVec, Option<IVec>)>) -> Result<(), Failure> {
        match self {
            Database::Sled { db, .. } => {
                let mut sled_batch = sled::Batch::default();
                for (key, value) in pairs {
                    match value {
                        Some(value) => sled_batch.insert(key, value),
                        None => sled_batch.remove(key),
                    }
                }
                db.apply_batch(sled_batch).map_err(failed_in_sled("write to"))
            }
            Database::Memory(memory) => {
                memory.apply(pairs);
                Ok(())
            }
        }
    }

    /// Returns once all earlier batches are durable.
    pub(crate) fn barrier(&self) -> Result<(), Failure> {
        match self {
            Database::Sled { db, file, sync } => {
                // Never `flush_async`: it can deadlock in sled 0.34.7.
                db.flush().map_err(failed_in_sled("flush"))?;
                match sync {
                    SyncPolicy::FlushAndSync if mutant!("flush-without-sync") => Ok(()),
                    SyncPolicy::FlushAndSync => file.sync_data().map_err(failed("sync")),
                    #[cfg(test)]
                    SyncPolicy::FlushOnly => Ok(()),
                    #[cfg(test)]
                    SyncPolicy::Fail => Err(failed("sync")(std::io::Error::other("injected"))),
                }
            }
            Database::Memory(memory) => memory.sync().map_err(failed("sync")),
        }
    }

    /// Allocates `bytes` on the disk behind the end of the database file, so that the database can still grow when
    /// others have filled the disk.
    pub(crate) fn hold_room(&self, bytes: u64) -> std::io::Result<()> {
        let Database::Sled { file, .. } = self else { return Ok(()) };
        let metadata = file.metadata()?;
        let held = (metadata.blocks() * BLOCK_BYTES).saturating_sub(metadata.len());
        if held < bytes / 2 {
            fallocate(file, FallocateFlags::KEEP_SIZE, metadata.len(), bytes)?;
        }
        Ok(())
    }

    /// The size of the files. Zero for a database in memory, and if the files cannot be listed: a metric must not stop
    /// a node.
    pub(crate) fn disk_bytes(&self) -> u64 {
        match self {
            Database::Sled { db, .. } => db.size_on_disk().unwrap_or(0),
            Database::Memory(_) => 0,
        }
    }

    #[cfg(test)]
    pub(crate) fn sled(&self) -> &sled::Db {
        match self {
            Database::Sled { db, .. } => db,
            Database::Memory(_) => panic!("this store is in memory"),
        }
    }
}

impl Change {
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Change::Put { value, .. } => value.len(),
            Change::Remove { .. } => 0,
        }
    }
}

impl WriteBatch {
    pub(crate) fn put(&mut self, key: Key, value: Vec<u8>) {
        self.pairs.push((key.into(), Some(value.into())));
    }

    pub(crate) fn remove(&mut self, key: IVec) {
        self.pairs.push((key, None));
        self.make_atomic();
    }

    pub(crate) fn make_atomic(&mut self) {
        self.is_atomic = true;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pairs.is_empty()
    }
}

impl Iterator for Pairs {
    type Item = sled::Result<(IVec, IVec)>;

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Pairs::Sled(pairs) => catch_assertion(|| pairs.next()),
            Pairs::Memory(pairs) => pairs.next().map(Ok),
        }
    }
}

impl DoubleEndedIterator for Pairs {
    fn next_back(&mut self) -> Option<Self::Item> {
        match self {
            Pairs::Sled(pairs) => catch_assertion(|| pairs.next_back()),
            Pairs::Memory(pairs) => pairs.next_back().map(Ok),
        }
    }
}

/// sled checks some of what it reads with assertions. One that fails means that the file is damaged.
fn catch_assertion<T>(read: impl FnOnce() -> Option<sled::Result<T>>) -> Option<sled::Result<T>> {
    catch_unwind(AssertUnwindSafe(read)).unwrap_or_else(|_panic| {
        let what = "sled failed an assertion while reading it".to_owned();
        Some(Err(sled::Error::ReportableBug(what)))
    })
}

fn failed<E: fmt::Display>(step: &'static str) -> impl FnOnce(E) -> Failure {
    move |cause| Failure { step, cause: cause.to_string() }
}

/// Like [`failed`]. It adds that the store cannot recover if the database file is damaged.
pub(crate) fn failed_in_sled(step: &'static str) -> impl FnOnce(sled::Error) -> Failure {
    move |source| {
        let cause = if means_corruption(&source) {
            format!("{source}: the database file `db` is corrupt and this replica is lost")
        } else {
            source.to_string()
        };
        Failure { step, cause }
    }
}
