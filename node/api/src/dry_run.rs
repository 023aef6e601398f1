//! Dry runs: what a sequence of changes would do.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{Action, FunctionSpec, Limits, Plan, Role};

/// `POST /v1/dry-run`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct DryRun {
    /// At most 10,000. Each is tried on the state that the accepted ones before it have left.
    pub changes: Vec<Change>,
}

/// A request that changes a function, a plan or an account, with the name from its path.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub enum Change {
    /// Assumes that a package of this size is uploaded, so that later changes can use it.
    PutPackage {
        digest: String,
        bytes: u64,
    },
    /// An image's tag is not looked up.
    PutFunction {
        name: String,
        spec: Box<FunctionSpec>,
    },
    /// As with `force=true`.
    DeleteFunction {
        name: String,
    },
    PutPlan {
        name: String,
        plan: Box<Plan>,
    },
    DeletePlan {
        name: String,
    },
    CreateAccount {
        name: String,
        role: Role,
    },
    SetRole {
        name: String,
        role: Role,
    },
    SetLimits {
        name: String,
        limits: Box<Limits>,
    },
    AssignPlan {
        name: String,
        plan: String,
    },
    PutGrant {
        name: String,
        pattern: String,
        actions: Vec<Action>,
    },
    DeleteGrant {
        name: String,
        pattern: String,
    },
    DeleteAccount {
        name: String,
    },
    /// Assigns a plan with `from`.
    SchedulePlan(crate::AssignedPlan),
    CancelPlanChanges(crate::Reschedule),
    /// As `PUT /v1/functions/{name}/routes`.
    TakeRoutes {
        name: String,
        routes: Vec<crate::Route>,
    },
}

/// The result of a dry run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct DryRunResult {
    /// The caller, with whose permissions the changes were tried.
    pub account: String,
    /// One for each change, in order.
    pub effects: Vec<Effect>,
}

/// What one change would do. Without any field, it would be accepted and change no function, plan or account.
///
/// Beyond the first 128 KiB of a response, only the first and the last effect on an account or plan show all of it. Those in
/// between may omit what they leave alone.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Effect {
    /// The function's spec, the plan or the account's settings before the change. Absent if it would be created.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before: Option<Value>,
    /// The same after the change. Absent if it would be deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused: Option<RefusedChange>,
    /// What the real request must allow.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub harms: Vec<crate::Harm>,
}

/// The error that the request would return.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct RefusedChange {
    /// The HTTP status.
    pub status: u16,
    pub detail: String,
}
