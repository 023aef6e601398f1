//! API keys have the form `mk_<id>_<secret>`. Only a hash of the secret is stored. A signing key is also stored
//! encrypted, because a hash cannot check a signature.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Scope;
use crate::ids::{AccountName, KeyId};
use crate::layout::Since;
use crate::secrets::Encrypted;
use crate::units::{Millis, Timestamp};

/// Random bytes in a secret. With 256 bits a fast hash is as secure as a slow one.
pub const SECRET_BYTES: usize = 32;

/// Characters in the name of a key.
pub const KEY_NAME_MAX: usize = 100;
/// How long an expired key is still listed after its end. It is removed when the account gets another key.
const EXPIRED_KEPT: Millis = Millis::from_secs(24 * 3600);

/// Stands for a token of an identity provider, in place of the id of a key.
pub const NO_KEY: KeyId = KeyId(0);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Key {
    pub hash: KeyHash,
    pub created_at: Timestamp,
    pub expires_at: Option<Timestamp>,
    /// What the key is for.
    pub name: Option<Box<str>>,
    /// When a node last reported that the key was used. Nodes report it every few minutes.
    pub last_used_at: Option<Timestamp>,
    /// The whole key, if it is a signing key.
    pub encrypted: Option<Encrypted>,
    /// The member who has made this key of a team. The key ends when that account is no longer a manager.
    #[serde(with = "Since::<17>")]
    pub maker: Option<AccountName>,
    /// Who got it by signing in, if an identity provider gives several people this account.
    #[serde(with = "Since::<17>")]
    pub person: Option<Box<str>>,
    /// The key that a rotation has made in its place.
    #[serde(with = "Since::<17>")]
    pub successor: Option<KeyId>,
    /// Read it with [`Key::parent`].
    #[serde(with = "Since::<20>")]
    pub session_of: Option<KeyId>,
    /// `None`: it has all rights of its account.
    #[serde(with = "Since::<20>")]
    pub scope: Option<Arc<Scope>>,
}

impl Key {
    /// A key without a name that was not used yet.
    pub(crate) fn new(hash: KeyHash, created_at: Timestamp, expires_at: Option<Timestamp>) -> Key {
        Key {
            hash,
            created_at,
            expires_at,
            name: None,
            last_used_at: None,
            encrypted: None,
            maker: None,
            person: None,
            scope: None,
            session_of: None,
            successor: None,
        }
    }

    /// The key that replaces this one: it has the same name and scope, and lasts as long as this one did.
    pub(crate) fn successor(&self, hash: KeyHash, now: Timestamp) -> Key {
        let lifetime = self.expires_at.map(|end| Millis(end.0.saturating_sub(self.created_at.0)));
        let expires_at = lifetime.map(|lifetime| now + lifetime);
        Key {
            name: self.name.clone(),
            person: self.person.clone(),
            scope: self.scope.clone(),
            ..Key::new(hash, now, expires_at)
        }
    }

    pub(crate) fn is_long_expired(&self, now: Timestamp) -> bool {
        self.expires_at.is_some_and(|end| end + EXPIRED_KEPT < now)
    }
}

/// The BLAKE3 hash of a secret's text.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyHash([u8; 32]);

impl KeyHash {
    pub fn of(secret: &str) -> Self {
        KeyHash(blake3::hash(secret.as_bytes()).into())
    }

    /// Compares in constant time, which `blake3::Hash` guarantees.
    pub fn matches(&self, secret: &str) -> bool {
        blake3::hash(secret.as_bytes()) == blake3::Hash::from_bytes(self.0)
    }
}

impl fmt::Debug for KeyHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyHash(…)")
    }
}

/// Formats a key. `secret` must be random.
pub fn format_key(id: KeyId, secret: &[u8; SECRET_BYTES]) -> String {
    use fmt::Write;
    let mut text = format!("mk_{id}_");
    for byte in secret {
        write!(text, "{byte:02x}").expect("writing to a String cannot fail");
    }
    text
}

/// Splits a key into its id and the text of its secret; `None` if it has another form.
pub fn parse_key(text: &str) -> Option<(KeyId, &str)> {
    let (id, secret) = text.strip_prefix("mk_")?.split_once('_')?;
    // Without an early exit, the compiler checks many bytes at once.
    let shaped =
        secret.len() == 2 * SECRET_BYTES && secret.bytes().fold(true, |all, b| all & b.is_ascii_hexdigit());
    if shaped { Some((id.parse().ok()?, secret)) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_formatted_key_can_be_parsed_and_verified() {
        let text = format_key(KeyId(7), &[0xab; SECRET_BYTES]);
        let (id, secret) = parse_key(&text).unwrap();
        assert_eq!(id, KeyId(7));
        assert!(KeyHash::of(secret).matches(secret));
        assert!(!KeyHash::of(secret).matches(&secret.replace('a', "b")));
    }

    #[test]
    fn malformed_keys_are_refused() {
        let good = format_key(KeyId(7), &[1; SECRET_BYTES]);
        for bad in ["", "mk_", "mk__", "x", &good[1..], &good[..good.len() - 1], &format!("{good}0")] {
            assert_eq!(parse_key(bad), None, "{bad:?}");
        }
    }
}
