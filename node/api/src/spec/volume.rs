//! The volumes in a spec.

use serde::{Deserialize, Serialize};

use crate::spec::printed::{Printed, printed};

/// A directory that outlives the function's instances.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct VolumeSpec {
    /// 1 to 64 of `A-Z`, `a-z`, `0-9`, `-` and `_`. Another name is another volume.
    pub name: String,
    /// Relative to the working directory, or absolute except with the process engine. A path that ends in `.db`, `.db3`,
    /// `.sqlite` or `.sqlite3` is an SQLite file, and any other a directory.
    pub path: String,
    /// In MiB, 1 to 32,768. A volume grows, but never shrinks. If absent, it counts as what its files take, and may grow
    /// to 16,384 within its owner's limit, or to 1,024 for a tenant. With `shared` or `durability = "snapshot"`, the default is 1,024.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size_mb: Option<u32>,
    /// With `durability = "snapshot"`: what happens if its host is lost while it may have unsaved writes.
    #[serde(default)]
    pub failover: Failover,
    /// Whether it is in the hosts' `volumes.shared_dir`, so that instances can run on several hosts. It then has no snapshots,
    /// and its size is not enforced.
    #[serde(default)]
    pub shared: bool,
    /// What a response says about the writes before it. If absent, `"synced"` for a TCP server or an accessory, and otherwise
    /// `"replicated"`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub durability: Option<Durability>,
}

printed!(VolumeSpec; shown: name, path, size_mb, failover, shared, durability);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub enum Durability {
    /// Writes are only on the host's disk until the next snapshot.
    Snapshot,
    /// `fsync` waits until the writes are on a majority of the nodes, and responses do not wait. Otherwise as `"replicated"`.
    Synced,
    /// A response waits until the writes before it are on a majority of the nodes. If the host is lost, the app continues on
    /// another one, whatever `failover` says. Not with `shared`.
    Replicated,
}

impl Printed for Durability {}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub enum Failover {
    /// The app waits until the host returns, or someone accepts the loss.
    #[default]
    Wait,
    /// The app continues from the latest snapshot.
    Snapshot,
}

impl Printed for Failover {}
