//! The writes that wait for the durability thread, and how many of them one round takes.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use muster_core::integrity::WrongData;
use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};

use super::file_watch::IDLE_CHECK_EVERY;
use super::sync_timer::SyncTimer;
use crate::database::Change;
use crate::error::StoreError;
use crate::keys::Key;

/// The most foreground writes that one round takes (at least one, whatever its size). It limits how long the first
/// write of a round waits for the last.
const GROUP_BYTES: usize = 4 << 20;
const GROUP_WRITES: usize = 4096;

/// Called on the durability thread once the write is durable. Dropped without a call if it never will be.
pub(crate) type DurableCallback = Box<dyn FnOnce() + Send>;

/// State shared by the durability thread and its callers.
pub(super) struct Shared {
    pub(super) queue: Mutex<Queue>,
    pub(super) wake: Condvar,
    /// Wakes the task that replaces the thread for a store in memory.
    pub(super) wake_task: Notify,
    pub(super) room: Arc<Semaphore>,
    pub(super) reached: watch::Sender<DurablePosition>,
    /// Set before the thread ends because its files are gone.
    pub(super) lost: watch::Sender<Option<WrongData>>,
    pub(super) barriers: AtomicU64,
    pub(super) barrier_micros: AtomicU64,
    pub(super) sync_timer: SyncTimer,
}

/// The progress of the thread.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DurablePosition {
    /// The number of the last foreground write that is durable.
    pub(crate) write: u64,
    /// The thread has ended: no other write becomes durable.
    pub(crate) stopped: bool,
}

#[derive(Default)]
pub(super) struct Queue {
    pub(super) foreground: VecDeque<Write>,
    pub(super) background: VecDeque<BackgroundWork>,
    /// Each value with the number of the foreground write that must be taken before it.
    pub(super) lazy: BTreeMap<Key, (u64, Vec<u8>)>,
    /// The number of foreground writes ever accepted, which is the number of the last one.
    pub(super) accepted: u64,
    pub(super) closing: bool,
    pub(super) stopped: bool,
}

pub(super) struct Write {
    pub(super) changes: Vec<Change>,
    pub(super) done: DurableCallback,
    /// Its share of the queue's capacity, released when the write is dropped.
    pub(super) _room: Option<OwnedSemaphorePermit>,
}

pub(super) enum BackgroundWork {
    Write(Write),
    Remove { from: Key, to: Key },
}

#[derive(Default)]
pub(super) struct Round {
    pub(super) lazy: BTreeMap<Key, Vec<u8>>,
    pub(super) foreground: Vec<Write>,
    pub(super) background: Option<BackgroundWork>,
    pub(super) last: bool,
}

impl Queue {
    pub(super) fn is_idle(&self) -> bool {
        self.foreground.is_empty() && self.background.is_empty() && !self.closing
    }

    pub(super) fn take_round(&mut self) -> Round {
        let taken = self.accepted - self.foreground.len() as u64;
        let lazy = self.lazy.extract_if(.., |_, (after, _)| *after <= taken);
        let lazy = lazy.map(|(key, (_, value))| (key, value)).collect();
        let mut round = Round { lazy, ..Round::default() };
        let mut bytes = 0;
        while round.foreground.len() < GROUP_WRITES && bytes < GROUP_BYTES {
            let Some(write) = self.foreground.pop_front() else { break };
            bytes += write.changes.iter().map(Change::bytes).sum::<usize>();
            round.foreground.push(write);
        }
        round.background = self.background.pop_front();
        let nothing_left = self.foreground.is_empty() && self.background.is_empty() && self.lazy.is_empty();
        round.last = self.closing && nothing_left;
        round
    }
}

impl Shared {
    /// The queue, or an error if it accepts no more writes.
    pub(super) fn accepting(&self) -> Result<MutexGuard<'_, Queue>, StoreError> {
        let queue = self.queue.lock();
        if queue.closing || queue.stopped { Err(StoreError::Closed) } else { Ok(queue) }
    }

    pub(super) fn notify(&self) {
        self.wake.notify_one();
        self.wake_task.notify_one();
    }

    /// `None` if there was nothing to write for a while.
    pub(super) fn next_round(&self) -> Option<Round> {
        let mut queue = self.queue.lock();
        self.wake.wait_while_for(&mut queue, |queue| queue.is_idle(), IDLE_CHECK_EVERY);
        (!queue.is_idle()).then(|| queue.take_round())
    }

    pub(super) async fn next_round_of_task(&self) -> Round {
        loop {
            {
                let mut queue = self.queue.lock();
                if !queue.is_idle() {
                    return queue.take_round();
                }
            }
            self.wake_task.notified().await;
        }
    }

    /// Refuses all writes from now on. Queued writes are dropped, and their callbacks are not called.
    pub(super) fn stop(&self) {
        let mut queue = self.queue.lock();
        queue.stopped = true;
        self.room.close();
        let abandoned = (std::mem::take(&mut queue.foreground), std::mem::take(&mut queue.background));
        drop(queue);
        self.reached.send_modify(|reached| reached.stopped = true);
        // Not under the lock: dropping a callback can run other code.
        drop(abandoned);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::RecordKind;

    #[test]
    fn a_lazy_value_is_written_in_a_round_after_the_write_that_it_depends_on() {
        let mut queue = Queue::default();
        let key = |kind| Key::first(kind, 0);
        queue.accepted = 1;
        queue.foreground.push_back(Write { changes: Vec::new(), done: Box::new(|| ()), _room: None });
        queue.lazy.insert(key(RecordKind::Purged), (0, vec![0]));
        queue.lazy.insert(key(RecordKind::Committed), (1, vec![1]));
        queue.closing = true;
        let round = queue.take_round();
        let lazy = |round: &Round| round.lazy.values().cloned().collect::<Vec<_>>();
        assert_eq!((round.foreground.len(), lazy(&round), round.last), (1, vec![vec![0]], false));
        let round = queue.take_round();
        assert_eq!((round.foreground.len(), lazy(&round), round.last), (0, vec![vec![1]], true));
    }
}
