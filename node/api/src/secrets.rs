//! Secrets of an account.

use serde::{Deserialize, Serialize};

/// A secret without its value, which is never shown.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Secret {
    pub name: String,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub created_at: String,
    /// When the current value was set.
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub changed_at: String,
    /// The functions that use it.
    pub functions: Vec<String>,
}

/// The response of `PATCH /v1/secrets`: the names of the secrets, by what has happened to them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct ImportedSecrets {
    pub created: Vec<String>,
    pub replaced: Vec<String>,
    /// They had these values already.
    pub unchanged: Vec<String>,
    /// The functions that use a secret that was created or replaced.
    pub functions: Vec<String>,
}
