//! Everything in the state that is encrypted with a key for secrets.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ClusterState;
use crate::ids::{AccountName, KeyId, SealingKeyId};
use crate::secrets::{Encrypted, Sealed, SecretName};

/// Where an encrypted value is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Place {
    Secret { owner: AccountName, name: SecretName },
    SigningKey { owner: AccountName, id: KeyId },
    Certificate { host: String },
    AcmeAccount,
    DeletedSecret { owner: AccountName, name: SecretName },
    BackupBucket,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Place::Secret { owner, name } => write!(f, "secret {name} of {owner}"),
            Place::SigningKey { owner, id } => write!(f, "signing key {id} of {owner}"),
            Place::Certificate { host } => write!(f, "certificate of {host}"),
            Place::DeletedSecret { owner, name } => write!(f, "deleted secret {name} of {owner}"),
            Place::BackupBucket => f.write_str("credentials of the bucket for backups"),
            Place::AcmeAccount => f.write_str("ACME account"),
        }
    }
}

/// The BLAKE3 hash of an encrypted value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValueDigest([u8; 32]);

impl ValueDigest {
    pub fn of(encrypted: &[u8]) -> Self {
        ValueDigest(blake3::hash(encrypted).into())
    }
}

impl ClusterState {
    pub fn encrypted_values(&self) -> Vec<(Place, Encrypted)> {
        let mut values = Vec::new();
        for (owner, account) in self.accounts.iter() {
            values.extend(self.secrets.owned_by(owner).map(|(name, secret)| {
                let place = Place::Secret { owner: owner.clone(), name: name.clone() };
                (place, Encrypted { key: secret.key, value: secret.value.clone() })
            }));
            values.extend(account.keys.iter().filter_map(|(id, key)| {
                Some((Place::SigningKey { owner: owner.clone(), id: *id }, key.encrypted.clone()?))
            }));
        }
        values.extend(self.certificates.hosts.iter().filter_map(|(host, known)| {
            Some((Place::Certificate { host: host.clone() }, known.certificate.as_ref()?.key.clone()))
        }));
        values.extend(self.certificates.account.iter().map(|(_, value)| (Place::AcmeAccount, value.clone())));
        values.extend(self.trash.secrets.iter().map(|((owner, name), secret)| {
            let place = Place::DeletedSecret { owner: owner.clone(), name: name.clone() };
            (place, Encrypted { key: secret.key, value: secret.value.clone() })
        }));
        let of_bucket = self.settings.backups.value.iter().filter_map(|backups| backups.variables.clone());
        values.extend(of_bucket.map(|value| (Place::BackupBucket, value)));
        values
    }

    /// The values whose key was replaced.
    pub fn values_with_old_keys(&self) -> Vec<(Place, Encrypted)> {
        let Some(key) = self.rotation.key else { return Vec::new() };
        self.encrypted_values().into_iter().filter(|(_, value)| value.key != key).collect()
    }

    pub(crate) fn encrypted_mut(&mut self, place: &Place) -> Option<(&mut SealingKeyId, &mut Sealed)> {
        let Encrypted { key, value } = match place {
            Place::Secret { owner, name } => {
                return self.secrets.get_mut(owner, name).map(|secret| (&mut secret.key, &mut secret.value));
            }
            Place::DeletedSecret { owner, name } => {
                let secret = Arc::make_mut(self.trash.secrets.get_mut(&(owner.clone(), name.clone()))?);
                return Some((&mut secret.key, &mut secret.value));
            }
            Place::SigningKey { owner, id } => self.accounts.signing_key_mut(owner, *id)?,
            Place::Certificate { host } => {
                &mut Arc::make_mut(self.certificates.hosts.get_mut(host)?.certificate.as_mut()?).key
            }
            Place::BackupBucket => self.settings.backups.value.as_mut()?.variables.as_mut()?,
            Place::AcmeAccount => &mut self.certificates.account.as_mut()?.1,
        };
        Some((key, value))
    }
}
