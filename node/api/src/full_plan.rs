//! The sealed successors of the open types of plans. They have the same JSON, with the prices of single functions.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::plans::zero;
use crate::{Free, MemorySize, Model, Plan, Prices, Tiers};

/// `PUT /v1/plans/{name}`. Prices are decimal numbers as strings, with at most 12 decimals. An omitted price is not
/// charged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Plan))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct FullPlan {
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
    /// The prices of at most 100 single functions, by name. Needs cluster version 14.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub functions: BTreeMap<String, FunctionPrices>,
    /// Whether only the accounts that have the plan, admins, auditors and `billing` see it. It applies at once, whatever `from` says.
    /// If absent, it stays as it is; a new plan is public. Needs cluster version 17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub private: Option<bool>,
}

/// What the callers of one function pay, with either model.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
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

/// A plan with its current prices.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = NamedPlan))]
#[non_exhaustive]
pub struct FullNamedPlan {
    pub name: String,
    #[serde(flatten)]
    pub plan: FullPlan,
    /// Earlier and later prices, in the order of time. The list of all plans has only the next ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<FullPlan>,
}

impl FullNamedPlan {
    pub fn new(name: impl Into<String>, plan: FullPlan, others: Vec<FullPlan>) -> Self {
        FullNamedPlan { name: name.into(), plan, others }
    }
}

impl FullPlan {
    /// Without the prices of functions and `private`.
    pub fn into_base(self) -> Plan {
        let FullPlan { model, currency, from, prices, free, minimum, tiers, memory_sizes, .. } = self;
        Plan { model, currency, from, prices, free, minimum, tiers, memory_sizes }
    }
}

impl From<Plan> for FullPlan {
    fn from(Plan { model, currency, from, prices, free, minimum, tiers, memory_sizes }: Plan) -> Self {
        FullPlan {
            model,
            currency,
            from,
            prices,
            free,
            minimum,
            tiers,
            memory_sizes,
            functions: BTreeMap::new(),
            private: None,
        }
    }
}
