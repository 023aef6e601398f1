//! Refused requests.

use axum::response::{IntoResponse, Response};
use http::header::RETRY_AFTER;
use http::{HeaderValue, StatusCode};
use muster_api::{ErrorCode, InvocationState, Problem, ProblemSubject};

use crate::read_bytes;

/// A problem may quote a value of the request, whose body is smaller than this.
const PROBLEM_MAX_BYTES: usize = 16 << 20;

/// A request that the API or one of its front ends has refused. Each front end writes the body in its own form.
#[derive(Debug)]
pub struct Refusal {
    pub status: StatusCode,
    pub code: ErrorCode,
    pub title: String,
    pub detail: String,
    pub invocation_state: Option<InvocationState>,
    pub retry_after: Option<HeaderValue>,
    pub subject: Box<ProblemSubject>,
}

impl Refusal {
    /// A refusal with the status of its code.
    pub fn new(code: ErrorCode, detail: impl ToString) -> Self {
        let status = code.status();
        let detail = detail.to_string();
        let title = status.canonical_reason().unwrap_or_default().to_owned();
        Refusal {
            status,
            code,
            title,
            detail,
            invocation_state: None,
            retry_after: None,
            subject: Box::default(),
        }
    }

    pub fn invalid(detail: impl ToString) -> Self {
        Refusal::new(ErrorCode::InvalidRequest, detail)
    }

    pub fn missing(detail: impl ToString) -> Self {
        Refusal::new(ErrorCode::NotFound, detail)
    }

    pub fn internal(detail: impl ToString) -> Self {
        Refusal::new(ErrorCode::Internal, detail)
    }

    /// For a protocol that has another status for this cause.
    #[must_use]
    pub fn with_status(self, status: StatusCode) -> Self {
        Refusal { status, ..self }
    }

    /// Reads an error response.
    pub async fn of(response: Response) -> Self {
        let status = response.status();
        let retry_after = response.headers().get(RETRY_AFTER).cloned();
        let code = ErrorCode::from_headers(response.headers()).unwrap_or(ErrorCode::general(status.as_u16()));
        let body = read_bytes(response, PROBLEM_MAX_BYTES).await.unwrap_or_default();
        match serde_json::from_slice(&body) {
            Ok(Problem { title, detail, invocation_state, subject, .. }) => Refusal {
                status,
                code,
                title,
                detail,
                invocation_state,
                retry_after,
                subject: Box::new(subject),
            },
            Err(_) if body.is_empty() => Refusal::new(code, status).with_status(status),
            Err(_) => Refusal::new(code, String::from_utf8_lossy(&body)).with_status(status),
        }
    }

    /// The response with the status, the code and `Retry-After`.
    pub fn respond_with(&self, body: impl IntoResponse) -> Response {
        let mut response = (self.status, [self.code.header()], body).into_response();
        response.headers_mut().extend(self.retry_after.clone().map(|seconds| (RETRY_AFTER, seconds)));
        response
    }
}
