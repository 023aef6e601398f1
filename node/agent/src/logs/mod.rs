//! Reads the output of a function's instances from all hosts.
//!
//! Each host reads the output of its own instances ([`host`]) and sends it as [`record`]s. The node that received the
//! request asks all hosts ([`cluster`]) and merges their records by time ([`merge`]). It
//! gives each line an id ([`place`]) and applies the filters ([`selection`], [`invocation`]). It also reads
//! the [`copies`] that each host is [`sending`] to another.

mod cluster;
mod copies;
mod dead_letters;
mod gaps;
mod host;
mod invocation;
mod merge;
mod place;
mod record;
mod selection;
mod sending;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{BoxStream, StreamExt};
use http::StatusCode;
use muster_consensus::Consensus;
use muster_core::ClusterState;
use muster_core::ids::{FunctionName, NodeId};
use muster_gateway::Runs;
use muster_net::peers::Peer;
use muster_net::rpc::{Codec, Endpoint, Refusal, Router, Streamed};
use muster_net::tasks::{Tasks, every};
use muster_net::{Body, PeerClient};
use muster_util::shares::Shares;
use tokio::sync::{Mutex, Semaphore};
use tokio_util::sync::CancellationToken;

use crate::engines::Engines;
pub use cluster::Query;
pub use copies::Copies;
pub(crate) use host::is_of_deleted_tenant;
pub use place::Place;
use record::Request;
pub use record::{Record, Source, line_of};
pub use selection::Filter;

/// Reads the output of another host, as one [`Record`] per line.
const READ: Endpoint<Request, Streamed> = Endpoint::streaming(
    "/peer/logs/1",
    REQUEST_MAX,
    Codec { encode: |request| Ok(line_of(request)), ..Codec::json() },
)
.refusing_malformed_with(StatusCode::SERVICE_UNAVAILABLE);
/// The largest request between nodes. It lists the instances whose output was read already.
const REQUEST_MAX: usize = 1024 * 1024;
/// The most clients that can read logs from this node at the same time. Each may need a file or a connection to the
/// engine for each instance.
const READERS_MAX: usize = 64;
/// The same for one account.
const READERS_PER_ACCOUNT_MAX: usize = 16;
/// The same for requests from other nodes.
const PEER_READERS_MAX: usize = 4 * READERS_MAX;
/// How long a host may take to begin its answer.
const OPEN_LIMIT: Duration = Duration::from_secs(5);
/// The most records that are sent in one chunk.
const CHUNK_RECORDS: usize = 64;
/// How far the clock of a host may be from that of the cluster.
const CLOCKS_APART_MS: u64 = 60_000;
const COLLECT_EVERY: Duration = Duration::from_secs(60);

/// Clones share the same state.
#[derive(Clone, Debug)]
pub struct Logs {
    node: NodeId,
    consensus: Consensus,
    peers: PeerClient,
    runs: Runs,
    /// Set once all engines are connected.
    engines: Arc<OnceLock<Arc<Engines>>>,
    /// Clients that read logs from this node.
    pub readers: Shares,
    peer_readers: Arc<Semaphore>,
    copies: Copies,
    sent: Arc<Mutex<BTreeMap<NodeId, sending::Sent>>>,
}

impl Logs {
    pub fn new(node: NodeId, consensus: Consensus, peers: PeerClient, runs: Runs, copies: Copies) -> Self {
        Logs {
            node,
            consensus,
            peers,
            runs,
            copies,
            sent: Arc::default(),
            engines: Arc::default(),
            readers: Shares::new(READERS_MAX, READERS_PER_ACCOUNT_MAX),
            peer_readers: Arc::new(Semaphore::new(PEER_READERS_MAX)),
        }
    }

    /// Sets the engines. Called once.
    pub fn serve(&self, engines: Engines) {
        let _set_once = self.engines.set(Arc::new(engines));
    }

    pub fn spawn(&self, tasks: &Tasks) {
        tasks.spawn("copies of output", self.clone().send_copies());
        let logs = self.clone();
        let collect = async move || {
            // A replica that has not caught up lacks new functions, whose output must stay.
            if logs.consensus.linearize().await.is_ok() {
                logs.copies.collect(&logs.consensus).await;
                logs.sweep_last_lines().await;
            }
        };
        tasks.spawn("old copies of output", every(COLLECT_EVERY, collect));
    }

    fn peer(&self, node: NodeId) -> Option<Peer> {
        self.consensus.with_state(|state| Some(self.peers.peer(node, &state.nodes.get(node)?.profile.peer)))
    }

    /// Adds the endpoints at which other nodes read the output of this host's instances. `stop` ends their responses.
    pub fn register(&self, router: &mut Router, stop: CancellationToken) {
        let context = (self.clone(), stop);
        router.add_stream(&READ, &context, async |(logs, stop), _, request| {
            logs.answer_peer(logs.read_host(request), stop).await.map_err(Refusal::unavailable)
        });
        router.add_stream(&copies::READ, &context, async |(logs, stop), _, (request, answering)| {
            let records = async { Ok(logs.copies.read(&logs.consensus, &request, &answering).await) };
            logs.answer_peer(records, stop).await.map_err(Refusal::unavailable)
        });
        router.add(&copies::APPEND, self, async |logs, _, batch| {
            logs.copies.append(batch).await.map_err(Refusal::unavailable)
        });
        router.add(&copies::COMPLETE, self, async |logs, _, (host, until_ns)| {
            logs.copies.complete(host, until_ns).await.map_err(Refusal::unavailable)
        });
        router.add(&invocation::PERIODS, self, async |logs, _, request| Ok(logs.periods(&request)));
    }

    async fn answer_peer(
        &self,
        records: impl Future<Output = Result<BoxStream<'static, Record>, String>>,
        stop: CancellationToken,
    ) -> Result<Body, String> {
        let permit = Arc::clone(&self.peer_readers).try_acquire_owned();
        let permit = permit.map_err(|_| "too many nodes are reading logs from this node".to_owned())?;
        let lines = records.await?.take_until(stop.cancelled_owned()).map(move |record| {
            let _held_until_the_end = &permit;
            record.encode()
        });
        Ok(body_of(lines.boxed()))
    }

    /// The output of this host's instances: what exists now, or with `follow` also new output.
    async fn read_host(&self, request: Request) -> Result<BoxStream<'static, Record>, String> {
        let engines = self.engines.get().ok_or("its container engine has not responded yet")?;
        Ok(if request.follow {
            host::follow(Arc::clone(engines), self.consensus.clone(), self.node, request)
        } else {
            host::past(engines, &self.consensus, &request).await
        })
    }
}

/// The functions that may have output of tenants.
pub(crate) fn with_tenants(state: &ClusterState) -> Vec<FunctionName> {
    let found = state
        .functions
        .iter()
        .filter(|(_, function)| function.versions().iter().any(|version| version.spec.app.tenants.is_some()));
    found.map(|(name, _)| name.clone()).collect()
}

/// A body with these lines. Lines that are available at the same time are sent in one chunk.
pub fn body_of(lines: BoxStream<'static, Bytes>) -> Body {
    Body::from_chunks(
        lines.ready_chunks(CHUNK_RECORDS).map(|lines| Ok::<_, Infallible>(Bytes::from(lines.concat()))),
    )
}
