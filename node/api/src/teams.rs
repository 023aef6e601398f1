//! The members of accounts, and who a caller is.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Role;

/// What a member may do as its team. Each role includes the earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub enum MemberRole {
    /// Invokes functions, and reads their state, logs and usage.
    Viewer,
    /// Changes functions, secrets and volumes.
    #[default]
    Developer,
    /// Changes members, keys, grants and notifications.
    Manager,
}

impl fmt::Display for MemberRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            MemberRole::Viewer => "viewer",
            MemberRole::Developer => "developer",
            MemberRole::Manager => "manager",
        })
    }
}

/// `PUT /v1/accounts/{name}/members/{member}`; the body may be empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct PutMember {
    pub role: MemberRole,
}

/// The membership of an account in a team.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Member {
    pub team: String,
    pub account: String,
    pub role: MemberRole,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub since: String,
    /// Whether the identity provider decides it at each sign-in.
    pub from_provider: bool,
    /// The ids of the team's keys that end when this member is no longer a manager.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<String>,
}

/// `GET /v1/caller`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Caller {
    /// The account whose rights the request has.
    pub account: String,
    /// The role of `account`.
    pub role: Role,
    /// Whether `account` may create or change any function.
    pub may_deploy: bool,
    /// The account of the key, if it is acting as another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub person: Option<String>,
    /// The role with which `person` acts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member_role: Option<MemberRole>,
    /// The memberships of the key's account.
    pub teams: Vec<Member>,
}

/// `POST /v1/visits`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct BeginVisit {
    /// The host name of the app, without a port.
    pub host: String,
    /// The page to return to, with its query.
    pub path: String,
    /// What the app's host has sent with the browser.
    pub challenge: String,
}

/// The response to `POST /v1/visits`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct BegunVisit {
    /// The path and query at the app's host where the browser gets its cookie, within a minute.
    pub location: String,
    /// The app's owner, if the person should agree first: only that owner has chosen to let the person in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unknown_owner: Option<String>,
}
