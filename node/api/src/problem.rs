//! Errors, as problem details according to RFC 9457.

use std::fmt;

use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use serde::{Deserialize, Serialize};

use crate::{Consequence, ErrorCode};

pub const PROBLEM_JSON: &str = "application/problem+json";

/// Problem details according to RFC 9457, with a code for programs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Problem {
    /// The HTTP status.
    pub status: u16,
    // A replayed response that an earlier release has stored has it only in the header.
    #[serde(default = "unstated_code")]
    pub code: ErrorCode,
    /// The kind of problem. It is the same for each occurrence.
    pub title: String,
    /// What went wrong. Names the field, function or account. The wording may change.
    pub detail: String,
    #[serde(default, skip_serializing_if = "ProblemSubject::is_empty")]
    pub subject: ProblemSubject,
    /// The failed invocation. Only in responses to invocations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub invocation_id: Option<String>,
    /// Whether the function may have run. Only in responses to invocations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub invocation_state: Option<InvocationState>,
    /// The same for the clients of OpenAI's protocol. Only in responses to invocations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<ErrorSummary>,
}

fn unstated_code() -> ErrorCode {
    ErrorCode::Internal
}

/// A problem in the form that the clients of OpenAI's protocol read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct ErrorSummary {
    /// The problem's `detail`.
    pub message: String,
    /// The problem's `code`.
    pub code: String,
}

impl ErrorSummary {
    pub fn of(problem: &Problem) -> Self {
        ErrorSummary { message: problem.detail.clone(), code: problem.code.as_str().to_owned() }
    }
}

/// What a problem is about. The description of a code names the fields that come with it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct ProblemSubject {
    /// The name of an account.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
    /// The name of a function.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub function: Option<String>,
    /// The action of the missing grant: `invoke` or `manage`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub action: Option<String>,
    /// A role that is sufficient. It is `admin` only if no other is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// The path of a field, such as `scaling.max`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
    /// What the request must allow.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub consequences: Vec<Consequence>,
}

impl Problem {
    /// A problem with the status of its code.
    pub fn new(code: ErrorCode, title: impl Into<String>, detail: impl Into<String>) -> Self {
        Problem {
            status: code.status().as_u16(),
            code,
            title: title.into(),
            detail: detail.into(),
            subject: ProblemSubject::default(),
            invocation_id: None,
            invocation_state: None,
            error: None,
        }
    }

    /// The response with this document, and with its code in `Muster-Error-Code`.
    pub fn to_response(&self) -> Response<Vec<u8>> {
        let mut response = Response::new(serde_json::to_vec(self).expect("a problem is plain data"));
        *response.status_mut() = StatusCode::from_u16(self.status).unwrap_or(self.code.status());
        response
            .headers_mut()
            .extend([(CONTENT_TYPE, HeaderValue::from_static(PROBLEM_JSON)), self.code.header()]);
        response
    }
}

impl ProblemSubject {
    #[must_use]
    pub fn with_account(self, account: impl ToString) -> Self {
        ProblemSubject { account: Some(account.to_string()), ..self }
    }

    #[must_use]
    pub fn with_function(self, function: impl ToString) -> Self {
        ProblemSubject { function: Some(function.to_string()), ..self }
    }

    #[must_use]
    pub fn with_action(self, action: impl ToString) -> Self {
        ProblemSubject { action: Some(action.to_string()), ..self }
    }

    #[must_use]
    pub fn with_role(self, role: impl ToString) -> Self {
        ProblemSubject { role: Some(role.to_string()), ..self }
    }

    #[must_use]
    pub fn with_field(self, field: impl ToString) -> Self {
        ProblemSubject { field: Some(field.to_string()), ..self }
    }

    fn is_empty(&self) -> bool {
        *self == ProblemSubject::default()
    }
}

/// Whether the function of a failed invocation may have run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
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
