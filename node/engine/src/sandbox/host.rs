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

use muster_sandbox::{Failure, Plan, Setup, Spawner};
use parking_lot::Mutex;
use rustix::fs::{MemfdFlags, SealFlags};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{sleep, timeout};

use super::SandboxSettings;
use super::cgroups::Cgroups;
use super::folder::{Folder, Outputs};
use super::network::{self, Network};
use super::steps::{STEP_LIMIT, blocking, random, refused};
use crate::error::EngineError;

/// Each sandbox has a user of its own on the host, from this number on. systemd leaves this range unused.
const FIRST_USER: u32 = 0x7000_0000;
/// Attempts to prepare a sandbox. Its random address may be taken.
const ATTEMPTS: usize = 5;
/// Sandboxes that are built at the same time. More would only wait for locks in the kernel.
const BUILDING_MAX: usize = 8;
/// A used sandbox is replaced after this time, so that the work does not slow down the cold start.
const REPLACE_AFTER: Duration = Duration::from_millis(30);

#[derive(Debug)]
pub(super) struct Host {
    pub(super) settings: SandboxSettings,
    pub(super) network: Option<Network>,
    pub(super) limitations: Vec<String>,
    /// Whether an image gets a range of user ids.
    pub(super) has_many_users: bool,
    cgroups: Cgroups,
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
    socket: UnixStream,
}

impl Host {
    pub(super) async fn examine(settings: &SandboxSettings) -> io::Result<Host> {
        let is_root = nix::unistd::geteuid().is_root();
        let network = if is_root {
            Network::open(settings.network, &settings.folder).await
        } else {
            Err(io::Error::other("the node is not root"))
        };
        let cgroups = Cgroups::parent();
        let mut limitations = Vec::new();
        match &network {
            Ok(_) if network::name_servers().is_none() => {
                limitations
                    .push("sandboxes cannot look up names: the host's name servers are local".to_owned());
            }
            Ok(_) => {}
            Err(why) if is_root => {
                return Err(io::Error::other(format!(
                    "cannot isolate their network, which needs iptables: {why}"
                )));
            }
            Err(why) => limitations.push(format!("sandboxes share the host's network: {why}")),
        }
        if let missing @ [_, ..] = &cgroups.missing()[..] {
            limitations.push(format!(
                "sandboxes have no limit on {}: the node may not use these cgroups",
                missing.join(", ")
            ));
        }
        let mut host = Host {
            copy: if is_root { None } else { Some(sealed_copy(&settings.program)?) },
            settings: settings.clone(),
            network: network.ok(),
            limitations,
            has_many_users: false,
            cgroups,
            spawner: Mutex::default(),
            prepared: Mutex::default(),
            taken: Notify::new(),
            building: Semaphore::new(BUILDING_MAX),
        };
        host.try_plan(&super::plan::empty()).await?;
        if is_root {
            let layer = tempfile::tempdir_in(&settings.folder)?;
            let plan =
                Plan { layers: vec![layer.path().to_owned()], has_many_users: true, ..super::plan::empty() };
            match host.try_plan(&plan).await {
                Ok(()) => host.has_many_users = true,
                Err(why) => host.limitations.push(format!(
                    "images have one user, who can write only to /tmp and volumes (more need Linux 5.19): {why}"
                )),
            }
        }
        Ok(host)
    }

    async fn try_plan(&self, plan: &Plan) -> io::Result<()> {
        let mut trial = self.prepare().await?;
        let tried = trial.run(plan).await;
        trial.folder.remove().await;
        tried.map_err(|error| io::Error::other(error.reason()))
    }

    /// Whether the user of an image can write to its writable layer. Without root, all files are the node's and the function's.
    pub(super) fn has_writable_images(&self) -> bool {
        self.has_many_users || self.copy.is_some()
    }

    pub(super) async fn take(&self) -> io::Result<PreparedSandbox> {
        self.taken.notify_one();
        loop {
            let Some(sandbox) = self.prepared.lock().pop() else { break };
            // It may have been killed while it waited.
            if sandbox.socket.try_read(&mut [0]).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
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
            }
            if built.is_ok() || attempts == ATTEMPTS {
                return built;
            }
        }
    }

    async fn build(&self, folder: Folder) -> io::Result<PreparedSandbox> {
        let link = self.network.as_ref().map(Network::new_link);
        let address = link.as_ref().map(|link| link.address);
        // No other sandbox of this host has the same address.
        let host_user = self
            .copy
            .is_none()
            .then(|| FIRST_USER + address.map_or_else(random, Ipv4Addr::to_bits) % (1 << 24));
        let (socket, theirs) = std::os::unix::net::UnixStream::pair()?;
        let (mut sandbox, [stdout, stderr]) = blocking(move || {
            folder.create()?;
            let (outputs, writers) = folder.pipes()?;
            let setup =
                Setup { folder: folder.path.clone(), cgroups: folder.cgroups.create()?, host_user, link };
            io::Write::write_all(&mut &socket, &line(&setup)?)?;
            socket.set_nonblocking(true)?;
            Ok((PreparedSandbox { folder, outputs, address, socket: UnixStream::from_std(socket)? }, writers))
        })
        .await?;
        self.spawn([theirs.as_fd(), stdout.as_fd(), stderr.as_fd()])?;
        drop((theirs, stdout, stderr));
        match sandbox.answer().await?.as_str() {
            "\n" => Ok(sandbox),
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
