//! A simulated host: a disk, containers and clocks, and the node's process. The process is a tokio runtime with a single thread,
//! whose clock only advances with the ticks of the simulation.

mod boot;
mod supervisor;

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use muster_chaos::chaos::rng::Rng;
use muster_core::ClusterState;
use muster_core::ids::StoreId;
use muster_core::nodes::PreviousRun;
use muster_core::units::Timestamp;
use muster_core::version::{NEXT_RELEASE, Range};
use muster_net::rpc::Server;
use muster_node::Config;
use muster_node::services::Services;
use muster_storage::Memory;
use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;
use tokio::time::{advance, sleep};

pub(crate) use self::supervisor::recover;
use crate::containers::Containers;
use crate::folder::Folders;
use crate::network::{Network, Request};
use crate::system;

/// The start of simulated time: 2026-01-01, 00:00 UTC.
const EPOCH: Duration = Duration::from_secs(1_767_225_600);
pub(crate) const TICK: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub struct Host {
    /// Its number, which is the id of its first node.
    pub id: u64,
    /// The id of its present node.
    pub node: u64,
    /// The settings for its next start.
    pub config: Config,
    /// Whether its process may end by itself, and is then started again.
    pub is_supervised: bool,
    /// Why a supervised process has ended, each time.
    pub exits: Vec<String>,
    /// Whether its disk was replaced, and its node has not been rebuilt since.
    pub(crate) is_tampered: bool,
    pub disk: Memory,
    /// Without them, its node keeps no blobs.
    pub folders: Option<Folders>,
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
    /// The id that an empty store gets.
    fresh_store: StoreId,
    recovery: Option<supervisor::Recovery>,
    /// For its next start.
    previous_run: Option<PreviousRun>,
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
        let mut config = boot::config(id);
        if let Some(settings) = settings {
            config.raft.snapshot_after_entries = settings.snapshot_after_entries;
            config.raft.keep_entries = settings.keep_entries;
            config.agent.drain_grace_ms = 2_000;
            config.agent.pause_idle_after_ms = settings.pause_idle_after_ms;
        }
        Host {
            id,
            node: id,
            config,
            is_supervised: false,
            exits: Vec::new(),
            is_tampered: false,
            disk: Memory::new(),
            folders: None,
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
            fresh_store: StoreId(id),
            recovery: None,
            previous_run: None,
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
        self.recovery = None;
        let starting = runtime.spawn(self.boot());
        self.held_until_ms = 0;
        self.previous_run = None;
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
        self.recovery = None;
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

    /// Cuts the power of the whole host, which also ends its containers.
    pub fn power_off(&mut self, now_ms: u64) {
        self.crash(now_ms);
        self.containers.kill_all();
        self.previous_run = Some(PreviousRun { last_alive: Timestamp(u64::MAX), host_restarted: true });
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
        let process = self.process.as_ref()?;
        if self.is_held(now_ms) {
            return None;
        }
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
        let services = &process.services;
        let network = &self.network;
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
        self.supervise(now_ms);
    }

    /// Whether the node considers itself the leader.
    pub fn leads(&self) -> bool {
        let leader = self.services().and_then(|services| services.consensus.leader());
        leader.is_some_and(|(leader, _)| leader.0 == self.node)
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

async fn answer(server: Server, network: Network, request: Request) {
    let answer = server.answer(request.caller, &request.path, request.body.clone()).await;
    network.answer(&request, answer.map_err(u16::from));
}
