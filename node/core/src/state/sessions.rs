//! Session keys: what a node uses in place of an identity provider's token once it has checked it. They are not stored.
//! Every node can make and check them with the cluster's secret, so a service may use a new token for each request.

use super::ClusterState;
use crate::accounts::{Unauthenticated, parse_key};
use crate::authority::AuthoritySeed;
use crate::ids::AccountName;
use crate::units::Timestamp;

/// The BLAKE3 context that separates session keys from other uses of the seed.
const CONTEXT: &str = "Muster 2026-12-22 keys of sessions";
const PREFIX: &str = "mk_session_";

impl ClusterState {
    /// The account that a key belongs to. `now` is the cluster's time; it decides whether the key has expired.
    ///
    /// # Errors
    /// If the key is not valid.
    pub fn authenticate(&self, key: &str, now: Timestamp) -> Result<&AccountName, Unauthenticated> {
        let Some(session) = key.strip_prefix(PREFIX) else { return self.accounts.authenticate(key, now) };
        let mut parts = session.splitn(3, '_');
        let Some(expires_at) = parts.next() else {
            return Err(Unauthenticated::Malformed);
        };
        let Some(code) = parts.next() else {
            return Err(Unauthenticated::Malformed);
        };
        let Some(name) = parts.next() else {
            return Err(Unauthenticated::Malformed);
        };
        let expires_at = Timestamp(expires_at.parse().map_err(|_| Unauthenticated::Malformed)?);
        let (name, _) = self.accounts.entry(name).ok_or(Unauthenticated::Unknown)?;
        let mut expected = self.trusted_seeds().filter_map(|seed| self.session_code(seed, name, expires_at));
        // The comparison of BLAKE3 hashes takes constant time.
        if !blake3::Hash::from_hex(code).is_ok_and(|code| expected.any(|expected| code == expected)) {
            return Err(Unauthenticated::Unknown);
        }
        if self.accounts.is_suspended(name) {
            return Err(Unauthenticated::Suspended);
        }
        if expires_at <= now { Err(Unauthenticated::Expired { since: expires_at }) } else { Ok(name) }
    }

    /// When a key that was authenticated expires. `None` if it does not.
    pub fn expiry_of(&self, key: &str) -> Option<Timestamp> {
        match key.strip_prefix(PREFIX) {
            Some(session) => session.split('_').next()?.parse().ok().map(Timestamp),
            None => self.accounts.key(parse_key(key)?.0)?.expires_at,
        }
    }

    /// A key for requests of an account until `expires_at`. `None` if there is no such account, or if the cluster has no
    /// secret yet.
    pub fn session_key(&self, account: &AccountName, expires_at: Timestamp) -> Option<String> {
        let code = self.session_code(self.authority?, account, expires_at)?;
        Some(format!("{PREFIX}{}_{}_{account}", expires_at.0, code.to_hex()))
    }

    /// The part of a session key that only the cluster can compute. It depends on when the account was created, so the key
    /// is not valid for a later account with the same name. Nor is it once the account has lost its person.
    fn session_code(
        &self,
        seed: AuthoritySeed,
        account: &AccountName,
        expires_at: Timestamp,
    ) -> Option<blake3::Hash> {
        let known = self.accounts.get(account.as_str())?;
        let key = blake3::derive_key(CONTEXT, &seed.0);
        let mut hasher = blake3::Hasher::new_keyed(&key);
        hasher.update(&expires_at.0.to_le_bytes()).update(&known.created_at.0.to_le_bytes());
        // Nodes of earlier releases compute the same code for an account that never had another person.
        if known.former_people > 0 {
            hasher.update(&known.former_people.to_le_bytes());
        }
        Some(hasher.update(account.as_str().as_bytes()).finalize())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::accounts::{Command as Accounts, Role};
    use crate::ids::{Incarnation, NodeId};
    use crate::{Command, Entry, ProposalId};

    fn state(seed: u8, created_at: u64) -> ClusterState {
        let mut state = ClusterState::default();
        let create = |name: &str| Accounts::Create { name: name.parse().unwrap(), role: Role::User };
        let commands = vec![
            Command::SetAuthority { seed: AuthoritySeed([seed; 32]) },
            Command::Accounts(create("ci_app")),
            Command::Accounts(create("ci")),
        ];
        let proposal = ProposalId { node: NodeId(1), incarnation: Incarnation(1), sequence: 1 };
        state.apply(&Entry { at: Timestamp(created_at), proposal, commands: commands.into() });
        state
    }

    #[test]
    fn a_session_key_is_valid_for_its_account_until_it_expires() {
        let own = state(1, 5);
        let account: AccountName = "ci_app".parse().unwrap();
        let key = own.session_key(&account, Timestamp(1_000)).unwrap();
        let refused =
            |state: &ClusterState, key: &str, now| state.authenticate(key, Timestamp(now)).unwrap_err();
        assert_eq!(own.authenticate(&key, Timestamp(999)), Ok(&account));
        assert_eq!(own.expiry_of(&key), Some(Timestamp(1_000)));
        assert_eq!(refused(&own, &key, 1_000), Unauthenticated::Expired { since: Timestamp(1_000) });
        for other in [
            key.replace("_1000_", "_2000_"),
            key.replace("ci_app", "ci"),
            key.replace("ci_app", "none"),
            key[..key.len() - 7].to_owned(),
            format!("{PREFIX}9"),
        ] {
            assert!(!matches!(refused(&own, &other, 0), Unauthenticated::Expired { .. }), "{other}");
        }
        assert_eq!(refused(&state(2, 5), &key, 0), Unauthenticated::Unknown, "another cluster");
        assert_eq!(refused(&state(1, 6), &key, 0), Unauthenticated::Unknown, "a later account");
        assert_eq!(own.session_key(&"none".parse().unwrap(), Timestamp(1)), None);
    }
}
