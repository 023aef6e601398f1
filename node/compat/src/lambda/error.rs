//! Errors in the form that AWS clients read.

use axum::Json;
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use muster_api::ErrorCode;
use serde_json::json;

use crate::client::Refusal;

#[derive(Debug)]
pub(super) struct Error {
    name: &'static str,
    refusal: Refusal,
}

impl Error {
    pub(super) fn named(name: &'static str, refusal: Refusal) -> Self {
        Error { name, refusal }
    }

    pub(super) fn denied(name: &'static str, code: ErrorCode, detail: impl ToString) -> Self {
        Error::named(name, Refusal::new(code, detail).with_status(StatusCode::FORBIDDEN))
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        let name = match refusal.status.as_u16() {
            401 => return Error::denied("UnrecognizedClientException", refusal.code, refusal.detail),
            403 => "AccessDeniedException",
            404 => "ResourceNotFoundException",
            409 => "ResourceConflictException",
            412 => "PreconditionFailedException",
            413 => "RequestTooLargeException",
            429 => "TooManyRequestsException",
            ..500 => "InvalidParameterValueException",
            _ => "ServiceException",
        };
        Error { name, refusal }
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let Error { name, mut refusal } = self;
        let kind = if refusal.status.is_server_error() { "Service" } else { "User" };
        let mut body = json!({ "Type": kind, "Message": refusal.detail });
        if refusal.status == StatusCode::TOO_MANY_REQUESTS {
            body["Reason"] = json!(throttle_reason(refusal.code));
            refusal.retry_after.get_or_insert(1.into());
        }
        refusal.respond_with(([("x-amzn-errortype", name)], Json(body)))
    }
}

fn throttle_reason(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::FunctionConcurrencyLimited => "ReservedFunctionConcurrentInvocationLimitExceeded",
        ErrorCode::RateLimited | ErrorCode::BudgetThrottled | ErrorCode::TooManyChanges => {
            "CallerRateLimitExceeded"
        }
        _ => "ConcurrentInvocationLimitExceeded",
    }
}
