//! The batch that a round builds and applies.

use crate::database::{Change, Database, Failure, WriteBatch, failed_in_sled};
use crate::keys::Key;

pub(super) struct BatchBuilder<'a> {
    db: &'a Database,
    batch: WriteBatch,
}

impl<'a> BatchBuilder<'a> {
    pub(super) fn new(db: &'a Database) -> Self {
        BatchBuilder { db, batch: WriteBatch::default() }
    }

    pub(super) fn batch(&mut self) -> &mut WriteBatch {
        &mut self.batch
    }

    /// Adds one write. Its changes take effect together, and not before those of earlier writes.
    pub(super) fn add(&mut self, changes: Vec<Change>) -> Result<(), Failure> {
        // A removal looks up its keys in the database, so earlier writes must be applied first.
        if changes.iter().any(|change| matches!(change, Change::Remove { .. })) {
            self.apply()?;
        }
        if changes.len() > 1 {
            self.batch.make_atomic();
        }
        for change in changes {
            match change {
                Change::Put { key, value } => self.batch.put(key, value),
                Change::Remove { from, to } => {
                    self.remove(from, to, usize::MAX)?;
                }
            }
        }
        Ok(())
    }

    /// Adds the removal of at most `limit` keys of `from..to`. Returns whether no others are left.
    pub(super) fn remove(&mut self, from: Key, to: Key, limit: usize) -> Result<bool, Failure> {
        for (count, pair) in self.db.range(from, to).enumerate() {
            if count == limit {
                return Ok(false);
            }
            let (key, _) = pair.map_err(failed_in_sled("read"))?;
            self.batch.remove(key);
        }
        Ok(true)
    }

    pub(super) fn apply(&mut self) -> Result<(), Failure> {
        if self.batch.is_empty() {
            return Ok(());
        }
        self.db.apply(std::mem::take(&mut self.batch))
    }
}
