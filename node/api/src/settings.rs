//! Settings of a function, its versions and its aliases that make no version.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Cors, FunctionSpec, PutAlias, Retry};

/// `GET /v1/functions/{name}/settings`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct FunctionSettings {
    /// Increases with each new version and each edit.
    pub revision: u64,
    /// The current version. In the response to an edit, the version that it has made, if any.
    pub version: u64,
    /// By version number or alias. `$LATEST` is the function itself. A version that is listed here is *published*: it is kept
    /// until it is deleted.
    pub settings: BTreeMap<String, Settings>,
    /// The state of each version and alias that sets `provisioned`.
    pub provisioning: BTreeMap<String, Provisioning>,
}

/// The settings of a version, an alias or the function itself. All strings together may take at most 24 KiB.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Settings {
    pub description: String,
    /// Of an alias: the version that keeps the requests when a split ends. Replacing the alias clears it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub primary: Option<u64>,
    /// Of an alias: whether it moves to each new version. Replacing the alias clears it.
    pub follows_current: bool,
    /// Instances for this many concurrent requests are kept even when idle: 0 to 1,000. An alias divides them among its
    /// versions by weight. Not for `$LATEST`, which has `scaling.min`.
    pub provisioned: u32,
    /// Whether anyone may invoke this version or alias without an API key. If absent, the spec decides. Not for `$LATEST`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub public: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cors: Option<Cors>,
    /// How long browsers remember a preflight response, in seconds: 0 to 86,400. If absent, 600.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cors_max_age_s: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub background: Option<AsyncSettings>,
    /// At most 64 entries, visible only to accounts that manage the function.
    pub annotations: BTreeMap<String, String>,
}

/// Replaces the spec's fields of the same names for async invocations of a version or an alias.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct AsyncSettings {
    pub retry: Retry,
    pub max_age_ms: Option<u64>,
    pub on_success: Option<String>,
    pub on_failure: Option<String>,
}

/// How much of `provisioned` is there.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Provisioning {
    /// The requests that ready instances can serve, at most `provisioned`.
    pub ready: u32,
    /// Why the last launch failed, while instances are missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

/// `PATCH /v1/functions/{name}/settings`: changes that are made together or not at all.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct EditFunction {
    /// The revision that was read. If the function has another one, the response is 409.
    pub if_revision: u64,
    /// A whole spec. It becomes a new version, unless `in_place` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spec: Option<FunctionSpec>,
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
