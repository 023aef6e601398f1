//! Async invocations, schedules and events.

use std::fmt;

use serde::{Deserialize, Serialize};

/// An async invocation, or a synchronous one with an idempotency key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct InvocationStatus {
    pub id: String,
    pub function: String,
    /// The account that is charged.
    pub account: String,
    pub state: CallState,
    /// Why it was made: `request`, `callback`, `destination`, `schedule` or `event`.
    pub cause: String,
    /// The method of the request. Only in the response about a single invocation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub method: Option<String>,
    /// Path and query as the function sees them, or the URL of a callback. Only in the response about a single invocation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// The number of attempts so far.
    pub attempts: u32,
    /// The time that all attempts took together, in milliseconds.
    pub run_ms: u64,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub accepted_at: String,
    /// When the next attempt begins, or could begin if the function had a free slot.
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub next_attempt_at: Option<String>,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub ended_at: Option<String>,
    /// The HTTP status of the last response.
    pub status: Option<u16>,
    /// Why the last attempt failed.
    pub problem: Option<String>,
    /// Invocations that deliver the response to a URL or another function.
    pub deliveries: Vec<String>,
    /// The nodes on which its last attempt may still run, after a timeout, a cancellation or the loss of a node. Its retry
    /// and the next invocation with its ordering key wait for them. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stopping_on: Vec<u64>,
    /// The tenant that gets the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub tenant: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub enum CallState {
    /// Waits for its first attempt.
    Queued,
    Running,
    /// Waits for a retry.
    Retrying,
    Succeeded,
    /// A dead letter: it failed and is not retried any more. It can be redriven.
    Dead,
    /// A synchronous invocation that failed.
    Failed,
    Cancelled,
}

impl fmt::Display for CallState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            CallState::Queued => "queued",
            CallState::Running => "running",
            CallState::Retrying => "retrying",
            CallState::Succeeded => "succeeded",
            CallState::Dead => "dead",
            CallState::Failed => "failed",
            CallState::Cancelled => "cancelled",
        })
    }
}

/// The secret with which callbacks are signed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct WebhookSecret {
    /// As the Standard Webhooks libraries take it: `whsec_` and base64.
    pub secret: String,
}

/// A schedule with its next due times and last runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct ScheduleStatus {
    /// Only in the list of all schedules.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub function: Option<String>,
    pub name: String,
    pub cron: String,
    pub time_zone: String,
    pub paused: bool,
    /// The next five due times. Empty while the schedule is paused.
    pub next: Vec<String>,
    /// The last ten runs, the newest first: scheduled and manual ones.
    pub runs: Vec<ScheduleRun>,
}

/// A run of a schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct ScheduleRun {
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub due: String,
    /// The invocation. Absent if the run was skipped.
    pub invocation: Option<String>,
    /// The state of the invocation. Absent if the run was skipped, or the invocation is no longer kept.
    pub state: Option<CallState>,
    /// The HTTP status of the function's last response.
    pub status: Option<u16>,
}

/// The invocations that events caused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Deliveries {
    /// One for each event and function. A repeated event has the invocation of the first one.
    pub invocations: Vec<String>,
}
