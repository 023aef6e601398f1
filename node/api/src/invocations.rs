//! Invocations in the background.

use std::fmt;

use serde::{Deserialize, Serialize};

/// An invocation that no client waits for, or one with an idempotency key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct InvocationStatus {
    pub id: String,
    pub function: String,
    /// The account that is charged.
    pub account: String,
    pub state: CallState,
    /// Why it was made: `request`, `callback`, `destination`, `schedule` or `event`.
    pub cause: String,
    /// The method of the request. Only in the answer about a single invocation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub method: Option<String>,
    /// Path and query as the function sees them, or the URL of a callback. Only in the answer about a single invocation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// How often the function was called for it.
    pub attempts: u32,
    /// The time that all attempts took together, in milliseconds.
    pub run_ms: u64,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub accepted_at: String,
    /// When the next attempt begins, or could begin if the function had room.
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub next_attempt_at: Option<String>,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub ended_at: Option<String>,
    /// The status of the last answer.
    pub status: Option<u16>,
    /// Why the last attempt failed.
    pub problem: Option<String>,
    /// Invocations that deliver the answer to a URL or another function.
    pub deliveries: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum CallState {
    /// Waits for its first attempt.
    Queued,
    Running,
    /// Waits for another attempt.
    Retrying,
    Succeeded,
    /// Its attempts are used up. It can be sent again.
    Dead,
    /// It failed, and its client waited for the answer.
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
pub struct WebhookSecret {
    /// As the Standard Webhooks libraries take it: `whsec_` and base64.
    pub secret: String,
}

/// How often calls in the background are tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Retry {
    /// The number of attempts, including the first one.
    pub attempts: u32,
    /// The pause after the first attempt, in milliseconds. It doubles with each further one.
    pub min_wait_ms: u64,
    /// The longest pause, in milliseconds. A function can ask for a longer one with `Retry-After`.
    pub max_wait_ms: u64,
}

impl Default for Retry {
    fn default() -> Self {
        Retry { attempts: 5, min_wait_ms: 1_000, max_wait_ms: 300_000 }
    }
}

/// Calls a function by the clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Schedule {
    /// Unique in the function.
    pub name: String,
    /// A cron pattern of five fields, or six with seconds first, or `@hourly`, `@daily`, `@weekly`, `@monthly`, `@yearly`.
    pub cron: String,
    /// The time zone of the pattern, such as `Europe/Berlin`.
    #[serde(default = "utc")]
    #[cfg_attr(feature = "openapi", schema(default = utc))]
    pub time_zone: String,
    /// The body of the requests: a text, or any other value, which is sent as JSON.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Object>))]
    pub body: Option<serde_json::Value>,
    #[serde(default)]
    pub overlap: Overlap,
    #[serde(default)]
    pub catch_up: CatchUp,
}

fn utc() -> String {
    "UTC".to_owned()
}

/// What happens if a schedule is due while its last run has not ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Overlap {
    /// There is no run for this time.
    #[default]
    Skip,
    /// The run begins when the last one has ended.
    Queue,
    /// Both run at the same time.
    Allow,
}

/// What happens with due times that passed more than a minute ago, because the cluster did not work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum CatchUp {
    /// They have no run.
    #[default]
    None,
    /// They have one run together.
    One,
    /// Each has its run.
    All,
}

/// A schedule with its next due times and last runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ScheduleStatus {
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
pub struct ScheduleRun {
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub due: String,
    /// The invocation. Absent if the run was skipped.
    pub invocation: Option<String>,
    /// The state of the invocation. Absent if the run was skipped, or the invocation is no longer kept.
    pub state: Option<CallState>,
    /// The status of the function's last answer.
    pub status: Option<u16>,
}

/// Selects events whose attributes all match. A text that ends with `*` matches all that begin like it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct EventFilter {
    pub source: Option<String>,
    #[serde(rename = "type")]
    pub kind: Option<String>,
    pub subject: Option<String>,
}

/// The invocations that events caused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Deliveries {
    /// One for each event and function. A repeated event has the invocation of the first one.
    pub invocations: Vec<String>,
}
