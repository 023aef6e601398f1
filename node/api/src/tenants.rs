//! The tenants of a function.

use serde::{Deserialize, Serialize};

/// A user of a function with `tenants`. It has its own volumes, and at most one instance that serves requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Tenant {
    /// The value of `Muster-Tenant`, or the name of an account.
    pub tenant: String,
    /// `awake`, `asleep`, `starting`, `stopped`, `failing` (its last launch failed), `stranded` (its latest files are on a lost
    /// host) or `deleting`.
    pub state: String,
    /// The node of its instance, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub created_at: String,
    /// When an instance of it last began or ended, or a request waited for one.
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub used_at: String,
    /// What the files of its volumes took at their latest snapshots.
    pub used_bytes: u64,
    /// Whether its account was deleted. A later account with the same name does not get it.
    pub orphaned: bool,
    /// Why its last launch failed, while it is `failing`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_failure: Option<String>,
}
