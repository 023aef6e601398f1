use std::task::{Context, Poll};

use bytes::Bytes;
use http::response::Parts;
use http_body::Frame;

use crate::connection::Connection;
use crate::error::BoxError;
use crate::unfinished::Unfinished;

/// What the owner of a connection does at the end of an exchange.
pub trait Finish<S> {
    /// Called when the head of the answer has arrived, before anything else.
    fn answered(&mut self, head: &Parts) {
        let _ = head;
    }

    /// Called with each frame of the answer's body, before it is passed on.
    fn received(&mut self, frame: &Frame<Bytes>) {
        let _ = frame;
    }

    /// Called once, when the answer has ended, failed, or was dropped. Not called if there was no answer and the value
    /// was given back in a [`SendError`](crate::SendError).
    fn finish(&mut self, outcome: Outcome<S>);

    /// The last piece of a complete answer is passed on when this is ready: the whole answer if it has no body.
    /// Called after [`finish`](Finish::finish). An error replaces the piece.
    fn poll_release(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        let _ = context;
        Poll::Ready(Ok(()))
    }
}

/// Closes the connection at the end.
impl<S> Finish<S> for () {
    fn finish(&mut self, _outcome: Outcome<S>) {}
}

/// How an exchange ended.
#[derive(Debug)]
pub struct Outcome<S> {
    pub end: End<S>,
    /// Whether the socket has accepted any byte of the request. If not, the server has seen nothing.
    pub is_sent: bool,
    /// Bytes that were read from the request's body.
    pub request_bytes: u64,
    /// Whether the request was sent to its end.
    pub is_request_complete: bool,
    /// Whether the head of an answer arrived.
    pub is_answered: bool,
    /// Bytes of the answer's body that were read.
    pub response_bytes: u64,
}

#[derive(Debug)]
pub enum End<S> {
    /// The answer is complete. Contains the connection if it can carry another request.
    Complete(Option<Connection<S>>),
    /// The answer broke off or is not valid.
    Failed,
    /// The caller dropped the exchange. The server may still be at work: drop the connection to tell it, or wait for
    /// the end with [`Unfinished::wait`].
    Dropped(Unfinished<S>),
}
