//! Fails writes to clients that do not read their responses.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::rt::{Read, ReadBufCursor, Write};
use tokio::time::{Instant, Sleep, sleep};

/// What a client must read within the time limit. With a limit of one minute that is 17 kilobits per second, which the
/// slowest links in use can do.
const PROGRESS_MIN_BYTES: usize = 128 * 1024;

/// A connection whose writes fail once they have waited for `limit` in all while the client read next to nothing. Only
/// time in which a write waits counts: a function may be slow to answer.
pub(super) struct WriteTimeout<T> {
    io: T,
    /// `None` once it is lifted.
    limit: Option<Duration>,
    /// While a write waits: since when, and the timer that ends it.
    stalled: Option<(Instant, Pin<Box<Sleep>>)>,
    /// How long writes have waited, and how much was written, since [`PROGRESS_MIN_BYTES`] were last complete.
    waited: Duration,
    written: usize,
    has_written: bool,
}

impl<T> WriteTimeout<T> {
    pub(super) fn new(io: T, limit: Duration) -> Self {
        WriteTimeout {
            io,
            limit: Some(limit),
            stalled: None,
            waited: Duration::ZERO,
            written: 0,
            has_written: false,
        }
    }

    /// Lets writes wait for any time. Returns false if they may already.
    pub(super) fn lift(&mut self) -> bool {
        self.stalled = None;
        self.limit.take().is_some()
    }

    pub(super) fn get_mut(&mut self) -> &mut T {
        &mut self.io
    }

    pub(super) fn get_ref(&self) -> &T {
        &self.io
    }

    /// Whether a write waits for the client to read.
    pub(super) fn is_stalled(&self) -> bool {
        self.stalled.is_some()
    }

    pub(super) fn has_written(&self) -> bool {
        self.has_written
    }

    fn limited<R>(&mut self, context: &mut Context<'_>, wrote: Poll<io::Result<R>>) -> Poll<io::Result<R>> {
        if wrote.is_ready() {
            if let Some((since, _)) = self.stalled.take() {
                self.waited += since.elapsed();
            }
            return wrote;
        }
        let Some(limit) = self.limit else { return wrote };
        let left = limit.saturating_sub(self.waited);
        let (_, stalled) = self.stalled.get_or_insert_with(|| (Instant::now(), Box::pin(sleep(left))));
        stalled.as_mut().poll(context).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }

    fn progress(
        &mut self,
        context: &mut Context<'_>,
        wrote: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        let limited = self.limited(context, wrote);
        if let Poll::Ready(Ok(bytes)) = limited {
            self.has_written = true;
            self.written += bytes;
            if self.written >= PROGRESS_MIN_BYTES {
                self.written = 0;
                self.waited = Duration::ZERO;
            }
        }
        limited
    }
}

impl<T: Read + Unpin> Read for WriteTimeout<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(context, into)
    }
}

impl<T: Write + Unpin> Write for WriteTimeout<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let wrote = Pin::new(&mut self.io).poll_write(context, bytes);
        self.progress(context, wrote)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let wrote = Pin::new(&mut self.io).poll_flush(context);
        self.limited(context, wrote)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let wrote = Pin::new(&mut self.io).poll_shutdown(context);
        self.limited(context, wrote)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let wrote = Pin::new(&mut self.io).poll_write_vectored(context, buffers);
        self.progress(context, wrote)
    }
}

#[cfg(test)]
mod tests {
    use hyper_util::rt::TokioIo;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// Reads `bytes` at a time, a little more than every half limit. Returns how much was read until the writer failed.
    async fn read_by(bytes: usize, times: usize) -> usize {
        let limit = Duration::from_secs(60);
        let (ours, mut theirs) = tokio::io::duplex(bytes);
        let reading = tokio::spawn(async move {
            let mut read = 0;
            let mut into = vec![0; bytes];
            while read < bytes * times {
                sleep(limit / 2 + Duration::from_secs(1)).await;
                match theirs.read(&mut into).await.unwrap() {
                    0 => break,
                    more => read += more,
                }
            }
            (theirs, read)
        });
        let mut writing = TokioIo::new(WriteTimeout::new(TokioIo::new(ours), limit));
        let error = writing.write_all(&vec![0; bytes * (times + 2)]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        drop(writing);
        reading.await.unwrap().1
    }

    #[tokio::test(start_paused = true)]
    async fn writes_to_a_slow_client_succeed_and_to_one_that_hardly_reads_fail() {
        let slow = PROGRESS_MIN_BYTES;
        assert_eq!(read_by(slow, 20).await, 20 * slow);
        assert!(read_by(100, 20).await <= 300);
    }
}
