//! Lets plans skip *dormant* callees, whose instances all sleep. A host holds thousands of them, and only a change of the state,
//! a waiting request or the end of the keep-alive makes anything due for one.

use crate::functions::Callee;
use crate::state::{ClusterState, Revision};
use crate::units::Millis;

/// Each dormant callee adds this to the time between two plans of all callees, up to the maximum.
const SKIPPED_FOR_EACH: Millis = Millis(5);
const SKIPPED_FOR_MAX: Millis = Millis::from_secs(10);

/// What the last plan of all callees has found.
#[derive(Clone, Debug, Default)]
pub(super) struct Dormant {
    revision: Revision,
    planned_at: Millis,
    count: u64,
    others: Vec<Callee>,
}

impl Dormant {
    /// The callees that are not dormant. `None` if all must be planned.
    pub(super) fn others(&self, state: &ClusterState, elapsed: Millis) -> Option<Vec<Callee>> {
        let skipped_for = Millis(self.count * SKIPPED_FOR_EACH.0).min(SKIPPED_FOR_MAX);
        let may_skip =
            self.count > 0 && elapsed < self.planned_at + skipped_for && self.revision == *state.revision();
        may_skip.then(|| self.others.clone())
    }

    pub(super) fn begin(&mut self, state: &ClusterState, elapsed: Millis) {
        *self = Dormant { revision: state.revision().clone(), planned_at: elapsed, ..Dormant::default() };
    }

    /// `is_settled`: no request waits for it, and its plan has no commands.
    pub(super) fn add(&mut self, state: &ClusterState, callee: &Callee, is_settled: bool) {
        let mut instances = state.instances.serving(callee).peekable();
        if is_settled && instances.peek().is_some() && instances.all(|(_, i)| i.sleep.is_asleep()) {
            self.count += 1;
        } else {
            self.others.push(callee.clone());
        }
    }

    /// The next plan is one of all callees.
    pub(super) fn forget(&mut self) {
        *self = Dormant::default();
    }
}
