//! How a handler refuses a request.

use http::StatusCode;
use muster_core::with_causes;

use crate::error::BoxError;

/// A response other than 200. The caller sees its status in [`CallError::Refused`](crate::CallError::Refused).
#[derive(Debug)]
pub struct Refusal {
    pub status: StatusCode,
    pub reason: BoxError,
}

impl Refusal {
    /// 400: the request is wrong. The server logs it.
    pub fn bad_request(reason: impl Into<BoxError>) -> Self {
        Refusal { status: StatusCode::BAD_REQUEST, reason: reason.into() }
    }

    /// 404: this node does not have what was asked for.
    pub fn not_found(reason: impl Into<BoxError>) -> Self {
        Refusal { status: StatusCode::NOT_FOUND, reason: reason.into() }
    }

    /// 503: another attempt or another node may succeed.
    pub fn unavailable(reason: impl Into<BoxError>) -> Self {
        Refusal { status: StatusCode::SERVICE_UNAVAILABLE, reason: reason.into() }
    }

    /// The reason with its causes, which is the body of the response.
    pub fn text(&self) -> String {
        with_causes(&*self.reason)
    }
}
