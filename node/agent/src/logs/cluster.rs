//! Reads the output of a function from all hosts: first the existing output, ordered by time, then new output as it
//! arrives. If a host does not answer, a message says so.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future;
use futures_util::stream::{self, BoxStream, StreamExt};
use muster_core::ids::{FunctionName, InstanceId, NodeId};
use muster_core::units::Timestamp;
use muster_core::with_causes;
use muster_net::tasks::Retry;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{interval, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::merge::merged;
use super::record::{Record, Request, decode};
use super::{Logs, OPEN_LIMIT, READ};

/// Reading the existing output of a host ends if it sends nothing for this long.
const STALL: Duration = Duration::from_secs(15);
/// The pause before a host that did not answer is asked again.
const RETRY: Retry = Retry::every(Duration::from_secs(1));
/// How often the reader's permission and the list of hosts are checked.
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// How many records are buffered for the reader.
const BUFFERED_RECORDS: usize = 64;

/// Which output a client reads.
#[derive(Clone, Debug)]
pub struct Query {
    pub function: FunctionName,
    pub created_at: Timestamp,
    pub instance: Option<InstanceId>,
    /// Only lines later than this.
    pub after_ns: u64,
    pub follow: bool,
}

/// A record and its host.
pub(crate) type NodeRecord = (NodeId, Record);

impl Logs {
    /// Reads output from all hosts. With `follow` the stream continues until `may_read` returns false or `stop` is
    /// cancelled.
    pub fn read(
        &self,
        query: Query,
        may_read: impl Fn() -> bool + Send + 'static,
        stop: CancellationToken,
    ) -> BoxStream<'static, NodeRecord> {
        let (to, mut from) = mpsc::channel(BUFFERED_RECORDS);
        let logs = self.clone();
        tokio::spawn(async move {
            let reading = async {
                let seen = logs.send_existing(&query, &to).await;
                if query.follow {
                    logs.send_new(&query, seen, &to, may_read).await;
                }
            };
            tokio::select! {
                () = to.closed() => {}
                () = stop.cancelled() => {}
                () = reading => {}
            }
        });
        stream::poll_fn(move |cx| from.poll_recv(cx)).boxed()
    }

    /// Sends the existing output. Returns for each host the times of the last lines, or `None` if the host did not
    /// answer.
    async fn send_existing(
        &self,
        query: &Query,
        to: &mpsc::Sender<NodeRecord>,
    ) -> BTreeMap<NodeId, Option<LastLineTimes>> {
        let opened = self
            .hosts()
            .into_iter()
            .map(|node| async move { (node, self.open(node, query.request(BTreeMap::new(), false)).await) });
        let mut seen = BTreeMap::new();
        let mut sources = Vec::new();
        for (node, opened) in future::join_all(opened).await {
            let (records, known) = match opened {
                Ok(records) => (complete(node, records), Some(LastLineTimes::new())),
                Err(why) => (stream::once(future::ready(missing(&why))).boxed(), None),
            };
            seen.insert(node, known);
            sources.push(records.map(move |record| (node, record)).boxed());
        }
        let mut all = merged(sources, |(_, record)| record);
        while let Some((node, record)) = all.next().await {
            if let (Some(Some(seen)), Some(instance)) = (seen.get_mut(&node), record.instance) {
                seen.insert(instance, record.at_ns);
            }
            if to.send((node, record)).await.is_err() {
                break;
            }
        }
        seen
    }

    /// Sends the new output of all hosts, including those that join later.
    async fn send_new(
        &self,
        query: &Query,
        mut seen: BTreeMap<NodeId, Option<LastLineTimes>>,
        to: &mpsc::Sender<NodeRecord>,
        may_read: impl Fn() -> bool,
    ) {
        let mut hosts = JoinSet::new();
        let mut followed = BTreeSet::new();
        let mut checks = interval(CHECK_EVERY);
        loop {
            checks.tick().await;
            if !may_read() {
                return;
            }
            for node in self.hosts() {
                if followed.insert(node) {
                    let known = seen.remove(&node);
                    let missed = matches!(known, Some(None));
                    let request = query.request(known.flatten().unwrap_or_default(), true);
                    hosts.spawn(self.clone().follow_host(node, request, missed, to.clone()));
                }
            }
        }
    }

    /// Sends the new output of one host while it belongs to the cluster. `missed`: a message already says that it does
    /// not answer.
    async fn follow_host(
        self,
        node: NodeId,
        mut request: Request,
        mut missed: bool,
        to: mpsc::Sender<NodeRecord>,
    ) {
        while self.hosts().contains(&node) {
            let problem = match self.open(node, request.clone()).await {
                Err(why) => missing(&why),
                Ok(mut records) => {
                    missed = false;
                    loop {
                        match records.next().await {
                            Some(Ok(record)) => {
                                if let Some(instance) = record.instance {
                                    request.seen.insert(instance, record.at_ns);
                                }
                                if to.send((node, record)).await.is_err() {
                                    return;
                                }
                            }
                            Some(Err(why)) => break missing(&why),
                            None => break missing("it closed the connection"),
                        }
                    }
                }
            };
            if !std::mem::replace(&mut missed, true) && to.send((node, problem)).await.is_err() {
                return;
            }
            sleep(RETRY.pause()).await;
        }
    }

    /// All registered nodes. Any of them may have output of past instances.
    fn hosts(&self) -> Vec<NodeId> {
        self.consensus.with_state(|state| state.nodes.iter().map(|(id, _)| id).collect())
    }

    async fn open(
        &self,
        node: NodeId,
        request: Request,
    ) -> Result<BoxStream<'static, Result<Record, String>>, String> {
        if node == self.node {
            return Ok(self.read_host(request).await?.map(Ok).boxed());
        }
        let opened = READ.open(&self.peers, node, &request, OPEN_LIMIT).await;
        let opened = opened.map_err(|error| with_causes(&error))?;
        let chunks = stream::try_unfold(opened, |mut opened| async move {
            let chunk: Option<Bytes> = opened.chunk().await.map_err(|error| with_causes(&error))?;
            Ok::<_, String>(chunk.map(|chunk| (chunk, opened)))
        });
        Ok(decode(chunks.boxed()))
    }
}

/// The time of the last line of each instance.
type LastLineTimes = BTreeMap<InstanceId, u64>;

impl Query {
    fn request(&self, seen: LastLineTimes, follow: bool) -> Request {
        Request {
            function: self.function.clone(),
            created_at: self.created_at,
            instance: self.instance,
            after_ns: self.after_ns,
            seen,
            follow,
        }
    }
}

/// The records of a host. If it does not send all of them, the last one is a message with the reason.
fn complete(node: NodeId, records: BoxStream<'static, Result<Record, String>>) -> BoxStream<'static, Record> {
    stream::unfold(Some(records), move |records| async move {
        let mut records = records?;
        match timeout(STALL, records.next()).await {
            Ok(None) => None,
            Ok(Some(Ok(record))) => Some((record, Some(records))),
            Ok(Some(Err(why))) => {
                tracing::debug!(%node, why, "the output of a host is incomplete");
                Some((missing(&why), None))
            }
            Err(_elapsed) => Some((missing("it stopped sending"), None)),
        }
    })
    .boxed()
}

fn missing(why: &str) -> Record {
    Record::message(None, format!("the node does not respond, so its output is missing: {why}"))
}
