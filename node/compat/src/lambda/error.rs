//! Errors in the form that AWS clients read.

use axum::Json;
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use http::header::RETRY_AFTER;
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

    pub(super) fn denied(name: &'static str, detail: impl ToString) -> Self {
        Error::named(name, Refusal::new(StatusCode::FORBIDDEN, detail))
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        let name = match refusal.status.as_u16() {
            401 => return Error::denied("UnrecognizedClientException", refusal.detail),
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
        let Refusal { status, detail, mut retry_after, .. } = self.refusal;
        let mut body =
            json!({ "Type": if status.is_server_error() { "Service" } else { "User" }, "Message": detail });
        if status == StatusCode::TOO_MANY_REQUESTS {
            body["Reason"] = json!(throttle_reason(&detail));
            retry_after.get_or_insert(1.into());
        }
        let mut response = (status, [("x-amzn-errortype", self.name)], Json(body)).into_response();
        response.headers_mut().extend(retry_after.map(|seconds| (RETRY_AFTER, seconds)));
        response
    }
}

/// Clients only show the reason, so a guess from the text does no harm.
fn throttle_reason(detail: &str) -> &'static str {
    if detail.contains("function") && detail.contains("`in_flight`") {
        "ReservedFunctionConcurrentInvocationLimitExceeded"
    } else if detail.contains("second") || detail.contains("minute") {
        "CallerRateLimitExceeded"
    } else {
        "ConcurrentInvocationLimitExceeded"
    }
}
