//! openraft's type parameters, and short names for its generic types.

use std::fmt;

use muster_core::Entry;
use muster_core::ids::NodeId;
use openraft::{AnyError, StorageIOError};
use serde::{Deserialize, Serialize};

use crate::runtime::Runtime;
use crate::snapshot::data::SnapshotData;

openraft::declare_raft_types!(
    /// Log entries are `muster_core::Entry`. The reply type is empty: the node that proposed an entry gets the
    /// answers when it applies the entry itself, not through Raft.
    pub TypeConfig:
        D = Entry,
        R = (),
        NodeId = NodeId,
        Node = Member,
        SnapshotData = SnapshotData,
        AsyncRuntime = Runtime,
);

/// The addresses of a cluster member, as stored in Raft's membership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// `host:port` of its public listener.
    pub http: String,
    /// `host:port` of its listener for other nodes.
    pub peer: String,
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.peer)
    }
}

pub(crate) type LogId = openraft::LogId<NodeId>;
pub(crate) type Vote = openraft::Vote<NodeId>;
pub(crate) type StoredMembership = openraft::StoredMembership<NodeId, Member>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<NodeId, Member>;
pub(crate) type StorageError = openraft::StorageError<NodeId>;
pub(crate) type Raft = openraft::Raft<TypeConfig>;

/// openraft's error for a snapshot that cannot be written.
pub(crate) fn snapshot_write_error<E: std::error::Error + 'static>(
    meta: &SnapshotMeta,
    error: &E,
) -> StorageError {
    StorageIOError::write_snapshot(Some(meta.signature()), AnyError::new(error)).into()
}

/// openraft's error for a snapshot that cannot be read.
pub(crate) fn snapshot_read_error<E: std::error::Error + 'static>(
    meta: Option<&SnapshotMeta>,
    error: &E,
) -> StorageError {
    StorageIOError::read_snapshot(meta.map(SnapshotMeta::signature), AnyError::new(error)).into()
}
