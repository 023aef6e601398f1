//! Errors of the public interface.

use std::collections::BTreeMap;

use muster_core::ids::{ClusterId, NodeId};
use muster_core::version::{Obstacle, Unsupported, Version};

/// Why the result of a proposal is not known. A refused command is not an error: its result is a `Rejection`.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ProposeError {
    /// No leader accepted the proposal, so it was not applied and never will be.
    #[error("no leader could be reached; nothing was changed")]
    NoLeader,
    /// The proposal was sent but not confirmed in time. It may still be applied until this node's next proposal is.
    #[error("no quorum responded in time; whether the change was made is unknown")]
    Unknown,
    #[error("the change is {bytes} bytes long; the log accepts at most {max}")]
    TooLarge { bytes: usize, max: usize },
    /// Some member may not understand the command, so it was not proposed.
    #[error("the cluster is still at version {in_effect}, and this needs version {since}; {}", held_back(by))]
    TooNew { since: Version, in_effect: Version, by: BTreeMap<NodeId, Obstacle> },
    #[error("too many changes are waiting to be replicated")]
    Overloaded,
    #[error("the node is shutting down")]
    Stopping,
}

#[derive(Debug, Clone, thiserror::Error)]
pub enum ReadError {
    #[error("no quorum responded in time")]
    NoQuorum,
    #[error("the node is shutting down")]
    Stopping,
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Version(#[from] Unsupported),
    #[error("the raft configuration is not valid")]
    Config(#[source] Box<openraft::ConfigError>),
    #[error("cannot read the stored state")]
    Storage(#[source] openraft::StorageError<NodeId>),
    #[error("cannot read the log")]
    Log(#[source] muster_storage::StoreError),
    #[error("cannot start raft")]
    Raft(#[source] Box<dyn std::error::Error + Send + Sync>),
}

/// Why a request of another node was refused.
#[derive(Debug, thiserror::Error)]
pub enum RpcError {
    #[error("unknown peer request `{0}`")]
    UnknownPath(String),
    #[error("the request is for another node; this is node {0}")]
    Misdirected(NodeId),
    #[error(
        "the sender is not node {0}: its data directory is not the one that the cluster knows for that node"
    )]
    Impostor(NodeId),
    #[error("node {0} was removed from the cluster")]
    Removed(NodeId),
    #[error("node {caller} spoke for node {claimed}")]
    Mismatch { caller: NodeId, claimed: NodeId },
    #[error("node {0} has lost its data and no longer takes part in the cluster")]
    Disowned(NodeId),
    #[error("the replica of node {0} differs from that of this node")]
    Diverged(NodeId),
    #[error("this node has just started, and does not know yet whether its data is current")]
    Unconfirmed,
    #[error(
        "node {node} belongs to cluster {theirs}, and this node to cluster {own}. Find out which of them has your \
         data before you change either (docs/operations/troubleshooting.md)"
    )]
    OtherCluster { node: NodeId, own: ClusterId, theirs: ClusterId },
    #[error("the log is closed")]
    Log(#[source] muster_storage::StoreError),
    #[error("cannot decode the peer's request")]
    Decode(#[source] muster_storage::codec::CodecError),
    #[error("cannot encode the response")]
    Encode(#[source] muster_storage::codec::CodecError),
}

/// Lists the nodes that prevent the next cluster version, with their reasons.
fn held_back(by: &BTreeMap<NodeId, Obstacle>) -> String {
    if by.is_empty() {
        return "this node does not know at the moment which nodes hold it back: see `muster cluster status`"
            .into();
    }
    let each: Vec<String> = by.iter().map(|(node, why)| format!("node {node} {why}")).collect();
    format!("held back by: {}", each.join(", "))
}
