//! Gathers the recent requests of a function from the gateways of all nodes.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use muster_api::{MissingNode, RecentRequest, RecentRequests};
use muster_core::ids::NodeId;
use muster_core::units::Timestamp;
use muster_gateway::{CountedFunction, RequestRecord};
use muster_net::rpc::{Codec, Endpoint, Refusal};
use muster_util::time::time;
use serde::{Deserialize, Serialize};

use crate::cluster::{NODE_LIMIT, NODES_AT_ONCE, SILENT, why_missing};
use crate::recorder::Recorder;

const QUERY_MAX_BYTES: usize = 4096;
/// A node of an earlier release returns 404.
pub(crate) const REQUESTS: Endpoint<RequestQuery, Vec<RequestRecord>> =
    Endpoint::new("/peer/requests/1", QUERY_MAX_BYTES, Codec::json(), Codec::json());

/// Which requests a client reads. Without `failed` and `slow`, all pass. With both, either is enough.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RequestQuery {
    pub function: CountedFunction,
    /// Only requests that arrived later.
    pub after: Option<Timestamp>,
    pub failed: bool,
    pub slow: bool,
    pub limit: usize,
}

impl Recorder {
    /// The newest requests of the whole cluster. The nodes in `silent` are not asked.
    pub async fn requests(&self, query: &RequestQuery, silent: &BTreeSet<NodeId>) -> RecentRequests {
        let nodes = self.nodes(&self.consensus.cluster_state());
        let asked: Vec<_> = nodes
            .into_iter()
            .map(|(node, address)| self.requests_at(node, address, query, silent.contains(&node)))
            .collect();
        let mut parts = stream::iter(asked).buffered(NODES_AT_ONCE);
        let mut list = RecentRequests::default();
        let mut newest = Vec::<(u64, RequestRecord)>::new();
        while let Some((NodeId(node), part)) = parts.next().await {
            match part {
                Ok(records) => newest.extend(records.into_iter().map(|record| (node, record))),
                Err(reason) => list.missing_nodes.push(MissingNode { node, reason: reason.to_owned() }),
            }
            newest.sort_by_key(|(_, record)| Reverse(record.arrived));
            newest.truncate(query.limit);
        }
        list.requests = newest.into_iter().map(|(node, record)| view(node, record)).collect();
        list
    }

    async fn requests_at(
        &self,
        node: NodeId,
        address: String,
        query: &RequestQuery,
        is_silent: bool,
    ) -> (NodeId, Result<Vec<RequestRecord>, &'static str>) {
        if node == self.consensus.node() {
            return (node, Ok(self.own_requests(query)));
        }
        if is_silent {
            return (node, Err(SILENT));
        }
        let peer = self.peers.peer(node, &address);
        (node, REQUESTS.call(&peer, query, NODE_LIMIT).await.map_err(why_missing))
    }

    fn own_requests(&self, query: &RequestQuery) -> Vec<RequestRecord> {
        query.select(self.gateway.metrics().requests.of(&query.function))
    }
}

impl RequestQuery {
    fn select(&self, mut records: Vec<RequestRecord>) -> Vec<RequestRecord> {
        records.retain(|record| self.after < Some(record.arrived));
        if self.failed || self.slow {
            records.retain(|record| (self.failed && record.has_failed) || (self.slow && record.is_slow()));
        }
        records.sort_by_key(|record| Reverse(record.arrived));
        records.truncate(self.limit);
        records
    }
}

pub(crate) async fn respond(
    recorder: Arc<Recorder>,
    _: NodeId,
    query: RequestQuery,
) -> Result<Vec<RequestRecord>, Refusal> {
    Ok(recorder.own_requests(&query))
}

fn view(node: u64, record: RequestRecord) -> RecentRequest {
    let ms = |duration: Duration| duration.as_micros() as f64 / 1000.0;
    let kind = match (record.has_failed, record.is_slow()) {
        (true, _) => "failed",
        (false, true) => "slow",
        (false, false) => "sampled",
    };
    RecentRequest {
        time: time(record.arrived),
        kind: kind.to_owned(),
        invocation_id: record.invocation,
        method: record.method,
        path: record.path,
        account: record.account,
        status: record.status,
        error: record.error,
        wait_ms: record.wait.map(ms),
        duration_ms: ms(record.duration),
        cold_start: record.is_cold_start,
        is_async: record.is_async,
        version: record.version,
        instance: record.instance.map(|id| id.to_string()),
        node,
    }
}

#[cfg(test)]
mod tests {
    use muster_core::ids::FunctionName;
    use muster_net::CallError;

    use super::*;

    #[test]
    fn a_query_selects_the_newest_requests_that_pass() {
        let records = [(1, true, 0), (2, false, 1), (3, true, 1), (4, false, 0)];
        let records = records.map(|(at, has_failed, seconds)| RequestRecord {
            arrived: Timestamp(at),
            has_failed,
            duration: Duration::from_secs(seconds),
            ..RequestRecord::default()
        });
        for (after, failed, slow, limit, want) in [
            (None, false, false, 9, vec![4, 3, 2, 1]),
            (None, true, false, 9, vec![3, 1]),
            (None, false, true, 9, vec![3, 2]),
            (None, true, true, 9, vec![3, 2, 1]),
            (None, true, false, 1, vec![3]),
            (Some(Timestamp(2)), false, false, 9, vec![4, 3]),
        ] {
            let function = (FunctionName::new("f").unwrap(), Timestamp(0));
            let query = RequestQuery { function, after, failed, slow, limit };
            let found: Vec<u64> =
                query.select(records.to_vec()).iter().map(|record| record.arrived.0).collect();
            assert_eq!(found, want, "{query:?}");
        }
        assert_eq!(records.map(|record| view(1, record).kind), ["failed", "slow", "failed", "sampled"]);
    }

    #[test]
    fn a_node_without_the_endpoint_runs_an_earlier_release() {
        assert_eq!(why_missing(CallError::Refused(404)), MissingNode::EARLIER_RELEASE);
        assert_eq!(why_missing(CallError::Refused(503)), SILENT);
    }
}
