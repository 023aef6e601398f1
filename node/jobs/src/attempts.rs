//! Counts the call attempts of this node, for its metrics.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use muster_core::calls::NextStep;
use muster_gateway::MetricWriter;

#[derive(Debug, Default)]
pub struct Attempts {
    succeeded: AtomicU64,
    retried: AtomicU64,
    dead: AtomicU64,
}

impl Attempts {
    pub(super) fn count(&self, next: NextStep) {
        let counter = match next {
            NextStep::Succeeded => &self.succeeded,
            NextStep::Retry { .. } => &self.retried,
            NextStep::Dead => &self.dead,
            // The function was not reached.
            NextStep::Remove | NextStep::Postpone { .. } => return,
        };
        counter.fetch_add(1, Relaxed);
    }

    pub fn encode(&self, out: &mut MetricWriter<'_>) -> fmt::Result {
        let help = "Attempts of async invocations that ended on this node, by outcome.";
        let all = [("succeeded", &self.succeeded), ("retried", &self.retried), ("dead", &self.dead)];
        out.counters(
            "muster_call_attempts_total",
            help,
            all.map(|(next, count)| ([("next", next)], count.load(Relaxed))),
        )
    }
}
