//! Every voter fetches the needed blobs that it lacks, and every node replaces its damaged copies. So hosts can be replaced one
//! after another, and any voter can recover the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use muster_consensus::Consensus;
use muster_core::ids::{NodeId, PackageDigest};
use muster_net::tasks::{Retry, tick_within};
use muster_storage::blobs::Files;
use tokio::time::{Instant, sleep_until};

use crate::{Blob, Blobs, Error, Kind, Needs};

/// With fewer voters, learners keep copies too, because they take over when a voter leaves.
const HOLDERS_MIN: usize = 3;
/// The pauses between passes, which read whole directories. They begin short, because blobs that were sent to the previous
/// voters may still be committed.
const PAUSES: Retry = Retry::doubling(Duration::from_secs(2), Duration::from_secs(30));
/// The most bodies that are fetched at the same time. Packages are fetched one by one, to leave room for launches.
const BODIES_AT_ONCE: usize = 4;

/// When a node looks for missing copies: at once if the holders have changed, it was cut off or it has found damage, and then
/// ever more rarely.
#[derive(Debug)]
pub struct Pace {
    seen: Option<(BTreeSet<NodeId>, u64)>,
    pauses: Retry,
    due: Instant,
}

#[derive(Clone, Copy, Debug)]
pub struct Turn {
    /// Whether this node keeps all copies.
    pub is_holder: bool,
    pub is_due: bool,
    /// Whether something has made it due before its time.
    is_early: bool,
}

impl Default for Pace {
    fn default() -> Self {
        Pace { seen: None, pauses: PAUSES, due: Instant::now() }
    }
}

impl Pace {
    /// How often to ask for a [`turn`](Self::turn).
    pub const CHECK_EVERY: Duration = Duration::from_secs(1);

    /// `None` while this node is not registered, or has no quorum.
    pub fn turn(&mut self, consensus: &Consensus, damaged_total: u64) -> Option<Turn> {
        let node = consensus.node();
        if !consensus.with_state(|state| state.nodes.get(node).is_some()) || !consensus.has_quorum() {
            self.seen = None;
            return None;
        }
        let members = consensus.role().borrow().membership_config.clone();
        let count = members.voter_ids().count().max(HOLDERS_MIN);
        let holders: BTreeSet<_> =
            members.voter_ids().chain(members.membership().learner_ids()).take(count).collect();
        let is_holder = holders.contains(&node);
        let seen = Some((holders, damaged_total));
        let is_early = self.seen != seen;
        if is_early {
            *self = Pace { seen, ..Pace::default() };
        }
        Some(Turn { is_holder, is_due: Instant::now() >= self.due, is_early })
    }

    /// Begins the pause after a turn that was due.
    pub fn rest(&mut self) {
        self.due = Instant::now() + self.pauses.fail();
    }
}

impl Blobs {
    /// Fetches all that a voter must have: what uploads have stored, and then what the newest state refers to. A blob that
    /// moves from the first to the second meanwhile is not missed.
    pub async fn prepare_to_vote(&self, needs: &impl Needs) -> Result<(), Error> {
        if self.0.files.is_some() {
            self.fetch_held().await;
            self.0.consensus.linearize().await?;
        }
        self.fetch_missing(needs).await
    }

    /// Fetches the needed blobs that this node lacks. Tries all of them, and returns the first problem. That a blob is lost is
    /// only noted.
    pub async fn fetch_missing(&self, needs: &impl Needs) -> Result<(), Error> {
        let Some(files) = &self.0.files else { return Ok(()) };
        let needed = needs.needed().await;
        self.0.claims.lock().note_fleeting(&needed);
        let mut result = self.restore_all(needed.blobs).await;
        if !needed.unread.is_empty() {
            let with_listed = needs.needed().await;
            self.0.claims.lock().note_fleeting(&with_listed);
            result = result.and(self.restore_all(with_listed.blobs).await);
        }
        if result.is_ok() && self.0.kind == Kind::Bodies {
            files.set_copied().map_err(Error::Write)?;
        }
        result
    }

    pub(crate) async fn repair(self, files: Files, needs: impl Needs) {
        let mut pace = Pace::default();
        let mut revision = 0;
        let mut searched_at = Instant::now();
        let mut was_complete = true;
        loop {
            sleep_until(tick_within(Pace::CHECK_EVERY)).await;
            let damaged_total = files.with_integrity(|known| known.damaged_total);
            let Some(turn) = pace.turn(&self.0.consensus, damaged_total) else { continue };
            let earlier_revision = revision;
            let result = if turn.is_holder {
                if turn.is_due || searched_at.elapsed() >= self.0.census.pause() {
                    revision = needs.revision();
                }
                if !turn.is_due && revision == earlier_revision {
                    continue;
                }
                searched_at = Instant::now();
                if turn.is_early {
                    self.fetch_held().await;
                }
                self.fetch_missing(&needs).await
            } else if turn.is_due {
                self.replace_damaged(&files, &needs).await
            } else {
                continue;
            };
            if let Err(problem) = &result
                && was_complete
            {
                tracing::warn!(%problem, "this node lacks some packages or request bodies, and keeps fetching them");
            }
            was_complete = result.is_ok();
            if turn.is_due {
                pace.rest();
            } else if !was_complete {
                pace = Pace::default();
            }
        }
    }

    /// Fetches what uploads have stored on a majority of the earlier voters. It is fetched anyway once it is committed, so
    /// failures are ignored.
    async fn fetch_held(&self) {
        let mut nodes = self.members();
        nodes.retain(|node| self.is_up(*node));
        let mut sizes = BTreeMap::new();
        for held in self.holds_of(nodes, false).await.into_values().flatten().flatten() {
            if held.is_stored {
                sizes.extend(held.sizes);
            }
        }
        for blob in self.missing(sizes).await.unwrap_or_default() {
            let _fetched_later = self.obtain_from(blob, None).await;
        }
    }

    async fn replace_damaged(&self, files: &Files, needs: &impl Needs) -> Result<(), Error> {
        if files.with_integrity(|known| known.damaged.is_empty()) {
            return Ok(());
        }
        let mut damaged = needs.needed().await.blobs;
        damaged.retain(|digest, _| files.is_damaged(*digest));
        self.restore_all(damaged).await
    }

    async fn restore_all(&self, sizes: BTreeMap<PackageDigest, u64>) -> Result<(), Error> {
        let at_once = if self.0.kind == Kind::Bodies { BODIES_AT_ONCE } else { 1 };
        let restore = |blob: Blob| async move {
            match self.obtain(blob).await {
                Ok(_) | Err(Error::Lost(_)) => Ok(()),
                Err(error) => Err(error),
            }
        };
        let missing = self.missing(sizes).await?;
        let results = stream::iter(missing).map(restore).buffer_unordered(at_once);
        results.fold(Ok(()), |all: Result<(), Error>, one| ready(all.and(one))).await
    }

    /// Those that are not in the directory, or are known to be damaged.
    async fn missing(&self, mut sizes: BTreeMap<PackageDigest, u64>) -> Result<Vec<Blob>, Error> {
        let subtract = move |files: &Files| -> Result<Vec<Blob>, Error> {
            for digest in files.list().map_err(Error::Read)? {
                if !files.is_damaged(digest) {
                    sizes.remove(&digest);
                }
            }
            Ok(sizes.into_iter().map(|(digest, bytes)| Blob { digest, bytes }).collect())
        };
        self.files()?.run(subtract).await?
    }
}
