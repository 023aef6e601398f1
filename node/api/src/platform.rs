//! What a node's host offers to the programs of functions.

use serde::{Deserialize, Serialize};

/// The platform for which the dependencies of a package must be installed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Platform {
    /// The CPU architecture: `x86_64` or `aarch64`.
    pub architecture: String,
    /// The version of `python3`, such as `3.11`. Absent if it is not installed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub python: Option<String>,
    /// The version of the GNU C library, such as `2.36`. Absent if the host has another C library.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub glibc: Option<String>,
    /// Whether a package may name another one with its dependencies. It needs cluster version 4.
    #[serde(default)]
    pub shares_dependencies: bool,
}
