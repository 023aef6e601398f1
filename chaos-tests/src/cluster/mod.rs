//! A cluster of real nodes for tests, with faults.
//!
//! [`Settings`] describe it, [`start`] starts it and [`teardown`] removes it. [`node`] is one process; [`lifecycle`]
//! kills, pauses and restarts nodes; [`members`] adds and removes them, and [`guests`] are nodes that join for a while.
//! [`stores`] destroys their data, and [`ids`] follows those that rebuild themselves.
//!
//! [`shared`] is one cluster for many tests, which the [`keeper`] runs. They get only its [`access`].
//!
//! Queries: [`clients`], [`invoke`], [`leader`], [`views`] (the state that each node has) and [`instances`]
//! (the processes and containers that run). Faults: [`proxy`] and [`network`] between nodes,
//! [`docker_proxy`] for Docker, and [`clock`]. [`programs`] finds or builds the programs, [`turn`] limits how many
//! clusters run at the same time, and [`cleanup`] removes what is left.
//!
//! Configuration files, ports and the removal of containers come from `muster-local`, which `muster dev` uses too.

mod access;
mod cleanup;
mod clients;
mod clock;
mod docker_proxy;
mod guests;
mod ids;
mod instances;
mod invoke;
pub mod keeper;
mod leader;
mod lifecycle;
mod members;
pub mod network;
mod node;
mod ports;
pub mod programs;
mod proxy;
mod settings;
mod shared;
mod start;
mod stores;
mod teardown;
mod turn;
mod views;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, anyhow};
use muster_faultdisk::Mount;
use muster_local::docker;
use muster_testing::wait::until;
use parking_lot::{Mutex, MutexGuard};
use tempfile::TempDir;

pub use access::Access;
use cleanup::Guard;
pub use cleanup::processes_of;
pub use clock::Clock;
pub use docker_proxy::{DockerProxy, Impairment};
pub use instances::{InstanceHandle, InstanceSignal, RunningInstance};
pub use invoke::{NodeHttpResponse, NodeInvoker, send};
pub use network::Network;
use node::Node;
pub use ports::{reserve_port, reserve_ports};
pub use proxy::{Link, Proxy};
pub use settings::{Engine, Settings};
pub use shared::SharedCluster;
pub use stores::{Damage, DataCopy};
pub use turn::{CLUSTERS_MAX, ClusterPermit};

/// Real nodes in a folder of their own. Nodes are numbered from 1. Dropping it takes everything down.
#[derive(Debug)]
pub struct Cluster {
    access: Access,
    /// Removed nodes, kept for their logs.
    retired: Vec<Node>,
    guests: Mutex<guests::Guests>,
    settings: Settings,
    links: BTreeMap<u64, Proxy>,
    docker_links: BTreeMap<u64, DockerProxy>,
    clocks: BTreeMap<u64, Clock>,
    /// Nodes that a fault may make end.
    may_end: Mutex<BTreeSet<u64>>,
    network: Option<Network>,
    /// By node: when it was last seen ready.
    incarnations: Mutex<BTreeMap<u64, lifecycle::Registration>>,
    engine: Engine,
    id: String,
    // Dropped in this order: mounts first, the guard before the folder that it watches, the permit last.
    disks: BTreeMap<u64, Mount>,
    _guard: Guard,
    dir: TempDir,
    _turn: Arc<ClusterPermit>,
}

impl Cluster {
    /// How often a node's process was started.
    pub fn starts(&self, n: u64) -> u64 {
        self.node(n).starts()
    }

    /// The process of a node, if it runs.
    pub fn pid(&self, n: u64) -> Option<u32> {
        self.node(n).pid()
    }

    /// The cluster's id, with which its containers are labelled.
    pub fn id(&self) -> &str {
        &self.id
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// A node's configuration.
    pub fn config_file(&self, n: u64) -> &Path {
        self.node(n).config_file()
    }

    /// The proxy in front of the peer listener of node `n`, under [`Settings::proxied`].
    ///
    /// # Panics
    /// If the cluster was started without it.
    pub fn peer_link(&self, n: u64) -> &Proxy {
        self.links.get(&n).expect("the settings asked for proxies")
    }

    /// The proxy between node `n` and Docker, under [`Settings::docker_proxied`].
    ///
    /// # Panics
    /// If the cluster was started without it.
    pub fn docker_link(&self, n: u64) -> &DockerProxy {
        self.docker_links.get(&n).expect("the settings asked for Docker proxies")
    }

    /// A node's disk, under [`Settings::faulty_disks`].
    ///
    /// # Panics
    /// If the cluster was started without it.
    pub fn disk(&self, n: u64) -> &Mount {
        self.disks.get(&n).expect("the settings asked for faulty disks")
    }

    /// A node's wall clock, under [`Settings::faulty_clocks`].
    ///
    /// # Panics
    /// If the cluster was started without it.
    pub fn clock(&self, n: u64) -> &Clock {
        self.clocks.get(&n).expect("the settings asked for faulty clocks")
    }

    /// The network between the nodes, under [`Settings::networked`].
    ///
    /// # Panics
    /// If the cluster was started without it.
    pub fn network(&self) -> &Network {
        self.network.as_ref().expect("the settings asked for a network")
    }

    /// The address at which the nodes reach this process.
    pub fn clients_address(&self) -> Ipv4Addr {
        self.network.as_ref().map_or(Ipv4Addr::LOCALHOST, |it| it.address(network::CLIENTS))
    }

    /// A node's whole log.
    pub fn log(&self, n: u64) -> String {
        self.node(n).log()
    }

    /// Waits until a line of a node's log contains all `parts`, and returns that line.
    ///
    /// # Errors
    /// If no such line appears.
    pub async fn await_log_line(&self, n: u64, parts: &[&str]) -> Result<String> {
        let look = || async {
            let log = self.log(n);
            let line = log.lines().find(|line| parts.iter().all(|part| line.contains(*part)));
            line.map(str::to_owned).ok_or_else(|| anyhow!("its log ends with:\n{}", self.log_tail(n)))
        };
        until(&format!("node {n} logs {parts:?}"), look).await
    }

    /// How long a node's log is.
    pub fn log_bytes(&self, n: u64) -> u64 {
        self.node(n).log_bytes()
    }

    /// A node's log after this many bytes.
    pub fn log_since(&self, n: u64, bytes: u64) -> String {
        self.node(n).log_since(bytes)
    }

    /// The ids of the containers of this cluster's instances, those that have ended too.
    ///
    /// # Errors
    /// If Docker does not answer.
    pub fn containers(&self) -> Result<BTreeSet<String>> {
        Ok(docker::containers(&self.id, &["label=muster.instance"])?.into_iter().collect())
    }

    /// The processes that belong to the cluster: nodes and their instances.
    pub fn processes(&self) -> Vec<u32> {
        processes_of(self.dir.path())
    }

    fn paused(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.paused.lock()
    }

    fn incarnations(&self) -> MutexGuard<'_, BTreeMap<u64, lifecycle::Registration>> {
        self.incarnations.lock()
    }
}

impl Deref for Cluster {
    type Target = Access;

    fn deref(&self) -> &Access {
        &self.access
    }
}
