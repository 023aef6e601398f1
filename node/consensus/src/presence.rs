//! Which members respond. Each node probes the others itself, because without a quorum nobody can commit that a member
//! is down. Learners would make that too many probes, so the leader tells from their [check-ins](crate::check_in) whether they
//! respond, and they probe the voters only while they have no quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use futures_util::future::join_all;
use muster_core::ids::NodeId;
use muster_net::tasks::{Retry, tick_within};
use tokio::sync::watch;
use tokio::time::{sleep_until, timeout, timeout_at};

use crate::Consensus;

const PROBE_EVERY: Duration = Duration::from_millis(500);
/// A member is silent once a probe is this old. That leaves time for a new connection over a slow link. With
/// [`PROBE_EVERY`], it is less than the two seconds after which a quorum is lost or a host is down, so the status never
/// shows either without its cause.
pub(crate) const SILENT_AFTER: Duration = Duration::from_millis(1_200);
const ATTEMPT_LIMIT: Duration = Duration::from_secs(2);
/// Short, so that a restarted member is not silent any more when it is ready.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

impl Consensus {
    /// Keeps `silent` at the members that do not respond to this node. Never returns.
    pub async fn probe_members(self, silent: watch::Sender<BTreeSet<NodeId>>) {
        let mut reported = self.replica.attendance.silent.subscribe();
        loop {
            let members = self.probed_members();
            let probes = join_all(members.iter().map(|(id, address)| self.probe(*id, address, &silent)));
            let changed = async {
                while self.probed_members() == members {
                    self.adopt_report(&reported.borrow_and_update(), &members, &silent);
                    let _changed_or_due = timeout_at(tick_within(PROBE_EVERY), reported.changed()).await;
                }
            };
            tokio::select! {
                biased;
                () = changed => {}
                _ = probes, if !members.is_empty() => {}
            }
        }
    }

    /// How many more voters may fail before the quorum is lost, if these members have failed. 0 without a quorum.
    pub fn failures_tolerated(&self, silent: &BTreeSet<NodeId>) -> usize {
        let membership = self.log_metrics().membership_config;
        if self.has_quorum() { spare_voters(membership.membership().get_joint_config(), silent) } else { 0 }
    }

    /// The members that this node probes, with their addresses.
    fn probed_members(&self) -> BTreeMap<NodeId, String> {
        let uses_check_ins = self.replica.uses_check_ins();
        if uses_check_ins && self.replica.is_learner() && self.had_quorum_within(self.replica.patience()) {
            return BTreeMap::new();
        }
        self.replica.with_metrics(|metrics| {
            let voters: BTreeSet<NodeId> = metrics.membership_config.voter_ids().collect();
            let others = metrics.membership_config.nodes().filter(|(id, _)| **id != metrics.id);
            let probed = others.filter(|(id, _)| !uses_check_ins || voters.contains(id));
            probed.map(|(id, member)| (*id, member.peer.clone())).collect()
        })
    }

    /// Takes the leader's word for the members that this node does not probe. Only the leader logs them.
    fn adopt_report(
        &self,
        reported: &BTreeSet<NodeId>,
        probed: &BTreeMap<NodeId, String>,
        silent: &watch::Sender<BTreeSet<NodeId>>,
    ) {
        let (applied, suspects) = (self.state(), reported | &*silent.borrow());
        for member in suspects.into_iter().filter(|id| !probed.contains_key(id) && *id != self.node()) {
            let is_member = applied.members.contains(&member);
            if is_member && self.is_leader() {
                mark(silent, member, reported.contains(&member));
            } else if is_member && reported.contains(&member) {
                silent.send_if_modified(|silent| silent.insert(member));
            } else {
                silent.send_if_modified(|silent| silent.remove(&member));
            }
        }
    }

    async fn probe(&self, member: NodeId, address: &str, silent: &watch::Sender<BTreeSet<NodeId>>) {
        loop {
            let retry = Retry::every(self.replica.spaced(RETRY_PAUSE));
            let mut response = pin!(retry.until_ok(|| self.peers.ping(member, address, ATTEMPT_LIMIT), drop));
            if timeout(SILENT_AFTER, &mut response).await.is_err() {
                mark(silent, member, true);
                response.await;
            }
            mark(silent, member, false);
            sleep_until(tick_within(self.replica.spaced(PROBE_EVERY))).await;
        }
    }
}

fn mark(silent: &watch::Sender<BTreeSet<NodeId>>, member: NodeId, is_silent: bool) {
    if is_silent && silent.send_if_modified(|silent| silent.insert(member)) {
        tracing::info!(%member, "a member does not respond");
    } else if !is_silent && silent.send_if_modified(|silent| silent.remove(&member)) {
        tracing::info!(%member, "a member responds again");
    }
}

/// During a change of the voters there are two sets, and a quorum needs a majority of each.
fn spare_voters(voter_sets: &[BTreeSet<NodeId>], silent: &BTreeSet<NodeId>) -> usize {
    let spare =
        |voters: &BTreeSet<NodeId>| voters.difference(silent).count().saturating_sub(voters.len() / 2 + 1);
    voter_sets.iter().map(spare).min().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spare_voters_by_membership() {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<BTreeSet<_>>();
        type Ids = &'static [u64];
        let rows: [(&[Ids], Ids, usize); 9] = [
            (&[&[1]], &[], 0),
            (&[&[1, 2]], &[], 0),
            (&[&[1, 2, 3]], &[], 1),
            (&[&[1, 2, 3]], &[3], 0),
            (&[&[1, 2, 3]], &[2, 3], 0),
            // Node 4 is a learner.
            (&[&[1, 2, 3]], &[4], 1),
            (&[&[1, 2, 3, 4]], &[], 1),
            (&[&[1, 2, 3, 4, 5]], &[5], 1),
            (&[&[1, 2, 3], &[1, 2, 3, 4, 5]], &[3], 0),
        ];
        for (voters, silent, spare) in rows {
            let sets: Vec<_> = voters.iter().map(|voters| ids(voters)).collect();
            assert_eq!(spare_voters(&sets, &ids(silent)), spare, "{voters:?} without {silent:?}");
        }
    }
}
