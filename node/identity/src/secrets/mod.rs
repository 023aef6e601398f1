//! Encrypts and decrypts the secrets of functions, and keeps the key for them.
//!
//! The founding nodes derive the key from the secret that they share. Each node keeps it in `secrets.key_file`, outside
//! of its data directory. A node that joins gets it from another one. So every node has the key before the first secret
//! is set, and the loss of some nodes loses no secret. A [rotation](crate::rotation) adds a random key.

mod config;
mod key_file;
mod replacing;
mod restoring;
mod sealing;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use http::StatusCode;
use muster_consensus::Consensus;
use muster_core::ids::{AccountName, KeyId, NodeId, SealingKeyId};
use muster_core::secrets::{Encrypted, Sealed, SecretName};
use muster_core::with_causes;
use muster_engine::{SecretValue, SecretValues};
use muster_net::PeerClient;
use muster_net::rpc::{Codec, Endpoint, Refusal, Router};
use muster_net::tasks::{Tasks, repeat};
use parking_lot::Mutex;
use tokio::time::timeout;

pub use self::config::SecretsConfig;
pub(crate) use self::replacing::NotStored;
pub use self::replacing::derived_key_id;
use self::sealing::SealingKey;

/// Asks a node for the key with this id, or without an id for the one that encrypts new secrets.
const KEY: Endpoint<Option<SealingKeyId>, SealingKey> =
    Endpoint::new("/peer/secrets/1/key", MESSAGE_MAX, ID_TEXT, KEY_TEXT)
        .refusing_malformed_with(StatusCode::NOT_FOUND);
const ID_TEXT: Codec<Option<SealingKeyId>> = Codec {
    encode: |id| Ok(id.map(|id| id.to_string()).unwrap_or_default().into()),
    decode: |body| match &body[..] {
        [] => Ok(None),
        id => Ok(Some(std::str::from_utf8(id)?.parse().map_err(|_| "the request has no key id")?)),
    },
};
const KEY_TEXT: Codec<SealingKey> = Codec {
    encode: |key| Ok(key.reveal().into()),
    decode: |body| Ok(SealingKey::parse(std::str::from_utf8(&body)?).ok_or("the response is no key")?),
};
/// Bytes of a request or an answer: a key in hexadecimal.
const MESSAGE_MAX: usize = 64;
const ASK_LIMIT: Duration = Duration::from_secs(2);
const ASKED_AT_ONCE: usize = 8;
/// How often a node checks whether it has the cluster's key.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// The secrets of the cluster's accounts, and this node's keys for them. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Secrets(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    node: NodeId,
    file: Option<PathBuf>,
    keys: Mutex<Vec<SealingKey>>,
    saving: tokio::sync::Mutex<()>,
    consensus: Consensus,
    peers: PeerClient,
}

/// No node that answers has a key for new secrets.
#[derive(Debug, thiserror::Error)]
#[error(
    "this node has no key for secrets yet, and could not get one from another node: try again. After a \
     restore, add the old key to `secrets.key_file`, or create a new one with `muster cluster rotate secrets-key`"
)]
pub struct NoKey;

/// Why a secret cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    #[error("the account `{account}` has no secret `{name}`: set it with `muster secret set {name}`")]
    Unset { account: AccountName, name: SecretName },
    #[error(
        "the secret `{name}` cannot be decrypted, because no node has its key {key}: add the key from an old \
         `secrets.key_file` to this node's, or set the secret again"
    )]
    KeyLost { name: SecretName, key: SealingKeyId },
    #[error("the secret `{0}` is damaged: set it again")]
    Damaged(SecretName),
}

/// Secrets are encrypted with a key that no reachable node has.
#[derive(Debug, thiserror::Error)]
#[error("no node has the key {0} for secrets in its `secrets.key_file`")]
pub struct KeyLost(SealingKeyId);

/// The purpose of a value that the nodes encrypt for themselves. It cannot be decrypted for another purpose.
#[derive(Clone, Copy, Debug)]
pub enum Purpose<'a> {
    SigningKey(KeyId),
    AcmeAccount,
    BackupBucket,
    /// The private key for a host name.
    Certificate(&'a str),
}

impl Purpose<'_> {
    /// In place of the account and the name of a secret. No account has a space in its name.
    fn associated_data(self) -> (&'static str, String) {
        match self {
            Purpose::SigningKey(id) => ("signing key", id.to_string()),
            Purpose::BackupBucket => ("backup bucket", String::new()),
            Purpose::AcmeAccount => ("ACME account", String::new()),
            Purpose::Certificate(host) => ("certificate key", host.to_owned()),
        }
    }
}

/// The ids of the keys with which a node of this configuration starts.
pub fn configured_key_ids(
    config: &SecretsConfig,
    founders_secret: Option<&str>,
) -> anyhow::Result<BTreeSet<SealingKeyId>> {
    Ok(configured_keys(config, founders_secret)?.iter().map(SealingKey::id).collect())
}

fn configured_keys(config: &SecretsConfig, founders_secret: Option<&str>) -> anyhow::Result<Vec<SealingKey>> {
    let mut keys = config.key_file.as_deref().map(key_file::read).transpose()?.unwrap_or_default();
    if let Some(derived) = founders_secret.map(SealingKey::from_founders_secret)
        && !keys.contains(&derived)
    {
        keys.push(derived);
    }
    Ok(keys)
}

impl Secrets {
    /// Reads the keys of this node.
    ///
    /// # Errors
    /// If the key file cannot be read.
    pub fn open(
        config: &SecretsConfig,
        founders_secret: Option<&str>,
        consensus: Consensus,
        peers: PeerClient,
    ) -> anyhow::Result<Self> {
        let file = config.key_file.clone();
        let keys = configured_keys(config, founders_secret)?;
        let keys = Mutex::new(keys);
        let saving = tokio::sync::Mutex::default();
        let inner = Inner { node: consensus.node(), file, keys, saving, consensus, peers };
        Ok(Secrets(Arc::new(inner)))
    }

    /// Starts the task that gets the cluster's key if this node does not have it, and saves it.
    pub fn spawn(&self, tasks: &Tasks) {
        tasks.spawn("key for secrets", self.clone().keep_key());
    }

    async fn keep_key(self) {
        let mut saved = None;
        let mut warned = None;
        repeat(async move || {
            if self.current().await.is_some() {
                // Keys are only added.
                let count = Some(self.0.keys.lock().len());
                if saved != count {
                    match self.write_file().await {
                        Ok(()) => saved = count,
                        Err(error) if std::mem::replace(&mut warned, count) != count => {
                            warn_not_saved(&error)
                        }
                        Err(_as_before) => {}
                    }
                }
            }
            CHECK_EVERY
        })
        .await;
    }

    /// Fetches and saves the keys of all secrets. There are several if secrets were set after a restore without the old key.
    pub async fn fetch_missing(&self) -> Result<(), KeyLost> {
        let used = self.0.consensus.cluster_state().secrets.keys();
        let count = self.0.keys.lock().len();
        let mut result = Ok(());
        for id in used {
            if self.key(Some(id)).await.is_none() {
                result = Err(KeyLost(id));
            }
        }
        self.current().await;
        if self.0.keys.lock().len() > count
            && let Err(error) = self.write_file().await
        {
            warn_not_saved(&error);
        }
        result
    }

    /// Whether some secret is encrypted with a key that this node does not have.
    pub fn lacks_key(&self) -> bool {
        let used = self.0.consensus.cluster_state().secrets.keys();
        let keys = self.0.keys.lock();
        used.iter().any(|id| keys.iter().all(|key| key.id() != *id))
    }

    async fn write_file(&self) -> anyhow::Result<()> {
        // Two writers would use the same temporary file.
        let _alone = self.0.saving.lock().await;
        let file = self.0.file.clone();
        let keys = self.0.keys.lock().clone();
        let Some(file) = file else { return Ok(()) };
        let saving = tokio::task::spawn_blocking(move || key_file::add(&file, &keys)).await;
        saving.expect("saving a key does not panic")
    }

    /// Encrypts a new value.
    pub async fn seal(
        &self,
        account: &AccountName,
        name: &SecretName,
        value: &[u8],
    ) -> Result<(SealingKeyId, Vec<u8>), NoKey> {
        let key = self.newest().await?;
        Ok((key.id(), key.seal(account, name, value)))
    }

    pub async fn encrypt(&self, purpose: Purpose<'_>, text: &str) -> Result<Encrypted, NoKey> {
        let key = self.newest().await?;
        let (kind, name) = purpose.associated_data();
        Ok(Encrypted { key: key.id(), value: Sealed(key.seal(&kind, &name, text.as_bytes()).into()) })
    }

    pub async fn decrypt(&self, purpose: Purpose<'_>, encrypted: &Encrypted) -> anyhow::Result<String> {
        let key = self.key(Some(encrypted.key)).await;
        let (kind, name) = purpose.associated_data();
        let text = key.and_then(|key| String::from_utf8(key.open(&kind, &name, &encrypted.value.0)?).ok());
        text.ok_or_else(|| {
            anyhow::anyhow!(
                "cannot decrypt the {kind}: no node has the key {} in `secrets.key_file`",
                encrypted.key
            )
        })
    }

    /// The present values of an account's secrets.
    pub async fn reveal(
        &self,
        account: &AccountName,
        names: &BTreeSet<SecretName>,
    ) -> Result<SecretValues, SecretError> {
        let mut values = SecretValues::new();
        for name in names {
            let secret = self.0.consensus.with_state(|state| {
                state
                    .secrets
                    .in_effect(account, name)
                    .map(|(sealed_as, secret)| (sealed_as, Arc::clone(secret)))
            });
            let (sealed_as, secret) =
                secret.ok_or_else(|| SecretError::Unset { account: account.clone(), name: name.clone() })?;
            let key = self.key(Some(secret.key)).await;
            let key = key.ok_or_else(|| SecretError::KeyLost { name: name.clone(), key: secret.key })?;
            let value = key.open(secret.sealed_for.as_ref().unwrap_or(account), &sealed_as, &secret.value.0);
            let value = value.ok_or_else(|| SecretError::Damaged(name.clone()))?;
            values.insert(name.clone(), SecretValue::new(value));
        }
        Ok(values)
    }

    /// Adds the endpoint at which members fetch a key that they lack.
    pub fn register(&self, router: &mut Router) {
        router.add(&KEY, self, async |secrets, _, id| {
            secrets.known(id).ok_or_else(|| Refusal::not_found("this node does not have the key"))
        });
    }

    /// Like [`current`](Self::current), even if this node has not heard of a rotation yet.
    async fn newest(&self) -> Result<SealingKey, NoKey> {
        if self.0.consensus.has_quorum() {
            let _then_the_write_fails_too = self.0.consensus.linearize().await;
        }
        self.current().await.ok_or(NoKey)
    }

    /// The key for new secrets: that of the last rotation, or of the latest secret, or else this node's first.
    async fn current(&self) -> Option<SealingKey> {
        if let Some(rotated) = self.0.consensus.with_state(|state| state.rotation.key) {
            // No other key will do, because it may be the one that has leaked.
            return self.key(Some(rotated)).await;
        }
        let latest = self.0.consensus.with_state(|state| state.secrets.key());
        match latest {
            Some(latest) => match self.key(Some(latest)).await {
                Some(key) => Some(key),
                // After a restore on new machines. New secrets can still be set.
                None => self.key(None).await,
            },
            None => self.key(None).await,
        }
    }

    fn known(&self, id: Option<SealingKeyId>) -> Option<SealingKey> {
        let keys = self.0.keys.lock();
        keys.iter().find(|key| id.is_none_or(|id| id == key.id())).cloned()
    }

    /// The key with this id, or any. Asks the other nodes if this one does not have it.
    async fn key(&self, id: Option<SealingKeyId>) -> Option<SealingKey> {
        if let Some(known) = self.known(id) {
            return Some(known);
        }
        let others = self.0.consensus.with_state(|state| {
            state.nodes.iter().map(|(node, _)| node).filter(|node| *node != self.0.node).collect::<Vec<_>>()
        });
        // Several at once, so that a hung node delays nothing.
        let ask = |node| async move { (node, timeout(ASK_LIMIT, self.ask(node, id)).await) };
        let mut responses = stream::iter(others).map(ask).buffer_unordered(ASKED_AT_ONCE);
        while let Some((node, response)) = responses.next().await {
            match response {
                Ok(Ok(key)) if id.is_none_or(|id| id == key.id()) => {
                    self.0.keys.lock().push(key.clone());
                    return Some(key);
                }
                Ok(Ok(_another)) => {}
                Ok(Err(why)) => tracing::debug!(%node, why, "a node did not send the key for secrets"),
                Err(_elapsed) => tracing::debug!(%node, "a node did not send the key for secrets in time"),
            }
        }
        None
    }

    async fn ask(&self, node: NodeId, id: Option<SealingKeyId>) -> Result<SealingKey, String> {
        let opened = KEY.open(&self.0.peers, node, &id, ASK_LIMIT).await;
        let mut opened = opened.map_err(|error| with_causes(&error))?;
        let mut text = Vec::new();
        while let Some(chunk) = opened.chunk().await.map_err(|error| with_causes(&error))? {
            text.extend_from_slice(&chunk);
            if text.len() > MESSAGE_MAX {
                return Err("its response is too long".to_owned());
            }
        }
        KEY.decode_response(text.into()).map_err(|error| with_causes(&error))
    }
}

fn warn_not_saved(error: &anyhow::Error) {
    tracing::warn!(
        "the key for secrets is not saved, and if all nodes lose it, no secret can be read: {error:#}"
    );
}
