//! Which certificate authorities count, and for what.

use serde::{Deserialize, Serialize};

use super::Step;
use crate::ClusterState;
use crate::authority::AuthoritySeed;
use crate::ids::Generation;

/// The BLAKE3 context that separates the id from other uses of the seed.
const ID_CONTEXT: &str = "Muster 2026-12-29 id of the seed of a certificate authority";

/// Identifies a seed without revealing it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeedId(pub u64);

impl AuthoritySeed {
    pub fn id(&self) -> SeedId {
        let hash = blake3::derive_key(ID_CONTEXT, &self.0);
        SeedId(u64::from_le_bytes(*hash.first_chunk().expect("a hash has 32 bytes")))
    }
}

/// The authorities that a node knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trust {
    /// Issues the certificate with which the node calls others.
    pub own: AuthoritySeed,
    /// Also accepted from callers, during a rotation.
    pub also: Option<AuthoritySeed>,
    /// The predecessors of `own`.
    pub former: Vec<AuthoritySeed>,
}

impl Trust {
    pub fn only(own: AuthoritySeed) -> Self {
        Trust { own, also: None, former: Vec::new() }
    }

    pub fn seeds(&self) -> impl Iterator<Item = AuthoritySeed> {
        [self.own].into_iter().chain(self.also).chain(self.former.iter().copied())
    }

    pub fn knows(&self, seed: AuthoritySeed) -> bool {
        self.seeds().any(|known| known == seed)
    }

    /// Whether the authority that `other` calls with has been replaced here.
    pub fn succeeds(&self, other: &Trust) -> bool {
        self.former.contains(&other.own)
    }
}

impl ClusterState {
    /// What the nodes should trust now. `None` until a founding node has set the authority.
    pub fn trust(&self) -> Option<Trust> {
        let former = self.rotation.former.iter().map(|former| former.seed).collect();
        Some(Trust { own: self.authority?, also: self.also_trusted(), former })
    }

    /// The seeds whose certificates and keys are accepted: two during a rotation.
    pub fn trusted_seeds(&self) -> impl Iterator<Item = AuthoritySeed> + use<> {
        self.authority.into_iter().chain(self.also_trusted())
    }

    /// The seed of an instance's key and connection token. It is that of the time when the instance was placed.
    pub fn instance_seed(&self, generation: Generation) -> Option<AuthoritySeed> {
        let former = self.rotation.former.iter().find(|former| generation <= former.last_instance);
        former.map(|former| former.seed).or(self.authority)
    }

    fn also_trusted(&self) -> Option<AuthoritySeed> {
        match self.rotation.step {
            Step::TrustNew(seed) => Some(seed),
            Step::UseNew => self.rotation.former.last().map(|former| former.seed),
            _ => None,
        }
    }
}
