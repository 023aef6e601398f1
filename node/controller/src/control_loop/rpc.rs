//! Messages between nodes and the leader's controller: reports, and requests for what the leader knows.

use std::sync::Arc;
use std::time::Duration;

use muster_consensus::{CallError, Consensus, Transport};
use muster_core::ids::NodeId;
use muster_core::observation::NodeReport;
use muster_core::quota::{Grant, Request};
use muster_storage::codec::{self, CodecError};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Controller, LeaderView};

pub const REPORT_PREFIX: &str = "/peer/controller/";
/// Each call may take this long, enough for a new connection over a slow link. After that the next report replaces a lost
/// one. A call also ends when the leader changes.
const LIMIT: Duration = Duration::from_secs(1);
/// The largest message: a report with tens of thousands of instances.
const MESSAGE_MAX: usize = 8 * 1024 * 1024;
const FORMAT: u8 = 1;

#[derive(Debug, thiserror::Error)]
pub enum ReportError {
    #[error("there is no leader")]
    NoLeader,
    #[error("unknown request `{0}`")]
    UnknownPath(String),
    #[error("node {caller} reported for node {claimed}")]
    Mismatch { caller: NodeId, claimed: NodeId },
    #[error("cannot encode or decode the message")]
    Codec(#[source] CodecError),
    #[error("the leader did not answer")]
    Call(#[source] CallError),
}

impl Controller {
    /// Answers a message under [`REPORT_PREFIX`] from another node. `caller` is authenticated.
    pub fn handle_rpc(&self, caller: NodeId, method: &str, body: &[u8]) -> Result<Vec<u8>, ReportError> {
        match method {
            "report" => {
                let report: NodeReport = decode(body)?;
                if report.node != caller {
                    return Err(ReportError::Mismatch { caller, claimed: report.node });
                }
                self.take(report);
                encode(&())
            }
            "calls" => {
                let requests: Vec<Request> = decode(body)?;
                let leader = self.0.consensus.leader().map(|(leader, _)| leader);
                if leader != Some(self.0.consensus.node()) {
                    return Err(ReportError::NoLeader);
                }
                encode(&self.grant_calls(caller, &requests)?)
            }
            "view" => {
                let () = decode(body)?;
                encode(&self.own_view())
            }
            unknown => Err(ReportError::UnknownPath(unknown.to_owned())),
        }
    }
}

/// Calls the leader.
#[derive(Debug)]
pub(super) struct LeaderClient {
    transport: Arc<dyn Transport>,
    consensus: Consensus,
}

impl LeaderClient {
    pub(super) fn new(transport: Arc<dyn Transport>, consensus: Consensus) -> Self {
        LeaderClient { transport, consensus }
    }

    pub(super) async fn submit(
        &self,
        leader: NodeId,
        peer: &str,
        report: &NodeReport,
    ) -> Result<(), ReportError> {
        self.call(leader, peer, "report", report).await
    }

    pub(super) async fn request_calls(
        &self,
        leader: NodeId,
        peer: &str,
        requests: &Vec<Request>,
    ) -> Result<Vec<Grant>, ReportError> {
        self.call(leader, peer, "calls", requests).await
    }

    pub(super) async fn view(&self, leader: NodeId, peer: &str) -> Result<LeaderView, ReportError> {
        self.call(leader, peer, "view", &()).await
    }

    async fn call<Q: Serialize, A: DeserializeOwned>(
        &self,
        leader: NodeId,
        peer: &str,
        method: &str,
        request: &Q,
    ) -> Result<A, ReportError> {
        let path = format!("{REPORT_PREFIX}{method}");
        let body = encode(request)?;
        let call = self.transport.call(leader, peer, &path, body, LIMIT);
        let answer = self.consensus.while_leader(leader, call).await.ok_or(ReportError::NoLeader)?;
        decode(&answer.map_err(ReportError::Call)?)
    }
}

fn encode<T: Serialize>(message: &T) -> Result<Vec<u8>, ReportError> {
    codec::encode(FORMAT, message).map_err(ReportError::Codec)
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ReportError> {
    codec::decode(&[FORMAT], MESSAGE_MAX, bytes).map_err(ReportError::Codec)
}
