//! No node panics, and no node ends without being killed.

use super::super::evidence::Evidence;
use super::{Finding, Invariant};

pub(super) struct Panics;

impl Invariant for Panics {
    fn name(&self) -> &'static str {
        "panics"
    }

    fn statement(&self) -> &'static str {
        "no node panics or ends by itself"
    }

    fn check(&self, run: &Evidence) -> Finding {
        let mut finding = Finding::needing(run.plan.nodes);
        finding.examined = run.plan.nodes;
        for (node, line) in &run.final_state.panics {
            finding.violate(format!("node {node}: {line}"));
        }
        for node in &run.final_state.ended {
            finding.violate(format!("node {node} ended without being killed"));
        }
        finding
    }

    fn judges_cut_short(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::evidence::tests::evidence;
    use super::*;

    #[test]
    fn panics_and_unexpected_exits_are_violations() {
        let mut run = evidence();
        assert!(Panics.check(&run).holds());
        run.final_state.panics.push((2, "thread 'main' panicked at src/x.rs".into()));
        run.final_state.ended.push(3);
        assert_eq!(Panics.check(&run).violations.len(), 2);
    }
}
