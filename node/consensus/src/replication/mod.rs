//! openraft's network: sends log entries, votes and snapshots to the other members.
//!
//! * [`append`] sends entries and allows slow followers the time that they need.
//! * [`leader_durability`] holds back the commit index until the leader's own disk has the entries.
//! * [`lost_entries`] detects followers that have lost acknowledged entries.
//! * [`pacing`] holds back requests to learners, except to the [`audience`] of an entry.
//! * [`commit_notices`] lets the next entry announce the commit of the last one.
//! * [`newest_vote`] ends the requests of a former leader.
//! * [`heartbeats`] times the heartbeats.

pub(crate) mod append;
pub(crate) mod audience;
pub(crate) mod commit_notices;
mod heartbeats;
pub(crate) mod leader_durability;
pub(crate) mod lost_entries;
pub(crate) mod newest_vote;
pub(crate) mod pacing;

use std::time::Duration;

use muster_core::ids::NodeId;
use muster_storage::{DurabilityWatch, LogStore};
use openraft::Snapshot;
use openraft::error::{Fatal, NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};

use crate::endpoints::VOTE;
use crate::links::Links;
use crate::peers::{Peer, Peers, RaftRpcError};
use crate::snapshot::data::SnapshotData;
use crate::snapshot::send;
use crate::types::{Member, TypeConfig, Vote, snapshot_read_error};

use append::Appender;
use commit_notices::CommitNotices;
use leader_durability::LeaderDurability;
use lost_entries::LostEntriesDetector;
use newest_vote::NewestVote;
use pacing::Pacing;

/// The pause before openraft tries to reach an unreachable peer again.
const UNREACHABLE_BACKOFF: Duration = Duration::from_millis(100);
/// The time limit for a vote, which waits for the voter's disk.
const VOTE_LIMIT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
#[error("the request was not sent, because a later one replaces it")]
struct Superseded;

/// Makes a [`MemberNetwork`] for each member that openraft sends to.
#[derive(Debug)]
pub(crate) struct NetworkFactory {
    pub(crate) peers: Peers,
    pub(crate) durable: DurabilityWatch<TypeConfig>,
    pub(crate) log: LogStore<TypeConfig>,
    pub(crate) links: Links,
    pub(crate) newest_vote: NewestVote,
    pub(crate) lost_entries: LostEntriesDetector,
    pub(crate) pacing: Pacing,
    pub(crate) commit_notices: CommitNotices,
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = MemberNetwork;

    async fn new_client(&mut self, target: NodeId, node: &Member) -> MemberNetwork {
        MemberNetwork {
            peer: Peer::new(target, node.peer.clone(), self.peers.clone()),
            durability: LeaderDurability::new(self.durable.clone(), self.links.clone()),
            appender: Appender::new(self.log.clone()),
            lost_entries: self.lost_entries.clone(),
            pacing: self.pacing.clone(),
            was_held: false,
            newest_vote: self.newest_vote.clone(),
            commit_notices: self.commit_notices.clone(),
        }
    }
}

/// Sends openraft's requests to one member.
#[derive(Debug)]
pub(crate) struct MemberNetwork {
    peer: Peer,
    durability: LeaderDurability,
    appender: Appender,
    pacing: Pacing,
    was_held: bool,
    newest_vote: NewestVote,
    commit_notices: CommitNotices,
    lost_entries: LostEntriesDetector,
}

impl RaftNetwork<TypeConfig> for MemberNetwork {
    async fn append_entries(
        &mut self,
        mut rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<NodeId>, RaftRpcError> {
        let node = self.peer.node();
        if !self.pacing.admit(node, &rpc, &mut self.was_held).await
            || self.commit_notices.is_superseded(node, &rpc, self.appender.informed).await
        {
            return Err(RPCError::Network(NetworkError::new(&Superseded)));
        }
        if let Some(higher) = self.newest_vote.above(rpc.vote) {
            return Ok(AppendEntriesResponse::HigherVote(higher));
        }
        // The limit is openraft's heartbeat interval. Waiting for disks must not delay a heartbeat by more.
        let wait = option.hard_ttl() / 2;
        let committed = self.durability.durable_commit(rpc.leader_commit, wait).await;
        rpc.leader_commit = committed.map_err(|error| RPCError::Network(NetworkError::new(&error)))?;
        let vote = rpc.vote;
        let previous = rpc.prev_log_id;
        let last = rpc.entries.last().map(|entry| entry.log_id);
        // Not for voters: the additional round trip would delay the first commit.
        let known = if self.pacing.is_learner(node) {
            self.appender.find_known(&self.peer, &rpc).await?
        } else {
            None
        };
        let response = match known {
            Some(_) => AppendEntriesResponse::PartialSuccess(known),
            None => self.appender.append(&self.peer, rpc, wait).await?,
        };
        let checked = self.lost_entries.check(self.peer.node(), vote, (previous, last), &response);
        checked.map_err(|lost| RPCError::Unreachable(Unreachable::new(&lost)))?;
        if matches!(response, AppendEntriesResponse::Success | AppendEntriesResponse::PartialSuccess(_)) {
            self.pacing.record(self.peer.node(), vote, self.appender.informed);
        }
        Ok(response)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<NodeId>,
        option: RPCOption,
    ) -> Result<VoteResponse<NodeId>, RaftRpcError> {
        self.peer.raft_call(&VOTE, rpc, &RPCOption::new(option.hard_ttl().max(VOTE_LIMIT))).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<TypeConfig>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<NodeId>, StreamingError<TypeConfig, Fatal<NodeId>>> {
        let Snapshot { meta, snapshot } = snapshot;
        let reader = match *snapshot {
            SnapshotData::Stored(reader) => reader,
            SnapshotData::Received(..) => {
                let error = std::io::Error::other("a snapshot that is not installed cannot be sent");
                return Err(snapshot_read_error(Some(&meta), &error).into());
            }
        };
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = send::send(&self.peer, vote, meta, reader) => sent,
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(UNREACHABLE_BACKOFF))
    }
}
