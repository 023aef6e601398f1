//! Dry runs: what a sequence of changes would do.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use crate::{Action, FullLimits, FullPlan, FullSpec, FunctionSpec, Limits, Plan, Role};

/// `POST /v1/dry-run`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct DryRun {
    /// At most 10,000. Each is tried on the state that the accepted ones before it have left.
    pub changes: Vec<Change>,
}

/// A request that changes a function, a plan or an account, with the name from its path.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self", rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum Change {
    /// Assumes that a package of this size is uploaded, so that later changes can use it.
    PutPackage {
        digest: String,
        bytes: u64,
    },
    /// An image's tag is not looked up.
    #[serde(skip_deserializing)]
    PutFunction {
        name: String,
        spec: Box<FunctionSpec>,
    },
    /// As with `force=true`.
    DeleteFunction {
        name: String,
    },
    #[serde(skip_deserializing)]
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
    #[serde(skip_deserializing)]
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
    #[non_exhaustive]
    TakeRoutes {
        name: String,
        routes: Vec<crate::Route>,
    },
    /// An image's tag is not looked up.
    #[serde(rename = "put_function")]
    #[non_exhaustive]
    PutFullFunction {
        name: String,
        spec: Box<FullSpec>,
    },
    #[serde(rename = "put_plan")]
    #[non_exhaustive]
    PutFullPlan {
        name: String,
        plan: Box<FullPlan>,
    },
    #[serde(rename = "set_limits")]
    #[non_exhaustive]
    SetFullLimits {
        name: String,
        limits: Box<FullLimits>,
    },
}

impl Change {
    /// A [`Change::PutFullFunction`].
    pub fn put_function(name: &str, spec: FullSpec) -> Self {
        Change::PutFullFunction { name: name.to_owned(), spec: Box::new(spec) }
    }

    /// A [`Change::SetFullLimits`].
    pub fn set_limits(name: &str, limits: FullLimits) -> Self {
        Change::SetFullLimits { name: name.to_owned(), limits: Box::new(limits) }
    }

    /// A [`Change::PutFullPlan`].
    pub fn put_plan(name: &str, plan: FullPlan) -> Self {
        Change::PutFullPlan { name: name.to_owned(), plan: Box::new(plan) }
    }
}

impl Serialize for Change {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Change::serialize(self, serializer)
    }
}

/// `put_function`, `put_plan` and `set_limits` are read as the variants without `Full` if that loses nothing.
impl<'de> Deserialize<'de> for Change {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(match Change::deserialize(deserializer)? {
            Change::PutFullFunction { name, spec } if *spec == FullSpec::from(FunctionSpec::clone(&spec)) => {
                Change::PutFunction { name, spec: Box::new(spec.into_base()) }
            }
            Change::PutFullPlan { name, plan } if plan.functions.is_empty() && plan.private.is_none() => {
                Change::PutPlan { name, plan: Box::new(plan.into_base()) }
            }
            Change::SetFullLimits { name, limits } if limits.secrets.is_none() => {
                Change::SetLimits { name, limits: Box::new(limits.into_base()) }
            }
            change => change,
        })
    }
}

/// The result of a dry run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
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
pub struct Effect {
    /// The function's spec, the plan or the account's settings before the change. Absent if it would be created.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before: Option<Value>,
    /// The same after the change. Absent if it would be deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused: Option<RefusedChange>,
}

/// The error that the request would return.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RefusedChange {
    /// The HTTP status.
    pub status: u16,
    pub detail: String,
}
