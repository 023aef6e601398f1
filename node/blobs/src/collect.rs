//! Removes the files that nothing needs or holds. Each node does that for itself, in rounds of four steps:
//!
//! 1. It marks the files that its state does not refer to.
//! 2. It asks the nodes for their holds. A node responds once the commands of its earlier holds are decided.
//! 3. It catches up with the log, and looks at the state again.
//! 4. It removes the files that are in no hold, are not needed, and are still marked.
//!
//! No file is lost, however long the steps take. An upload that counts on a file has either claimed it since step 1, which
//! removes the mark, or had begun before. In step 2 it then still has its hold, or it has ended, and step 3 sees its command.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_core::ids::{NodeId, PackageDigest};
use muster_core::{mutant, with_causes};
use muster_net::tasks::tick_within;
use muster_storage::blobs::Files;
use tokio::time::{Instant, timeout_at};

use crate::{Blobs, Error, Kind, Needed, Needs};

/// How long a node that does not respond keeps files from being removed.
const PATIENCE: Duration = Duration::from_secs(600);
/// How long a file that may have been fleeting stays unused. A repair or a backup may just be fetching it.
const FLEETING_GRACE: Duration = Duration::from_secs(8);

/// A marked file that may be removed now.
struct Candidate {
    unused_for: Duration,
    /// All nodes that can count on it, if they are known.
    made_for: Option<BTreeSet<NodeId>>,
}

/// Since when each node has responded to no question.
type Silences = BTreeMap<NodeId, Instant>;

impl Kind {
    /// How long a file stays after the state has last referred to it, because exports and backups may still read it.
    fn grace(self) -> Duration {
        match self {
            Kind::Packages { keep_unused, .. } => keep_unused.min(PATIENCE),
            Kind::Bodies => PATIENCE,
        }
    }

    fn collect_every(self) -> Duration {
        match self {
            Kind::Packages { keep_unused, .. } => {
                keep_unused.clamp(Duration::from_millis(100), Duration::from_secs(5))
            }
            Kind::Bodies => Duration::from_secs(30),
        }
    }
}

impl Needed {
    fn has(&self, digest: &PackageDigest) -> bool {
        self.blobs.contains_key(digest) || self.kept.contains(digest)
    }
}

impl Candidate {
    fn may_be_held_by(&self, node: &NodeId) -> bool {
        self.made_for.as_ref().is_none_or(|nodes| nodes.contains(node))
    }

    /// Whether it can only be in the holds that were reported, or in those of nodes that have been silent for too long.
    fn has_no_unknown_holder(&self, silences: &Silences) -> bool {
        let is_given_up = |since: &Instant| since.elapsed() >= PATIENCE && self.unused_for >= PATIENCE;
        silences.iter().all(|(node, since)| !self.may_be_held_by(node) || is_given_up(since))
            || mutant!("silent-holder-ignored")
    }
}

impl Blobs {
    pub(crate) async fn collect(self, files: Files, needs: impl Needs) {
        let mut silences = Silences::new();
        loop {
            let next = tick_within(self.0.kind.collect_every().max(self.0.census.pause()));
            let _elapsed = timeout_at(next, self.0.upload_failed.notified()).await;
            match self.collect_once(&files, &needs, &mut silences).await {
                Ok(0) => {}
                Ok(removed) => tracing::debug!(files = removed, "unused files were removed"),
                Err(error @ (Error::Read(_) | Error::Write(_))) => {
                    tracing::warn!(%error, "unused files cannot be removed");
                }
                Err(error) => tracing::debug!(why = with_causes(&error), "unused files are removed later"),
            }
        }
    }

    /// Returns how many files were removed.
    async fn collect_once(
        &self,
        files: &Files,
        needs: &impl Needs,
        silences: &mut Silences,
    ) -> Result<usize, Error> {
        let present = files.run(|files| files.list()).await?.map_err(Error::Read)?;
        let needed = if present.is_empty() { Needed::default() } else { needs.needed().await };
        self.0.census.note(&needed);
        let mut candidates = self.mark(present, &needed);
        let members = self.members();
        self.spare_held(&mut candidates, members.clone(), silences).await;
        if candidates.is_empty() {
            return Ok(0);
        }
        if !mutant!("collection-from-stale-state") {
            self.0.consensus.linearize().await?;
        }
        // A node that has joined meanwhile was not asked.
        if self.members() != members {
            return Ok(0);
        }
        let Some(needed) = self.all_needed(needs).await? else { return Ok(0) };
        candidates.retain(|digest, _| !needed.has(digest));
        let store = self.clone();
        let remove = move |files: &Files| -> Result<usize, Error> {
            let mut result = Ok(0);
            for digest in candidates.into_keys() {
                let removed = store.remove_if_marked(files, digest);
                result = result.and_then(|count| removed.map(|is_removed| count + usize::from(is_removed)));
            }
            result
        };
        files.run(remove).await?
    }

    /// Marks the unused files. Returns those that were unused for long enough, and those that only uploads have ever wanted.
    fn mark(&self, present: Vec<PackageDigest>, needed: &Needed) -> BTreeMap<PackageDigest, Candidate> {
        let now = Instant::now();
        let mut claims = self.0.claims.lock();
        claims
            .made_for
            .retain(|digest, _| !needed.blobs.contains_key(digest) || needed.fleeting.contains(digest));
        claims.note_fleeting(needed);
        let fleeting = std::mem::replace(&mut claims.fleeting, needed.fleeting.clone());
        let grace = self.0.kind.grace();
        let earlier = std::mem::take(&mut claims.unused_since);
        let mut candidates = BTreeMap::new();
        for digest in present.into_iter().filter(|digest| !needed.has(digest)) {
            let since = earlier.get(&digest).copied().unwrap_or(now);
            claims.unused_since.insert(digest, since);
            let candidate =
                Candidate { unused_for: now - since, made_for: claims.made_for.get(&digest).cloned() };
            let is_fleeting = fleeting.contains(&digest);
            if is_fleeting {
                claims.fleeting.insert(digest);
            }
            let stays_for = match candidate.made_for {
                None if !is_fleeting => grace,
                // Most fleeting files are needed only between two rounds, and so look like those of a failed upload.
                _ if is_fleeting || !needed.fleeting.is_empty() => grace.min(FLEETING_GRACE),
                _ => Duration::ZERO,
            };
            if candidate.unused_for >= stays_for {
                candidates.insert(digest, candidate);
            }
        }
        candidates
    }

    /// Drops the candidates that one of these nodes holds, or may hold.
    async fn spare_held(
        &self,
        candidates: &mut BTreeMap<PackageDigest, Candidate>,
        mut nodes: BTreeSet<NodeId>,
        silences: &mut Silences,
    ) {
        nodes.retain(|node| candidates.values().any(|candidate| candidate.may_be_held_by(node)));
        let responses = self.holds_of(nodes, true).await;
        let earlier = std::mem::take(silences);
        for (node, holds) in responses {
            let Some(holds) = holds else {
                silences.insert(node, earlier.get(&node).copied().unwrap_or_else(Instant::now));
                continue;
            };
            for digest in holds.iter().flat_map(|held| held.sizes.keys()) {
                candidates.remove(digest);
            }
        }
        candidates.retain(|_, candidate| candidate.has_no_unknown_holder(silences));
    }

    /// Fetches the lists of blobs that this node lacks. `None` if one is unread that may still turn up, since it may name any file.
    async fn all_needed(&self, needs: &impl Needs) -> Result<Option<Needed>, Error> {
        let needed = needs.needed().await;
        if needed.unread.is_empty() {
            return Ok(Some(needed));
        }
        let are_all_up = self.members().into_iter().all(|node| self.is_up(node));
        let mut lost = BTreeSet::new();
        for list in needed.unread {
            match self.obtain(list).await {
                Ok(_held) => {}
                Err(Error::Lost(digest)) if are_all_up => {
                    lost.insert(digest);
                }
                Err(error) => return Err(error),
            }
        }
        let needed = needs.needed().await;
        let is_complete = needed.unread.iter().all(|list| lost.contains(&list.digest));
        Ok(is_complete.then_some(needed))
    }

    fn remove_if_marked(&self, files: &Files, digest: PackageDigest) -> Result<bool, Error> {
        let mut claims = self.0.claims.lock();
        let is_removed =
            claims.unused_since.contains_key(&digest) && files.remove(digest).map_err(Error::Write)?;
        if is_removed {
            claims.unused_since.remove(&digest);
            claims.made_for.remove(&digest);
        }
        Ok(is_removed)
    }
}
