//! The secret seed of the cluster's certificate authority, and the connection tokens of instances that are derived
//! from it.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::{ClusterId, Generation, InstanceId, NodeId};

/// The BLAKE3 context that separates the key for connection tokens from other uses of the seed.
const TOKEN_CONTEXT: &str = "Muster 2026-12-17 connection tokens of instances";
/// The same for proofs of membership.
const PROOF_CONTEXT: &str = "Muster 2026-12-29 proofs of membership";

/// The seed of the certificate authority's private key. With it one can create a certificate for any node. It is
/// replicated and stored, but never printed.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthoritySeed(pub [u8; 32]);

impl fmt::Debug for AuthoritySeed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AuthoritySeed(…)")
    }
}

impl AuthoritySeed {
    /// The secret by which the host that joined as `first` proves that, after it has lost its data.
    pub fn membership_proof(&self, cluster: ClusterId, first: NodeId) -> String {
        let mut hasher = blake3::Hasher::new_keyed(&blake3::derive_key(PROOF_CONTEXT, &self.0));
        hasher.update(&cluster.0.to_le_bytes()).update(&first.0.to_le_bytes());
        hasher.finalize().to_hex().to_string()
    }

    /// The token of an instance. It is always the same for the same instance, so nodes need not store it.
    pub fn connection_token(&self, instance: InstanceId, generation: Generation) -> ConnectionToken {
        let key = blake3::derive_key(TOKEN_CONTEXT, &self.0);
        let mut hasher = blake3::Hasher::new_keyed(&key);
        hasher.update(&instance.0.to_le_bytes()).update(&generation.0.to_le_bytes());
        ConnectionToken(hasher.finalize())
    }
}

/// A secret that only the instance knows, from its environment. A response that contains it comes from the server in
/// the instance, and not from a caller whose request the server repeats.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ConnectionToken(blake3::Hash);

impl ConnectionToken {
    /// The text form, for the instance's environment.
    pub fn reveal(&self) -> String {
        self.0.to_hex().to_string()
    }

    /// Whether `text` is this token, compared in constant time.
    pub fn is(&self, text: &[u8]) -> bool {
        blake3::Hash::from_hex(text).is_ok_and(|hash| hash == self.0)
    }
}

impl fmt::Debug for ConnectionToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ConnectionToken(…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Incarnation;
    use crate::{ClusterState, Command, Entry, ProposalId};

    #[test]
    fn each_instance_has_its_own_token() {
        let token = |seed, instance, generation| {
            AuthoritySeed([seed; 32]).connection_token(InstanceId(instance), Generation(generation))
        };
        let own = token(1, 2, 3);
        let text = own.reveal();
        assert!(token(1, 2, 3).is(text.as_bytes()), "the token is the same after a restart");
        for other in [token(9, 2, 3), token(1, 9, 3), token(1, 2, 9)] {
            assert!(!other.is(text.as_bytes()));
        }
        for wrong in ["", "0", &text[1..], &format!("{text}0")] {
            assert!(!own.is(wrong.as_bytes()), "{wrong}");
        }
        assert!(!format!("{own:?}").contains(&text[..4]));
    }

    #[test]
    fn the_seed_is_stored_but_never_printed() {
        let seed = AuthoritySeed([0xab; 32]);
        let mut state = ClusterState::default();
        for sequence in 1..=2 {
            let proposal = ProposalId { node: NodeId(1), incarnation: Incarnation(1), sequence };
            let commands = vec![Command::SetAuthority { seed }];
            let entry = Entry { at: crate::units::Timestamp(1), proposal, commands: commands.into() };
            state.apply(&entry);
            assert_eq!(state.authority, Some(seed));
            let shown = format!("{entry:?} {state:?}");
            assert!(!shown.contains("171"), "{shown}");
        }
    }
}
