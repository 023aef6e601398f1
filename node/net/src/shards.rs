//! State that each request changes, split up so that the cores do not wait for one lock.

use std::hash::{BuildHasher, Hash, RandomState};
use std::num::NonZero;
use std::ops::Deref;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock, OnceLock};

use parking_lot::{Mutex, MutexGuard};

use crate::workers::Home;

/// The number of values in a [`Striped`].
pub const STRIPES: usize = 64;

static CORES: LazyLock<usize> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, NonZero::get));

/// A value for each [worker](crate::workers), and one for all other threads. If there are more workers than cores, some
/// share a value.
#[derive(Debug)]
pub struct PerWorker<T>(Box<[Shard<T>]>);

/// Values among which a key chooses, for counts that all workers must agree on.
#[derive(Debug)]
pub struct Striped<T> {
    shards: Box<[Shard<T>]>,
    hasher: RandomState,
}

/// A sum to which each worker adds in a cache line of its own. It is small until a worker uses it.
#[derive(Debug, Default)]
pub struct Counter {
    others: AtomicU64,
    workers: OnceLock<Box<[Alone<AtomicU64>]>>,
}

/// A reference for one thread. Its clones do not write to the reference count that all threads share.
#[derive(Debug)]
pub struct Local<T: ?Sized>(Arc<Alone<Arc<T>>>);

/// A [`Local`] for each worker, and one for all other threads.
#[derive(Debug)]
pub struct Locals<T: ?Sized>(Box<[Local<T>]>);

/// Has its cache lines to itself.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Alone<T>(T);

type Shard<T> = Alone<Mutex<T>>;

fn own<T>(values: &[T], home: Home) -> &T {
    values.get(home.0).unwrap_or_else(|| &values[home.0 % values.len()])
}

impl Counter {
    #[inline]
    pub fn add(&self, count: u64) {
        let home = Home::current();
        let workers = || self.workers.get_or_init(|| (0..=*CORES).map(|_| Alone::default()).collect());
        let part = if home.is_worker() { &own(workers(), home).0 } else { &self.others };
        part.fetch_add(count, Relaxed);
    }

    /// The parts are read one by one. So a sum that also falls can be below zero, which wraps around.
    #[inline]
    pub fn subtract(&self, count: u64) {
        self.add(count.wrapping_neg());
    }

    pub fn get(&self) -> u64 {
        self.parts().map(|part| part.load(Relaxed)).fold(0, u64::wrapping_add)
    }

    /// Returns the sum, and begins again.
    pub fn take(&self) -> u64 {
        self.parts().map(|part| part.swap(0, Relaxed)).fold(0, u64::wrapping_add)
    }

    fn parts(&self) -> impl Iterator<Item = &AtomicU64> {
        self.workers.get().into_iter().flatten().map(|part| &part.0).chain([&self.others])
    }
}

impl<T: ?Sized> Local<T> {
    pub fn new(shared: Arc<T>) -> Self {
        Local(Arc::new(Alone(shared)))
    }
}

impl<T: ?Sized> Clone for Local<T> {
    fn clone(&self) -> Self {
        Local(Arc::clone(&self.0))
    }
}

impl<T: ?Sized> Deref for Local<T> {
    type Target = Arc<T>;

    fn deref(&self) -> &Arc<T> {
        &self.0.0
    }
}

impl<T: ?Sized> Locals<T> {
    pub fn new(shared: &Arc<T>) -> Self {
        Locals((0..=*CORES).map(|_| Local::new(Arc::clone(shared))).collect())
    }

    pub fn local(&self) -> &Local<T> {
        own(&self.0, Home::current())
    }
}

impl<T> PerWorker<T> {
    /// Locks the value of this thread.
    pub fn local(&self) -> MutexGuard<'_, T> {
        self.of(Home::current())
    }

    pub fn of(&self, home: Home) -> MutexGuard<'_, T> {
        own(&self.0, home).0.lock()
    }

    /// Locks the values one by one, always in the same order.
    pub fn all(&self) -> impl Iterator<Item = MutexGuard<'_, T>> {
        self.0.iter().map(|shard| shard.0.lock())
    }
}

impl<T> Striped<T> {
    /// Locks the value for a key. Also returns the key's hash, which clients cannot predict.
    pub fn of(&self, key: impl Hash) -> (MutexGuard<'_, T>, u64) {
        let hash = self.hasher.hash_one(key);
        (self.shards[usize::from(hash.to_le_bytes()[0]) % STRIPES].0.lock(), hash)
    }

    /// Locks the values one by one.
    pub fn all(&self) -> impl Iterator<Item = MutexGuard<'_, T>> {
        self.shards.iter().map(|shard| shard.0.lock())
    }
}

impl<T: Default> Default for PerWorker<T> {
    fn default() -> Self {
        PerWorker((0..=*CORES).map(|_| Shard::default()).collect())
    }
}

impl<T: Default> Default for Striped<T> {
    fn default() -> Self {
        Striped { shards: (0..STRIPES).map(|_| Shard::default()).collect(), hasher: RandomState::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_core_has_a_value_and_further_workers_share_them() {
        let counts = PerWorker::<u32>::default();
        for worker in 0..2 * (*CORES + 1) {
            *counts.of(Home(worker)) += 1;
        }
        assert_eq!(counts.all().map(|count| *count).collect::<Vec<_>>(), vec![2; *CORES + 1]);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_counter_adds_up_what_all_threads_have_counted() {
        let counter = Arc::new(Counter::default());
        counter.add(5);
        assert!(counter.workers.get().is_none());
        let workers = [(); 2].map(|()| crate::workers::least_used().unwrap());
        for worker in &workers {
            let counter = Arc::clone(&counter);
            worker.spawn(async move { counter.subtract(2) }).await.unwrap();
        }
        assert_eq!(
            [counter.others.load(Relaxed), counter.get(), counter.take(), counter.get()],
            [5, 1, 1, 0]
        );
    }

    #[test]
    fn keys_keep_their_stripes_and_use_all_of_them() {
        let counts = Striped::<u32>::default();
        for key in (0..10_000).chain(0..10_000) {
            *counts.of(key).0 += 1;
        }
        assert!(counts.all().all(|count| *count > 0 && count.is_multiple_of(2)));
    }
}
