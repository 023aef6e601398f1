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
    open.chain(repaired)
}
