//! Waiting for entries to become durable, in a log that calls back earlier.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use openraft::{Entry, LogId, RaftTypeConfig, Vote};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::state::State;
use crate::durability::{DurablePosition, SyncTimer};
use crate::error::StoreError;

/// Tells which entries of a log are durable. Clones are handles to the same log and do not keep the store open.
pub struct DurabilityWatch<C: RaftTypeConfig> {
    state: Arc<Mutex<State<C>>>,
    reached: watch::Receiver<DurablePosition>,
    sync_timer: SyncTimer,
}

impl<C> DurabilityWatch<C>
where
    C: RaftTypeConfig<Entry = Entry<C>>,
    C::D: Clone,
{
    pub(super) fn new(
        state: Arc<Mutex<State<C>>>,
        reached: watch::Receiver<DurablePosition>,
        sync_timer: SyncTimer,
    ) -> Self {
        DurabilityWatch { state, reached, sync_timer }
    }

    /// How long the disk has been busy with its present write and sync; zero if it is idle.
    pub fn syncing_for(&self) -> Duration {
        self.sync_timer.running()
    }

    /// The duration of the last write and sync, or of the present one if that is longer already.
    pub fn sync_time(&self) -> Duration {
        self.sync_timer.last().max(self.sync_timer.running())
    }

    /// Returns once everything that was appended or truncated before the call is durable.
    ///
    /// # Errors
    /// [`StoreError::Closed`].
    pub async fn all(&self) -> Result<(), StoreError> {
        let written = self.state.lock().written;
        self.wait_for(written).await
    }

    /// Returns once the entry with this index and all entries before it are durable.
    ///
    /// # Errors
    /// [`StoreError::Closed`].
    pub async fn up_to(&self, index: u64) -> Result<(), StoreError> {
        // An entry that is not in the cache is durable.
        let Some(write) = self.state.lock().cache.write(index) else { return Ok(()) };
        self.wait_for(write).await
    }

    /// The last durable entry up to `id`. `None` if no such entry is in the cache.
    pub fn last(&self, id: &LogId<C::NodeId>) -> Option<LogId<C::NodeId>> {
        let durable = self.reached.borrow().write;
        let state = self.state.lock();
        if state.cache.write(id.index).is_none_or(|write| write <= durable) {
            return Some(id.clone());
        }
        state.cache.last_durable(id.index, durable).map(|entry| entry.log_id.clone())
    }

    /// The last vote. Its term and its node are durable.
    pub fn vote(&self) -> Option<Vote<C::NodeId>> {
        self.state.lock().vote.clone()
    }

    /// The last entry, which may not be durable yet.
    pub fn end(&self) -> Option<LogId<C::NodeId>> {
        self.state.lock().last.clone()
    }

    async fn wait_for(&self, write: u64) -> Result<(), StoreError> {
        if self.reached.borrow().write >= write {
            return Ok(());
        }
        let mut reached = self.reached.clone();
        let reached = reached.wait_for(|reached| reached.write >= write || reached.stopped).await;
        let durable = reached.is_ok_and(|reached| reached.write >= write);
        if durable { Ok(()) } else { Err(StoreError::Closed) }
    }
}

impl<C: RaftTypeConfig> Clone for DurabilityWatch<C> {
    fn clone(&self) -> Self {
        DurabilityWatch {
            state: Arc::clone(&self.state),
            reached: self.reached.clone(),
            sync_timer: self.sync_timer.clone(),
        }
    }
}

impl<C: RaftTypeConfig> fmt::Debug for DurabilityWatch<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DurabilityWatch").field("reached", &*self.reached.borrow()).finish_non_exhaustive()
    }
}
