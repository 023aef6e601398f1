//! Finds out which protections this host allows, and prepares sandboxes with them.

use std::fs::{File, Permissions};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use muster_hostnet::Finding;
use muster_hostnet::names::Resolver;
use muster_hostnet::network::Network;
use muster_sandbox::{ExitRecord, Failure, Plan, Setup, Spawner};
use parking_lot::Mutex;
use rustix::fs::{MemfdFlags, SealFlags};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{sleep, timeout};

use super::SandboxSettings;
use super::cgroups::Cgroups;
use super::folder::{Folder, Outputs};
use super::remedies;
use super::steps::{STEP_LIMIT, blocking, refused};
use super::user_ids::UserIds;
use crate::Proven;
use crate::error::EngineError;

/// Attempts to prepare a sandbox. Its random address may be taken.
const ATTEMPTS: usize = 8;
/// Sandboxes that are built at the same time. More would only wait for locks in the kernel.
const BUILDING_MAX: usize = 8;
/// A used sandbox is replaced after this time, so that the work does not slow down the cold start.
const REPLACE_AFTER: Duration = Duration::from_millis(30);
/// The limits of a trial. Cgroups of version 1 refuse more CPU time than the node itself has.
const TRIAL_MEMORY_MB: u32 = 128;
const TRIAL_CPU_MILLIS: u32 = 250;

#[derive(Debug)]
pub(super) struct SandboxHost {
    pub(super) settings: SandboxSettings,
    pub(super) network: Option<Network>,
    pub(super) limitations: Vec<Finding>,
    /// Whether an image gets a range of user ids.
    pub(super) has_many_users: bool,
    cgroups: Cgroups,
    /// `None` if the node is not root.
    user_ids: Option<UserIds>,
    is_trial: bool,
    /// A sealed copy of the program, if the node is not root. Functions then run as the node's user, who may own the
    /// file.
    copy: Option<File>,
    spawner: Mutex<Option<Spawner>>,
    prepared: Mutex<Vec<PreparedSandbox>>,
    taken: Notify,
    building: Semaphore,
}

/// A sandbox that waits for its plan. It ends when this is dropped, also with the node.
#[derive(Debug)]
pub(super) struct PreparedSandbox {
    pub(super) folder: Folder,
    pub(super) outputs: Outputs,
    /// `None` in the host's network.
    pub(super) address: Option<Ipv4Addr>,
    pub(super) resolver: Option<Resolver>,
    mtu: Option<u32>,
    socket: UnixStream,
}

impl SandboxHost {
    /// A trial creates no cgroups. Its caller provides a network namespace that may be changed.
    pub(super) async fn examine(settings: &SandboxSettings, is_trial: bool) -> Result<SandboxHost, Finding> {
        let failed = |error| remedies::of_failure(&error, remedies::kernel_setting);
        let is_root = nix::unistd::geteuid().is_root();
        let (user_ids, network, mut limitations) = if is_root {
            let user_ids = UserIds::available().ok_or_else(remedies::without_user_ids)?;
            let opened =
                Network::open(settings.network, &settings.folder, is_trial, settings.is_trusted).await;
            let (network, obstacles) = opened.map_err(|why| remedies::without_firewall(&why))?;
            (Some(user_ids), Some(network), obstacles)
        } else {
            (None, None, vec![remedies::without_root()])
        };
        let cgroups =
            if is_trial { Cgroups::default() } else { Cgroups::parent(settings.memory_max_mb).await };
        Folder::record_parent(&settings.folder, &cgroups).map_err(failed)?;
        let missing = if is_trial { Cgroups::would_miss() } else { cgroups.missing() };
        limitations.extend((!missing.is_empty()).then(|| remedies::without_cgroups(&missing)));
        let mut host = SandboxHost {
            copy: if is_root { None } else { Some(sealed_copy(&settings.program).map_err(failed)?) },
            settings: settings.clone(),
            network,
            limitations,
            has_many_users: false,
            cgroups,
            user_ids,
            is_trial,
            spawner: Mutex::default(),
            prepared: Mutex::default(),
            taken: Notify::new(),
            building: Semaphore::new(BUILDING_MAX),
        };
        host.try_plan(&super::plan::empty()).await.map_err(failed)?;
        if host.user_ids.as_ref().is_some_and(UserIds::are_few) {
            host.limitations.push(remedies::with_one_user("the node's user namespace has too few ids"));
        } else if is_root {
            let layer = tempfile::tempdir_in(&settings.folder).map_err(failed)?;
            let plan =
                Plan { layers: vec![layer.path().to_owned()], has_many_users: true, ..super::plan::empty() };
            match host.try_plan(&plan).await {
                Ok(()) => host.has_many_users = true,
                Err(why) => host.limitations.push(remedies::with_one_user(&why.to_string())),
            }
        }
        Ok(host)
    }

    /// Runs a plan without a command to its end, in a sandbox like that of an instance.
    pub(super) async fn try_plan(&self, plan: &Plan) -> io::Result<()> {
        let mut trial = self.prepare().await?;
        let tried = trial.run_to_end(plan).await;
        trial.folder.remove().await;
        tried
    }

    /// What a successful trial has shown.
    pub(super) fn proven(&self) -> Proven {
        let mut facts = vec!["a sandbox starts".to_owned()];
        if !self.is_trial && self.cgroups.missing().is_empty() {
            let version = if crate::cgroup::is_v2() { 2 } else { 1 };
            facts.push(format!("cgroup v{version} limits memory, CPU and processes"));
        }
        if self.network.as_ref().is_some_and(|network| network.has_rules) {
            facts.push("sandboxes are isolated with nftables".to_owned());
        }
        Proven { facts, limitations: self.limitations.clone() }
    }

    /// A missing limit on swap does not count, because `memory_mb` still limits what a sandbox takes from the others.
    pub(super) fn missing_limits(&self) -> Option<Finding> {
        let mut missing = self.cgroups.missing();
        missing.retain(|limit| *limit != "swap");
        (!missing.is_empty()).then(|| remedies::without_cgroups(&missing))
    }

    /// Fails while the firewall rules cannot be set.
    pub(super) async fn require_firewall(&self) -> Result<(), EngineError> {
        match &self.network {
            Some(network) if !self.settings.is_trusted => {
                network.firewall.require().await.map_err(EngineError::unfiltered)
            }
            _ => Ok(()),
        }
    }

    /// Whether the user of an image can write to its writable layer. Without root, all files are the node's and the function's.
    pub(super) fn has_writable_images(&self) -> bool {
        self.has_many_users || self.copy.is_some()
    }

    pub(super) async fn take(&self) -> io::Result<PreparedSandbox> {
        self.taken.notify_one();
        loop {
            let Some(sandbox) = self.prepared.lock().pop() else { break };
            // It may have been killed while it waited, and the uplink may have changed.
            if sandbox.socket.try_read(&mut [0]).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
                && sandbox.mtu == self.network.as_ref().map(Network::mtu)
            {
                return Ok(sandbox);
            }
            sandbox.folder.remove().await;
        }
        self.prepare().await
    }

    /// Never returns.
    pub(super) async fn keep_prepared(self: Arc<Self>) {
        loop {
            while self.prepared.lock().len() < self.settings.prepared {
                match self.prepare().await {
                    Ok(sandbox) if self.building.is_closed() => sandbox.folder.remove().await,
                    Ok(sandbox) => self.prepared.lock().push(sandbox),
                    // The next launch will report it.
                    Err(_) => break,
                }
            }
            self.taken.notified().await;
            sleep(REPLACE_AFTER).await;
        }
    }

    /// Removes the prepared sandboxes, and prepares no more.
    pub(super) async fn retire(&self) {
        self.building.close();
        *self.spawner.lock() = None;
        let prepared = std::mem::take(&mut *self.prepared.lock());
        futures_util::future::join_all(prepared.iter().map(|sandbox| sandbox.folder.remove())).await;
    }

    async fn prepare(&self) -> io::Result<PreparedSandbox> {
        let _turn = self.building.acquire().await.map_err(|_| io::Error::other("the node is stopping"))?;
        let mut attempts = 0;
        loop {
            let folder = Folder::new(&self.settings.folder, &self.cgroups);
            let built =
                timeout(STEP_LIMIT, self.build(folder.clone())).await.unwrap_or_else(|late| Err(late.into()));
            attempts += 1;
            if built.is_err() {
                folder.remove().await;
                // Another node has removed the parent while it was empty.
                if self.cgroups.is_gone() {
                    Cgroups::parent(self.settings.memory_max_mb).await;
                }
            }
            if built.is_ok() || attempts == ATTEMPTS {
                return built;
            }
        }
    }

    async fn build(&self, folder: Folder) -> io::Result<PreparedSandbox> {
        let isolation = self.network.as_ref().zip(self.user_ids.as_ref());
        let link = isolation.map(|(network, ids)| network.new_link(ids.count()));
        let address = link.as_ref().map(|link| link.address);
        let mtu = link.as_ref().and_then(|link| link.mtu);
        // No other sandbox of this host has the same address.
        let host_user = self.user_ids.as_ref().zip(address).map(|(ids, address)| ids.of(address.to_bits()));
        let is_trial = self.is_trial;
        let (socket, theirs) = std::os::unix::net::UnixStream::pair()?;
        let (mut sandbox, [stdout, stderr]) = blocking(move || {
            folder.create()?;
            let (outputs, writers) = folder.pipes()?;
            let setup = Setup {
                folder: folder.path.clone(),
                cgroups: folder.cgroups.create()?,
                host_user,
                link,
                is_trial,
            };
            io::Write::write_all(&mut &socket, &line(&setup)?)?;
            socket.set_nonblocking(true)?;
            let socket = UnixStream::from_std(socket)?;
            Ok((PreparedSandbox { folder, outputs, address, resolver: None, mtu, socket }, writers))
        })
        .await?;
        self.spawn([theirs.as_fd(), stdout.as_fd(), stderr.as_fd()])?;
        drop((theirs, stdout, stderr));
        match sandbox.answer().await?.as_str() {
            "\n" if address.is_none() => Ok(sandbox),
            "\n" => {
                let resolver = Some(Resolver::start(&sandbox.folder.network().await?).await?);
                Ok(PreparedSandbox { resolver, ..sandbox })
            }
            "" => Err(io::Error::other("the sandbox exited before its setup was complete")),
            failure => Err(io::Error::other(serde_json::from_str::<Failure>(failure)?.reason)),
        }
    }

    /// Starts the spawner if there is none, or if it was killed.
    fn spawn(&self, files: [BorrowedFd<'_>; 3]) -> io::Result<()> {
        let mut spawner = self.spawner.lock();
        if spawner.as_ref().is_some_and(|running| running.spawn(files).is_ok()) {
            return Ok(());
        }
        let program = match &self.copy {
            Some(copy) => {
                // The seals do not cover the mode.
                copy.set_permissions(Permissions::from_mode(0o500))?;
                Command::new(format!("/proc/self/fd/{}", copy.as_raw_fd()))
            }
            None => Command::new(&self.settings.program),
        };
        spawner.insert(Spawner::start(program)?).spawn(files)
    }
}

impl PreparedSandbox {
    /// Returns when the program runs.
    pub(super) async fn run(&mut self, plan: &Plan) -> Result<(), EngineError> {
        let operation = "start the sandbox";
        let exchange = async {
            self.socket.write_all(&line(plan)?).await?;
            self.answer().await
        };
        let answer = timeout(STEP_LIMIT, exchange).await.map_err(|_| EngineError::Deadline { operation })?;
        match serde_json::from_str(&answer.map_err(refused(operation))?).ok() {
            None => Ok(()),
            Some(Failure { is_program: true, reason }) => Err(EngineError::NoSuchProgram {
                program: plan.command[0].clone(),
                source: io::Error::other(reason).into(),
            }),
            Some(Failure { reason, .. }) => Err(refused(operation)(io::Error::other(reason))),
        }
    }

    /// The socket also closes if the sandbox is killed, so only its exit code shows that a trial has succeeded.
    async fn run_to_end(&mut self, plan: &Plan) -> io::Result<()> {
        self.folder.cgroups.limit(TRIAL_MEMORY_MB, TRIAL_CPU_MILLIS)?;
        self.run(plan).await.map_err(|error| io::Error::other(error.reason()))?;
        let mut output = Vec::new();
        timeout(STEP_LIMIT, self.outputs[0].read_to_end(&mut output)).await??;
        match self.folder.ended() {
            ExitRecord { code: Some(0), .. } => Ok(()),
            ExitRecord { signal: Some(signal), .. } => {
                Err(io::Error::other(format!("the sandbox was killed by signal {signal}")))
            }
            _ => Err(io::Error::other("the sandbox exited before its setup was complete")),
        }
    }

    async fn answer(&mut self) -> io::Result<String> {
        let mut line = String::new();
        BufReader::new(&mut self.socket).read_line(&mut line).await?;
        Ok(line)
    }
}

fn line(message: &impl serde::Serialize) -> io::Result<Vec<u8>> {
    Ok((serde_json::to_string(message)? + "\n").into_bytes())
}

fn sealed_copy(program: &Path) -> io::Result<File> {
    let mut copy = File::from(rustix::fs::memfd_create(
        muster_sandbox::PROGRAM,
        MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING,
    )?);
    io::copy(&mut File::open(program)?, &mut copy)?;
    rustix::fs::fcntl_add_seals(
        &copy,
        SealFlags::WRITE | SealFlags::GROW | SealFlags::SHRINK | SealFlags::SEAL,
    )?;
    Ok(copy)
}
