//! Transfers the leadership to another voter, so that a planned stop does not cost an election timeout.
//!
//! openraft 0.9 has no such function, and its voters refuse to vote while they have recently heard from a leader. So the
//! transfer works like this:
//!
//! 1. The leader stops accepting proposals, and waits until everything in its log is committed and the successor has it.
//! 2. The leader tells itself and the other voters that there is a vote for the successor in the next term. They then
//!    forget that they have recently heard from the leader. They learn the vote from an empty snapshot, which changes
//!    nothing else.
//! 3. The successor starts an election.
//!
//! The election follows the usual rules, including the comparison of logs. Only the waiting is skipped. If a step fails,
//! an ordinary election follows.
//!
//! (Section 3.10 of the Raft dissertation marks the successor's vote request, so that voters answer it at once. openraft's
//! message has no field for that.)

use std::time::Duration;

use futures_util::future::join_all;
use muster_core::ids::NodeId;
use muster_core::membership;
use openraft::Snapshot;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::endpoints::{CAMPAIGN, STAND_ASIDE};
use crate::replica::Replica;
use crate::types::{SnapshotMeta, Vote};

/// A follower that lags by at most this many entries may be chosen as the successor: it needs a fraction of a second for
/// them.
pub(crate) const LAG_MAX: u64 = 1_000;
/// How long the leader waits for a voter that can be its successor.
const SUCCESSOR_LIMIT: Duration = Duration::from_millis(300);
/// How long the successor may take to receive the entries that it lacks. Writes wait during this time.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(5);
/// How often the leader checks that a successor which is catching up still answers.
const PING_EVERY: Duration = Duration::from_millis(200);
/// The time limit for a request that waits for no disk, over a slow link and a new connection.
const REQUEST_LIMIT: Duration = Duration::from_secs(1);
/// How long the successor's election waits for the other voters to sync their votes. A voter that is not asked in time
/// votes after its election timeout.
const STAND_ASIDE_WAIT: Duration = Duration::from_millis(200);
/// How long the successor may take to be elected.
const ELECTION_LIMIT: Duration = Duration::from_secs(5);

/// Why the leadership was not transferred.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum TransferError {
    #[error("the node that was asked is not the leader")]
    NotLeader,
    #[error("another transfer of the leadership is in progress")]
    InProgress,
    #[error("node {0} is not a voter")]
    NotVoter(NodeId),
    #[error("no other voter has caught up")]
    NoSuccessor,
    #[error("node {0} did not catch up in time")]
    Behind(NodeId),
    #[error("node {0} was not elected; another node may have been")]
    NotElected(NodeId),
    #[error("the leader could not be reached")]
    Unreachable,
    #[error("the node is shutting down")]
    Stopping,
}

/// Sent by the leader to the voters.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct TransferRequest {
    /// The leader's term.
    term: u64,
    successor: NodeId,
}

impl TransferRequest {
    /// The vote of the successor's election.
    fn next_vote(self) -> Vote {
        Vote::new(self.term + 1, self.successor)
    }
}

impl Replica {
    /// Transfers the leadership from this node to `to`, or to the most suitable voter. Returns the new leader.
    pub(crate) async fn transfer_leadership(&self, to: Option<NodeId>) -> Result<NodeId, TransferError> {
        let own = self.node();
        let view = self.membership_view(0).ok_or(TransferError::NotLeader)?;
        if to == Some(own) {
            return Ok(own);
        }
        let successor = match to {
            Some(to) if !view.voters.contains(&to) => return Err(TransferError::NotVoter(to)),
            Some(to) => to,
            None => {
                let chosen = timeout(SUCCESSOR_LIMIT, self.choose_successor());
                chosen.await.map_err(|_elapsed| TransferError::NoSuccessor)??
            }
        };
        let _in_progress = self.transfer.begin().ok_or(TransferError::InProgress)?;
        let caught_up = timeout(CATCH_UP_LIMIT, self.wait_until_caught_up(successor));
        let term = tokio::select! {
            biased;
            term = caught_up => term.map_err(|_elapsed| TransferError::Behind(successor))??,
            () = self.wait_until_silent(successor) => return Err(TransferError::Behind(successor)),
        };
        if !self.request_election(TransferRequest { term, successor }).await {
            return Err(TransferError::NotElected(successor));
        }
        let elected = timeout(ELECTION_LIMIT, self.wait_for_new_leader());
        elected.await.map_err(|_elapsed| TransferError::NotElected(successor))?
    }

    /// Waits until a voter can be the successor: a new leader does not know yet how far the others are.
    async fn choose_successor(&self) -> Result<NodeId, TransferError> {
        let mut metrics = self.raft.metrics();
        loop {
            metrics.borrow_and_update();
            let recent = self.last_index().saturating_sub(LAG_MAX);
            let view = self.membership_view(recent).ok_or(TransferError::NotLeader)?;
            let linked =
                membership::View { voters: &view.voters & &self.links.survey().linked(), ..view.clone() };
            let among = |view: &membership::View| membership::successor(&self.state.load().state, view);
            if let Some(successor) = among(&linked).or_else(|| among(&view)) {
                return Ok(successor);
            }
            if view.voters.len() == 1 {
                return Err(TransferError::NoSuccessor);
            }
            metrics.changed().await.map_err(|_closed| TransferError::Stopping)?;
        }
    }

    /// Waits until this node has applied its whole log and the successor has it, too. Returns the term.
    async fn wait_until_caught_up(&self, successor: NodeId) -> Result<u64, TransferError> {
        let mut metrics = self.raft.metrics();
        loop {
            {
                let now = metrics.borrow_and_update();
                if now.current_leader != Some(self.node()) {
                    return Err(TransferError::NotLeader);
                }
                let matched = now.replication.as_ref().and_then(|r| r.get(&successor).copied().flatten());
                let last = now.last_log_index;
                if last.is_some()
                    && now.last_applied.map(|id| id.index) == last
                    && matched.map(|id| id.index) == last
                {
                    return Ok(now.current_term);
                }
            }
            metrics.changed().await.map_err(|_closed| TransferError::Stopping)?;
        }
    }

    /// Returns when a member does not answer any more.
    async fn wait_until_silent(&self, node: NodeId) {
        loop {
            sleep(PING_EVERY).await;
            let Some(member) = self.members().remove(&node) else { return };
            if self.peers.ping(node, &member.peer, REQUEST_LIMIT).await.is_err() {
                return;
            }
        }
    }

    /// Prepares the voters and makes the successor start an election. Returns whether it did.
    async fn request_election(&self, request: TransferRequest) -> bool {
        let (others, successor) = self.with_metrics(|metrics| {
            let membership = metrics.membership_config.membership();
            let address = |id: NodeId| membership.get_node(&id).map(|member| (id, member.peer.clone()));
            let voters = membership.voter_ids().filter(|id| *id != self.node()).filter_map(address);
            voters.partition::<Vec<_>, _>(|(id, _)| *id != request.successor)
        });
        // At the same time and in a separate task, so that slow disks sync the votes while the successor syncs its own.
        let replica = self.clone();
        let standing_aside = tokio::spawn(async move {
            let asked = others
                .iter()
                .map(|(id, address)| replica.peers.call(*id, address, &STAND_ASIDE, request, ELECTION_LIMIT));
            let _responses = tokio::join!(replica.adopt_next_vote(request), join_all(asked));
        });
        let _continues_if_late = timeout(STAND_ASIDE_WAIT, standing_aside).await;
        let Some((id, address)) = successor.first() else { return false };
        self.peers.call(*id, address, &CAMPAIGN, request, REQUEST_LIMIT).await.unwrap_or_else(|error| {
            tracing::warn!(%error, successor = %id, "cannot ask the successor to start an election");
            false
        })
    }

    async fn wait_for_new_leader(&self) -> Result<NodeId, TransferError> {
        let own = self.node();
        let mut metrics = self.raft.metrics();
        let other_leader = |leader: Option<NodeId>| leader.filter(|leader| *leader != own);
        let now = metrics.wait_for(|metrics| other_leader(metrics.current_leader).is_some()).await;
        let now = now.map_err(|_closed| TransferError::Stopping)?;
        Ok(other_leader(now.current_leader).expect("the condition was met"))
    }

    /// Handles a request of the leader to vote in the next term without waiting for the election timeout.
    pub(crate) async fn release_vote(&self, sender: NodeId, request: TransferRequest) -> bool {
        self.follows(sender, request.term) && self.adopt_next_vote(request).await
    }

    /// Handles a request of the leader to start an election.
    pub(crate) async fn start_election(&self, sender: NodeId, request: TransferRequest) -> bool {
        // A node that is about to stop would have to transfer the leadership again.
        self.follows(sender, request.term)
            && !self.transfer.is_stopping()
            && self.raft.trigger().elect().await.is_ok()
    }

    fn follows(&self, leader: NodeId, term: u64) -> bool {
        self.with_metrics(|metrics| metrics.current_leader == Some(leader) && metrics.current_term == term)
    }

    /// Adopts the successor's vote by installing an empty snapshot. openraft ignores its content, because this node has
    /// committed more than that.
    async fn adopt_next_vote(&self, request: TransferRequest) -> bool {
        let Ok(snapshot) = self.raft.begin_receiving_snapshot().await else { return false };
        let empty = Snapshot { meta: SnapshotMeta::default(), snapshot };
        let vote = request.next_vote();
        self.raft.install_full_snapshot(vote, empty).await.is_ok_and(|response| response.vote == vote)
    }
}
