//! How many programs load at once on a host.
//!
//! Programs that share the cores all become ready late. So each start *claims* the CPU that it uses or waits for, until it is
//! ready, and the next one begins when the claims leave room. A start that waits for something else claims nothing.

use std::collections::BTreeMap;

use super::cpu::{CORE, CpuTimes};
use super::launches::STALL_PER_LAUNCH;
use crate::ids::InstanceId;
use crate::mutant;
use crate::units::Millis;

/// The claims may add up to this many times the host's CPU, so that no core idles between two starts.
const CLAIMS_PER_CORE: u64 = 2;

/// CPU is in thousandths of a core. Times are those of the host's monotonic clock.
#[derive(Clone, Debug, Default)]
pub struct Starts {
    pub capacity: u64,
    by_id: BTreeMap<InstanceId, Start>,
}

#[derive(Clone, Debug)]
struct Start {
    is_awaited: bool,
    since: Millis,
    limit: u64,
    claim: u64,
    is_measured: bool,
}

impl Starts {
    /// A start for which requests wait does not wait for the others.
    pub fn admits(&self, is_awaited: bool, now: Millis) -> bool {
        let rivals = self.by_id.values().filter(|start| start.is_awaited || !is_awaited);
        let claimed: u64 = rivals.clone().map(|start| start.claim).sum();
        let newest = rivals.map(|start| start.since).max().unwrap_or_default();
        claimed < CLAIMS_PER_CORE * self.capacity.max(1)
            || now.0 - newest.0 >= STALL_PER_LAUNCH.0 * claimed.div_ceil(CORE).max(CLAIMS_PER_CORE)
            || ignores_cpu()
    }

    /// Until it is measured, a start claims what one thread can use.
    pub fn begin(&mut self, id: InstanceId, cpu_millis: u64, is_awaited: bool, now: Millis) {
        let limit = cpu_millis.min(self.capacity).max(1);
        let start = Start { is_awaited, since: now, limit, claim: limit.min(CORE), is_measured: false };
        self.by_id.insert(id, start);
    }

    /// Takes the times of a start before and after `span`. Returns how much of that it has lost to other work on its host.
    pub fn measure(&mut self, id: InstanceId, from: &CpuTimes, to: &CpuTimes, span: Millis) -> Millis {
        let Some(start) = self.by_id.get_mut(&id) else { return Millis::ZERO };
        let (used_us, waited_us) = to.since(from);
        let [used, runnable] = [used_us, used_us + waited_us].map(|us| us / span.0.max(1));
        // What it waits for beyond its own limit is not the host's doing.
        start.claim = runnable.min(start.limit).max(used);
        start.is_measured = true;
        let pace = start.claim.max(start.limit.min(CORE));
        if ignores_cpu() { Millis::ZERO } else { Millis(span.0 * (start.claim - used) / pace) }
    }

    /// Whether any program is past its engine.
    pub fn is_loading(&self) -> bool {
        self.by_id.values().any(|start| start.is_measured)
    }

    pub fn end(&mut self, id: InstanceId) {
        self.by_id.remove(&id);
    }
}

fn ignores_cpu() -> bool {
    mutant!("starts-ignore-cpu")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::cpu::ThreadTimes;

    /// Measures one second, and returns the lost milliseconds.
    fn measure(starts: &mut Starts, id: u64, ran_ms: u64, waited_ms: u64) -> u64 {
        let thread = ThreadTimes { ran_us: ran_ms * 1_000, waited_us: waited_ms * 1_000 };
        let times = CpuTimes { used_us: thread.ran_us, threads: [(1, thread)].into() };
        starts.measure(InstanceId(id), &CpuTimes::default(), &times, Millis(1_000)).0
    }

    fn one_core_with(cpu_millis: u64, count: u64) -> Starts {
        let mut starts = Starts { capacity: 1_000, ..Starts::default() };
        (0..count).for_each(|id| starts.begin(InstanceId(id), cpu_millis, false, Millis::ZERO));
        starts
    }

    #[test]
    fn only_starts_that_compute_hold_up_the_next() {
        let mut starts = one_core_with(1_000, 2);
        (0..2).for_each(|id| _ = measure(&mut starts, id, 500, 500));
        assert!(!starts.admits(false, Millis(5_999)));
        assert!(starts.admits(false, Millis(6_000)), "they may never end");
        assert!(starts.admits(true, Millis(1_000)), "requests wait for it");
        measure(&mut starts, 0, 1, 0);
        assert!(starts.admits(false, Millis(1_000)), "one waits for its database");
    }

    #[test]
    fn only_what_others_have_taken_is_lost() {
        for (case, cpu_millis, ran_ms, waited_ms, lost_ms) in [
            ("alone", 1_000, 1_000, 0, 0),
            ("beside three others", 1_000, 250, 750, 750),
            ("mostly asleep", 1_000, 2, 2, 2),
            ("at its own limit", 100, 100, 900, 0),
            ("below its own limit", 100, 50, 950, 500),
        ] {
            assert_eq!(measure(&mut one_core_with(cpu_millis, 1), 0, ran_ms, waited_ms), lost_ms, "{case}");
        }
    }
}
