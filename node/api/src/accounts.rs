//! Accounts, keys and grants.

use std::fmt;

use serde::{Deserialize, Serialize};

/// `POST /v1/accounts`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateAccount {
    /// 1 to 63 of a-z, 0-9, `-` and `_`, with a letter or digit at both ends.
    pub name: String,
    #[serde(default)]
    pub role: Role,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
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
pub struct ChangeAccount {
    pub role: Role,
}

/// `PUT /v1/accounts/{name}/limits`: how much of the cluster an account may use. If a limit is absent, the default
/// applies to users, and admins have no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Limits {
    /// The number of functions that it owns.
    pub functions: Option<u64>,
    /// The size of its functions' specs in the nodes' memory, including old versions, in bytes.
    pub spec_bytes: Option<u64>,
    /// The number of live instances of its functions.
    pub instances: Option<u64>,
    /// The memory that is reserved for its instances, in mebibytes. The default is half of the cluster's memory.
    pub memory_mb: Option<u64>,
    /// The CPU that is reserved for its instances, in thousandths of a core. The default is half of the
    /// cluster's.
    pub cpu_millis: Option<u64>,
    /// The size of its unpacked packages, in bytes.
    pub package_bytes: Option<u64>,
    /// The number of changes through the API in one minute.
    pub changes_per_minute: Option<u64>,
    /// The number of its invocations in one second, through all nodes. No limit if absent, like the next two.
    pub requests_per_second: Option<u64>,
    /// The number of its invocations that run or wait at the same time, through all nodes.
    pub in_flight: Option<u64>,
    pub budget: Option<Budget>,
}

/// How much an account may use, in money.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Budget {
    /// A decimal number as a string, in the currency of the account's plan.
    pub amount: String,
    #[serde(default)]
    pub period: BudgetPeriod,
    #[serde(default)]
    pub at_end: AtEnd,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum BudgetPeriod {
    /// A month in UTC.
    #[default]
    Month,
}

/// What happens when a budget is used up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum AtEnd {
    /// Invocations are refused until the next month.
    #[default]
    Stop,
    /// One invocation per second is admitted.
    Throttle,
    /// Only a warning in the leader's log.
    Warn,
}

/// `GET /v1/accounts/{name}/limits`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AccountLimits {
    /// As they were set.
    #[serde(flatten)]
    pub set: Limits,
    /// The limits in effect, including defaults. If one is absent, there is no limit.
    pub in_effect: Limits,
    /// What the account uses now.
    pub used: Limits,
    /// Why the budget has no effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// An account with its keys and grants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Account {
    pub name: String,
    pub role: Role,
    /// The plan that says what its usage costs now.
    pub plan: String,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub created_at: String,
    pub keys: Vec<Key>,
    pub grants: Vec<Grant>,
}

/// An API key without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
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
}

/// `POST /v1/accounts/{name}/keys`; the body may be empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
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
}

/// `POST /v1/accounts/{name}/keys/{id}/rotate`; the body may be empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RotateKey {
    /// How long the old key still works, in milliseconds. A day if absent.
    #[serde(default)]
    pub overlap_ms: Option<u64>,
}

/// A new API key. No other response contains it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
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
pub struct Grant {
    /// A function's name, in which `*` stands for any characters.
    pub pattern: String,
    pub actions: Vec<Action>,
}

/// `PUT /v1/accounts/{name}/grants/{pattern}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct PutGrant {
    /// The granted actions. They replace those of an earlier grant for the pattern. Must not be empty.
    pub actions: Vec<Action>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Action {
    /// Invoke the function.
    Invoke,
    /// Create, change and delete the function, and read its logs.
    Manage,
}
