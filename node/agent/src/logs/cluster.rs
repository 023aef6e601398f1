//! Reads the output of a function from all hosts: first the existing output, ordered by time, then new output as it
//! arrives. The copies have what a host has lost. If it is gone, a message says which lines are missing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future;
use futures_util::stream::{self, BoxStream, StreamExt};
use muster_api::LogLine;
use muster_core::ids::{FunctionName, InstanceId, NodeId, TenantId};
use muster_core::units::Timestamp;
use muster_core::with_causes;
use muster_net::peers::PeerStream;
use muster_net::tasks::Retry;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{interval, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::gaps::{Gaps, missing};
use super::invocation::Invocation;
use super::merge::merged;
use super::place::Place;
use super::record::{Record, Request, decode};
use super::selection::{Entry, Filter, Selection};
use super::{Logs, OPEN_LIMIT, READ, copies, dead_letters};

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
    /// `None`: the output of all tenants, and of the function's own instances.
    pub tenant: Option<TenantId>,
    /// Only lines later than this.
    pub after_ns: u64,
    pub follow: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Found {
    OnHost,
    InCopy(NodeId),
    WithDeadLetter,
}

/// A host whose output is being read.
#[derive(Default)]
struct Host {
    place: Place,
    /// Whether a message already says that it does not answer.
    is_missed: bool,
}

impl Host {
    /// `None` if the record was read before.
    fn admit(&mut self, node: NodeId, record: Record) -> Option<Entry> {
        let id = match record.instance {
            Some(instance) => Some(self.place.admit(instance, &record)?),
            None => None,
        };
        Some(Entry { node, record, id })
    }
}

impl Logs {
    /// Reads output from all hosts. With `follow` the stream continues until `may_read` returns false or `stop` is
    /// cancelled.
    pub fn read(
        &self,
        query: Query,
        filter: Filter,
        may_read: impl Fn() -> bool + Send + 'static,
        stop: CancellationToken,
    ) -> BoxStream<'static, LogLine> {
        let (to, mut from) = mpsc::channel(BUFFERED_RECORDS);
        let logs = self.clone();
        let invocation =
            filter.invocation.map(|id| Invocation::new(logs.clone(), query.function.clone(), id));
        let mut selection = Selection::new(filter, invocation);
        tokio::spawn(async move {
            let reading = async {
                let hosts = logs.send_existing(&query, &mut selection, &to).await?;
                if query.follow {
                    let (found, mut new) = mpsc::channel(BUFFERED_RECORDS);
                    let sending = async {
                        while let Some(entry) = new.recv().await {
                            if let Some(line) = selection.take(entry).await {
                                to.send(line).await.ok()?;
                            }
                        }
                        Some(())
                    };
                    tokio::select! {
                        () = logs.follow_all(&query, hosts, &found, may_read) => {}
                        _gone = sending => {}
                    }
                }
                Some(())
            };
            tokio::select! {
                () = to.closed() => {}
                () = stop.cancelled() => {}
                _complete_or_gone = reading => {}
            }
        });
        stream::poll_fn(move |cx| from.poll_recv(cx)).boxed()
    }

    /// Sends the existing output. Returns how far that of each host was read, or `None` if the reader is gone.
    async fn send_existing(
        &self,
        query: &Query,
        selection: &mut Selection,
        to: &mpsc::Sender<LogLine>,
    ) -> Option<BTreeMap<NodeId, Host>> {
        let request = &query.request(selection.resume_times(), false);
        let opened = self
            .hosts()
            .into_iter()
            .map(|node| async move { (node, self.open(node, request.clone()).await) });
        let mut hosts = BTreeMap::<NodeId, Host>::new();
        let mut gaps = Gaps::default();
        let mut answering = BTreeSet::new();
        let mut sources = Vec::new();
        for (node, opened) in future::join_all(opened).await {
            hosts.entry(node).or_default().is_missed = opened.is_err();
            match opened {
                Ok(records) => {
                    answering.insert(node);
                    sources.push(
                        complete(node, records).map(move |record| (Found::OnHost, node, record)).boxed(),
                    );
                }
                Err(why) => gaps.note_silent(node, why),
            }
        }
        let answering = &answering;
        let copies = answering
            .iter()
            .map(|node| async move { (*node, self.open_copies(*node, request, answering).await) });
        for (node, opened) in future::join_all(copies).await {
            let copied = move |record| (Found::InCopy(node), node, record);
            sources.extend(opened.map(|records| complete(node, records).map(copied).boxed()));
        }
        let kept = dead_letters::records(&self.consensus.cluster_state(), request);
        sources.push(stream::iter(kept).map(|(node, record)| (Found::WithDeadLetter, node, record)).boxed());
        // Each source numbers its lines. The selection drops those that it has had from another.
        let mut others = BTreeMap::<Found, Host>::new();
        let mut all = merged(sources, |(.., record)| record);
        while let Some((found, node, record)) = all.next().await {
            let source = if found == Found::OnHost {
                hosts.entry(node).or_default()
            } else {
                others.entry(found).or_default()
            };
            let entry = match record.host {
                Some(host) if answering.contains(&host) => source.admit(host, record),
                Some(host) => gaps.note(host, record).and_then(|line| source.admit(host, line)),
                None => source.admit(node, record),
            };
            if let Some(entry) = entry
                && let Some(line) = selection.take(entry).await
            {
                to.send(line).await.ok()?;
            }
        }
        for (node, record) in self.consensus.with_state(|state| gaps.into_messages(state, query)) {
            to.send(selection.take(Entry { node, record, id: None }).await?).await.ok()?;
        }
        for line in selection.end_of_existing() {
            to.send(line).await.ok()?;
        }
        Some(hosts)
    }

    /// Sends the new output of all hosts, including those that join later.
    async fn follow_all(
        &self,
        query: &Query,
        mut hosts: BTreeMap<NodeId, Host>,
        to: &mpsc::Sender<Entry>,
        may_read: impl Fn() -> bool,
    ) {
        let mut tasks = JoinSet::new();
        let mut followed = BTreeSet::new();
        let mut checks = interval(CHECK_EVERY);
        loop {
            checks.tick().await;
            if !may_read() {
                return;
            }
            for node in self.hosts() {
                if followed.insert(node) {
                    let host = hosts.remove(&node).unwrap_or_default();
                    tasks.spawn(self.clone().follow_host(node, query.clone(), host, to.clone()));
                }
            }
        }
    }

    /// Sends the new output of one host while it belongs to the cluster.
    async fn follow_host(self, node: NodeId, query: Query, mut host: Host, to: mpsc::Sender<Entry>) {
        while self.hosts().contains(&node) {
            let record = match self.open(node, query.request(host.place.reopen_all(), true)).await {
                Err(why) => missing(&why),
                Ok(mut records) => {
                    host.is_missed = false;
                    loop {
                        match records.next().await {
                            Some(Ok(record)) => {
                                if let Some(entry) = host.admit(node, record)
                                    && to.send(entry).await.is_err()
                                {
                                    return;
                                }
                            }
                            Some(Err(why)) => break missing(&why),
                            None => break missing("it closed the connection"),
                        }
                    }
                }
            };
            let is_news = !std::mem::replace(&mut host.is_missed, true);
            if is_news && to.send(Entry { node, record, id: None }).await.is_err() {
                return;
            }
            sleep(RETRY.jittered()).await;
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
        Ok(records_of(opened.map_err(|error| with_causes(&error))?))
    }

    /// `None` for a node of an earlier release, which keeps none.
    async fn open_copies(
        &self,
        node: NodeId,
        request: &Request,
        answering: &BTreeSet<NodeId>,
    ) -> Option<BoxStream<'static, Result<Record, String>>> {
        if node == self.node {
            return Some(self.copies.read(&self.consensus, request, answering).await.map(Ok).boxed());
        }
        let request = (request.clone(), answering.clone());
        copies::READ.open(&self.peers, node, &request, OPEN_LIMIT).await.ok().map(records_of)
    }
}

fn records_of(opened: PeerStream) -> BoxStream<'static, Result<Record, String>> {
    let chunks = stream::try_unfold(opened, |mut opened| async move {
        let chunk: Option<Bytes> = opened.chunk().await.map_err(|error| with_causes(&error))?;
        Ok::<_, String>(chunk.map(|chunk| (chunk, opened)))
    });
    decode(chunks.boxed())
}

impl Query {
    fn request(&self, seen: BTreeMap<InstanceId, u64>, follow: bool) -> Request {
        Request {
            function: self.function.clone(),
            created_at: self.created_at,
            instance: self.instance,
            after_ns: self.after_ns,
            seen,
            follow,
            tenant: self.tenant.clone(),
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
