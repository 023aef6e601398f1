//! The keys of the database.
//!
//! Everything is in one sled tree, so one batch can change records of several kinds atomically. A key is
//! `kind (1) | id (8, big-endian) | part (4, big-endian)`. So the records of one kind are a contiguous range,
//! ordered by id.

use sled::IVec;

const KEY_BYTES: usize = 13;

/// What a record is. The numbers are part of the on-disk format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum RecordKind {
    Format = 0,
    Vote = 1,
    Committed = 2,
    Purged = 3,
    Identity = 4,
    JournalRemoved = 5,
    SnapshotManifest = 6,
    SnapshotPending = 7,
    /// How many rounds the durability thread has made durable.
    Round = 8,
    Runs = 9,
    Verdict = 10,
    /// When the store's files were created.
    BirthTime = 11,
    /// By the peer's id.
    PeerMark = 12,
    /// The end of the longest log, when the voters last continued from old copies.
    Floor = 13,
    Log = 16,
    Journal = 17,
    SnapshotChunk = 18,
}

/// One key of the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key([u8; KEY_BYTES]);

impl Key {
    pub(crate) fn new(kind: RecordKind, id: u64, part: u32) -> Key {
        let mut bytes = [0; KEY_BYTES];
        bytes[0] = kind as u8;
        bytes[1..9].copy_from_slice(&id.to_be_bytes());
        bytes[9..].copy_from_slice(&part.to_be_bytes());
        Key(bytes)
    }

    /// The first key of `id`. It is also the exclusive end of all smaller ids.
    pub(crate) fn first(kind: RecordKind, id: u64) -> Key {
        Key::new(kind, id, 0)
    }

    /// The exclusive end of all records of the kind.
    pub(crate) fn end(kind: RecordKind) -> Key {
        Key::new(kind, u64::MAX, u32::MAX)
    }

    pub(crate) fn parse(bytes: &[u8]) -> Option<Key> {
        bytes.try_into().ok().map(Key)
    }

    pub(crate) fn id(self) -> u64 {
        u64::from_be_bytes(self.0[1..9].try_into().expect("eight bytes of thirteen"))
    }

    pub(crate) fn is(self, kind: RecordKind) -> bool {
        self.0[0] == kind as u8
    }

    pub(crate) fn part(self) -> u32 {
        u32::from_be_bytes(self.0[9..].try_into().expect("four bytes of thirteen"))
    }
}

impl AsRef<[u8]> for Key {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl From<Key> for IVec {
    fn from(key: Key) -> IVec {
        IVec::from(&key.0)
    }
}
