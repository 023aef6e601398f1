//! The recent failed, slow and sampled requests of a function.

use serde::{Deserialize, Serialize};

use crate::MissingNode;

/// A request is slow if it took at least this long.
pub const SLOW_REQUEST_MS: u64 = 1_000;
/// The default of the parameter `limit`.
pub const REQUESTS_LIMIT_DEFAULT: u32 = 100;
/// The largest value of the parameter `limit`.
pub const REQUESTS_LIMIT_MAX: u32 = 1_000;

/// `GET /v1/functions/{name}/requests`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct RecentRequests {
    /// Newest first.
    pub requests: Vec<RecentRequest>,
    /// Nodes whose requests are not included.
    pub missing_nodes: Vec<MissingNode>,
}

/// A request that has ended, or one attempt of an async invocation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct RecentRequest {
    /// When it arrived.
    pub time: String,
    /// Why it was kept: `failed`, `slow` or `sampled`.
    pub kind: String,
    /// The value for the `invocation` filter of the logs. Absent if the request was refused before it got one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub invocation_id: Option<String>,
    pub method: String,
    /// As the function sees it, without the query. A path of more than 128 bytes is cut off and ends with `…`.
    pub path: String,
    /// The account that sent it. Absent if it was anonymous, or refused before admission.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
    /// 499 if the client left before the response began.
    pub status: u16,
    /// The error code, if Muster made the response or the function's response was cut off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// How long it waited for a slot. Absent if it was refused before it needed one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_ms: Option<f64>,
    /// From its arrival to the end of its response, including the wait.
    pub duration_ms: f64,
    /// Whether it waited for an instance to start.
    pub cold_start: bool,
    /// Whether it is an attempt of an async invocation.
    #[serde(rename = "async")]
    pub is_async: bool,
    /// The version of `instance`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// Absent if no instance is known to have received it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<String>,
    /// The node at which it entered.
    pub node: u64,
}
