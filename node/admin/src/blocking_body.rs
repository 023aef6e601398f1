//! A response body that blocking code writes.

use std::io::{self, Write};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::timeout;

/// Writes that are buffered for the client.
const BUFFERED_CHUNKS: usize = 4;
/// A write fails if the client reads nothing for this long.
const STALL_LIMIT: Duration = Duration::from_secs(60);

/// Runs `write` on a thread. If it fails, the connection breaks, so that the client does not take the body for complete.
pub(super) fn written_by(
    write: impl FnOnce(ChunkWriter) -> io::Result<()> + Send + 'static,
) -> muster_net::Body {
    let (chunks, receiver) = mpsc::channel(BUFFERED_CHUNKS);
    let out = ChunkWriter { chunks: chunks.clone(), runtime: Handle::current() };
    tokio::task::spawn_blocking(move || {
        if let Err(error) = write(out) {
            let _client_has_gone = Handle::current().block_on(timeout(STALL_LIMIT, chunks.send(Err(error))));
        }
    });
    muster_net::Body::from_chunks(stream::unfold(receiver, |mut receiver| async {
        let chunk: io::Result<Bytes> = receiver.recv().await?;
        Some((chunk, receiver))
    }))
}

/// Sends what is written to the client. Blocks while the buffer is full.
pub(super) struct ChunkWriter {
    chunks: mpsc::Sender<io::Result<Bytes>>,
    runtime: Handle,
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sending = timeout(STALL_LIMIT, self.chunks.send(Ok(Bytes::copy_from_slice(bytes))));
        match self.runtime.block_on(sending) {
            Ok(Ok(())) => Ok(bytes.len()),
            Ok(Err(_gone)) => {
                Err(io::Error::new(io::ErrorKind::BrokenPipe, "the client closed the connection"))
            }
            Err(_elapsed) => Err(io::Error::new(io::ErrorKind::TimedOut, "the client stopped reading")),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
