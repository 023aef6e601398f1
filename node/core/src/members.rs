//! The nodes that should be members of the cluster: join tokens, new nodes, and nodes that are being removed.
//!
//! The Raft membership (voters and learners) is kept in the Raft log and not here. [`crate::membership`] compares
//! both and changes the Raft membership step by step.

use std::collections::BTreeMap;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::accounts::{Caller, KeyHash};
use crate::ids::{Incarnation, NodeId, StoreId, TokenId};
use crate::layout::Since;
use crate::rebuild::Lineage;
use crate::rejection::Rejection;
use crate::units::{Millis, Timestamp};

/// Join tokens that may exist at the same time. Every snapshot contains them.
pub const TOKENS_MAX: usize = 1_000;
/// The maximum lifetime of a join token.
pub const TOKEN_LIFETIME_MAX: Millis = Millis::from_secs(7 * 24 * 3600);
/// How long a used token is kept after it has expired, in case the node did not get the response and asks again.
const USED_KEPT: Millis = Millis::from_secs(3600);

/// A change to the members. Repeating a command is harmless.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Creates a join token and reserves an unused id for the node that will present it.
    CreateToken {
        token: TokenId,
        /// The hash of the token's secret.
        hash: KeyHash,
        /// The lifetime of the token, from when the command is applied.
        expires_in: Millis,
        /// The highest id of the Raft members that the proposer knows. Founding members are not in the state before
        /// they register.
        above: NodeId,
        /// The member that is removed when the new node has caught up.
        replaces: Option<NodeId>,
    },
    /// Redeems a token: the node with this data directory gets the reserved id.
    Enroll { token: TokenId, hash: KeyHash, store: StoreId, addresses: Addresses },
    /// An operator requests the removal of a node: after it has drained, or at once with `force`.
    Remove { node: NodeId, force: bool },
    /// Sent by a node that is being removed when it serves no requests any more and its usage is in the ledger.
    Leave { node: NodeId, incarnation: Incarnation },
    /// Proposed by the leader when a node that is being removed has no vote and no valid permission lease. Its id is
    /// never used again.
    Expel { node: NodeId },
    /// Gives a new id to the host that joined as `first`, and removes its present id `old` without draining. See
    /// [`crate::rebuild`]. `above` is as in `CreateToken`.
    Rebuild { first: NodeId, old: NodeId, store: StoreId, addresses: Addresses, above: NodeId },
}

/// The addresses on which a node listens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addresses {
    /// `host:port` of the public listener.
    pub http: String,
    /// `host:port` of the listener for other nodes.
    pub peer: String,
}

/// A join token. Only the hash of its secret is kept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    hash: KeyHash,
    node: NodeId,
    expires_at: Timestamp,
    replaces: Option<NodeId>,
    used_by: Option<StoreId>,
    /// The account and key that created it. The token becomes invalid with either.
    made_by: Option<Caller>,
}

impl Token {
    pub(crate) fn new(
        hash: KeyHash,
        expires_at: Timestamp,
        replaces: Option<NodeId>,
        made_by: Option<Caller>,
    ) -> Self {
        Token { hash, node: NodeId(0), expires_at, replaces, used_by: None, made_by }
    }
}

/// A node that joined with a token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnrolledNode {
    pub addresses: Addresses,
    pub replaces: Option<NodeId>,
    pub at: Timestamp,
}

/// A removal in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removal {
    /// Whether to remove the node without draining it.
    pub force: bool,
    /// Whether the node has reported that it serves no requests any more.
    pub left: bool,
    pub since: Timestamp,
}

impl Removal {
    /// Whether the node may lose its vote now.
    pub fn is_due(&self) -> bool {
        self.force || self.left
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// All ids up to this one are used.
    last_id: NodeId,
    #[serde(deserialize_with = "crate::maps::map")]
    tokens: OrdMap<TokenId, Token>,
    #[serde(deserialize_with = "crate::maps::map")]
    enrolled: OrdMap<NodeId, EnrolledNode>,
    #[serde(deserialize_with = "crate::maps::map")]
    removing: OrdMap<NodeId, Removal>,
    #[serde(deserialize_with = "crate::maps::set")]
    removed: OrdSet<NodeId>,
    /// The members that have rebuilt themselves, by their first ids.
    #[serde(with = "Since::<8>")]
    rebuilt: BTreeMap<NodeId, Lineage>,
}

impl Members {
    /// The nodes that joined with a token and have not been removed.
    pub fn enrolled(&self) -> impl Iterator<Item = (NodeId, &EnrolledNode)> {
        self.enrolled.iter().map(|(id, enrolled)| (*id, enrolled))
    }

    /// The member in whose place a node has joined.
    pub fn replaces(&self, node: NodeId) -> Option<NodeId> {
        self.enrolled.get(&node)?.replaces
    }

    /// Makes `founder` the only member. All other `known` nodes are removed, and all tokens become invalid.
    pub(crate) fn recover(&mut self, founder: NodeId, known: impl Iterator<Item = NodeId>) {
        let mut removed = std::mem::take(&mut self.removed);
        let mut last_id = self.last_id.max(founder);
        for node in known {
            last_id = last_id.max(node);
            removed.insert(node);
        }
        removed.remove(&founder);
        let mut rebuilt = std::mem::take(&mut self.rebuilt);
        rebuilt.retain(|_, lineage| lineage.node == founder);
        rebuilt.values_mut().for_each(|lineage| lineage.was_drained = false);
        *self = Members { last_id, removed, rebuilt, ..Members::default() };
    }

    /// The members that have rebuilt themselves, with their first ids.
    pub fn rebuilds(&self) -> impl Iterator<Item = (NodeId, &Lineage)> {
        self.rebuilt.iter().map(|(first, lineage)| (*first, lineage))
    }

    pub fn lineage(&self, first: NodeId) -> Option<&Lineage> {
        self.rebuilt.get(&first)
    }

    /// The id with which a member's host founded or joined the cluster.
    pub fn first_id(&self, node: NodeId) -> NodeId {
        self.rebuilds().find(|(_, lineage)| lineage.node == node).map_or(node, |(first, _)| first)
    }

    /// The inverse of [`first_id`](Self::first_id).
    pub fn present_id(&self, first: NodeId) -> NodeId {
        self.lineage(first).map_or(first, |lineage| lineage.node)
    }

    /// Enrolls the host `first` under a new id above `highest`.
    pub(crate) fn rebuild(
        &mut self,
        first: NodeId,
        addresses: &Addresses,
        highest: NodeId,
        was_drained: bool,
        now: Timestamp,
    ) -> NodeId {
        let old = self.present_id(first);
        let node = self.next_id(highest);
        let unfinished =
            self.enrolled.get(&old).and_then(|old| old.replaces).filter(|id| self.may_serve(*id));
        let replaces = unfinished.or(Some(old));
        self.enrolled.insert(node, EnrolledNode { addresses: addresses.clone(), replaces, at: now });
        let row = self.lineage(first).map_or(0, |lineage| lineage.in_a_row(now)) + 1;
        self.rebuilt.insert(first, Lineage { node, at: now, row, was_drained });
        node
    }

    pub fn removing(&self) -> impl Iterator<Item = (NodeId, &Removal)> {
        self.removing.iter().map(|(id, removal)| (*id, removal))
    }

    pub fn removal(&self, node: NodeId) -> Option<&Removal> {
        self.removing.get(&node)
    }

    /// Whether a node was removed. Other nodes refuse its connections.
    pub fn is_removed(&self, node: NodeId) -> bool {
        self.removed.contains(&node)
    }

    /// Whether a node may get permission leases. It may not after it has left, or if it is removed with `force`,
    /// because the leader waits for its last lease to expire.
    pub fn may_serve(&self, node: NodeId) -> bool {
        !self.is_removed(node) && self.removal(node).is_none_or(|removal| !removal.is_due())
    }

    /// Whether it is certain that a node has no valid permission lease.
    pub fn holds_no_lease(&self, node: NodeId) -> bool {
        self.is_removed(node) || self.removal(node).is_some_and(|removal| removal.left)
    }

    /// Deletes the unused tokens of callers that may no longer create any.
    pub(crate) fn revoke_tokens(&mut self, may_make: impl Fn(&Caller) -> bool) {
        let holds = |token: &Token| token.used_by.is_some() || token.made_by.as_ref().is_none_or(&may_make);
        let invalid: Vec<TokenId> =
            self.tokens.iter().filter(|(_, token)| !holds(token)).map(|(id, _)| *id).collect();
        for id in invalid {
            self.tokens.remove(&id);
        }
    }

    pub(crate) fn revoke_unused_tokens(&mut self) {
        let tokens = std::mem::take(&mut self.tokens).into_iter();
        self.tokens = tokens.filter(|(_, token)| token.used_by.is_some()).collect();
    }

    pub(crate) fn check_not_removed(&self, node: NodeId) -> Result<(), Rejection> {
        if self.is_removed(node) {
            Err(Rejection::Conflict(format!("node {node} was removed from the cluster")))
        } else {
            Ok(())
        }
    }

    pub(crate) fn check_stays(&self, node: NodeId) -> Result<(), Rejection> {
        if self.removing.contains_key(&node) {
            Err(Rejection::Conflict(format!("node {node} is being removed")))
        } else {
            Ok(())
        }
    }

    /// Stores a token and reserves a node id for it, above `highest` and all ids that were used before.
    pub(crate) fn reserve(
        &mut self,
        id: TokenId,
        token: Token,
        highest: NodeId,
        now: Timestamp,
    ) -> Result<(NodeId, Timestamp), Rejection> {
        if let Some(known) = self.tokens.get(&id) {
            return if known.hash == token.hash {
                Ok((known.node, known.expires_at))
            } else {
                Err(Rejection::Conflict(format!("the token {id} exists already")))
            };
        }
        if let Some(old) = token.replaces {
            self.check_not_removed(old)?;
        }
        self.drop_expired_tokens(now);
        if self.tokens.len() >= TOKENS_MAX {
            return Err(Rejection::Limit { what: "tokens".into(), max: TOKENS_MAX as u64 });
        }
        let node = self.next_id(highest);
        let expires_at = token.expires_at;
        self.tokens.insert(id, Token { node, ..token });
        Ok((node, expires_at))
    }

    /// Redeems a token. The same data directory may redeem it again, because the node may not have received the
    /// response.
    pub(crate) fn enroll(
        &mut self,
        id: TokenId,
        hash: KeyHash,
        store: StoreId,
        addresses: &Addresses,
        now: Timestamp,
    ) -> Result<NodeId, Rejection> {
        let refused = |why: &str| Err(Rejection::Conflict(format!("the token {why}")));
        let Some(token) = self.tokens.get_mut(&id).filter(|token| token.hash == hash) else {
            return refused("is unknown: create a new one");
        };
        let node = token.node;
        match token.used_by {
            Some(known) if known == store => {}
            Some(_) => return refused("was used already by another node: create a new one"),
            None if now >= token.expires_at => return refused("has expired: create a new one"),
            None => token.used_by = Some(store),
        }
        let replaces = token.replaces;
        self.check_not_removed(node)?;
        let new = || EnrolledNode { addresses: addresses.clone(), replaces, at: now };
        self.enrolled.entry(node).or_insert_with(new);
        Ok(node)
    }

    /// The result that [`Command::Enroll`] would have now.
    ///
    /// # Errors
    /// The reason why it would be refused.
    pub fn would_enroll(
        &self,
        token: TokenId,
        hash: KeyHash,
        store: StoreId,
        addresses: &Addresses,
        now: Timestamp,
    ) -> Result<NodeId, Rejection> {
        // The maps are persistent, so a clone is cheap.
        self.clone().enroll(token, hash, store, addresses, now)
    }

    pub(crate) fn remove(&mut self, node: NodeId, force: bool, now: Timestamp) -> Result<(), Rejection> {
        self.check_not_removed(node)?;
        let new = Removal { force: false, left: false, since: now };
        let removal = self.removing.entry(node).or_insert(new);
        removal.force |= force;
        Ok(())
    }

    pub(crate) fn leave(&mut self, node: NodeId) -> Result<(), Rejection> {
        self.check_not_removed(node)?;
        match self.removing.get_mut(&node) {
            Some(removal) => removal.left = true,
            None => return Err(Rejection::Conflict(format!("node {node} is not being removed"))),
        }
        Ok(())
    }

    /// A node that has restarted serves again, until it leaves again.
    pub(crate) fn returned(&mut self, node: NodeId) {
        if let Some(removal) = self.removing.get_mut(&node) {
            removal.left = false;
        }
    }

    /// Returns `false` if the node was removed before.
    pub(crate) fn expel(&mut self, node: NodeId) -> Result<bool, Rejection> {
        if self.is_removed(node) {
            return Ok(false);
        }
        match self.removing.get(&node) {
            Some(removal) if removal.is_due() => {}
            Some(_) => return Err(Rejection::Stale(format!("node {node} has not left yet"))),
            None => return Err(Rejection::Conflict(format!("node {node} is not being removed"))),
        }
        self.removing.remove(&node);
        self.enrolled.remove(&node);
        self.rebuilt.retain(|_, lineage| lineage.node != node);
        self.removed.insert(node);
        Ok(true)
    }

    fn next_id(&mut self, highest: NodeId) -> NodeId {
        let seen = [self.removing.get_max().map(|(id, _)| *id), self.removed.get_max().copied()];
        let seen = seen.into_iter().flatten().max().unwrap_or_default();
        self.last_id = NodeId(self.last_id.max(highest).max(seen).0 + 1);
        self.last_id
    }

    fn drop_expired_tokens(&mut self, now: Timestamp) {
        let expired = |token: &Token| match token.used_by {
            Some(_) => now >= token.expires_at + USED_KEPT,
            None => now >= token.expires_at,
        };
        let expired: Vec<TokenId> =
            self.tokens.iter().filter(|(_, t)| expired(t)).map(|(id, _)| *id).collect();
        for id in expired {
            self.tokens.remove(&id);
        }
    }
}

#[cfg(test)]
#[path = "members_tests.rs"]
mod tests;
