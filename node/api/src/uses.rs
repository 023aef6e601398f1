//! What depends on a function or an account.

use serde::{Deserialize, Serialize};

/// What a deletion would break.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Uses {
    /// Stored invocations and callbacks that wait or run.
    pub unfinished: u64,
    /// Functions that name the function in `calls`, `sends_events_to`, `on_success` or `on_failure`.
    pub functions: Vec<String>,
    /// Those of `functions` that name it in settings, or in an earlier version which is published or has an alias.
    pub pinned: Vec<String>,
    /// Accounts with an `invoke` grant for exactly its name.
    pub accounts: Vec<String>,
    /// The number of further functions and accounts, whose settings the caller may not read.
    pub hidden: u64,
    /// Whether the caller has a `manage` grant for exactly this name, and it applies to the present owner.
    pub managed_by_name: bool,
}
