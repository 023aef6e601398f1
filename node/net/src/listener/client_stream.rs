//! A client's connection. hyper reads and writes it, and after an upgrade the handler does.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::rt::TokioIo;
use muster_tls::TlsStream;
use socket2::SockRef;
use tokio::net::TcpStream;
use tokio_util::either::Either;
use tokio_util::sync::WaitForCancellationFutureOwned;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::client_watch::ClientWatch;
use super::connection_table::TableEntry;
use super::exchange::Stage;
use super::graceful_close::{CloseState, GracefulClose};
use super::write_timeout::WriteTimeout;
use crate::workers::Home;

pub(super) type Stream = Either<TcpStream, Box<TlsStream<TcpStream>>>;
type GuardedStream = GracefulClose<WriteTimeout<TokioIo<Stream>>>;

/// Keeps the connection in the listener's table until the socket is closed.
pub(super) struct ClientStream {
    io: GuardedStream,
    home: Home,
    /// Fail reads and writes when an upgraded connection is aborted. Before the upgrade its task does that.
    read_abort: Abort,
    write_abort: Abort,
    /// Over HTTP/1.1 only: HTTP/2 has pings, and streams that can be cancelled.
    watch: Option<ClientWatch>,
    /// What is left of the trailers that are being written in place of the end of a chunked body.
    trailers: Option<Trailers>,
    /// What is left of the early hints that are being written.
    hints: Vec<u8>,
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
        let read_abort = None;
        let write_abort = None;
        ClientStream {
            io,
            read_abort,
            write_abort,
            watch,
            trailers: None,
            hints: Vec::new(),
            home: Home::current(),
            entry,
            _tracked: tracked,
        }
    }

    /// Registers the socket with the runtime that the connection has moved to. If that fails, it is only slower.
    fn follow_task(&mut self) {
        let socket = match self.io.get_mut().get_mut().inner_mut() {
            Stream::Left(stream) => stream,
            Stream::Right(stream) => stream.get_mut().0,
        };
        if self.home.hand_over(socket).is_ok() {
            self.home = Home::current();
        }
    }

    /// Only complete responses wait for their turn: if a body fails, hyper discards what it has not written.
    fn holds_write(&self) -> bool {
        !self.entry.0.has_request() && self.watch.as_ref().is_some_and(|watch| watch.client().holds_write())
    }

    fn is_plain_tcp(&self) -> bool {
        self.entry.0.is_plain_tcp.load(Relaxed)
    }

    fn check_write(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if self.is_plain_tcp() && self.io.get_mut().lift() {
            let socket = SockRef::from(socket(&self.io));
            socket.set_tcp_user_timeout(None)?;
            // Until it is shut down, any close is a reset, also that of a process that is killed.
            socket.set_linger(Some(Duration::ZERO))?;
        }
        check(&self.entry, &mut self.write_abort, context)
    }

    /// Writes early hints, unless they would interrupt the previous response.
    fn poll_hints(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(client) = self.watch.as_ref().map(ClientWatch::client) else { return Poll::Ready(Ok(())) };
        // Those that are left when the response is ready may precede it: `Service` has taken the others.
        if (client.exchange.takes_informational() || client.exchange.stage() == Stage::Responding)
            && let Some(response) = client.hints.take_response()
        {
            self.hints.extend(response);
        }
        while !self.hints.is_empty() {
            match ready!(Pin::new(&mut self.io).poll_write(context, &self.hints))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => drop(self.hints.drain(..written)),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// To be called before hyper's bytes are written. Returns false if they are its own refusal of a request that it cannot
    /// parse. That gives no reason, so another is sent when the connection closes.
    fn begin_write(&mut self, bytes: &[u8]) -> bool {
        let Some(watch) = &self.watch else { return true };
        let exchange = &watch.client().exchange;
        let is_from_hyper = !exchange.is_within_response() && !self.entry.0.is_upgraded();
        if is_from_hyper && self.io.replace_refusal(bytes) {
            return false;
        }
        exchange.set_within_response(true);
        true
    }

    fn wrote(&mut self, written: &Poll<io::Result<usize>>) {
        if let Some(watch) = &mut self.watch
            && let Poll::Ready(Ok(_)) = written
        {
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
        if this.home != Home::current() {
            this.follow_task();
        }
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
        ready!(self.poll_hints(context))?;
        if !self.begin_write(bytes) {
            return Poll::Ready(Ok(bytes.len()));
        }
        let written = if self.has_trailers() {
            self.poll_write_end(context, bytes)
        } else {
            Pin::new(&mut self.io).poll_write(context, bytes)
        };
        self.wrote(&written);
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_write(context)?;
        let this = &mut *self;
        // hyper flushes when it has written all that it has.
        if let Some(client) = this.watch.as_ref().map(ClientWatch::client)
            && (client.exchange.stage() != Stage::Responding || !client.record().has_request())
        {
            client.exchange.set_within_response(false);
        }
        ready!(this.poll_hints(context))?;
        ready!(Pin::new(&mut this.io).poll_flush(context))?;
        if let Some(watch) = &mut this.watch {
            watch.poll(context, &mut this.io, socket)?;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_write(context)?;
        ready!(Pin::new(&mut self.io).poll_shutdown(context))?;
        if self.is_plain_tcp() {
            SockRef::from(socket(&self.io)).set_linger(None)?;
        }
        Poll::Ready(Ok(()))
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
        ready!(self.poll_hints(context))?;
        if self.holds_write() {
            return Poll::Pending;
        }
        if let Some(first) = buffers.first()
            && !self.begin_write(first)
        {
            return Poll::Ready(Ok(first.len()));
        }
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
