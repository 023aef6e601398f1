//! The sealed successors of the open types that contain a spec. They have the same JSON, with a [`FullSpec`].

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{FullSpec, Function, InstanceCounts, PutAlias, Settings, Version};

/// A function as `GET /v1/functions/{name}` shows it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Function))]
#[non_exhaustive]
pub struct FullFunction {
    pub name: String,
    /// The account that owns the function.
    pub owner: String,
    /// Increases with each change.
    pub version: u64,
    /// The earlier version that the current one restores, if it was made by a rollback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restores: Option<u64>,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub created_at: String,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub changed_at: String,
    pub spec: FullSpec,
    pub instances: InstanceCounts,
    /// `ok`, `failing` (backing off), `crash_loop`, `release_failed` or `jobs_failing` (its latest jobs became dead letters).
    pub health: String,
    /// Why the last launch failed. Absent if the function is healthy.
    pub last_failure: Option<String>,
    /// The time of the next launch attempt, while backing off.
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub retry_at: Option<String>,
    /// Why a needed instance is not launched. Absent in lists of functions.
    pub blocked: Option<String>,
    /// The earlier version that serves invocations, because the current one cannot start or is not ready yet. Absent if no
    /// other version serves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fallback_version: Option<u64>,
    /// Why the receiving node could not run the function, or which protection of the function a rollback has removed, in
    /// the response to a deployment or rollback. In any response: which target has an owner that was not chosen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// Where browsers reach the function, if the node has `http.apps_domain`. Absent in lists of functions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
}

impl From<Function> for FullFunction {
    fn from(from: Function) -> Self {
        FullFunction {
            name: from.name,
            owner: from.owner,
            version: from.version,
            restores: from.restores,
            created_at: from.created_at,
            changed_at: from.changed_at,
            spec: from.spec.into(),
            instances: from.instances,
            health: from.health,
            last_failure: from.last_failure,
            retry_at: from.retry_at,
            blocked: from.blocked,
            fallback_version: from.fallback_version,
            warning: from.warning,
            url: None,
        }
    }
}

impl FullFunction {
    /// Drops what a [`Function`] cannot hold.
    pub fn into_base(self) -> Function {
        Function {
            name: self.name,
            owner: self.owner,
            version: self.version,
            restores: self.restores,
            created_at: self.created_at,
            changed_at: self.changed_at,
            spec: self.spec.into_base(),
            instances: self.instances,
            health: self.health,
            last_failure: self.last_failure,
            retry_at: self.retry_at,
            blocked: self.blocked,
            fallback_version: self.fallback_version,
            warning: self.warning,
        }
    }
}

/// A version of a function that is kept.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Version))]
#[non_exhaustive]
pub struct FullVersion {
    /// From 1. `/function/NAME:VERSION` invokes it.
    pub version: u64,
    /// Whether `/function/NAME` invokes it.
    pub current: bool,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub created_at: String,
    /// The account that deployed it.
    pub by: String,
    /// The earlier version that it restores, if it was made by a rollback.
    pub restores: Option<u64>,
    /// Whether an instance of it has been ready. A rollback that names no version prefers such a version.
    #[serde(default)]
    pub worked: bool,
    /// The exact image that it runs, if it is known.
    pub image_id: Option<String>,
    /// The aliases that name it, each with the weight of this version.
    pub aliases: BTreeMap<String, u32>,
    /// `public` is that of the version's settings, if they have one.
    pub spec: FullSpec,
}

impl From<Version> for FullVersion {
    fn from(from: Version) -> Self {
        FullVersion {
            version: from.version,
            current: from.current,
            created_at: from.created_at,
            by: from.by,
            restores: from.restores,
            worked: from.worked,
            image_id: from.image_id,
            aliases: from.aliases,
            spec: from.spec.into(),
        }
    }
}

impl FullVersion {
    /// Drops what a [`Version`] cannot hold.
    pub fn into_base(self) -> Version {
        Version {
            version: self.version,
            current: self.current,
            created_at: self.created_at,
            by: self.by,
            restores: self.restores,
            worked: self.worked,
            image_id: self.image_id,
            aliases: self.aliases,
            spec: self.spec.into_base(),
        }
    }
}

/// `PATCH /v1/functions/{name}/settings`: changes that are made together or not at all.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = EditFunction))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct FullEdit {
    /// The revision that was read. If the function has another one, the response is 409.
    pub if_revision: u64,
    /// A whole spec. It becomes a new version, unless `in_place` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spec: Option<FullSpec>,
    /// Whether `spec` changes the current version itself, which keeps its instances. Only `labels`, `annotations`, `rate`,
    /// `public`, `cors`, `retry`, `on_success`, `on_failure`, `background.max_age_ms`, `scaling.min` and `scaling.max` may differ.
    #[serde(default)]
    pub in_place: bool,
    /// Aliases to create or replace.
    #[serde(default)]
    pub aliases: BTreeMap<String, PutAlias>,
    /// Settings to create or replace, by version number, alias or `$LATEST`.
    #[serde(default)]
    pub settings: BTreeMap<String, Settings>,
}
