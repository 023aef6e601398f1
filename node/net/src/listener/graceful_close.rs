//! Closes connections to clients without losing a request.
//!
//! The server closes an idle connection when the node stops or needs room for another client. A request may be in
//! flight at that moment, and HTTP/1.1 does not tell its client whether the server has read it. So the client could not
//! safely send it again.
//!
//! Here the server writes a last response, 503, before it closes such a connection. A client whose request is in flight
//! takes it as the answer: the request was not started. Any other client drops the connection as usual. RFC 9112,
//! section 9.5, allows this; HAProxy does the same with a 408.
//!
//! After any last response the server keeps reading until the client closes its end (RFC 9112, section 9.6). Otherwise
//! the kernel would reset the connection because of unread data, and a client that still sends a body might never see
//! why it was refused.

use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper::rt::{Read, ReadBuf, ReadBufCursor, Write};
use muster_api::{ErrorCode, InvocationState, Problem};
use tokio::time::{Instant, Sleep};

/// How long the server waits for the client to close its end, or to send more.
const QUIET_LIMIT: Duration = Duration::from_millis(250);
/// The same for a client that has sent more.
const PAUSE_LIMIT: Duration = Duration::from_secs(5);
/// How long a client may send after the last response.
const READ_LIMIT: Duration = Duration::from_secs(30);

static CLOSING: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let detail = "the node is closing this connection and did not start the request; send the request again";
    last_response(ErrorCode::ConnectionClosing, "No capacity", detail)
});
static HEAD_TOO_SLOW: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let detail = "the headers of the request took too long to arrive";
    last_response(ErrorCode::RequestTooSlow, "Client too slow", detail)
});
static MALFORMED: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let detail = "the request line or a header is malformed; in the path and query, percent-encode characters such as a \
                  double quote `\"` (%22), `<` (%3C), `>` (%3E) and space (%20)";
    last_response(ErrorCode::InvalidRequest, "Bad Request", detail)
});
static URI_TOO_LONG: LazyLock<Vec<u8>> =
    LazyLock::new(|| last_response(ErrorCode::UriTooLong, "URI Too Long", "the path and query are too long"));
static HEAD_TOO_LARGE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let detail = "the headers of the request are too large or too many";
    last_response(ErrorCode::HeadersTooLarge, "Request Header Fields Too Large", detail)
});

fn last_response(code: ErrorCode, title: &str, detail: &str) -> Vec<u8> {
    let mut problem = Problem::new(code, title, detail);
    problem.invocation_state = Some(InvocationState::NotStarted);
    let (head, body) = problem.to_response().into_parts();
    let mut bytes = format!("HTTP/1.1 {}\r\n", head.status).into_bytes();
    for (name, value) in &head.headers {
        bytes.extend([name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"].concat());
    }
    let retry = if matches!(problem.status, 408 | 503) { "retry-after: 1\r\n" } else { "" };
    bytes.extend(format!("{retry}connection: close\r\ncontent-length: {}\r\n\r\n", body.len()).bytes());
    bytes.extend(body);
    bytes
}

/// Decides whether a last response is written. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub(super) struct CloseState(Arc<Flags>);

#[derive(Debug, Default)]
struct Flags {
    /// The server closes the connection.
    closing: AtomicBool,
    /// The previous response had a `Connection: close` header, so the client sends no more requests.
    announced: AtomicBool,
    /// The client did not send a complete head in time.
    head_is_late: AtomicBool,
    /// The connection carries another protocol, which closes it in its own way.
    upgraded: AtomicBool,
}

impl CloseState {
    pub(super) fn close(&self) {
        self.0.closing.store(true, Relaxed);
    }

    pub(super) fn announced(&self) {
        self.0.announced.store(true, Relaxed);
    }

    pub(super) fn head_is_late(&self) {
        self.0.head_is_late.store(true, Relaxed);
    }

    pub(super) fn upgraded(&self) {
        self.0.upgraded.store(true, Relaxed);
    }

    fn last_response(&self) -> Option<&'static [u8]> {
        if self.0.head_is_late.load(Relaxed) {
            return Some(&HEAD_TOO_SLOW);
        }
        (self.0.closing.load(Relaxed) && !self.0.announced.load(Relaxed)).then_some(&CLOSING)
    }
}

/// A connection that ends with a last response where one is needed.
pub(super) struct GracefulClose<T> {
    io: T,
    state: CloseState,
    stage: Stage,
}

enum Stage {
    Open,
    /// Writing what is left of the last response.
    Writing(&'static [u8]),
    ShuttingDown,
    /// Reading until the client closes its end, or pauses for too long, or until the given time.
    Reading(Pin<Box<Sleep>>, Instant),
    Closed,
}

impl<T> GracefulClose<T> {
    pub(super) fn new(io: T, state: CloseState) -> Self {
        GracefulClose { io, state, stage: Stage::Open }
    }

    /// If `response` is one of hyper's refusals, makes the last response a problem document with the same status.
    pub(super) fn replace_refusal(&mut self, response: &[u8]) -> bool {
        self.stage = match response.first_chunk() {
            Some(b"HTTP/1.1 400 ") => Stage::Writing(&MALFORMED),
            Some(b"HTTP/1.1 414 ") => Stage::Writing(&URI_TOO_LONG),
            Some(b"HTTP/1.1 431 ") => Stage::Writing(&HEAD_TOO_LARGE),
            _ => return false,
        };
        true
    }

    pub(super) fn get_mut(&mut self) -> &mut T {
        &mut self.io
    }

    pub(super) fn get_ref(&self) -> &T {
        &self.io
    }
}

impl<T: Read + Unpin> Read for GracefulClose<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(context, into)
    }
}

impl<T: Read + Write + Unpin> Write for GracefulClose<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(context, bytes)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let GracefulClose { io, state, stage } = &mut *self;
        if state.0.upgraded.load(Relaxed) {
            return Pin::new(io).poll_shutdown(context);
        }
        loop {
            *stage = match stage {
                Stage::Open => state.last_response().map_or(Stage::ShuttingDown, Stage::Writing),
                Stage::Writing([]) => {
                    ready!(Pin::new(&mut *io).poll_flush(context))?;
                    Stage::ShuttingDown
                }
                Stage::Writing(left) => match ready!(Pin::new(&mut *io).poll_write(context, left))? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    written => Stage::Writing(&left[written..]),
                },
                Stage::ShuttingDown => {
                    ready!(Pin::new(&mut *io).poll_shutdown(context))?;
                    Stage::Reading(Box::pin(tokio::time::sleep(QUIET_LIMIT)), Instant::now() + READ_LIMIT)
                }
                Stage::Reading(pause, end) => {
                    let mut bytes = [MaybeUninit::uninit(); 8 * 1024];
                    let mut read = ReadBuf::uninit(&mut bytes);
                    match Pin::new(&mut *io).poll_read(context, read.unfilled()) {
                        Poll::Pending => {
                            ready!(pause.as_mut().poll(context));
                            Stage::Closed
                        }
                        Poll::Ready(Ok(())) if !read.filled().is_empty() && Instant::now() < *end => {
                            pause.as_mut().reset(Instant::now() + PAUSE_LIMIT);
                            continue;
                        }
                        // The response was sent, so an error does not matter.
                        Poll::Ready(_) => Stage::Closed,
                    }
                }
                Stage::Closed => return Poll::Ready(Ok(())),
            };
        }
    }
}
