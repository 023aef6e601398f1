//! Stores the [files outside of volumes](super::leaving) when a node stops, because its instances may not outlive it.
//!
//! That needs a quorum and a leader. So while other nodes stop too or are away, a node keeps its part in both until all have stored theirs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use muster_core::ids::NodeId;
use muster_core::instances::Phase;
use muster_net::rpc::{Codec, Endpoint, Router};
use tokio::sync::watch;
use tokio::time::timeout;

use super::{HostVolumes, Volumes};

const IS_RUNNING: Endpoint<(), bool> =
    Endpoint::new("/peer/volumes/1/is-running", 1 << 10, Codec::json(), Codec::json());
/// A node that stops does so after its last request. It responds with `true`.
const STORE_ALL: Endpoint<(), bool> =
    Endpoint::new("/peer/volumes/1/store-all", 1 << 10, Codec::json(), Codec::json());
const ASKED_WITHIN: Duration = Duration::from_secs(1);
/// The whole stop of a node must fit into `TimeoutStopSec=` of the unit.
const STORED_WITHIN: Duration = Duration::from_secs(30);
/// The part of that in which instances may save at their exit.
const EXITED_WITHIN: Duration = Duration::from_secs(10);
const STORED_AT_ONCE: usize = 4;

/// The members that do not respond to this node.
type Silent = watch::Receiver<BTreeSet<NodeId>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Parting {
    Running,
    Stopping,
    Stored,
}

pub(super) fn register(host: &Arc<HostVolumes>, router: &mut Router) {
    router.add(&IS_RUNNING, host, async |host, _, ()| Ok(*host.parting.borrow() == Parting::Running));
    router.add(&STORE_ALL, host, async |host, _, ()| {
        let mut parting = host.parting.subscribe();
        if *parting.borrow() == Parting::Running {
            // It must resume what it has paused, even if the caller leaves.
            let volumes = Volumes(Arc::clone(&host));
            return Ok(tokio::spawn(async move { volumes.store_all().await }).await.is_ok());
        }
        Ok(parting.wait_for(|it| *it == Parting::Stored).await.is_ok())
    });
}

impl Volumes {
    /// The first step of a node that stops. Returns whether the other nodes can do without it as their leader. Of two nodes that stop
    /// at once, at most one gets `true`.
    pub async fn begin_parting(&self, silent: &Silent) -> bool {
        self.0.parting.send_replace(Parting::Stopping);
        !self.0.has_files_to_store() || self.0.ask_others(&IS_RUNNING, ASKED_WITHIN, silent).await
    }

    /// For a node that stops, after its last request. It gives up when `is_cut_off` resolves. `ends_all`: whether no instance will
    /// outlive it.
    pub async fn store_before_parting(
        &self,
        silent: &Silent,
        ends_all: bool,
        is_cut_off: impl Future<Output = ()>,
    ) {
        let host = &self.0;
        let storing = async {
            self.store_all().await;
            let _have_their_present_files_stored = timeout(EXITED_WITHIN, host.await_exits(ends_all)).await;
            host.parting.send_replace(Parting::Stored);
            if !host.ask_others(&IS_RUNNING, ASKED_WITHIN, silent).await {
                host.ask_others(&STORE_ALL, STORED_WITHIN, silent).await;
            }
        };
        let is_done = !host.has_files_to_store()
            || tokio::select! {
                biased;
                () = is_cut_off => true,
                stored = timeout(STORED_WITHIN, storing) => stored.is_ok(),
            };
        host.parting.send_replace(Parting::Stored);
        if !is_done {
            tracing::warn!("not all files outside of volumes were stored before the node stopped");
        }
    }

    async fn store_all(&self) {
        let mut storing = Vec::new();
        for engine in self.0.engines.get().into_iter().flat_map(|engines| engines.values()) {
            for found in engine.list().await.unwrap_or_default() {
                storing.push(self.store_or_report(Arc::clone(engine), found.instance, !found.paused));
            }
        }
        futures_util::stream::iter(storing).buffer_unordered(STORED_AT_ONCE).collect::<()>().await;
    }
}

impl HostVolumes {
    /// Stops the instances that may write at their exit. Without a node, nothing could reach their files afterwards.
    async fn await_exits(&self, ends_all: bool) {
        let state = self.consensus.cluster_state();
        let mut exits = Vec::new();
        for (id, instance) in state.instances.on_node(self.node) {
            let may_write = ends_all || state.has_data(id) || state.may_save_at_exit(id);
            let must_exit = instance.phase == Phase::Draining || may_write && !instance.sleep.is_asleep();
            if must_exit && self.may_leave(id) {
                exits.push(self.drain_and_await(id));
            }
        }
        join_all(exits).await;
    }

    /// Whether an instance on any node may have some.
    fn has_files_to_store(&self) -> bool {
        self.consensus.cluster_state().instances.live().any(|(id, _)| self.may_leave(id))
    }

    /// Whether all other nodes respond with `true`.
    async fn ask_others(&self, endpoint: &Endpoint<(), bool>, limit: Duration, silent: &Silent) -> bool {
        let ask = async |node: NodeId| {
            let Some(peer) = self.peer(node) else { return false };
            let mut silent = silent.clone();
            tokio::select! {
                response = endpoint.call(&peer, &(), limit) => response.unwrap_or(false),
                _ = silent.wait_for(|silent| silent.contains(&node)) => false,
            }
        };
        let state = self.consensus.cluster_state();
        let others = state.nodes.iter().map(|(node, _)| node).filter(|node| *node != self.node);
        let asked: Vec<_> = others.map(ask).collect();
        join_all(asked).await.into_iter().all(|response| response)
    }
}
