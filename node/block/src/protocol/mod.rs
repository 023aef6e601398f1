//! The replication of a log, without IO.
//!
//! An [`Epoch`] lasts from the opening of a volume on one host until that host or its server is lost. Only that host appends, and
//! it never continues an epoch after a crash. So the logs of all members are parts of one sequence, and none must ever be cut back.
//!
//! The [`Primary`] on the host lets a flush return once a majority of the members has synced it. A follower [takes](take) what it
//! sends. To end an epoch, Raft seals it, and a majority of the members [says](Epoch::longest) how far their logs reach.
//!
//! **Invariant.** The checkpoint and the longest log of any sealed majority have all that was ever acknowledged.

mod follower;
mod primary;
#[cfg(test)]
mod simulation;

use std::collections::{BTreeMap, BTreeSet};

use muster_core::ids::{CopyId, NodeId};
use muster_core::mutant;

pub use self::follower::{Append, Refusal, Storage, take};
pub use self::primary::Primary;
use crate::Position;

/// All that Raft records about a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Epoch {
    pub id: CopyId,
    pub host: NodeId,
    pub followers: BTreeSet<NodeId>,
    /// The volume's latest checkpoint has the records before this position.
    pub checkpoint: Position,
    /// Afterwards nothing in it changes.
    pub is_sealed: bool,
}

impl Epoch {
    pub fn members(&self) -> impl Iterator<Item = NodeId> {
        self.followers.iter().copied().chain([self.host])
    }

    /// The member whose log has all that was acknowledged, with the end of that. `None` until a majority has responded.
    ///
    /// `ends`: how far the log of each node reaches beyond the checkpoint without a gap. A node may respond only once its own
    /// state has the seal, and only if it has lost none of its data.
    pub fn longest(&self, ends: &BTreeMap<NodeId, Position>) -> Option<(NodeId, Position)> {
        assert!(self.is_sealed, "a log that is not sealed may still grow");
        let responses: Vec<_> = self.members().filter_map(|node| Some((node, *ends.get(&node)?))).collect();
        if responses.len() <= needed_of(&self.followers) && !mutant!("log-sealed-by-minority") {
            return None;
        }
        let (node, end) = responses.into_iter().max_by_key(|(_, end)| *end)?;
        Some((node, end.max(self.checkpoint)))
    }
}

/// How many followers make a majority together with the host.
fn needed_of(followers: &BTreeSet<NodeId>) -> usize {
    followers.len().div_ceil(2)
}
