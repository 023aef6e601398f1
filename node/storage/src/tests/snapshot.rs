//! Tests of snapshots: a snapshot is there completely or not at all.

use std::future::{Future, poll_fn};
use std::io::{self, Read};
use std::path::Path;
use std::pin::pin;
use std::sync::mpsc;
use std::task::Poll;
use std::time::Duration;

use muster_testing::wait::{DEADLINE, holds, holds_blocking};
use sled::IVec;
use tempfile::TempDir;

use super::{block_on, open};
use crate::keys::{Key, RecordKind};
use crate::records::last_id;
use crate::snapshot::{CHUNK_BYTES, Stream};
use crate::{Draft, Memory, Options, Pace, Snapshot, Store, StoreError, Transfer};

/// Several slices and a short last chunk.
const BYTES: usize = 2_600_001;

fn snapshot(version: u8) -> Snapshot {
    // `repeat` copies whole patterns, which is fast without optimizations too.
    let pattern: Vec<u8> = (0..=250).map(|byte: u8| byte ^ version).collect();
    let mut data = pattern.repeat(BYTES.div_ceil(pattern.len()));
    data.truncate(BYTES);
    Snapshot { meta: vec![version; 9_000], data }
}

async fn save(store: &Store, version: u8) {
    let Snapshot { meta, data } = snapshot(version);
    store.snapshots().save(&meta, &data).await.unwrap();
}

fn chunks(store: &Store) -> Vec<(IVec, IVec)> {
    let db = store.db().sled();
    db.range(Key::first(RecordKind::SnapshotChunk, 0)..Key::end(RecordKind::SnapshotChunk))
        .map(Result::unwrap)
        .collect()
}

#[test]
fn the_last_snapshot_is_kept() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    assert_eq!(store.snapshots().load().unwrap(), None);
    for version in 1..=3 {
        block_on(save(&store, version));
        assert_eq!(store.snapshots().load().unwrap(), Some(snapshot(version)));
    }
    drop(store);
    let store = open(dir.path());
    assert_eq!(store.snapshots().load().unwrap(), Some(snapshot(3)));
    let want = BYTES.div_ceil(CHUNK_BYTES);
    // The old chunks are removed.
    holds_blocking(|| chunks(&store).len() == want);

    let empty = Snapshot { meta: vec![], data: vec![] };
    block_on(store.snapshots().save(&empty.meta, &empty.data)).unwrap();
    assert_eq!(store.snapshots().load().unwrap(), Some(empty));
}

#[test]
fn background_work_is_done_even_if_no_background_thread_can_be_started() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    let snapshots = store.snapshots();
    let here = std::thread::current().id();
    let work = || std::thread::current().id();
    assert_ne!(block_on(snapshots.offload_low_priority(work)), here);
    let none = |_| Err(io::ErrorKind::WouldBlock.into());
    assert_ne!(block_on(snapshots.offload_to(none, work)), here);
}

#[test]
fn an_interrupted_save_leaves_the_old_snapshot() {
    // The most polls until the save is complete: one for each slice, the last chunk and the manifest. A write that is done
    // before it is awaited needs none.
    let all = BYTES.div_ceil(Pace::Full.slice()) + 2;
    let mut interrupted = 0;
    for polls in 1..=all + 1 {
        let dir = TempDir::new().unwrap();
        let store = open(dir.path());
        let mut is_finishing = false;
        block_on(async {
            save(&store, 1).await;
            let mut second = pin!(async {
                let Snapshot { meta, data } = snapshot(2);
                let mut draft = store.snapshots().begin(Pace::Full);
                draft.append(&data).await.unwrap();
                is_finishing = true;
                draft.finish(&meta).await.unwrap();
            });
            let mut left = polls;
            poll_fn(|context| {
                if left == 0 {
                    return Poll::Ready(());
                }
                left -= 1;
                second.as_mut().poll(context)
            })
            .await;
        });
        drop(store);
        let store = open(dir.path());
        // Once the manifest is queued, the new snapshot may have replaced the old one.
        let found = store.snapshots().load().unwrap().unwrap();
        assert!(found == snapshot(1) || is_finishing && found == snapshot(2), "after {polls} polls");
        interrupted += usize::from(found == snapshot(1));
        let want = BYTES.div_ceil(CHUNK_BYTES);
        // Orphans are removed.
        holds_blocking(|| chunks(&store).len() == want);
        block_on(save(&store, 3));
        assert_eq!(store.snapshots().load().unwrap(), Some(snapshot(3)));
    }
    assert!(interrupted > all / 2, "only {interrupted} of {all} saves were interrupted");
}

#[test]
fn damaged_snapshots_are_detected() {
    type Damage = fn(&Store);
    let cases: [(&str, Damage); 5] = [
        ("a flipped bit", |store| {
            let (key, value) = chunks(store).swap_remove(5);
            let mut value = value.to_vec();
            value[100] ^= 4;
            store.db().sled().insert(key, value).unwrap();
        }),
        ("a flipped bit in a checksum", |store| {
            let (key, value) = chunks(store).swap_remove(5);
            let mut value = value.to_vec();
            *value.last_mut().unwrap() ^= 4;
            store.db().sled().insert(key, value).unwrap();
        }),
        ("two swapped chunks", |store| {
            let all = chunks(store);
            store.db().sled().insert(&all[3].0, &all[4].1).unwrap();
            store.db().sled().insert(&all[4].0, &all[3].1).unwrap();
        }),
        ("a missing chunk in the middle", |store| {
            store.db().sled().remove(&chunks(store)[7].0).unwrap();
        }),
        ("a missing last chunk", |store| {
            store.db().sled().remove(&chunks(store).last().unwrap().0).unwrap();
        }),
    ];
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    for (name, damage) in cases {
        block_on(save(&store, 1));
        holds_blocking(|| chunks(&store).len() == BYTES.div_ceil(CHUNK_BYTES));
        damage(&store);
        let error = store.snapshots().load().unwrap_err();
        let names_dir = |dir: &Path| error.to_string().contains(dir.to_str().unwrap());
        assert!(matches!(error, StoreError::Corrupt { .. }) && names_dir(dir.path()), "{name}: {error}");
    }
    // The manifest is read when the store is opened.
    block_on(save(&store, 1));
    let generation = last_id(store.db(), dir.path(), RecordKind::SnapshotManifest).unwrap().unwrap();
    let half = store.db().sled().remove(Key::new(RecordKind::SnapshotManifest, generation, 1)).unwrap();
    assert!(half.is_some());
    drop(store);
    let error = Store::open(dir.path(), Options::default()).unwrap_err();
    assert!(
        matches!(error, StoreError::Corrupt { .. })
            && error.to_string().contains("the snapshot in its database file"),
        "{error}"
    );
}

#[test]
fn a_replaced_snapshot_stays_while_it_is_read() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    let one = BYTES.div_ceil(CHUNK_BYTES);
    block_on(save(&store, 1));
    let readers = [store.snapshots().current().unwrap(), store.snapshots().current().unwrap()];
    block_on(save(&store, 2));
    block_on(save(&store, 3));
    // The snapshot without a reader is removed.
    holds_blocking(|| chunks(&store).len() == 2 * one);
    let Snapshot { meta, data } = snapshot(1);
    for reader in readers {
        assert_eq!((reader.meta(), reader.bytes()), (&meta[..], BYTES as u64));
        for (offset, limit) in
            [(0, 1), (0, BYTES), (CHUNK_BYTES, CHUNK_BYTES), (7, 70_000), (BYTES - 1, 9), (BYTES, 9)]
        {
            let read = reader.read_at(offset as u64, limit).unwrap();
            assert_eq!(read, data[offset..(offset + limit).min(BYTES)], "{limit} bytes at {offset}");
        }
        let mut whole = Vec::new();
        reader.stream().read_to_end(&mut whole).unwrap();
        assert!(whole == data);
    }
    // The snapshot is removed after its readers.
    holds_blocking(|| chunks(&store).len() == one);
    assert_eq!(store.snapshots().load().unwrap(), Some(snapshot(3)));
}

/// The announcement of a peer that sends a version.
fn transfer(version: u8) -> Transfer {
    let hash = *blake3::hash(&snapshot(version).data).as_bytes();
    Transfer { id: format!("version {version}"), bytes: BYTES as u64, hash }
}

/// The size of the received parts. It is no multiple of a chunk or slice.
const PART: usize = 77_777;

async fn send(draft: &mut Draft, version: u8, parts: usize) {
    let data = snapshot(version).data;
    for _ in 0..parts {
        let held = usize::try_from(draft.held()).unwrap();
        draft.append(&data[held..BYTES.min(held + PART)]).await.unwrap();
    }
}

#[test]
#[ignore = "left to .ci/full: computes for a long time"]
fn a_power_cut_during_a_transfer_keeps_the_old_snapshot_and_the_received_chunks() {
    let all = BYTES.div_ceil(PART);
    for (parts, surviving) in
        (0..=all).flat_map(|parts| [0, 1, usize::MAX].map(|surviving| (parts, surviving)))
    {
        let memory = Memory::new();
        block_on(async {
            let store = Store::in_memory(&memory).unwrap();
            save(&store, 1).await;
            let mut draft = store.snapshots().receive(transfer(2)).await.unwrap();
            send(&mut draft, 2, parts).await;
            assert_eq!(draft.held(), (parts * PART).min(BYTES) as u64);
            // In a crash no destructor runs.
            std::mem::forget(draft);
        });
        memory.cut_power(|unsynced| unsynced.min(surviving));
        block_on(async {
            let store = Store::in_memory(&memory).unwrap();
            assert_eq!(store.snapshots().load().unwrap(), Some(snapshot(1)), "after {parts} parts");
            let mut draft = store.snapshots().receive(transfer(2)).await.unwrap();
            let held = usize::try_from(draft.held()).unwrap();
            assert!(
                held <= parts * PART && held + 2 * Pace::Full.slice() > (parts * PART).min(BYTES),
                "{held} of {parts} parts"
            );
            send(&mut draft, 2, all).await;
            draft.finish(&snapshot(2).meta).await.unwrap();
            assert_eq!(store.snapshots().load().unwrap(), Some(snapshot(2)), "after {parts} parts");
            assert_eq!(records(&memory, RecordKind::SnapshotPending), 0);
            holds(|| records(&memory, RecordKind::SnapshotChunk) == BYTES.div_ceil(CHUNK_BYTES)).await;
        });
    }
}

fn records(memory: &Memory, kind: RecordKind) -> usize {
    memory.records(&[kind as u8]).len()
}

#[test]
fn an_interrupted_transfer_continues_and_another_one_starts_over() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    block_on(async {
        save(&store, 1).await;
        let mut draft = store.snapshots().receive(transfer(2)).await.unwrap();
        send(&mut draft, 2, 9).await;
    });
    store.close();
    drop(store);
    // After a damaged chunk everything must be sent again.
    let store = open(dir.path());
    let generation = chunks(&store).last().map(|(key, _)| Key::parse(key).unwrap().id()).unwrap();
    let fifth = Key::new(RecordKind::SnapshotChunk, generation, 5);
    store.db().sled().insert(fifth, vec![0; CHUNK_BYTES + 4]).unwrap();
    block_on(async {
        let mut draft = store.snapshots().receive(transfer(2)).await.unwrap();
        assert_eq!(draft.held(), 5 * CHUNK_BYTES as u64);
        send(&mut draft, 2, 3).await;
        drop(draft);
        let draft = store.snapshots().receive(transfer(3)).await.unwrap();
        assert_eq!(draft.held(), 0, "another snapshot starts over");
        drop(draft);
        let one = BYTES.div_ceil(CHUNK_BYTES);
        // The chunks of the other transfer are removed.
        holds_blocking(|| chunks(&store).len() == one);
        let mut draft = store.snapshots().receive(transfer(3)).await.unwrap();
        send(&mut draft, 3, BYTES.div_ceil(PART)).await;
        draft.seal().await.unwrap();
        let mut whole = Vec::new();
        draft.stream().read_to_end(&mut whole).unwrap();
        assert!(whole == snapshot(3).data);
        draft.finish(&snapshot(3).meta).await.unwrap();
    });
    assert_eq!(store.snapshots().load().unwrap(), Some(snapshot(3)));
}

#[test]
fn a_snapshot_can_be_read_while_it_is_received() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    let all = BYTES.div_ceil(PART);
    let (so_far, read) = mpsc::channel();
    let following = block_on(async {
        let mut draft = store.snapshots().receive(transfer(2)).await.unwrap();
        // The transfer is interrupted and continues.
        send(&mut draft, 2, 9).await;
        drop(draft);
        let mut draft = store.snapshots().receive(transfer(2)).await.unwrap();
        let held = usize::try_from(draft.held()).unwrap();
        assert!(held > 5 * CHUNK_BYTES, "only {held} bytes were received");
        let mut stream = draft.follow(DEADLINE).unwrap();
        assert!(draft.follow(DEADLINE).is_none(), "there can be one stream only");
        let following = std::thread::spawn(move || {
            let mut whole = vec![0; held];
            stream.read_exact(&mut whole).unwrap();
            so_far.send(()).unwrap();
            stream.read_to_end(&mut whole).unwrap();
            whole
        });
        read.recv_timeout(DEADLINE).unwrap();
        send(&mut draft, 2, all).await;
        draft.seal().await.unwrap();
        assert!(draft.follow(DEADLINE).is_none(), "a complete draft has nothing to follow");
        draft.finish(&snapshot(2).meta).await.unwrap();
        following
    });
    assert!(following.join().unwrap() == snapshot(2).data);
}

#[test]
fn reading_a_snapshot_during_its_transfer_fails_if_the_transfer_does() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    let fails = |mut stream: Stream| {
        let mut some = Vec::new();
        stream.read_to_end(&mut some).unwrap_err();
        (some.len(), stream.failure().unwrap())
    };
    block_on(async {
        let built = store.snapshots().begin(Pace::Full).follow(DEADLINE);
        assert!(built.is_none(), "the size of a build is not known in advance");
        // No other chunk arrives.
        let mut draft = store.snapshots().receive(transfer(2)).await.unwrap();
        send(&mut draft, 2, 9).await;
        drop(draft);
        let mut draft = store.snapshots().receive(transfer(2)).await.unwrap();
        let held = usize::try_from(draft.held()).unwrap();
        let (read, error) = fails(draft.follow(Duration::from_millis(1)).unwrap());
        assert!(read == held && matches!(error, StoreError::Abandoned), "{read} of {held}: {error}");
        drop(draft);
        // The transfer is discarded.
        let mut draft = store.snapshots().receive(transfer(2)).await.unwrap();
        let mut stream = draft.follow(DEADLINE).unwrap();
        stream.read_exact(&mut vec![0; held]).expect("what was received can be read");
        let following = std::thread::spawn(move || fails(stream));
        send(&mut draft, 2, 3).await;
        draft.discard();
        let (_, error) = following.join().unwrap();
        assert!(matches!(error, StoreError::Abandoned), "{error}");
        // Its chunks are removed before the stream reads them: the next transfer is written after the removal.
        let mut draft = store.snapshots().receive(transfer(2)).await.unwrap();
        let stream = draft.follow(DEADLINE).unwrap();
        send(&mut draft, 2, 9).await;
        draft.discard();
        let mut next = store.snapshots().receive(transfer(2)).await.unwrap();
        send(&mut next, 2, BYTES.div_ceil(PART)).await;
        next.seal().await.unwrap();
        next.discard();
        let (read, error) = fails(stream);
        assert!(read == 0 && matches!(error, StoreError::Abandoned), "{read}: {error}");
        // The received data has another hash.
        let mut draft = store.snapshots().receive(Transfer { hash: [7; 32], ..transfer(2) }).await.unwrap();
        let stream = draft.follow(DEADLINE).unwrap();
        let following = std::thread::spawn(move || fails(stream));
        send(&mut draft, 2, BYTES.div_ceil(PART)).await;
        draft.seal().await.unwrap_err();
        let (_, error) = following.join().unwrap();
        assert!(matches!(error, StoreError::Corrupt { .. }), "{error}");
        draft.discard();
    });
}

#[test]
fn a_transfer_with_a_wrong_size_or_hash_is_rejected() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    block_on(async {
        save(&store, 1).await;
        let all = BYTES.div_ceil(PART);
        for (name, announced) in [
            ("another hash", Transfer { hash: [7; 32], ..transfer(2) }),
            ("more bytes", Transfer { bytes: BYTES as u64 + 1, ..transfer(2) }),
        ] {
            let mut draft = store.snapshots().receive(announced.clone()).await.unwrap();
            send(&mut draft, 2, all).await;
            let error = draft.seal().await.unwrap_err();
            assert!(matches!(error, StoreError::Mismatch { .. }), "{name}: {error}");
            assert!(error.to_string().contains("version 2"), "{error}");
            draft.discard();
            let draft = store.snapshots().receive(announced).await.unwrap();
            assert_eq!(draft.held(), 0, "{name}: a discarded draft must not be kept");
            draft.discard();
        }
        let short = Transfer { bytes: 10, ..transfer(2) };
        let mut draft = store.snapshots().receive(short).await.unwrap();
        let error = draft.append(&[0; 11]).await.unwrap_err();
        assert!(error.to_string().contains("above the limit of 10"), "{error}");
        let endless = Transfer { bytes: u64::MAX, ..transfer(2) };
        let error = store.snapshots().receive(endless).await.unwrap_err();
        assert!(matches!(error, StoreError::TooLarge { .. }), "{error}");
    });
    assert_eq!(store.snapshots().load().unwrap(), Some(snapshot(1)));
}

/// Each has its own chunks, whichever is finished first.
#[test]
fn a_build_and_a_transfer_can_run_at_the_same_time() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    block_on(async {
        let mut received = store.snapshots().receive(transfer(2)).await.unwrap();
        send(&mut received, 2, 9).await;
        let mut built = store.snapshots().begin(Pace::Gentle);
        built.append(&snapshot(3).data).await.unwrap();
        built.finish(&snapshot(3).meta).await.unwrap();
        assert_eq!(store.snapshots().load().unwrap(), Some(snapshot(3)));
        send(&mut received, 2, BYTES.div_ceil(PART)).await;
        received.finish(&snapshot(2).meta).await.unwrap();
    });
    // The one that was finished last is the current snapshot, also after a restart.
    assert_eq!(store.snapshots().load().unwrap(), Some(snapshot(2)));
    drop(store);
    let store = open(dir.path());
    assert_eq!(store.snapshots().load().unwrap(), Some(snapshot(2)));
}
