//! The leader's poll that asks each member which cluster versions it supports.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use muster_core::ids::NodeId;
use muster_core::version::{self, Range, Step, Version};

use crate::Consensus;
use crate::endpoints::SUPPORT;
use crate::versions::{MemberSupport, VersionPoll};

/// The time limit for one member's answer, over a slow link and a new connection.
const ASK_LIMIT: Duration = Duration::from_secs(1);

impl Consensus {
    /// The version in effect, as far as this node has applied.
    pub fn version(&self) -> Version {
        self.with_state(|state| state.version)
    }

    /// Whether this node has applied the raise to the [floor](version::FLOOR).
    pub fn is_at_floor(&self) -> bool {
        self.version() >= self.versions.floor()
    }

    /// Waits until [`is_at_floor`](Self::is_at_floor).
    pub async fn reach_floor(&self) {
        let mut changes = self.changes();
        if changes.wait_for(|_| self.is_at_floor()).await.is_err() {
            std::future::pending().await
        }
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
            let peers = &self.peers;
            let notice = &notice;
            async move { (*id, peers.call(*id, peer, &SUPPORT, notice.clone(), ASK_LIMIT).await.ok()) }
        });
        let mut supports: MemberSupport = join_all(asked).await.into_iter().collect();
        supports.insert(own, Some(self.versions.own()));
        self.versions.note(self.version(), supports.clone());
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
