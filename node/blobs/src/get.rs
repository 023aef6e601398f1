//! Gets blobs from other nodes. A stream begins at an offset, so an interrupted fetch continues where it stopped, if necessary
//! from another node.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use muster_core::ids::{NodeId, PackageDigest};
use muster_core::with_causes;
use muster_net::CallError;
use muster_pieces::digest_of;
use muster_storage::blobs::{FileGuard, PartialFile, ReceiveError};
use tokio::time::sleep;

use crate::rpc::{MESSAGE_LIMIT, OPEN_LIMIT, READ_STREAM, READ_WHOLE, next_chunk};
use crate::{ASKED_AT_ONCE, Blob, Blobs, Error, Kind};

/// How many times all nodes are asked for a stream.
const ROUNDS: u32 = 3;
const ROUND_PAUSE: Duration = Duration::from_millis(200);
/// The largest blob that is read into memory because the disk has no room for it.
const UNSTORED_BYTES_MAX: u64 = 64 << 20;

impl Blobs {
    /// Reads this node's copy to check it, and fetches the blob unless that copy is intact. Notes if the blob is lost.
    pub async fn obtain(&self, blob: Blob) -> Result<FileGuard, Error> {
        let files = self.files()?;
        let obtained = self.obtain_from(blob, None).await;
        // The blob is not lost if an upload has brought it during the fetch.
        if matches!(obtained, Err(Error::Lost(_))) && !files.has(blob.digest) {
            files.note_lost(blob.digest);
        }
        obtained
    }

    /// Like [`obtain`](Self::obtain), and returns the content. A node with a full disk gets it without storing it.
    pub async fn read(&self, blob: Blob) -> Result<Vec<u8>, Error> {
        match self.obtain(blob).await {
            Ok(_held) => Ok(self.read_own(blob.digest).await?.ok_or(Error::Lost(blob.digest))?.into()),
            Err(full @ Error::DiskFull(_)) if blob.bytes <= UNSTORED_BYTES_MAX => {
                for node in self.other_nodes(blob.digest) {
                    if let Some(content) = self.read_unstored(node, blob).await {
                        return Ok(content);
                    }
                }
                Err(full)
            }
            Err(error) => Err(error),
        }
    }

    async fn read_unstored(&self, node: NodeId, blob: Blob) -> Option<Vec<u8>> {
        let mut opened = READ_STREAM.open(&self.0.peers, node, &(blob.digest, 0), OPEN_LIMIT).await.ok()?;
        let mut content = Vec::new();
        while (content.len() as u64) < blob.bytes {
            content.extend_from_slice(&next_chunk(&mut opened).await.ok()??);
        }
        (digest_of(&content) == blob.digest).then_some(content)
    }

    /// Without a `source`, any node may send the blob.
    pub(crate) async fn obtain_from(&self, blob: Blob, source: Option<NodeId>) -> Result<FileGuard, Error> {
        let files = self.files()?;
        let digest = blob.digest;
        let lock = self.lock_of(digest);
        let _alone = lock.lock().await;
        // The file is held before it is checked, so that it cannot be removed in between.
        let held = files.hold(digest);
        if files.has_intact(digest).await {
            return Ok(held);
        }
        files.room_for(blob.bytes)?;
        let mut nodes = source.map_or_else(|| self.other_nodes(digest), |node| vec![node]);
        if self.0.kind == Kind::Bodies {
            // There may be thousands of bodies, and each would wait for the nodes that are down.
            nodes.retain(|node| self.is_up(*node));
            let content = self.read_from(digest, nodes).await?;
            return files.run(move |files| files.write(digest, &content)).await?.map_err(Error::Write);
        }
        // An upload waits for a fetch from its own node, so that does not queue behind others.
        let _permit = if source.is_none() { self.0.fetches.acquire().await.ok() } else { None };
        self.fetch(blob, nodes).await
    }

    /// `None`: this node does not have the blob, or its copy is damaged.
    pub async fn read_own(&self, digest: PackageDigest) -> Result<Option<Bytes>, Error> {
        let read = self.files()?.run(move |files| files.read(digest)).await?;
        Ok(read.map_err(Error::Read)?.map(Bytes::from))
    }

    /// Reads a blob from the first of these nodes that has it, and does not store it. For [`Kind::Bodies`].
    pub async fn read_from(&self, digest: PackageDigest, nodes: Vec<NodeId>) -> Result<Bytes, Error> {
        let mut failure = Error::Lost(digest);
        for node in nodes {
            let Ok(peer) = self.peer(node) else { continue };
            let why = match READ_WHOLE.call(&peer, &digest, MESSAGE_LIMIT).await {
                Ok(content) if digest_of(&content) == digest => return Ok(content),
                Ok(_) | Err(CallError::Refused(404)) => continue,
                Err(error) => with_causes(&error),
            };
            if self.is_up(node) {
                failure = Error::NotFetched { digest, last_problem: format!("node {node}: {why}") };
            }
        }
        Err(failure)
    }

    /// Whether a node that can be reached has the blob. Large files are not read to check them. For [`Kind::Packages`].
    pub async fn is_anywhere(&self, blob: Blob) -> bool {
        if let Ok(files) = self.files()
            && files.seems_intact(blob.digest, blob.bytes).await
        {
            return true;
        }
        // A read at the end of the file succeeds, with an empty body, on each node that has the file.
        let has_it = |node: NodeId| async move {
            READ_STREAM.open(&self.0.peers, node, &(blob.digest, blob.bytes), OPEN_LIMIT).await.is_ok()
        };
        let nodes = stream::iter(self.other_nodes(blob.digest));
        let mut responses = nodes.map(has_it).buffer_unordered(ASKED_AT_ONCE);
        while let Some(is_there) = responses.next().await {
            if is_there {
                return true;
            }
        }
        false
    }

    /// Streams a blob from the first of these nodes that has it.
    async fn fetch(&self, blob: Blob, mut nodes: Vec<NodeId>) -> Result<FileGuard, Error> {
        let files = self.files()?;
        let digest = blob.digest;
        let mut partial = files.begin(digest).map_err(Error::Write)?;
        let mut problem = "no other node has it".to_owned();
        for round in 0..ROUNDS {
            if round > 0 {
                sleep(ROUND_PAUSE).await;
            }
            // Only the nodes that may still have an intact copy are asked again.
            for node in std::mem::take(&mut nodes) {
                let is_resumed = partial.bytes() > 0;
                match self.fetch_from(node, blob, &mut partial).await {
                    Ok(true) => {}
                    Ok(false) => continue,
                    Err(error @ Error::Write(_)) => return Err(error),
                    Err(error) => {
                        problem = format!("node {node}: {}", with_causes(&error));
                        tracing::debug!(%digest, problem, "a file could not be fetched from a node");
                        if partial.bytes() > 0 || self.is_up(node) {
                            nodes.push(node);
                        }
                        continue;
                    }
                }
                match files.run(move |_| partial.finish()).await? {
                    Ok(held) => return Ok(held),
                    Err(ReceiveError::Io(error)) => return Err(Error::Write(error)),
                    Err(unfit) => {
                        // The damage may be in the part from another node. So this node is asked again, for the whole file.
                        if is_resumed {
                            nodes.insert(0, node);
                        }
                        problem = format!("node {node}: {}", with_causes(&unfit));
                        tracing::warn!(%digest, problem, "a fetched file was damaged");
                        partial = files.begin(digest).map_err(Error::Write)?;
                    }
                }
            }
            if nodes.is_empty() {
                return Err(Error::Lost(digest));
            }
        }
        Err(Error::NotFetched { digest, last_problem: problem })
    }

    /// Appends the rest of a blob from `node` to `partial`. Returns `false` if that node lacks the file, or its end.
    async fn fetch_from(&self, node: NodeId, blob: Blob, partial: &mut PartialFile) -> Result<bool, Error> {
        let request = (blob.digest, partial.bytes());
        let mut opened = match READ_STREAM.open(&self.0.peers, node, &request, OPEN_LIMIT).await {
            Err(CallError::Refused(404)) => return Ok(false),
            opened => opened?,
        };
        while partial.bytes() < blob.bytes {
            let Some(chunk) = next_chunk(&mut opened).await? else { return Ok(false) };
            let wanted = usize::try_from(blob.bytes - partial.bytes()).unwrap_or(usize::MAX);
            // This blocks only briefly, because it writes to the page cache. The sync at the end runs on another thread.
            partial.write(&chunk[..chunk.len().min(wanted)]).map_err(Error::Write)?;
        }
        Ok(true)
    }
}
