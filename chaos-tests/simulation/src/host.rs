//! A simulated host: a disk, containers and clocks, and the node's process. The process is a tokio runtime with a single thread,
//! whose clock only advances with the ticks of the simulation.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Context;
use muster_chaos::chaos::rng::Rng;
use muster_consensus::Identity;
use muster_core::ClusterState;
use muster_core::authority::AuthoritySeed;
use muster_core::ids::{NodeId, StoreId};
use muster_core::version::{NEXT_RELEASE, Range};
use muster_net::peers::Medium;
use muster_net::rpc::Server;
use muster_net::simulated::serve_peer;
use muster_node::Config;
use muster_node::services::{Dependencies, Services};
use muster_storage::{Memory, Store};
use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;
use tokio::time::{advance, sleep};

use crate::containers::Containers;
use crate::network::{Network, Request, address};
use crate::system;

/// The start of simulated time: 2026-01-01, 00:00 UTC.
const EPOCH: Duration = Duration::from_secs(1_767_225_600);
pub(crate) const TICK: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub struct Host {
    pub id: u64,
    pub disk: Memory,
    pub containers: Containers,
    /// The error of the wall clock.
    pub wall_error_ms: i64,
    /// How many of a hundred ticks the clock misses. If negative, this many are counted twice.
    pub drift_percent: i64,
    /// The process is stopped until this time, as with SIGSTOP.
    pub held_until_ms: u64,
    /// The cluster versions that it supports after its next start.
    pub versions: Range,
    /// The process has ended because of a failed disk, which was not handled yet.
    pub disk_failed: bool,
    monotonic: Duration,
    process: Option<Process>,
    network: Network,
    rng: Rng,
    /// `None` for the defaults.
    settings: Option<Settings>,
}

/// Settings that depend on the seed.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    pub nodes: u64,
    pub snapshot_after_entries: u64,
    pub keep_entries: u64,
    /// See `agent.pause_idle_after_ms`.
    pub pause_idle_after_ms: u64,
}

#[derive(Debug)]
struct Process {
    runtime: Runtime,
    starting: Option<JoinHandle<anyhow::Result<Services>>>,
    services: Option<Services>,
    /// The reason for a fatal failure, if there was one.
    ended: Arc<Mutex<Option<String>>>,
    behind: Duration,
}

impl Host {
    pub fn new(id: u64, seed: u64, network: Network, settings: Option<Settings>) -> Host {
        Host {
            id,
            disk: Memory::new(),
            containers: Containers::new(id, seed),
            wall_error_ms: 0,
            drift_percent: 0,
            held_until_ms: 0,
            versions: NEXT_RELEASE,
            disk_failed: false,
            // The hosts have different uptimes.
            monotonic: Duration::from_secs(1_000 * id),
            process: None,
            network,
            rng: Rng::new(seed, 2_000 + id),
            settings,
        }
    }

    /// Starts the process if it is not running.
    pub fn start(&mut self, now_ms: u64) {
        if self.process.is_some() {
            return;
        }
        self.show_time(now_ms);
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = runtime.expect("a runtime without IO needs nothing from the system");
        let (disk, network, containers) = (self.disk.clone(), self.network.clone(), self.containers.clone());
        let (id, settings, versions) = (self.id, self.settings, self.versions);
        let starting = runtime.spawn(async move {
            let store = Store::in_memory(&disk).context("the store does not open")?;
            let node = NodeId(id);
            // Each host keeps its disk.
            let own = store.claim_node(node, StoreId(id))?;
            let identity = Identity { node, store: own, incarnation: store.begin_incarnation()? };
            let mut config = config(id, settings);
            config.raft.versions = versions;
            let dependencies = Dependencies {
                store,
                identity,
                peers: config.gateway.peer_client(Medium::Simulated(network.link(id, containers.clone()))),
                authority: Some(AuthoritySeed([7; 32])),
                engines: containers.connection(),
                packages_dir: None,
                calls_dir: None,
                previous_run: None,
            };
            let services = Services::start(config, dependencies).await?;
            tokio::spawn(accept(services.peer_server.clone(), network, id));
            Ok(services)
        });
        self.held_until_ms = 0;
        self.process = Some(Process {
            runtime,
            starting: Some(starting),
            services: None,
            ended: Arc::default(),
            behind: Duration::ZERO,
        });
    }

    /// Ends the process and cuts the power. Unsynced data may be lost.
    pub fn crash(&mut self, now_ms: u64) {
        if self.end(now_ms) {
            let rng = &mut self.rng;
            self.disk.cut_power(|unsynced| usize::try_from(rng.below(unsynced as u64 + 1)).unwrap_or(0));
        }
    }

    /// As [`crash`](Self::crash), but all unsynced data is lost.
    pub fn crash_forgetting(&mut self, now_ms: u64) {
        if self.end(now_ms) {
            self.disk.cut_power(|_unsynced| 0);
        }
    }

    /// Ends the process. Returns whether it was running.
    fn end(&mut self, now_ms: u64) -> bool {
        let Some(process) = self.process.take() else { return false };
        self.show_time(now_ms);
        drop(process);
        self.network.break_off(self.id);
        true
    }

    pub fn is_up(&self) -> bool {
        self.process.is_some()
    }

    pub fn is_held(&self, now_ms: u64) -> bool {
        self.process.is_some() && now_ms < self.held_until_ms
    }

    pub fn services(&self) -> Option<&Services> {
        self.process.as_ref()?.services.as_ref()
    }

    /// The state with which the node currently checks permissions; `None` if it has no valid lease.
    pub fn admits_by(&self, now_ms: u64) -> Option<Arc<ClusterState>> {
        let process = self.process.as_ref().filter(|_| !self.is_held(now_ms))?;
        let services = process.services.as_ref()?;
        // The node measures the lease with its own clock.
        let _its_clock = process.runtime.enter();
        services.consensus.holds_lease().then(|| Arc::clone(&services.consensus.state().state))
    }

    /// Why the process ended by itself, if it did.
    pub fn ended(&self) -> Option<String> {
        self.process.as_ref()?.ended.lock().clone()
    }

    /// Runs a task in the process.
    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        if let Some(process) = &self.process {
            process.runtime.spawn(work);
        }
    }

    /// Lets the process run for one tick.
    pub fn tick(&mut self, now_ms: u64, requests: Vec<Request>) {
        let ticks = self.ticks();
        self.monotonic += TICK * ticks;
        let held = self.is_held(now_ms);
        self.show_time(now_ms);
        let Some(process) = &mut self.process else { return };
        process.behind += TICK * ticks;
        if held {
            return;
        }
        let span = std::mem::take(&mut process.behind);
        let (services, network) = (&process.services, &self.network);
        process.runtime.block_on(async move {
            if span > TICK * 2 {
                advance(span - TICK).await;
            }
            for request in requests {
                if let Some(services) = services {
                    tokio::spawn(answer(services.peer_server.clone(), network.clone(), request));
                }
            }
            if !span.is_zero() {
                sleep(if span > TICK * 2 { TICK } else { span }).await;
            }
        });
        process.take_started();
        // If its disk fails, the process aborts. The host and the data on the disk remain.
        if self.disk.take_failure().is_some() {
            self.end(now_ms);
            self.disk_failed = true;
        }
    }

    /// Whether the node considers itself the leader.
    pub fn leads(&self) -> bool {
        let leader = self.services().and_then(|services| services.consensus.leader());
        leader.is_some_and(|(leader, _)| leader.0 == self.id)
    }

    fn ticks(&mut self) -> u32 {
        let percent = self.drift_percent.unsigned_abs();
        match self.drift_percent {
            0 => 1,
            drift if !self.rng.chance(percent) => u32::from(drift != 0),
            drift => {
                if drift > 0 {
                    0
                } else {
                    2
                }
            }
        }
    }

    fn show_time(&self, now_ms: u64) {
        let right = EPOCH + Duration::from_millis(now_ms);
        let error = Duration::from_millis(self.wall_error_ms.unsigned_abs());
        let wall = if self.wall_error_ms < 0 { right - error } else { right + error };
        system::set_time(self.monotonic, wall);
    }
}

impl Process {
    fn take_started(&mut self) {
        let Some(starting) = self.starting.take_if(|starting| starting.is_finished()) else { return };
        let started = match self.runtime.block_on(starting) {
            Ok(started) => started.map_err(|error| format!("{error:#}")),
            Err(error) => Err(error.to_string()),
        };
        let ended = Arc::clone(&self.ended);
        let tell = move |reason| *ended.lock() = Some(reason);
        match started {
            Ok(services) => {
                self.services = Some(services.clone());
                self.runtime.spawn(async move { tell(services.failed().await) });
            }
            Err(reason) => tell(reason),
        }
    }
}

/// The wall clock of the host that is running, since the start of the simulation.
pub(crate) fn wall_ms() -> u64 {
    let since = (UNIX_EPOCH + EPOCH).elapsed().unwrap_or_default();
    u64::try_from(since.as_millis()).expect("a simulation is short")
}

async fn accept(server: Server, network: Network, node: u64) {
    let mut connections = network.listen(node);
    while let Some((caller, socket)) = connections.recv().await {
        tokio::spawn(serve_peer(socket, NodeId(caller), server.clone()));
    }
}

async fn answer(server: Server, network: Network, request: Request) {
    let answer = server.answer(NodeId(request.from), &request.path, request.body.clone()).await;
    network.answer(&request, answer.map_err(u16::from));
}

fn config(id: u64, settings: Option<Settings>) -> Config {
    let peer = address(id);
    let text = format!(
        r#"
        node_id = {id}
        data_dir = "/nowhere"
        [http]
        listen = "192.0.2.1:80"
        [peer]
        listen = "192.0.2.1:81"
        advertise = "{peer}"
        [capacity]
        memory_mb = 4096
        cpu_millis = 16000
        "#
    );
    let mut config: Config = toml::from_str(&text).expect("the configuration of a simulated node");
    if let Some(settings) = settings {
        config.raft.snapshot_after_entries = settings.snapshot_after_entries;
        config.raft.keep_entries = settings.keep_entries;
        config.agent.drain_grace_ms = 2_000;
        config.agent.pause_idle_after_ms = settings.pause_idle_after_ms;
    }
    config
}
