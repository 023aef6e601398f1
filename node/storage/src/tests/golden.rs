//! Compares every stored record with a golden file, byte for byte. A difference means that existing stores can no
//! longer be read. Then add a new format and keep reading the old one. `UPDATE_GOLDEN=1` writes the files.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Write as _};
use std::fs;
use std::io::Cursor;
use std::path::{Path, PathBuf};

use muster_core::ids::{ClusterId, Incarnation, NodeId, StoreId};
use muster_core::layout::Since;
use openraft::{BasicNode, Entry, EntryPayload, Membership, Vote};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{TypeConfig, entry, id};
use crate::database::Change;
use crate::durability_marker::{self, Marker};
use crate::keys::RecordKind;
use crate::records::{self, PART_MAX, RECORD_MAX};
use crate::snapshot::{self, Manifest, PendingTransfer};
use crate::{Identity, Transfer, codec, identity, journal, log, open};

fn path(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(format!("{name}.hex"))
}

/// Compares bytes with a golden file of hexadecimal lines.
fn check_bytes(name: &str, bytes: &[u8]) {
    let mut hex = String::new();
    for line in bytes.chunks(32) {
        for byte in line {
            write!(hex, "{byte:02x}").unwrap();
        }
        hex.push('\n');
    }
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(path(name), &hex).unwrap();
    }
    let golden = fs::read_to_string(path(name)).unwrap_or_else(|error| panic!("{name}: {error}"));
    assert_eq!(hex, golden, "{name} is stored differently");
}

fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(name: &str, format: u8, value: &T) {
    let bytes = codec::encode(format, value).unwrap();
    check_bytes(name, &bytes);
    assert_eq!(codec::decode::<T>(&[format], RECORD_MAX, &bytes).unwrap(), *value, "{name}");
}

#[test]
fn records_are_encoded_as_before() {
    check("format.v1", open::RECORD_FORMAT, &1_u32);
    check("vote.v1", log::MARK_FORMAT, &Vote::new_committed(300, NodeId(70_000)));
    check("log_id.v1", log::MARK_FORMAT, &id(1 << 40));
    check("identity_new.v1", identity::FORMAT, &Identity::default());
    let identity = Identity {
        node: Some(NodeId(9)),
        incarnation: Incarnation(251),
        store: Some(StoreId(0x0123_4567_89ab_cdef)),
        cluster: Some(ClusterId(0x0fed)),
    };
    check("identity.v1", identity::FORMAT, &identity);
    check("round.v1", durability_marker::ROUND_FORMAT, &812_u64);
    let marker = Marker { round: 812, metadata: 0x0123_4567, log: Some((70_000, 7)), journal: None };
    check("durability_marker.v1", durability_marker::FORMAT, &marker);
    check("journal_removed.v1", journal::REMOVED_FORMAT, &65_536_u64);
    let manifest = Manifest { meta: b"meta".to_vec(), bytes: 5117, chunks: 2, hash: [0xab; 32] };
    check("snapshot_manifest.v1", snapshot::MANIFEST_FORMAT, &manifest);
    let transfer = Transfer { id: "T3-N1-70000".into(), bytes: 1 << 33, hash: [0xcd; 32] };
    check("snapshot_pending.v1", snapshot::PENDING_FORMAT, &PendingTransfer { generation: 300, transfer });
}

#[test]
fn log_entries_are_encoded_as_before() {
    let nodes =
        BTreeMap::from([(NodeId(1), BasicNode::new("10.0.0.1:8081")), (NodeId(2), BasicNode::new(""))]);
    let membership = Membership::new(vec![BTreeSet::from([NodeId(1)])], nodes);
    let with = |payload| Entry::<TypeConfig> { log_id: id(7), payload };
    for (name, entry) in [
        ("entry_blank.v1", with(EntryPayload::Blank)),
        ("entry_normal.v1", entry(7, b"command".to_vec())),
        ("entry_membership.v1", with(EntryPayload::Membership(membership))),
    ] {
        check(name, log::ENTRY_FORMAT, &(0x0123_4567_u32, entry));
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct WithLaterField(#[serde(with = "Since::<2>")] u8);

openraft::declare_raft_types!(
    LaterConfig: D = WithLaterField, R = (), NodeId = NodeId, SnapshotData = Cursor<Vec<u8>>
);

#[test]
fn an_entry_with_a_later_field_keeps_the_head_that_every_release_reads() {
    let entry = Entry::<LaterConfig> { log_id: id(7), payload: EntryPayload::Normal(WithLaterField(9)) };
    let record = log::encode_entry(5, &entry).unwrap();
    // Format, checksum and log id; the mark and the length of the nested record; its header with the layout.
    let head = codec::encode(log::ENTRY_FORMAT, &(5_u32, id(7))).unwrap();
    let nested = [&[0x81, 2, 0], &head[1..], &[1, 9]].concat();
    assert_eq!(record, [&head[..], &[3, u8::try_from(nested.len()).unwrap()], &nested].concat());
    assert_eq!(log::decode::<LaterConfig>(Path::new(""), 7, &record).unwrap(), entry);
}

#[test]
fn keys_and_parts_are_laid_out_as_before() {
    let mut bytes = Vec::new();
    let kinds = [
        RecordKind::Format,
        RecordKind::Vote,
        RecordKind::Committed,
        RecordKind::Purged,
        RecordKind::Identity,
        RecordKind::JournalRemoved,
        RecordKind::SnapshotManifest,
        RecordKind::SnapshotPending,
        RecordKind::Round,
        RecordKind::Log,
        RecordKind::Journal,
        RecordKind::SnapshotChunk,
    ];
    let mut add = |change: Change| match change {
        Change::Put { key, value } => {
            bytes.extend_from_slice(key.as_ref());
            bytes.extend_from_slice(&value);
        }
        Change::Remove { .. } => unreachable!("there are only puts"),
    };
    kinds.into_iter().flat_map(|kind| records::put(kind, 0x0102, b"record")).for_each(&mut add);
    // Two parts, the first of them full.
    records::put(RecordKind::Log, 1, &[0x11; PART_MAX]).for_each(&mut add);
    add(snapshot::put_chunk(3, 4, b"chunk"));
    check_bytes("layout.v1", &bytes);
}
