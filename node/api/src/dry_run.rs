//! Plans: what a deployment, or any sequence of changes, would do.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{Action, ErrorCode, FunctionSpec, Limits, Plan, Role};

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
    /// Assumes that the caller has a secret with this name.
    PutSecret {
        name: String,
    },
    PutFunction {
        name: String,
        spec: Box<FunctionSpec>,
        #[serde(default, skip_serializing_if = "DeployOptions::is_default")]
        options: DeployOptions,
    },
    RollBack {
        name: String,
        to: Option<u64>,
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

/// The parameters of `PUT /v1/functions/{name}` that a plan can try.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct DeployOptions {
    pub restart: bool,
    pub if_version: Option<u64>,
    pub keep_access: bool,
    /// Looks up the image behind a tag, as the real request does. Otherwise an unchanged spec changes nothing.
    pub look_up_image: bool,
}

impl DeployOptions {
    fn is_default(&self) -> bool {
        *self == DeployOptions::default()
    }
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

/// What one change would do. Without `before`, `after` and `refused`, it would be accepted and change no settings.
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
    /// For a spec that is deployed, and for a rollback.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deployment: Option<DeploymentPlan>,
}

/// The version that a deployment or a rollback would make.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct DeploymentPlan {
    /// The current version. Absent if the function would be created.
    pub present_version: Option<u64>,
    /// The version afterwards. It is the present one if nothing would change.
    pub version: u64,
    /// The earlier version that a rollback would restore.
    pub restores: Option<u64>,
    /// Whether `release` would run.
    pub runs_release: bool,
    /// How the result would differ from what was asked for.
    pub warning: Option<String>,
}

/// The error that the request would return.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct RefusedChange {
    /// The HTTP status.
    pub status: u16,
    pub code: Option<ErrorCode>,
    pub detail: String,
}
