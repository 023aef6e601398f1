//! A function as the API shows it.

use serde::{Deserialize, Serialize};

use crate::{FunctionSpec, Route, TenantSource};

/// A function as `GET /v1/functions/{name}` shows it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Function {
    pub name: String,
    /// The account that owns the function.
    pub owner: String,
    /// Increases with each change.
    pub version: u64,
    /// The earlier version that the current one restores, if it was made by a rollback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restores: Option<u64>,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub created_at: String,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub changed_at: String,
    pub spec: FunctionSpec,
    pub instances: InstanceCounts,
    /// `ok`, `failing` (backing off), `crash_loop`, `release_failed`, `completed`, or the code of its problem: `not_running`,
    /// `requests_failing` or `jobs_failing`.
    pub health: String,
    /// Why the last launch failed. Absent if the function is healthy.
    pub last_failure: Option<String>,
    /// The time of the next launch attempt, while backing off.
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub retry_at: Option<String>,
    /// Why a needed instance is not launched. Absent in lists of functions.
    pub blocked: Option<String>,
    /// The accessory that must be ready before the current version starts, such as `shop-db`. If it fails, `health` and
    /// `last_failure` say so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<String>,
    /// The earlier version that serves invocations, because the current one cannot start or is not ready yet. Absent if no
    /// other version serves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fallback_version: Option<u64>,
    /// Why the receiving node could not run the function, or which protection of the function a rollback has removed, in
    /// the response to a deployment or rollback. In any response: which target has an owner that was not chosen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// Where browsers reach the function, if the node has `http.apps_domain`. Absent in lists of functions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// Absent unless the function is an environment or a preview of an app.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub environment: Option<Environment>,
    /// Whether only its owner, the owner's managers and admins may change it and read its data. Workers and accessories follow
    /// their app.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub protected: bool,
    #[serde(default)]
    pub may: Permitted,
    /// Absent unless the version that serves has `tenants`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenants: Option<FunctionTenants>,
}

/// The tenants of a function.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct FunctionTenants {
    pub from: TenantSource,
    /// How many exist. Shown to accounts that manage the function.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
}

/// What the caller may do with a function. Releases before 1.2 do not report it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Permitted {
    pub invoke: bool,
    /// Read its logs, metrics and versions, and list its schedules, jobs and volumes.
    pub observe: bool,
    /// Deploy and delete it, run commands in it, and read its code, environment, volumes and jobs.
    pub change: bool,
    /// Let other accounts invoke it.
    pub share: bool,
    /// Begin and end its protection.
    pub protect: bool,
}

/// The place of a function in an app. Both have the same owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Environment {
    /// The function that is production. It may not be deployed.
    pub app: String,
    /// Such as `staging`. Absent for a preview.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

/// A function's live instances by phase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct InstanceCounts {
    pub launching: u32,
    pub ready: u32,
    pub draining: u32,
}

/// Names the new owner of a function, to transfer the function or to send to that owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct ChangeOwner {
    /// The name of the account.
    pub account: String,
}

/// `PUT /v1/functions/{name}/routes`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct FunctionRoutes {
    /// As in a spec, but they may belong to other functions.
    pub routes: Vec<Route>,
}

impl Function {
    /// The [`health`](Self::health) of a function that starts, but whose latest jobs have all become dead letters.
    pub const JOBS_FAILING: &str = "jobs_failing";

    pub fn fails_to_start(&self) -> bool {
        !matches!(self.health.as_str(), "ok" | "not_running" | "requests_failing" | Self::JOBS_FAILING)
    }
}
