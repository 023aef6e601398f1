//! Versions of functions, rollbacks and aliases.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::FunctionSpec;

/// A version of a function that is kept.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Version {
    /// From 1. `/function/NAME:VERSION` invokes it.
    pub version: u64,
    /// Whether `/function/NAME` invokes it.
    pub current: bool,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub created_at: String,
    /// The account with whose rights it was deployed.
    pub by: String,
    /// Who made it, if that is not `by`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub person: Option<String>,
    /// The account that the person acted as, if it is not their own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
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

impl Version {
    /// Who made it: `dan`, or `dan as shop`.
    pub fn author(&self) -> String {
        let person = self.person.as_ref().unwrap_or(&self.by);
        match &self.team {
            Some(team) => format!("{person} as {team}"),
            None => person.clone(),
        }
    }
}

/// `POST /v1/functions/{name}/rollback`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Rollback {
    /// The version to restore. If absent, the last one that worked and has another spec or image than the current one.
    pub to: Option<u64>,
}

/// `PUT /v1/functions/{name}/aliases/{alias}`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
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
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Alias {
    pub name: String,
    /// The versions that share the traffic, each with its weight.
    pub weights: BTreeMap<String, u32>,
    pub sticky: bool,
    pub rollback_above: Option<f64>,
}
