//! The restore of one app from a backup.

use serde::{Deserialize, Serialize};

/// `POST /v1/functions/{name}/restore`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct RestoredApp {
    pub function: String,
    pub owner: String,
    /// The new version, or the present one after the restore of one tenant.
    pub version: u64,
    /// What was brought back, in words for people.
    pub restored: Vec<String>,
    /// What was not, and why.
    pub omitted: Vec<String>,
    /// The tenants that should have got their files and have not, and why.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failed: Vec<String>,
}
