//! Scheduled changes of a plan's prices and of an account's plan.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{FunctionPrices, Plan};

/// A change that has not begun. It has either `account` or `terms`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct PlanChange {
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub from: String,
    pub plan: String,
    /// The account that gets the plan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
    /// The plan with its new prices.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub terms: Option<Plan>,
    /// The new prices of single functions, which `terms` leaves out.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub functions: BTreeMap<String, FunctionPrices>,
}

/// Chooses scheduled changes to move or cancel. It has either `plan` or `account`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Reschedule {
    /// The plan whose prices change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
    /// The account whose plan changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
    /// When the change is to begin so far. If absent, all are cancelled, or the only one is moved.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub from: Option<String>,
    /// For a move: the new time, or `now`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
}

impl Reschedule {
    pub fn of_plan(name: &str) -> Self {
        Reschedule { plan: Some(name.to_owned()), ..Reschedule::default() }
    }

    pub fn of_account(name: &str) -> Self {
        Reschedule { account: Some(name.to_owned()), ..Reschedule::default() }
    }
}
