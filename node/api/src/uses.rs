//! What depends on a function or an account, and the move of routes to a successor.

use serde::{Deserialize, Serialize};

use crate::{Change, Route};

/// What a deletion would break.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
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

/// `PUT /v1/functions/{name}/routes`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct FunctionRoutes {
    /// As in a spec, but they may belong to other functions.
    pub routes: Vec<Route>,
}

impl Change {
    pub fn take_routes(name: String, routes: Vec<Route>) -> Change {
        Change::TakeRoutes { name, routes }
    }
}
