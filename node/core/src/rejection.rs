//! Why a command was refused. Every replica refuses the same commands. The messages are shown to users.

use serde::{Deserialize, Serialize};

use crate::ids::FunctionName;
use crate::units::Millis;

/// The kind of a resource that does not exist or exists already.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ResourceKind {
    Function,
    Account,
    Key,
    Grant,
    Node,
    Instance,
    Alias,
    Secret,
    Invocation,
    Plan,
    Service,
    Volume,
    Member,
    Tenant,
    Deletion,
}

impl std::fmt::Display for ResourceKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            ResourceKind::Function => "function",
            ResourceKind::Account => "account",
            ResourceKind::Key => "key",
            ResourceKind::Grant => "grant",
            ResourceKind::Node => "node",
            ResourceKind::Instance => "instance",
            ResourceKind::Alias => "alias",
            ResourceKind::Secret => "secret",
            ResourceKind::Invocation => "invocation",
            ResourceKind::Plan => "plan",
            ResourceKind::Service => "service",
            ResourceKind::Volume => "volume",
            ResourceKind::Member => "member",
            ResourceKind::Deletion => "deletion",
            ResourceKind::Tenant => "tenant",
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    #[error("there is no {kind} `{name}`")]
    NotFound { kind: ResourceKind, name: String },
    #[error("the {kind} `{name}` already exists")]
    Exists { kind: ResourceKind, name: String },
    #[error("{0}")]
    Invalid(InvalidSpec),
    /// The change contradicts the present state, in a way that the caller can resolve.
    #[error("{0}")]
    Conflict(String),
    /// The change would exceed a limit of the cluster.
    #[error("at most {max} {what}")]
    Limit { what: String, max: u64 },
    /// The sender used an old state, such as an old generation or incarnation.
    #[error("out of date: {0}")]
    Stale(String),
    /// The chosen node has no room for the instance.
    #[error("no capacity: {0}")]
    NoCapacity(String),
    /// The change would exceed a limit of one account.
    #[error("the account may have at most {max} {what}; an admin can change that with `muster limit`")]
    AccountLimit { what: String, max: u64 },
    /// The account has made too many changes in this minute.
    #[error("the account may make at most {max} changes a minute")]
    Rate { max: u64, retry_after: Millis },
    /// The key of the request was revoked, or its account was deleted, before the change was applied.
    #[error("the API key is unknown or revoked")]
    KeyRevoked,
    #[error("{0}")]
    Forbidden(String),
    #[error("function `{function}` has no version {version}: it has {}", list(kept))]
    NoVersion { function: FunctionName, version: u64, kept: Vec<u64> },
    /// The request has not named all of its consequences.
    #[error("{0}")]
    NotAllowed(crate::consequences::Harms),
}

fn list(numbers: &[u64]) -> String {
    numbers.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
}

impl Rejection {
    pub(crate) fn missing(kind: ResourceKind, name: impl std::fmt::Display) -> Self {
        Rejection::NotFound { kind, name: name.to_string() }
    }

    pub(crate) fn exists(kind: ResourceKind, name: impl std::fmt::Display) -> Self {
        Rejection::Exists { kind, name: name.to_string() }
    }
}

/// A field of a function's spec that has an invalid value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("`{field}`: {problem}")]
pub struct InvalidSpec {
    /// The path of the field in the public JSON form, such as `scaling.max`.
    pub field: String,
    pub problem: String,
}
