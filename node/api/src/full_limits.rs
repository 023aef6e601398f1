//! The sealed successors of [`Limits`] and [`AccountLimits`](crate::AccountLimits).

use serde::{Deserialize, Serialize};

use crate::{Budget, Limits};

/// `PUT /v1/accounts/{name}/limits`: how much of the cluster an account may use. If a limit is absent, the default
/// applies to users, and admins have no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Limits))]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct FullLimits {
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
    /// The number of its secrets. Needs cluster version 16.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secrets: Option<u64>,
}

/// `GET /v1/accounts/{name}/limits`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = AccountLimits))]
#[non_exhaustive]
pub struct FullAccountLimits {
    /// As they were set.
    #[serde(flatten)]
    pub set: FullLimits,
    /// The limits in effect, including defaults. If one is absent, there is no limit.
    pub in_effect: FullLimits,
    /// What the account uses now.
    pub used: FullLimits,
    /// Why the budget has no effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

impl FullLimits {
    /// Drops what a [`Limits`] cannot hold.
    pub fn into_base(self) -> Limits {
        Limits {
            functions: self.functions,
            spec_bytes: self.spec_bytes,
            instances: self.instances,
            memory_mb: self.memory_mb,
            cpu_millis: self.cpu_millis,
            package_bytes: self.package_bytes,
            changes_per_minute: self.changes_per_minute,
            requests_per_second: self.requests_per_second,
            in_flight: self.in_flight,
            budget: self.budget,
        }
    }
}
