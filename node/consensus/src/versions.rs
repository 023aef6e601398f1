//! Finds out which cluster versions the members support, and stops a node that does not support the version in effect.
//!
//! The leader polls each member every few seconds. The poll carries the version in effect and the answers of the other members.
//! The answers are not replicated, because an old member could not read the entry. So nothing is known of a member that is down.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use muster_core::ids::NodeId;
use muster_core::version::{self, Range, Support, Unsupported, Version};
use muster_core::{ClusterState, Command, mutant};
use muster_storage::LogStore;
use openraft::{EntryPayload, RaftLogReader};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::types::TypeConfig;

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
    floor: Version,
    /// The members' supported versions as last reported by a leader, and when that report arrived.
    last_report: ArcSwapOption<(Instant, MemberSupport)>,
    /// Set once this node has heard of a version that it does not support.
    ended: watch::Sender<Option<Unsupported>>,
}

impl Versions {
    pub fn new(own: Support, floor: Version) -> Self {
        let last_report = ArcSwapOption::empty();
        let ended = watch::Sender::new(None);
        Versions(Arc::new(Inner { own, floor, last_report, ended }))
    }

    /// The versions that this release supports.
    pub fn of_release() -> Self {
        Versions::new(Support { range: version::SUPPORTED, holds: false }, version::FLOOR)
    }

    pub(crate) fn own(&self) -> Support {
        self.0.own
    }

    pub(crate) fn floor(&self) -> Version {
        self.0.floor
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
            self.note(notice.in_effect, notice.supports);
        }
        self.own()
    }

    /// Records a poll. This node stops if a member keeps the cluster below the floor. From there on, that member stops instead.
    pub(crate) fn note(&self, in_effect: Version, supports: MemberSupport) {
        let is_old = |support: &Support| support.range.newest < self.floor();
        if in_effect < self.floor() && supports.values().flatten().any(is_old) {
            self.0.ended.send_replace(Some(Unsupported::OldMember));
        }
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
            for command in entry.commands.iter() {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unsupported_version_stops_the_node_but_it_still_answers_polls() {
        let range = Range { oldest: Version(1), newest: Version(1) };
        let own = Support { range, holds: false };
        let versions = Versions::new(own, Version::FIRST);
        let supports = MemberSupport::from([(NodeId(1), Some(own)), (NodeId(2), None)]);
        let notice = |version| VersionPoll::new(Version(version), supports.clone());
        assert_eq!(versions.answer(notice(1)), own);
        assert_eq!((versions.last_report(), *versions.ended().borrow()), (supports.clone(), None));
        assert_eq!(versions.answer(notice(2)), own);
        let ended = *versions.ended().borrow();
        assert_eq!(ended, Some(Unsupported::TooNew { in_effect: Version(2), own: range }));
    }

    #[test]
    fn an_older_member_stops_the_node_only_below_the_floor() {
        let below = version::FLOOR.previous();
        let stopped = Some(Unsupported::OldMember);
        for (in_effect, newest, ended) in
            [(below, below, stopped), (below, version::FLOOR, None), (version::FLOOR, below, None)]
        {
            let versions = Versions::of_release();
            let support = Support { range: Range { oldest: Version::FIRST, newest }, holds: false };
            versions
                .answer(VersionPoll::new(in_effect, [(NodeId(2), Some(support)), (NodeId(3), None)].into()));
            assert_eq!(*versions.ended().borrow(), ended, "{in_effect} {newest}");
        }
    }
}
