//! The leader's part: it keeps the nodes' health reports, and commits what the [`Judge`] decides.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_api::ClusterProblem;
use muster_core::health::{Evidence, Judge};
use muster_core::ids::NodeId;
use muster_core::units::Millis;
use muster_core::{Command, nodes};
use tokio::time::{Instant, sleep_until};

use super::{Health, Report};

impl Health {
    /// Runs for one term. `reporting` returns the hosts with a load report of at most the given age.
    pub(crate) async fn judge(&self, reporting: impl Fn(Duration) -> BTreeSet<NodeId>) {
        let consensus = &self.0.consensus;
        let down_after = self.0.down_after;
        let mut judge = Judge::new(millis(down_after));
        let began = Instant::now();
        loop {
            let symptoms = self.recent_reports().into_iter().map(|(node, report)| (node, report.symptoms));
            let evidence = Evidence {
                symptoms: symptoms.collect(),
                reporting: reporting(down_after / 2),
                voters: self.voters(),
            };
            // Behind a stalled sync, a decision would take effect only when it is outdated.
            if consensus.has_quorum() && consensus.syncing_for() < down_after / 2 {
                let commands = consensus
                    .with_state(|state| judge.round(&state.nodes, &evidence, millis(began.elapsed())));
                self.commit(commands).await;
            }
            sleep_until(self.next_round(!evidence.symptoms.is_empty())).await;
        }
    }

    async fn commit(&self, commands: Vec<nodes::Command>) {
        if commands.is_empty() {
            return;
        }
        for command in &commands {
            let nodes::Command::SetImpairment { node, impairment, .. } = command else { continue };
            match impairment {
                Some(it) => tracing::warn!(%node, down = it.is_out, "a node is impaired: {}", it.cause),
                None => tracing::info!(%node, "a node is no longer impaired"),
            }
        }
        if let Err(error) =
            self.0.consensus.propose_all(commands.into_iter().map(Command::Nodes).collect()).await
        {
            tracing::warn!(%error, "the health of a node could not be committed");
        }
    }

    pub(super) fn receive(&self, node: NodeId, report: Report) {
        self.0.reports.lock().insert(node, (Instant::now(), report));
    }

    pub(super) fn received_problems(&self) -> Vec<ClusterProblem> {
        self.recent_reports().into_values().flat_map(|report| report.problems).collect()
    }

    /// A report expires before the judge acts on a suspicion, so a single one has no effect.
    fn recent_reports(&self) -> BTreeMap<NodeId, Report> {
        let mut reports = self.0.reports.lock();
        reports.retain(|_, (at, _)| at.elapsed() < self.0.down_after / 2);
        reports.iter().map(|(node, (_, report))| (*node, report.clone())).collect()
    }
}

fn millis(duration: Duration) -> Millis {
    Millis(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}
