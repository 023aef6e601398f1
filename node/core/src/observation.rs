//! Reports of the nodes to the leader. They arrive several times a second and are never replicated.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::functions::{Callee, Calls};
use crate::ids::{AccountName, FunctionName, Incarnation, InstanceId, NodeId};
use crate::layout::Since;
use crate::load::cpu::CpuUse;
use crate::load::launches::LaunchLoad;
use crate::load::probes::Verdict;
use crate::load::running::Running;
use crate::units::Millis;

/// The report of one node. It is sent every 250 ms, and at once when requests begin to wait.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// The instances that run on the node.
    pub instances: Vec<InstanceLoad>,
    /// The requests that wait on this node for a slot, with one row per callee.
    pub queues: Vec<QueueLoad>,
    /// Container images and packages that the node has already.
    pub images: BTreeSet<String>,
    /// The calls that entered at the node for the versions of an alias with automatic rollback.
    pub calls: Vec<VersionCalls>,
    #[serde(with = "Since::<8>")]
    pub launches: LaunchLoad,
}

/// The counters of one instance. They are cumulative, so a lost report does no harm. They start from zero when the
/// instance becomes ready and when its node restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceLoad {
    pub instance: InstanceId,
    /// Requests that it serves now.
    pub in_flight: u32,
    /// The time for which its slots were occupied. Requests in flight are included.
    pub busy_ms: u64,
    /// The time since it became ready.
    pub ready_ms: u64,
    /// The number of finished requests.
    pub completed: u64,
    #[serde(with = "Since::<8>")]
    pub signals: Signals,
}

/// What the slots of an instance do not show. The default of each part means "unknown".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signals {
    pub cpu: CpuUse,
    pub running: Running,
    pub outcomes: Outcomes,
    #[serde(with = "Since::<12>")]
    pub health: Health,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// Its host steers requests away from it.
    pub is_avoided: bool,
    /// Requests wait inside its server.
    pub has_inner_queue: bool,
    pub verdict: Verdict,
}

/// Always zero. Release 1.2 decodes these fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcomes {
    succeeded: u64,
    failed: u64,
    recent_failures: u32,
    usual_ms: u64,
    fastest_ms: u64,
    slowest_ms: u64,
    silent_ms: u64,
    unanswered: u32,
    ignored: u32,
    abandoned: u32,
}

/// Calls of one callee. Cumulative, from zero when its node starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionCalls {
    pub function: FunctionName,
    /// 0 for calls that named no version. No version has this number, so a leader that only judges aliases ignores the row.
    pub version: u64,
    pub calls: Calls,
}

impl VersionCalls {
    pub fn new(callee: &Callee, calls: Calls) -> Self {
        VersionCalls { function: callee.function.clone(), version: callee.version.unwrap_or(0), calls }
    }
}

/// Requests for one callee that wait on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueLoad {
    pub callee: Callee,
    pub waiting: u32,
    /// How long the oldest request has waited.
    pub oldest_ms: u64,
    /// The accounts with the most waiting requests, at most
    /// [`CAUSE_ACCOUNTS_MAX`](crate::instances::CAUSE_ACCOUNTS_MAX).
    pub accounts: Vec<(AccountName, u32)>,
}

/// All reports that this leader has received.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReceivedReports {
    /// The time since this node became the leader, by its monotonic clock.
    pub elapsed: Millis,
    /// The latest report of each node that has sent one to this leader.
    pub nodes: BTreeMap<NodeId, ReceivedReport>,
    /// The voters that respond to the leader, including itself.
    pub responding: BTreeSet<NodeId>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceivedReport {
    /// The time since the report arrived, by the leader's monotonic clock.
    pub age: Millis,
    pub report: NodeReport,
}
