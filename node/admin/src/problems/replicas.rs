//! Members whose data is wrong or in doubt.

use muster_api::ClusterProblem;
use muster_consensus::Suspicion;
use muster_core::integrity::WrongData;

use crate::app::App;

const DIVERGED: &str = "replica_diverged";

pub(super) fn problems(app: &App) -> impl Iterator<Item = ClusterProblem> {
    let repaired = app.consensus.replaced_after_divergence().into_iter().map(|node| {
        let message = format!(
            "the replica of node {node} differed, and the node was replaced: check its memory and disk"
        );
        ClusterProblem::warning(DIVERGED, Some(node.0), message)
    });
    let open = app.consensus.suspicions().into_iter().map(|(node, suspicion)| {
        let code = match suspicion {
            Suspicion::Wrong(WrongData::Diverged) | Suspicion::Undecided => DIVERGED,
            Suspicion::Wrong(_) => "wrong_data",
            Suspicion::Unconfirmed => "copy_unconfirmed",
        };
        ClusterProblem::failure(code, Some(node.0), suspicion.describe(node))
    });
    let reverted = app.consensus.with_state(|state| state.reverted_to).map(|last| {
        let message = format!(
            "the cluster has continued from old copies of its data, whose last write was at {last}. Later changes may be lost: \
             revoked keys and grants work again, and jobs may run again. Repeat the revocations, then run `muster cluster dismiss`"
        );
        ClusterProblem::warning("data_reverted", None, message)
    });
    open.chain(repaired).chain(reverted)
}
