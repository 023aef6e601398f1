//! Faults of the links between voters.

use std::collections::BTreeMap;

use muster_api::ClusterProblem;
use muster_core::ids::NodeId;

use crate::app::App;

pub(super) fn problems(app: &App) -> Vec<ClusterProblem> {
    let survey = app.consensus.link_survey();
    let mut callers: BTreeMap<NodeId, Vec<String>> = BTreeMap::new();
    for (from, to) in survey.broken_links() {
        // A node that this one does not hear from at all is shown as silent.
        if to == survey.own || survey.reports.contains_key(&to) && !app.silent.borrow().contains(&to) {
            callers.entry(to).or_default().push(format!("node {from}"));
        }
    }
    let warning = |(to, from): (NodeId, Vec<String>)| {
        let message = format!(
            "node {to} gets no requests, no new connections or no large packets from {}: check the firewall and the MTU",
            from.join(", ")
        );
        ClusterProblem::warning("link_broken", Some(to.0), message)
    };
    let failure = (app.consensus.has_quorum() && survey.is_disconnected()).then(|| {
        ClusterProblem::failure(
            "voters_disconnected",
            None,
            "no voter can exchange large requests with a majority of the voters",
        )
    });
    callers.into_iter().map(warning).chain(failure).collect()
}
