//! Handles requests of other nodes. The listener has authenticated the caller; this module checks that the request names
//! the same node, then dispatches it by its method.

use std::cmp::Ordering;

use muster_core::ids::NodeId;
use muster_core::mutant;
use openraft::Snapshot;
use openraft::error::{Fatal, RaftError};
use openraft::raft::{AppendEntriesRequest, InstallSnapshotResponse, VoteRequest};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::RpcError;
use crate::identities::{Header, Identities};
use crate::membership::leadership_transfer::TransferRequest;

use crate::messages::{self, Proposal, SnapshotOffer, SnapshotPart};
use crate::replica::Replica;
use crate::snapshot::data::SnapshotData;
use crate::snapshot::receive::Refusal;
use crate::types::{Member, TypeConfig, Vote};
use crate::versions::VersionPoll;

/// Handles one request of the node `caller`. `method` is the last segment of its path. Returns the body of the response.
pub(crate) async fn handle(
    replica: &Replica,
    caller: NodeId,
    method: &str,
    body: &[u8],
) -> Result<Vec<u8>, RpcError> {
    let Replica { raft, identities, .. } = replica;
    match method {
        "append" => {
            let request: AppendEntriesRequest<TypeConfig> = decode(identities, caller, body)?;
            check_caller(caller, request.vote.leader_id.node_id)?;
            let heartbeat_after = request.entries.is_empty().then_some(request.prev_log_id);
            let appended = raft.append_entries(request).await;
            // openraft returns before the entries are durable, but the leader counts this response towards the quorum.
            if !mutant!("appends-answered-before-sync") {
                let durable = &replica.durable;
                match heartbeat_after {
                    None => durable.all().await,
                    // A response to a heartbeat confirms only the previous entry, so it need not wait for later ones.
                    Some(Some(previous)) => durable.up_to(previous.index).await,
                    Some(None) => Ok(()),
                }
                .map_err(RpcError::Log)?;
            }
            encode(&appended)
        }
        "vote" => {
            let request: VoteRequest<NodeId> = decode(identities, caller, body)?;
            check_caller(caller, request.vote.leader_id.node_id)?;
            replica.election.note_election();
            encode(&raft.vote(request).await)
        }
        "pre-vote" => encode(&replica.answer_pre_vote(decode(identities, caller, body)?).await),
        "snapshot-held" => {
            let offer: SnapshotOffer = decode(identities, caller, body)?;
            check_caller(caller, offer.vote.leader_id.node_id)?;
            encode(&prepare_snapshot(replica, offer).await)
        }
        "snapshot" => {
            let part: SnapshotPart = decode(identities, caller, body)?;
            check_caller(caller, part.vote.leader_id.node_id)?;
            // In a separate task, because it must finish also if the caller closes the connection.
            let replica = replica.clone();
            let receiving = tokio::spawn(async move { receive_snapshot(&replica, part).await });
            encode(&receiving.await.expect("receiving a snapshot does not panic"))
        }
        "propose" => {
            let proposal: Proposal = decode(identities, caller, body)?;
            check_caller(caller, proposal.id.node)?;
            encode(&replica.propose(proposal).await)
        }
        "read-index" => {
            let () = decode(identities, caller, body)?;
            encode(&replica.read_index(caller).await)
        }
        "leases" => {
            let () = decode(identities, caller, body)?;
            encode(&replica.lease_holders().await)
        }
        "applied" => encode(&replica.has_applied(decode(identities, caller, body)?).await),
        "moved" => {
            let member: Member = decode(identities, caller, body)?;
            encode(&replica.commit_address(caller, member).await)
        }
        "search" => {
            let address: String = decode(identities, caller, body)?;
            encode(&replica.peers.addresses.answer(caller, address))
        }
        "hand-over" => encode(&replica.transfer_leadership(decode(identities, caller, body)?).await),
        "stand-aside" => {
            let request: TransferRequest = decode(identities, caller, body)?;
            encode(&replica.release_vote(caller, request).await)
        }
        "campaign" => {
            let request: TransferRequest = decode(identities, caller, body)?;
            encode(&replica.start_election(caller, request).await)
        }
        "support" => {
            let notice: VersionPoll = decode(identities, caller, body)?;
            encode(&replica.versions.answer(notice))
        }
        "standing" => {
            // Without the check of the header, which refuses removed nodes.
            let (_, ()): (Header, ()) = messages::decode(body).map_err(RpcError::Decode)?;
            encode(&replica.state.load().state.members.is_removed(caller))
        }
        unknown => Err(RpcError::UnknownPath(unknown.to_owned())),
    }
}

/// Returns how many bytes of an offered snapshot this node has.
async fn prepare_snapshot(replica: &Replica, offer: SnapshotOffer) -> Result<u64, RaftError<NodeId>> {
    let SnapshotOffer { vote, transfer } = offer;
    let own_vote = own_vote(replica).await.map_err(RaftError::Fatal)?;
    if is_outdated(vote, own_vote) {
        // The sender learns of the higher vote from the response to the first part.
        return Ok(0);
    }
    replica.snapshot_receiver.prepare(transfer).await.map_err(RaftError::Fatal)
}

/// Stores a part of a snapshot, and installs the snapshot after its last part.
async fn receive_snapshot(
    replica: &Replica,
    part: SnapshotPart,
) -> Result<InstallSnapshotResponse<NodeId>, Refusal> {
    let SnapshotPart { vote, meta, offset, data, done } = part;
    let own_vote = own_vote(replica).await.map_err(RaftError::Fatal)?;
    if is_outdated(vote, own_vote) {
        return Ok(InstallSnapshotResponse { vote: own_vote });
    }
    let received = replica.snapshot_receiver.receive(&meta, offset, &data, done).await?;
    let Some((draft, decoder)) = received else {
        return Ok(InstallSnapshotResponse { vote: own_vote });
    };
    // openraft purges the log when it passes the snapshot on. `arrivals` delays that until the snapshot is durable.
    let index = meta.last_log_id.map(|last| last.index);
    index.inspect(|index| replica.arrivals.arrived(*index));
    let received = SnapshotData::Received(Box::new(draft), decoder);
    let snapshot = Snapshot { meta, snapshot: Box::new(received) };
    let installed = replica.raft.install_full_snapshot(vote, snapshot).await;
    index.inspect(|index| replica.arrivals.declined(*index));
    Ok(InstallSnapshotResponse { vote: installed.map_err(RaftError::Fatal)?.vote })
}

async fn own_vote(replica: &Replica) -> Result<Vote, Fatal<NodeId>> {
    replica.raft.with_raft_state(|state| *state.vote_ref()).await
}

/// Whether the sender of `vote` no longer leads.
fn is_outdated(vote: Vote, own_vote: Vote) -> bool {
    vote.partial_cmp(&own_vote).is_none_or(Ordering::is_lt)
}

/// Decodes a request after checking that `caller` sent it under its own name and to this node.
fn decode<T: DeserializeOwned>(identities: &Identities, caller: NodeId, body: &[u8]) -> Result<T, RpcError> {
    let (header, message): (Header, T) = messages::decode(body).map_err(RpcError::Decode)?;
    check_caller(caller, header.sender.node)?;
    identities.check(&header)?;
    Ok(message)
}

/// Refuses a request that names another node than its caller as the sender, leader or proposer.
fn check_caller(caller: NodeId, claimed: NodeId) -> Result<(), RpcError> {
    if caller == claimed { Ok(()) } else { Err(RpcError::Mismatch { caller, claimed }) }
}

fn encode<T: Serialize>(response: &T) -> Result<Vec<u8>, RpcError> {
    messages::encode(response).map_err(RpcError::Encode)
}
