//! Creates a new cluster of one node from a backup, or from the data of a node whose cluster has lost its majority. The
//! node must not run in the meantime.
//!
//! Both append the same two log entries to the data: a membership with only the founding node, and [`Command::Recover`].
//! They are written in one batch, so a crash leaves both or none. The node applies them when it starts, like any others.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use muster_core::ids::{ClusterId, Incarnation, NodeId};
use muster_core::version::{self, Unsupported};
use muster_core::{Applied, ClusterState, Command, Entry, ProposalId, members};
use muster_storage::{LogStore, Store, StoreError};
use openraft::storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::{CommittedLeaderId, EntryPayload, Membership, RaftLogReader};

use crate::archive::DecodedBackup;
use crate::machine::Machine;
use crate::snapshot::store::StateSnapshots;
use crate::types::{LogId, Member, SnapshotMeta, StorageError, StoredMembership, TypeConfig, Vote};
use crate::versions::{Versions, find_too_new_version};

/// The number of entries that are read at a time.
const READ_ENTRIES: u64 = 256;

/// The first node of the new cluster.
#[derive(Clone, Debug)]
pub struct Founder {
    pub node: NodeId,
    pub member: Member,
    /// The new cluster.
    pub cluster: ClusterId,
    /// Whether the new cluster starts [paused](ClusterState::paused). A state that is paused already stays so.
    pub paused: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error(transparent)]
    Version(#[from] Unsupported),
    #[error("cannot read the node's data")]
    Read(#[source] Box<StorageError>),
    #[error("cannot use the store")]
    Store(#[from] StoreError),
    #[error("{} contains no cluster state: this node has never been part of a cluster", dir.display())]
    Empty { dir: PathBuf },
    #[error("the node's log is incomplete: entry {expected} is missing")]
    Gap { expected: u64 },
    #[error("the state cannot be used for a new cluster: {0}")]
    Refused(String),
}

impl From<StorageError> for RecoveryError {
    fn from(error: StorageError) -> Self {
        RecoveryError::Read(Box::new(error))
    }
}

/// Applies a range of log entries, none of which may be missing.
async fn replay(
    log: &mut LogStore<TypeConfig>,
    machine: &mut Machine,
    entries: Range<u64>,
) -> Result<(), RecoveryError> {
    let Range { start: mut next, end } = entries;
    while next < end {
        let until = end.min(next + READ_ENTRIES);
        let entries = log.try_get_log_entries(next..until).await?;
        let found = entries.iter().map(Some).chain(std::iter::repeat(None));
        for (expected, entry) in (next..until).zip(found) {
            if entry.is_none_or(|entry| entry.log_id.index != expected) {
                return Err(RecoveryError::Gap { expected });
            }
        }
        machine.apply(entries).await?;
        next = until;
    }
    Ok(())
}

/// The data of a node that does not run, with its whole log applied. That includes entries that may never have been
/// committed: their callers got no answer, so both outcomes are correct.
#[derive(Debug)]
pub struct SurvivingData {
    store: Store,
    log: LogStore<TypeConfig>,
    machine: Machine,
    vote: Option<Vote>,
    /// Whether the log ends before the snapshot. This is possible after a crash during the installation of a snapshot.
    log_is_behind: bool,
    last: LogId,
    committed: u64,
    membership: StoredMembership,
}

impl SurvivingData {
    /// Reads all data. Changes nothing.
    ///
    /// # Errors
    /// If the data cannot be read, or contains no cluster state.
    #[inline(never)]
    pub fn open(store: Store, node: NodeId) -> BoxFuture<'static, Result<Self, RecoveryError>> {
        Box::pin(async move {
            let versions = Versions::of_release();
            let mut machine =
                Machine::open(node, Incarnation::default(), store.snapshots(), versions.clone()).await?;
            let mut log = store.log::<TypeConfig>()?;
            let log_state = log.get_log_state().await?;
            let vote = log.read_vote().await?;
            let committed = log.read_committed().await?;
            let (in_snapshot, _) = machine.applied_state().await?;
            let next = in_snapshot.map_or(0, |id| id.index + 1);
            let end = log_state.last_log_id.map_or(0, |id| id.index + 1);
            if let Err(error) = replay(&mut log, &mut machine, next..end).await {
                let unsupported = find_too_new_version(log, versions.range(), next).await;
                return Err(unsupported.map_or(error, RecoveryError::from));
            }
            let (last, membership) = machine.applied_state().await?;
            versions.check(&machine.published().load().state)?;
            let cluster = machine.published().load().state.cluster;
            let Some(last) = last else {
                return Err(RecoveryError::Empty { dir: store.dir().to_owned() });
            };
            if cluster.is_none() {
                return Err(RecoveryError::Empty { dir: store.dir().to_owned() });
            }
            let committed = committed.max(in_snapshot).map_or(0, |id| id.index);
            let log_is_behind = log_state.last_log_id < Some(last);
            Ok(SurvivingData { store, log, machine, vote, log_is_behind, last, committed, membership })
        })
    }

    /// The cluster state after the last log entry.
    pub fn state(&self) -> Arc<ClusterState> {
        Arc::clone(&self.machine.published().load().state)
    }

    /// The index and term of the last entry.
    pub fn last(&self) -> (u64, u64) {
        (self.last.index, self.last.leader_id.term)
    }

    /// The last index that this node knew to be committed. Later entries may have been committed, too.
    pub fn committed(&self) -> u64 {
        self.committed
    }

    /// The members that this node knows, and whether each is a voter.
    pub fn members(&self) -> BTreeMap<NodeId, (Member, bool)> {
        let membership = self.membership.membership();
        let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
        membership.nodes().map(|(id, member)| (*id, (member.clone(), voters.contains(id)))).collect()
    }

    /// Makes this data the state of a new cluster. The change is durable when this returns.
    ///
    /// # Errors
    /// If the data cannot be written.
    #[inline(never)]
    pub fn found_cluster(mut self, founder: Founder) -> BoxFuture<'static, Result<(), RecoveryError>> {
        Box::pin(async move {
            let Founder { node, member, cluster, paused } = founder;
            let state = self.state();
            self.store.continue_after(state.last_incarnation(node))?;
            let incarnation = self.store.begin_incarnation()?;
            // `Recover` retires the ids of registered nodes. The id of a member that never registered must not be reused either.
            let is_unknown =
                |id: &NodeId| *id != node && state.nodes.get(*id).is_none() && !state.members.is_removed(*id);
            let retire =
                |node| [members::Command::Remove { node, force: true }, members::Command::Expel { node }];
            let unknown = self.members().into_keys().filter(is_unknown);
            let mut commands: Vec<Command> = unknown.flat_map(retire).map(Command::Members).collect();
            commands.push(Command::Recover { cluster, founder: node });
            if paused {
                let pause = Command::SetPaused { paused };
                // The founder is the only member, so all members support the version that the pause needs.
                commands.extend(version::raises(state.version, pause.required_version()));
                commands.push(pause);
            }
            // The new entry has the time of the last one, so that the time since then is not billed.
            let proposal = ProposalId { node, incarnation, sequence: 1 };
            let entry = Entry { at: state.clock, proposal, commands: commands.into() };
            match ClusterState::clone(&state).apply(&entry) {
                Applied::Results(answers) if answers.iter().all(Result::is_ok) => {}
                refused => return Err(RecoveryError::Refused(format!("{refused:?}"))),
            }
            // The new cluster id is stored before the entries are written. After a crash in between, the next start takes
            // the old id from the log again, and the recovery can be repeated.
            self.store.remember_cluster(cluster)?;
            if self.log_is_behind {
                self.log.purge(self.last).await?;
            }
            let voted = self.vote.map_or(0, |vote| vote.leader_id.term);
            let term = voted.max(self.last.leader_id.term) + 1;
            self.log.save_vote(&Vote::new(term, node)).await?;
            let leader = CommittedLeaderId::new(term, node);
            let log_id = |offset: u64| LogId::new(leader, self.last.index + offset);
            let members = Membership::new(vec![BTreeSet::from([node])], BTreeMap::from([(node, member)]));
            let entries = [
                openraft::Entry { log_id: log_id(1), payload: EntryPayload::Membership(members) },
                openraft::Entry { log_id: log_id(2), payload: EntryPayload::Normal(entry) },
            ];
            self.log.blocking_append(entries).await?;
            // The notes that condemn this data are cleared last, so that an interrupted recovery does not let wrong data
            // back into the old cluster.
            self.store.notes().start_over().await?;
            Ok(())
        })
    }

    /// Whether `node` is the only voter and may use its data, so that nothing needs to be recovered.
    pub fn is_only_voter(&self, node: NodeId) -> bool {
        matches!(self.store.notes().verdict(), Ok(None))
            && self.members().into_iter().all(|(id, (_, votes))| (id == node) == votes)
    }
}

/// Writes the state of a backup to an empty store, as the state of a new cluster. The data is durable when this returns.
///
/// # Errors
/// If the data cannot be written.
#[inline(never)]
pub fn restore(
    store: Store,
    archived: DecodedBackup,
    founder: Founder,
) -> BoxFuture<'static, Result<(), RecoveryError>> {
    Box::pin(async move {
        let DecodedBackup { metadata, contents, .. } = archived;
        let last = LogId::new(CommittedLeaderId::new(metadata.term, founder.node), metadata.index);
        let members = BTreeMap::from([(founder.node, founder.member.clone())]);
        let membership = Membership::new(vec![BTreeSet::from([founder.node])], members);
        let meta = SnapshotMeta {
            last_log_id: Some(last),
            last_membership: StoredMembership::new(Some(last), membership),
            snapshot_id: format!("restored-{}", metadata.index),
        };
        StateSnapshots::new(store.snapshots()).build(&meta, contents).await?;
        SurvivingData::open(store, founder.node).await?.found_cluster(founder).await
    })
}
