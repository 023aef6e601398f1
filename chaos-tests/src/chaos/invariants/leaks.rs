//! Each live instance runs exactly once, and nothing else is left: no other process or container, no working folder, no
//! second network.

use std::collections::BTreeSet;

use super::super::evidence::Evidence;
use super::{Finding, Invariant};

const ENDED: [&str; 3] = ["stopped", "failed", "lost"];

pub(super) struct Leaks;

impl Invariant for Leaks {
    fn name(&self) -> &'static str {
        "leaks"
    }

    fn statement(&self) -> &'static str {
        "after the last fault, each live instance runs exactly once, and nothing else is left"
    }

    fn check(&self, run: &Evidence) -> Finding {
        let mut finding = Finding::needing(1);
        let live = run.final_state.instances.iter().filter(|i| !ENDED.contains(&i.phase.as_str()));
        let live: BTreeSet<&str> = live.map(|instance| instance.id.as_str()).collect();
        for (instance, count) in &run.final_state.running {
            finding.examined += 1;
            if !live.contains(instance.as_str()) {
                finding.violate(format!("{instance} is running, but is not listed as live"));
            } else if *count != 1 {
                finding.violate(format!("{instance} is running {count} times"));
            }
        }
        for instance in live.iter().filter(|id| !run.final_state.running.contains_key(**id)) {
            finding.violate(format!("{instance} is listed as live, but is not running"));
        }
        for instance in run.final_state.remains.iter().filter(|id| !live.contains(id.as_str())) {
            finding.violate(format!("{instance} has ended, but left a container or a folder"));
        }
        for left in &run.final_state.left {
            finding.violate(left.clone());
        }
        if run.final_state.networks.len() > 1 {
            finding
                .violate(format!("the cluster has {} networks on one host", run.final_state.networks.len()));
        }
        finding
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::evidence::tests::evidence;
    use super::*;

    fn instance(id: &str, phase: &str) -> muster_api::Instance {
        let row = serde_json::json!({
            "id": id, "function": "f", "version": 1, "node": 1, "generation": 1, "phase": phase,
            "memory_mb": 16, "cause": "minimum", "launched_at": "2026-11-23T00:00:00Z",
        });
        serde_json::from_value(row).unwrap()
    }

    #[test]
    fn listed_instances_must_match_running_ones() {
        for (listed, running, good) in [
            (vec![("i-1", "ready"), ("i-2", "lost")], vec![("i-1", 1)], true),
            (vec![("i-1", "ready")], vec![], false),
            (vec![("i-1", "ready")], vec![("i-1", 2)], false),
            (vec![("i-1", "ready")], vec![("i-1", 1), ("i-9", 1)], false),
            (vec![("i-1", "lost")], vec![("i-1", 1)], false),
        ] {
            let mut run = evidence();
            run.final_state.instances = listed.iter().map(|(id, phase)| instance(id, phase)).collect();
            run.final_state.running = running.iter().map(|(id, count)| ((*id).to_owned(), *count)).collect();
            assert_eq!(Leaks.check(&run).holds(), good, "{listed:?} {running:?}");
            run.final_state.remains = listed.iter().map(|(id, _)| (*id).to_owned()).collect();
            let ended = listed.iter().any(|(_, phase)| ENDED.contains(phase));
            assert_eq!(Leaks.check(&run).holds(), good && !ended, "folders of {listed:?}");
            run.final_state.remains.clear();
            run.final_state.left = vec!["a process survives".into()];
            assert!(!Leaks.check(&run).holds(), "a process");
            run.final_state.left.clear();
            run.final_state.networks = vec!["a".into(), "b".into()];
            assert!(!Leaks.check(&run).holds(), "two networks");
        }
    }
}
