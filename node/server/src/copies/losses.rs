//! Puts the files of which no working node has an intact copy into the cluster's status.

use std::collections::BTreeSet;

use muster_api::ClusterProblem;
use muster_controller::Controller;
use muster_core::ClusterState;
use muster_core::ids::PackageDigest;
use muster_storage::blobs::Files;

use super::Copies;

const PACKAGE_LOST: &str = "package_lost";
const BODY_LOST: &str = "body_lost";

impl Copies {
    /// Every voter finds the same losses, so only the leader reports them.
    pub(super) fn report_losses(&self, controller: &Controller) {
        let Ok(bodies) = self.contents.files() else { return };
        let state = self.consensus.cluster_state();
        bodies.retain_lost(|body| state.calls.needs_file(body));
        for (code, problem) in
            [(PACKAGE_LOST, of_packages(&self.packages.lost(), &state)), (BODY_LOST, of_bodies(bodies))]
        {
            match problem {
                Some(problem) if self.consensus.is_leader() => controller.health().raise(problem),
                _ => controller.health().clear(code),
            }
        }
    }
}

/// A failure if a version that gets requests needs one of them. Every account reads the status, so it names none.
fn of_packages(lost: &BTreeSet<PackageDigest>, state: &ClusterState) -> Option<ClusterProblem> {
    lost.first()?;
    let served = state.functions.iter().flat_map(|(_, function)| function.served_versions());
    let needed = served
        .flat_map(|version| version.spec.packages())
        .flat_map(|package| state.packages.with_dependencies(package))
        .find(|package| lost.contains(package));
    let is_snapshot = |digest: &PackageDigest| state.packages.get(*digest).is_some_and(|it| it.is_snapshot);
    if needed.is_none() && lost.iter().any(is_snapshot) {
        let message = "no working node has an intact copy of a volume's snapshot: start any node that is down; \
                       `muster volume list` marks the snapshot";
        return Some(ClusterProblem::warning(PACKAGE_LOST, None, message));
    }
    let message = format!(
        "no working node has an intact copy of a package ({} in all): upload it again; the leader's log names it",
        lost.len()
    );
    Some(match needed {
        Some(_) => ClusterProblem::failure(PACKAGE_LOST, None, message),
        None => ClusterProblem::warning(PACKAGE_LOST, None, message),
    })
}

fn of_bodies(files: &Files) -> Option<ClusterProblem> {
    let count = files.with_integrity(|known| known.lost.len());
    let message = || {
        format!(
            "no working node has an intact copy of a file with bodies of async invocations ({count} in all): start the nodes \
             that are down, or wait until these invocations expire"
        )
    };
    (count > 0).then(|| ClusterProblem::warning(BODY_LOST, None, message()))
}
