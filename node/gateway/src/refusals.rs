//! Counts the requests that this node's queues have refused, so that owners find them among the decisions.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_core::functions::Callee;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The least time between two records of one callee. More would push other decisions out of the log.
const RECORD_EVERY: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub struct Refusals(Mutex<BTreeMap<Callee, Unrecorded>>);

/// The refusals of one callee since its last record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    pub callee: Callee,
    pub requests: u64,
    /// What the last caller was told.
    pub detail: String,
}

#[derive(Debug)]
struct Unrecorded {
    refused: Refused,
    due_at: Instant,
}

impl Refusals {
    pub(crate) fn count(&self, callee: &Callee, detail: &str) {
        // Tenants count together, or their records would be as many as they are.
        let callee = &Callee { tenant: None, ..callee.clone() };
        let mut all = self.0.lock();
        let Unrecorded { refused, .. } = all.entry(callee.clone()).or_insert_with(|| Unrecorded {
            refused: Refused { callee: callee.clone(), requests: 0, detail: String::new() },
            due_at: Instant::now(),
        });
        refused.requests += 1;
        detail.clone_into(&mut refused.detail);
    }

    /// Takes those that should be recorded now.
    pub fn take_due(&self) -> Vec<Refused> {
        let mut due = Vec::new();
        let now = Instant::now();
        self.0.lock().retain(|_, Unrecorded { refused, due_at }| {
            if *due_at <= now && refused.requests > 0 {
                due.push(refused.clone());
                refused.requests = 0;
                *due_at = now + RECORD_EVERY;
            }
            *due_at > now
        });
        due
    }
}
