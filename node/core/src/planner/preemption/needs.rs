//! What each callee needed at its last plan, for the plans of the callees that want its room.

use std::collections::{BTreeMap, BTreeSet};

use super::shares::CLAIM_AFTER;
use crate::functions::Callee;
use crate::units::Millis;

/// Longer than the time for which a dormant callee is not planned.
const DROP_AFTER: Millis = Millis::from_secs(30);
/// The callees for which one plan searches all instances. The others follow in the next plans.
const SEARCHES_MAX: usize = 32;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Need {
    /// The expected duration of a request.
    pub duration: Millis,
    pub utilization_permille: u32,
    /// The first and the last time of the latest shortage of instances.
    shortage: Option<(Millis, Millis)>,
    /// When an instance in use last had to stop for its requests.
    pub preempted_at: Option<Millis>,
    noted_at: Millis,
}

impl Need {
    pub(crate) fn short_for(self) -> Millis {
        self.shortage.map_or(Millis::ZERO, |(first, last)| Millis(last.0 - first.0))
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Needs {
    by_callee: BTreeMap<Callee, Need>,
    /// The callees that have searched for room in this plan.
    searching: BTreeSet<Callee>,
    /// Those that wait until all others have searched too.
    searched: BTreeSet<Callee>,
}

impl Needs {
    pub(super) fn begin_plan(&mut self, elapsed: Millis) {
        self.by_callee.retain(|_, need| elapsed < need.noted_at + DROP_AFTER);
        if self.searching.len() < SEARCHES_MAX {
            self.searching.clear();
            self.searched.clear();
        }
        self.searched.append(&mut self.searching);
    }

    pub(crate) fn of(&self, callee: &Callee) -> Need {
        self.by_callee.get(callee).copied().unwrap_or_default()
    }

    pub(crate) fn note(
        &mut self,
        callee: &Callee,
        duration: Millis,
        utilization_permille: u32,
        is_short: bool,
        at: Millis,
    ) {
        let need = self.by_callee.entry(callee.clone()).or_default();
        need.duration = duration;
        need.noted_at = at;
        need.utilization_permille = utilization_permille;
        if is_short {
            // A queue is empty now and then.
            let continued = need.shortage.filter(|(_, last)| at <= *last + CLAIM_AFTER);
            need.shortage = Some((continued.map_or(at, |(first, _)| first), at));
        }
    }

    pub(crate) fn note_preemption(&mut self, callee: &Callee, at: Millis) {
        self.by_callee.entry(callee.clone()).or_default().preempted_at = Some(at);
    }

    /// Returns whether this plan searches for room for the callee.
    pub(crate) fn admit_search(&mut self, callee: &Callee) -> bool {
        if self.searching.len() < SEARCHES_MAX && !self.searched.contains(callee) {
            self.searching.insert(callee.clone());
        }
        self.searching.contains(callee)
    }
}
