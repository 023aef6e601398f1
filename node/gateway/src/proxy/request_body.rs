//! The body of a request that is sent to a function: in memory, or streamed with limits.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body as HttpBody, Frame, Incoming, SizeHint};
use muster_net::{Body, ClientConnection};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, Sleep, sleep, timeout_at};

use crate::error::ErrorKind;
use crate::headers::strip_from_trailers;
use crate::proxy::read_ahead::BufferedBody;
use crate::proxy::right::{Right, RightCheck, RightError};

/// A shorter wait is not worth a copy of the body. Also the pause between two tries to get room for it.
const READ_AHEAD_AFTER: Duration = Duration::from_millis(250);

/// Why a body is incomplete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BodyError {
    #[error("the request's body exceeds the limit")]
    TooLarge,
    #[error("the request's body arrives too slowly")]
    TooSlow,
    #[error("the request's body was interrupted")]
    BrokeOff,
    #[error(transparent)]
    Right(RightError),
}

impl BodyError {
    pub(crate) fn kind(self) -> ErrorKind {
        match self {
            BodyError::TooLarge => ErrorKind::BodyTooLarge,
            BodyError::TooSlow => ErrorKind::BodyTooSlow,
            BodyError::BrokeOff => ErrorKind::ClientGone,
            BodyError::Right(RightError::Revoked) => ErrorKind::Forbidden,
            BodyError::Right(RightError::NoLease) => ErrorKind::NoLease,
        }
    }
}

/// The body of one attempt.
pub(crate) enum RequestBody {
    Whole(Bytes),
    Streamed(BodyReader),
}

impl RequestBody {
    /// The body of a request from another node, which has checked its size already. Up to `buffered_max_bytes`, that
    /// node has all of it and sends it at once. `None` if it breaks off or misses the deadline.
    pub(crate) async fn from_peer(
        body: Incoming,
        buffered_max_bytes: u64,
        deadline: Instant,
    ) -> Option<Self> {
        match body.size_hint().exact() {
            Some(0) => Some(RequestBody::Whole(Bytes::new())),
            Some(bytes) if bytes <= buffered_max_bytes => {
                Some(RequestBody::Whole(timeout_at(deadline, body.collect()).await.ok()?.ok()?.to_bytes()))
            }
            _ => StreamedBody::new(body, u64::MAX, None, None).reader(),
        }
    }

    /// `None` if it is streamed.
    pub(crate) fn whole(&self) -> Option<&Bytes> {
        match self {
            RequestBody::Whole(bytes) => Some(bytes),
            RequestBody::Streamed(_) => None,
        }
    }

    pub(crate) fn streamed(&self) -> Option<&Arc<StreamedBody>> {
        match self {
            RequestBody::Whole(_) => None,
            RequestBody::Streamed(reader) => Some(&reader.source),
        }
    }
}

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match &mut *self {
            RequestBody::Whole(bytes) if bytes.is_empty() => Poll::Ready(None),
            RequestBody::Whole(bytes) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
            RequestBody::Streamed(reader) => Pin::new(reader).poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            RequestBody::Whole(bytes) => bytes.is_empty(),
            RequestBody::Streamed(reader) => reader.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            RequestBody::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            RequestBody::Streamed(reader) => reader.size_hint(),
        }
    }
}

impl From<RequestBody> for Body {
    fn from(body: RequestBody) -> Self {
        match body {
            RequestBody::Whole(bytes) => Body::from(bytes),
            RequestBody::Streamed(reader) => Body::stream(reader),
        }
    }
}

/// A body that is read while it is sent. Shared by the attempts of an invocation: if one ends without reading anything,
/// the next can still send the body.
pub(crate) struct StreamedBody {
    /// `None` once an attempt reads from it. Put back if it exceeds a limit, so that the rest can be discarded.
    unread: Mutex<Option<BufferedBody>>,
    max_bytes: u64,
    /// How long the client may pause.
    idle_limit: Option<Duration>,
    bytes: AtomicU64,
    error: Mutex<Option<BodyError>>,
    ended: AtomicBool,
    /// Whether the answer has begun. Then the client may wait for more of it before it sends more.
    answered: AtomicBool,
    /// May be closed for other clients if the body arrives slowly.
    connection: Option<Arc<ClientConnection>>,
    /// Set on the entry node, if the body goes to a function as it arrives.
    right: OnceLock<Right>,
}

impl StreamedBody {
    pub(crate) fn new(
        body: Incoming,
        max_bytes: u64,
        idle_limit: Option<Duration>,
        connection: Option<Arc<ClientConnection>>,
    ) -> Arc<Self> {
        Arc::new(StreamedBody {
            unread: Mutex::new(Some(BufferedBody::new(body))),
            max_bytes,
            idle_limit,
            bytes: AtomicU64::new(0),
            error: Mutex::default(),
            ended: AtomicBool::new(false),
            answered: AtomicBool::new(false),
            connection,
            right: OnceLock::new(),
        })
    }

    /// Ends the body when its sender loses this right.
    pub(crate) fn require(&self, right: Right) {
        self.right.get_or_init(|| right);
    }

    /// A body for an attempt. `None` if an earlier attempt has read from it.
    pub(crate) fn reader(self: &Arc<Self>) -> Option<RequestBody> {
        let size = self.unread.lock().as_ref()?.size_hint();
        let source = Arc::clone(self);
        let right = self.right.get().map(|right| Box::new(RightCheck::new(right.clone())));
        Some(RequestBody::Streamed(BodyReader { source, reading: None, idle: None, size, right }))
    }

    /// Bytes that were read so far.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    pub(crate) fn error(&self) -> Option<BodyError> {
        *self.error.lock()
    }

    pub(crate) fn is_ended(&self) -> bool {
        self.ended.load(Relaxed)
    }

    pub(crate) fn answer_began(&self) {
        self.answered.store(true, Relaxed);
    }

    /// Takes the part that the client has yet to send, unless an attempt reads it.
    pub(crate) fn take_unread(&self) -> Option<Incoming> {
        self.unread.lock().take()?.into_rest()
    }

    /// Reads into memory what fits into `room`, until an attempt takes the body. The client may pause meanwhile, because
    /// it holds no slot.
    pub(super) async fn read_ahead(&self, room: &Arc<Semaphore>) -> Result<(), BodyError> {
        let mut is_ready = false;
        while !is_ready {
            sleep(READ_AHEAD_AFTER).await;
            is_ready = self.unread.lock().as_mut().is_none_or(|body| body.reserve(room, self.max_bytes));
        }
        poll_fn(|cx| {
            let mut unread = self.unread.lock();
            let Some(body) = unread.as_mut() else { return Poll::Ready(Ok(())) };
            let filled = body.poll_fill(cx, self.max_bytes);
            if filled == Poll::Ready(Err(BodyError::BrokeOff)) {
                // A body reports its error only once, so an attempt would take the part for the whole.
                *unread = None;
            }
            filled
        })
        .await
    }

    fn fail(&self, error: BodyError, rest: Option<BufferedBody>) -> BodyError {
        *self.error.lock() = Some(error);
        *self.unread.lock() = rest;
        error
    }
}

/// Reads a [`StreamedBody`] for one attempt.
pub(crate) struct BodyReader {
    source: Arc<StreamedBody>,
    reading: Option<BufferedBody>,
    idle: Option<Pin<Box<Sleep>>>,
    size: SizeHint,
    right: Option<Box<RightCheck>>,
}

impl BodyReader {
    pub(crate) fn source(&self) -> &Arc<StreamedBody> {
        &self.source
    }

    fn refuse(&mut self, error: RightError) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let rest = self.reading.take();
        Poll::Ready(Some(Err(self.source.fail(BodyError::Right(error), rest))))
    }

    fn end(&mut self) {
        self.source.ended.store(true, Relaxed);
        if let Some(connection) = &self.source.connection {
            connection.body_ended();
        }
        self.reading = None;
    }
}

impl HttpBody for BodyReader {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = &mut *self;
        if this.reading.is_none() {
            if this.source.is_ended() {
                return Poll::Ready(None);
            }
            this.reading = this.source.unread.lock().take();
        }
        let Some(body) = this.reading.as_mut() else {
            return Poll::Ready(Some(Err(this.source.fail(BodyError::BrokeOff, None))));
        };
        if let Some(right) = &mut this.right
            && let Err(error) = ready!(right.poll(cx))
        {
            return this.refuse(error);
        }
        match Pin::new(&mut *body).poll_frame(cx) {
            Poll::Ready(Some(Ok(frame))) => {
                if let Some(right) = &mut this.right
                    && let Err(error) = right.confirm()
                {
                    return this.refuse(error);
                }
                let added = frame.data_ref().map_or(0, |data| u64::try_from(data.len()).unwrap_or(u64::MAX));
                let total = this.source.bytes().saturating_add(added);
                if total > this.source.max_bytes {
                    let rest = this.reading.take();
                    return Poll::Ready(Some(Err(this.source.fail(BodyError::TooLarge, rest))));
                }
                this.source.bytes.store(total, Relaxed);
                if let Some(connection) = &this.source.connection {
                    connection.body_received(added);
                }
                if body.is_end_stream() {
                    this.end();
                }
                this.idle = None;
                let frame = match frame.into_trailers() {
                    Ok(mut trailers) => {
                        strip_from_trailers(&mut trailers);
                        Frame::trailers(trailers)
                    }
                    Err(data) => data,
                };
                Poll::Ready(Some(Ok(frame)))
            }
            Poll::Ready(Some(Err(_))) => Poll::Ready(Some(Err(this.source.fail(BodyError::BrokeOff, None)))),
            Poll::Ready(None) => {
                this.end();
                Poll::Ready(None)
            }
            Poll::Pending => {
                if let Some(connection) = &this.source.connection {
                    connection.body_waits();
                }
                let limit = if this.source.answered.load(Relaxed) { None } else { this.source.idle_limit };
                let Some(limit) = limit else { return Poll::Pending };
                let idle = this.idle.get_or_insert_with(|| Box::pin(sleep(limit)));
                ready!(idle.as_mut().poll(cx));
                let rest = this.reading.take();
                Poll::Ready(Some(Err(this.source.fail(BodyError::TooSlow, rest))))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.source.is_ended()
    }

    fn size_hint(&self) -> SizeHint {
        self.size
    }
}
