//! Network namespaces that are prepared in advance. Creating one, with its device, address and rules, takes most of the
//! time that a container needs to start. A container that joins the namespace of a running *pause container* starts in
//! a third of the time. So a node keeps a few pause containers ready. Each gives its namespace to one instance and is
//! removed with it: instances never share a namespace, not even one after the other.
//!
//! This only makes launches faster. If no namespace is ready, or the prepared one is gone, the instance gets a new one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bollard::Docker;
use bollard::query_parameters::{
    CreateContainerOptionsBuilder, InspectContainerOptions, RemoveContainerOptionsBuilder,
    StartContainerOptions,
};
use futures_util::future::join_all;
use muster_core::ids::{ClusterId, NodeId};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::api::{CREATE_DEADLINE, READ_DEADLINE, REMOVE_DEADLINE, docker_status, within};
use super::container::{self, Namespace};
use super::{network, pause_image};
use crate::error::EngineError;

/// The most namespaces that a node may keep ready. Each takes a process and a network device.
pub const PREPARED_MAX: usize = 32;
/// How long to wait after a failed attempt.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// How long the preparation of a namespace waits for launches. So some are also prepared under constant load.
const IDLE_WAIT_MAX: Duration = Duration::from_secs(10);
/// A pause container that is unused for this long is left over from before a restart of the node. New ones are
/// used or tracked by the pool before then.
const ORPHAN_AFTER: Duration = Duration::from_secs(30);

/// A namespace that a launch has taken from the pool. After this is dropped, Docker knows whether an instance has
/// joined the namespace. If none has, the pause container is removed as an orphan.
#[derive(Debug)]
pub(super) struct NamespaceLease {
    namespace: Namespace,
    /// `None` once the namespace was given back.
    pool: Option<Arc<Pool>>,
}

impl NamespaceLease {
    pub(super) fn namespace(&self) -> &Namespace {
        &self.namespace
    }

    /// Returns the namespace to the pool. No container may have joined it.
    pub(super) fn give_back(mut self) {
        if let Some(pool) = self.pool.take() {
            pool.state.lock().ready.push_front(self.namespace.clone());
        }
    }
}

impl Drop for NamespaceLease {
    fn drop(&mut self) {
        if let Some(pool) = &self.pool {
            pool.state.lock().own.remove(&self.namespace.holder);
        }
    }
}

#[derive(Debug)]
pub(super) struct Pool {
    docker: Docker,
    cluster: ClusterId,
    node: NodeId,
    size: usize,
    program: pause_image::Program,
    network: Arc<network::ClusterNetwork>,
    /// The number of launches under way.
    launching: watch::Sender<usize>,
    state: Mutex<State>,
    wanted: Notify,
    /// Locked while a namespace is made.
    making: tokio::sync::Mutex<()>,
    /// Distinguishes the names of pause containers.
    number: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    ready: VecDeque<Namespace>,
    /// Pause containers of this process: ready ones and those that launches have taken.
    own: BTreeSet<String>,
    /// Unused pause containers that this process does not know, and since when.
    orphans: BTreeMap<String, Instant>,
    /// Whether functions may be launched on this node. Until then nothing is prepared.
    in_use: bool,
    /// Whether the node is stopping. Then nothing is prepared any more.
    retired: bool,
}

impl Pool {
    pub(super) fn new(
        docker: Docker,
        (cluster, node): (ClusterId, NodeId),
        size: usize,
        program: pause_image::Program,
        network: Arc<network::ClusterNetwork>,
        launching: watch::Sender<usize>,
    ) -> Arc<Pool> {
        let size = size.min(PREPARED_MAX);
        Arc::new(Pool {
            docker,
            cluster,
            node,
            size,
            program,
            network,
            launching,
            state: Mutex::default(),
            wanted: Notify::new(),
            making: tokio::sync::Mutex::default(),
            number: AtomicU64::new(0),
        })
    }

    /// Starts the task that keeps namespaces ready.
    pub(super) fn fill(self: &Arc<Self>) -> AbortOnDropHandle<()> {
        AbortOnDropHandle::new(tokio::spawn(Arc::clone(self).keep_filled()))
    }

    /// Begins to keep namespaces ready. To be called once functions may be launched on this node.
    pub(super) fn begin(&self) {
        let begun = std::mem::replace(&mut self.state.lock().in_use, true);
        if !begun {
            self.wanted.notify_one();
        }
    }

    /// Takes a ready namespace for one instance.
    pub(super) fn take(self: &Arc<Self>) -> Option<NamespaceLease> {
        self.begin();
        let taken = self.state.lock().ready.pop_front();
        self.wanted.notify_one();
        Some(NamespaceLease { namespace: taken?, pool: Some(Arc::clone(self)) })
    }

    /// The pause containers of the ready namespaces.
    pub(super) fn ready(&self) -> BTreeSet<String> {
        self.state.lock().ready.iter().map(|namespace| namespace.holder.clone()).collect()
    }

    /// Removes ended pause containers from the ready ones and has new ones made. They end when Docker restarts, and by
    /// `docker kill`.
    pub(super) fn discard(self: &Arc<Self>, ended: &BTreeSet<String>) {
        let discarded: VecDeque<Namespace> = {
            let mut state = self.state.lock();
            let (discarded, ready) =
                state.ready.drain(..).partition(|namespace| ended.contains(&namespace.holder));
            state.ready = ready;
            discarded
        };
        if discarded.is_empty() {
            return;
        }
        tracing::warn!("{} prepared network namespaces are gone; new ones are being made", discarded.len());
        for Namespace { holder, .. } in discarded {
            let pool = Arc::clone(self);
            tokio::spawn(async move { pool.release(&holder).await });
        }
        self.wanted.notify_one();
    }

    /// Removes a pause container whose instance is gone.
    pub(super) async fn release(&self, holder: &str) {
        let options = RemoveContainerOptionsBuilder::new().force(true).v(true).build();
        let removal = self.docker.remove_container(holder, Some(options));
        match within("remove a pause container", REMOVE_DEADLINE, removal).await {
            // It will be removed as an orphan.
            Err(error) if !matches!(docker_status(&error), Some(404 | 409)) => {
                tracing::warn!(holder, "a pause container could not be removed yet: {}", error.reason());
            }
            _ => {}
        }
        self.state.lock().own.remove(holder);
    }

    /// Stops preparing namespaces, and removes those that no instance uses.
    pub(super) async fn retire(&self) {
        self.state.lock().retired = true;
        // If a namespace is being made, the task that makes it removes it. That takes longest, so the rest does not wait.
        let _made = tokio::join!(self.making.lock(), self.release_ready());
        // Launches may have given some back meanwhile.
        self.release_ready().await;
    }

    async fn release_ready(&self) {
        let ready = std::mem::take(&mut self.state.lock().ready);
        join_all(ready.iter().map(|namespace| self.release(&namespace.holder))).await;
    }

    /// The listed pause containers that were unused for a while and must be removed. Instances use those in `joined`.
    pub(super) fn orphans(&self, listed: &BTreeSet<&str>, joined: &BTreeSet<&str>) -> Vec<String> {
        let now = Instant::now();
        let mut state = self.state.lock();
        let State { own, orphans, .. } = &mut *state;
        let is_orphan = |id: &str| listed.contains(id) && !joined.contains(id) && !own.contains(id);
        orphans.retain(|id, _| is_orphan(id));
        for id in listed.iter().filter(|id| is_orphan(id)) {
            orphans.entry((*id).to_owned()).or_insert(now);
        }
        let old = orphans.iter().filter(|(_, since)| since.elapsed() >= ORPHAN_AFTER);
        old.map(|(id, _)| id.clone()).collect()
    }

    async fn keep_filled(self: Arc<Self>) {
        loop {
            let lacks = {
                let state = self.state.lock();
                state.in_use && !state.retired && state.ready.len() < self.size
            };
            if !lacks {
                self.wanted.notified().await;
                continue;
            }
            // Launches go first, because callers wait for them.
            let mut launching = self.launching.subscribe();
            let idle = async { launching.wait_for(|launches| *launches == 0).await.is_ok() };
            let _idle_or_not = timeout(IDLE_WAIT_MAX, idle).await;
            if let Err(error) = self.make_another().await {
                tracing::warn!("no network namespace could be prepared: {}", error.reason());
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Adds a ready namespace, unless the node is stopping.
    async fn make_another(&self) -> Result<(), EngineError> {
        let _making = self.making.lock().await;
        if self.state.lock().retired {
            return Ok(());
        }
        let namespace = self.make().await?;
        let superfluous = {
            let mut state = self.state.lock();
            if state.retired {
                Some(namespace)
            } else {
                state.ready.push_back(namespace);
                None
            }
        };
        if let Some(namespace) = superfluous {
            self.release(&namespace.holder).await;
        }
        Ok(())
    }

    async fn make(&self) -> Result<Namespace, EngineError> {
        pause_image::ensure(&self.docker, self.program).await?;
        let network = self.network.id().await?;
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let number = self.number.fetch_add(1, Ordering::Relaxed);
        let name = format!("{}{:x}-{number}", container::pause_prefix(self.cluster), since.as_nanos());
        let options = CreateContainerOptionsBuilder::new().name(&name).build();
        let body = container::pause_body(self.cluster, self.node, &network);
        let creation = self.docker.create_container(Some(options), body);
        let made = within("create a pause container", CREATE_DEADLINE, creation).await;
        if made.as_ref().is_err_and(network::is_missing) {
            self.network.forget().await;
        }
        let holder = made?.id;
        self.state.lock().own.insert(holder.clone());
        let started = async {
            let start = self.docker.start_container(&holder, None::<StartContainerOptions>);
            within("start a pause container", CREATE_DEADLINE, start).await?;
            let inspection = self.docker.inspect_container(&holder, None::<InspectContainerOptions>);
            let found = within("inspect a pause container", READ_DEADLINE, inspection).await?;
            network::limit_lookups(&found).await;
            container::own_address(&found).ok_or(EngineError::Unexpected {
                operation: "start a pause container",
                problem: "it has no address".into(),
            })
        };
        match started.await {
            Ok(addr) => Ok(Namespace { holder, addr }),
            Err(error) => {
                if network::is_missing(&error) {
                    self.network.forget().await;
                }
                self.release(&holder).await;
                Err(error)
            }
        }
    }
}
