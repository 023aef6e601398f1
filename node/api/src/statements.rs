//! Statements: what an account pays for a month.

use serde::{Deserialize, Serialize};

use crate::StatementCredit;

/// What an account pays for a month. Quantities, prices and amounts are exact decimal numbers as strings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Statement {
    pub account: String,
    /// The month, such as `2026-11`, in UTC.
    pub period: String,
    /// The plan at the end of the month, or now.
    pub plan: String,
    pub currency: String,
    pub lines: Vec<StatementLine>,
    /// The sum of the lines. Negative if credits exceed the charges.
    pub total: String,
    /// The total for an invoice: rounded half away from zero to the currency's smallest unit, such as `12.50`. Nodes of
    /// earlier releases omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub total_rounded: Option<String>,
    /// Present and `true` once the month is closed, so that the statement cannot change any more.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub closed: bool,
    /// 1 for the first account with this name, 2 for the one that was created after its deletion, and so on. Only in the list
    /// of a month's statements.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holder: Option<usize>,
    /// Present and `true` if the account is deleted by now.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deleted: bool,
    /// Absent unless the account was prepaid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credit: Option<StatementCredit>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct StatementLine {
    /// `invocations`, `units`, `busy_time`, `instance_time`, `sleep`, `burst_startup`, `packages`, `minimum` or `correction`.
    pub item: String,
    /// `null` for charges that do not belong to one function.
    pub function: Option<String>,
    pub quantity: String,
    /// The unit of the quantity: `invocation`, `GiB-second`, `GiB-month`, `month`, `correction`, or the name of one of a
    /// function's `units`.
    pub unit: String,
    /// The price of one unit.
    pub price: String,
    /// The quantity multiplied by the price, rounded half to even to 9 decimals.
    pub amount: String,
    /// The month of the usage, if it was recorded after that month was closed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_in: Option<String>,
    /// The reason for a correction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The plan that charged it, if that is not the statement's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
    /// The start of a minimum that is due for only a part of the month.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub from: Option<String>,
    /// The end of such a minimum.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub to: Option<String>,
    /// The tenant whose instances have caused the usage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub tenant: Option<String>,
}

/// `POST /v1/statements/{account}/corrections`: a charge or credit on a statement that is still open.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Correction {
    /// In the currency of the statement, such as `-12.50`. Negative for a credit.
    pub amount: String,
    /// The reason, which is shown to the account. At most 200 characters.
    pub reason: String,
    /// The month in UTC, such as `2026-11`. The current month if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub period: Option<String>,
    /// Corrects the last deleted account that had the name in that month.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deleted: bool,
    /// Corrects the n-th account that had the name, as the list of statements numbers them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holder: Option<usize>,
}
