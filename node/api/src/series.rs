//! Recent traffic and resource use, merged from all nodes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// `GET /v1/series`. Each list of numbers has one value for each of `times`. The last step is still running.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Series {
    /// Absent for the sum of all functions that the caller may see.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub function: Option<String>,
    pub step_seconds: u64,
    /// When each step begins, in seconds since 1970, oldest first.
    pub times: Vec<u64>,
    /// The time of the response.
    pub to: String,
    /// Requests that ended in the step.
    pub requests: Vec<u64>,
    /// Those with 429 or 5xx, or whose response broke off.
    pub failures: Vec<u64>,
    /// Requests by status, such as `200`. `499`: the client left. Beyond the 16 most frequent ones, a class such as `4xx`.
    pub statuses: BTreeMap<String, Vec<u64>>,
    /// From a request's arrival to the end of its response. `null` without requests.
    pub p50_ms: Vec<Option<f64>>,
    pub p95_ms: Vec<Option<f64>>,
    pub p99_ms: Vec<Option<f64>>,
    /// The wait for a slot, which is 0 for a request that got one at once. `null` without requests.
    pub queue_wait_p50_ms: Vec<Option<f64>>,
    pub queue_wait_p95_ms: Vec<Option<f64>>,
    pub cold_starts: Vec<u64>,
    /// The mean number of ready instances that were awake.
    pub instances: Vec<f64>,
    /// The number of sleeping instances at the end of the step.
    pub sleeping: Vec<f64>,
    /// The busy part of the awake instances' slots, from 0 to 1. `null` without such instances.
    pub utilization: Vec<Option<f64>>,
    /// The mean memory that the awake instances used together.
    pub memory_bytes: Vec<u64>,
    /// The mean number of CPUs that they used together.
    pub cpu_cores: Vec<f64>,
    /// The whole range.
    pub totals: Totals,
    /// Oldest first.
    pub marks: Vec<Mark>,
    /// Nodes whose counts are not included, or only in part.
    pub missing_nodes: Vec<MissingNode>,
}

/// The requests that ended in a range of time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Totals {
    pub requests: u64,
    /// Those with 429 or 5xx, or whose response broke off.
    pub failures: u64,
    pub cold_starts: u64,
    /// `null` without requests.
    pub p50_ms: Option<f64>,
    pub p95_ms: Option<f64>,
    pub p99_ms: Option<f64>,
    pub queue_wait_p95_ms: Option<f64>,
}

/// Something that may explain a change in a series.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Mark {
    pub at: String,
    /// `at` in seconds since 1970.
    pub time: u64,
    /// `deploy`, `rollback`, `alias`, `scale`, `node_down` or `node_up`.
    pub kind: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub function: Option<String>,
    /// The version that a deployment or rollback made.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
    /// One line for people.
    pub text: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct MissingNode {
    pub node: u64,
    /// Such as `does not respond`.
    pub reason: String,
}

impl MissingNode {
    /// The reason for a node that does not keep series yet.
    pub const EARLIER_RELEASE: &str = "runs an earlier release";
}

/// `GET /v1/series/totals`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct RecentTotals {
    /// The time that was counted: the requested range, and the running step.
    pub seconds: f64,
    /// Of all functions that the caller may see.
    pub totals: Totals,
    /// Those with requests that ended or wait, by name.
    pub functions: Vec<FunctionTotals>,
    /// The nodes that are included.
    pub nodes: Vec<NodeTotals>,
    pub missing_nodes: Vec<MissingNode>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct FunctionTotals {
    pub function: String,
    /// Requests that wait for a slot now.
    pub waiting: u64,
    pub totals: Totals,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct NodeTotals {
    pub node: u64,
    /// The part of `totals.requests` that entered at this node.
    pub requests: u64,
}
