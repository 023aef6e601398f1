//! Corrections of statements.

use serde::{Deserialize, Serialize};

/// `POST /v1/statements/{account}/corrections`: a charge or credit on a statement that is still open.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = Correction))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct NewCorrection {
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

impl NewCorrection {
    /// For the current month of the present account.
    pub fn new(amount: String, reason: String) -> Self {
        NewCorrection { amount, reason, period: None, deleted: false, holder: None }
    }
}
