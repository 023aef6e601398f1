//! What is wrong with the cluster. The status, the dashboard and the metrics all show this list.

mod hosts;
mod links;
mod rebuilds;
mod replicas;
mod volumes;

use std::fmt::Display;

use muster_api::ClusterProblem;

pub(super) use self::hosts::unready;
use super::app::App;

/// The problems that this node knows of. It reads only memory, so it returns at once under every fault.
pub(super) fn known(app: &App) -> Vec<ClusterProblem> {
    let mut problems = Vec::new();
    problems.extend(quorum(app));
    problems.extend(replicas::problems(app));
    problems.extend(hosts::problems(app));
    problems.extend(links::problems(app));
    problems.extend(rebuilds::problems(app));
    problems.extend(volumes::problems(app));
    problems.extend(super::rotation::problem(app));
    problems.extend(missing_key(app));
    problems
}

/// One problem for each node and code. A node, the leader and the state may all know of the same.
pub(super) fn distinct(mut problems: Vec<ClusterProblem>) -> Vec<ClusterProblem> {
    problems.sort_by(|a, b| (a.node, &a.code, !a.failing).cmp(&(b.node, &b.code, !b.failing)));
    problems.dedup_by(|a, b| (a.node, &a.code) == (b.node, &b.code));
    problems
}

pub(super) fn not_ready(app: &App, reason: impl Display) -> ClusterProblem {
    let node = app.consensus.node();
    ClusterProblem::failure(
        ClusterProblem::NOT_READY,
        Some(node.0),
        format!("node {node} cannot serve clients: {reason}"),
    )
}

fn quorum(app: &App) -> Option<ClusterProblem> {
    let message = "no quorum: start the missing nodes or repair the network between them";
    (!app.consensus.has_quorum()).then(|| ClusterProblem::failure(ClusterProblem::NO_QUORUM, None, message))
}

/// A learner fetches older keys only when it needs them.
fn missing_key(app: &App) -> Option<ClusterProblem> {
    let node = app.consensus.node();
    let is_voter = || app.consensus.status().members.get(&node).is_some_and(|own| own.voter);
    (app.secrets.lacks_key() && is_voter()).then(|| {
        let message = format!(
            "node {node} cannot decrypt some secrets: add their key to its `secrets.key_file` and restart it, or set them again"
        );
        ClusterProblem::warning("secrets_key_missing", Some(node.0), message)
    })
}
