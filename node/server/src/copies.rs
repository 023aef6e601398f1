//! Keeps a copy of everything that lives beside the log on every voter: packages, large requests and responses of async
//! invocations, and the keys for secrets. So hosts can be replaced one after another, and any voter can recover the cluster.
//!
//! A learner fetches its copies before it gets a vote ([`preparation`]). Afterwards `muster-blobs` keeps the files complete, and
//! this module the keys. [`losses`] reports the files of which no copy is left.

mod losses;
mod preparation;

use std::time::Duration;

use backon::{ConstantBuilder, Retryable};
use muster_agent::packages::Packages;
use muster_blobs::Pace;
use muster_consensus::Consensus;
use muster_controller::Controller;
use muster_identity::secrets::Secrets;
use muster_jobs::Contents;
use muster_net::tasks::{Retry, Tasks, every};

pub(crate) use self::preparation::Preparer;

/// A file or a key that was lost with its cluster must not keep a new node from joining, or from voting.
const THREE_ATTEMPTS: ConstantBuilder = ConstantBuilder::new().with_delay(RETRY.pause()).with_max_times(2);
const RETRY: Retry = Retry::every(Duration::from_millis(500));

#[derive(Clone, Debug)]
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
        let fetch = async || {
            self.consensus.catch_up(RETRY).await;
            self.fetch_missing().await
        };
        if let Err(problem) = fetch.retry(THREE_ATTEMPTS).await {
            tracing::warn!(%problem, "this node joins without some packages, request bodies or keys for secrets");
        }
    }

    pub(crate) fn spawn(self, controller: Controller, tasks: &Tasks) {
        tasks.spawn("copies", self.keep(controller));
    }

    /// Reports lost files, and fetches missing keys whenever this node is a holder. Never returns.
    async fn keep(self, controller: Controller) {
        let mut pace = Pace::default();
        let mut is_complete = true;
        every(Pace::CHECK_EVERY, async move || {
            self.report_losses(&controller);
            let Some(turn) = pace.turn(&self.consensus, 0).filter(|turn| turn.is_due) else { return };
            if turn.is_holder {
                let fetched = self.secrets.fetch_missing().await;
                if let Err(problem) = &fetched
                    && is_complete
                {
                    tracing::warn!(%problem, "this node lacks some keys for secrets, and keeps fetching them");
                }
                is_complete = fetched.is_ok();
            }
            pace.rest();
        })
        .await;
    }

    async fn fetch_missing(&self) -> anyhow::Result<()> {
        let (keys, packages, contents) = tokio::join!(
            self.secrets.fetch_missing(),
            self.packages.blobs.fetch_missing(&self.packages),
            self.contents.blobs.fetch_missing(&self.contents)
        );
        keys?;
        packages?;
        Ok(contents?)
    }
}
