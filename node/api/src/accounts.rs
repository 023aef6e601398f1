//! Accounts, keys and grants.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{AccountLink, AssignedPlan};

/// `POST /v1/accounts`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct CreateAccount {
    /// 1 to 63 of a-z, 0-9, `-` and `_`, with a letter or digit at both ends.
    pub name: String,
    #[serde(default)]
    pub role: Role,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub enum Role {
    /// Can do what it was granted, and manage the functions that it owns.
    #[default]
    User,
    /// Can do everything.
    Admin,
    /// Runs the cluster: nodes, members and backups.
    Operator,
    /// Like a user, and can create functions.
    Developer,
    /// Can only invoke functions.
    Invoker,
    /// Reads the usage and statements of all accounts, and manages plans.
    Billing,
    /// Reads everything but secrets, and changes nothing.
    Auditor,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Role::User => "user",
            Role::Admin => "admin",
            Role::Operator => "operator",
            Role::Developer => "developer",
            Role::Invoker => "invoker",
            Role::Billing => "billing",
            Role::Auditor => "auditor",
        })
    }
}

/// `PATCH /v1/accounts/{name}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct ChangeAccount {
    pub role: Role,
}

/// An account with its keys and grants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Account {
    pub name: String,
    pub role: Role,
    /// The plan that says what its usage costs now.
    pub plan: String,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub created_at: String,
    pub keys: Vec<Key>,
    pub grants: Vec<Grant>,
    /// The plans that it gets later, in order. Absent in lists.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scheduled_plans: Vec<AssignedPlan>,
    /// Who signs in to it through an identity provider. Absent in lists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<AccountLink>,
}

/// An API key without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Key {
    /// The public half of the key, 16 hexadecimal digits.
    pub id: String,
    /// What the key is for.
    pub name: Option<String>,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub created_at: String,
    /// When the key expires. If absent, it does not.
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub expires_at: Option<String>,
    /// When the key was last used, accurate to a few minutes. Absent if it was not used.
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub last_used_at: Option<String>,
    /// The functions to which the key is limited. Absent if it has all rights of its account.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub only: Vec<String>,
    /// What a limited key may do to them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub actions: Vec<Action>,
}

/// `POST /v1/accounts/{name}/keys`; the body may be empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct CreateKey {
    /// How long the key is valid, in milliseconds. At most about ten years. If absent, until it is revoked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_in_ms: Option<u64>,
    /// What the key is for, such as `build server`. At most 100 characters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Whether AWS clients can sign requests with it: its id is the access key id, and the key is the secret access key. The
    /// cluster keeps such a key encrypted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub signing: bool,
    /// Limits the key to the functions that match one of these patterns, at most 32. It can then do nothing else, such as create keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub only: Vec<String>,
    /// Limits the key to these actions on functions. If absent, a limited key has both.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub actions: Vec<Action>,
}

/// `POST /v1/accounts/{name}/keys/{id}/rotate`; the body may be empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct RotateKey {
    /// How long the old key still works, in milliseconds. A day if absent.
    #[serde(default)]
    pub overlap_ms: Option<u64>,
}

/// A new API key. No other response contains it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct CreatedKey {
    pub id: String,
    /// `mk_<id>_<secret>`. The cluster keeps only a hash of it, unless it is a signing key.
    pub key: String,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub expires_at: Option<String>,
}

/// The permission of an account for the functions that match a pattern.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Grant {
    /// A function's name, in which `*` stands for any characters.
    pub pattern: String,
    pub actions: Vec<Action>,
}

/// `PUT /v1/accounts/{name}/grants/{pattern}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct PutGrant {
    /// The granted actions. They replace those of an earlier grant for the pattern. Must not be empty.
    pub actions: Vec<Action>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub enum Action {
    /// Invoke the function.
    Invoke,
    /// Create, change and delete the function, and read its logs.
    Manage,
}
