//! Fetches all copies when the leader is about to give this node a vote.

use std::sync::Arc;
use std::time::Duration;

use backon::Retryable;
use muster_controller::PREPARE;
use muster_core::membership::Preparation;
use muster_net::rpc::Router;
use muster_net::tasks::Tasks;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use super::{Copies, THREE_ATTEMPTS};

/// A result is valid for this many times `controller.down_after_ms`. The leader may wait for another learner for one.
const VALID_FOR: u32 = 2;
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(2);

/// Clones share the same state.
#[derive(Clone, Debug)]
pub(crate) struct Preparer {
    wanted: Arc<Notify>,
    last: watch::Sender<Option<(Instant, Preparation)>>,
    valid_for: Duration,
}

impl Preparer {
    pub(crate) fn new(down_after: Duration) -> Self {
        Preparer { wanted: Arc::default(), last: watch::Sender::new(None), valid_for: down_after * VALID_FOR }
    }

    pub(crate) fn register(&self, router: &mut Router) {
        router.add(&PREPARE, self, async |preparer, _, ()| Ok(preparer.respond()));
    }

    pub(crate) fn spawn(self, copies: Copies, tasks: &Tasks) {
        tasks.spawn("preparation for a vote", self.run(copies));
    }

    fn respond(&self) -> Preparation {
        let valid = self.last.borrow().filter(|(at, _)| at.elapsed() < self.valid_for);
        // A success is renewed in time, so that several learners are prepared at once.
        if valid
            .is_none_or(|(at, result)| result != Preparation::Complete || at.elapsed() > self.valid_for / 2)
        {
            self.wanted.notify_waiters();
        }
        valid.map_or(Preparation::Fetching, |(_, result)| result)
    }

    async fn run(self, copies: Copies) {
        loop {
            self.wanted.notified().await;
            let fetched = fetch(&copies).await;
            let result = if fetched.is_ok() { Preparation::Complete } else { Preparation::Failed };
            let before = self.last.send_replace(Some((Instant::now(), result)));
            if let Err(problem) = fetched {
                if before.is_none_or(|(_, before)| before != result) {
                    tracing::warn!(%problem, "this node becomes no voter until it has all packages and request bodies");
                }
                sleep(PAUSE_AFTER_FAILURE).await;
            }
        }
    }
}

async fn fetch(copies: &Copies) -> anyhow::Result<()> {
    // The second round gets what was stored during the first, which may be long.
    for _round in 0..2 {
        copies.consensus.linearize().await?;
        copies.packages.blobs.prepare_to_vote(&copies.packages).await?;
        copies.contents.blobs.prepare_to_vote(&copies.contents).await?;
    }
    if let Err(problem) = (|| copies.secrets.fetch_missing()).retry(THREE_ATTEMPTS).await {
        tracing::warn!(%problem, "this node may become a voter although no node has sent it a key for secrets");
    }
    Ok(())
}
