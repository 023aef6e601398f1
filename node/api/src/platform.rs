//! What a node's host offers to the programs of functions.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The platform for which the dependencies of a package must be installed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = PlatformDetails))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Platform {
    /// The CPU architecture: `x86_64` or `aarch64`.
    pub architecture: String,
    /// The version of `python3`, such as `3.11`. Absent if it is not installed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub python: Option<String>,
    /// The version of the GNU C library, such as `2.36`. Absent if the host has another C library.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub glibc: Option<String>,
    /// Always true: a package may name another one with its dependencies.
    #[serde(default)]
    pub shares_dependencies: bool,
    /// The full versions of `node`, `python3` and programs such as `python3.13`, by their names in the node's PATH.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub interpreters: BTreeMap<String, String>,
    /// Always true: the nodes create the virtual environment and the PATH that a package describes.
    #[serde(default)]
    pub creates_environments: bool,
    /// The cluster version, which decides what a spec may set. Nodes of release 1.0 and earlier omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_version: Option<u16>,
    /// The largest package that the node accepts, after compression. Nodes of release 1.0 and earlier omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub package_bytes_max: Option<u64>,
    /// The caller's limit `package_bytes`, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account_package_bytes: Option<u64>,
    /// The largest `body_max_bytes` that the node allows a function. Nodes of earlier releases omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body_max_bytes: Option<u64>,
}
