//! Prepaid credit. Amounts are exact decimal numbers as strings.

use serde::{Deserialize, Serialize};

/// An account's credit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Credit {
    pub account: String,
    /// Whether the account pays from its credit, and not by invoice.
    pub prepaid: bool,
    pub currency: String,
    /// Negative if it is overdrawn.
    pub balance: String,
    /// The sum of all top-ups.
    pub added: String,
    /// Whether less than a fifth of the balance after the last top-up is left.
    pub low: bool,
    pub used_up: bool,
    /// The last 100, newest first.
    pub top_ups: Vec<TopUp>,
    /// Present and `true` if the caller may add or end the credit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_top_up: bool,
    /// Present and `true` in the response to a top-up that had been made before.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub repeated: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct TopUp {
    pub reference: String,
    pub amount: String,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub at: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct NewTopUp {
    /// In the currency of the account's plan, such as `50.00`. Negative to take credit back.
    pub amount: String,
    /// Identifies the top-up, like the id of a payment. Required without the header `Idempotency-Key`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reference: Option<String>,
}

/// How the total of a statement is paid.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct StatementCredit {
    /// What was taken from the credit.
    pub covered: String,
    /// The rest of the total.
    pub due: String,
    /// The amount for an invoice.
    pub due_rounded: String,
}
