//! The endpoints of the stores, and their handlers.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use http::StatusCode;
use muster_consensus::bincode;
use muster_core::ids::{NodeId, PackageDigest};
use muster_net::peers::PeerStream;
use muster_net::rpc::{Codec, Endpoint, Refusal, Router, Streamed};
use muster_net::{Body, MESSAGE_MAX_BYTES};
use muster_pieces::digest_of;
use muster_storage::blobs::Files;
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

use crate::hold::Held;
use crate::{Blob, Blobs, Error, Kind};

/// Reads a package from an offset.
pub(crate) const READ_STREAM: Endpoint<(PackageDigest, u64), Streamed> = streaming("/peer/packages/1/read");
/// Asks a node to fetch a package of this size from the caller. The response is dots while the fetch runs, then its result.
const COPY: Endpoint<(PackageDigest, u64), Streamed> = streaming("/peer/packages/1/copy");
/// Asks a node which of these packages it lacks. The caller counts on the others.
pub(crate) const LACKING: Endpoint<Vec<Blob>, Vec<Blob>> =
    Endpoint::new("/peer/blobs/1/lacking-packages", 64 << 10, bincode(), bincode());
/// Stores a small piece on another node. Unlike a stream, it needs no connection of its own.
pub(crate) const KEEP_PIECE: Endpoint<Bytes, ()> =
    Endpoint::new("/peer/blobs/1/keep-piece", MESSAGE_MAX_BYTES, Codec::RAW, Codec::EMPTY);
/// Stores a body on another node.
pub(crate) const KEEP: Endpoint<Bytes, ()> =
    Endpoint::new("/peer/calls/1/keep", MESSAGE_MAX_BYTES, Codec::RAW, Codec::EMPTY);
/// Reads a body from another node.
pub(crate) const READ_WHOLE: Endpoint<PackageDigest, Bytes> =
    Endpoint::new("/peer/calls/1/read", MESSAGE_MAX_BYTES, DIGEST, Codec::RAW)
        .refusing_malformed_with(StatusCode::SERVICE_UNAVAILABLE);
const DIGEST: Codec<PackageDigest> = Codec {
    encode: |digest| Ok(digest.hex().into()),
    decode: |body| {
        Ok(PackageDigest::from_hex(std::str::from_utf8(&body)?).ok_or("the request has no digest")?)
    },
};

pub(crate) const OPEN_LIMIT: Duration = Duration::from_secs(5);
pub(crate) const MESSAGE_LIMIT: Duration = Duration::from_secs(10);
/// A stream is interrupted if the other node sends nothing for this long.
const STALL: Duration = Duration::from_secs(15);
/// The largest request for a stream, and the longest result of a copy.
const TEXT_MAX_BYTES: usize = 1024;
const CHUNK_BYTES: usize = 128 << 10;
/// How often this node sends a dot while it fetches a copy, so that the other node knows that it is still working.
const DOT_EVERY: Duration = Duration::from_secs(2);
const DONE: &[u8] = b"done\n";

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Request {
    package: String,
    /// For a read, the offset at which to begin. For a copy, the size of the package in bytes.
    number: u64,
}

/// A file that is being sent to another node.
struct Reading {
    files: Files,
    reader: Box<dyn Read + Send>,
    _permit: Option<OwnedSemaphorePermit>,
}

impl Kind {
    /// Asks a node what its uploads hold. The request is `must_decide` of [`Blobs::holds_of`].
    pub(crate) fn holds_endpoint(self) -> Endpoint<bool, Vec<Held>> {
        let path = match self {
            Kind::Packages { .. } => "/peer/blobs/1/held-packages",
            Kind::Bodies => "/peer/blobs/1/held-bodies",
        };
        Endpoint::new(path, TEXT_MAX_BYTES, bincode(), bincode())
    }
}

impl Blobs {
    pub fn register(&self, router: &mut Router) {
        router.add(&self.0.kind.holds_endpoint(), self, async |blobs, _, must_decide| {
            blobs.own_holds(must_decide).await.map_err(Refusal::unavailable)
        });
        if self.0.kind == Kind::Bodies {
            router.add(&KEEP, self, async |blobs, caller, content| {
                blobs.keep(caller, content).await.map_err(Refusal::unavailable)
            });
            router.add(&READ_WHOLE, self, async |blobs, _, digest| {
                let content = blobs.read_own(digest).await.map_err(Refusal::unavailable)?;
                content.ok_or_else(|| Refusal::not_found("the file is not here"))
            });
            return;
        }
        router.add(&LACKING, self, async |blobs, caller, asked| {
            blobs.lacking_for(caller, asked).await.map_err(Refusal::unavailable)
        });
        router.add(&KEEP_PIECE, self, async |blobs, caller, content| {
            blobs.keep_piece(caller, content).await.map_err(Refusal::unavailable)
        });
        router.add_stream(&READ_STREAM, self, async |blobs, _, (digest, offset)| {
            let body = blobs.stream(digest, offset).await.map_err(Refusal::unavailable)?;
            body.ok_or_else(|| Refusal::not_found("the package is not here"))
        });
        router.add_stream(&COPY, self, async |blobs, caller, (digest, bytes)| {
            blobs.begin_copy(caller, Blob { digest, bytes }).map_err(Refusal::unavailable)
        });
    }

    /// Has another node fetch a blob from this one.
    pub(crate) async fn request_copy(&self, node: NodeId, blob: Blob) -> Result<(), Error> {
        let mut opened = COPY.open(&self.0.peers, node, &(blob.digest, blob.bytes), OPEN_LIMIT).await?;
        let mut result = Vec::new();
        while let Some(chunk) = next_chunk(&mut opened).await? {
            add_to_result(&mut result, &chunk);
        }
        if result == DONE {
            Ok(())
        } else {
            Err(Error::Remote(String::from_utf8_lossy(&result).trim().to_owned()))
        }
    }

    async fn keep(&self, caller: NodeId, content: Bytes) -> Result<(), Error> {
        let store = self.clone();
        let write = move |files: &Files| {
            let digest = digest_of(&content);
            files.write(digest, &content).map(|_held| store.0.claims.lock().claim(digest, caller))
        };
        self.files()?.run(write).await?.map_err(Error::Write)
    }

    async fn keep_piece(&self, caller: NodeId, content: Bytes) -> Result<(), Error> {
        let store = self.clone();
        let write = move |files: &Files| {
            let digest = digest_of(&content);
            store.0.claims.lock().begin_copy(files, digest, caller);
            let written = files.write(digest, &content);
            store.0.claims.lock().end_copy(files, digest, caller);
            written.map(drop)
        };
        self.files()?.run(write).await?.map_err(Error::Write)
    }

    /// `None`: this node does not have the blob.
    async fn stream(&self, digest: PackageDigest, offset: u64) -> Result<Option<Body>, Error> {
        let files = self.files()?;
        let permit = Arc::clone(&self.0.readers).try_acquire_owned().ok();
        // The uploads on this node limit their own readers.
        if permit.is_none() && !self.0.claims.lock().is_held(digest) {
            return Err(Error::TooManyReaders);
        }
        let _held_until_it_is_open = files.hold(digest);
        let bytes = files.size(digest);
        // A large file is not hashed here, because the reader would time out. The reader checks the digest itself.
        if offset > bytes || !files.seems_intact(digest, bytes).await {
            return Ok(None);
        }
        let reader = files.run(move |files| files.reader(digest, offset)).await?.map_err(Error::Read)?;
        let reading = Reading { files: files.clone(), reader, _permit: permit };
        Ok(Some(Body::from_chunks(stream::try_unfold(reading, Reading::read_chunk))))
    }

    /// Fetches a blob at the request of another node. The fetch continues if that node stops waiting.
    fn begin_copy(&self, caller: NodeId, blob: Blob) -> Result<Body, Error> {
        if let Kind::Packages { bytes_max, .. } = self.0.kind
            && blob.bytes > bytes_max
        {
            return Err(Error::TooLarge { bytes_max });
        }
        let files = self.files()?.clone();
        let store = self.clone();
        let copying = tokio::spawn(async move {
            store.0.claims.lock().begin_copy(&files, blob.digest, caller);
            let obtained = store.obtain_from(blob, Some(caller)).await;
            store.0.claims.lock().end_copy(&files, blob.digest, caller);
            obtained.map(drop)
        });
        let progress = stream::unfold(Some(copying), |copying| async move {
            let mut copying = copying?;
            let result: Result<Bytes, io::Error> = match timeout(DOT_EVERY, &mut copying).await {
                Err(_elapsed) => return Some((Ok(Bytes::from_static(b".")), Some(copying))),
                Ok(Ok(Ok(()))) => Ok(Bytes::from_static(DONE)),
                Ok(Ok(Err(why))) => Ok(Bytes::from(why.to_string())),
                Ok(Err(panicked)) => Ok(Bytes::from(panicked.to_string())),
            };
            Some((result, None))
        });
        Ok(Body::from_chunks(progress))
    }
}

impl Reading {
    async fn read_chunk(mut self) -> io::Result<Option<(Bytes, Reading)>> {
        let files = self.files.clone();
        let read = move |_: &Files| -> io::Result<Option<(Bytes, Reading)>> {
            let mut chunk = vec![0; CHUNK_BYTES];
            let count = self.reader.read(&mut chunk)?;
            chunk.truncate(count);
            Ok((count > 0).then_some((Bytes::from(chunk), self)))
        };
        files.run(read).await?
    }
}

/// The next chunk of another node's response. `None` at its end.
pub(crate) async fn next_chunk(response: &mut PeerStream) -> Result<Option<Bytes>, Error> {
    Ok(timeout(STALL, response.chunk()).await.map_err(|_elapsed| Error::Stalled)??)
}

/// Collects the result of a copy, without the dots that precede it.
fn add_to_result(result: &mut Vec<u8>, chunk: &[u8]) {
    let dots = if result.is_empty() { chunk.iter().take_while(|byte| **byte == b'.').count() } else { 0 };
    result.extend_from_slice(&chunk[dots..]);
    result.truncate(TEXT_MAX_BYTES);
}

const fn streaming(path: &'static str) -> Endpoint<(PackageDigest, u64), Streamed> {
    let codec =
        Codec { encode: |&(package, number)| Ok(encode(package, number)), decode: |body| Ok(decode(&body)?) };
    Endpoint::streaming(path, TEXT_MAX_BYTES, codec).refusing_malformed_with(StatusCode::SERVICE_UNAVAILABLE)
}

fn encode(package: PackageDigest, number: u64) -> Bytes {
    let request = Request { package: package.to_string(), number };
    serde_json::to_vec(&request).expect("the request is plain data").into()
}

fn decode(body: &[u8]) -> Result<(PackageDigest, u64), String> {
    let request: Request =
        serde_json::from_slice(body).map_err(|error| format!("the request is malformed: {error}"))?;
    Ok((request.package.parse().map_err(|error| format!("{error}"))?, request.number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_dots_before_a_result_are_dropped() {
        for (chunks, want) in [
            ("done\n", "done\n"),
            (".|..|.done\n", "done\n"),
            (".|10.0.0|.1 has 1.5 MiB.", "10.0.0.1 has 1.5 MiB."),
        ] {
            let mut result = Vec::new();
            chunks.split('|').for_each(|chunk| add_to_result(&mut result, chunk.as_bytes()));
            assert_eq!(String::from_utf8(result).unwrap(), want);
        }
    }

    #[test]
    fn malformed_requests_are_refused() {
        let package = PackageDigest([7; 32]);
        assert_eq!(decode(&encode(package, 9)), Ok((package, 9)));
        for bad in ["", "{}", r#"{"package":"x","number":1}"#] {
            decode(bad.as_bytes()).unwrap_err();
        }
    }
}
