//! Closes a path for a customer who got a response without a report from it. A stream shows that only at its end.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_core::ids::AccountName;
use tokio::time::Instant;

use super::hash;

/// The most paths of each kind that are remembered for an instance.
const PATHS_MAX: usize = 1024;
/// The response may have been one that failed without saying so.
const CLOSED_FOR: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(crate) struct Paths {
    /// Those that have reported to anyone, and so are never closed.
    reporting: BTreeSet<u128>,
    closed_at: BTreeMap<(AccountName, u128), Instant>,
}

impl Paths {
    pub(crate) fn note_report(&mut self, path: &str) {
        if self.reporting.len() < PATHS_MAX {
            self.reporting.insert(hash(path));
        }
    }

    pub(crate) fn close(&mut self, customer: &AccountName, path: &str) {
        if self.closed_at.len() >= PATHS_MAX {
            self.closed_at.pop_first();
        }
        self.closed_at.insert((customer.clone(), hash(path)), Instant::now());
    }

    pub(crate) fn is_closed(&self, customer: &AccountName, path: &str) -> bool {
        let path = hash(path);
        let closed_at = self.closed_at.get(&(customer.clone(), path));
        closed_at.is_some_and(|at| at.elapsed() < CLOSED_FOR) && !self.reporting.contains(&path)
    }
}
