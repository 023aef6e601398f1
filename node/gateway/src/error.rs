//! All errors of invocations, and the HTTP responses for them.

use http::header::{CONTENT_TYPE, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderMap, Response, StatusCode};
use muster_api::{ErrorCode, ErrorSummary, InvocationState, Problem, ProblemSubject};
use muster_core::accounts::{Action, Role};
use muster_core::ids::{AccountName, FunctionName, InstanceId, NodeId};
use muster_core::private::{Clearance, Private};
use muster_net::{Body, BoxError};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde::{Deserialize, Serialize};

use crate::deps::MeterError;
use crate::headers::header_value::printable;
use crate::headers::{COLD_START, INSTANCE, INVOCATION_ID, NODE, VERSION};
use crate::proxy::right::RightError;

/// The clients of OpenAI and Anthropic repeat a request after 5xx, unless this header forbids it.
const SHOULD_RETRY: &str = "x-should-retry";
const GRPC_DEADLINE_EXCEEDED: &str = "4";
/// What must be percent-encoded in `grpc-message`, besides all that is not ASCII.
const GRPC_ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// Why an authenticated caller was refused, in the extensions of a response, for the node's log.
#[derive(Clone, Debug)]
pub struct Refusal(pub String);

impl Refusal {
    /// The code and subject for an account that may not do `action`: it lacks a grant, or its role excludes one.
    pub fn of_action(
        account: &AccountName,
        role: Role,
        action: Action,
        function: Option<&FunctionName>,
    ) -> (ErrorCode, ProblemSubject) {
        if !role.may_be_granted(action) {
            return Refusal::of_role(account, |role| role.may_be_granted(action));
        }
        let action = match action {
            Action::Invoke => "invoke",
            Action::Manage => "manage",
        };
        let mut subject = ProblemSubject::default().with_account(account).with_action(action);
        subject.function = function.map(ToString::to_string);
        (ErrorCode::NoGrant, subject)
    }

    /// The code and subject for an account that needs a role for which `is_able` holds.
    pub fn of_role(account: &AccountName, is_able: impl Fn(Role) -> bool) -> (ErrorCode, ProblemSubject) {
        let lesser =
            [Role::User, Role::Invoker, Role::Developer, Role::Operator, Role::Billing, Role::Auditor];
        let role = lesser.into_iter().find(|role| is_able(*role)).unwrap_or(Role::Admin);
        (ErrorCode::RoleRequired, ProblemSubject::default().with_account(account).with_role(role))
    }
}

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
    /// The tenant belongs to a deleted account of the caller's name.
    Conflict,
    /// The function has responded, but what it had written did not reach a majority.
    NotReplicated,
}

impl ErrorKind {
    /// Whether the cause may be that this replica has not applied a recent change yet.
    pub(crate) fn may_be_stale(self) -> bool {
        matches!(self, ErrorKind::Unauthenticated | ErrorKind::Forbidden | ErrorKind::NoFunction)
    }

    pub(crate) const ALL: [ErrorKind; 18] = [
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
        ErrorKind::Conflict,
        ErrorKind::NotReplicated,
    ];

    /// The default code, the title and the metrics label.
    const fn row(self) -> (ErrorCode, &'static str, &'static str) {
        match self {
            ErrorKind::Malformed => (ErrorCode::InvalidRequest, "Malformed request", "malformed"),
            ErrorKind::Unauthenticated => (ErrorCode::InvalidKey, "Not authenticated", "unauthenticated"),
            ErrorKind::Forbidden => (ErrorCode::Forbidden, "Not permitted", "forbidden"),
            ErrorKind::NoFunction => (ErrorCode::NoFunction, "No such function", "no_function"),
            ErrorKind::BodyTooSlow => (ErrorCode::RequestTooSlow, "Request body too slow", "body_too_slow"),
            ErrorKind::BodyTooLarge => (ErrorCode::BodyTooLarge, "Request body too large", "body_too_large"),
            ErrorKind::QueueFull => (ErrorCode::QueueFull, "Queue full", "queue_full"),
            ErrorKind::RateLimited => (ErrorCode::TooManyRequests, "Too many requests", "rate_limited"),
            ErrorKind::CrashLoop => (ErrorCode::CrashLoop, "Function fails to start", "crash_loop"),
            ErrorKind::Broken => (ErrorCode::FunctionAborted, "Function broke off", "broken"),
            ErrorKind::NoLease => (ErrorCode::NoLease, "No permission lease", "no_lease"),
            ErrorKind::NoQuorum => (ErrorCode::NoQuorum, "No quorum", "no_quorum"),
            ErrorKind::NoCapacity => (ErrorCode::NoCapacity, "No capacity", "no_capacity"),
            ErrorKind::Unrecorded => (ErrorCode::UsageNotRecorded, "Usage not recorded", "unrecorded"),
            ErrorKind::Deadline => (ErrorCode::DeadlineExceeded, "Deadline passed", "deadline"),
            ErrorKind::ClientGone => (ErrorCode::BodyTruncated, "Request body broke off", "client_gone"),
            ErrorKind::Conflict => (ErrorCode::Conflict, "Tenant not available", "conflict"),
            ErrorKind::NotReplicated => (ErrorCode::NotReplicated, "Writes not replicated", "not_replicated"),
        }
    }

    pub(crate) fn status(self) -> StatusCode {
        self.row().0.status()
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
    pub(crate) reason: Option<Private>,
    pub(crate) retry_after_s: Option<u64>,
    #[serde(rename = "place")]
    pub(crate) location: Option<Location>,
    /// Replaces the code of `kind`. Only the entry node finds such causes, so it is not sent between nodes.
    #[serde(skip)]
    cause: Option<Box<(ErrorCode, ProblemSubject)>>,
}

impl InvocationError {
    fn new(kind: ErrorKind, state: InvocationState, detail: impl Into<String>) -> Self {
        let detail = detail.into();
        InvocationError {
            kind,
            state,
            detail,
            reason: None,
            retry_after_s: None,
            location: None,
            cause: None,
        }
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

    pub(crate) fn with_code(self, code: ErrorCode) -> Self {
        self.with_cause((code, ProblemSubject::default()))
    }

    pub(crate) fn with_cause(mut self, cause: (ErrorCode, ProblemSubject)) -> Self {
        debug_assert_eq!(cause.0.status(), self.kind.status());
        self.cause = Some(Box::new(cause));
        self
    }

    pub(crate) fn code(&self) -> ErrorCode {
        self.cause.as_ref().map_or(self.kind.row().0, |cause| cause.0)
    }

    /// Whether a newer state may lead to another decision: a key, function, grant or tenant may have changed through another
    /// node a moment ago, or a private version may have drained.
    pub(crate) fn may_be_stale(&self) -> bool {
        self.kind.may_be_stale()
            || self.kind == ErrorKind::Conflict
            || matches!(
                self.code(),
                ErrorCode::Unavailable | ErrorCode::InvalidTenant | ErrorCode::TenantLimit
            )
    }

    pub(crate) fn at(mut self, location: Location) -> Self {
        self.location = Some(location);
        self
    }

    /// Adds the state after earlier attempts: the invocation may have started then, even if the last attempt did not.
    pub(crate) fn after(mut self, earlier: Option<InvocationState>) -> Self {
        if let InvocationState::NotStarted = self.state
            && let Some(earlier) = earlier
        {
            self.state = earlier;
        }
        self
    }

    pub(crate) fn retry_after(mut self, seconds: u64) -> Self {
        self.retry_after_s = Some(seconds);
        self
    }

    pub(crate) fn with_reason(mut self, reason: Option<Private>) -> Self {
        self.reason = reason;
        self
    }

    /// Appends the reason to the detail if the caller manages the function, otherwise removes it.
    pub(crate) fn disclosed(mut self, clearance: Option<Clearance>) -> Self {
        if let Some((reason, clearance)) = self.reason.take().zip(clearance) {
            self.detail = format!("{}: {}", self.detail, reason.reveal(clearance));
        }
        self
    }

    /// gRPC clients take a 504 for `UNAVAILABLE`, which they commonly retry. So a request that may have run until its deadline
    /// gets `DEADLINE_EXCEEDED` instead, in a response without a body ("Trailers-Only").
    pub(crate) fn into_grpc_response(self, invocation: &str) -> Response<Body> {
        if self.kind != ErrorKind::Deadline || self.state == InvocationState::NotStarted {
            return self.into_response(invocation);
        }
        let message = utf8_percent_encode(&self.detail, GRPC_ESCAPED).to_string();
        let mut response = self.into_response(invocation).map(|_| Body::empty());
        *response.status_mut() = StatusCode::OK;
        let to = response.headers_mut();
        to.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        to.insert("grpc-status", HeaderValue::from_static(GRPC_DEADLINE_EXCEEDED));
        to.insert("grpc-message", printable(&message));
        response
    }

    pub(crate) fn into_response(self, invocation: &str) -> Response<Body> {
        let mut problem = Problem::new(self.code(), self.kind.row().1, self.detail);
        problem.subject = self.cause.map(|cause| cause.1).unwrap_or_default();
        problem.invocation_id = Some(invocation.to_owned());
        problem.invocation_state = Some(self.state);
        problem.error = Some(ErrorSummary::of(&problem));
        let mut response = problem.to_response().map(Body::from);
        let to = response.headers_mut();
        if self.state != InvocationState::NotStarted {
            to.insert(SHOULD_RETRY, HeaderValue::from_static("false"));
        }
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
    #[error("what the function had written could not be replicated")]
    NotReplicated,
    #[error(transparent)]
    Right(RightError),
}

impl ResponseError {
    /// The code that the client would have got if the response had not begun.
    pub(crate) fn code(&self) -> ErrorCode {
        match self {
            ResponseError::Broken(_) | ResponseError::Removed => ErrorCode::FunctionAborted,
            ResponseError::Deadline => ErrorCode::DeadlineExceeded,
            ResponseError::Unrecorded(_) => ErrorCode::UsageNotRecorded,
            ResponseError::NotReplicated => ErrorCode::NotReplicated,
            ResponseError::Right(RightError::Revoked) => ErrorCode::Forbidden,
            ResponseError::Right(RightError::NoLease) => ErrorCode::NoLease,
        }
    }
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
    fn grpc_clients_may_retry_a_timeout_only_if_the_function_has_not_run() {
        for (error, status, grpc_status) in [
            (InvocationError::started(ErrorKind::Deadline, "late"), 200, Some("4")),
            (InvocationError::unknown(ErrorKind::Deadline, "one\nand ü"), 200, Some("4")),
            (InvocationError::not_started(ErrorKind::Deadline, "queued"), 504, None),
            (InvocationError::started(ErrorKind::Broken, "crashed"), 502, None),
        ] {
            let response = error.into_grpc_response("id");
            let found = response.headers().get("grpc-status").map(|value| value.to_str().unwrap());
            assert_eq!((response.status().as_u16(), found), (status, grpc_status));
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
