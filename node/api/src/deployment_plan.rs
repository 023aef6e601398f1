//! What a deployment or a rollback would do.

use serde::{Deserialize, Serialize};

use crate::{FunctionSpec, Harm};

/// `POST /v1/functions/{name}/plan` and `POST /v1/functions/{name}/rollback/plan`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct DeploymentPlan {
    pub function: String,
    /// The current version. Absent if the function would be created.
    pub present_version: Option<u64>,
    /// The version afterwards. It is the present one if nothing would change.
    pub version: u64,
    /// The earlier version that a rollback would restore.
    pub restores: Option<u64>,
    pub before: Option<FunctionSpec>,
    pub after: FunctionSpec,
    /// Whether `release` would run.
    pub runs_release: bool,
    /// The secrets that do not exist yet, and that `muster up` creates.
    pub new_secrets: Vec<String>,
    /// What the real request must allow.
    pub harms: Vec<Harm>,
    /// How the result would differ from what was asked for.
    pub warning: Option<String>,
}
