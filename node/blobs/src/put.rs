//! Copies blobs to all voters, and returns once a majority has them. The others get them by repair.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use muster_core::ids::{NodeId, PackageDigest};
use muster_core::with_causes;
use muster_net::CallError;
use muster_pieces::digest_of;
use muster_storage::blobs::Files;
use tokio::time::{sleep, timeout};

use crate::rpc::{KEEP, KEEP_PIECE, LACKING, MESSAGE_LIMIT};
use crate::{Blob, Blobs, Error, Hold};

/// How many blobs a voter checks for one request. After a restart it has to read them.
const CHECKED_AT_ONCE: usize = 32;
/// How many blobs each voter pulls at the same time.
const COPIES_AT_ONCE: usize = 2;
/// The largest blob that [`Hold::store_quickly`] pushes, and how many it pushes to each voter at the same time.
const PUSHED_MAX_BYTES: u64 = 1 << 20;
const PUSHES_AT_ONCE: usize = 4;
/// How long it continues with the voters that a majority does not need. To cancel a push would close its connection.
const SPARE_PUSHES_LAST: Duration = Duration::from_secs(1);
const ATTEMPTS: u32 = 4;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(200);
/// What a spare copy counts as at least, because it also holds a connection.
const SPARE_COPY_MIN_BYTES: usize = 256 << 10;

/// The copies that are under way.
type Copies = FuturesUnordered<BoxFuture<'static, (NodeId, Result<(), Error>)>>;

impl Hold {
    /// Returns once a majority of the voters each have intact copies of all its blobs. For [`Kind::Packages`](crate::Kind).
    pub async fn store(&self) -> Result<(), Error> {
        let blobs: Arc<[Blob]> = self.list().into();
        let bring = move |store: Blobs, node: NodeId| store.bring(node, Arc::clone(&blobs), false).boxed();
        let _not_needed = self.blobs.on_majority(bring).await?;
        self.set_stored();
        Ok(())
    }

    /// Like [`store`](Self::store), for a few new blobs that a request waits for. It pushes the small ones, because each stream
    /// costs two TLS handshakes.
    pub async fn store_quickly(&self) -> Result<(), Error> {
        let blobs: Arc<[Blob]> = self.list().into();
        let bring = move |store: Blobs, node: NodeId| store.bring(node, Arc::clone(&blobs), true).boxed();
        let spare = self.blobs.on_majority(bring).await?;
        self.set_stored();
        let size = u32::try_from(PUSHED_MAX_BYTES).unwrap_or(u32::MAX);
        if !spare.is_empty()
            && let Ok(memory) = Arc::clone(&self.blobs.0.spare_copies).try_acquire_many_owned(size)
        {
            tokio::spawn(async move {
                let _left_to_repair = timeout(SPARE_PUSHES_LAST, spare.count()).await;
                drop(memory);
            });
        }
        Ok(())
    }
}

impl Blobs {
    /// Stores a blob on this node and on a majority of the voters, in one round trip. For [`Kind::Bodies`](crate::Kind).
    pub async fn put(&self, content: Bytes) -> Result<(PackageDigest, Hold), Error> {
        let bytes = content.len();
        let hold = self.hold();
        let own = content.clone();
        let writing = self.files()?.run(move |files: &Files| {
            let digest = digest_of(&own);
            hold.add([Blob { digest, bytes: bytes as u64 }]);
            files.write(digest, &own).map(move |_guard| (digest, hold))
        });
        let push = move |store: Blobs, node: NodeId| store.push(node, content.clone()).boxed();
        let (written, spare) = tokio::join!(writing, self.on_majority(push));
        let spare = spare?;
        let (digest, hold) = written?.map_err(Error::Write)?;
        hold.set_stored();
        // All voters get a copy, so that any of them can recover the cluster.
        let size = u32::try_from(bytes.max(SPARE_COPY_MIN_BYTES)).unwrap_or(u32::MAX);
        if !spare.is_empty()
            && let Ok(memory) = Arc::clone(&self.0.spare_copies).try_acquire_many_owned(size)
        {
            tokio::spawn(async move {
                spare.count().await;
                drop(memory);
            });
        }
        Ok((digest, hold))
    }

    /// Runs `copy` for each voter, also for those that get their vote meanwhile. Fails as soon as no majority can succeed.
    async fn on_majority(
        &self,
        copy: impl Fn(Blobs, NodeId) -> BoxFuture<'static, Result<(), Error>> + Send,
    ) -> Result<Copies, Error> {
        let mut copies = Copies::new();
        let mut asked = BTreeSet::new();
        let mut stored = BTreeSet::new();
        let mut failed: BTreeSet<NodeId> = BTreeSet::new();
        let mut failure = Error::NotCopied { last_problem: "this node knows no voters".to_owned() };
        loop {
            let quorums = self.quorums();
            if quorums.are_met_by(&stored) {
                return Ok(copies);
            }
            let voters = quorums.voters();
            if !quorums.are_met_by(&(&voters - &failed)) {
                return Err(failure);
            }
            for node in voters {
                if asked.insert(node) {
                    copies.push(copy(self.clone(), node).map(move |result| (node, result)).boxed());
                }
            }
            let Some((node, result)) = copies.next().await else { return Err(failure) };
            match result {
                Ok(()) => {
                    stored.insert(node);
                }
                Err(Error::Lost(digest)) => return Err(Error::Lost(digest)),
                Err(error) => {
                    failed.insert(node);
                    failure =
                        Error::NotCopied { last_problem: format!("node {node}: {}", with_causes(&error)) };
                }
            }
        }
    }

    /// [`put`](Self::put) itself writes the copy of this node.
    async fn push(self, node: NodeId, content: Bytes) -> Result<(), Error> {
        if node != self.0.node {
            let peer = self.peer(node)?;
            KEEP.call(&peer, &content, MESSAGE_LIMIT).await?;
        }
        Ok(())
    }

    /// Has a node fetch those of the blobs that it lacks.
    async fn bring(self, node: NodeId, blobs: Arc<[Blob]>, may_push: bool) -> Result<(), Error> {
        let store = &self;
        for batch in blobs.chunks(CHECKED_AT_ONCE) {
            let mut lacking = with_retries(move || store.lacking_on(node, batch.to_vec())).await?;
            if may_push && node != self.0.node {
                let small: Vec<Blob> =
                    lacking.extract_if(.., |blob| blob.bytes <= PUSHED_MAX_BYTES).collect();
                let push = move |blob: Blob| with_retries(move || store.push_piece(node, blob));
                stream::iter(small).map(Ok).try_for_each_concurrent(PUSHES_AT_ONCE, push).await?;
            }
            let copy = move |blob: Blob| with_retries(move || store.copy_to(node, blob));
            stream::iter(lacking).map(Ok).try_for_each_concurrent(COPIES_AT_ONCE, copy).await?;
        }
        Ok(())
    }

    async fn lacking_on(&self, node: NodeId, blobs: Vec<Blob>) -> Result<Vec<Blob>, Error> {
        if node == self.0.node {
            return self.lacking(blobs).await;
        }
        let peer = self.peer(node)?;
        Ok(LACKING.call(&peer, &blobs, MESSAGE_LIMIT).await?)
    }

    async fn push_piece(&self, node: NodeId, blob: Blob) -> Result<(), Error> {
        if let Some(content) = self.read_own(blob.digest).await? {
            let peer = self.peer(node)?;
            let response = KEEP_PIECE.call(&peer, &content, MESSAGE_LIMIT).await;
            match response {
                // The node says why when it is asked to fetch the blob.
                Err(CallError::Refused(_)) => {}
                response => return Ok(response?),
            }
        }
        self.copy_to(node, blob).await
    }

    /// Another node fetches only from this one, which may have to fetch the blob first.
    async fn copy_to(&self, node: NodeId, blob: Blob) -> Result<(), Error> {
        if !self.files()?.is_verified(blob.digest) {
            self.obtain(blob).await?;
        }
        if node == self.0.node { Ok(()) } else { self.request_copy(node, blob).await }
    }
}

async fn with_retries<T, F>(attempt: impl Fn() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    for number in 1..ATTEMPTS {
        if let Ok(value) = attempt().await {
            return Ok(value);
        }
        sleep(ATTEMPT_PAUSE * number).await;
    }
    attempt().await
}
