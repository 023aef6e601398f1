//! The phases of an instance, and the reasons for launching and stopping it.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::{AccountName, InstanceId};

/// placed → starting → ready → draining → stopped. Every live phase can also end as failed or lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Phase {
    /// The leader has chosen a node, whose agent has not started it yet.
    Placed,
    Starting,
    /// Serves requests.
    Ready,
    /// Gets no new requests and finishes those in flight.
    Draining,
    /// Stopped as requested.
    Stopped,
    /// Exited by itself, or never became ready.
    Failed,
    /// Its node went down, or restarted without it.
    Lost,
}

impl Phase {
    pub fn is_ended(self) -> bool {
        matches!(self, Phase::Stopped | Phase::Failed | Phase::Lost)
    }

    /// Whether it counts as one of the instances that the function should have.
    pub fn is_wanted(self) -> bool {
        matches!(self, Phase::Placed | Phase::Starting | Phase::Ready)
    }

    pub fn is_launching(self) -> bool {
        matches!(self, Phase::Placed | Phase::Starting)
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Phase::Placed => "placed",
            Phase::Starting => "starting",
            Phase::Ready => "ready",
            Phase::Draining => "draining",
            Phase::Stopped => "stopped",
            Phase::Failed => "failed",
            Phase::Lost => "lost",
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Trigger {
    /// To reach the policy's `min`.
    Minimum,
    /// Requests were waiting.
    Queued,
    /// Utilization was above the target.
    Utilization,
    /// It replaces an instance of an old version or on a draining node.
    Rollout,
    /// A request is expected soon.
    Prewarm,
    /// To see whether a new version starts.
    Deployment,
    /// To spread the instances. It replaces one on another node.
    Move { replaces: InstanceId },
    /// To run the `release` command of its version.
    Release,
    /// To run a command of the account in its cause.
    Exec,
}

/// Accounts in one cause: enough to charge for a burst, and few enough for a log record.
pub const CAUSE_ACCOUNTS_MAX: usize = 8;

/// Why an instance was launched, and for which accounts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaunchCause {
    pub trigger: Trigger,
    /// The accounts whose requests caused it, with the number of their waiting or running requests.
    pub accounts: Vec<(AccountName, u32)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DrainReason {
    /// Utilization stayed low for the whole window.
    LowUtilization,
    /// The function got no requests for the keep-alive time.
    Idle,
    /// A newer version of the function replaces it.
    OldVersion,
    FunctionDeleted,
    NodeDraining,
    /// There are more instances than the policy's `max`.
    AboveMaximum,
    /// According to previous idle times the next request is not expected soon.
    NotExpected,
    /// Another instance needs its room: one of a newer version, or one of another function.
    Preempted,
    /// It still worked on a request long after the request's deadline.
    Overrun,
    /// It may still run an abandoned attempt from before its node restarted.
    Unsupervised,
    /// It fails, hangs or is far slower than the other instances of its version.
    Sick,
    /// An instance on a node or in a zone with fewer of them replaces it.
    Spread,
    /// Its volume is restored or resized, or is no longer its own.
    Volume,
    TenantDeleted,
    /// Another tenant needs its place below `scaling.max`.
    GaveWay,
    /// Its successor waits for what it has written outside of volumes.
    Handover,
    /// Somebody has asked for it, so its requests are not waited for.
    Stopped,
    /// It still worked on a job that was cancelled.
    CancelledJob,
    /// Its `health_command` keeps failing.
    Unhealthy,
}

impl fmt::Display for DrainReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            DrainReason::LowUtilization => "utilization stayed low for the whole window",
            DrainReason::Idle => "idle for the keep-alive time",
            DrainReason::OldVersion => "replaced by a newer version",
            DrainReason::FunctionDeleted => "the function was deleted",
            DrainReason::NodeDraining => "its node is draining",
            DrainReason::AboveMaximum => "more instances than the maximum",
            DrainReason::NotExpected => "no request is expected soon",
            DrainReason::Preempted => "stopped to make room for another instance",
            DrainReason::Overrun => "it still worked on a request long after the request's deadline",
            DrainReason::Sick => "it serves far worse than the other instances",
            DrainReason::Spread => "moved to spread the instances",
            DrainReason::Volume => "its volume is being replaced",
            DrainReason::TenantDeleted => "its tenant was deleted",
            DrainReason::GaveWay => "idle longest when another tenant needed its place",
            DrainReason::Handover => "its successor takes over its files",
            DrainReason::Stopped => "it was stopped on request",
            DrainReason::CancelledJob => "it still worked on a job that was cancelled",
            DrainReason::Unhealthy => "its `health_command` keeps failing",
            DrainReason::Unsupervised => {
                "it may still run an async invocation from before its node restarted"
            }
        })
    }
}
