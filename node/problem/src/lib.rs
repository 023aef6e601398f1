//! Turns the errors of the admin API and of async invocations into HTTP responses. Internal details stay in the log.

use std::time::Duration;

use axum::Json;
use axum::response::{IntoResponse, Response};
use http::{HeaderValue, Method, StatusCode, Uri, header};
use muster_api::{PROBLEM_JSON, Problem};
use muster_consensus::{ProposeError, ReadError};
use muster_core::Rejection;
use muster_core::accounts::Unauthenticated;
use muster_core::ids::InvalidId;
use muster_gateway::Refusal;
use muster_util::disk::DiskFull;
use muster_util::shares::ShareLimit;

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    #[error("{0}")]
    BadRequest(String),
    /// See [`muster_gateway::no_api_key`].
    #[error("{0}")]
    NoKey(&'static str),
    #[error("{0}")]
    BadCredentials(#[from] muster_gateway::BadCredentials),
    #[error("{0}")]
    BadKey(#[from] Unauthenticated),
    /// An identity provider's token or code is not accepted.
    #[error("{0}")]
    BadIdentity(String),
    #[error("{0}")]
    Forbidden(String),
    #[error("{0}")]
    NotFound(String),
    /// The present state of the cluster does not allow it.
    #[error("{0}")]
    Conflict(String),
    #[error("{0}")]
    Unavailable(String),
    #[error("{0}")]
    MethodNotAllowed(String),
    #[error("the body exceeds {max_bytes} bytes")]
    TooLarge { max_bytes: usize },
    #[error("the body did not arrive within {} s", limit.as_secs())]
    TooSlow { limit: Duration },
    #[error("this node is already writing {max} {what}, which is its limit: try again later")]
    TooMany { what: &'static str, max: usize },
    /// The node serves as many of these as it can.
    #[error("this node has too many {0} at the moment: try again later, or at another node")]
    Overloaded(&'static str),
    /// The account has as many of these as one account may have.
    #[error("the account already has {max} {what} on this node, which is the limit")]
    Share { what: &'static str, max: usize },
    #[error("{0}")]
    UnsupportedMedia(String),
    /// An earlier request had the same idempotency key, but a different method, path or body.
    #[error("{0}")]
    KeyReused(String),
    /// The first invocation with the same idempotency key failed without an answer.
    #[error("{0}")]
    NoAnswer(String),
    #[error("{0}: try again later")]
    MemoryFull(String),
    /// There are too many unfinished calls.
    #[error("there are {max} {what} already, which is the limit: try again later")]
    CallsFull { what: String, max: u64 },
    #[error("{0}")]
    DiskFull(#[from] DiskFull),
    #[error("{0}")]
    Rejected(#[from] Rejection),
    #[error("{0}")]
    Propose(#[from] ProposeError),
    #[error("{0}")]
    Read(#[from] ReadError),
}

impl From<InvalidId> for ApiError {
    fn from(invalid: InvalidId) -> Self {
        ApiError::BadRequest(invalid.to_string())
    }
}

/// Answers repeat at most this many characters of a path.
const SHOWN_PATH_MAX: usize = 200;

impl ApiError {
    pub fn unavailable(reason: impl std::fmt::Display) -> Self {
        ApiError::Unavailable(reason.to_string())
    }

    pub fn no_such_path(uri: &Uri) -> Self {
        ApiError::NotFound(format!("there is no path `{}`", shown(uri)))
    }

    /// The header `Allow` of the answer lists the methods that the path accepts.
    pub fn method_not_allowed(method: &Method, uri: &Uri) -> Self {
        ApiError::MethodNotAllowed(format!("`{}` does not accept {method}", shown(uri)))
    }

    fn status(&self) -> (StatusCode, &'static str) {
        match self {
            ApiError::BadRequest(_) => (StatusCode::BAD_REQUEST, "Malformed request"),
            ApiError::NoKey(_)
            | ApiError::BadCredentials(_)
            | ApiError::BadKey(_)
            | ApiError::BadIdentity(_) => (StatusCode::UNAUTHORIZED, "Not authenticated"),
            ApiError::Forbidden(_) => (StatusCode::FORBIDDEN, "Not permitted"),
            ApiError::Conflict(_) => (StatusCode::CONFLICT, "Conflict"),
            ApiError::Unavailable(_) => (StatusCode::SERVICE_UNAVAILABLE, "Not now"),
            ApiError::NotFound(_) => (StatusCode::NOT_FOUND, "Not found"),
            ApiError::MethodNotAllowed(_) => (StatusCode::METHOD_NOT_ALLOWED, "Method not allowed"),
            ApiError::TooLarge { .. } => (StatusCode::PAYLOAD_TOO_LARGE, "Request body too large"),
            ApiError::TooSlow { .. } => (StatusCode::REQUEST_TIMEOUT, "Request body too slow"),
            ApiError::UnsupportedMedia(_) => (StatusCode::UNSUPPORTED_MEDIA_TYPE, "Unsupported format"),
            ApiError::KeyReused(_) => (StatusCode::UNPROCESSABLE_ENTITY, "Idempotency key used before"),
            ApiError::NoAnswer(_) => (StatusCode::BAD_GATEWAY, "No answer"),
            ApiError::CallsFull { .. } => (StatusCode::TOO_MANY_REQUESTS, "Queue full"),
            ApiError::MemoryFull(_) => (StatusCode::TOO_MANY_REQUESTS, "Overloaded"),
            ApiError::TooMany { .. } => (StatusCode::TOO_MANY_REQUESTS, "Overloaded"),
            ApiError::DiskFull(_) => (StatusCode::INSUFFICIENT_STORAGE, "Disk nearly full"),
            ApiError::Rejected(rejection) => match rejection {
                Rejection::NotFound { .. } | Rejection::NoVersion { .. } => {
                    (StatusCode::NOT_FOUND, "Not found")
                }
                Rejection::Exists { .. } | Rejection::Conflict(_) | Rejection::Stale(_) => {
                    (StatusCode::CONFLICT, "Conflict")
                }
                Rejection::Invalid(_) => (StatusCode::BAD_REQUEST, "Malformed request"),
                Rejection::Limit { .. } | Rejection::AccountLimit { .. } => {
                    (StatusCode::CONFLICT, "Limit reached")
                }
                Rejection::Rate { .. } => (StatusCode::TOO_MANY_REQUESTS, "Too many changes"),
                Rejection::KeyRevoked => (StatusCode::UNAUTHORIZED, "Not authenticated"),
                Rejection::Forbidden(_) => (StatusCode::FORBIDDEN, "Not permitted"),
                Rejection::NoCapacity(_) => (StatusCode::SERVICE_UNAVAILABLE, "No capacity"),
            },
            ApiError::Propose(ProposeError::TooLarge { .. }) => {
                (StatusCode::PAYLOAD_TOO_LARGE, "Change too large")
            }
            // Waiting does not help: an operator must upgrade some node first.
            ApiError::Propose(ProposeError::TooNew { .. }) => (StatusCode::CONFLICT, "Upgrade not finished"),
            ApiError::Propose(ProposeError::Overloaded)
            | ApiError::Overloaded(_)
            | ApiError::Share { .. } => (StatusCode::TOO_MANY_REQUESTS, "Overloaded"),
            ApiError::Propose(_) | ApiError::Read(_) => (StatusCode::SERVICE_UNAVAILABLE, "No quorum"),
        }
    }
}

/// The error for a request beyond the limit of `what`.
pub fn limit_error(what: &'static str, limit: ShareLimit) -> ApiError {
    match limit {
        ShareLimit::Account { max } => ApiError::Share { what, max },
        ShareLimit::Node => ApiError::Overloaded(what),
    }
}

fn shown(uri: &Uri) -> String {
    uri.path().chars().take(SHOWN_PATH_MAX).collect()
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let retry_after_s = match &self {
            ApiError::Rejected(Rejection::Rate { retry_after, .. }) => retry_after.0.div_ceil(1000).max(1),
            _ => 1,
        };
        let ((status, title), detail) = (self.status(), self.to_string());
        let problem = Problem {
            status: status.as_u16(),
            title: title.to_owned(),
            detail: detail.clone(),
            invocation_id: None,
            invocation_state: None,
        };
        let mut response = (status, Json(problem)).into_response();
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(PROBLEM_JSON));
        if matches!(status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS) {
            headers.insert(header::RETRY_AFTER, HeaderValue::from(retry_after_s));
        }
        if status == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer realm=\"muster\""));
        }
        if status == StatusCode::FORBIDDEN {
            response.extensions_mut().insert(Refusal(detail));
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use muster_core::ids::NodeId;
    use muster_core::version::{Obstacle, Version};

    use super::*;

    #[test]
    fn a_change_that_needs_an_upgrade_is_a_conflict_that_names_the_nodes() {
        let by = BTreeMap::from([(NodeId(2), Obstacle::Silent), (NodeId(3), Obstacle::Holds)]);
        let error = ProposeError::TooNew { since: Version(3), in_effect: Version(2), by };
        let error = ApiError::from(error);
        assert_eq!(error.status(), (StatusCode::CONFLICT, "Upgrade not finished"));
        assert_eq!(
            error.to_string(),
            "the cluster is still at version 2, and this needs version 3; held back by: node 2 did not report \
             which versions it supports, node 3 has `raft.hold_version` set"
        );
        assert!(
            error.into_response().headers().get(header::RETRY_AFTER).is_none(),
            "only an operator can help"
        );
    }
}
