//! The body of a dry run.

use muster_api::{Action, AssignedPlan, FunctionSpec, Limits, Plan, Reschedule, Role, Route};
use serde::{Deserialize, Serialize};

/// `POST /v1/dry-run`.
#[derive(Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields, default)]
pub(super) struct DryRun {
    /// At most 10,000. Each is tried on the state that the accepted ones before it have left.
    pub(super) changes: Vec<Change>,
}

/// A request that changes a function, a plan or an account, with the name from its path.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Change {
    /// Assumes that a package of this size is uploaded, so that later changes can use it.
    PutPackage {
        digest: String,
        bytes: u64,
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
    SchedulePlan(AssignedPlan),
    CancelPlanChanges(Reschedule),
    /// As `PUT /v1/functions/{name}/routes`.
    TakeRoutes {
        name: String,
        routes: Vec<Route>,
    },
    /// An image's tag is not looked up.
    PutFunction {
        name: String,
        spec: Box<FunctionSpec>,
    },
}
