//! Keeps a copy of everything that lives beside the log on every voter: packages, large requests and responses of async
//! invocations, and the keys for secrets. So hosts can be replaced one after another, and any voter can recover the cluster.
//!
//! A new node fetches its copies before it gets a vote. Afterwards a voter is sent new bodies as they are stored, fetches
//! new packages, and regularly fetches whatever it missed.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_agent::packages::Packages;
use muster_consensus::Consensus;
use muster_core::ids::{NodeId, PackageDigest};
use muster_identity::secrets::Secrets;
use muster_jobs::Contents;
use muster_net::tasks::{Retry, every};
use tokio::time::{Instant, sleep};

/// With fewer voters, learners keep copies too, because they take over when a voter leaves.
const HOLDERS_MIN: usize = 3;
/// How often a node checks whether the holders have changed, or whether it was cut off.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// How often it looks for missing files otherwise. That reads whole directories.
const FETCH_EVERY: Duration = Duration::from_secs(30);
/// How often a new node tries. A file that was lost with its cluster must not keep it from joining.
const JOIN_ATTEMPTS: u32 = 3;
const RETRY: Retry = Retry::every(Duration::from_millis(500));

#[derive(Debug)]
pub(crate) struct Copies {
    pub(crate) consensus: Consensus,
    pub(crate) secrets: Secrets,
    pub(crate) packages: Packages,
    pub(crate) contents: Contents,
}

impl Copies {
    /// Fetches all copies if this node is new and is about to get a vote.
    pub(crate) async fn fetch_before_voting(&self, voters_max: usize) {
        let node = self.consensus.node();
        let enrolled = self.consensus.with_state(|state| {
            let (_, enrolled) = state.members.enrolled().find(|(id, _)| *id == node)?;
            state.nodes.get(node).is_none().then_some(enrolled.replaces.is_some())
        });
        let Some(replaces) = enrolled else { return };
        let voters = self.consensus.status().members.values().filter(|member| member.voter).count();
        if !replaces && voters >= voters_max {
            return;
        }
        for attempt in 1..=JOIN_ATTEMPTS {
            self.consensus.catch_up(RETRY).await;
            match self.fetch_missing().await {
                Ok(()) => return,
                Err(_) if attempt < JOIN_ATTEMPTS => sleep(RETRY.pause()).await,
                Err(problem) => tracing::warn!(%problem, "this node joins without a copy of everything"),
            }
        }
    }

    /// Fetches missing copies whenever this node is a holder. Never returns.
    pub(crate) async fn keep(self) {
        let mut last: Option<(BTreeSet<NodeId>, Instant)> = None;
        let (mut packages, mut is_complete) = (Vec::<PackageDigest>::new(), true);
        every(CHECK_EVERY, async move || {
            let (node, holders) = (self.consensus.node(), self.holders());
            let is_registered = self.consensus.with_state(|state| state.nodes.get(node).is_some());
            if !is_registered || !holders.contains(&node) || !self.consensus.has_quorum() {
                last = None;
                return;
            }
            if last.as_ref().is_some_and(|(known, at)| *known == holders && at.elapsed() < FETCH_EVERY) {
                // An upload reaches only two nodes.
                let known =
                    self.consensus.with_state(|state| state.packages.iter().map(|(id, _)| id).collect());
                if std::mem::replace(&mut packages, known) != packages {
                    let _retried_later = self.packages.fetch_missing().await;
                }
                return;
            }
            let fetched = self.fetch_missing().await;
            if let (Err(problem), true) = (&fetched, is_complete) {
                tracing::warn!(%problem, "this node does not have a copy of everything, and keeps trying");
            }
            (last, is_complete) = (Some((holders, Instant::now())), fetched.is_ok());
        })
        .await;
    }

    async fn fetch_missing(&self) -> anyhow::Result<()> {
        let (keys, packages, contents) = tokio::join!(
            self.secrets.fetch_missing(),
            self.packages.fetch_missing(),
            self.contents.fetch_missing()
        );
        keys?;
        packages?;
        Ok(contents?)
    }

    /// The nodes that keep copies.
    fn holders(&self) -> BTreeSet<NodeId> {
        let members = self.consensus.role().borrow().membership_config.clone();
        let count = members.voter_ids().count().max(HOLDERS_MIN);
        members.voter_ids().chain(members.membership().learner_ids()).take(count).collect()
    }
}
