//! Packages: uploaded files from which functions are deployed.

use serde::{Deserialize, Serialize};

/// An uploaded package.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Package {
    /// `sha256:` and the SHA-256 of the file in hexadecimal.
    pub digest: String,
    /// The size of the file. For a manifest, it includes the pieces that no earlier package of the account has.
    pub bytes: u64,
    /// The size of its unpacked content on a host's disk.
    pub unpacked_bytes: u64,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub stored_at: String,
    /// The functions with a version that was deployed from it. Only those that the caller may see.
    pub functions: Vec<String>,
}

/// The state of a package that is uploaded in pieces.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Upload {
    /// The digests of the pieces that must still be uploaded. Empty if the package is stored.
    pub missing: Vec<String>,
}

impl Upload {
    pub fn new(missing: Vec<String>) -> Self {
        Upload { missing }
    }
}
