//! Lists of the grants of several accounts.

use serde::{Deserialize, Serialize};

use crate::{Action, Grant};

/// A grant and the account that holds it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct AccountGrant {
    /// The account that holds the grant.
    pub account: String,
    /// A function's name, in which `*` stands for any characters.
    pub pattern: String,
    /// What the account may do, as far as its role allows it.
    pub actions: Vec<Action>,
    /// Whether the caller may remove it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_revoke: bool,
}

impl AccountGrant {
    pub fn new(account: impl Into<String>, grant: Grant) -> Self {
        AccountGrant {
            account: account.into(),
            pattern: grant.pattern,
            actions: grant.actions,
            may_revoke: false,
        }
    }
}
