//! How much of the cluster an account may use.

use serde::{Deserialize, Serialize};

/// `PUT /v1/accounts/{name}/limits`: how much of the cluster an account may use. If a limit is absent, the default
/// applies to users, and admins have no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Limits {
    /// The number of functions that it owns.
    pub functions: Option<u64>,
    /// The size of its functions' specs in the nodes' memory, including old versions, in bytes.
    pub spec_bytes: Option<u64>,
    /// The number of live instances of its functions.
    pub instances: Option<u64>,
    /// The memory that is reserved for its instances, in mebibytes. The default is half of the cluster's memory.
    pub memory_mb: Option<u64>,
    /// The CPU that is reserved for its instances, in thousandths of a core. The default is half of the cluster's.
    pub cpu_millis: Option<u64>,
    /// The size of its unpacked packages and its volumes, in bytes.
    pub package_bytes: Option<u64>,
    /// The number of changes through the API in one minute.
    pub changes_per_minute: Option<u64>,
    /// The number of its invocations in one second, through all nodes. No limit if absent, like the next two.
    pub requests_per_second: Option<u64>,
    /// The number of its invocations that run or wait at the same time, through all nodes.
    pub in_flight: Option<u64>,
    pub budget: Option<Budget>,
    /// The number of its secrets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secrets: Option<u64>,
}

/// `GET /v1/accounts/{name}/limits`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct AccountLimits {
    /// As they were set.
    #[serde(flatten)]
    pub set: Limits,
    /// The limits in effect, including defaults. If one is absent, there is no limit.
    pub in_effect: Limits,
    /// What the account uses now.
    pub used: Limits,
    /// Why the budget has no effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// How much an account may use, in money.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Budget {
    /// A decimal number as a string, in the currency of the account's plan.
    pub amount: String,
    #[serde(default)]
    pub period: BudgetPeriod,
    #[serde(default)]
    pub at_end: AtEnd,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub enum BudgetPeriod {
    /// A month in UTC.
    #[default]
    Month,
}

/// What happens when a budget is used up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub enum AtEnd {
    /// Invocations are refused until the next month.
    #[default]
    Stop,
    /// One invocation per second is admitted.
    Throttle,
    /// Only a warning in the leader's log.
    Warn,
}
