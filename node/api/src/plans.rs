//! Plans: what usage costs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// `PUT /v1/plans/{name}`. Prices are decimal numbers as strings, with at most 12 decimals. An omitted price is not
/// charged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Plan {
    pub model: Model,
    /// Three letters in any case, such as `EUR`.
    pub currency: String,
    /// When these prices take effect. If absent, now. Prices never change for the past.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub from: Option<String>,
    #[serde(default)]
    pub prices: Prices,
    #[serde(default)]
    pub free: Free,
    /// The minimum charge for a month.
    #[serde(default = "zero")]
    pub minimum: String,
    #[serde(default, skip_serializing_if = "Tiers::is_empty")]
    pub tiers: Tiers,
    /// Other prices of a GiB-second for large instances.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub memory_sizes: Vec<MemorySize>,
    /// The prices of at most 100 single functions, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub functions: BTreeMap<String, FunctionPrices>,
    /// Whether only the accounts that have the plan, admins, auditors and `billing` see it. It applies at once, whatever `from` says.
    /// If absent, it stays as it is; a new plan is public.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub private: Option<bool>,
}

impl Plan {
    pub fn new(model: Model, currency: impl Into<String>) -> Self {
        Plan {
            model,
            currency: currency.into(),
            from: None,
            prices: Prices::default(),
            free: Free::default(),
            minimum: zero(),
            tiers: Tiers::default(),
            memory_sizes: Vec::new(),
            functions: BTreeMap::new(),
            private: None,
        }
    }
}

/// What the callers of one function pay, with either model.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct FunctionPrices {
    /// The prices apply only while this account owns the function. If absent, the one that the plan names already, or else
    /// the function's owner, or else the admin who sets the plan.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// Replaces the plan's price of invocations, with its tiers and its free allowance.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub million_invocations: Option<String>,
    /// The price of a million of each unit, for at most 8 of the function's `units`. Other units are free.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub million_units: BTreeMap<String, String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub enum Model {
    /// Instance time is charged, from launch to end.
    InstanceTime,
    /// Invocations are charged, and so is the start-up of instances that were launched for a burst of them.
    PerInvocation,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Prices {
    /// A GiB of memory for a second. `instance_time`: while an instance is awake. `per_invocation`: while it serves requests.
    pub gib_second: String,
    pub million_invocations: String,
    /// The start-up of short-lived instances, with `per_invocation` only.
    pub burst_startup_gib_second: String,
    /// A GiB of unpacked packages for a month.
    pub package_gib_month: String,
    /// A GiB of a sleeping instance's `memory_mb` for a second, with either model. If absent, sleep is free.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sleep_gib_second: Option<String>,
}

impl Default for Prices {
    fn default() -> Self {
        Prices {
            gib_second: zero(),
            million_invocations: zero(),
            burst_startup_gib_second: zero(),
            package_gib_month: zero(),
            sleep_gib_second: None,
        }
    }
}

fn zero() -> String {
    "0".to_owned()
}

/// What each account gets free in each month.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Free {
    pub gib_seconds: u64,
    pub invocations: u64,
}

/// Other prices for usage beyond an amount in a month, by ascending amount.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Tiers {
    pub gib_second: Vec<Tier>,
    pub million_invocations: Vec<Tier>,
}

impl Tiers {
    fn is_empty(&self) -> bool {
        self.gib_second.is_empty() && self.million_invocations.is_empty()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Tier {
    /// GiB-seconds or invocations in the month, the free ones included.
    pub above: u64,
    pub price: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct MemorySize {
    /// For instances with more memory than this. A power of two.
    pub above_mb: u64,
    pub gib_second: String,
}

/// A plan with its current prices.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct NamedPlan {
    pub name: String,
    #[serde(flatten)]
    pub plan: Plan,
    /// Earlier and later prices, in the order of time. The list of all plans has only the next ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<Plan>,
}

/// `PUT /v1/accounts/{name}/plan`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct AssignPlan {
    pub plan: String,
    /// When the plan takes effect for the account. If absent, now.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub from: Option<String>,
}

/// The plan of an account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct AssignedPlan {
    pub account: String,
    pub plan: String,
    /// When the plan took effect, or will take effect.
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub from: String,
}
