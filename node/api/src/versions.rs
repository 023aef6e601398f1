//! Versions of functions, rollbacks and aliases.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::FunctionSpec;

/// A version of a function that is kept.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Version {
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
    pub spec: FunctionSpec,
}

/// `POST /v1/functions/{name}/rollback`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Rollback {
    /// The version to restore. If absent, the last one that worked and has another spec or image than the current one.
    pub to: Option<u64>,
}

/// `PUT /v1/functions/{name}/aliases/{alias}`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct PutAlias {
    /// The versions that share the traffic, each with its weight: `{"7": 90, "8": 10}` gives 90 % to version 7.
    pub weights: BTreeMap<String, u32>,
    /// Whether all invocations of one account, or of one address without a key, go to the same version.
    #[serde(default)]
    pub sticky: bool,
    /// Removes the newest version if its error rate exceeds that of the others by more than this, such as
    /// `0.01`. If absent, versions stay however often they fail.
    #[serde(default)]
    pub rollback_above: Option<f64>,
}

/// An alias of a function. `/function/NAME:ALIAS` invokes it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Alias {
    pub name: String,
    /// The versions that share the traffic, each with its weight.
    pub weights: BTreeMap<String, u32>,
    pub sticky: bool,
    pub rollback_above: Option<f64>,
}
