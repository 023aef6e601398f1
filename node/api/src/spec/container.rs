//! What a spec changes about its image.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::spec::printed::{Printed, printed};

/// Overrides settings of the function's `image`, with at most 256 strings in all. With a `stack`, in `entrypoint`, `args` and `health_command`, `$(NAME)` stands for a variable of
/// `secret_env`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Container {
    /// Replaces `ENTRYPOINT`.
    pub entrypoint: Option<Vec<String>>,
    /// Replaces `CMD`.
    pub args: Option<Vec<String>>,
    /// Replaces `WORKDIR`. An absolute path.
    pub working_dir: Option<String>,
    /// Replaces `USER`: `USER[:GROUP]`, as names or numbers. Only for sandboxes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The host name of each sandbox. If absent, its id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host_name: Option<String>,
    /// Replaces `STOPSIGNAL`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_signal: Option<String>,
    /// Whether an instance may take more than `memory_mb`, up to its host's capacity and its owner's limit. It is the first to be
    /// killed if the host runs out. It has no effect if the owner was assigned a plan, which bills `memory_mb`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub memory_grows: bool,
    /// Files and directories of the project that lie over the image and its volumes, by their paths there, as in
    /// `"/etc/app.cfg" = "app.cfg"`. An absolute source is a path of the instance itself, such as a secret's file. Only for sandboxes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub mounts: BTreeMap<String, String>,
    /// The digest of the package with the sources of `mounts`. The CLI sets it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub files: Option<String>,
    /// The paths of the mounts and volumes that cannot be written.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub read_only: Vec<String>,
}

printed! {
    Container;
    shown: working_dir, user, host_name, stop_signal, memory_grows, mounts, files, read_only;
    hidden: entrypoint, args
}
