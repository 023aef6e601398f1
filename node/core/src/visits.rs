//! The tokens with which a browser visits a private app.
//!
//! A token stands for a session of the dashboard, and ends with it. It is signed with the authority's seed, so no node has to store it.
//! The signature also covers what it is for, so it works at no other host, and never as an API key.

use crate::ClusterState;
use crate::authority::AuthoritySeed;
use crate::ids::{AccountName, FunctionName, KeyId};
use crate::units::{Millis, Timestamp};

/// The BLAKE3 context that separates the secret for these tokens from other uses of the seed.
const CONTEXT: &str = "Muster 2027-01-01 visits of apps";
/// A code only has to outlast one redirect.
pub const CODE_LIFETIME: Millis = Millis::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Visit {
    /// The visitor's session or key.
    pub key: KeyId,
    pub until: Timestamp,
}

/// What a token is for.
#[derive(Clone, Copy, Debug)]
pub enum Scope<'a> {
    /// Travels in a URL from the dashboard to the host, where only the browser with the secret behind `challenge` can redeem it.
    Code {
        host: &'a str,
        challenge: &'a str,
    },
    Cookie {
        host: &'a str,
    },
}

impl AuthoritySeed {
    fn signature(&self, Visit { key, until }: Visit, scope: Scope<'_>) -> blake3::Hash {
        // A host name has no space.
        let text = match scope {
            Scope::Code { host, challenge } => format!("code {key} {} {host} {challenge}", until.0),
            Scope::Cookie { host } => format!("cookie {key} {} {host}", until.0),
        };
        blake3::keyed_hash(&blake3::derive_key(CONTEXT, &self.0), text.as_bytes())
    }
}

impl ClusterState {
    /// `None` while the cluster has no authority.
    pub fn sign_visit(&self, visit: Visit, scope: Scope<'_>) -> Option<String> {
        Some(format!("{}.{}.{}", visit.key, visit.until.0, self.authority?.signature(visit, scope).to_hex()))
    }

    /// `None` unless this cluster has signed the token for this scope, and it has not expired.
    pub fn verify_visit(&self, token: &str, scope: Scope<'_>, now: Timestamp) -> Option<Visit> {
        let (key, rest) = token.split_once('.')?;
        let (until, signature) = rest.split_once('.')?;
        let visit = Visit { key: key.parse().ok()?, until: Timestamp(until.parse().ok()?) };
        let signature = blake3::Hash::from_hex(signature).ok()?;
        // The comparison of hashes takes constant time.
        (now < visit.until && self.trusted_seeds().any(|seed| seed.signature(visit, scope) == signature))
            .then_some(visit)
    }

    /// Whether a link may open an app as this account without a question. The app learns the account, which pays for the requests,
    /// so it is not enough that its owner has shared it.
    pub fn trusts_app(&self, account: &AccountName, function: &FunctionName) -> bool {
        let Some(app) = self.functions.get(function.as_str()) else { return false };
        let teams =
            self.teams.of(account).map(|(team, _)| team).filter(|team| !self.teams.is_self_made(team));
        self.accounts.is_admin(&app.owner)
            || teams.chain([account]).any(|own| *own == app.owner || self.is_chosen_by_admin(own, function))
    }

    /// `None` once the visit or its session has ended.
    pub fn visitor(&self, visit: Visit, now: Timestamp) -> Option<&AccountName> {
        self.accounts.holder(visit.key, now, |_| now < visit.until).ok()
    }
}
