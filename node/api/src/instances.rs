//! Instances, and the leader's decisions about them.

use serde::{Deserialize, Serialize};

/// An instance of a function.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Instance {
    pub id: String,
    pub function: String,
    /// The version of the function that it runs.
    pub version: u64,
    /// The node on which it runs.
    pub node: u64,
    /// Increases with each instance that is placed in the cluster.
    pub generation: u64,
    /// `placed`, `starting`, `ready`, `draining`, `stopped`, `failed` or `lost`.
    pub phase: String,
    /// The fraction of its time since it became ready in which it served requests. Absent if its host did not report
    /// recently.
    pub utilization: Option<f64>,
    /// The number of requests that it serves now. Absent if its host did not report recently.
    pub in_flight: Option<u32>,
    /// The memory that is reserved for it while it is awake, in mebibytes.
    pub memory_mb: u64,
    /// Why it was launched: `minimum`, `queued`, `utilization`, `rollout`, `prewarm`, `deployment`, `release` or `exec`.
    pub cause: String,
    /// Why it is draining, failed or lost, or what keeps it from being ready.
    pub reason: Option<String>,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub launched_at: String,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub ready_at: Option<String>,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub ended_at: Option<String>,
    /// Whether it serves only invocations that name its version, by its number or an alias, or runs a command and serves none.
    #[serde(default)]
    pub by_version: bool,
    /// Whether it sleeps. Its phase stays `ready`. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sleeping: bool,
    /// The only tenant that it serves. Shown to accounts that may change the function.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub tenant: Option<String>,
}

/// A decision of the leader about a function's instances.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Decision {
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub at: String,
    pub function: String,
    /// `launch`, `sleep`, `wake`, `drain`, `hold`, `refuse`: waiting requests got 429, or `take_back`: an alias does not use the version any more.
    pub action: String,
    pub instance: Option<String>,
    pub node: Option<u64>,
    /// The reason, for people.
    pub reason: String,
    pub inputs: DecisionInputs,
    /// The version, if the decision is about invocations that name it, by its number or an alias.
    pub version: Option<u64>,
}

/// The function's state at the time of a decision.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct DecisionInputs {
    pub ready: u32,
    pub launching: u32,
    pub draining: u32,
    /// Waiting requests on all nodes.
    pub waiting: u32,
    /// Requests that instances were serving, on all nodes.
    pub in_flight: u32,
    /// The fraction of the instances' capacity that was used in the scaling window.
    pub utilization: f64,
    /// The number of instances that the function needed.
    pub desired: u32,
}
