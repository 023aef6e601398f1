//! Replaces the peer secret and the key for secrets while the cluster runs (ADR 104).
//!
//! A rotation is a sequence of [`Step`]s. Each node does what the present step asks, stores the result, and confirms it. Then
//! the leader proposes the next step. Nodes that are one step apart work together.

mod places;
mod trust;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

pub use self::places::{Place, ValueDigest};
pub use self::trust::{SeedId, Trust};
use crate::accounts::KeyHash;
use crate::authority::AuthoritySeed;
use crate::ids::{Generation, NodeId, SealingKeyId};
use crate::secrets::Sealed;
use crate::version::Version;

/// The cluster version from which keys can be replaced.
pub const ROTATION_SINCE: Version = Version(8);
/// The rotations of the peer secret that a node can miss, and still return by itself.
const FORMER_MAX: usize = 16;
/// Replaced peer secrets that are recognized after a restore.
const REPLACED_MAX: usize = 1_000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Begins to replace the certificate authority, after any such rotation in progress. With `and_dependents`, the key for
    /// secrets follows, and unused join tokens become invalid.
    RotatePeerSecret {
        seed: AuthoritySeed,
        and_dependents: bool,
    },
    /// Begins to replace the key for secrets by one that does not exist yet.
    RotateSecretsKey,
    /// The nodes were restarted with another peer secret, from which both of these are derived.
    ReplacePeerSecret {
        seed: AuthoritySeed,
        key: SealingKeyId,
    },
    /// Names the next key for secrets, which the nodes fetch from the proposer.
    OfferKey {
        epoch: u64,
        key: SealingKeyId,
    },
    Confirm {
        node: NodeId,
        confirmation: Confirmation,
    },
    /// Ends the step with this epoch.
    Advance {
        epoch: u64,
    },
    /// Keeps the first part of a value that is too large for one `Reencrypt`.
    BeginValue {
        part: Sealed,
    },
    /// Replaces the value `old` by `new`, which has the same plaintext. `rest` is `new`, or what follows its first part.
    Reencrypt {
        place: Place,
        old: ValueDigest,
        new: ValueDigest,
        key: SealingKeyId,
        rest: Sealed,
    },
}

/// In the order in which they are taken. A rotation of only the key for secrets begins at `CreateKey`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    #[default]
    Idle,
    /// Nodes also accept certificates of this authority.
    TrustNew(AuthoritySeed),
    /// Nodes call each other with certificates of the new authority.
    UseNew,
    /// Nodes refuse the old authority, and close its connections.
    RefuseOld,
    /// The leader creates a key for secrets.
    CreateKey,
    /// Nodes fetch and store this key.
    StoreKey(SealingKeyId),
    /// New values are encrypted with the new key, and the leader converts the others.
    Reencrypt,
}

impl Step {
    pub fn is_of_peer_secret(self) -> bool {
        matches!(self, Step::TrustNew(_) | Step::UseNew | Step::RefuseOld)
    }
}

/// A node has stored everything that the step with this epoch needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confirmation {
    pub epoch: u64,
    /// The hash of the node's *pass*: a random secret that only this node has. If it misses a rotation, it gets the new
    /// authority in exchange. The node replaces its pass in each rotation.
    pub pass: KeyHash,
}

/// An authority that was replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Former {
    pub(crate) seed: AuthoritySeed,
    /// The instances up to this one keep the keys that they have from it.
    pub(crate) last_instance: Generation,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    pub step: Step,
    /// Counts the steps of all rotations.
    pub epoch: u64,
    /// The key for new secrets. `None` before its first rotation.
    pub key: Option<SealingKeyId>,
    /// Whether the key for secrets is replaced after the authority.
    pub(crate) key_follows: bool,
    /// Requested during the present rotation, whose seed may be known to a node that was removed since.
    pub(crate) queued: Option<AuthoritySeed>,
    /// The oldest first.
    pub(crate) former: Vec<Former>,
    replaced: Vec<SeedId>,
    #[serde(deserialize_with = "crate::maps::map")]
    pub(crate) confirmations: OrdMap<NodeId, Confirmation>,
    pub(crate) begun: Option<Sealed>,
}

impl Rotation {
    pub fn confirmation(&self, node: NodeId) -> Option<Confirmation> {
        self.confirmations.get(&node).copied()
    }

    pub fn has_confirmed(&self, node: NodeId) -> bool {
        self.confirmation(node).is_some_and(|confirmation| confirmation.epoch == self.epoch)
    }

    /// Whether an operator has asked to replace this authority. A restored cluster may have been given it again.
    pub fn was_replaced(&self, seed: AuthoritySeed) -> bool {
        self.replaced.contains(&seed.id())
    }

    /// What a backup contains: no seed and no pass. A restored cluster does not continue a rotation.
    #[must_use]
    pub fn for_backup(&self) -> Rotation {
        Rotation { epoch: self.epoch, key: self.key, replaced: self.replaced.clone(), ..Rotation::default() }
    }

    pub(crate) fn enter(&mut self, step: Step) {
        self.step = step;
        self.epoch += 1;
    }

    pub(crate) fn mark_replaced(&mut self, seed: AuthoritySeed) {
        if !self.was_replaced(seed) {
            self.replaced.push(seed.id());
        }
        if self.replaced.len() > REPLACED_MAX {
            // The first one is the founders' secret, which stays in their files.
            self.replaced.remove(1);
        }
    }

    pub(crate) fn retire(&mut self, seed: AuthoritySeed, last_instance: Generation) {
        self.former.push(Former { seed, last_instance });
        if self.former.len() > FORMER_MAX {
            self.former.remove(0);
        }
    }
}
