//! What a [rotation](crate::rotation) does with the keys for secrets.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use muster_core::ClusterState;
use muster_core::ids::SealingKeyId;
use muster_core::rotation::Place;
use muster_core::secrets::Encrypted;

use super::sealing::SealingKey;
use super::{KeyLost, Purpose, Secrets};

#[derive(Debug, thiserror::Error)]
pub(crate) enum NotStored {
    #[error(transparent)]
    Lost(#[from] KeyLost),
    #[error(transparent)]
    File(anyhow::Error),
}

/// Encrypts values again, with another key.
pub(crate) struct Converter {
    from: BTreeMap<SealingKeyId, SealingKey>,
    to: SealingKey,
}

/// The id of the key that nodes derive from this peer secret.
pub fn derived_key_id(peer_secret: &str) -> SealingKeyId {
    SealingKey::from_founders_secret(peer_secret).id()
}

impl Secrets {
    pub fn key_file(&self) -> Option<&Path> {
        self.0.file.as_deref()
    }

    /// Adds a random key to those that other nodes can fetch.
    pub(crate) fn create_key(&self) -> SealingKeyId {
        let key = SealingKey::random();
        self.0.keys.lock().push(key.clone());
        key.id()
    }

    pub(crate) async fn can_get(&self, id: SealingKeyId) -> bool {
        self.key(Some(id)).await.is_some()
    }

    /// Returns once the key is durably in this node's file.
    pub(crate) async fn store(&self, id: SealingKeyId) -> Result<(), NotStored> {
        self.key(Some(id)).await.ok_or(KeyLost(id))?;
        self.write_file().await.map_err(NotStored::File)
    }

    pub(crate) async fn converter(
        &self,
        old: BTreeSet<SealingKeyId>,
        new: SealingKeyId,
    ) -> Result<Converter, KeyLost> {
        let mut from = BTreeMap::new();
        let to = self.key(Some(new)).await.ok_or(KeyLost(new))?;
        for id in old {
            from.extend(self.key(Some(id)).await.map(|key| (id, key)));
        }
        Ok(Converter { from, to })
    }
}

impl Converter {
    /// `None` if the value is damaged, or its key is lost.
    pub(crate) fn convert(&self, state: &ClusterState, place: &Place, value: &Encrypted) -> Option<Vec<u8>> {
        let (kind, name) = match place {
            Place::Secret { owner, name } => (
                state.secrets.get(owner, name)?.sealed_for.as_ref().unwrap_or(owner).as_str(),
                name.to_string(),
            ),
            Place::DeletedSecret { owner, name } => (
                state.trash.secret(owner, name)?.sealed_for.as_ref().unwrap_or(owner).as_str(),
                name.to_string(),
            ),
            Place::SigningKey { id, .. } => Purpose::SigningKey(*id).associated_data(),
            Place::Certificate { host } => Purpose::Certificate(host).associated_data(),
            Place::BackupBucket => Purpose::BackupBucket.associated_data(),
            Place::AcmeAccount => Purpose::AcmeAccount.associated_data(),
        };
        let plain = self.from.get(&value.key)?.open(&kind, &name, &value.value.0)?;
        Some(self.to.seal(&kind, &name, &plain))
    }
}
