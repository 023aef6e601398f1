//! Reads the body of a waiting HTTP/1 request into memory.
//!
//! The end of a connection arrives after all that the client has sent. While a body fills the socket's buffer, the node
//! cannot see that its client has left.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use hyper::body::{Body as HttpBody, Frame, Incoming, SizeHint};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::request_body::{BodyError, StreamedBody};

/// What all waiting requests of a node may hold. A request that finds no room reads ahead when others have left.
const NODE_MAX_BYTES: usize = 256 << 20;
/// One huge upload leaves room for the others.
const REQUEST_MAX_BYTES: u32 = 128 << 20;
/// The buffer is sent in pieces, so that the count of sent bytes follows what the function reads.
const PIECE_BYTES: usize = 256 << 10;

/// A node's memory for reading ahead, with a permit for each byte.
pub(crate) struct ReadAhead(Arc<Semaphore>);

/// A body whose beginning may be in memory.
pub(super) struct BufferedBody {
    rest: Incoming,
    buffer: Option<Box<Buffer>>,
}

struct Buffer {
    /// A copy, because many tiny frames would take far more memory than their bytes.
    data: BytesMut,
    trailers: Option<Frame<Bytes>>,
    is_complete: bool,
    room: OwnedSemaphorePermit,
}

impl ReadAhead {
    pub(crate) fn new() -> Self {
        ReadAhead(Arc::new(Semaphore::new(NODE_MAX_BYTES)))
    }

    /// Awaits `wait`. If that takes long, reads ahead until an attempt begins to send the body.
    pub(crate) async fn during<T>(
        &self,
        body: Option<&StreamedBody>,
        wait: impl Future<Output = T> + Unpin,
    ) -> Result<T, BodyError> {
        let Some(body) = body else { return Ok(wait.await) };
        tokio::select! {
            biased;
            done = wait => Ok(done),
            Err(error) = Box::pin(body.read_ahead(&self.0)) => Err(error),
        }
    }
}

impl BufferedBody {
    pub(super) fn new(rest: Incoming) -> Self {
        BufferedBody { rest, buffer: None }
    }

    /// Returns whether the body has room now. It takes all at once: bodies that each got a part could all wait for more.
    pub(super) fn reserve(&mut self, room: &Arc<Semaphore>, max_bytes: u64) -> bool {
        if self.buffer.is_some() {
            return true;
        }
        let wanted = self.rest.size_hint().upper().unwrap_or(max_bytes);
        let wanted = u32::try_from(wanted).unwrap_or(u32::MAX).min(REQUEST_MAX_BYTES);
        let Ok(room) = Arc::clone(room).try_acquire_many_owned(wanted) else { return false };
        self.buffer =
            Some(Box::new(Buffer { data: BytesMut::new(), trailers: None, is_complete: false, room }));
        true
    }

    /// Reads until the body ends or has filled its room.
    pub(super) fn poll_fill(&mut self, cx: &mut Context<'_>, max_bytes: u64) -> Poll<Result<(), BodyError>> {
        let Some(buffer) = &mut self.buffer else { return Poll::Ready(Ok(())) };
        while !buffer.is_complete && buffer.data.len() <= buffer.room.num_permits() {
            match ready!(Pin::new(&mut self.rest).poll_frame(cx)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => buffer.data.extend_from_slice(&data),
                    Err(trailers) => buffer.trailers = Some(trailers),
                },
                Some(Err(_)) => return Poll::Ready(Err(BodyError::BrokeOff)),
                None => buffer.is_complete = true,
            }
        }
        let unused = buffer.room.num_permits().saturating_sub(buffer.data.len());
        drop(buffer.room.split(unused));
        Poll::Ready(if buffer.data.len() as u64 > max_bytes { Err(BodyError::TooLarge) } else { Ok(()) })
    }

    /// What the client has yet to send.
    pub(super) fn into_rest(self) -> Option<Incoming> {
        let is_complete = self.buffer.is_some_and(|buffer| buffer.is_complete);
        if is_complete { None } else { Some(self.rest) }
    }
}

impl HttpBody for BufferedBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let this = &mut *self;
        if let Some(buffer) = &mut this.buffer {
            if !buffer.data.is_empty() {
                let length = buffer.data.len().min(PIECE_BYTES);
                return Poll::Ready(Some(Ok(Frame::data(buffer.data.split_to(length).freeze()))));
            }
            if buffer.trailers.is_some() || buffer.is_complete {
                return Poll::Ready(buffer.trailers.take().map(Ok));
            }
            this.buffer = None;
        }
        Pin::new(&mut this.rest).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_end_stream() && self.buffer.as_ref().is_none_or(|buffer| buffer.data.is_empty())
    }

    fn size_hint(&self) -> SizeHint {
        let buffered = self.buffer.as_ref().map_or(0, |buffer| buffer.data.len() as u64);
        let rest = self.rest.size_hint().exact();
        rest.map_or_else(SizeHint::default, |rest| SizeHint::with_exact(buffered + rest))
    }
}
