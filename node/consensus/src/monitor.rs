//! The peer monitor: one loop for each peer, and one table of what the loops find. Each node watches for itself, because without
//! a quorum nobody can commit that a member is down.
//!
//! * A member is *silent* if it responds to nothing.
//! * It is *unreached* if it fails at what work needs and heartbeats do not: large packets, and new connections. Between voters,
//!   that also breaks their [link](crate::links).
//!
//! Learners would make that too many probes. So the leader tells from their [check-ins](crate::check_in) whether they respond,
//! they watch the voters only while they have no quorum, and the voters test a few of them at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use muster_core::ids::{Incarnation, NodeId};
use muster_core::nodes::Condition;
use muster_core::with_causes;
use muster_net::PeerClient;
use muster_net::rpc::{Codec, Endpoint};
use muster_net::tasks::{Retry, tick_within};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use crate::Consensus;

pub(crate) const PROBE_EVERY: Duration = Duration::from_millis(500);
/// A member is silent once a probe is this old. That leaves time for a new connection over a slow link. With
/// [`PROBE_EVERY`], it is less than the two seconds after which a quorum is lost or a host is down, so the status never
/// shows either without its cause.
pub(crate) const SILENT_AFTER: Duration = Duration::from_millis(1_200);
/// Short, so that a restarted member is not silent any more when it is ready.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The time limit of one probe, in [steps](crate::links::Links::step).
const ATTEMPT_STEPS: u32 = 8;
/// A link is broken after this long without a response.
const BROKEN_AFTER_STEPS: u32 = 5;
/// How often a new connection is tried, which costs a TLS handshake. The leader is tested more often, so that it gives way soon.
const CONNECT_EVERY_STEPS: u32 = 16;
const CONNECT_TO_LEADER_EVERY_STEPS: u32 = 6;
/// How many learners a voter tests at a time.
const PER_TURN: usize = 2;
/// More than a jumbo frame, and within TCP's initial congestion window.
const ECHO_BYTES: usize = 10_000;
const BYTES: Codec<Vec<u8>> =
    Codec { encode: |bytes| Ok(bytes.clone().into()), decode: |body| Ok(body.into()) };
pub(crate) const ECHO: Endpoint<Vec<u8>, Vec<u8>> =
    Endpoint::new("/peer/health/echo", ECHO_BYTES, BYTES, BYTES);

#[derive(Debug, Default)]
pub(crate) struct Monitor {
    /// `None` if the transport has no connections.
    pub(crate) client: Option<PeerClient>,
    peers: Mutex<BTreeMap<NodeId, Peer>>,
    silent: watch::Sender<BTreeSet<NodeId>>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    /// When the oldest probe without any response since was sent.
    asked_at: Option<Instant>,
    /// Since when the present probe has been failing, and which process it blames.
    failing: Option<(Instant, Option<Incarnation>)>,
    /// When a new connection last worked. `None` if one is to be tried at once.
    connected_at: Option<Instant>,
}

impl Monitor {
    pub(crate) fn new(client: Option<PeerClient>) -> Self {
        Monitor { client, ..Monitor::default() }
    }

    fn with<T>(&self, node: NodeId, access: impl FnOnce(&mut Peer) -> T) -> T {
        access(self.peers.lock().entry(node).or_default())
    }

    fn set_silent(&self, member: NodeId, is_silent: bool, is_logged: bool) {
        let change =
            |silent: &mut BTreeSet<_>| if is_silent { silent.insert(member) } else { silent.remove(&member) };
        if self.silent.send_if_modified(change) && is_logged {
            tracing::info!(%member, "a member {}", if is_silent { "does not respond" } else { "responds again" });
        }
    }
}

/// The table.
impl Consensus {
    /// Carries the members that do not respond to this node.
    pub fn silent(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.monitor.silent.subscribe()
    }

    /// The nodes whose probes have been failing for `span`, although they send reports and this node has a quorum.
    pub fn unreached_for(&self, span: Duration) -> BTreeSet<NodeId> {
        let peers = self.monitor.peers.lock();
        let has_lasted = |(since, blamed): (Instant, Option<_>)| blamed.is_some() && since.elapsed() >= span;
        peers.iter().filter(|(_, peer)| peer.failing.is_some_and(has_lasted)).map(|(node, _)| *node).collect()
    }

    /// How many more voters may fail before the quorum is lost, if these members have failed. A node that is down
    /// has failed even if it responds, as one with a frozen disk does. 0 without a quorum.
    pub fn failures_tolerated(&self, silent: &BTreeSet<NodeId>) -> usize {
        let membership = self.log_metrics().membership_config;
        let mut failed = silent.clone();
        self.with_state(|state| {
            failed.extend(
                state.nodes.iter().filter(|(_, node)| node.condition == Condition::Down).map(|(id, _)| id),
            );
        });
        if self.has_quorum() { spare_voters(membership.membership().get_joint_config(), &failed) } else { 0 }
    }
}

/// The loops.
impl Consensus {
    /// Returns when the log has stopped.
    pub(crate) async fn monitor_peers(self) {
        let mut server = self.role();
        loop {
            let stored = Arc::clone(&server.borrow().membership_config);
            let index = stored.log_id().map_or(0, |id| id.index);
            let linked = self.replica.links.set_voters(index, stored.membership().get_joint_config().clone());
            let watched = self.watched_members();
            self.monitor.peers.lock().retain(|node, peer| {
                peer.failing = None;
                watched.contains_key(node)
            });
            let loops = watched.iter().map(|(id, address)| self.watch(*id, address, linked.contains(id)));
            let changed =
                async { server.wait_for(|server| server.membership_config != stored).await.is_ok() };
            let runs = tokio::select! {
                biased;
                runs = changed => runs,
                _ = join_all(loops), if !watched.is_empty() => true,
                () = self.tend_others(&watched, &linked) => true,
            };
            if !runs {
                return;
            }
        }
    }

    /// The members that have a loop, with their addresses.
    fn watched_members(&self) -> BTreeMap<NodeId, String> {
        let uses_check_ins = self.replica.uses_check_ins();
        if uses_check_ins && self.replica.is_learner() && self.had_quorum_within(self.replica.patience()) {
            return BTreeMap::new();
        }
        let server = self.role();
        let members = &server.borrow().membership_config;
        let voters: BTreeSet<NodeId> = members.voter_ids().collect();
        let watched =
            members.nodes().filter(|(id, _)| **id != self.node() && (!uses_check_ins || voters.contains(id)));
        watched.map(|(id, member)| (*id, member.peer.clone())).collect()
    }

    async fn watch(&self, node: NodeId, address: &str, is_linked: bool) {
        loop {
            let probing = async {
                if is_linked {
                    self.probe_link(node, address).await
                } else {
                    self.until_response(node, address, None).await
                }
            };
            tokio::select! {
                biased;
                () = probing => {}
                never = self.notice_silence(node) => match never {},
            }
            sleep_until(tick_within(self.replica.spaced(PROBE_EVERY))).await;
        }
    }

    async fn probe_link(&self, voter: NodeId, address: &str) {
        let links = &self.replica.links;
        let is_leader = self.replica.leader().is_some_and(|(leader, _)| leader == voter);
        let every = links.step * if is_leader { CONNECT_TO_LEADER_EVERY_STEPS } else { CONNECT_EVERY_STEPS };
        // Less than half a probe too early, so that it is not a whole one late.
        let is_due =
            |peer: &mut Peer| peer.connected_at.is_none_or(|at| at.elapsed() + PROBE_EVERY / 2 >= every);
        let connects = self.monitor.with(voter, is_due);
        let padding = links.padding(voter);
        let connecting = async { while connects && !self.connects(voter, address).await {} };
        let working = async { tokio::join!(self.until_response(voter, address, Some(padding)), connecting) };
        let breaking = async {
            for _ in 0..BROKEN_AFTER_STEPS {
                sleep(links.step).await;
            }
            links.mark(voter, false);
            pending::<Infallible>().await
        };
        // Meanwhile, small requests over open connections may still pass.
        let reporting = async {
            loop {
                sleep(PROBE_EVERY).await;
                self.ask(voter, address, Some(0)).await;
            }
        };
        self.begin_test(voter);
        tokio::select! {
            biased;
            ((), ()) = working => {}
            never = breaking => match never {},
            () = reporting => {}
        }
        self.monitor.with(voter, |peer| peer.failing = None);
        links.note_passed(voter, padding);
        links.mark(voter, true);
    }

    async fn until_response(&self, node: NodeId, address: &str, padding: Option<usize>) {
        let retry = Retry::every(self.replica.spaced(RETRY_PAUSE));
        retry.until_some(|| async { self.ask(node, address, padding).await.then_some(()) }).await;
    }

    /// Returns whether the node has responded. With a padding, the two exchange their reports.
    async fn ask(&self, node: NodeId, address: &str, padding: Option<usize>) -> bool {
        let began = Instant::now();
        let limit = self.replica.links.step * ATTEMPT_STEPS;
        self.monitor.with(node, |peer| _ = peer.asked_at.get_or_insert(began));
        let responds = match padding {
            Some(padding) => self.replica.exchange_reports(node, address, padding).await,
            None => self.peers.ping(node, address, limit).await.is_ok(),
        };
        if responds {
            self.monitor.with(node, |peer| peer.asked_at = None);
            self.monitor.set_silent(node, false, true);
        }
        responds
    }

    async fn notice_silence(&self, node: NodeId) -> Infallible {
        loop {
            let asked_at = self.monitor.with(node, |peer| peer.asked_at);
            let due = asked_at.map(|at| at + SILENT_AFTER);
            if due.is_some_and(|due| due <= Instant::now()) {
                self.monitor.set_silent(node, true, true);
            }
            sleep_until(due.filter(|due| *due > Instant::now()).unwrap_or(Instant::now() + SILENT_AFTER))
                .await;
        }
    }

    /// Exchanges large packets over a new connection. After a failure, it returns only when the next attempt is due.
    async fn connects(&self, node: NodeId, address: &str) -> bool {
        let began = Instant::now();
        let step = self.replica.links.step;
        if let Some(client) = &self.monitor.client {
            let found = self.peers.addresses.found_instead_of(node, address);
            let peer = client.peer(node, found.as_deref().unwrap_or(address));
            let echo =
                peer.call_on_new_connection(ECHO.path(), vec![0; ECHO_BYTES].into(), step * ATTEMPT_STEPS);
            if let Err(error) = echo.await {
                tracing::debug!(%node, address, error = with_causes(&error), "a new connection has failed");
                sleep_until(began + Retry::every(step).jittered()).await;
                return false;
            }
        }
        self.monitor.with(node, |peer| peer.connected_at = Some(began));
        true
    }

    /// Keeps the table up to date for the members without a link, until other members are to be watched.
    async fn tend_others(&self, watched: &BTreeMap<NodeId, String>, linked: &BTreeSet<NodeId>) {
        let mut reported = self.replica.attendance.silent.subscribe();
        let mut tests = FuturesUnordered::new();
        let mut tested = BTreeSet::new();
        let mut turn = Instant::now();
        let mut last = self.node();
        while self.watched_members() == *watched {
            self.adopt_report(&reported.borrow_and_update(), watched);
            self.forgive_explained();
            let mut due = self.monitor.client.as_ref().map(PeerClient::take_unconnected).unwrap_or_default();
            due.intersection(linked)
                .for_each(|voter| self.monitor.with(*voter, |peer| peer.connected_at = None));
            // All learners hear of a silent node from the leader. Their handshakes would bury one that is only slow.
            if !self.replica.is_learner() {
                due.extend(self.monitor.silent.borrow().iter());
                if turn <= Instant::now() {
                    turn = Instant::now() + self.replica.links.step * CONNECT_EVERY_STEPS;
                    due.extend(self.next_in_turn(&mut last, linked));
                }
            }
            tests.extend(
                (&due - linked).into_iter().filter(|node| tested.insert(*node)).map(|node| self.test(node)),
            );
            let next = tick_within(PROBE_EVERY);
            loop {
                tokio::select! {
                    biased;
                    Some(node) = tests.next() => { tested.remove(&node); }
                    _ = reported.changed() => break,
                    () = sleep_until(next) => break,
                }
            }
        }
    }

    /// Takes the leader's word for the members that this node does not watch. Only the leader logs them.
    fn adopt_report(&self, reported: &BTreeSet<NodeId>, watched: &BTreeMap<NodeId, String>) {
        let applied = self.state();
        let suspects = reported | &*self.monitor.silent.borrow();
        for member in suspects.into_iter().filter(|id| !watched.contains_key(id) && *id != self.node()) {
            // The report may be that of an earlier leader.
            let leads = self.replica.leader().is_some_and(|(leader, _)| leader == member);
            let is_reported_on = applied.members.contains(&member) && !leads;
            self.monitor.set_silent(
                member,
                is_reported_on && reported.contains(&member),
                is_reported_on && self.is_leader(),
            );
        }
    }

    /// The learners after `last`, and the impaired ones, on which the leader needs every voter's view.
    fn next_in_turn(&self, last: &mut NodeId, linked: &BTreeSet<NodeId>) -> Vec<NodeId> {
        let state = self.cluster_state();
        let learners = || state.nodes.iter().filter(|(id, _)| *id != self.node() && !linked.contains(id));
        let mut next: Vec<NodeId> = learners().map(|(id, _)| id).collect();
        next.sort_by_key(|id| *id <= *last);
        next.truncate(PER_TURN);
        *last = next.last().copied().unwrap_or(*last);
        next.extend(learners().filter(|(_, node)| node.impairment.is_some()).map(|(id, _)| id));
        next
    }

    /// Tries new connections to a node until that succeeds or is pointless, and returns the node.
    async fn test(&self, node: NodeId) -> NodeId {
        self.begin_test(node);
        while let Some(member) = self.blamed(node).and_then(|_| self.replica.members().remove(&node))
            && !self.connects(node, &member.peer).await
        {}
        self.monitor.with(node, |peer| peer.failing = None);
        node
    }

    fn begin_test(&self, node: NodeId) {
        let failing = Some((Instant::now(), self.blamed(node)));
        self.monitor.with(node, |peer| peer.failing = failing);
    }

    /// A failure counts only since its node has last restarted or returned, and since this one has a quorum.
    fn forgive_explained(&self) {
        for (node, peer) in self.monitor.peers.lock().iter_mut() {
            let Some((since, blamed)) = &mut peer.failing else { continue };
            if std::mem::replace(blamed, self.blamed(*node)) != *blamed {
                *since = Instant::now();
            }
        }
    }

    /// The process that a failure would count against. `None` if that would say nothing new: the node is down, or this
    /// one is cut off itself.
    fn blamed(&self, node: NodeId) -> Option<Incarnation> {
        let incarnation = self.with_state(|state| {
            let known = state.nodes.get(node)?;
            (known.condition != Condition::Down || known.is_out()).then_some(known.incarnation)
        });
        if incarnation.is_some() && self.has_quorum() { incarnation } else { None }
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
