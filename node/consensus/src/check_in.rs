//! In a cluster with learners, each node checks in with the leader twice a second. For a learner, this one request replaces
//! heartbeats, the reads that renew its lease, and probes from and to every other member. It involves no other voter.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use muster_core::ids::{Incarnation, NodeId};
use muster_core::units::Timestamp;
use muster_net::tasks::tick_within;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::endpoints::CHECK_IN;
use crate::identities::Identity;
use crate::leases::Renewal;
use crate::monitor::SILENT_AFTER;
use crate::reads::{ATTEMPT_LIMIT, Reads};
use crate::replica::Replica;

pub(crate) const CHECK_IN_EVERY: Duration = Duration::from_millis(500);
/// The pause after a check-in without a lease. A new leader ends it.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The leader's response.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CheckIn {
    pub(crate) lease: Option<Renewal>,
    /// The cluster clock. Entries that were held back do not tell the time.
    pub(crate) now: Timestamp,
    /// The members that the leader has not heard from.
    pub(crate) silent: BTreeSet<NodeId>,
}

/// Who has called this node, and who has not called the leader. Clones share their state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Attendance {
    callers: Arc<Mutex<Callers>>,
    /// From the last check-in.
    pub(crate) silent: watch::Sender<BTreeSet<NodeId>>,
}

#[derive(Debug, Default)]
struct Callers {
    /// The term in which this node last led.
    term: u64,
    last_call: BTreeMap<NodeId, Instant>,
    incarnations: BTreeMap<NodeId, Incarnation>,
}

impl Attendance {
    /// Records a request. Returns whether it is the first of that process.
    pub(crate) fn record(&self, caller: Identity) -> bool {
        let mut callers = self.callers.lock();
        callers.last_call.insert(caller.node, Instant::now());
        callers.incarnations.insert(caller.node, caller.incarnation) != Some(caller.incarnation)
    }

    /// Those of `members` that have not called the leader of `term` lately.
    fn overdue(&self, term: u64, members: impl Iterator<Item = NodeId>) -> BTreeSet<NodeId> {
        let mut callers = self.callers.lock();
        let silent = self.silent.borrow();
        let now = Instant::now();
        if std::mem::replace(&mut callers.term, term) != term {
            callers.last_call.clear();
        }
        let is_overdue = |node: &NodeId| match callers.last_call.get(node) {
            Some(at) => now - *at > SILENT_AFTER,
            // The previous leader's verdict stands. The others get time to find this one.
            None if silent.contains(node) => true,
            None => {
                callers.last_call.insert(*node, now);
                false
            }
        };
        members.filter(is_overdue).collect()
    }
}

impl Replica {
    /// Whether the cluster has learners.
    pub(crate) fn uses_check_ins(&self) -> bool {
        self.with_metrics(|metrics| metrics.membership_config.membership().learner_ids().next().is_some())
    }

    /// Returns when the log has stopped.
    pub(crate) async fn run_check_ins(self, reads: Reads, every: Duration) {
        let mut server = self.raft.server_metrics();
        loop {
            let leader = server.borrow().current_leader;
            let mut next = tick_within(every);
            if !self.is_learner() && self.clock.has_recent_entry() {
                self.clock.follow(None);
            }
            if !self.uses_check_ins() {
                self.attendance.silent.send_if_modified(|silent| !std::mem::take(silent).is_empty());
            } else if self.check_in(&reads).await.is_none() {
                next = Instant::now() + self.spaced(RETRY_PAUSE).min(every);
            }
            let replaced = server.wait_for(|server| server.current_leader != leader);
            if let Ok(Err(_stopped)) = timeout_at(next, replaced).await {
                return;
            }
        }
    }

    /// Returns the leader's response, and when the call began.
    pub(crate) async fn call_in(&self) -> Option<(Instant, CheckIn)> {
        let (leader, member) = self.leader()?;
        let began = Instant::now();
        let response = if leader == self.node() {
            self.answer_check_in(leader)?
        } else {
            let address = member?.peer;
            let call = self.peers.call(leader, &address, &CHECK_IN, (), ATTEMPT_LIMIT);
            self.while_leader(leader, call).await?.ok()??
        };
        if self.is_learner() {
            self.peers.round_trips.record(leader, began.elapsed());
        }
        // A leader that grants a lease knows the time.
        if response.lease.is_some() && leader != self.node() && !self.clock.has_recent_entry() {
            self.clock.follow(Some(response.now));
        }
        Some((began, response))
    }

    async fn check_in(&self, reads: &Reads) -> Option<()> {
        let (began, CheckIn { lease, now, silent }) = self.call_in().await?;
        self.attendance.silent.send_if_modified(|known| std::mem::replace(known, silent) != *known);
        // Voters get entries at once, and renew their leases with reads.
        if self.is_learner() {
            let Renewal { index, age } = lease?;
            self.clock.follow(Some(now));
            reads.renew_lease(index, began.checked_sub(age)?).await;
        }
        Some(())
    }

    /// `None` if this node does not lead.
    pub(crate) fn answer_check_in(&self, caller: NodeId) -> Option<CheckIn> {
        let own = self.node();
        let applied = self.state.load();
        let term = self.leading_term()?;
        let lease = self.renew_lease(term, caller);
        self.pacing.want(caller, applied.applied_index().max(lease.map_or(0, |lease| lease.index)));
        let silent =
            self.attendance.overdue(term, applied.members.iter().copied().filter(|node| *node != own));
        Some(CheckIn { lease, now: self.clock.now(), silent })
    }
}
