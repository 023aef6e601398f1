//! What was deleted, and can be brought back.

use serde::{Deserialize, Serialize};

/// `GET /v1/deletions`. Without `tenant` and `volume`, it is the app itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Deletion {
    pub number: u64,
    /// The app.
    pub function: String,
    pub owner: String,
    pub tenant: Option<String>,
    /// The id of the volume.
    pub volume: Option<String>,
    /// As `FUNCTION/NAME`.
    pub volume_name: Option<String>,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub deleted_at: String,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub kept_until: String,
}
