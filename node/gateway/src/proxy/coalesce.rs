//! Joins small chunks of a response into larger ones.
//!
//! Each chunk costs a write to the client, and a TLS record between nodes: a thousand times what a chunk of one byte
//! costs the function that sends it.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use hyper::body::{Frame, SizeHint};
use tokio::time::{Instant, Sleep, sleep};

use crate::error::ResponseError;
use crate::proxy::incoming::Incoming;

/// Larger chunks are forwarded unchanged.
const SMALL_MAX_BYTES: usize = 128;
/// The first small chunks of a response are forwarded at once. Most responses have fewer and need no timer.
const IMMEDIATE_CHUNKS: u32 = 16;
/// The least time between two later ones. Clients do not notice a delay of a millisecond.
const PAUSE: Duration = Duration::from_millis(1);
/// Joined chunks of this size are forwarded before the pause is over.
const JOINED_MAX_BYTES: usize = 1024;

type NextFrame = Option<Result<Frame<Bytes>, ResponseError>>;

/// The body of a function's response. A small chunk waits only if another was forwarded just before it.
pub(crate) struct CoalescedBody {
    incoming: Incoming,
    small_chunks: u32,
    joined: BytesMut,
    /// Runs after each small chunk, once the immediate ones are used up.
    pause: Option<Pin<Box<Sleep>>>,
    /// The frame after the joined chunks.
    next: Option<NextFrame>,
}

impl CoalescedBody {
    pub(crate) fn new(incoming: Incoming) -> Self {
        CoalescedBody { incoming, small_chunks: 0, joined: BytesMut::new(), pause: None, next: None }
    }

    pub(crate) fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<NextFrame> {
        if let Some(next) = self.next.take() {
            return Poll::Ready(next);
        }
        loop {
            match self.incoming.poll_frame(context) {
                Poll::Pending if self.joined.is_empty() => return Poll::Pending,
                Poll::Pending => {
                    if let Some(pause) = &mut self.pause {
                        ready!(pause.as_mut().poll(context));
                    }
                    return self.forward();
                }
                Poll::Ready(Some(Ok(frame))) if is_small(&frame) && self.small_chunks < IMMEDIATE_CHUNKS => {
                    self.small_chunks += 1;
                    if self.small_chunks == IMMEDIATE_CHUNKS {
                        self.pause = Some(Box::pin(sleep(PAUSE)));
                    }
                    return Poll::Ready(Some(Ok(frame)));
                }
                Poll::Ready(Some(Ok(frame))) if is_small(&frame) => {
                    self.joined.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
                    if self.joined.len() >= JOINED_MAX_BYTES || self.incoming.is_end_stream() {
                        return self.forward();
                    }
                }
                Poll::Ready(next) if self.joined.is_empty() => return Poll::Ready(next),
                Poll::Ready(next) => {
                    self.next = Some(next);
                    return self.forward();
                }
            }
        }
    }

    fn forward(&mut self) -> Poll<NextFrame> {
        if let Some(pause) = &mut self.pause {
            pause.as_mut().reset(Instant::now() + PAUSE);
        }
        Poll::Ready(Some(Ok(Frame::data(self.joined.split().freeze()))))
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        self.next.is_none() && self.joined.is_empty() && self.incoming.is_end_stream()
    }

    /// Whether an instance has sent the whole answer.
    pub(crate) fn has_finished(&mut self) -> bool {
        self.incoming.has_finished()
    }

    /// The caller gets an error in place of the rest.
    pub(crate) fn mark_failed(&mut self) {
        self.incoming.mark_failed();
    }

    /// The size of the whole body, if none of it has been read yet.
    pub(crate) fn size_hint(&self) -> SizeHint {
        self.incoming.size_hint()
    }
}

fn is_small(frame: &Frame<Bytes>) -> bool {
    frame.data_ref().is_some_and(|data| data.len() <= SMALL_MAX_BYTES)
}
