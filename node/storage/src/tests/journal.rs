//! Tests of the usage journal.

use std::future::Future;
use std::pin::pin;
use std::task::{Context, Waker};

use muster_testing::wait::holds_blocking;
use tempfile::TempDir;

use super::{block_on, data, open};

#[test]
fn records_stay_until_they_are_removed() {
    let dir = TempDir::new().unwrap();
    block_on(async {
        let store = open(dir.path());
        let journal = store.journal();
        for want in 1..=10 {
            assert_eq!(journal.append(data(want)).await.unwrap(), want);
        }
        journal.remove_through(4).unwrap();
        journal.remove_through(2).unwrap();
        let want: Vec<_> = (5..=10).map(|sequence| (sequence, data(sequence))).collect();
        assert_eq!(journal.pending(99).unwrap(), want);
        assert_eq!(journal.pending(2).unwrap(), want[..2]);
        assert_eq!(store.stats().journal_records, 6);
        store.close();
        drop((store, journal));

        let store = open(dir.path());
        let journal = store.journal();
        assert_eq!(journal.pending(99).unwrap(), want);
        // Numbers are not reused, even if all records were removed.
        journal.remove_through(u64::MAX).unwrap();
        store.close();
        drop((store, journal));
        let journal = open(dir.path()).journal();
        assert_eq!(journal.pending(99).unwrap(), []);
        assert_eq!(journal.append(data(11)).await.unwrap(), 11);
        assert_eq!(journal.pending(99).unwrap(), [(11, data(11))]);
    });
}

/// How many appends share a sync depends on timing, so this tries several times.
#[test]
fn many_appends_share_one_sync() {
    assert!((0..5).any(|_| barriers_of_256_appends() < 64), "hardly any appends share a sync");
}

fn barriers_of_256_appends() -> u64 {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    let journal = store.journal();
    block_on(async {
        let mut appends = tokio::task::JoinSet::new();
        for index in 0..256 {
            let journal = journal.clone();
            appends.spawn(async move { journal.append(data(index)).await.unwrap() });
        }
        let mut sequences = appends.join_all().await;
        sequences.sort_unstable();
        assert_eq!(sequences, (1..=256).collect::<Vec<_>>());
    });
    let stats = store.stats();
    assert_eq!(stats.writes, 256);
    stats.barriers
}

/// The caller may drop the future.
#[test]
fn the_record_of_a_cancelled_append_is_kept() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    let journal = store.journal();
    {
        let append = pin!(journal.append(data(1)));
        assert!(append.poll(&mut Context::from_waker(Waker::noop())).is_pending());
    }
    // The record is durable.
    holds_blocking(|| journal.pending(9).unwrap() == [(1, data(1))]);
}
