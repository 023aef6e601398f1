//! The replicated state as readers see it.

use std::collections::BTreeSet;
use std::sync::Arc;

use arc_swap::ArcSwap;
use muster_core::ClusterState;
use muster_core::ids::NodeId;
use tokio::time::Instant;

use crate::digest::Digest;
use crate::types::LogId;

/// The newest applied state. The state machine replaces it after each apply; readers take no lock.
pub(crate) type SharedState = Arc<ArcSwap<AppliedState>>;

/// An immutable snapshot of the cluster state, with its position in the log.
#[derive(Clone, Debug, Default)]
pub struct AppliedState {
    pub state: Arc<ClusterState>,
    pub(crate) applied: Option<LogId>,
    /// The voters and learners of the last applied membership.
    pub(crate) members: Arc<BTreeSet<NodeId>>,
    pub(crate) voters: Arc<BTreeSet<NodeId>>,
    /// Covers every applied entry. `None` after a snapshot without a digest.
    pub digest: Option<Digest>,
    /// When this node applied the present value of `state.clock`. `None` if the value was read from the local disk
    /// and may be old.
    pub(crate) clock_seen: Option<Instant>,
}

impl AppliedState {
    /// The index of the last applied entry; 0 before the first.
    pub fn applied_index(&self) -> u64 {
        self.applied.map_or(0, |id| id.index)
    }

    /// Whether `state` has the effects of all entries up to `index`. That of a joining node is empty until it is a member.
    pub(crate) fn shows(&self, index: u64, own: NodeId) -> bool {
        self.applied_index() >= index && (self.members.contains(&own) || self.state.members.is_removed(own))
    }

    /// The term of the last applied entry; 0 before the first.
    pub fn applied_term(&self) -> u64 {
        self.applied.map_or(0, |id| id.leader_id.term)
    }
}
