//! State that each request changes, split up so that the cores do not wait for one lock.

use std::hash::{BuildHasher, Hash, RandomState};
use std::num::NonZero;
use std::sync::LazyLock;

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

/// Has its cache lines to itself.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Shard<T>(Mutex<T>);

impl<T> PerWorker<T> {
    /// Locks the value of this thread.
    pub fn local(&self) -> MutexGuard<'_, T> {
        self.of(Home::current())
    }

    pub fn of(&self, home: Home) -> MutexGuard<'_, T> {
        self.0.get(home.0).unwrap_or_else(|| &self.0[home.0 % self.0.len()]).0.lock()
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

    #[test]
    fn keys_keep_their_stripes_and_use_all_of_them() {
        let counts = Striped::<u32>::default();
        for key in (0..10_000).chain(0..10_000) {
            *counts.of(key).0 += 1;
        }
        assert!(counts.all().all(|count| *count > 0 && count.is_multiple_of(2)));
    }
}
