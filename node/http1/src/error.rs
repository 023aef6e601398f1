use std::{fmt, io};

use http::Method;

use crate::upload::Upload;

/// An error of the caller's own code: of a request's body, or of [`Finish`](crate::Finish).
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Why an exchange failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The request cannot be written; the reason says what is wrong with it.
    #[error("the request cannot be sent: {0}")]
    Request(&'static str),
    /// A kept connection was closed by the server, or the server sent unrequested data.
    #[error("the connection was closed while it was idle")]
    Stale,
    #[error("the request cannot be written")]
    Write(#[source] io::Error),
    #[error("the response cannot be read")]
    Read(#[source] io::Error),
    #[error("the server closed the connection before it responded")]
    Closed,
    /// The connection was closed before the end that the answer's head announced.
    #[error("the response was truncated")]
    CutOff,
    /// The answer breaks the rules of HTTP/1.1. Where it ends is not known.
    #[error("the response is not valid HTTP/1.1: {0}")]
    Answer(&'static str),
    #[error("the response head is too large")]
    HeadTooLarge,
    #[error("the request's body failed")]
    RequestBody(#[source] BoxError),
    /// [`Finish::poll_release`](crate::Finish::poll_release) failed.
    #[error("the end of the exchange was not confirmed")]
    Finish(#[source] BoxError),
    #[error("the exchange was aborted")]
    Aborted,
}

impl Error {
    /// Whether the connection was lost, rather than used in a wrong way.
    pub fn is_lost_connection(&self) -> bool {
        matches!(self, Error::Stale | Error::Write(_) | Error::Read(_) | Error::Closed)
    }
}

/// Why there is no answer, and what is needed to send the request again.
pub struct SendError<B, F> {
    pub error: Error,
    /// Whether the socket has accepted any byte of the request. If not, the server has seen nothing.
    pub is_sent: bool,
    /// Whether any byte of an answer has arrived.
    pub has_answered: bool,
    /// Whether the connection had served another request. A server may close such a connection at any time.
    pub was_reused: bool,
    /// The request's body, if all of it is still there.
    pub body: Option<Upload<B>>,
    /// The owner's [`Finish`](crate::Finish), if it was not called.
    pub finish: Option<F>,
}

impl<B, F> SendError<B, F> {
    /// Whether the request may be sent again: the server has not seen it, or has probably not, and executing it twice
    /// does no harm (RFC 9110, section 9.2.2). If [`body`](Self::body) is gone, only a caller that has kept a copy can
    /// do it.
    pub fn may_send_again(&self, method: &Method) -> bool {
        let was_closed_while_idle = self.was_reused && !self.has_answered;
        self.error.is_lost_connection() && (!self.is_sent || was_closed_while_idle && method.is_idempotent())
    }
}

impl<B, F> fmt::Debug for SendError<B, F> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("SendError")
            .field("error", &self.error)
            .field("is_sent", &self.is_sent)
            .field("has_answered", &self.has_answered)
            .field("was_reused", &self.was_reused)
            .finish_non_exhaustive()
    }
}

impl<B, F> fmt::Display for SendError<B, F> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(formatter)
    }
}

impl<B, F> std::error::Error for SendError<B, F> {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.error.source()
    }
}
