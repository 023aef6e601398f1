//! The folder of one sandbox. Through it, every run of the node finds the sandbox, without relying on a process id.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_core::units::Millis;
use muster_hostnet::gate::Gate;
use muster_hostnet::names::Resolver;
use muster_hostnet::network::Network;
use muster_sandbox::{CHECK_LIMIT, CONTROL, ENDED, ExitRecord, HEALTH, OUTPUTS, Request};
use nix::sys::stat::Mode;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::net::unix::pipe;
use tokio::time::{sleep, timeout};

use super::cgroups::Cgroups;
use super::steps::{STEP_LIMIT, blocking};
use super::store::Key;
use crate::health::{self, Health};
use crate::logs::Origin;

/// The number is the version of the format of the folders in it.
const PARENT: &str = "sandboxes-1";
const CGROUPS: &str = "cgroups.json";
pub(super) const OCCUPANT: &str = "instance.json";
/// Exists while the instance may be paused.
const PAUSED: &str = "paused";
const REMOVE_PAUSE: Duration = Duration::from_millis(5);

/// Stdout and stderr.
pub(super) type Outputs = [pipe::Receiver; 2];

#[derive(Clone, Debug)]
pub(super) struct Folder {
    pub(super) path: PathBuf,
    pub(super) cgroups: Cgroups,
}

/// The instance in a sandbox.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Occupant {
    pub(super) origin: Origin,
    pub(super) address: SocketAddr,
    pub(super) image: Option<Key>,
    /// The package of its mounts.
    #[serde(default)]
    pub(super) files: Option<Key>,
    /// The port of the server behind its OpenFaaS watchdog.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) upstream_port: Option<u16>,
    /// The time between SIGTERM and SIGKILL after a crash, and if the sandbox is removed without its node.
    #[serde(default)]
    pub(super) time_to_save: Millis,
}

impl Folder {
    /// The sandboxes of an engine. Creates the engine's folder if there is none.
    pub(super) fn all(engine: &Path) -> io::Result<Vec<Folder>> {
        DirBuilder::new().recursive(true).mode(0o700).create(engine.join(PARENT))?;
        let open = |path: PathBuf| Folder { cgroups: read(&path.join(CGROUPS)).unwrap_or_default(), path };
        fs::read_dir(engine.join(PARENT))?.map(|entry| Ok(open(entry?.path()))).collect()
    }

    /// Records the parent of an engine's cgroups, for [`Folder::remove_parent`].
    pub(super) fn record_parent(engine: &Path, parent: &Cgroups) -> io::Result<()> {
        fs::write(engine.join(CGROUPS), json!(parent).to_string())
    }

    pub(super) async fn remove_parent(engine: &Path) {
        read::<Cgroups>(&engine.join(CGROUPS)).unwrap_or_default().remove_parent().await;
    }

    /// Chooses the path and cgroups of a new sandbox, without creating them.
    pub(super) fn new(engine: &Path, cgroups: &Cgroups) -> Folder {
        let name = format!("{:016x}", muster_util::random::id());
        Folder { path: engine.join(PARENT).join(&name), cgroups: cgroups.child(&name) }
    }

    pub(super) fn create(&self) -> io::Result<()> {
        fs::create_dir(&self.path)?;
        fs::write(self.path.join(CGROUPS), json!(self.cgroups).to_string())?;
        for pipe in OUTPUTS.map(|name| self.path.join(name)) {
            nix::unistd::mkfifo(&pipe, Mode::empty())?;
            // So that the function can open `/dev/stdout`. Other users cannot enter the folder above.
            fs::set_permissions(pipe, Permissions::from_mode(0o622))?;
        }
        Ok(())
    }

    pub(super) fn occupant(&self) -> Option<Occupant> {
        read(&self.path.join(OCCUPANT))
    }

    pub(super) fn occupy(&self, occupant: &Occupant) -> io::Result<()> {
        fs::write(self.path.join(OCCUPANT), json!(occupant).to_string())
    }

    pub(super) fn ended(&self) -> ExitRecord {
        read(&self.path.join(ENDED)).unwrap_or_default()
    }

    pub(super) fn paused_marker(&self) -> PathBuf {
        self.path.join(PAUSED)
    }

    pub(super) fn outputs(&self) -> io::Result<Outputs> {
        // A pipe reports its end only after it has had a writer.
        self.pipes().map(|(outputs, _writers)| outputs)
    }

    /// Both ends of stdout and stderr.
    pub(super) fn pipes(&self) -> io::Result<(Outputs, [File; 2])> {
        let paths = OUTPUTS.map(|name| self.path.join(name));
        let [stdout, stderr] = paths.each_ref().map(|path| pipe::OpenOptions::new().open_receiver(path));
        let readers = [stdout?, stderr?];
        let [stdout, stderr] = paths.map(|path| File::options().write(true).open(path));
        Ok((readers, [stdout?, stderr?]))
    }

    /// Returns the answer of the sandbox's first process. It is empty if the sandbox has ended.
    pub(super) async fn ask(&self, request: Request) -> io::Result<String> {
        let mut answer = String::new();
        let exchange = async {
            let mut socket = self.connect().await?;
            socket.write_all(format!("{}\n", json!(request)).as_bytes()).await?;
            socket.read_to_string(&mut answer).await
        };
        use ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, NotFound};
        match timeout(STEP_LIMIT, exchange).await? {
            Err(error)
                if !matches!(error.kind(), BrokenPipe | ConnectionRefused | ConnectionReset | NotFound) =>
            {
                Err(error)
            }
            _ => Ok(answer),
        }
    }

    pub(super) async fn check_health(&self) -> io::Result<Health> {
        let mut answer = Vec::new();
        let mut checker = self.connect_to(HEALTH).await?.take(health::OUTPUT_MAX_BYTES);
        // A check that was given up may still run, and this one waits for it.
        timeout(2 * CHECK_LIMIT + STEP_LIMIT, checker.read_to_end(&mut answer)).await??;
        let end = answer.iter().rposition(|byte| *byte == b'\n').ok_or(ErrorKind::UnexpectedEof)?;
        if checker.limit() == 0 {
            return Ok(Health::Failed(format!("it printed more than {} bytes", health::OUTPUT_MAX_BYTES)));
        }
        Ok(Health::of(String::from_utf8_lossy(&answer[end..]).trim().parse().ok(), &answer[..end]))
    }

    async fn connect(&self) -> io::Result<UnixStream> {
        self.connect_to(CONTROL).await
    }

    async fn connect_to(&self, socket: &str) -> io::Result<UnixStream> {
        // The path of a socket can have only 107 bytes.
        let folder = File::open(&self.path)?;
        UnixStream::connect(format!("/proc/self/fd/{}/{socket}", folder.as_raw_fd())).await
    }

    pub(super) async fn first_process(&self) -> io::Result<i32> {
        Ok(self.connect().await?.peer_cred()?.pid().ok_or(ErrorKind::NotFound)?)
    }

    /// The network namespace of the sandbox's first process.
    pub(super) async fn network(&self) -> io::Result<File> {
        let pid = self.first_process().await?;
        let namespace = File::open(format!("/proc/{pid}/ns/net"))?;
        // It still runs, so the id was not that of another process.
        self.connect().await.map(|_| namespace)
    }

    pub(super) async fn gate(&self, network: &Network, resolver: Option<&Resolver>) -> io::Result<Gate> {
        Ok(Gate::new(self.network().await?, self.path.join(OUTPUTS[1]), network, resolver))
    }

    /// Asks an instance with a volume to exit, and waits for that until its time has passed. For a sandbox that no engine follows.
    pub(super) async fn let_save(&self) {
        let time = self.occupant().map_or(Millis::ZERO, |occupant| occupant.time_to_save);
        if time == Millis::ZERO {
            return;
        }
        let _killed_afterwards = timeout(time.to_duration(), self.terminate()).await;
    }

    /// Returns when the sandbox has ended. Its output is discarded, because a full pipe would block it.
    async fn terminate(&self) -> io::Result<()> {
        let outputs = self.outputs()?;
        super::freezer::thaw(self)?;
        self.ask(Request::Terminate).await?;
        futures_util::future::try_join_all(outputs.map(discard)).await.map(drop)
    }

    /// Kills the sandbox, and removes its cgroups and this folder. After a failure, the next start of the node tries again.
    pub(super) async fn remove(&self) {
        let removing = async {
            self.ask(Request::Kill).await?;
            loop {
                let folder = self.clone();
                let remove = move || {
                    folder.cgroups.remove()?;
                    super::freezer::remove(&folder)?;
                    fs::remove_dir_all(&folder.path)
                };
                match blocking(remove).await {
                    Err(error) if error.kind() == ErrorKind::ResourceBusy => sleep(REMOVE_PAUSE).await,
                    Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
                    removed => return removed,
                }
            }
        };
        if let Err(error) = timeout(STEP_LIMIT, removing).await.unwrap_or_else(|elapsed| Err(elapsed.into()))
        {
            tracing::warn!(folder = %self.path.display(), %error, "a sandbox cannot be removed");
        }
    }
}

async fn discard(mut output: pipe::Receiver) -> io::Result<u64> {
    tokio::io::copy(&mut output, &mut tokio::io::sink()).await
}

pub(super) fn read<T: DeserializeOwned>(file: &Path) -> Option<T> {
    serde_json::from_slice(&fs::read(file).ok()?).ok()
}
