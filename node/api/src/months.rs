//! The statements of all accounts for a month.

use serde::{Deserialize, Serialize};

/// The state of a month, and the sums of the statements that the caller may read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct MonthSummary {
    /// The month, such as `2026-11`, in UTC.
    pub period: String,
    /// Whether the month is over, so that it can be closed.
    pub ended: bool,
    /// When the month closes automatically. Absent once it is closed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub closes_at: Option<String>,
    /// Whether its statements are final.
    pub closed: bool,
    /// Sorted by currency.
    pub totals: Vec<CurrencyTotal>,
}

/// The statements with lines in one currency.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct CurrencyTotal {
    pub currency: String,
    /// Their number.
    pub statements: u64,
    /// The sum of their exact totals.
    pub total: String,
    /// The sum of their rounded totals.
    pub total_rounded: String,
    /// What the invoices add up to, if credit covers a part of the totals.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub due_rounded: Option<String>,
}
