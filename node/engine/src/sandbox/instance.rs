//! A sandbox in which a function runs, or has run.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use muster_hostnet::Reach;
use muster_hostnet::inlet::Inlet;
use muster_hostnet::names::Resolver;
use muster_hostnet::network::Network;
use muster_sandbox::{ExitRecord, Request};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::folder::{Folder, Occupant, Outputs};
use super::freezer;
use super::outlet::Outlet;
use super::steps::{STEP_LIMIT, blocking, refused};
use crate::activity::Activity;
use crate::engine::OUTPUT_MAX;
use crate::error::EngineError;
use crate::instance::{Exit, Launch, LocalInstance, RunState};
use crate::listening;
use crate::logs::{Origin, Writer};
use crate::output::{Copier, Tail};
use crate::paging::Processes;
use crate::waking::Waking;

#[derive(Debug)]
pub(super) struct Instance {
    pub(super) folder: Folder,
    pub(super) occupant: Occupant,
    is_paused: AtomicBool,
    /// Its output is limited until it is stopped.
    is_stopping: AtomicBool,
    /// Whether a stop has killed it after a grace period.
    is_late: AtomicBool,
    tail: Mutex<Tail>,
    inlet: Mutex<Option<Inlet>>,
    exit: watch::Sender<Option<Exit>>,
    /// `None` if it needs none, and until it is first set after a restart of the node.
    gate: tokio::sync::Mutex<Option<Outlet>>,
    /// `None` in the host's network.
    resolver: Option<Resolver>,
}

impl Instance {
    pub(super) fn new(
        folder: Folder,
        occupant: Occupant,
        gate: Option<Outlet>,
        resolver: Option<Resolver>,
    ) -> Self {
        Instance {
            is_paused: folder.paused_marker().exists().into(),
            is_stopping: false.into(),
            is_late: false.into(),
            folder,
            occupant,
            tail: Mutex::new(Tail::new(OUTPUT_MAX)),
            inlet: Mutex::default(),
            exit: watch::Sender::new(None),
            gate: gate.into(),
            resolver,
        }
    }

    /// Copies the output until the sandbox has ended.
    pub(super) async fn follow(self: Arc<Self>, outputs: Outputs, writer: Writer, changes: Arc<Notify>) {
        let mut copier = Copier::new(&writer, &self.tail);
        copier.read(outputs, || !self.is_stopping.load(Relaxed)).await;
        copier.finish();
        let ExitRecord { code, signal, is_late } = self.folder.ended();
        let oom_killed = self.folder.cgroups.ran_out_of_memory();
        let last_output = self.tail.lock().last_lines();
        let exit = Exit { code: code.map(i64::from), signal, oom_killed, last_output };
        let is_expected = self.is_stopping.load(Relaxed);
        self.exit.send_replace(Some(exit.clone()));
        changes.notify_one();
        if is_late || self.is_late.load(Relaxed) {
            writer.remark_on_late_exit().await;
        }
        if !is_expected {
            writer.remark_on(&exit).await;
        }
        writer.end().await;
    }

    /// If the sandbox has ended, waits until its output has been read. Until then, it is described as running.
    pub(super) async fn notice_end(&self) {
        if self.folder.ask(Request::Sockets).await.is_ok_and(|answer| answer.is_empty()) {
            drop(self.exit.subscribe().wait_for(Option::is_some).await);
        }
    }

    pub(super) fn describe(&self) -> LocalInstance {
        let Origin { instance, generation, function, .. } = self.occupant.origin.clone();
        let state = self
            .exit
            .borrow()
            .clone()
            .map_or(RunState::Running { addr: self.occupant.address }, RunState::Exited);
        LocalInstance { instance, generation, function, state, paused: self.is_paused.load(Relaxed) }
    }

    pub(super) fn launched_again(&self, launch: &Launch) -> Result<SocketAddr, EngineError> {
        if self.occupant.origin != Origin::from(launch) {
            return Err(EngineError::NameTaken { name: launch.instance.to_string() });
        }
        self.exit.borrow().clone().map_or(Ok(self.occupant.address), |exit| Err(EngineError::Exited { exit }))
    }

    pub(super) async fn set_reach(&self, reach: &Reach, network: Option<&Network>) -> io::Result<()> {
        let mut gate = self.gate.lock().await;
        let outlet = match &mut *gate {
            _ if self.exit.borrow().is_some() => return Ok(()),
            Some(outlet) => outlet,
            none => none.insert(Outlet::resume(&self.folder, self.resolver.as_ref(), reach, network).await?),
        };
        outlet.set(&self.folder, reach, network).await
    }

    pub(super) fn output(&self) -> Vec<u8> {
        self.tail.lock().to_vec()
    }

    /// `None` in the host's network, whose ports belong to others.
    pub(super) async fn listeners(&self) -> Option<BTreeSet<SocketAddr>> {
        let tables = self.folder.ask(Request::Sockets).await.ok()?;
        if self.occupant.address.ip().is_loopback() {
            return None;
        }
        let is_relay =
            |at: &SocketAddr| at.ip().is_loopback() && muster_hostnet::gate::RELAY_PORTS.contains(&at.port());
        Some(
            listening::parse(&tables)
                .iter()
                .map(|socket| socket.address)
                .filter(|at| !is_relay(at))
                .collect(),
        )
    }

    /// Replaces an earlier one.
    pub(super) async fn open_inlet(&self, listener: SocketAddr) -> io::Result<SocketAddr> {
        let inlet = Inlet::start(self.folder.network().await?, listener).await?;
        Ok(self.inlet.lock().insert(inlet).address)
    }

    pub(super) async fn set_paused(&self, is_paused: bool) -> Result<(), EngineError> {
        let marker = self.folder.paused_marker();
        let failed = refused("pause or resume the sandbox");
        if is_paused {
            std::fs::write(marker, "").map_err(failed)?;
            self.folder.ask(Request::Pause).await.map_err(failed)?;
        } else {
            let waking = Waking::prepare(self.search_processes().await).await;
            freezer::thaw(&self.folder).map_err(failed)?;
            waking.run_workers().await;
            self.folder.ask(Request::Resume).await.map_err(failed)?;
            let _was_not_paused = std::fs::remove_file(marker);
        }
        self.is_paused.store(is_paused, Relaxed);
        Ok(())
    }

    /// A paused function can resume itself, with a timer that sends SIGCONT. A frozen one cannot.
    pub(super) async fn freeze(&self) -> Result<(), EngineError> {
        self.set_paused(true).await?;
        let folder = self.folder.clone();
        blocking(move || freezer::freeze(&folder)).await.map_err(refused("freeze the sandbox"))
    }

    pub(super) fn processes(&self) -> Option<Processes> {
        Processes::in_cgroup(self.folder.cgroups.memory_folder()?.clone())
    }

    /// Like [`processes`](Self::processes), but also on a host that allows no cgroups.
    pub(super) async fn search_processes(&self) -> Option<Processes> {
        if let Some(processes) = self.processes() {
            return Some(processes);
        }
        let first = self.folder.first_process().await.ok()?;
        tokio::task::spawn_blocking(move || Processes::tree(first)).await.ok()?
    }

    pub(super) async fn activity(&self) -> Option<Activity> {
        let has_open_transaction = self.gate.lock().await.as_ref().is_some_and(Outlet::has_open_transaction);
        Some(Activity { has_open_transaction, ..Activity::of(self.search_processes().await?).await? })
    }

    pub(super) async fn end(&self, grace: Duration) -> Result<(), EngineError> {
        let operation = "stop the sandbox";
        self.is_stopping.store(true, Relaxed);
        let mut steps = vec![(Request::Kill, STEP_LIMIT)];
        if !grace.is_zero() {
            // A frozen process can still be killed.
            let _killed_after_grace = freezer::thaw(&self.folder);
            steps.insert(0, (Request::Terminate, grace));
        }
        for (request, limit) in steps {
            self.folder.ask(request).await.map_err(refused(operation))?;
            if timeout(limit, self.exit.subscribe().wait_for(Option::is_some)).await.is_ok() {
                return Ok(());
            }
            self.is_late.fetch_or(!grace.is_zero(), Relaxed);
        }
        Err(EngineError::Deadline { operation })
    }
}
