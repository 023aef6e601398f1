//! Turns the errors of the admin API and of async invocations into HTTP responses. Internal details stay in the log.

use std::time::Duration;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use http::{HeaderValue, Method, StatusCode, Uri, header};
use muster_api::{ErrorCode, Problem, ProblemSubject};
use muster_consensus::{ProposeError, ReadError};
use muster_core::Rejection;
use muster_core::accounts::Unauthenticated;
use muster_core::consequences::Consequence;
use muster_core::ids::InvalidId;
use muster_core::rejection::ResourceKind;
use muster_gateway::Refusal;
use muster_util::disk::DiskFull;
use muster_util::shares::ShareLimit;

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    /// A cause with a code of its own. The code decides the status.
    #[error("{detail}")]
    Coded { code: ErrorCode, subject: Box<ProblemSubject>, detail: String },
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
        ApiError::new(ErrorCode::InvalidName, invalid.to_string())
    }
}

/// Answers repeat at most this many characters of a path.
const SHOWN_PATH_MAX: usize = 200;

impl ApiError {
    pub fn new(code: ErrorCode, detail: String) -> Self {
        ApiError::caused_by((code, ProblemSubject::default()), detail)
    }

    pub fn caused_by((code, subject): (ErrorCode, ProblemSubject), detail: String) -> Self {
        ApiError::Coded { code, subject: Box::new(subject), detail }
    }

    pub fn invalid_query(detail: String) -> Self {
        ApiError::new(ErrorCode::InvalidQuery, detail)
    }

    pub fn unavailable(reason: impl std::fmt::Display) -> Self {
        ApiError::Unavailable(reason.to_string())
    }

    pub fn no_such_path(uri: &Uri) -> Self {
        ApiError::new(ErrorCode::NoPath, format!("there is no path `{}`", shown(uri)))
    }

    /// The header `Allow` of the answer lists the methods that the path accepts.
    pub fn method_not_allowed(method: &Method, uri: &Uri) -> Self {
        ApiError::MethodNotAllowed(format!("`{}` does not accept {method}", shown(uri)))
    }

    pub fn code(&self) -> ErrorCode {
        match self {
            ApiError::Coded { code, .. } => *code,
            ApiError::Rejected(rejection) => code_of(rejection),
            ApiError::BadRequest(_) => ErrorCode::InvalidRequest,
            ApiError::NoKey(_) => ErrorCode::NoKey,
            ApiError::BadKey(Unauthenticated::Expired { .. }) => ErrorCode::KeyExpired,
            ApiError::BadCredentials(_) | ApiError::BadKey(_) => ErrorCode::InvalidKey,
            ApiError::BadIdentity(_) => ErrorCode::InvalidToken,
            ApiError::Forbidden(_) => ErrorCode::Forbidden,
            ApiError::Conflict(_) => ErrorCode::Conflict,
            ApiError::Unavailable(_) => ErrorCode::Unavailable,
            ApiError::NotFound(_) => ErrorCode::NotFound,
            ApiError::MethodNotAllowed(_) => ErrorCode::MethodNotAllowed,
            ApiError::TooLarge { .. } => ErrorCode::BodyTooLarge,
            ApiError::TooSlow { .. } => ErrorCode::RequestTooSlow,
            ApiError::UnsupportedMedia(_) => ErrorCode::UnsupportedMediaType,
            ApiError::KeyReused(_) => ErrorCode::IdempotencyKeyReused,
            ApiError::NoAnswer(_) => ErrorCode::NoResponse,
            ApiError::CallsFull { .. } => ErrorCode::QueueFull,
            ApiError::MemoryFull(_)
            | ApiError::Overloaded(_)
            | ApiError::Propose(ProposeError::Overloaded) => ErrorCode::Overloaded,
            ApiError::Share { .. } => ErrorCode::ConcurrencyLimited,
            ApiError::DiskFull(_) => ErrorCode::DiskFull,
            ApiError::Propose(ProposeError::TooLarge { .. }) => ErrorCode::ChangeTooLarge,
            // Waiting does not help: an operator must upgrade some node first.
            ApiError::Propose(ProposeError::TooNew { .. }) => ErrorCode::UpgradePending,
            ApiError::Propose(ProposeError::Unknown) => ErrorCode::OutcomeUnknown,
            ApiError::Propose(ProposeError::NoLeader) | ApiError::Read(ReadError::NoQuorum) => {
                ErrorCode::NoQuorum
            }
            ApiError::Propose(ProposeError::Stopping) | ApiError::Read(ReadError::Stopping) => {
                ErrorCode::ShuttingDown
            }
        }
    }

    fn into_subject(self) -> ProblemSubject {
        let subject = ProblemSubject::default();
        match self {
            ApiError::Coded { subject, .. } => *subject,
            ApiError::Rejected(Rejection::NotFound { kind: ResourceKind::Function, name }) => {
                subject.with_function(name)
            }
            ApiError::Rejected(Rejection::NotFound { kind: ResourceKind::Account, name }) => {
                subject.with_account(name)
            }
            ApiError::Rejected(Rejection::Invalid(invalid)) => subject.with_field(invalid.field),
            ApiError::Rejected(Rejection::NotAllowed(harms)) => ProblemSubject {
                consequences: harms.consequences().into_iter().map(consequence_to_api).collect(),
                ..subject
            },
            _ => subject,
        }
    }

    fn status(&self) -> (StatusCode, &'static str) {
        let code = self.code();
        let title = match (code.status().as_u16(), code) {
            (400, _) => "Malformed request",
            (401, _) => "Not authenticated",
            (403, _) => "Not permitted",
            (404, _) => "Not found",
            (405, _) => "Method not allowed",
            (408, _) => "Request body too slow",
            (409, ErrorCode::LimitReached | ErrorCode::AccountLimitReached) => "Limit reached",
            (409, ErrorCode::UpgradePending) => "Upgrade not finished",
            (409, ErrorCode::ConsequenceNotAllowed) => "Consequence not allowed",
            (413, ErrorCode::ChangeTooLarge) => "Change too large",
            (413, _) => "Request body too large",
            (415, _) => "Unsupported format",
            (422, _) => "Idempotency key used before",
            (429, ErrorCode::QueueFull) => "Queue full",
            (429, ErrorCode::TooManyChanges) => "Too many changes",
            (429, _) => "Overloaded",
            (502, _) => "No answer",
            (503, ErrorCode::NoCapacity) => "No capacity",
            (503, ErrorCode::NoQuorum | ErrorCode::OutcomeUnknown | ErrorCode::ShuttingDown) => "No quorum",
            (503, _) => "Not now",
            (507, _) => "Disk nearly full",
            _ => code.status().canonical_reason().unwrap_or_default(),
        };
        (code.status(), title)
    }
}

fn code_of(rejection: &Rejection) -> ErrorCode {
    match rejection {
        Rejection::NotFound { kind, .. } => match kind {
            ResourceKind::Function => ErrorCode::NoFunction,
            ResourceKind::Account => ErrorCode::NoAccount,
            ResourceKind::Node => ErrorCode::NoNode,
            ResourceKind::Alias => ErrorCode::NoAlias,
            ResourceKind::Secret => ErrorCode::NoSecret,
            ResourceKind::Invocation => ErrorCode::NoInvocation,
            ResourceKind::Plan => ErrorCode::NoPlan,
            ResourceKind::Service => ErrorCode::NoService,
            ResourceKind::Volume => ErrorCode::NoVolume,
            ResourceKind::Tenant => ErrorCode::NoTenant,
            ResourceKind::Key
            | ResourceKind::Grant
            | ResourceKind::Instance
            | ResourceKind::Member
            | ResourceKind::Deletion => ErrorCode::NotFound,
        },
        Rejection::NoVersion { .. } => ErrorCode::NoVersion,
        Rejection::Exists { .. } => ErrorCode::AlreadyExists,
        Rejection::Conflict(_) => ErrorCode::Conflict,
        Rejection::Stale(_) => ErrorCode::Stale,
        Rejection::Invalid(_) => ErrorCode::InvalidField,
        Rejection::Limit { .. } => ErrorCode::LimitReached,
        Rejection::AccountLimit { .. } => ErrorCode::AccountLimitReached,
        Rejection::Rate { .. } => ErrorCode::TooManyChanges,
        Rejection::KeyRevoked => ErrorCode::InvalidKey,
        Rejection::Forbidden(_) => ErrorCode::Forbidden,
        Rejection::NoCapacity(_) => ErrorCode::NoCapacity,
        Rejection::NotAllowed(_) => ErrorCode::ConsequenceNotAllowed,
    }
}

pub fn consequence_to_api(consequence: Consequence) -> muster_api::Consequence {
    match consequence {
        Consequence::Open => muster_api::Consequence::Open,
        Consequence::Erase => muster_api::Consequence::Erase,
        Consequence::Replace => muster_api::Consequence::Replace,
        Consequence::Money => muster_api::Consequence::Money,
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

impl From<ApiError> for Problem {
    fn from(error: ApiError) -> Self {
        let (_, title) = error.status();
        let mut problem = Problem::new(error.code(), title, error.to_string());
        problem.subject = error.into_subject();
        problem
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let retry_after_s = match &self {
            ApiError::Rejected(Rejection::Rate { retry_after, .. }) => retry_after.0.div_ceil(1000).max(1),
            _ => 1,
        };
        let status = self.code().status();
        let problem = Problem::from(self);
        let mut response = problem.to_response().map(Body::from);
        let headers = response.headers_mut();
        if matches!(status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS) {
            headers.insert(header::RETRY_AFTER, HeaderValue::from(retry_after_s));
        }
        if status == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer realm=\"muster\""));
        }
        if status == StatusCode::FORBIDDEN {
            response.extensions_mut().insert(Refusal(problem.detail));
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
