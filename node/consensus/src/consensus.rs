//! The public handle to the replicated log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use muster_core::ids::NodeId;
use muster_core::units::Timestamp;
use muster_core::version::{Support, Unsupported, Version};
use muster_core::{ClusterState, Command, CommandResult, membership};
use muster_net::rpc::Router;
use muster_net::tasks::{Leadership, Retry, Tasks};
use muster_storage::Store;
use openraft::error::{Fatal, InitializeError, RaftError};
use openraft::metrics::RaftServerMetrics;
use openraft::{ChangeMembers, RaftMetrics};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::applied_state::AppliedState;
use crate::check_in::{Attendance, CHECK_IN_EVERY};
use crate::clock::ClusterClock;
use crate::config::Config;
use crate::election::ElectionTimer;
use crate::endpoints::HAND_OVER;
use crate::error::{ProposeError, ReadError, RpcError, StartError};
use crate::identities::{Identities, Identity};
use crate::integrity::{Integrity, Verdict};
use crate::leases::{LeaseTable, margin};
use crate::links::Links;
use crate::machine::Machine;
use crate::membership::address_book::Hints;
use crate::membership::change::ChangeError;
use crate::membership::leadership_transfer::TransferError;
use crate::membership::transfer_state::TransferState;
use crate::membership::{discovery, removal_check};
use crate::monitor::Monitor;
use crate::peers::Peers;
use crate::proposer::Proposer;
use crate::reads::Reads;
use crate::replica::Replica;
use crate::replication::NetworkFactory;
use crate::replication::commit_notices::CommitNotices;
use crate::replication::lost_entries::LostEntriesDetector;
use crate::replication::newest_vote::NewestVote;
use crate::replication::pacing::Pacing;
use crate::snapshot::receive::SnapshotReceiver;
use crate::timekeeping::Discord;
use crate::transport::Transport;
use crate::types::{Member, Raft, TypeConfig};
use crate::versions::{Versions, find_too_new_version};
use crate::{RPC_PREFIX, rpc};

/// The time limit for a transfer of the leadership that another node carries out.
const TRANSFER_LIMIT: Duration = Duration::from_secs(15);
/// A healthy node has a confirmed read more often than this.
const JUST_CONFIRMED: Duration = Duration::from_secs(1);
/// From the start of an election to the first read in the new term, with slow disks and links.
const ELECTION_LASTS: Duration = Duration::from_secs(3);
/// Time for a learner to get a vote and the leadership, and for one more change of the voters.
const VOTE_SPARED_WITHIN: Duration = Duration::from_secs(10);
const VOTE_CHECK_EVERY: Duration = Duration::from_millis(20);
const PANICKED: &str = "one of its tasks panicked";

/// One node's part of the replicated log. Clones share their state.
#[derive(Clone)]
pub struct Consensus {
    pub(crate) replica: Replica,
    pub(crate) peers: Peers,
    pub(crate) versions: Versions,
    pub(crate) verdict: Verdict,
    pub(crate) monitor: Arc<Monitor>,
    pub(crate) discord: Arc<Mutex<Option<Discord>>>,
    proposer: Proposer,
    reads: Reads,
    /// Carries `true` once this node was removed from the cluster.
    removed: watch::Receiver<bool>,
    tasks: Tasks,
    /// For [`Consensus::handle_rpc`].
    router: Arc<Router>,
    propose_timeout: Duration,
    read_timeout: Duration,
    quorum_fresh: Duration,
}

impl std::fmt::Debug for Consensus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Consensus").field("node", &self.node()).finish_non_exhaustive()
    }
}

/// The Raft group as one node sees it.
#[derive(Clone, Debug)]
pub struct Status {
    pub leader: Option<NodeId>,
    pub term: u64,
    pub members: BTreeMap<NodeId, MemberStatus>,
}

#[derive(Clone, Debug)]
pub struct MemberStatus {
    pub member: Member,
    pub voter: bool,
    /// The last log index that the member is known to have. Only the leader knows it of other nodes.
    pub matched: Option<u64>,
}

/// Start and stop.
impl Consensus {
    /// Loads the last snapshot and the log, and joins the Raft group.
    #[inline(never)]
    pub fn start<'a>(
        identity: Identity,
        config: &'a Config,
        store: &'a Store,
        transport: Arc<dyn Transport>,
    ) -> BoxFuture<'a, Result<Self, StartError>> {
        Box::pin(async move {
            let Identity { node, incarnation, .. } = identity;
            let raft_config = config.for_openraft().map_err(StartError::Config)?;
            let versions =
                Versions::new(Support { range: config.versions, holds: config.hold_version }, config.floor);
            let tasks = Tasks::default();
            let log = store.log::<TypeConfig>().map_err(StartError::Log)?.running_ahead(&node);
            let durable = log.durable();
            let machine = Machine::open(node, incarnation, store.snapshots(), versions.clone())
                .await
                .map_err(StartError::Storage)?
                .wait_for_disk(durable.clone())
                .report_panics_to(tasks.clone());
            let state = machine.published();
            let applied_index = machine.applied_index();
            let pending = machine.pending();
            let identities = Identities::new(identity, store.identity().cluster, Arc::clone(&state));
            let links = Links::new(node, config, durable.clone());
            let integrity = Integrity::open(identities.clone(), config, store, &machine, durable.clone());
            let integrity = integrity.await.map_err(StartError::Log)?;
            let announced = machine.announced();
            let monitor = Arc::new(Monitor::new(transport.client().cloned()));
            let peers =
                Peers::new(links.measuring(transport), identities.clone()).checked_by(Arc::clone(&integrity));
            let pacing = Pacing::new(config.keep_entries);
            let commit_notices = CommitNotices::default();
            let newest_vote = NewestVote::default();
            let network = NetworkFactory {
                newest_vote: newest_vote.clone(),
                pacing: pacing.clone(),
                commit_notices: commit_notices.clone(),
                peers: peers.clone(),
                durable: durable.clone(),
                log: log.clone(),
                links: links.clone(),
                lost_entries: LostEntriesDetector::default(),
            };
            let election = ElectionTimer::new(Arc::clone(&raft_config));
            let log_reader = log.clone();
            let raft = start_raft(node, raft_config, network, log, machine, &versions).await?;
            let compaction = crate::compaction::run(
                raft.clone(),
                log_reader.clone(),
                store.snapshots(),
                config.log_max_mb,
            );
            identities.verify_cluster(log_reader.clone(), store).await?;
            let replica = Replica {
                raft,
                identities,
                integrity,
                peers: peers.clone(),
                clock: ClusterClock::new(Arc::clone(&state), config.last_alive),
                state,
                applied_index,
                durable,
                announced,
                log: log_reader,
                reads: Arc::default(),
                election,
                links,
                leases: LeaseTable::new(Duration::from_millis(config.permission_lease_ms)),
                pacing,
                commit_notices,
                attendance: Attendance::default(),
                transfer: TransferState::default(),
                versions: versions.clone(),
                snapshot_receiver: SnapshotReceiver::new(store.snapshots()),
                arrivals: store.snapshots().arrivals(),
            };
            let heartbeat = Duration::from_millis(config.heartbeat_ms);
            tasks.spawn_detached("heartbeats", replica.clone().send_heartbeats(heartbeat));
            tasks.spawn_detached("compaction", compaction);
            tasks.spawn_detached("giving way", replica.clone().give_way_when_unfit(newest_vote));
            tasks.spawn_detached("pacing", replica.clone().pace_learners());
            let propose_timeout = Duration::from_millis(config.propose_timeout_ms);
            let read_timeout = Duration::from_millis(config.read_timeout_ms);
            let proposer = Proposer::spawn(replica.clone(), pending, propose_timeout, &tasks);
            let reads = Reads::spawn(replica.clone(), read_timeout, &tasks);
            let verdict = replica.guard_data(reads.clone(), &tasks).await;
            tasks.spawn_detached("election timer", replica.clone().run_election_timer());
            let removed = removal_check::spawn(replica.clone(), reads.clone(), &tasks);
            let quorum_fresh = Duration::from_millis(config.quorum_fresh_ms);
            let check_ins =
                replica.clone().run_check_ins(reads.clone(), CHECK_IN_EVERY.min(quorum_fresh / 4));
            tasks.spawn_detached("check-ins", check_ins);
            let mut router = Router::default();
            rpc::register(&mut router, replica.clone());
            let consensus = Consensus {
                replica,
                peers,
                versions,
                verdict,
                monitor,
                discord: Arc::default(),
                proposer,
                reads,
                removed,
                tasks,
                router: Arc::new(router),
                propose_timeout,
                read_timeout,
                quorum_fresh,
            };
            consensus.tasks.spawn_detached("peer monitor", consensus.clone().monitor_peers());
            consensus.tasks.spawn_detached("timekeeping", consensus.clone().keep_time());
            Ok(consensus)
        })
    }

    /// Creates a cluster with these voters, if this node is not part of one.
    pub async fn initialize(&self, members: BTreeMap<NodeId, Member>) -> Result<(), StartError> {
        let initialized = self.replica.raft.is_initialized().await;
        if initialized.map_err(|fatal| StartError::Raft(Box::new(fatal)))? {
            return Ok(());
        }
        match self.replica.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(StartError::Raft(Box::new(error))),
        }
    }

    /// Resolves with the reason when this node can no longer take part: its log failed, its data must not be used, its
    /// release does not support the cluster version, one of its tasks panicked, or it was shut down.
    pub async fn stopped(&self) -> String {
        let mut unsupported = self.versions.ended();
        tokio::select! {
            // An unsupported version also stops the log, so it is checked first.
            biased;
            Ok(reason) = unsupported.wait_for(Option::is_some) => reason.expect("there is a reason").to_string(),
            reason = self.log_stopped() => reason,
            _ = self.tasks.panicked() => PANICKED.to_owned(),
        }
    }

    async fn log_stopped(&self) -> String {
        if let Some(reason) = self.condemned().await {
            return reason;
        }
        let raft = &self.replica.raft;
        // This channel closes when the log stops. The full metrics would wake the caller for each message.
        let mut server = raft.server_metrics();
        while server.changed().await.is_ok() {}
        let reported = raft.metrics().borrow().running_state.clone().err();
        let fatal = match reported {
            Some(fatal) => fatal,
            None => raft.with_raft_state(|_| ()).await.err().unwrap_or(Fatal::Stopped),
        };
        match fatal {
            Fatal::Stopped => "it was shut down".to_owned(),
            Fatal::Panicked => PANICKED.to_owned(),
            Fatal::StorageError(error) => error.to_string(),
        }
    }

    /// Transfers the leadership away if this node has it, and refuses it from now on. For a node that is about to stop.
    pub async fn step_down(&self) {
        self.replica.transfer.set_stopping();
        if self.is_leader() {
            match self.replica.transfer_leadership(None).await {
                Ok(successor) => tracing::info!(%successor, "transferred the leadership"),
                Err(error) => tracing::info!(%error, "the leadership was not transferred"),
            }
        }
    }

    /// Resolves once Raft's main loop has taken a turn, or has ended. It needs no other node, but waits for a running sync.
    pub async fn pulse(&self) {
        let _has_ended = self.replica.raft.with_raft_state(|_| ()).await;
    }

    /// Stops this node's part in the Raft group. The caller closes the store afterwards.
    pub async fn shutdown(&self) {
        if let Err(error) = self.replica.raft.shutdown().await {
            tracing::warn!(%error, "raft did not stop cleanly");
        }
        self.replica.snapshot_receiver.close().await;
    }
}

/// Changes and reads of the cluster state.
impl Consensus {
    /// Replicates a command. Returns its answer after this node has applied it.
    pub async fn propose(&self, command: Command) -> Result<CommandResult, ProposeError> {
        let mut answers = self.propose_all(vec![command]).await?;
        Ok(answers.pop().expect("one answer for one command"))
    }

    /// Replicates commands in their order, in one or more log entries. Returns their answers after this node has applied
    /// all of them. After an error, the first commands may have been applied, but none without those before it.
    ///
    /// Returns within `propose_timeout_ms`, including the time in the queue.
    pub async fn propose_all(&self, commands: Vec<Command>) -> Result<Vec<CommandResult>, ProposeError> {
        let end = Instant::now() + self.propose_timeout;
        let receivers = self.proposer.submit(commands)?;
        let mut answers = Vec::with_capacity(receivers.len());
        for receiver in receivers {
            let answer = timeout_at(end, receiver).await.map_err(|_elapsed| ProposeError::Unknown)?;
            answers.push(answer.map_err(|_| ProposeError::Stopping)??);
        }
        Ok(answers)
    }

    /// Raises the cluster version to `to` in one log entry. The caller must know that all members support it.
    pub async fn raise_version(&self, to: Version) -> Result<CommandResult, ProposeError> {
        let receiver = self.proposer.submit_raise(to)?;
        let answer =
            timeout(self.propose_timeout, receiver).await.map_err(|_elapsed| ProposeError::Unknown)?;
        answer.map_err(|_| ProposeError::Stopping)?
    }

    /// Queues a command without waiting for its answer. It is applied before commands that are proposed later.
    pub fn propose_detached(&self, command: Command) -> Result<(), ProposeError> {
        self.proposer.submit(vec![command]).map(drop)
    }

    /// Checks that every member understands a command. Useful before expensive work that precedes the proposal.
    pub fn check(&self, command: &Command) -> Result<(), ProposeError> {
        self.proposer.check(command)
    }

    /// Returns once this node has applied everything that any node acknowledged before the call.
    pub async fn linearize(&self) -> Result<(), ReadError> {
        // The read may have to wait for the previous one, which may take as long as the whole timeout.
        timeout(self.read_timeout, self.reads.linearize()).await.unwrap_or(Err(ReadError::NoQuorum))
    }

    /// Repeats [`linearize`](Self::linearize) until there is a quorum.
    #[inline(never)]
    pub fn catch_up(&self, retry: Retry) -> BoxFuture<'_, ()> {
        Box::pin(retry.until_ok(|| self.linearize(), drop))
    }

    /// The newest applied state. Never blocks.
    pub fn state(&self) -> Arc<AppliedState> {
        self.replica.state.load_full()
    }

    /// The newest applied state, without its position in the log.
    pub fn cluster_state(&self) -> Arc<ClusterState> {
        Arc::clone(&self.replica.state.load().state)
    }

    /// Reads the newest applied state. Cheaper than [`state`](Self::state), because it counts no reference.
    pub fn with_state<R>(&self, read: impl FnOnce(&ClusterState) -> R) -> R {
        read(&self.replica.state.load().state)
    }

    /// Carries the index of the last applied entry.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.replica.applied_index.clone()
    }

    /// The cluster clock. Compare timestamps in the state with this, and not with a host's clock, which may be wrong.
    pub fn now(&self) -> Timestamp {
        self.replica.clock.now()
    }
}

/// Quorum and permission leases.
impl Consensus {
    /// Whether a quorum has recently (`quorum_fresh_ms`) answered this node, and the node holds a permission lease.
    pub fn has_quorum(&self) -> bool {
        self.reached_quorum_within(self.quorum_fresh)
    }

    /// Whether a quorum has confirmed a read that began at most `age` ago, and this node holds a permission lease. With a
    /// slow disk, the node may still be applying the entries before that read.
    pub fn reached_quorum_within(&self, age: Duration) -> bool {
        self.reads.confirmation_age().is_some_and(|confirmed| confirmed <= age) && self.holds_lease()
    }

    /// Whether a read that waits will probably succeed: a quorum has just answered, or is just electing a leader. With slow
    /// disks, the rest takes seconds.
    pub fn expects_quorum(&self) -> bool {
        self.reads.confirmation_age().is_some_and(|age| age <= JUST_CONFIRMED)
            || self.replica.election.election_age().is_some_and(|age| age <= ELECTION_LASTS)
    }

    /// Whether this node has applied everything that was acknowledged up to `age` ago, as a quorum has confirmed.
    pub fn had_quorum_within(&self, age: Duration) -> bool {
        self.reads.quorum_age().is_some_and(|quorum_age| quorum_age <= age)
    }

    /// The least `age` for which [`had_quorum_within`](Self::had_quorum_within) holds.
    pub fn quorum_age(&self) -> Option<Duration> {
        self.reads.quorum_age()
    }

    /// Whether this node holds a permission lease. It then knows all permissions that were revoked more than the duration
    /// of a lease ago.
    pub fn holds_lease(&self) -> bool {
        self.had_quorum_within(self.replica.leases.lease())
    }

    /// How long a revoked permission may still be accepted on some node at most.
    pub fn lease_and_margin(&self) -> Duration {
        let lease = self.replica.leases.lease();
        lease + margin(lease)
    }

    /// Returns once no node accepts a permission whose revocation this node has applied. That takes at most
    /// [`lease_and_margin`](Self::lease_and_margin).
    pub async fn wait_for_revocations(&self) {
        self.replica.wait_for_revocations().await;
    }
}

/// Measured delays.
impl Consensus {
    /// The round trip to each other member that has answered in the last seconds.
    pub fn round_trips(&self) -> BTreeMap<NodeId, Duration> {
        self.peers.round_trips.all()
    }

    /// How long this node's present sync has been running. Zero if its disk is idle.
    pub fn syncing_for(&self) -> Duration {
        self.replica.durable.syncing_for()
    }

    /// The duration of this node's last sync, or of the present one if that is longer already.
    pub fn sync_time(&self) -> Duration {
        self.replica.durable.sync_time()
    }
}

/// Members and leadership.
impl Consensus {
    pub fn node(&self) -> NodeId {
        self.replica.node()
    }

    /// Whether this node believes that it leads. Another node may already have replaced it.
    pub fn is_leader(&self) -> bool {
        self.replica.leading_term().is_some()
    }

    /// The leader as far as this node knows.
    pub fn leader(&self) -> Option<(NodeId, Member)> {
        let (leader, member) = self.replica.leader()?;
        Some((leader, member?))
    }

    /// Waits for a request to `leader`. Returns `None` as soon as this node no longer takes that node for the leader.
    pub async fn while_leader<T>(&self, leader: NodeId, request: impl Future<Output = T>) -> Option<T> {
        self.replica.while_leader(leader, request).await
    }

    /// Carries the leader and the term, among others.
    pub fn leadership(&self) -> watch::Receiver<RaftMetrics<NodeId, Member>> {
        self.replica.raft.metrics()
    }

    /// As [`leadership`](Self::leadership), but changes only with the vote, the role or the members.
    pub fn role(&self) -> watch::Receiver<RaftServerMetrics<NodeId, Member>> {
        self.replica.raft.server_metrics()
    }

    /// Tells the leader that requests are queued on `node`, which therefore needs the changes of instances at once.
    pub fn note_queue(&self, node: NodeId) {
        self.replica.pacing.note_queue(node);
        self.replica.pacing.want(node, self.last_index());
    }

    pub fn log_metrics(&self) -> RaftMetrics<NodeId, Member> {
        self.replica.with_metrics(Clone::clone)
    }

    pub fn status(&self) -> Status {
        self.replica.with_metrics(|metrics| {
            let membership = metrics.membership_config.membership();
            let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
            let matched = |id: NodeId| match &metrics.replication {
                _ if id == self.node() => metrics.last_applied.map(|log| log.index),
                Some(replication) => replication.get(&id).copied().flatten().map(|log| log.index),
                None => None,
            };
            let status = |(id, member): (&NodeId, &Member)| {
                let member = member.clone();
                let voter = voters.contains(id);
                (*id, MemberStatus { member, voter, matched: matched(*id) })
            };
            Status {
                leader: metrics.current_leader,
                term: metrics.current_term,
                members: membership.nodes().map(status).collect(),
            }
        })
    }

    /// Transfers the leadership to a voter, or to the most suitable one. Returns the new leader.
    ///
    /// # Errors
    /// If the leader cannot be reached, or no other voter can lead.
    pub async fn transfer_leadership(&self, to: Option<NodeId>) -> Result<NodeId, TransferError> {
        let (leader, member) = self.leader().ok_or(TransferError::Unreachable)?;
        if leader == self.node() {
            return self.replica.transfer_leadership(to).await;
        }
        let response = self.peers.call(leader, &member.peer, &HAND_OVER, to, TRANSFER_LIMIT).await;
        response.unwrap_or(Err(TransferError::Unreachable))
    }

    /// Whether the quorum needs this voter, and would not if it drained. That is so in a cluster of two.
    pub fn may_spare_vote(&self, node: NodeId) -> bool {
        let voters: Vec<NodeId> = self.role().borrow().membership_config.voter_ids().collect();
        voters.len() <= 2
            && voters.contains(&node)
            && self.with_state(|state| membership::has_stand_in(state, node))
    }

    /// Waits until the vote of a node that drains is spared, as far as that is possible.
    pub async fn vote_spared(&self, node: NodeId) {
        let end = Instant::now() + VOTE_SPARED_WITHIN;
        while self.may_spare_vote(node) && Instant::now() < end {
            sleep(VOTE_CHECK_EVERY).await;
        }
    }

    /// The index of the last entry in this node's log.
    pub fn last_index(&self) -> u64 {
        self.replica.last_index()
    }

    /// The membership as the leader sees it, or `None` if this node does not lead. A member that has all entries up to
    /// `index` counts as caught up.
    pub fn membership(&self, index: u64) -> Option<membership::View> {
        self.replica.membership_view(index)
    }

    /// Adds a node as a learner.
    ///
    /// # Errors
    /// If this node does not lead, or the previous change is not committed yet. The change may still be committed later.
    pub async fn add_learner(&self, node: NodeId, member: Member) -> Result<(), ChangeError> {
        self.replica.change_membership(ChangeMembers::AddNodes([(node, member)].into())).await
    }

    /// Sets the voters, which must be members. All others become learners.
    ///
    /// # Errors
    /// As [`add_learner`](Self::add_learner).
    pub async fn set_voters(&self, voters: BTreeSet<NodeId>) -> Result<(), ChangeError> {
        self.replica.change_membership(ChangeMembers::ReplaceAllVoters(voters)).await
    }

    /// Completes an interrupted change of the voters (a joint configuration).
    ///
    /// # Errors
    /// As [`add_learner`](Self::add_learner).
    pub async fn finish_joint(&self) -> Result<(), ChangeError> {
        self.replica.change_membership(ChangeMembers::AddVoterIds(BTreeSet::new())).await
    }

    /// Removes a learner.
    ///
    /// # Errors
    /// As [`add_learner`](Self::add_learner).
    pub async fn remove_learner(&self, node: NodeId) -> Result<(), ChangeError> {
        self.replica.change_membership(ChangeMembers::RemoveNodes([node].into())).await
    }

    /// Commits this node's addresses if they have changed. Returns once they are committed.
    pub async fn update_address(&self, own: Member) {
        self.replica.update_address(own).await;
    }

    /// Searches for members at other addresses whenever this node has no quorum. Never returns. `own` is this node's
    /// address.
    pub async fn find_members(&self, own: &str, hints: &Hints) {
        discovery::run(&self.replica, &self.reads, own, hints, self.monitor.client.as_ref()).await;
    }

    /// The least pause between the requests that this node sends only without a quorum. Zero for a voter. For a learner, it
    /// grows with the cluster.
    pub fn pause_without_quorum(&self) -> Duration {
        self.replica.spaced(Duration::ZERO)
    }

    /// Whether this node knows that it was removed from the cluster.
    pub fn is_removed(&self) -> bool {
        *self.removed.borrow()
    }

    /// Resolves once this node knows that it was removed from the cluster.
    pub async fn removed(&self) {
        let mut removed = self.removed.clone();
        if removed.wait_for(|removed| *removed).await.is_err() {
            // The log has stopped. `stopped` reports that.
            std::future::pending().await
        }
    }
}

/// Requests of other nodes.
impl Consensus {
    /// Adds the endpoints about the log.
    pub fn register(&self, router: &mut Router) {
        rpc::register(router, self.replica.clone());
    }

    /// Handles a request that arrived without a router. The transport must have authenticated it as `caller`. `method`
    /// is the part of the path after [`RPC_PREFIX`].
    #[inline(never)]
    pub fn handle_rpc<'a>(
        &'a self,
        caller: NodeId,
        method: &'a str,
        body: &'a [u8],
    ) -> BoxFuture<'a, Result<Vec<u8>, RpcError>> {
        Box::pin(async move {
            let path = format!("{RPC_PREFIX}{method}");
            let response = self.router.answer(caller, &path, Bytes::copy_from_slice(body)).await;
            // Handlers and codecs fail with an `RpcError`, so any other reason comes from the router.
            response.map(Vec::from).map_err(|refusal| match refusal.reason.downcast() {
                Ok(error) => *error,
                Err(_) => RpcError::UnknownPath(method.to_owned()),
            })
        })
    }
}

impl Leadership for Consensus {
    fn is_leader(&self) -> bool {
        // Until an entry of its own term is applied, its state may lack what an earlier leader has committed.
        self.replica.leading_term().is_some_and(|term| term == self.state().applied_term())
    }

    fn changes(&self) -> watch::Receiver<u64> {
        Consensus::changes(self)
    }
}

/// Starts openraft, unless the stored data belongs to a cluster version that this release does not support.
async fn start_raft(
    node: NodeId,
    config: Arc<openraft::Config>,
    network: NetworkFactory,
    log: muster_storage::LogStore<TypeConfig>,
    machine: Machine,
    versions: &Versions,
) -> Result<Raft, StartError> {
    let state = machine.published();
    // The snapshot may be older than what this release supports, because the log may raise the version.
    if let Err(unsupported @ Unsupported::TooNew { .. }) = versions.check(&state.load().state) {
        return Err(unsupported.into());
    }
    let log_reader = log.clone();
    let next_index = state.load().applied.map_or(0, |id| id.index + 1);
    let raft = match Raft::new(node, config, network, log, machine).await {
        Ok(raft) => raft,
        Err(fatal) => {
            // The log may contain a version that is too new. Report the last one, not the first.
            let last = find_too_new_version(log_reader, versions.range(), next_index).await;
            let unsupported = last.or(*versions.ended().borrow());
            return Err(unsupported.map_or_else(|| StartError::Raft(Box::new(fatal)), StartError::from));
        }
    };
    if let Err(unsupported) = versions.check(&state.load().state) {
        let _stops_anyway = raft.shutdown().await;
        return Err(unsupported.into());
    }
    Ok(raft)
}
