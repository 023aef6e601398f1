//! Finds sick instances, after the model of Envoy's outlier detection.
//!
//! A host keeps a [`Record`] of each instance, and avoids one that does badly for a moment. That sends the requests to
//! its siblings, which shows whether the instance or the requests are at fault. The leader compares the [`Outcomes`] in
//! a [`Comparison`], and replaces an instance only if its siblings do far better at the same time.

mod comparison;
mod record;

use serde::{Deserialize, Serialize};

pub use self::comparison::{Comparison, Observed, replacement_pause};
pub use self::record::{Begun, Ending, Record};

/// An instance is failing if this many of its last 16 requests have failed.
const FAILURES_MIN: u32 = 5;
/// An instance hangs if it ignores this many requests that began when a response was overdue already. So one long
/// request, or many that begin together, are no hang.
const IGNORED_MIN: u32 = 2;

/// How the balancer treats an instance. The best comes first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// It gets the next request, which shows whether it has recovered.
    Trial,
    #[default]
    Sound,
    /// It gets a request only if no better instance has a free slot.
    Suspect,
    /// It gets a request only if there is no better instance.
    Ejected,
}

impl Standing {
    pub fn is_avoided(self) -> bool {
        self >= Standing::Suspect
    }
}

/// What a host reports of a [`Record`]. Latencies end at the response head, so streams are not slow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcomes {
    /// Cumulative, like `failed`.
    pub succeeded: u64,
    pub failed: u64,
    /// Among the last 16 requests.
    pub recent_failures: u32,
    /// A moving average of the latency.
    pub usual_ms: u64,
    /// Always zero. The format of reports has the field.
    pub fastest_ms: u64,
    /// The highest latency in the last 10 to 20 seconds with responses.
    pub slowest_ms: u64,
    /// For how long it has had requests and responded to none.
    pub silent_ms: u64,
    /// The requests that began in this time.
    pub unanswered: u32,
    /// Those of them that began when a response was overdue.
    pub ignored: u32,
    /// The requests whose callers gave up in this time, or whose deadlines passed.
    pub abandoned: u32,
}

impl Outcomes {
    pub fn is_failing(&self) -> bool {
        self.recent_failures >= FAILURES_MIN
    }
}

/// A latency above this is far slower than the usual one. The constant part covers the jitter of a busy host.
fn slow_above_ms(usual_ms: u64) -> u64 {
    usual_ms.saturating_mul(4).saturating_add(100)
}

#[cfg(test)]
mod tests;
