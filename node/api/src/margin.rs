//! Compares the charges to accounts with the cost of the hosts.

use serde::{Deserialize, Serialize};

/// `GET /v1/margin`. Amounts are exact decimal numbers as strings; a margin can be negative.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Margin {
    /// The month, such as `2026-11`, in UTC.
    pub period: String,
    /// The currency of the plan `instance-time`, and of the nodes' `cost_per_hour`.
    pub currency: String,
    /// What all accounts are charged.
    pub charged: String,
    /// What the current nodes have cost in the month so far.
    pub cost: String,
    pub margin: String,
    /// The part of the cost for memory that no instance had reserved.
    pub idle_cost: String,
    pub rows: Vec<MarginRow>,
    /// Nodes without `cost_per_hour` in their configuration.
    pub nodes_without_cost: Vec<u64>,
    /// Accounts that pay in another currency. They are not part of `charged`.
    pub accounts_left_out: Vec<String>,
}

/// One function, as far as one account has used it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct MarginRow {
    pub account: String,
    /// `null` for charges that do not belong to one function.
    pub function: Option<String>,
    pub charged: String,
    pub cost: String,
    pub margin: String,
}
