//! The stable codes of errors.

use std::fmt;

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use serde::{Deserialize, Serialize};

use crate::headers::ERROR_CODE;

macro_rules! error_codes {
    ($($status:literal $variant:ident $name:literal $meaning:literal,)*) => {
        /// Why a request failed. A code is never renamed or reused, and later releases add more.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
        #[cfg_attr(not(feature = "internal"), non_exhaustive)]
        pub enum ErrorCode {
            $(#[doc = $meaning] #[serde(rename = $name)] $variant,)*
        }

        impl ErrorCode {
            pub const ALL: &[ErrorCode] = &[$(ErrorCode::$variant),*];

            const fn row(self) -> (u16, &'static str, &'static str) {
                match self {
                    $(ErrorCode::$variant => ($status, $name, $meaning),)*
                }
            }
        }
    };
}

error_codes! {
    400 InvalidRequest "invalid_request" "The request is malformed.",
    400 InvalidBody "invalid_body"
        "The JSON body is malformed, or has an unknown field or a value of the wrong type.",
    400 InvalidQuery "invalid_query" "A query parameter is unknown, or its value is malformed.",
    400 InvalidName "invalid_name" "A name or an id does not have the required form.",
    400 InvalidField "invalid_field" "The value of `subject.field` is not allowed.",
    400 BodyTruncated "body_truncated" "The request body ended early.",
    400 DigestMismatch "digest_mismatch" "The uploaded package does not have the given digest.",
    400 InvalidPackage "invalid_package" "The uploaded package cannot be used.",
    400 NotInvocable "not_invocable" "The function is a worker, which takes no requests.",
    400 InvalidTenant "invalid_tenant"
        "The tenant is missing or malformed, or the function has no `tenants`.",
    401 Unauthenticated "unauthenticated" "The credentials are not accepted.",
    401 NoKey "no_key" "The request has no API key.",
    401 InvalidKey "invalid_key" "The API key is malformed, unknown or revoked, or expired more than a day ago.",
    401 KeyExpired "key_expired" "The API key has expired.",
    401 InvalidToken "invalid_token" "The token or code of the identity provider is not accepted.",
    401 InvalidSignature "invalid_signature"
        "The signature of a webhook or of a Lambda request is missing or wrong.",
    403 Forbidden "forbidden" "The caller may not do this.",
    403 NoGrant "no_grant"
        "`subject.account` needs a grant for `subject.action`, on `subject.function` if that is set.",
    403 RoleRequired "role_required" "`subject.account` needs another role, such as `subject.role`.",
    403 NotDeclared "not_declared"
        "The spec of the calling instance does not allow this in `calls` or `sends_events_to`.",
    403 OwnerChanged "owner_changed" "The function belongs to an account that the sender has not chosen.",
    404 NotFound "not_found" "The resource does not exist.",
    404 NoPath "no_path" "The API has no such path.",
    404 NoRoute "no_route" "No function is served under this host name and path.",
    404 NoFunction "no_function" "The function `subject.function` does not exist.",
    404 NoVersion "no_version" "The function has no such version, or no such alias to invoke.",
    404 NoAlias "no_alias" "The alias does not exist.",
    404 NoAccount "no_account" "The account `subject.account` does not exist.",
    404 NoNode "no_node" "The node does not exist.",
    404 NoPackage "no_package" "The package is not stored, or belongs to another account.",
    404 NoSecret "no_secret" "The secret does not exist.",
    404 NoPlan "no_plan" "The plan does not exist.",
    404 NoService "no_service" "The service does not exist.",
    404 NoVolume "no_volume" "The volume does not exist, or belongs to another account.",
    404 NoTenant "no_tenant" "The function has no such tenant.",
    404 NoInvocation "no_invocation" "The invocation does not exist, or is no longer kept.",
    404 NoResult "no_result" "The invocation has ended without a stored response.",
    405 MethodNotAllowed "method_not_allowed" "The path does not accept the method. See `Allow`.",
    408 RequestTooSlow "request_too_slow" "The headers or the body arrived too slowly.",
    409 Conflict "conflict" "The current state does not allow the change.",
    409 AlreadyExists "already_exists" "A resource with this name exists.",
    409 Stale "stale" "The resource has changed since it was read. Read it again.",
    409 LimitReached "limit_reached" "The change would exceed a limit of the cluster.",
    409 AccountLimitReached "account_limit_reached" "The change would exceed a limit of the account.",
    409 ConsequenceNotAllowed "consequence_not_allowed"
        "The change has a consequence that `allow` does not name. `consequences` lists all that it has.",
    409 UpgradePending "upgrade_pending" "Some nodes do not support the feature yet.",
    409 InvocationInProgress "invocation_in_progress"
        "An invocation with the same idempotency key has not ended.",
    412 PreconditionFailed "precondition_failed" "The `RevisionId` of a Lambda request is out of date.",
    413 BodyTooLarge "body_too_large" "The request body is too large.",
    413 ChangeTooLarge "change_too_large" "The change does not fit into a log entry.",
    414 UriTooLong "uri_too_long" "The path and query are too long.",
    415 UnsupportedMediaType "unsupported_media_type" "The format of the body is not supported.",
    421 WrongHost "wrong_host" "The dashboard is not served under this host name.",
    422 IdempotencyKeyReused "idempotency_key_reused" "The idempotency key was used for a different request.",
    429 TooManyRequests "too_many_requests"
        "A limit is reached. Callers without a key get this code for all limits of the owner.",
    429 RateLimited "rate_limited" "A limit of requests per second is reached.",
    429 ConcurrencyLimited "concurrency_limited"
        "A limit of concurrent requests of the account, or of callers without a key, is reached, or running requests have reserved the rest of a budget.",
    429 FunctionConcurrencyLimited "function_concurrency_limited"
        "The function's `in_flight` limit is reached.",
    429 BudgetExhausted "budget_exhausted" "The monthly budget or the prepaid credit is used up.",
    429 BudgetThrottled "budget_throttled"
        "The monthly budget is used up, and one request per second is served.",
    429 TooManyChanges "too_many_changes" "The account's `changes_per_minute` limit is reached.",
    429 QueueFull "queue_full" "Too many invocations are waiting.",
    429 TenantLimit "tenant_limit"
        "The tenant is new, and the function, its owner or the cluster has no room for another one.",
    429 Overloaded "overloaded" "The node has too much work of this kind.",
    431 HeadersTooLarge "headers_too_large" "The headers are too large or too many.",
    500 Internal "internal" "The node failed. See its log.",
    501 NotImplemented "not_implemented" "The operation or the transfer encoding is not supported.",
    502 NoResponse "no_response"
        "There is no response to return, for example of an earlier request with the same idempotency key.",
    502 CrashLoop "crash_loop" "The function keeps failing to start.",
    502 NotReleased "not_released"
        "The release command of the version has failed, or was skipped for a newer version.",
    502 FunctionAborted "function_aborted"
        "The instance or its node closed the connection, or sent an invalid response.",
    503 Unavailable "unavailable" "The node cannot serve the request now.",
    503 NoQuorum "no_quorum" "No leader or no quorum responded.",
    503 OutcomeUnknown "outcome_unknown" "The change was not confirmed in time, and may still take effect.",
    503 NoLease "no_lease" "The node has no permission lease.",
    503 NoCapacity "no_capacity" "No node has room for the instance or the request.",
    503 VolumeStranded "volume_stranded" "The app waits for the host that has the latest writes to its volume.",
    503 NotReplicated "not_replicated"
        "The function has responded, but its writes did not reach a majority in time. They may or may not be kept.",
    503 UsageNotRecorded "usage_not_recorded" "The usage of the invocation could not be recorded.",
    503 ShuttingDown "shutting_down" "The node is shutting down. A change may have taken effect.",
    503 ConnectionClosing "connection_closing"
        "The node is closing the connection, and did not start the request.",
    504 DeadlineExceeded "deadline_exceeded" "The function's deadline passed.",
    507 DiskFull "disk_full" "The node's disk is nearly full.",
}

impl ErrorCode {
    /// The code as it is sent, such as `no_grant`.
    pub const fn as_str(self) -> &'static str {
        self.row().1
    }

    /// The status with which Muster's own API returns it.
    pub fn status(self) -> StatusCode {
        StatusCode::from_u16(self.row().0).expect("the table holds valid statuses")
    }

    /// The description in the reference, in Markdown.
    pub const fn meaning(self) -> &'static str {
        self.row().2
    }

    /// The code for an error of which only the status is known: the first one with this status.
    pub fn general(status: u16) -> Self {
        match Self::ALL.iter().find(|code| code.row().0 == status) {
            None if status >= 500 => ErrorCode::Internal,
            // The only code of 422 says more than the status does.
            None | Some(ErrorCode::IdempotencyKeyReused) => ErrorCode::InvalidRequest,
            Some(code) => *code,
        }
    }

    /// The code with this name, if this release knows it.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|code| code.as_str() == name)
    }

    /// The code in `Muster-Error-Code`, if this release knows it.
    pub fn from_headers(headers: &HeaderMap) -> Option<Self> {
        Self::from_name(headers.get(ERROR_CODE)?.to_str().ok()?)
    }

    /// The header `Muster-Error-Code` with this code.
    pub fn header(self) -> (HeaderName, HeaderValue) {
        (HeaderName::from_static(ERROR_CODE), HeaderValue::from_static(self.as_str()))
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A string and not an `enum`, with which generated clients would fail on the codes of later releases.
#[cfg(feature = "openapi")]
impl utoipa::PartialSchema for ErrorCode {
    fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
        let item = |code: &Self| format!("* `{code}` ({}): {}", code.row().0, code.meaning());
        let list = Self::ALL.iter().map(item).collect::<Vec<_>>().join("\n");
        utoipa::openapi::ObjectBuilder::new()
            .schema_type(utoipa::openapi::Type::String)
            .description(Some(format!("Why a request failed. Later releases add codes.\n\n{list}")))
            .examples(Self::ALL.iter().map(|code| code.as_str()))
            .into()
    }
}

#[cfg(feature = "openapi")]
impl utoipa::ToSchema for ErrorCode {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reference_lists_exactly_these_codes() {
        let page = include_str!("../../../docs/reference/errors.md");
        let listed: Vec<_> = page.lines().filter(|line| line.starts_with("| `")).collect();
        let row = |code: &ErrorCode| format!("| `{code}` | {} | {} |", code.row().0, code.meaning());
        assert_eq!(listed, ErrorCode::ALL.iter().map(row).collect::<Vec<_>>());
    }

    #[test]
    fn names_are_distinct_and_in_snake_case() {
        for &code in ErrorCode::ALL {
            assert_eq!(ErrorCode::from_name(code.as_str()), Some(code));
            assert!(code.as_str().bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_'), "{code}");
        }
    }
}
