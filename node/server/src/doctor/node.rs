//! What the running node has proven, and the problems of its cluster.

use muster_agent::proof::{Trial, Verdict};
use muster_api::ClusterProblem;
use muster_core::health::{Cause, Offer};
use muster_core::ids::NodeId;

use super::{Outcome, Report};
use crate::self_report::{NoReport, SelfReport};

/// Whether the node has reported, which decides what the trials of `doctor` itself are worth.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeState {
    Stopped,
    /// It runs or may run, and has not reported.
    Unknown,
    Reported {
        starts_instances: bool,
        /// It has a quorum, and no node fails to reach its peer port.
        is_connected: bool,
    },
}

impl NodeState {
    /// For something that has worked in this process. The node has other rights, so that says little once it may run.
    pub(super) fn tried_outside(self, text: &str) -> Outcome {
        let text = format!("tried by `doctor`, outside of the node's unit: {text}");
        if self == NodeState::Stopped { Outcome::Passed(text) } else { Outcome::Skipped(text) }
    }

    pub(super) fn has_reported(self) -> bool {
        matches!(self, NodeState::Reported { .. })
    }
}

/// Adds the node's report, or why there is none.
pub(super) fn add(asked: Result<SelfReport, NoReport>, report: &mut Report) -> NodeState {
    let SelfReport { node, trials, mut problems } = match asked {
        Ok(own) => own,
        Err(why) => {
            report.add("node", vec![explain(&why)]);
            return if matches!(why, NoReport::NotRunning) { NodeState::Stopped } else { NodeState::Unknown };
        }
    };
    report.add("node", vec![Outcome::Passed(format!("node {node} runs, and responds at its peer port"))]);
    if problems.is_empty() && !trials.iter().any(Trial::has_failed) {
        report.add("cluster", vec![Outcome::Passed("the cluster has no problem".into())]);
    }
    let is_connected = !problems.iter().any(|problem| shows_disconnection(problem, node));
    // The trial has the same code, and is newer.
    let is_shown = |code: &str| trials.iter().any(|trial| trial.has_failed() && trial.offer.code() == code);
    problems.retain(|problem| problem.node != Some(node.0) || !is_shown(&problem.code));
    report.add("cluster", problems.into_iter().map(|problem| of_problem(problem, node)).collect());
    let of_engine = || trials.iter().filter(|trial| trial.offer == Offer::Engine);
    let starts_instances =
        of_engine().any(|trial| trial.verdict == Verdict::Proven) && !of_engine().any(Trial::has_failed);
    for trial in trials {
        let topic = match trial.offer {
            Offer::Engine => "engine",
            Offer::Volumes | Offer::SharedVolumes => "volumes",
            Offer::SleepStorage => "sleep",
        };
        report.add(topic, vec![of_trial(trial)]);
    }
    NodeState::Reported { starts_instances, is_connected }
}

fn shows_disconnection(problem: &ClusterProblem, own: NodeId) -> bool {
    let code = problem.code.as_str();
    let is_unreachable = code == Cause::Unreachable.code() || code == Cause::PartlyUnreachable.code();
    code == ClusterProblem::NO_QUORUM || (is_unreachable && problem.node == Some(own.0))
}

fn explain(why: &NoReport) -> Outcome {
    let unknown = "what works in its unit and the cluster's problems are unknown";
    match why {
        NoReport::NotRunning => Outcome::Skipped(format!(
            "the node does not run, so {unknown}. Run `doctor` again after its start"
        )),
        NoReport::EarlierRelease => Outcome::Skipped(format!(
            "the running node is of release 1.1 or earlier and cannot be asked, so {unknown}"
        )),
        NoReport::NoCertificate(why) => {
            Outcome::Skipped(format!("only root and the node's user can ask the node, so {unknown}: {why}"))
        }
        NoReport::NoResponse(why) => Outcome::warning(
            format!("the node cannot be asked at its peer port, so {unknown}: {why}"),
            "If it has just started, try again. Otherwise read its log",
        ),
    }
}

fn of_trial(Trial { offer, text, verdict }: Trial) -> Outcome {
    match verdict {
        Verdict::Proven => Outcome::Passed(format!("proven by the running node: {text}")),
        Verdict::Postponed | Verdict::Fallback { remedy: None } => Outcome::Skipped(text),
        Verdict::Fallback { remedy: Some(remedy) } => Outcome::warning(text, remedy),
        Verdict::Failed { remedy } => {
            Outcome::finding(offer == Offer::Engine, format!("{}: {text}", offer.code()), remedy)
        }
    }
}

fn of_problem(problem: ClusterProblem, own: NodeId) -> Outcome {
    let concerns_this_node = problem.function.is_none() && problem.node.is_none_or(|node| node == own.0);
    let ClusterProblem { code, message, failing, .. } = problem;
    let remedy = format!("See `{code}` in docs/reference/problems.md");
    Outcome::finding(failing && concerns_this_node, format!("{code}: {message}"), remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_keeps_this_node_from_working_fails() {
        for (problem, fails) in [
            (ClusterProblem::failure("no_quorum", None, "why"), true),
            (ClusterProblem::failure("not_ready", Some(1), "why"), true),
            (ClusterProblem::failure("wrong_data", Some(2), "why"), false),
            (ClusterProblem::failure("volume_stranded", None, "why").of_function("shop", "ada"), false),
            (ClusterProblem::warning("disk_full", Some(1), "why"), false),
        ] {
            let mut report = Report::default();
            let line = format!("{}  cluster  {}: why", if fails { "FAIL" } else { "WARN" }, problem.code);
            add(Ok(SelfReport { node: NodeId(1), trials: Vec::new(), problems: vec![problem] }), &mut report);
            assert!(report.has_failed() == fails && report.to_string().contains(&line), "{report}");
        }
    }

    #[test]
    fn the_state_says_whether_the_node_is_connected() {
        for (code, node, is_connected) in [
            ("no_quorum", None, false),
            ("not_ready", None, true),
            ("unreachable", Some(1), false),
            ("partly_unreachable", Some(1), false),
            ("partly_unreachable", Some(2), true),
        ] {
            let problems = vec![ClusterProblem::failure(code, node, "why")];
            let own = SelfReport { node: NodeId(1), trials: Vec::new(), problems };
            let state = add(Ok(own), &mut Report::default());
            assert_eq!(state, NodeState::Reported { starts_instances: false, is_connected }, "{code}");
        }
    }

    #[test]
    fn a_trial_outside_of_the_unit_passes_only_while_no_node_runs() {
        for (why, passes) in [
            (NoReport::NotRunning, true),
            (NoReport::EarlierRelease, false),
            (NoReport::NoCertificate(String::new()), false),
            (NoReport::NoResponse(String::new()), false),
        ] {
            let outcome = add(Err(why), &mut Report::default()).tried_outside("a sandbox starts");
            assert_eq!(matches!(outcome, Outcome::Passed(_)), passes, "{outcome:?}");
        }
    }
}
