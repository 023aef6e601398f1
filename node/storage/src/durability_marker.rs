//! A small file beside the database that records what was durable last. It tells whether the database has lost writes.
//!
//! sled opens whatever it can make sense of. Where bytes of its file were changed, it silently drops some or all of
//! what was written after them, because it cannot tell a changed byte from an interrupted write. So the durability
//! thread numbers its rounds and stores the number in the database. After each barrier it writes a marker to this file:
//! the round, and what the database must contain after it. The marker itself is not synced. So it survives a crash of
//! the process, while a power cut may bring back an older marker. It is never ahead of the database.
//!
//! | the database has | meaning |
//! |---|---|
//! | a later round than the marker | the node crashed before it wrote the marker, or a power cut lost it |
//! | the same round | vote, identity, snapshot, and the ends of log and journal must be as the marker says |
//! | an earlier round | the database has lost acknowledged writes |
//!
//! Syncing the marker would double the latency of writes.
//!
//! The file has two slots, written in turn. Each fits into one disk sector.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::codec;
use crate::database::{Change, Database, WriteBatch};
use crate::error::StoreError;
use crate::keys::{Key, RecordKind};
use crate::records;

/// Format of a marker.
pub(crate) const FORMAT: u8 = 1;

/// Format of the database record that holds the number of the last round.
pub(crate) const ROUND_FORMAT: u8 = 1;

pub(crate) const FILE_NAME: &str = "durability_marker";
/// A slot: the length of the marker (1), the marker, and a CRC-32 of both.
const SLOT_BYTES: usize = 128;
const SECTOR_BYTES: u64 = 512;
const SLOTS: u64 = 2;

/// Records that only foreground writes change. So after a round they are exactly as that round left them.
const METADATA: [RecordKind; 3] = [RecordKind::Vote, RecordKind::Identity, RecordKind::SnapshotManifest];

/// What the database must contain after a round.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Marker {
    pub(crate) round: u64,
    /// CRC-32 over all [`METADATA`] records.
    pub(crate) metadata: u32,
    /// The last log entry: its index, and the CRC-32 of the last part of its record.
    pub(crate) log: Option<(u64, u32)>,
    /// The last usage record, in the same form.
    pub(crate) journal: Option<(u64, u32)>,
}

/// The marker file of an open store.
pub(crate) struct MarkerFile {
    file: File,
    path: PathBuf,
    marker: Marker,
    changed: ChangedFields,
    /// The offset and the content of the slot that was written last.
    written: Option<(u64, [u8; SLOT_BYTES])>,
}

/// The fields of the marker that the current round changes.
#[derive(Clone, Copy, Default)]
struct ChangedFields {
    metadata: bool,
    log: bool,
    journal: bool,
}

impl MarkerFile {
    /// Creates the file with empty markers unless it exists. Its directory entry is not synced.
    pub(crate) fn create(dir: &Path) -> Result<(), StoreError> {
        let path = dir.join(FILE_NAME);
        let failed = |source| StoreError::Io { action: "create", path: path.clone(), source };
        let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&path);
        let file = file.map_err(failed)?;
        if file.metadata().map_err(failed)?.len() == 0 {
            for slot in 0..SLOTS {
                file.write_all_at(&encode(&Marker::default()), slot * SECTOR_BYTES).map_err(failed)?;
            }
        }
        file.sync_all().map_err(failed)
    }

    /// Opens the file and checks the database against the newer marker.
    pub(crate) fn open(dir: &Path, db: &Database) -> Result<MarkerFile, StoreError> {
        let path = dir.join(FILE_NAME);
        let corrupt = |what: String| StoreError::Corrupt { dir: dir.to_owned(), what };
        let file = match OpenOptions::new().read(true).write(true).open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(corrupt(format!("its file `{FILE_NAME}` is missing")));
            }
            Err(source) => return Err(StoreError::Io { action: "open", path, source }),
        };
        let mut newest: Option<Marker> = None;
        for slot in 0..SLOTS {
            let mut bytes = [0; SLOT_BYTES];
            match file.read_exact_at(&mut bytes, slot * SECTOR_BYTES) {
                Ok(()) => newest = newest.into_iter().chain(decode(&bytes)).max_by_key(|marker| marker.round),
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
                Err(source) => return Err(StoreError::Io { action: "read", path, source }),
            }
        }
        let Some(expected) = newest else {
            return Err(corrupt(format!("its file `{FILE_NAME}` is damaged")));
        };
        let found = Marker {
            round: stored_round(db, dir)?,
            metadata: metadata_crc(db, dir)?,
            log: last(RecordKind::Log, db, dir)?,
            journal: last(RecordKind::Journal, db, dir)?,
        };
        if found.round < expected.round {
            let lost = expected.round - found.round;
            return Err(corrupt(format!(
                "its database file `db` has lost the last {lost} of {} rounds of acknowledged writes",
                expected.round
            )));
        }
        if found.round == expected.round && expected.round > 0 {
            compare(&found, &expected, db, dir).map_err(corrupt)?;
        }
        Ok(MarkerFile { file, path, marker: found, changed: ChangedFields::default(), written: None })
    }

    /// Whether another program has written to the file, as when a backup is copied over the directory.
    pub(crate) fn is_overwritten(&self) -> bool {
        let mut found = [0; SLOT_BYTES];
        self.written
            .is_some_and(|(offset, bytes)| self.file.read_at(&mut found, offset).is_ok() && found != bytes)
    }

    /// Puts the number of the next round into the round's first batch.
    pub(crate) fn number_round(&mut self, batch: &mut WriteBatch) {
        self.marker.round += 1;
        let record = codec::encode(ROUND_FORMAT, &self.marker.round).expect("a number can be encoded");
        for change in records::put(RecordKind::Round, 0, &record) {
            if let Change::Put { key, value } = change {
                batch.put(key, value);
            }
        }
    }

    /// Tracks which fields of the marker a change of the current round affects.
    pub(crate) fn track(&mut self, change: &Change) {
        let (Change::Put { key, .. } | Change::Remove { from: key, .. }) = change;
        self.changed.metadata |= METADATA.iter().any(|kind| key.is(*kind));
        self.changed.log |= key.is(RecordKind::Log);
        self.changed.journal |= key.is(RecordKind::Journal);
    }

    /// Writes the marker of the current round, which must be durable.
    pub(crate) fn write(&mut self, db: &Database) -> Result<(), StoreError> {
        let dir = self.path.parent().unwrap_or(Path::new("."));
        let changed = std::mem::take(&mut self.changed);
        if changed.metadata {
            self.marker.metadata = metadata_crc(db, dir)?;
        }
        if changed.log {
            self.marker.log = last(RecordKind::Log, db, dir)?;
        }
        if changed.journal {
            self.marker.journal = last(RecordKind::Journal, db, dir)?;
        }
        let (offset, bytes) =
            self.written.insert((self.marker.round % SLOTS * SECTOR_BYTES, encode(&self.marker)));
        let written = self.file.write_all_at(bytes, *offset);
        written.map_err(|source| StoreError::Io { action: "write", path: self.path.clone(), source })
    }
}

fn stored_round(db: &Database, dir: &Path) -> Result<u64, StoreError> {
    match records::get(db, dir, RecordKind::Round, 0)? {
        Some(record) => records::decode(dir, "the number of the last round", ROUND_FORMAT, &record),
        None => Ok(0),
    }
}

fn metadata_crc(db: &Database, dir: &Path) -> Result<u32, StoreError> {
    let mut crc = crc32fast::Hasher::new();
    for kind in METADATA {
        for pair in db.range(Key::first(kind, 0), Key::end(kind)) {
            let (key, value) = pair.map_err(|source| StoreError::read(dir, "a metadata record", source))?;
            crc.update(&key);
            crc.update(&value);
        }
    }
    Ok(crc.finalize())
}

fn last(kind: RecordKind, db: &Database, dir: &Path) -> Result<Option<(u64, u32)>, StoreError> {
    let pair = db.range(Key::first(kind, 0), Key::end(kind)).next_back().transpose();
    let pair = pair.map_err(|source| StoreError::read(dir, "the last record", source))?;
    Ok(pair.and_then(|(key, value)| Some((Key::parse(&key)?.id(), crc32fast::hash(&value)))))
}

/// Finds unexpected differences within one round. An empty log or journal is allowed once a purge or removal was
/// recorded: old records are removed in the background, without a round of their own.
fn compare(found: &Marker, expected: &Marker, db: &Database, dir: &Path) -> Result<(), String> {
    if found.metadata != expected.metadata {
        return Err(
            "the vote, the identity or the snapshot in its database file `db` is not the last one".into()
        );
    }
    for (kind, removal, found, expected) in [
        (RecordKind::Log, RecordKind::Purged, found.log, expected.log),
        (RecordKind::Journal, RecordKind::JournalRemoved, found.journal, expected.journal),
    ] {
        let removed = found.is_none() && matches!(records::get(db, dir, removal, 0), Ok(Some(_)));
        if found != expected && !removed {
            let last = expected.map_or_else(|| "none".to_owned(), |(id, _)| id.to_string());
            return Err(format!(
                "the end of the {kind:?} in its database file `db` is wrong: the last record must be {last}"
            ));
        }
    }
    Ok(())
}

fn encode(marker: &Marker) -> [u8; SLOT_BYTES] {
    let encoded = codec::encode(FORMAT, marker).expect("numbers can be encoded");
    let mut bytes = [0; SLOT_BYTES];
    bytes[0] = u8::try_from(encoded.len()).expect("a few numbers are short");
    bytes[1..=encoded.len()].copy_from_slice(&encoded);
    let end = 1 + encoded.len();
    let crc = crc32fast::hash(&bytes[..end]);
    bytes[end..end + 4].copy_from_slice(&crc.to_le_bytes());
    bytes
}

pub(crate) fn decode(bytes: &[u8; SLOT_BYTES]) -> Option<Marker> {
    let end = 1 + usize::from(bytes[0]);
    let crc: [u8; 4] = bytes.get(end..end + 4)?.try_into().ok()?;
    if crc32fast::hash(&bytes[..end]) != u32::from_le_bytes(crc) {
        return None;
    }
    codec::decode(&[FORMAT], SLOT_BYTES, &bytes[1..end]).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marker_is_read_back_and_a_damaged_one_is_rejected() {
        let most = Some((u64::MAX, u32::MAX));
        let largest = Marker { round: u64::MAX, metadata: u32::MAX, log: most, journal: most };
        for marker in [Marker::default(), largest] {
            let good = encode(&marker);
            assert_eq!(decode(&good), Some(marker));
            for bit in 0..(1 + usize::from(good[0]) + 4) * 8 {
                let mut bad = good;
                bad[bit / 8] ^= 1 << (bit % 8);
                assert_eq!(decode(&bad), None, "bit {bit}");
            }
        }
    }
}
