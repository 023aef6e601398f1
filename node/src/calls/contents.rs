//! Keeps requests and answers: small ones in the replicated state, others as files on the disks of a majority.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use muster_consensus::Consensus;
use muster_core::calls::Content;
use muster_core::ids::{NodeId, PackageDigest};
use muster_core::with_causes;
use muster_net::PeerClient;
use sha2::{Digest, Sha256};
use tokio::time::{Instant, sleep};

use super::bundles::{self, Bundles};
use crate::packages::{FileGuard, Files};

/// The path at which another node stores a file on this one. The body is the file. It contains the version of the format.
pub(crate) const KEEP_PATH: &str = "/peer/calls/1/keep";
/// The path at which another node reads a file. The body is its digest.
pub(crate) const READ_PATH: &str = "/peer/calls/1/read";
const COPY_LIMIT: Duration = Duration::from_secs(10);
/// How long a file is kept that no call needs. Its call may be about to be committed.
const KEEP_UNKNOWN: Duration = Duration::from_secs(600);
const REMOVE_EVERY: Duration = Duration::from_secs(30);
/// The pause before a new node asks for missing files again.
const COPY_PAUSE: Duration = Duration::from_secs(5);

/// Clones share the same state.
#[derive(Clone, Debug)]
pub(crate) struct Contents {
    consensus: Consensus,
    peers: PeerClient,
    /// `None` in a simulation, where nodes keep no files.
    files: Option<Files>,
    bundles: Bundles<StoredFile>,
}

/// A file that a majority of the nodes has. It is not removed before `FileGuard` is dropped.
type StoredFile = Result<(PackageDigest, Arc<FileGuard>), String>;

impl Contents {
    pub(crate) fn new(consensus: Consensus, peers: PeerClient, files: Option<Files>) -> Self {
        Contents { consensus, peers, files, bundles: Bundles::default() }
    }

    fn files(&self) -> Result<&Files, String> {
        self.files.as_ref().ok_or_else(|| "this node keeps no files".to_owned())
    }

    /// Stores bytes until a call that needs them is committed. The file is not removed before `FileGuard` is dropped.
    pub(crate) async fn keep(&self, bytes: Bytes) -> Result<(Content, Option<Arc<FileGuard>>), String> {
        if self.consensus.with_state(|state| state.calls.has_inline_room(bytes.len())) {
            return Ok((Content::Inline(Arc::from(&bytes[..])), None));
        }
        let length = bytes.len() as u64;
        let (stored, offset) = if bytes.len() > bundles::CONTENT_MAX {
            (self.store(bytes).await, 0)
        } else {
            self.bundles.add(&bytes, |file| self.store(file)).await
        };
        let (digest, held) = stored?;
        Ok((Content::File { digest, offset, bytes: length }, Some(held)))
    }

    async fn store(&self, file: Bytes) -> StoredFile {
        let (own, copies) = tokio::join!(self.write(file.clone()), self.copy(&file));
        copies?;
        own.map(|(digest, held)| (digest, Arc::new(held)))
    }

    /// Writes and syncs a file on this node.
    async fn write(&self, bytes: Bytes) -> Result<(PackageDigest, FileGuard), String> {
        let files = self.files()?.clone();
        let writing = tokio::task::spawn_blocking(move || {
            let digest = digest_of(&bytes);
            let held = files.hold(digest);
            if files.has(digest) {
                return Ok((digest, held));
            }
            let mut partial = files.begin(digest).map_err(|error| with_causes(&error))?;
            partial.write(&bytes).map_err(|error| with_causes(&error))?;
            partial.finish().map(|held| (digest, held)).map_err(|error| with_causes(&error))
        });
        writing.await.map_err(|panicked| panicked.to_string())?
    }

    /// Stores a file on enough other nodes for a majority to have it.
    async fn copy(&self, bytes: &Bytes) -> Result<(), String> {
        let status = self.consensus.status();
        let voters = status.members.iter().filter(|(_, member)| member.voter);
        let mut others: Vec<_> = voters.map(|(id, member)| (*id, member.member.peer.clone())).collect();
        let majority = others.len() / 2 + 1;
        let voters = others.len();
        others.retain(|(id, _)| *id != self.consensus.node());
        let needed = majority - (voters - others.len());
        if needed == 0 {
            return Ok(());
        }
        let mut problem = "there are too few other nodes".to_owned();
        let mut copies = stream::iter(others)
            .map(|(node, address)| async move {
                let stored = self.call(node, &address, KEEP_PATH, bytes.clone()).await;
                stored.map_err(|why| format!("node {node}: {why}"))
            })
            .buffer_unordered(needed);
        let mut stored = 0;
        while let Some(copy) = copies.next().await {
            match copy {
                Ok(_) => stored += 1,
                Err(why) => problem = why,
            }
            if stored == needed {
                return Ok(());
            }
        }
        Err(format!("no majority of the nodes could store the body: {problem}"))
    }

    async fn call(&self, node: NodeId, address: &str, path: &str, body: Bytes) -> Result<Bytes, String> {
        let peer = self.peers.peer(node, address).ok_or("this node has no certificate")?;
        peer.call(path, body, COPY_LIMIT).await.map_err(|error| with_causes(&error))
    }

    /// The bytes of a content, if necessary from another node.
    pub(crate) async fn read(&self, content: &Content) -> Result<Bytes, String> {
        let (digest, offset, length) = match content {
            Content::Inline(bytes) => return Ok(Bytes::copy_from_slice(bytes)),
            Content::File { digest, offset, bytes } => (*digest, *offset, *bytes),
        };
        let file = self.read_file(digest).await?;
        let part = usize::try_from(offset).ok().zip(usize::try_from(offset + length).ok());
        let part = part.filter(|(from, to)| from <= to && *to <= file.len());
        // A copy, if many contents share the file: otherwise each would keep all of it in memory.
        let whole = |part: Range<usize>| part.len() + bundles::CONTENT_MAX > file.len();
        let part = part.map(|(from, to)| match whole(from..to) {
            true => file.slice(from..to),
            false => Bytes::copy_from_slice(&file[from..to]),
        });
        part.ok_or_else(|| "the body is not in its file".to_owned())
    }

    async fn read_file(&self, digest: PackageDigest) -> Result<Bytes, String> {
        if let Some(bytes) = self.read_own(digest).await? {
            return Ok(bytes);
        }
        let nodes = self.consensus.with_state(|state| {
            let all = state.nodes.iter().map(|(id, node)| (id, node.profile.peer.clone()));
            all.filter(|(id, _)| *id != self.consensus.node()).collect::<Vec<_>>()
        });
        let mut problem = "no other node has it".to_owned();
        for (node, address) in nodes {
            match self.call(node, &address, READ_PATH, Bytes::from(digest.hex())).await {
                Ok(bytes) if digest_of(&bytes) == digest => return Ok(bytes),
                Ok(_) => problem = format!("the copy on node {node} is damaged"),
                Err(why) => problem = format!("node {node}: {why}"),
            }
        }
        Err(format!("the body cannot be read: {problem}"))
    }

    /// `None`: this node does not have the file, or its copy is damaged.
    async fn read_own(&self, digest: PackageDigest) -> Result<Option<Bytes>, String> {
        let files = self.files()?;
        let _held = files.hold(digest);
        match tokio::fs::read(files.path(digest)).await {
            Ok(bytes) => Ok(Some(Bytes::from(bytes)).filter(|bytes| digest_of(bytes) == digest)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(with_causes(&error)),
        }
    }

    /// Answers another node. `None`: this node does not have the file.
    pub(crate) async fn answer(&self, path: &str, body: Bytes) -> Result<Option<Bytes>, String> {
        if path == KEEP_PATH {
            return self.write(body).await.map(|_held| Some(Bytes::new()));
        }
        let digest = std::str::from_utf8(&body).ok().and_then(PackageDigest::from_hex);
        self.read_own(digest.ok_or("the request has no digest")?).await
    }

    /// Copies missing files and removes unused ones. Never returns.
    pub(crate) async fn maintain(self) {
        tokio::join!(self.copy_to_new_node(), self.remove_unused());
    }

    /// Gives a new node the files that calls need. The node that it replaces may have had one of few copies.
    async fn copy_to_new_node(&self) {
        let Some(files) = &self.files else { return };
        while !files.are_copied() {
            if let Err(problem) = self.copy_missing(files).await {
                tracing::debug!(problem, "this node does not have all bodies of calls yet");
                sleep(COPY_PAUSE).await;
            }
        }
    }

    async fn copy_missing(&self, files: &Files) -> Result<(), String> {
        self.consensus.linearize().await.map_err(|error| with_causes(&error))?;
        let needed: Vec<PackageDigest> = self.consensus.with_state(|state| state.calls.files().collect());
        let mut result = Ok(());
        for digest in needed.into_iter().filter(|digest| !files.has(*digest)) {
            let copied = match self.read_file(digest).await {
                Ok(file) => self.write(file).await.map(drop),
                Err(problem) => Err(problem),
            };
            // After a failure the other files are still copied. This one may not be needed any more.
            result = result.and(copied);
        }
        result?;
        files.set_copied().map_err(|error| with_causes(&error))
    }

    /// Removes files that no call needs. Never returns.
    async fn remove_unused(&self) {
        let Some(files) = &self.files else { return std::future::pending().await };
        let mut unused: BTreeMap<PackageDigest, Instant> = BTreeMap::new();
        loop {
            sleep(REMOVE_EVERY).await;
            // A replica that has not caught up does not know new calls, whose files must stay.
            if self.consensus.linearize().await.is_err() {
                continue;
            }
            let present = match files.list() {
                Ok(present) => present,
                Err(error) => {
                    tracing::warn!(%error, "the folder of the calls' files cannot be read");
                    continue;
                }
            };
            let state = self.consensus.state();
            let is_unused = |digest: &PackageDigest| !state.state.calls.needs_file(*digest);
            let now = Instant::now();
            unused = present
                .into_iter()
                .filter(is_unused)
                .map(|digest| (digest, unused.get(&digest).copied().unwrap_or(now)))
                .collect();
            for (digest, _) in unused.iter().filter(|(_, since)| now - **since >= KEEP_UNKNOWN) {
                if let Err(error) = files.remove(*digest) {
                    tracing::warn!(%error, "a file of a call could not be removed");
                }
            }
        }
    }
}

fn digest_of(bytes: &[u8]) -> PackageDigest {
    PackageDigest(Sha256::digest(bytes).into())
}
