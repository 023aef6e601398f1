//! The problems of nodes that are silent, down or impaired.

use muster_api::ClusterProblem;
use muster_controller::health;
use muster_core::health::Cause;
use muster_core::nodes::{Condition, Node};

use crate::app::App;

pub(super) fn problems(app: &App) -> Vec<ClusterProblem> {
    let state = app.consensus.cluster_state();
    let silent = app.silent.borrow().clone();
    let mut problems = app.controller.health().own_problems();
    let is_down = |id| state.nodes.get(id).is_some_and(|node| node.condition == Condition::Down);
    for id in silent.iter().filter(|id| !is_down(**id)) {
        problems.push(ClusterProblem::warning(
            ClusterProblem::NODE_SILENT,
            Some(id.0),
            format!("node {id} does not respond"),
        ));
    }
    for (id, node) in state.nodes.iter() {
        if node.condition == Condition::Down && !node.is_out() {
            let message = format!("node {id} is down: {}. Start it, or replace it", node.reason);
            problems.push(ClusterProblem::warning(ClusterProblem::NODE_DOWN, Some(id.0), message));
        } else if let Some(impairment) = node.impairment {
            // It is not out only if most nodes are as badly off.
            let mut problem = health::problem(id, impairment.cause);
            problem.failing = impairment.cause.is_disabling() && !impairment.is_out;
            problems.push(problem);
        }
    }
    if !app.consensus.has_quorum() {
        return problems;
    }
    let is_fit = |node: &Node| node.takes_work() && !node.profile.engines.is_empty();
    if !state.nodes.iter().any(|(id, node)| is_fit(node) && !silent.contains(&id)) {
        let message =
            "no node is fit for new instances: each is down, draining, impaired or without an engine";
        problems.push(ClusterProblem::failure("no_healthy_host", None, message));
    }
    problems.extend(unready(app).map(|cause| super::not_ready(app, cause)));
    problems
}

/// Why clients should use another node, although this one has a quorum. A full disk is no reason, because invocations work.
pub(crate) fn unready(app: &App) -> Option<Cause> {
    app.consensus.with_state(|state| {
        let impairment = state.nodes.get(app.consensus.node())?.impairment?;
        let is_unfit = impairment.is_out || impairment.cause == Cause::CutOff && state.nodes.any_takes_work();
        is_unfit.then_some(impairment.cause)
    })
}
