//! Creates a cluster: its first voters, its id, its first key and its certificate authority. This can be repeated after
//! a crash.
//!
//! Several founding nodes may have `[bootstrap]` in their configuration. The first proposal that is committed creates
//! the cluster. Each node writes its root key to a pending file first, and renames the file to `root_key_file` if its
//! proposal was the first.
//!
//! The leader raises the cluster version before that proposal, so a cluster begins at the newest version that the founding
//! nodes of its first quorum support.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use muster_consensus::{Consensus, Member};
use muster_core::accounts::{self, KeyHash, SECRET_BYTES};
use muster_core::authority::AuthoritySeed;
use muster_core::ids::{ClusterId, KeyId, NodeId};
use muster_core::{Command, Rejection};
use muster_files::atomic;
use muster_net::tasks::Retry;
use muster_util::random;

use crate::config::Bootstrap;

const RETRY: Retry = Retry::every(Duration::from_millis(100));

/// Creates the cluster, unless it exists.
pub(crate) async fn run(
    consensus: &Consensus,
    bootstrap: &Bootstrap,
    authority: Option<AuthoritySeed>,
) -> anyhow::Result<()> {
    let members: BTreeMap<NodeId, Member> = bootstrap
        .members
        .iter()
        .map(|m| (NodeId(m.id), Member { http: m.http.clone(), peer: m.peer.clone() }))
        .collect();
    consensus.initialize(members).await.context("cannot create the cluster")?;
    let root_key = RootKey::new(&bootstrap.root_key_file, consensus.node());
    let works = |key: &str| {
        consensus.with_state(|state| state.accounts.authenticate(key, muster_consensus::now()).is_ok())
    };
    if consensus.with_state(|state| state.cluster.is_none()) {
        create(consensus, &root_key, authority).await?;
        if read(&root_key.file)?.is_some_and(|given| !works(&given)) {
            tracing::warn!(
                file = %root_key.file.display(),
                "the key in `bootstrap.root_key_file` does not work, because the cluster was created with another: remove the \
                 file"
            );
        }
    }
    root_key.settle(works)?;
    // After the version was raised, which an unused token would hold back.
    crate::invitations::commit(consensus, bootstrap).await
}

/// Proposes a new cluster until one is committed, from this node or another.
async fn create(
    consensus: &Consensus,
    root_key: &RootKey,
    authority: Option<AuthoritySeed>,
) -> anyhow::Result<()> {
    // The key must be on disk before its hash is in the log. Otherwise a crash in between would lose
    // the only key.
    let key = root_key.prepare()?;
    let (id, secret) = accounts::parse_key(&key).with_context(|| {
        format!("{} does not contain a Muster key: remove the file", root_key.file.display())
    })?;
    let cluster = ClusterId(random::id());
    let mut commands = vec![Command::Bootstrap { cluster, key: id, hash: KeyHash::of(secret) }];
    commands.extend(authority.map(|seed| Command::SetAuthority { seed }));
    // The other founding nodes may not have started yet.
    let no_quorum = |error| tracing::info!(%error, "waiting for a quorum to create the cluster");
    RETRY.until_ok(|| consensus.linearize(), no_quorum).await;
    consensus.reach_floor().await;
    let failed = |error| tracing::info!(%error, "the proposal to create the cluster will be repeated");
    let answers = RETRY.until_ok(|| consensus.propose_all(commands.clone()), failed).await;
    match answers.into_iter().next().context("the log returned no result for the proposal")? {
        Ok(_) => {
            tracing::info!(%cluster, "the cluster was created");
            Ok(())
        }
        Err(Rejection::Conflict(_)) => Ok(()),
        Err(rejection) => bail!("cannot create the cluster: {rejection}"),
    }
}

/// The first key of `root`, in the file that the configuration names. If the file exists, its key is used.
struct RootKey {
    file: PathBuf,
    /// The file with a key that this node has generated, until it is known whether the cluster uses it. Its name
    /// contains the node's id, because founding nodes may share the folder.
    pending: PathBuf,
}

impl RootKey {
    fn new(file: &Path, node: NodeId) -> Self {
        let mut pending = file.as_os_str().to_owned();
        pending.push(format!(".pending-{node}"));
        RootKey { file: file.to_owned(), pending: pending.into() }
    }

    /// Returns the key for the new cluster, after writing it to disk.
    fn prepare(&self) -> anyhow::Result<String> {
        if let Some(given) = read(&self.file)? {
            return Ok(given);
        }
        // After a crash the hash of the pending key may be in the log. An incomplete key was written before that.
        if let Some(pending) = read(&self.pending)?.filter(|key| accounts::parse_key(key).is_some()) {
            return Ok(pending);
        }
        let key = accounts::format_key(KeyId(random::id()), &random::bytes::<SECRET_BYTES>());
        atomic::write(&self.pending, format!("{key}\n").as_bytes(), atomic::PRIVATE).with_context(|| {
            format!("cannot write the root key to the directory of {}", self.file.display())
        })?;
        Ok(key)
    }

    /// Renames the pending file if its key works in the cluster. Removes it otherwise.
    fn settle(&self, works: impl Fn(&str) -> bool) -> anyhow::Result<()> {
        let Some(pending) = read(&self.pending)? else { return Ok(()) };
        let settled = if works(&pending) {
            fs::rename(&self.pending, &self.file)
        } else {
            tracing::info!(
                "another founding node created the cluster: the root key is in its `bootstrap.root_key_file`"
            );
            fs::remove_file(&self.pending)
        };
        settled
            .and_then(|()| atomic::sync_parent(&self.file))
            .with_context(|| format!("cannot write the root key to {}", self.file.display()))
    }
}

/// The text of a file. `None` if there is no such file.
fn read(path: &Path) -> anyhow::Result<Option<String>> {
    match muster_files::text::read(path) {
        Ok(text) => Ok(Some(text.trim().to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn the_root_key_file_only_appears_if_the_key_works() {
        for works in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            let root_key = RootKey::new(&dir.path().join("root.key"), NodeId(1));
            let key = root_key.prepare().unwrap();
            assert!(!root_key.file.exists(), "the key may not work yet");
            assert_eq!(root_key.prepare().unwrap(), key, "the same key is used after a crash");
            root_key.settle(|asked| works && asked == key).unwrap();
            assert!(!root_key.pending.exists());
            assert_eq!(read(&root_key.file).unwrap(), works.then_some(key));
            if works {
                let mode = fs::metadata(&root_key.file).unwrap().permissions().mode();
                assert_eq!(mode & 0o777, 0o600);
            }
            root_key.settle(|_| panic!("no key is pending")).unwrap();
        }
    }

    #[test]
    fn an_incomplete_key_is_replaced_and_an_existing_file_is_used() {
        let dir = tempfile::tempdir().unwrap();
        let root_key = RootKey::new(&dir.path().join("root.key"), NodeId(1));
        fs::write(&root_key.pending, "mk_1").unwrap();
        let key = root_key.prepare().unwrap();
        assert!(accounts::parse_key(&key).is_some(), "{key}");
        fs::write(&root_key.file, "given\n").unwrap();
        assert_eq!(root_key.prepare().unwrap(), "given");
    }
}
