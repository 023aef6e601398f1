//! Volumes and their snapshots.

use serde::{Deserialize, Serialize};

/// A directory that outlives the instances of an app.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Volume {
    pub id: String,
    /// Its app.
    pub function: String,
    pub name: String,
    /// Absent for the app's own volume. Shown only with `may_change`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// Of an app's own volume: how many tenants have a volume with its name. These are deleted with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant_copies: Option<u64>,
    /// Whether it has `durability = "replicated"` or `"synced"`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replicated: bool,
    /// `replicated`, `synced` or `snapshot`. Absent for a shared volume, and unless the current version of its app has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub durability: Option<String>,
    pub owner: String,
    /// Whether no app can mount it, because its app was deleted or its state is `outside`. A later function with the same name does not
    /// get it.
    pub detached: bool,
    /// Whether its app is protected, even if it was deleted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub protected: bool,
    /// Whether the caller may read, replace and delete its files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_change: bool,
    /// Absent unless the current version of its app has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// `closed`: the latest snapshot is complete. `open`: instances can write to it. `stranded`: it is open, and its files are
    /// out of reach. `outside`: it keeps what instances have written outside of volumes. `restoring`, also from its log, or `shared`.
    pub state: String,
    /// The node that has its current files. Absent for a shared volume, and if only snapshots have them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
    pub size_mb: u32,
    /// What its files took at the latest snapshot. 0 for a shared volume.
    pub used_bytes: u64,
    /// For how long writes may be in no snapshot. 0 if it is closed.
    pub unsaved_ms: u64,
    /// Whether a snapshot was asked for, and is still due.
    pub snapshot_due: bool,
    /// Why it is stranded or cannot be saved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// Whether `problem` is older than the latest request for a snapshot, which may still succeed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub retrying: bool,
    /// Why a restore, an import, a move or a resize has not happened, so that the volume has kept its files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_replaced: Option<String>,
    pub created_at: String,
    /// Newest first.
    pub snapshots: Vec<VolumeSnapshot>,
    /// Only in the response to an import: how the volume differs from the archive, and warnings, which begin with `warning:`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// The files of a volume at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct VolumeSnapshot {
    pub number: u64,
    pub taken_at: String,
    /// `first`, `periodic`, `stop`, `release`, `manual`, `restore`, `import`, `replaced` for the last one before a restore or an
    /// import, `replicated` for one that a response has waited for, or `set_aside` for the files of a host that has lost the volume.
    pub cause: String,
    pub files: u64,
    pub used_bytes: u64,
    /// The most that it stores beyond the previous snapshot.
    pub added_bytes: u64,
    /// Whether a piece of it is known to be lost. It can then be neither restored nor exported.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub damaged: bool,
}

/// `POST /v1/volumes/{id}/snapshots`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct SnapshotVolume {
    /// Whether it counts as `periodic`, so that it displaces no `manual` one.
    pub routine: bool,
}

/// `POST /v1/volumes/{id}/restore`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct RestoreVolume {
    /// The number of a snapshot. If absent, the latest one, which needs `accept_loss`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<u64>,
    /// Whether to go on if the present files cannot be saved first.
    pub accept_loss: bool,
}

/// `GET /v1/functions/{name}/unsaved-files`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct UnsavedFiles {
    /// Files, and directories, which end in `/`. Those below the working directory are relative to it. Control characters are
    /// escaped.
    pub paths: Vec<String>,
    /// The same paths, with what all instances together have written there.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sizes: Vec<UnsavedPath>,
    /// The instances that may have other files, because their hosts did not respond or the listing reached a limit.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unknown: Vec<String>,
    /// With `keep`: the instance that has the files. A new volume begins with them if its function has this value in the
    /// annotation `muster/keep.VOLUME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_from: Option<String>,
    /// With `keep`: the room that each of its paths needs in a volume.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept_bytes: Vec<u64>,
    /// With `keep`: the sizes of new volumes that fit on the instance's host together. Absent if it does not reserve them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub room_mb: Option<u64>,
}

/// What instances have written at one path.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct UnsavedPath {
    pub path: String,
    pub files: u64,
    pub bytes: u64,
}
