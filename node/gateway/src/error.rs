//! All errors of invocations, and the HTTP responses for them.

use http::header::{CONTENT_TYPE, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderMap, Response, StatusCode};
use muster_api::{InvocationState, PROBLEM_JSON, Problem};
use muster_core::ids::{InstanceId, NodeId};
use muster_net::{Body, BoxError};
use serde::{Deserialize, Serialize};

use crate::deps::MeterError;
use crate::headers::header_value::printable;
use crate::headers::{COLD_START, INSTANCE, INVOCATION_ID, NODE, VERSION};

/// Why an authenticated caller was refused, in the extensions of a response, for the node's log.
#[derive(Clone, Debug)]
pub struct Refusal(pub String);

/// What went wrong. Also the `outcome` label of the metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ErrorKind {
    Malformed,
    Unauthenticated,
    Forbidden,
    NoFunction,
    BodyTooSlow,
    BodyTooLarge,
    QueueFull,
    RateLimited,
    CrashLoop,
    Broken,
    NoLease,
    NoQuorum,
    NoCapacity,
    Unrecorded,
    Deadline,
    /// The client closed the connection, so the response is not read.
    ClientGone,
}

impl ErrorKind {
    /// Whether the cause may be that this replica has not applied a recent change yet.
    pub(crate) fn may_be_stale(self) -> bool {
        matches!(self, ErrorKind::Unauthenticated | ErrorKind::Forbidden | ErrorKind::NoFunction)
    }

    pub(crate) const ALL: [ErrorKind; 16] = [
        ErrorKind::Malformed,
        ErrorKind::Unauthenticated,
        ErrorKind::Forbidden,
        ErrorKind::NoFunction,
        ErrorKind::BodyTooSlow,
        ErrorKind::BodyTooLarge,
        ErrorKind::QueueFull,
        ErrorKind::RateLimited,
        ErrorKind::CrashLoop,
        ErrorKind::Broken,
        ErrorKind::NoLease,
        ErrorKind::NoQuorum,
        ErrorKind::NoCapacity,
        ErrorKind::Unrecorded,
        ErrorKind::Deadline,
        ErrorKind::ClientGone,
    ];

    /// The status, the title and the metrics label.
    const fn row(self) -> (u16, &'static str, &'static str) {
        match self {
            ErrorKind::Malformed => (400, "Malformed request", "malformed"),
            ErrorKind::Unauthenticated => (401, "Not authenticated", "unauthenticated"),
            ErrorKind::Forbidden => (403, "Not permitted", "forbidden"),
            ErrorKind::NoFunction => (404, "No such function", "no_function"),
            ErrorKind::BodyTooSlow => (408, "Request body too slow", "body_too_slow"),
            ErrorKind::BodyTooLarge => (413, "Request body too large", "body_too_large"),
            ErrorKind::QueueFull => (429, "Queue full", "queue_full"),
            ErrorKind::RateLimited => (429, "Too many requests", "rate_limited"),
            ErrorKind::CrashLoop => (502, "Function fails to start", "crash_loop"),
            ErrorKind::Broken => (502, "Function broke off", "broken"),
            ErrorKind::NoLease => (503, "No permission lease", "no_lease"),
            ErrorKind::NoQuorum => (503, "No quorum", "no_quorum"),
            ErrorKind::NoCapacity => (503, "No capacity", "no_capacity"),
            ErrorKind::Unrecorded => (503, "Usage not recorded", "unrecorded"),
            ErrorKind::Deadline => (504, "Deadline passed", "deadline"),
            ErrorKind::ClientGone => (400, "Request body broke off", "client_gone"),
        }
    }

    pub(crate) fn status(self) -> StatusCode {
        StatusCode::from_u16(self.row().0).expect("the table holds valid statuses")
    }

    pub(crate) const fn label(self) -> &'static str {
        self.row().2
    }

    pub(crate) const fn index(self) -> usize {
        self as usize
    }
}

/// Where an invocation ran.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Location {
    pub(crate) node: NodeId,
    pub(crate) instance: InstanceId,
    pub(crate) version: u64,
    pub(crate) cold_start: bool,
}

impl Location {
    pub(crate) fn write(&self, to: &mut HeaderMap) {
        self.write_with(&self.instance.to_string(), to);
    }

    /// For a caller that has the instance's id as text.
    pub(crate) fn write_with(&self, instance: &str, to: &mut HeaderMap) {
        to.insert(NODE, printable(itoa::Buffer::new().format(self.node.0)));
        to.insert(INSTANCE, printable(instance));
        to.insert(VERSION, printable(itoa::Buffer::new().format(self.version)));
        let cold = if self.cold_start { "true" } else { "false" };
        to.insert(COLD_START, HeaderValue::from_static(cold));
    }
}

/// A failed attempt or invocation. Also sent from the node of an instance to the entry node, as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct InvocationError {
    pub(crate) kind: ErrorKind,
    pub(crate) state: InvocationState,
    pub(crate) detail: String,
    /// May quote the function's output, so only accounts that manage the function may read it.
    pub(crate) reason: Option<String>,
    pub(crate) retry_after_s: Option<u64>,
    #[serde(rename = "place")]
    pub(crate) location: Option<Location>,
}

impl InvocationError {
    fn new(kind: ErrorKind, state: InvocationState, detail: impl Into<String>) -> Self {
        let detail = detail.into();
        InvocationError { kind, state, detail, reason: None, retry_after_s: None, location: None }
    }

    /// The function did not receive the request.
    pub(crate) fn not_started(kind: ErrorKind, detail: impl Into<String>) -> Self {
        InvocationError::new(kind, InvocationState::NotStarted, detail)
    }

    /// The function may have processed the request.
    pub(crate) fn started(kind: ErrorKind, detail: impl Into<String>) -> Self {
        InvocationError::new(kind, InvocationState::Started, detail)
    }

    /// It is not known whether the function received the request.
    pub(crate) fn unknown(kind: ErrorKind, detail: impl Into<String>) -> Self {
        InvocationError::new(kind, InvocationState::Unknown, detail)
    }

    pub(crate) fn at(mut self, location: Location) -> Self {
        self.location = Some(location);
        self
    }

    /// Adds the state after earlier attempts: the invocation may have started then, even if the last attempt did not.
    pub(crate) fn after(mut self, earlier: Option<InvocationState>) -> Self {
        if let (InvocationState::NotStarted, Some(earlier)) = (self.state, earlier) {
            self.state = earlier;
        }
        self
    }

    pub(crate) fn retry_after(mut self, seconds: u64) -> Self {
        self.retry_after_s = Some(seconds);
        self
    }

    pub(crate) fn with_reason(mut self, reason: impl Into<String>) -> Self {
        self.reason = Some(reason.into());
        self
    }

    /// Appends the reason to the detail if the caller manages the function, otherwise removes it.
    pub(crate) fn disclosed(mut self, manages: bool) -> Self {
        if let Some(reason) = self.reason.take().filter(|_| manages) {
            self.detail = format!("{}: {reason}", self.detail);
        }
        self
    }

    pub(crate) fn into_response(self, invocation: &str) -> Response<Body> {
        let problem = Problem {
            status: self.kind.status().as_u16(),
            title: self.kind.row().1.to_owned(),
            detail: self.detail,
            invocation_id: Some(invocation.to_owned()),
            invocation_state: Some(self.state),
        };
        let text = serde_json::to_vec(&problem).expect("a problem is plain data");
        let mut response = Response::new(Body::from(text));
        *response.status_mut() = self.kind.status();
        let to = response.headers_mut();
        to.insert(CONTENT_TYPE, HeaderValue::from_static(PROBLEM_JSON));
        to.insert(muster_api::headers::INTERNAL, HeaderValue::from_static("gateway"));
        let refusal = (self.kind == ErrorKind::Forbidden).then_some(Refusal(problem.detail));
        if let Ok(id) = HeaderValue::try_from(invocation) {
            to.insert(INVOCATION_ID, id);
        }
        if let Some(location) = self.location {
            location.write(to);
        }
        if let Some(seconds) = self.retry_after_s {
            to.insert(RETRY_AFTER, HeaderValue::from(seconds));
        }
        if self.kind == ErrorKind::Unauthenticated {
            // Not `Basic`: browsers would ask for the key, and send it with the requests of any function's pages.
            to.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer realm=\"muster\""));
        }
        if let Some(refusal) = refusal {
            response.extensions_mut().insert(refusal);
        }
        response
    }
}

/// Why a response is incomplete.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ResponseError {
    #[error("the function's response was interrupted")]
    Broken(#[source] BoxError),
    #[error("the function's deadline passed")]
    Deadline,
    #[error("the function's instance was removed")]
    Removed,
    #[error("the usage of the invocation could not be recorded")]
    Unrecorded(#[source] MeterError),
}

/// `Retry-After` of requests that lose their place in the queue.
pub(crate) const SOON_S: u64 = 1;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_are_listed_in_order() {
        for (index, kind) in ErrorKind::ALL.into_iter().enumerate() {
            assert_eq!(kind.index(), index, "{kind:?}");
            assert!(kind.status().is_client_error() || kind.status().is_server_error());
        }
    }

    #[test]
    fn the_state_includes_earlier_attempts() {
        use InvocationState::{NotStarted, Started, Unknown};
        for (last, earlier, state) in [
            (NotStarted, None, NotStarted),
            (NotStarted, Some(Started), Started),
            (NotStarted, Some(Unknown), Unknown),
            (Unknown, Some(Started), Unknown),
        ] {
            let mut error = InvocationError::not_started(ErrorKind::Unauthenticated, "revoked");
            error.state = last;
            assert_eq!(error.after(earlier).state, state, "{last:?} after {earlier:?}");
        }
    }
}
