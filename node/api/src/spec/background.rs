//! The tables of a spec for async invocations, schedules and events.

use serde::{Deserialize, Serialize};

use crate::spec::printed::{Printed, printed};

/// Limits on the function's async invocations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Background {
    /// How many async invocations run at the same time, at least 1. If absent, `scaling.max` times `concurrency`.
    /// Those on draining instances count too.
    pub concurrency: Option<u32>,
    /// How long after it was accepted an invocation may still begin an attempt, in milliseconds: 1,000 to 86,400,000.
    /// After that it becomes a dead letter. If absent, 24 hours.
    pub max_age_ms: Option<u64>,
}

printed!(Background; shown: concurrency, max_age_ms);

/// How async invocations are retried. An attempt is retried if the function returns 408, 425, 429 or 5xx, or does not
/// respond. After any other 4xx, or after the last retry, the invocation becomes a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Retry {
    /// The number of attempts, including the first: 1 to 100. Waiting for a rate limit, a budget or a free instance
    /// uses no attempt.
    pub attempts: u32,
    /// The backoff after the first attempt, in milliseconds: 1 to `max_wait_ms`. It doubles with each retry, with up to
    /// 25 % of jitter.
    pub min_wait_ms: u64,
    /// The longest backoff, in milliseconds: 1 to 43,200,000 (12 hours). A function can ask for a longer one with
    /// `Retry-After`.
    pub max_wait_ms: u64,
}

printed!(Retry; shown: attempts, min_wait_ms, max_wait_ms);

impl Default for Retry {
    fn default() -> Self {
        Retry { attempts: 5, min_wait_ms: 1_000, max_wait_ms: 300_000 }
    }
}

/// Invokes the function on a cron schedule. Each run is an async invocation, so it is retried if it fails. Its request
/// is a CloudEvent whose `ce-time` is the due time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Schedule {
    /// The schedule's name, unique within the function.
    pub name: String,
    /// A cron expression with five fields, or six with seconds first, or one of `@hourly`, `@daily`, `@weekly`,
    /// `@monthly` and `@yearly`, or an interval such as `@every 90m`. It may begin with `CRON_TZ=NAME`.
    pub cron: String,
    /// The IANA time zone of the expression, such as `Europe/Berlin`. A time that daylight saving skips is due right
    /// after the change, and a repeated time is due once. Expressions with `*` or a step in the hours or minutes follow
    /// real time.
    #[serde(default = "utc")]
    #[cfg_attr(feature = "openapi", schema(default = utc))]
    pub time_zone: String,
    /// The request body. A string is sent as it is, any other value as JSON.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Object>))]
    pub body: Option<serde_json::Value>,
    /// What happens if a run is due before the previous one has ended. A run that waits for a retry has not ended.
    #[serde(default)]
    pub overlap: Overlap,
    /// What happens to due times that were missed by more than a minute, because the cluster was unavailable.
    #[serde(default)]
    pub catch_up: CatchUp,
    /// A shell command that each run starts in a new instance, instead of sending a request. The run fails unless it exits with
    /// code 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
}

impl Schedule {
    pub fn new(name: impl Into<String>, cron: impl Into<String>) -> Self {
        Schedule {
            name: name.into(),
            cron: cron.into(),
            time_zone: utc(),
            body: None,
            overlap: Overlap::default(),
            catch_up: CatchUp::default(),
            command: None,
        }
    }
}

printed!(Schedule; shown: name, cron, time_zone, overlap, catch_up; hidden: body, command);

/// What happens if a schedule is due while its last run has not ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub enum Overlap {
    /// The new run is skipped.
    #[default]
    Skip,
    /// The new run starts when the previous one has ended.
    Queue,
    /// Both run at the same time.
    Allow,
}

impl Printed for Overlap {}

/// What happens to due times that were missed by more than a minute, because the cluster was unavailable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub enum CatchUp {
    /// They are skipped.
    None,
    /// Only the newest one runs.
    #[default]
    One,
    /// All of them run, one after the other unless `overlap` is `allow`.
    All,
}

impl Printed for CatchUp {}

/// Selects CloudEvents that are sent to `POST /events`. A filter needs at least one attribute, and all of its
/// attributes must match. A string that ends with `*` matches by prefix; `*` is allowed nowhere else.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct EventFilter {
    /// The event's `source`, such as `/shop`.
    pub source: Option<String>,
    /// The event's `type`, such as `order.*`.
    #[serde(rename = "type")]
    pub kind: Option<String>,
    /// The event's `subject`.
    pub subject: Option<String>,
}

printed!(EventFilter; shown: source, kind as "type", subject);

/// Marks a function with `sends_events_to` as a connector, whose backlog stays in its broker. `muster connect` sets it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Connector {
    /// The broker's URL, without credentials and options.
    pub from: String,
    /// The alias of the target, as `muster connect` lists it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alias: Option<String>,
}

printed!(Connector; shown: from, alias);

fn utc() -> String {
    "UTC".to_owned()
}
