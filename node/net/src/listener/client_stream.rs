//! A client's connection. hyper reads and writes it, and after an upgrade the handler does.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::rt::TokioIo;
use muster_tls::TlsStream;
use tokio::net::TcpStream;
use tokio_util::either::Either;
use tokio_util::sync::WaitForCancellationFutureOwned;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::client_watch::ClientWatch;
use super::connection_table::TableEntry;
use super::graceful_close::{CloseState, GracefulClose};
use super::write_timeout::WriteTimeout;

pub(super) type Stream = Either<TcpStream, Box<TlsStream<TcpStream>>>;
type GuardedStream = GracefulClose<WriteTimeout<TokioIo<Stream>>>;

/// Keeps the connection in the listener's table until the socket is closed.
pub(super) struct ClientStream {
    io: GuardedStream,
    /// Fail reads and writes when an upgraded connection is aborted. Before the upgrade its task does that.
    read_abort: Abort,
    write_abort: Abort,
    /// Over HTTP/1.1 only: HTTP/2 has pings, and streams that can be cancelled.
    watch: Option<ClientWatch>,
    /// What is left of the trailers that are being written in place of the end of a chunked body.
    trailers: Option<Trailers>,
    // Fields are dropped in this order: the socket first.
    entry: TableEntry,
    _tracked: TaskTrackerToken,
}

type Abort = Option<Pin<Box<WaitForCancellationFutureOwned>>>;

struct Trailers {
    lines: Vec<u8>,
    written: usize,
}

/// The last line of a chunked body without trailers.
const LAST_LINE: &[u8] = b"\r\n";

impl ClientStream {
    pub(super) fn new(
        stream: Stream,
        unread_timeout: Duration,
        close_state: CloseState,
        watch: Option<ClientWatch>,
        entry: TableEntry,
        tracked: TaskTrackerToken,
    ) -> Self {
        let io = GracefulClose::new(WriteTimeout::new(TokioIo::new(stream), unread_timeout), close_state);
        let (read_abort, write_abort) = (None, None);
        ClientStream { io, read_abort, write_abort, watch, trailers: None, entry, _tracked: tracked }
    }

    fn check_write(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        check(&self.entry, &mut self.write_abort, context)
    }

    fn wrote(&mut self, written: &Poll<io::Result<usize>>) {
        if let (Some(watch), Poll::Ready(Ok(_))) = (&mut self.watch, written) {
            watch.has_written = true;
        }
    }

    /// Whether the response that is being written ends with trailers.
    fn has_trailers(&self) -> bool {
        self.trailers.is_some()
            || self.watch.as_ref().is_some_and(|watch| watch.client().exchange.has_trailers())
    }

    /// Writes the end of a chunked body, with trailers before its last line. `bytes` is all that is left of the
    /// response.
    fn poll_write_end(&mut self, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if bytes.len() > LAST_LINE.len() {
            return Pin::new(&mut self.io).poll_write(context, &bytes[..bytes.len() - LAST_LINE.len()]);
        }
        if self.trailers.is_none() {
            let lines = self.watch.as_ref().and_then(|watch| watch.client().exchange.take_trailers());
            self.trailers = lines.map(|lines| Trailers { lines, written: 0 });
        }
        while let Some(Trailers { lines, written }) = &mut self.trailers {
            match ready!(Pin::new(&mut self.io).poll_write(context, &lines[*written..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                more => *written += more,
            }
            if *written == lines.len() {
                self.trailers = None;
            }
        }
        Poll::Ready(Ok(bytes.len()))
    }
}

/// Fails if an upgraded connection was aborted. Otherwise the task is woken when it is.
fn check(entry: &TableEntry, abort: &mut Abort, context: &mut Context<'_>) -> io::Result<()> {
    if !entry.0.is_upgraded() {
        return Ok(());
    }
    let aborted = abort.get_or_insert_with(|| Box::pin(entry.0.abort.clone().cancelled_owned()));
    match aborted.as_mut().poll(context) {
        Poll::Ready(()) => Err(io::ErrorKind::ConnectionAborted.into()),
        Poll::Pending => Ok(()),
    }
}

fn socket(stream: &GuardedStream) -> &TcpStream {
    match stream.get_ref().get_ref().inner() {
        Stream::Left(stream) => stream,
        Stream::Right(stream) => stream.get_ref().0,
    }
}

impl Drop for ClientStream {
    fn drop(&mut self) {
        let stream = self.io.get_ref();
        let hides_cut_off = self.watch.as_ref().is_some_and(|watch| watch.client().exchange.hides_cut_off());
        if hides_cut_off || stream.is_stalled() || self.entry.0.was_evicted() && stream.has_written() {
            // Without a reset, the kernel would keep the unread data long after the socket is closed, and an HTTP/1.0
            // client would take a response that was cut off for a complete one.
            if let Err(error) = socket(&self.io).set_zero_linger() {
                tracing::debug!(%error, "connection closed without a reset");
            }
        }
    }
}

impl Read for ClientStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        check(&this.entry, &mut this.read_abort, context)?;
        ready!(Pin::new(&mut this.io).poll_read(context, into))?;
        if this.watch.is_some() {
            this.entry.0.received();
        }
        Poll::Ready(Ok(()))
    }
}

impl Write for ClientStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check_write(context)?;
        let written = match self.has_trailers() {
            true => self.poll_write_end(context, bytes),
            false => Pin::new(&mut self.io).poll_write(context, bytes),
        };
        self.wrote(&written);
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_write(context)?;
        let this = &mut *self;
        ready!(Pin::new(&mut this.io).poll_flush(context))?;
        if let Some(watch) = &mut this.watch {
            watch.poll(context, &mut this.io, socket)?;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_write(context)?;
        Pin::new(&mut self.io).poll_shutdown(context)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_write(context)?;
        let written = if self.has_trailers() {
            let mut filled = buffers.iter().filter(|buffer| !buffer.is_empty());
            match (filled.next(), filled.next()) {
                (Some(only), None) => self.poll_write_end(context, only),
                (Some(first), Some(_)) => Pin::new(&mut self.io).poll_write(context, first),
                (None, _) => Poll::Ready(Ok(0)),
            }
        } else {
            Pin::new(&mut self.io).poll_write_vectored(context, buffers)
        };
        self.wrote(&written);
        written
    }
}
