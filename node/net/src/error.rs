//! Why a request to an instance or a node got no answer.

use std::error::Error;
use std::io;

use http::StatusCode;

pub type BoxError = Box<dyn Error + Send + Sync>;

/// Why there is no response head.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    #[error("cannot connect")]
    Connect(#[source] io::Error),
    #[error("the node did not respond to the greeting")]
    Greeting(#[source] muster_http1::Error),
    #[error("the node rejected the greeting with status {0}")]
    Rejected(StatusCode),
    #[error("the connection closed before the request was sent")]
    Unsent(#[source] muster_http1::Error),
    #[error("the connection broke")]
    Broken(#[source] muster_http1::Error),
}

impl SendError {
    pub(crate) fn new(error: muster_http1::Error, is_sent: bool) -> Self {
        // TLS may have sent some records of a write that fails.
        if is_sent || matches!(error, muster_http1::Error::Write(_)) {
            SendError::Broken(error)
        } else {
            SendError::Unsent(error)
        }
    }

    /// Whether it is certain that the server received nothing of the request.
    pub fn is_unsent(&self) -> bool {
        !matches!(self, SendError::Broken(_))
    }

    /// Whether the server is unreachable or the connection broke. A response that cannot be parsed proves neither:
    /// nodes forward what functions write.
    pub fn is_connection_failure(&self) -> bool {
        match self {
            SendError::Broken(error) | SendError::Unsent(error) => {
                error.is_lost_connection() || matches!(error, muster_http1::Error::CutOff)
            }
            _ => true,
        }
    }
}

/// Why a call to another node failed.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The node received nothing.
    #[error("cannot connect to the node")]
    Unreachable(#[source] BoxError),
    /// The node may have received the call.
    #[error("the node did not respond")]
    Broken(#[source] BoxError),
    #[error("the node refused the RPC with status {0}")]
    Refused(u16),
    #[error("cannot encode or decode a message between nodes")]
    Codec(#[source] BoxError),
}

impl CallError {
    /// Whether the node's host has said that no process listens at its port.
    pub fn is_connection_refused(&self) -> bool {
        let mut causes = std::iter::successors(self.source(), |&error| error.source());
        causes.any(|cause| {
            cause.downcast_ref::<io::Error>().is_some_and(|it| it.kind() == io::ErrorKind::ConnectionRefused)
        })
    }
}

impl From<SendError> for CallError {
    fn from(error: SendError) -> Self {
        if error.is_unsent() { CallError::Unreachable(error.into()) } else { CallError::Broken(error.into()) }
    }
}
