//! Finds out which cluster versions the members support, and stops a node that does not support the version in effect.
//!
//! The leader polls each member every second. The poll carries the version in effect and the answers of the other members.
//! The answers are not replicated, because an old member could not read the entry. So nothing is known of a member that is down.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use futures_util::future::join_all;
use muster_core::ids::NodeId;
use muster_core::mutant;
use muster_core::version::{self, Range, Step, Support, Unsupported, Version};
use muster_core::{ClusterState, Command};
use muster_storage::LogStore;
use openraft::{EntryPayload, RaftLogReader};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::Consensus;
use crate::types::TypeConfig;

/// The time limit for one member's answer.
const ASK_LIMIT: Duration = Duration::from_millis(500);
/// A leader's report expires after this time. The leader polls more often than that.
const REPORT_EXPIRY: Duration = Duration::from_secs(10);

/// The versions that each member supports; `None` if it did not answer.
pub type MemberSupport = BTreeMap<NodeId, Option<Support>>;

/// The leader's poll: the version in effect, and the members' last answers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct VersionPoll {
    in_effect: Version,
    supports: MemberSupport,
}

impl VersionPoll {
    pub(crate) fn new(in_effect: Version, supports: MemberSupport) -> Self {
        VersionPoll { in_effect, supports }
    }
}

/// What this node supports and what it knows of the others. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Versions(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    own: Support,
    /// The members' supported versions as last reported by a leader, and when that report arrived.
    last_report: ArcSwapOption<(Instant, MemberSupport)>,
    /// Set once this node has heard of a version that it does not support.
    ended: watch::Sender<Option<Unsupported>>,
}

impl Versions {
    pub fn new(own: Support) -> Self {
        let (last_report, ended) = (ArcSwapOption::empty(), watch::Sender::new(None));
        Versions(Arc::new(Inner { own, last_report, ended }))
    }

    /// The versions that this release supports.
    pub fn of_release() -> Self {
        Versions::new(Support { range: version::SUPPORTED, holds: false })
    }

    pub(crate) fn own(&self) -> Support {
        self.0.own
    }

    pub(crate) fn range(&self) -> Range {
        self.0.own.range
    }

    /// Checks that this node supports the version of a state. If it does not, the node stops.
    pub(crate) fn check(&self, state: &ClusterState) -> Result<(), Unsupported> {
        // Before there is a cluster there is no version either.
        if state.cluster.is_none() || mutant!("any-version-applied") {
            Ok(())
        } else {
            self.check_version(state.version)
        }
    }

    fn check_version(&self, in_effect: Version) -> Result<(), Unsupported> {
        self.range().check(in_effect).inspect_err(|unsupported| {
            self.0.ended.send_replace(Some(*unsupported));
        })
    }

    /// Carries the reason once this node has seen a version that it does not support.
    pub(crate) fn ended(&self) -> watch::Receiver<Option<Unsupported>> {
        self.0.ended.subscribe()
    }

    /// Records a leader's poll, and returns the versions that this node supports.
    pub(crate) fn answer(&self, notice: VersionPoll) -> Support {
        // A version is never lowered, so the poll of an old leader is valid, too.
        if self.check_version(notice.in_effect).is_ok() {
            self.note(notice.supports);
        }
        self.own()
    }

    pub(crate) fn note(&self, supports: MemberSupport) {
        self.0.last_report.store(Some(Arc::new((Instant::now(), supports))));
    }

    pub(crate) fn last_report(&self) -> MemberSupport {
        let last_report = self.0.last_report.load();
        let fresh = last_report.as_ref().filter(|last_report| last_report.0.elapsed() < REPORT_EXPIRY);
        fresh.map(|last_report| last_report.1.clone()).unwrap_or_default()
    }
}

/// Finds out whether a log is unreadable because a later release wrote it. The commands that raise the version
/// come before the entries that only that release can read. Returns the last unsupported version among them.
pub(crate) async fn find_too_new_version(
    mut log: LogStore<TypeConfig>,
    own: Range,
    mut index: u64,
) -> Option<Unsupported> {
    let mut raised = None;
    while let Some(entry) = log.try_get_log_entries(index..=index).await.ok().and_then(|mut read| read.pop())
    {
        if let EntryPayload::Normal(entry) = entry.payload {
            for command in &entry.commands {
                if let Command::Version(version::Command::Raise { to }) = command
                    && *to > own.newest
                {
                    raised = raised.max(Some(*to));
                }
            }
        }
        index += 1;
    }
    raised.map(|in_effect| Unsupported::TooNew { in_effect, own })
}

impl Consensus {
    /// The version in effect, as far as this node has applied.
    pub fn version(&self) -> Version {
        self.with_state(|state| state.version)
    }

    /// The versions that this node supports.
    pub fn supported(&self) -> Range {
        self.versions.range()
    }

    /// The members' supported versions as last reported by the leader; empty if there is no recent report.
    pub fn members_support(&self) -> MemberSupport {
        self.versions.last_report()
    }

    /// What blocks the next version, according to the leader's last report.
    pub fn next_version(&self) -> Step {
        version::next(self.version(), &self.members_support())
    }

    /// Asks every member which versions it supports, and sends it the last report. For the leader.
    pub async fn ask_members(&self) -> MemberSupport {
        let own = self.node();
        let members = self.current_and_enrolled_members();
        let notice = VersionPoll::new(self.version(), self.members_support());
        let asked = members.iter().filter(|(id, _)| **id != own).map(|(id, peer)| {
            let (peers, notice) = (&self.peers, &notice);
            async move { (*id, peers.support(*id, peer, notice, ASK_LIMIT).await.ok()) }
        });
        let mut supports: MemberSupport = join_all(asked).await.into_iter().collect();
        supports.insert(own, Some(self.versions.own()));
        self.versions.note(supports.clone());
        supports
    }

    /// All nodes that receive the log or will receive it, with their addresses.
    fn current_and_enrolled_members(&self) -> BTreeMap<NodeId, String> {
        let status = self.status();
        let mut all: BTreeMap<NodeId, String> =
            status.members.into_iter().map(|(id, status)| (id, status.member.peer)).collect();
        let published = self.state();
        for (id, enrolled) in published.state.members.enrolled() {
            all.entry(id).or_insert_with(|| enrolled.addresses.peer.clone());
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unsupported_version_stops_the_node_but_it_still_answers_polls() {
        let range = Range { oldest: Version(1), newest: Version(1) };
        let own = Support { range, holds: false };
        let versions = Versions::new(own);
        let supports = MemberSupport::from([(NodeId(1), Some(own)), (NodeId(2), None)]);
        let notice = |version| VersionPoll::new(Version(version), supports.clone());
        assert_eq!(versions.answer(notice(1)), own);
        assert_eq!((versions.last_report(), *versions.ended().borrow()), (supports.clone(), None));
        assert_eq!(versions.answer(notice(2)), own);
        let ended = *versions.ended().borrow();
        assert_eq!(ended, Some(Unsupported::TooNew { in_effect: Version(2), own: range }));
    }
}
