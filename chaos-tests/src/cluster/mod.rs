//! A cluster of real nodes for tests, with faults.
//!
//! [`Settings`] describe it, [`start`] starts it and [`teardown`] removes it. [`node`] is one process; [`lifecycle`]
//! kills, pauses and restarts nodes; [`members`] adds and removes them, and [`guests`] are nodes that join for a while.
//!
//! Queries: [`clients`], [`invoke`], [`leader`], [`views`] (the state that each node has) and [`instances`]
//! (the processes and containers that run). Faults: [`proxy`] and [`network`] between nodes,
//! [`docker_proxy`] for Docker, and [`clock`]. [`programs`] finds or builds the programs, [`turn`] limits how many
//! clusters run at the same time, and [`cleanup`] removes what is left.
//!
//! Configuration files, ports and the removal of containers come from `muster-local`, which `muster dev` uses too.

mod cleanup;
mod clients;
mod clock;
mod docker_proxy;
mod guests;
mod instances;
mod invoke;
mod leader;
mod lifecycle;
mod members;
pub mod network;
mod node;
pub mod programs;
mod proxy;
mod settings;
mod start;
mod teardown;
mod turn;
mod views;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use muster_faultdisk::Mount;
use muster_local::docker;
use parking_lot::{Mutex, MutexGuard};
use tempfile::TempDir;

use cleanup::Guard;
pub use cleanup::processes_of;
pub use clock::Clock;
pub use docker_proxy::{DockerProxy, Impairment};
pub use instances::{InstanceHandle, InstanceSignal, RunningInstance};
pub use invoke::{NodeHttpResponse, NodeInvoker, send};
pub use network::Network;
use node::Node;
pub use proxy::{Link, Proxy};
pub use settings::{Engine, Settings};
pub use turn::{CLUSTERS_MAX, ClusterPermit};

/// A debug build on a busy machine takes a few seconds.
pub const READY_WITHIN: Duration = Duration::from_secs(60);

/// Real nodes in a folder of their own. Nodes are numbered from 1. Dropping it takes everything down.
#[derive(Debug)]
pub struct Cluster {
    nodes: BTreeMap<u64, Node>,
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
    paused: Mutex<BTreeSet<u64>>,
    /// By node: how many times it had registered, and been started, when it was last seen ready.
    incarnations: Mutex<BTreeMap<u64, (u64, u64)>>,
    engine: Engine,
    root_key: String,
    id: String,
    http: reqwest::Client,
    // Dropped in this order: mounts first, the guard before the folder that it watches, the permit last.
    disks: BTreeMap<u64, Mount>,
    _guard: Guard,
    dir: TempDir,
    _turn: ClusterPermit,
}

impl Cluster {
    /// The numbers of all nodes.
    pub fn numbers(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    /// Nodes whose process is running and not paused.
    pub fn running(&self) -> Vec<u64> {
        let paused = self.paused().clone();
        let alive = self.nodes.iter().filter(|(_, node)| node.pid().is_some());
        alive.map(|(n, _)| *n).filter(|n| !paused.contains(n)).collect()
    }

    /// How often a node's process was started.
    pub fn starts(&self, n: u64) -> u64 {
        self.node(n).starts()
    }

    pub fn others(&self, n: u64) -> Vec<u64> {
        self.numbers().into_iter().filter(|other| *other != n).collect()
    }

    pub fn root_key(&self) -> &str {
        &self.root_key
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

    /// `http://` and the address of a node's public listener.
    pub fn url(&self, n: u64) -> String {
        format!("http://{}", self.node(n).address.http)
    }

    /// The `host:port` of a node's public listener.
    pub fn address(&self, n: u64) -> &str {
        &self.node(n).address.http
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

    /// A node's whole log.
    pub fn log(&self, n: u64) -> String {
        self.node(n).log()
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

    fn node(&self, n: u64) -> &Node {
        self.nodes.get(&n).unwrap_or_else(|| panic!("there is no node {n}"))
    }

    /// A node that can be asked.
    fn running_node(&self) -> Result<u64> {
        self.running().first().copied().context("no node runs")
    }

    fn paused(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.paused.lock()
    }

    fn incarnations(&self) -> MutexGuard<'_, BTreeMap<u64, (u64, u64)>> {
        self.incarnations.lock()
    }
}
