//! Usage of functions.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The usage of one function by one account in one period.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Usage {
    /// The account that is charged.
    pub account: String,
    pub function: String,
    /// The length of the period. It is longer than requested if only the sum of a longer period is kept.
    pub period: Grain,
    /// The start of the period. Absent for a total.
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub from: Option<String>,
    /// Invocations by this account that ended in the period.
    pub invocations: u64,
    /// Invocations without a response from the function.
    pub failures: u64,
    /// Invocations for which the function returned 5xx.
    #[serde(default)]
    pub errors: u64,
    /// Invocations that waited for the launch of an instance.
    pub cold_starts: u64,
    /// The time that instances spent on the invocations, in milliseconds.
    pub busy_ms: u64,
    /// Busy time multiplied by the instances' memory, in mebibyte-milliseconds.
    pub memory_mb_ms: u64,
    pub request_bytes: u64,
    pub response_bytes: u64,
    /// Instance time that this account pays for, in milliseconds. Includes the start of instances, and running
    /// instances until now.
    pub instance_ms: u64,
    /// Instance time multiplied by the instances' memory, in mebibyte-milliseconds.
    pub instance_memory_mb_ms: u64,
    /// The part of `instance_ms` before the instance was ready.
    pub startup_ms: u64,
    /// The start-up time of short-lived instances that were launched for bursts of requests by this account, in
    /// milliseconds.
    pub burst_startup_ms: u64,
    /// The time that instances slept, in milliseconds. It is not part of `instance_ms`. Omitted if zero.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub sleep_ms: u64,
    /// The time asleep multiplied by the instances' `memory_mb`. Omitted if zero.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub sleep_memory_mb_ms: u64,
    /// What the function has reported of each of its `units`. Omitted if there is nothing.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub units: BTreeMap<String, u64>,
    /// Only in usage by tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub tenant: Option<String>,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// The length of a period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub enum Grain {
    Hour,
    #[default]
    Day,
    Month,
    Total,
}

/// Where usage is to be sent, and with which headers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct SetUsageWebhook {
    /// `user:password@` in it is sent as Basic authentication.
    pub url: String,
    /// The time between two events about the same account and function.
    #[serde(default = "minute")]
    pub interval_ms: u64,
    /// For each header of the requests, the name of the caller's secret that holds its value.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub header_secrets: BTreeMap<String, String>,
}

impl SetUsageWebhook {
    pub fn new(url: impl Into<String>) -> Self {
        SetUsageWebhook { url: url.into(), interval_ms: minute(), header_secrets: BTreeMap::new() }
    }
}

fn minute() -> u64 {
    60_000
}

/// Where usage is sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct UsageWebhook {
    pub url: String,
    pub interval_ms: u64,
    /// Signs the requests, as Standard Webhooks describes.
    pub secret: String,
    /// Events that the receiver has confirmed.
    pub confirmed: u64,
    /// Sums of usage that the receiver has not received.
    pub unsent: u64,
    /// Why the receiver did not accept the last request.
    pub problem: Option<String>,
    /// For each header of the requests, the name of the secret that holds its value. Omitted if empty.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub header_secrets: BTreeMap<String, String>,
    /// The account that owns these secrets. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secrets_owner: Option<String>,
}
