//! The state machine: applies committed log entries to the cluster state, publishes the new state, and hands the answers
//! to the proposer.
//!
//! A joining node publishes an empty state until it has applied the entry that makes it a member. The history before that
//! entry may be that of a lost cluster, from which this one was restored or recovered: it has another cluster id, and
//! other stores, addresses and removals under the same node ids.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use muster_core::ids::{Incarnation, NodeId};
use muster_core::integrity::EVIDENCE_SINCE;
use muster_core::version::Unsupported;
use muster_core::{Applied, ClusterState, Command, CommandResult, Entry, ProposalId, mutant};
use muster_net::tasks::Tasks;
use muster_storage::{DurabilityWatch, SnapshotStore};
use openraft::storage::RaftStateMachine;
use openraft::{AnyError, EntryPayload, OptionalSend, Snapshot, StorageIOError};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use crate::applied_state::{AppliedState, SharedState};
use crate::clock::now;
use crate::digest::{Digest, RecentDigests, Sample};
use crate::snapshot::codec::Contents;
use crate::snapshot::data::SnapshotData;
use crate::snapshot::store::{SnapshotBuilder, StateSnapshots};
use crate::types::{LogId, SnapshotMeta, StorageError, StoredMembership, TypeConfig};
use crate::versions::Versions;

/// The outcome of a proposal of this node, once this node has applied it.
pub(crate) enum ProposalOutcome {
    Answers(Vec<CommandResult>),
    /// The proposal was applied as part of a snapshot, which does not contain the answers.
    AnswersLost,
}

type Answers = Vec<(ProposalId, Vec<CommandResult>)>;

/// The proposal of this node that is in progress; there is at most one.
#[derive(Default)]
pub(crate) struct PendingProposal(Mutex<Option<(ProposalId, oneshot::Sender<ProposalOutcome>)>>);

impl std::fmt::Debug for PendingProposal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PendingProposal")
    }
}

impl PendingProposal {
    pub(crate) fn expect(&self, id: ProposalId) -> oneshot::Receiver<ProposalOutcome> {
        let (sender, receiver) = oneshot::channel();
        *self.0.lock() = Some((id, sender));
        receiver
    }

    pub(crate) fn forget(&self) {
        *self.0.lock() = None;
    }

    fn resolve(&self, id: ProposalId, outcome: ProposalOutcome) {
        let pending = self.0.lock().take_if(|(pending, _)| *pending == id);
        if let Some((_, sender)) = pending {
            // Fails if the proposer has given up.
            let _given_up = sender.send(outcome);
        }
    }

    /// Resolves the pending proposal if a snapshot contains it.
    fn resolve_contained(&self, state: &ClusterState) {
        let pending = self.0.lock().as_ref().map(|(id, _)| *id);
        if let Some(id) = pending.filter(|id| state.has_applied(*id)) {
            self.resolve(id, ProposalOutcome::AnswersLost);
        }
    }
}

/// The state machine that openraft drives. Each node has one.
#[derive(Debug)]
pub struct Machine {
    /// Identifies the proposals of this process.
    origin: (NodeId, Incarnation),
    state: ClusterState,
    applied: Option<LogId>,
    digest: Option<Digest>,
    recent_digests: RecentDigests,
    membership: StoredMembership,
    /// The voters and learners in `membership`.
    members: Arc<BTreeSet<NodeId>>,
    voters: Arc<BTreeSet<NodeId>>,
    /// Whether the applied history has made this node a member.
    has_joined: bool,
    snapshots: Arc<StateSnapshots>,
    published: SharedState,
    applied_index: watch::Sender<u64>,
    pending: Arc<PendingProposal>,
    versions: Versions,
    /// Set if the log returns entries that are not durable yet.
    durable: Option<DurabilityWatch<TypeConfig>>,
    announced: Arc<AtomicU64>,
    /// Reports a panic while a snapshot is built.
    tasks: Tasks,
}

impl Machine {
    /// Loads the last snapshot. openraft then applies the log entries after it.
    pub async fn open(
        node: NodeId,
        incarnation: Incarnation,
        store: SnapshotStore,
        versions: Versions,
    ) -> Result<Self, StorageError> {
        let mut machine = Machine {
            origin: (node, incarnation),
            state: ClusterState::default(),
            applied: None,
            digest: Some(Digest::default()),
            recent_digests: RecentDigests::default(),
            membership: StoredMembership::default(),
            members: Arc::default(),
            voters: Arc::default(),
            has_joined: false,
            snapshots: Arc::new(StateSnapshots::new(store)),
            published: SharedState::default(),
            applied_index: watch::Sender::new(0),
            pending: Arc::default(),
            versions,
            durable: None,
            announced: Arc::default(),
            tasks: Tasks::default(),
        };
        if let Some((meta, contents)) = machine.snapshots.load().await? {
            machine.replace_state(&meta, contents);
        }
        Ok(machine)
    }

    /// Entries up to this index are durable on a quorum, so they do not wait for this node's disk.
    pub(crate) fn announced(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.announced)
    }

    /// Makes the machine publish other entries only once they are durable here.
    pub(crate) fn wait_for_disk(mut self, durable: DurabilityWatch<TypeConfig>) -> Self {
        self.durable = Some(durable);
        self
    }

    pub(crate) fn report_panics_to(mut self, tasks: Tasks) -> Self {
        self.tasks = tasks;
        self
    }

    /// The newest applied state, for readers.
    pub(crate) fn published(&self) -> SharedState {
        Arc::clone(&self.published)
    }

    /// Carries the index of the last applied entry.
    pub(crate) fn applied_index(&self) -> watch::Receiver<u64> {
        self.applied_index.subscribe()
    }

    pub(crate) fn pending(&self) -> Arc<PendingProposal> {
        Arc::clone(&self.pending)
    }

    pub(crate) fn recent_digests(&self) -> RecentDigests {
        self.recent_digests.clone()
    }

    /// The present digest, if replicas compare it.
    fn sample(&self) -> Option<Sample> {
        let digest = self.digest?;
        if self.state.version < EVIDENCE_SINCE {
            return None;
        }
        Some(digest.sample(self.applied?.index))
    }

    fn replace_state(&mut self, meta: &SnapshotMeta, contents: Contents) {
        let old = (std::mem::replace(&mut self.state, contents.state), self.published.load_full());
        self.digest = contents.digest;
        self.applied = meta.last_log_id;
        self.set_membership(meta.last_membership.clone());
        self.recent_digests.extend(self.sample());
        self.publish();
        self.pending.resolve_contained(&self.state);
        // A large state consists of many allocations, and freeing them takes long.
        self.snapshots.drop_in_background(old);
    }

    fn set_membership(&mut self, membership: StoredMembership) {
        self.members = Arc::new(membership.membership().nodes().map(|(id, _)| *id).collect());
        self.voters = Arc::new(membership.voter_ids().collect());
        self.membership = membership;
        let (node, _) = self.origin;
        // A snapshot may cover both the node's joining and its removal.
        self.has_joined |= self.members.contains(&node) || self.state.members.is_removed(node);
    }

    fn publish(&self) {
        let (state, clock_seen) = if self.has_joined {
            (Arc::new(self.state.clone()), self.clock_seen())
        } else {
            (Arc::default(), None)
        };
        self.published.store(Arc::new(AppliedState {
            state,
            applied: self.applied,
            members: Arc::clone(&self.members),
            voters: Arc::clone(&self.voters),
            digest: self.digest,
            clock_seen,
        }));
        self.applied_index.send_replace(self.applied.map_or(0, |id| id.index));
    }

    fn clock_seen(&self) -> Option<Instant> {
        let previous = self.published.load();
        if previous.clock_seen.is_some() && previous.state.clock == self.state.clock {
            return previous.clock_seen;
        }
        // Once an entry of this process is applied, the clock's value is from after the start of this process.
        let (node, incarnation) = self.origin;
        let is_recent = self.state.has_applied(ProposalId { node, incarnation, sequence: 0 });
        is_recent.then(Instant::now)
    }

    /// Applies an entry. If the entry raises the cluster version beyond what this release supports, the state stays as it
    /// is and the node stops.
    fn apply_supported(&mut self, entry: &Entry) -> Result<Applied, Unsupported> {
        if !entry.commands.iter().any(|command| matches!(command, Command::Version(_))) {
            return Ok(self.state.apply(entry));
        }
        // The command may be rejected, so apply it to a copy to find out the resulting version.
        let mut next = self.state.clone();
        let applied = next.apply(entry);
        self.versions.check(&next)?;
        self.state = next;
        Ok(applied)
    }

    /// The disk that an entry has to wait for, if any.
    fn awaited_disk(&self, id: LogId) -> Option<&DurabilityWatch<TypeConfig>> {
        let is_safe = id.index <= self.announced.load(Ordering::Relaxed) || mutant!("applied-before-sync");
        self.durable.as_ref().filter(|durable| !is_safe && durable.last(&id) != Some(id))
    }

    async fn await_disk(&self, id: LogId) -> Result<(), StorageError> {
        let Some(durable) = self.awaited_disk(id) else { return Ok(()) };
        Ok(durable.up_to(id.index).await.map_err(|e| StorageIOError::apply(id, AnyError::new(&e)))?)
    }

    /// Makes the applied entries visible, and answers their proposers.
    async fn finish(&mut self, samples: &mut Vec<Sample>, answers: &mut Answers) {
        self.recent_digests.extend(samples.drain(..));
        // The seeded bug skips a new cluster, which could not start with it. So only the invariant can find the bug.
        if mutant!("answer-before-publish") && !self.state.functions.is_empty() {
            self.send_answers(answers);
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
        // Publish before answering, so that callers can read their own writes.
        self.publish();
        self.send_answers(answers);
    }

    fn send_answers(&self, own: &mut Answers) {
        for (id, answers) in own.drain(..) {
            self.pending.resolve(id, ProposalOutcome::Answers(answers));
        }
    }
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), StorageError> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<()>, StorageError>
    where
        I: IntoIterator<Item = openraft::Entry<TypeConfig>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut replies = Vec::new();
        let mut own_answers = Vec::new();
        let mut samples = Vec::new();
        let mut unsynced = None;
        for log_entry in entries {
            let log_id = log_entry.log_id;
            let version = self.state.version;
            // The entries before this one may be visible on other nodes already, so they do not wait for its sync.
            if let Some(id) = unsynced.take() {
                self.await_disk(id).await?;
            }
            if self.awaited_disk(log_id).is_some() {
                unsynced = Some(log_id);
                if !replies.is_empty() {
                    self.finish(&mut samples, &mut own_answers).await;
                }
            }
            let applied = match &log_entry.payload {
                EntryPayload::Blank => {
                    let previous = self.applied.unwrap_or(log_id);
                    self.state.begin_term(previous.leader_id.term, log_id.leader_id.term);
                    None
                }
                EntryPayload::Membership(membership) => {
                    self.set_membership(StoredMembership::new(Some(log_id), membership.clone()));
                    None
                }
                EntryPayload::Normal(entry) if mutant!("replicas-use-their-clocks") => {
                    Some(self.state.apply(&Entry { at: now(), ..entry.clone() }))
                }
                EntryPayload::Normal(entry) => {
                    let applied = self.apply_supported(entry);
                    Some(applied.map_err(|e| StorageIOError::apply(log_id, AnyError::new(&e)))?)
                }
            };
            self.applied = Some(log_id);
            replies.push(());
            let chain = self.digest.map(|digest| digest.then(&log_entry, applied.as_ref()));
            self.digest = Digest::with_state(chain, log_id.index, version, &self.state);
            samples.extend(self.sample());
            if let EntryPayload::Normal(entry) = log_entry.payload
                && let Some(Applied::Results(answers)) = applied
                && (entry.proposal.node, entry.proposal.incarnation) == self.origin
            {
                own_answers.push((entry.proposal, answers));
            }
        }
        // Until its sync, a leader's entry may not be committed.
        if let Some(id) = unsynced {
            self.await_disk(id).await?;
        }
        self.finish(&mut samples, &mut own_answers).await;
        Ok(replies)
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder {
            snapshots: Arc::clone(&self.snapshots),
            // Cheap, because the state consists of persistent maps. Entries can be applied while the snapshot is built.
            contents: Contents { state: self.state.clone(), digest: self.digest },
            applied: self.applied,
            membership: self.membership.clone(),
            tasks: self.tasks.clone(),
        }
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<SnapshotData>, StorageError> {
        Ok(Box::new(self.snapshots.begin_receiving()))
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Box<SnapshotData>,
    ) -> Result<(), StorageError> {
        let contents = self.snapshots.install(meta, *snapshot, &self.versions).await?;
        self.replace_state(meta, contents);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<TypeConfig>>, StorageError> {
        self.snapshots.current()
    }
}
