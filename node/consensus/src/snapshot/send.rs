//! Sends a snapshot to a follower in parts, and resumes after an interruption where the follower's copy ends.

use std::sync::Arc;
use std::time::Duration;

use muster_core::ids::NodeId;
use muster_storage::SnapshotReader;
use openraft::error::{
    Fatal, InstallSnapshotError, NetworkError, RPCError, RaftError, RemoteError, StreamingError,
};
use openraft::network::RPCOption;
use openraft::raft::{InstallSnapshotResponse, SnapshotResponse};

use crate::endpoints::{OFFER_SNAPSHOT, SNAPSHOT};
use crate::messages::{SnapshotOffer, SnapshotPart};
use crate::peers::{Peer, RaftRpcError, to_raft_error};
use crate::transport::CallError;
use crate::types::{SnapshotMeta, StorageError, TypeConfig, Vote, snapshot_read_error};

/// The size of one part. The sender has at most two parts in memory: the one that it sends, and the next.
const PART_BYTES: usize = if cfg!(test) { 256 * 1024 } else { 1024 * 1024 };
/// After this many failures in a row the transfer ends. openraft then starts it again.
const ATTEMPTS_MAX: u32 = 5;
/// The initial time limit for a response. Short, because after a lost response the follower waits this long for the next
/// part.
const ANSWER_LIMIT: Duration = Duration::from_secs(5);
/// Additional time for the last part, per part of the snapshot: the follower then checks, decodes and installs all of it.
const INSTALL_LIMIT_PER_PART: Duration = Duration::from_millis(250);
/// The follower may be slow, so the limits double after each call that it did not answer, up to this factor: 80 s for a part
/// of 1 MiB. They do not double if it could not be reached, which says nothing about its speed.
const LIMIT_FACTOR_MAX: u32 = 1 << (ATTEMPTS_MAX - 1);
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(200);

type SendResult = Result<SnapshotResponse<NodeId>, StreamingError<TypeConfig, Fatal<NodeId>>>;
type PartError = RaftRpcError<InstallSnapshotError>;

/// One transfer to one follower.
struct Sender<'a> {
    peer: &'a Peer,
    vote: Vote,
    meta: SnapshotMeta,
    reader: Arc<SnapshotReader>,
    limit_factor: u32,
}

enum Progress {
    /// The follower has this many bytes.
    Received(u64),
    /// The follower has installed the snapshot, or refused it because of a higher vote. Carries its vote.
    Finished(Vote),
}

/// Sends a snapshot. Returns when the follower has installed it or knows a higher vote.
pub(crate) async fn send(peer: &Peer, vote: Vote, meta: SnapshotMeta, reader: SnapshotReader) -> SendResult {
    Sender { peer, vote, meta, reader: Arc::new(reader), limit_factor: 1 }.run().await
}

impl Sender<'_> {
    async fn run(mut self) -> SendResult {
        // `None` until the follower has answered how much it has.
        let mut next_offset = None;
        let mut prefetched = None;
        // Failures in a row, and errors that the follower returned in total.
        let mut failures = 0;
        let mut refusals = 0;
        loop {
            let progress = match next_offset {
                Some(offset) => self.send_part(offset, &mut prefetched).await?,
                None => self.received_bytes().await.map(Progress::Received),
            };
            match progress {
                Ok(Progress::Finished(vote)) => return Ok(SnapshotResponse::new(vote)),
                Ok(Progress::Received(bytes)) => {
                    if next_offset.is_some() {
                        failures = 0;
                    }
                    next_offset = Some(bytes);
                }
                Err(error) => {
                    failures += 1;
                    refusals += u32::from(matches!(error, RPCError::RemoteError(_)));
                    if failures.max(refusals) >= ATTEMPTS_MAX {
                        return Err(to_streaming_error(error));
                    }
                    tracing::warn!(%error, to = %self.peer.node(), "sending a part of a snapshot failed");
                    // The part may have arrived although the call failed, so ask again how much the follower has.
                    next_offset = None;
                    if !matches!(error, RPCError::Unreachable(_)) {
                        self.limit_factor = (self.limit_factor * 2).min(LIMIT_FACTOR_MAX);
                    }
                    let pause = PAUSE_MIN.saturating_mul(1 << failures.min(8)).min(PAUSE_MAX);
                    tokio::time::sleep(pause).await;
                }
            }
        }
    }

    /// Asks how many bytes of this snapshot the follower has.
    async fn received_bytes(&self) -> Result<u64, PartError> {
        let transfer = self.reader.transfer(&self.meta.snapshot_id);
        let offer = SnapshotOffer { vote: self.vote, transfer };
        let option = self.within(ANSWER_LIMIT);
        match self.peer.call(&OFFER_SNAPSHOT, offer, &option).await {
            Ok(Ok(held)) => Ok(held.min(self.reader.bytes())),
            Ok(Err(error)) => {
                let error =
                    error.into_fatal().map_or_else(|| RaftError::Fatal(Fatal::Stopped), RaftError::Fatal);
                Err(RPCError::RemoteError(RemoteError::new(self.peer.node(), error)))
            }
            // The follower's release does not support offers. Start with the first part.
            Err(CallError::Refused(_)) => Ok(0),
            Err(error) => Err(to_raft_error(error)),
        }
    }

    fn within(&self, limit: Duration) -> RPCOption {
        RPCOption::new(limit.saturating_mul(self.limit_factor))
    }

    async fn read(&self, offset: u64) -> Result<Vec<u8>, StorageError> {
        let read = self.reader.read(offset, PART_BYTES).await;
        read.map_err(|error| snapshot_read_error(Some(&self.meta), &error))
    }

    /// Sends the part at `offset`, and reads the next one from the store in the meantime.
    async fn send_part(
        &self,
        offset: u64,
        prefetched: &mut Option<(u64, Vec<u8>)>,
    ) -> Result<Result<Progress, PartError>, StreamingError<TypeConfig, Fatal<NodeId>>> {
        let data = match prefetched.take() {
            Some((at, data)) if at == offset => data,
            _ => self.read(offset).await?,
        };
        let end = offset + data.len() as u64;
        let done = end == self.reader.bytes();
        let request = SnapshotPart { vote: self.vote, meta: self.meta.clone(), offset, data, done };
        let parts = u32::try_from(self.reader.bytes() / PART_BYTES as u64).unwrap_or(u32::MAX);
        let install = if done { INSTALL_LIMIT_PER_PART.saturating_mul(parts) } else { Duration::ZERO };
        let option = self.within(ANSWER_LIMIT + install);
        let call = self.peer.raft_call(&SNAPSHOT, request, &option);
        let (response, next): (Result<InstallSnapshotResponse<NodeId>, PartError>, _) =
            tokio::join!(call, async { if done { Ok(Vec::new()) } else { self.read(end).await } });
        *prefetched = Some((end, next?));
        Ok(response.map(|InstallSnapshotResponse { vote }| {
            if done || vote > self.vote { Progress::Finished(vote) } else { Progress::Received(end) }
        }))
    }
}

fn to_streaming_error(error: PartError) -> StreamingError<TypeConfig, Fatal<NodeId>> {
    match error {
        RPCError::Timeout(error) => error.into(),
        RPCError::Unreachable(error) => error.into(),
        RPCError::Network(error) => error.into(),
        RPCError::RemoteError(RemoteError { target, target_node, source: RaftError::Fatal(source) }) => {
            RemoteError { target, target_node, source }.into()
        }
        error => NetworkError::new(&error).into(),
    }
}

#[cfg(test)]
mod tests;
