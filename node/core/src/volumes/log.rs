//! What Raft records about a volume whose writes go to a replicated log. `muster_block::protocol` says why that is enough.
//!
//! Such a copy is one *epoch*. If its host or its server is lost, the epoch is *sealed*: the volume stays open, but has no home. Any
//! node then turns the longest log into a snapshot, which closes the volume.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Content, Volume};
use crate::ids::{CopyId, NodeId};
use crate::mutant;
use crate::units::Millis;

/// How long a host may be down before its logs are sealed. A node that has crashed is back sooner. The [fence](super::FENCE)
/// runs meanwhile, because a host that counts as down pauses the instances with a log, as if it had no quorum.
pub const SEALED_AFTER: Millis = Millis::from_secs(5);

/// A number of bytes from the start of an epoch's log. It is always the boundary of a record.
pub type Position = u64;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Epoch {
    pub id: CopyId,
    /// Like the followers, it keeps this id when it rebuilds itself, because its disk may have been rolled back.
    pub host: NodeId,
    pub followers: BTreeSet<NodeId>,
    /// The latest checkpoint has the records before this position.
    pub checkpoint: Position,
    /// Afterwards nothing in it changes.
    pub is_sealed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Log {
    pub epoch: Epoch,
    /// The latest checkpoint. It may be newer than the latest snapshot.
    pub base: Content,
    /// Whether someone has accepted the loss of what only the members that are down have.
    pub is_loss_accepted: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LogStep {
    /// Ignored unless it is later than the present one.
    Checkpoint { position: Position, content: Content },
    /// The new followers have all that was acknowledged without them.
    Follow(BTreeSet<NodeId>),
    /// By its host, which has lost the image and has stopped the instances that had it.
    Seal,
    /// The checkpoint at the end of the sealed log.
    Recover(Content),
}

impl Epoch {
    pub fn members(&self) -> impl Iterator<Item = NodeId> {
        self.followers.iter().copied().chain([self.host])
    }

    /// How many of these followers make a majority together with the host.
    pub fn needed_of(followers: &BTreeSet<NodeId>) -> usize {
        followers.len().div_ceil(2)
    }

    /// Whether one of these logs has all that was acknowledged.
    ///
    /// `ends`: how far the log of each node reaches beyond the checkpoint without a gap. A node may respond only once its own
    /// state has the seal.
    pub fn is_covered_by(&self, ends: &BTreeMap<NodeId, Position>) -> bool {
        let needed = Epoch::needed_of(&self.followers);
        let silent = self.followers.iter().filter(|node| !ends.contains_key(node)).count();
        silent < needed
            || silent == needed && ends.contains_key(&self.host)
            || mutant!("log-sealed-by-minority")
    }
}

impl Volume {
    pub fn is_sealed(&self) -> bool {
        self.log.as_ref().is_some_and(|log| log.epoch.is_sealed)
    }

    /// Its log, if that is the one of this epoch.
    pub fn log_of(&self, epoch: CopyId) -> Option<&Log> {
        self.log.as_ref().filter(|log| log.epoch.id == epoch)
    }
}
