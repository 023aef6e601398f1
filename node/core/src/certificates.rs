//! Certificates of the public listeners. The leader orders them by ACME (RFC 8555), and all nodes serve them.

use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::secrets::Encrypted;
use crate::units::{Millis, Timestamp};

/// The pause after the first failed order. It grows fourfold, so that there are at most five orders in the first hour,
/// which is what Let's Encrypt allows.
const RETRY_MIN: Millis = Millis::from_secs(15);
const RETRY_MAX: Millis = Millis::from_secs(3600);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Keeps the credentials of the cluster's account at an authority.
    SetAccount {
        directory: String,
        credentials: Encrypted,
    },
    /// Lets all nodes answer the authority's challenge for a host.
    SetChallenge {
        host: String,
        answer: String,
    },
    Store {
        host: String,
        certificate: Arc<Certificate>,
    },
    /// Records that `failures` orders in a row have failed.
    Fail {
        host: String,
        failures: u32,
        reason: String,
    },
    Forget {
        host: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// The URL of the authority's ACME directory.
    pub directory: String,
    /// In PEM, with the intermediate certificates.
    pub chain: String,
    /// The private key in PEM.
    pub key: Encrypted,
    pub issued_at: Timestamp,
    pub expires_at: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// Failed orders in a row.
    pub count: u32,
    pub at: Timestamp,
    pub reason: String,
}

/// What the cluster has for one host name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    pub certificate: Option<Arc<Certificate>>,
    /// The key authorization of the running order: the challenge's token, a dot, and the account's thumbprint.
    pub challenge: Option<String>,
    pub failure: Option<Failure>,
}

impl Host {
    /// When the next certificate is ordered from `directory`: once a third of the present one's lifetime is left.
    pub fn order_at(&self, directory: &str) -> Timestamp {
        let present = self.certificate.as_ref().filter(|certificate| certificate.directory == directory);
        let renewal =
            present.map(|known| known.issued_at + Millis(known.expires_at.since(known.issued_at).0 / 3 * 2));
        let retry = self.failure.as_ref().map(|failure| {
            let factor = 4_u64.saturating_pow(failure.count.saturating_sub(1));
            failure.at + Millis(RETRY_MIN.0.saturating_mul(factor)).min(RETRY_MAX)
        });
        renewal.max(retry).unwrap_or_default()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificates {
    /// The directory of the authority, and the credentials for it.
    pub account: Option<(String, Encrypted)>,
    #[serde(deserialize_with = "crate::maps::map")]
    pub hosts: OrdMap<String, Host>,
}

impl Certificates {
    pub(crate) fn apply(&mut self, command: &Command, now: Timestamp) {
        match command.clone() {
            Command::SetAccount { directory, credentials } => self.account = Some((directory, credentials)),
            Command::SetChallenge { host, answer } => {
                self.hosts.entry(host).or_default().challenge = Some(answer)
            }
            Command::Store { host, certificate } => {
                self.hosts.insert(host, Host { certificate: Some(certificate), ..Host::default() });
            }
            Command::Fail { host, failures, reason } => {
                self.hosts.entry(host).or_default().failure =
                    Some(Failure { count: failures, at: now, reason });
            }
            Command::Forget { host } => drop(self.hosts.remove(&host)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::SealingKeyId;
    use crate::secrets::Sealed;

    #[test]
    fn when_a_certificate_is_ordered() {
        let certificate = |directory: &str| Certificate {
            directory: directory.into(),
            chain: String::new(),
            key: Encrypted { key: SealingKeyId(1), value: Sealed([].into()) },
            issued_at: Timestamp(1_000),
            expires_at: Timestamp(31_000),
        };
        for (issuer, failures, at) in [
            (None, None, 0),
            (Some("ours"), None, 21_000),
            (Some("staging"), None, 0),
            (None, Some(1), 15_000),
            (Some("ours"), Some(2), 60_000),
            (None, Some(99), 3_600_000),
        ] {
            let failure = failures.map(|count| Failure { count, at: Timestamp(0), reason: String::new() });
            let host = Host { certificate: issuer.map(certificate).map(Arc::new), challenge: None, failure };
            assert_eq!(host.order_at("ours"), Timestamp(at), "{host:?}");
        }
    }
}
