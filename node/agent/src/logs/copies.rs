//! Keeps copies of other hosts' output, and reads what those hosts may have lost. [`sending`](super::sending) makes them.
//!
//! Each host has a [`Store`] in a folder with its id. The file `complete-until.txt` there has the time up to which it has sent all.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::stream::{self, BoxStream, StreamExt};
use muster_consensus::Consensus;
use muster_core::ids::{FunctionName, NodeId};
use muster_core::units::Timestamp;
use muster_engine::logs::{Limits, Line, Nanos, Origin, Store};
use muster_engine::{LogRead, LogStream};
use muster_net::MESSAGE_MAX_BYTES;
use muster_net::rpc::{Codec, Endpoint, Streamed};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::CLOCKS_APART_MS;
use super::host::{is_of_deleted_tenant, is_wanted, records};
use super::merge::merged;
use super::record::{Record, Request};

/// Returns how far the copy reaches if there are no lines.
pub(super) const APPEND: Endpoint<Batch, Reach> =
    Endpoint::new("/peer/logs/copies/1/append", MESSAGE_MAX_BYTES, Codec::json(), Codec::json());
pub(super) const COMPLETE: Endpoint<(NodeId, u64), ()> =
    Endpoint::new("/peer/logs/copies/1/complete", 1024, Codec::json(), Codec::json());
/// Reads the copies. The set has the hosts that answer the reader themselves.
pub(super) const READ: Endpoint<(Request, BTreeSet<NodeId>), Streamed> =
    Endpoint::streaming("/peer/logs/copies/1/read", super::REQUEST_MAX, Codec::json());
/// How long the copy of a host that has left is complete.
pub(super) const FOR_EVER: u64 = u64::MAX;
const COMPLETE_FILE: &str = "complete-until.txt";
/// A host may have many more instances that run than it keeps ended ones.
const INSTANCES_PER_FUNCTION: usize = 2048;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Batch {
    pub(super) host: NodeId,
    pub(super) origin: Origin,
    pub(super) records: Vec<Record>,
}

/// The time of the last line of each stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Reach([u64; 3]);

impl Reach {
    pub(super) fn includes(self, line: &Line) -> bool {
        line.at.0 <= self.0[line.stream as usize]
    }

    pub(super) fn extend(&mut self, line: &Line) {
        let last = &mut self.0[line.stream as usize];
        *last = line.at.0.max(*last);
    }
}

/// Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Copies {
    /// `None` in the simulation, which has no files.
    dir: Option<PathBuf>,
    limits: Limits,
    stores: Arc<Mutex<BTreeMap<NodeId, Store>>>,
}

impl Copies {
    /// `limits`: those of this host's own output.
    pub fn open(dir: PathBuf, limits: Limits) -> Self {
        let function_bytes = limits.function_bytes.max(limits.node_bytes / 2);
        let limits = Limits { function_instances: INSTANCES_PER_FUNCTION, function_bytes, ..limits };
        let folders = std::fs::read_dir(&dir).into_iter().flatten().flatten();
        let stores = folders.filter_map(|folder| {
            let host = NodeId(folder.file_name().to_str()?.parse().ok()?);
            Some((host, Store::open(folder.path(), limits).ok()?))
        });
        let stores = Arc::new(Mutex::new(stores.collect()));
        Copies { dir: Some(dir), limits, stores }
    }

    pub(super) fn are_kept(&self) -> bool {
        self.dir.is_some()
    }

    pub(super) fn stores(&self) -> BTreeMap<NodeId, Store> {
        self.stores.lock().clone()
    }

    fn folder(&self, host: NodeId) -> PathBuf {
        self.dir.as_ref().expect("only nodes with files send copies").join(host.0.to_string())
    }

    async fn store(&self, host: NodeId) -> Result<Store, String> {
        if let Some(store) = self.stores.lock().get(&host) {
            return Ok(store.clone());
        }
        let folder = self.folder(host);
        let limits = self.limits;
        let opened = tokio::task::spawn_blocking(move || Store::open(folder, limits)).await;
        let store = opened.expect("opening does not panic").map_err(|error| error.to_string())?;
        Ok(self.stores.lock().entry(host).or_insert(store).clone())
    }

    pub(super) async fn append(&self, Batch { host, origin, records }: Batch) -> Result<Reach, String> {
        let store = self.store(host).await?;
        let mut reach = Reach::default();
        if records.is_empty() {
            let mut lines = lines_of(&store, &origin, Nanos(0)).await;
            while let Some(line) = lines.next().await {
                reach.extend(&line.map_err(|error| error.to_string())?);
            }
        } else if !store.copy(origin, records.into_iter().map(Record::into_line).collect()).await {
            return Err("the lines cannot be written".to_owned());
        }
        Ok(reach)
    }

    pub(super) async fn complete(&self, host: NodeId, until_ns: u64) -> Result<(), String> {
        self.store(host).await?;
        let file = self.folder(host).join(COMPLETE_FILE);
        tokio::fs::write(file, until_ns.to_string()).await.map_err(|error| error.to_string())
    }

    pub(super) async fn complete_until(&self, host: NodeId) -> u64 {
        let text = tokio::fs::read_to_string(self.folder(host).join(COMPLETE_FILE)).await;
        text.ok().and_then(|text| text.parse().ok()).unwrap_or_default()
    }

    /// The lines by time, each with its host. Then one record without an instance for each host that does not answer, with the time
    /// until which its copy is complete. A host that answers can have lost only lines from before its start: with its disk or its power.
    pub(super) async fn read(
        &self,
        consensus: &Consensus,
        request: &Request,
        answering: &BTreeSet<NodeId>,
    ) -> BoxStream<'static, Record> {
        let mut sources = Vec::new();
        let mut ends = Vec::new();
        for (host, store) in self.stores() {
            let until_ns = if answering.contains(&host) {
                let changed_at = consensus.with_state(|state| Some(state.nodes.get(host)?.changed_at));
                (changed_at.unwrap_or_default().0 + CLOCKS_APART_MS) * 1_000_000
            } else {
                let at_ns = self.complete_until(host).await;
                ends.push(Record { at_ns, host: Some(host), ..Record::message(None, String::new()) });
                FOR_EVER
            };
            for origin in store.list(&request.function).await {
                if is_wanted(consensus, request, &origin) {
                    let lines = lines_of(&store, &origin, request.after(origin.instance)).await;
                    let copied = records(origin.instance, lines)
                        .take_while(move |record| ready(record.at_ns < until_ns));
                    sources.push(copied.map(move |record| Record { host: Some(host), ..record }).boxed());
                }
            }
        }
        merged(sources, |record| record).chain(stream::iter(ends)).boxed()
    }

    /// Removes what is too old, or belongs to a deleted function or tenant. The state must be up to date.
    pub(super) async fn collect(&self, consensus: &Consensus) {
        let state = consensus.cluster_state();
        let functions: BTreeMap<FunctionName, Timestamp> =
            state.functions.iter().map(|(name, function)| (name.clone(), function.created_at)).collect();
        for store in self.stores().into_values() {
            store.retain(functions.clone()).await;
            for name in super::with_tenants(&state) {
                for origin in store.list(&name).await {
                    // The state is read after the list, so it has every tenant that was created meanwhile.
                    let tenant = origin.tenant.as_ref();
                    if consensus
                        .with_state(|state| is_of_deleted_tenant(state, &name, tenant, origin.generation))
                    {
                        store.remove(origin).await;
                    }
                }
            }
        }
    }
}

pub(super) async fn lines_of(store: &Store, origin: &Origin, after: Nanos) -> LogStream {
    let lines = store.read(&origin.function, origin.instance, LogRead { after, follow: false }).await;
    lines.unwrap_or_else(|| stream::empty().boxed())
}
