//! Errors, as problem details according to RFC 9457.

use std::fmt;

use serde::{Deserialize, Serialize};

pub const PROBLEM_JSON: &str = "application/problem+json";

/// Problem details according to RFC 9457. Its successor, [`ProblemDetails`](crate::ProblemDetails), also has the code.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Problem {
    /// The HTTP status.
    pub status: u16,
    /// The kind of problem. It is the same for each occurrence.
    pub title: String,
    /// What went wrong. Names the field, function or account.
    pub detail: String,
    /// The failed invocation. Only in responses to invocations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub invocation_id: Option<String>,
    /// Whether the function may have run. Only in responses to invocations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub invocation_state: Option<InvocationState>,
}

/// Whether the function of a failed invocation may have run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum InvocationState {
    /// The function did not receive the request, which can be retried safely.
    NotStarted,
    /// The function received the request. Whether it finished is unknown.
    Started,
    /// The function may have received the request.
    Unknown,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({}): {}", self.title, self.status, self.detail)
    }
}
