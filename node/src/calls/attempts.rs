//! Counts the attempts of this node, for its metrics.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use muster_core::calls::Next;
use muster_gateway::MetricWriter;

#[derive(Debug, Default)]
pub(crate) struct Attempts {
    succeeded: AtomicU64,
    retried: AtomicU64,
    dead: AtomicU64,
}

impl Attempts {
    pub(super) fn count(&self, next: Next) {
        let counter = match next {
            Next::Succeeded => &self.succeeded,
            Next::Retry { .. } => &self.retried,
            Next::Dead => &self.dead,
            // The function was not reached.
            Next::Remove | Next::Postpone { .. } => return,
        };
        counter.fetch_add(1, Relaxed);
    }

    pub(crate) fn encode(&self, out: &mut MetricWriter<'_>) -> fmt::Result {
        let help = "Attempts of background calls that ended on this node, by what followed.";
        let all = [("succeeded", &self.succeeded), ("retried", &self.retried), ("dead", &self.dead)];
        out.counters(
            "muster_call_attempts_total",
            help,
            all.map(|(next, count)| ([("next", next)], count.load(Relaxed))),
        )
    }
}
