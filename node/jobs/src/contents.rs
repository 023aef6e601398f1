//! Keeps requests and answers: small ones in the replicated state, others as files in a store of blobs.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use muster_blobs::{Blobs, Hold, Kind, Needed, Needs};
use muster_consensus::Consensus;
use muster_core::ClusterState;
use muster_core::calls::Content;
use muster_core::ids::{NodeId, PackageDigest};
use muster_net::PeerClient;
use muster_storage::blobs::Files;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::ContentError;
use super::bundles::{self, Bundles};

const RECOUNT_AFTER: Duration = Duration::from_secs(1);

/// Clones share the same state.
#[derive(Clone, Debug)]
pub struct Contents {
    consensus: Consensus,
    pub blobs: Blobs,
    bundles: Bundles<StoredFile>,
    /// The files that are being read.
    reads: Arc<Mutex<BTreeMap<PackageDigest, Weak<FileRead>>>>,
    /// The bytes that compression saves in the state, and when they were counted.
    saved: Arc<Mutex<Option<(u64, Instant)>>>,
}

/// A file that a majority of the voters has.
type StoredFile = Result<(PackageDigest, Arc<Hold>), ContentError>;

type FileRead = OnceCell<Result<Bytes, ContentError>>;

impl Contents {
    pub fn new(consensus: Consensus, peers: PeerClient, files: Option<Files>) -> Self {
        let blobs = Blobs::new(Kind::Bodies, files, consensus.clone(), peers);
        Contents {
            consensus,
            blobs,
            bundles: Bundles::default(),
            reads: Arc::default(),
            saved: Arc::default(),
        }
    }

    pub fn files(&self) -> Result<&Files, ContentError> {
        Ok(self.blobs.files()?)
    }

    /// Stores bytes until a call that needs them is committed. The hold must live until that call was proposed.
    pub async fn keep(&self, bytes: Bytes) -> Result<(Content, Option<Arc<Hold>>), ContentError> {
        if self.consensus.with_state(|state| state.calls.has_inline_room(bytes.len(), || self.saved(state))) {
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

    fn saved(&self, state: &ClusterState) -> u64 {
        let mut saved = self.saved.lock();
        saved.take_if(|(_, at)| at.elapsed() >= RECOUNT_AFTER);
        saved.get_or_insert_with(|| (state.calls.inline_bytes_saved(), Instant::now())).0
    }

    async fn store(&self, file: Bytes) -> StoredFile {
        let (digest, hold) = self.blobs.put(file).await?;
        Ok((digest, Arc::new(hold)))
    }

    /// The bytes of a content, if necessary from another node.
    pub async fn read(&self, content: &Content) -> Result<Bytes, ContentError> {
        let (digest, offset, length) = match content {
            // A restore leaves this in place of a file that the backup lacks.
            Content::Inline(bytes) if bytes.is_empty() => return Err(ContentError::LostInRestore),
            Content::Inline(bytes) => return Ok(Bytes::copy_from_slice(bytes)),
            Content::File { digest, offset, bytes } => (*digest, *offset, *bytes),
        };
        let read = self.join_read(digest);
        let file = read.get_or_init(|| Box::pin(self.read_file(digest))).await.clone()?;
        let part = usize::try_from(offset).ok().zip(usize::try_from(offset + length).ok());
        let part = part.filter(|(from, to)| from <= to && *to <= file.len());
        // A copy, if many contents share the file: otherwise each would keep all of it in memory.
        let whole = |part: Range<usize>| part.len() + bundles::CONTENT_MAX > file.len();
        let part = part.map(|(from, to)| {
            if whole(from..to) { file.slice(from..to) } else { Bytes::copy_from_slice(&file[from..to]) }
        });
        part.ok_or(ContentError::NotInFile)
    }

    /// Jobs that are claimed together often have their requests in one file, which is then read and verified once.
    fn join_read(&self, digest: PackageDigest) -> Arc<FileRead> {
        let mut reads = self.reads.lock();
        reads.retain(|_, read| read.strong_count() > 0);
        let read = reads.get(&digest).and_then(Weak::upgrade).unwrap_or_default();
        reads.insert(digest, Arc::downgrade(&read));
        read
    }

    /// A whole file, if necessary from another node.
    async fn read_file(&self, digest: PackageDigest) -> Result<Bytes, ContentError> {
        self.files()?;
        if let Ok(Some(bytes)) = self.read_own(digest).await {
            return Ok(bytes);
        }
        self.read_from(digest, self.blobs.other_nodes(digest)).await
    }

    /// The other nodes that are down, or those that are not.
    pub fn other_nodes(&self, down: bool) -> Vec<NodeId> {
        let mut nodes = self.blobs.other_nodes(PackageDigest([0; 32]));
        nodes.retain(|node| self.blobs.is_up(*node) != down);
        nodes
    }

    /// A whole file from the first of these nodes that has it.
    pub async fn read_from(&self, digest: PackageDigest, nodes: Vec<NodeId>) -> Result<Bytes, ContentError> {
        Ok(self.blobs.read_from(digest, nodes).await?)
    }

    /// `None`: this node does not have the file, or its copy is damaged.
    pub async fn read_own(&self, digest: PackageDigest) -> Result<Option<Bytes>, ContentError> {
        Ok(self.blobs.read_own(digest).await?)
    }
}

impl Needs for Contents {
    async fn needed(&self) -> Needed {
        let state = self.consensus.cluster_state();
        Needed { blobs: state.calls.files().map(|file| (file, 0)).collect(), ..Needed::default() }
    }
}
