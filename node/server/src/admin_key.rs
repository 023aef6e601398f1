//! Creates an admin key after all admin keys were lost. `muster-node admin-key` writes the new key's id and hash to the
//! data directory, so only a user who can write there can create one. The node commits the request: at once if it runs,
//! otherwise after its next start.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use muster_consensus::Consensus;
use muster_core::accounts::{
    Command, KEYS_PER_ACCOUNT_MAX, KeyHash, ROOT, SECRET_BYTES, format_key, parse_key,
};
use muster_core::ids::{AccountName, KeyId};
use muster_core::{ClusterState, Command as Any};
use muster_files::atomic::{PRIVATE, Partial};
use muster_net::tasks::every;
use muster_util::random;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::config::Config;

const FILE: &str = "admin-key.request";
/// How often a running node checks for a request.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// How long the command waits for the node to commit the request.
const ANSWER_LIMIT: Duration = Duration::from_secs(15);

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Request {
    id: KeyId,
    hash: KeyHash,
}

/// Creates a key of `root` and requests the configured node to commit it. Returns the key, which is not stored
/// anywhere.
///
/// # Errors
/// If the data directory does not belong to a node, or cannot be written.
pub(crate) async fn request(config: &Config) -> anyhow::Result<String> {
    let dir = &config.data_dir;
    ensure!(dir.join("format").exists(), "{} is not the data directory of a node", dir.display());
    let key = format_key(KeyId(random::id()), &random::bytes::<SECRET_BYTES>());
    let (id, secret) = parse_key(&key).context("the new key is malformed")?;
    write(dir, &Request { id, hash: KeyHash::of(secret) })
        .with_context(|| format!("cannot write the request to {}", dir.display()))?;
    let end = Instant::now() + ANSWER_LIMIT;
    while dir.join(FILE).exists() {
        if Instant::now() >= end {
            tracing::warn!(
                "the new admin key does not work yet. It will work once the node runs and its cluster has a quorum"
            );
            return Ok(key);
        }
        sleep(CHECK_EVERY / 4).await;
    }
    tracing::info!(
        "the key of `{ROOT}` works on every node. Revoke the lost ones: `muster keys list {ROOT}`"
    );
    Ok(key)
}

/// Writes the request. The file gets the owner of the data directory, because the node may run as another user.
fn write(dir: &Path, request: &Request) -> io::Result<()> {
    let path = dir.join(FILE);
    let owner = fs::metadata(dir)?;
    let mut partial = Partial::unique(&path, PRIVATE)?;
    fchown(partial.file(), Some(owner.uid()), Some(owner.gid()))?;
    partial.commit_with(&serde_json::to_vec(request)?, &path)
}

/// Commits the requests that are written to `dir`. Never returns.
pub(crate) async fn answer_requests(dir: PathBuf, consensus: Consensus) {
    let path = dir.join(FILE);
    every(CHECK_EVERY, async move || {
        let text = match fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return,
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "the request for an admin key cannot be read");
                return;
            }
        };
        // The file may contain another request by now.
        if answer(&text, &consensus).await
            && fs::read(&path).is_ok_and(|now| now == text)
            && let Err(error) = fs::remove_file(&path)
        {
            tracing::warn!(path = %path.display(), %error, "the request for an admin key cannot be removed");
        }
    })
    .await;
}

/// Returns whether the request is finished and can be removed.
async fn answer(text: &[u8], consensus: &Consensus) -> bool {
    let Request { id, hash } = match serde_json::from_slice(text) {
        Ok(request) => request,
        Err(error) => {
            tracing::error!(%error, "the request for an admin key is malformed: run `muster-node admin-key` again");
            return true;
        }
    };
    let account = AccountName::new(ROOT).expect("`root` is a valid account name");
    if let Some(oldest) = consensus.with_state(key_to_revoke) {
        tracing::warn!(key = %oldest, "`{ROOT}` has reached its limit of API keys, so its oldest key is revoked");
        let revoke = Command::RevokeKey { account: account.clone(), id: oldest };
        let _repeated_if_it_fails = consensus.propose(Any::Accounts(revoke)).await;
    }
    let create = Command::CreateKey {
        account,
        id,
        hash,
        expires_at: None,
        name: None,
        encrypted: None,
        person: None,
        scope: None,
    };
    match consensus.propose(Any::Accounts(create)).await {
        Ok(Ok(_)) => {
            tracing::warn!(key = %id, "`{ROOT}` has a new key, as `muster-node admin-key` requested on this host");
            true
        }
        Ok(Err(rejection)) => {
            tracing::error!(%rejection, "the cluster refused the requested admin key");
            true
        }
        Err(error) => {
            tracing::info!(%error, "the requested admin key is not committed yet");
            false
        }
    }
}

/// The oldest key of `root`, if it has as many keys as an account may have.
fn key_to_revoke(state: &ClusterState) -> Option<KeyId> {
    let keys = &state.accounts.get(ROOT)?.keys;
    let keys = || keys.iter().filter(|(_, key)| key.counts_as_key(state.version));
    let oldest = keys().min_by_key(|(_, key)| key.created_at).map(|(id, _)| *id);
    if keys().count() >= KEYS_PER_ACCOUNT_MAX { oldest } else { None }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_request_has_no_secret_and_only_its_owner_can_read_it() {
        let dir = tempfile::tempdir().unwrap();
        let request = Request { id: KeyId(7), hash: KeyHash::of("secret") };
        write(dir.path(), &request).unwrap();
        let path = dir.path().join(FILE);
        let text = fs::read_to_string(&path).unwrap();
        assert!(!text.contains("secret"), "{text}");
        assert_eq!(serde_json::from_str::<Request>(&text).unwrap(), request);
        assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
