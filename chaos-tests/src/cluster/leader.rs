//! Finds the leader.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use http::Method;
use muster_testing::wait::until;
use tokio::task::JoinSet;

use super::Cluster;

/// How long one node may take to name the leader.
const ASK_LIMIT: Duration = Duration::from_millis(500);

impl Cluster {
    /// The number of the leader: a node that is ready and leads, while no running node knows a later term.
    ///
    /// # Errors
    /// If there is no leader at the deadline.
    pub async fn leader(&self) -> Result<u64> {
        until("there is a leader", || self.present_leader()).await
    }

    /// The number of the leader that a view names.
    pub fn leader_in(&self, view: &muster_api::Cluster) -> Option<u64> {
        let member = view.nodes.iter().find(|member| Some(member.id) == view.leader);
        member.map(|member| self.number_of(member.id, &member.address)).or(view.leader)
    }

    async fn present_leader(&self) -> Result<u64> {
        // All are asked at the same time, so that one that cannot be reached does not delay the others.
        let asked = self.running().into_iter().map(|n| {
            let path = "/v1/cluster?consistency=local";
            let request = self.request(n, Method::GET, path, Some(&self.root_key)).timeout(ASK_LIMIT);
            async move {
                let answer = request.send().await?.error_for_status()?;
                answer.json::<muster_api::Cluster>().await.map(|view| (n, view))
            }
        });
        let asked: JoinSet<Result<_, reqwest::Error>> = asked.collect();
        let by_number = |(n, view): (u64, muster_api::Cluster)| (view.term, n, self.leader_in(&view));
        let views: Vec<_> = asked.join_all().await.into_iter().flatten().map(by_number).collect();
        let term = views.iter().map(|(term, ..)| *term).max().context("no node answers")?;
        let newest = views.iter().find(|(t, n, leader)| *t == term && *leader == Some(*n));
        let (_, leader, _) = newest.with_context(|| format!("(term, node, leader): {views:?}"))?;
        let answer = self.request(*leader, Method::GET, "/readyz", None).send().await?;
        ensure!(answer.status() == 200, "the leader {leader} is not ready");
        Ok(*leader)
    }
}
