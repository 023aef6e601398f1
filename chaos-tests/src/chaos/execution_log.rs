//! Records how often each invocation was executed. Functions that run as processes write to files, containers send a message to
//! a collector on this host. In both cases the record is complete before the function does anything else.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use muster_api::FunctionSpec;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, UnixListener};
use tokio::process::Command;
use tokio::task::JoinSet;
use tokio_util::net::Listener;
use tokio_util::task::AbortOnDropHandle;

use super::recorder;
use crate::functions;

/// The environment variable of `faulty` in mode `record` with the collector's address.
pub(super) const COLLECTOR_VARIABLE: &str = "COLLECTOR";

/// Where executions are recorded.
#[derive(Debug)]
pub enum ExecutionLog {
    /// In this folder, with one file for each instance.
    Files(PathBuf),
    /// At the collector, by instances of this image or else of the program.
    Collected { image: Option<String>, collector: Collector },
}

impl ExecutionLog {
    /// Prepares the folder or starts the collector. With Docker, `image` is an image of `faulty`.
    ///
    /// # Errors
    /// If the folder or the collector's port is not available.
    pub async fn take(dir: &Path, image: Option<&str>) -> Result<Self> {
        let Some(image) = image else {
            let dir = dir.join("executions");
            std::fs::create_dir(&dir).context("cannot make a folder for executions")?;
            return Ok(ExecutionLog::Files(dir));
        };
        let collector = Collector::start().await?;
        Ok(ExecutionLog::Collected { image: Some(image.to_owned()), collector })
    }

    /// Starts the collector in a folder that sandboxes see. They cannot reach a port of this host.
    ///
    /// # Errors
    /// If its socket cannot be created.
    pub fn for_sandboxes(shared: &Path) -> Result<Self> {
        let path = shared.join("collector");
        let listener = open_socket(&path)?;
        Ok(ExecutionLog::Collected {
            image: None,
            collector: Collector::with(listener, path.display().to_string()),
        })
    }

    /// The spec of the function that records its executions.
    ///
    /// # Errors
    /// If its program cannot be copied.
    pub fn function(&self) -> Result<FunctionSpec> {
        match self {
            ExecutionLog::Files(dir) => recorder::spec(dir),
            ExecutionLog::Collected { collector, .. } => {
                let mut spec = self.faulty("record");
                spec.env.insert(COLLECTOR_VARIABLE.into(), collector.address.clone());
                Ok(spec)
            }
        }
    }

    /// The start-up timeout of instances. It is long with Docker, because all nodes share one engine, and launches that are
    /// given up and repeated would overload it.
    pub fn startup_timeout_ms(&self) -> u64 {
        match self {
            ExecutionLog::Files(_) | ExecutionLog::Collected { image: None, .. } => 6_000,
            ExecutionLog::Collected { .. } => 20_000,
        }
    }

    /// The function `faulty` in one of its modes.
    pub fn faulty(&self, mode: &str) -> FunctionSpec {
        match self {
            ExecutionLog::Files(_) | ExecutionLog::Collected { image: None, .. } => functions::faulty(mode),
            ExecutionLog::Collected { image: Some(image), .. } => functions::faulty_image(image, mode),
        }
    }

    /// How often each token was executed.
    ///
    /// # Errors
    /// If the records cannot be read.
    pub fn executions(&self) -> Result<BTreeMap<u64, u64>> {
        match self {
            ExecutionLog::Files(dir) => recorder::executions(dir),
            ExecutionLog::Collected { collector, .. } => Ok(collector.counts().clone()),
        }
    }
}

/// Receives one token per connection and acknowledges it after it was counted.
#[derive(Debug)]
pub struct Collector {
    address: String,
    counts: Arc<Mutex<BTreeMap<u64, u64>>>,
    _serving: AbortOnDropHandle<()>,
}

impl Collector {
    async fn start() -> Result<Self> {
        Self::on(bridge().await?).await
    }

    async fn on(address: IpAddr) -> Result<Self> {
        let listener = TcpListener::bind((address, 0)).await.context("cannot open the collector's port")?;
        let address = listener.local_addr().context("the collector has no address")?;
        Ok(Self::with(listener, address.to_string()))
    }

    fn with(listener: impl Listener<Io: Send + Unpin, Addr: Send> + Send + 'static, address: String) -> Self {
        let counts = Arc::default();
        let shared = Arc::clone(&counts);
        let serving = tokio::spawn(serve(listener, move |stream| take(stream, Arc::clone(&shared))));
        Collector { address, counts, _serving: AbortOnDropHandle::new(serving) }
    }

    fn counts(&self) -> MutexGuard<'_, BTreeMap<u64, u64>> {
        self.counts.lock()
    }
}

/// This host's address in Docker's default network, which containers of all networks can reach.
pub(super) async fn bridge() -> Result<IpAddr> {
    let format = "{{(index .IPAM.Config 0).Subnet}}";
    let output = Command::new("docker")
        .args(["network", "inspect", "bridge", "--format", format])
        .stdin(Stdio::null())
        .output()
        .await
        .context("cannot run docker")?;
    ensure!(
        output.status.success(),
        "Docker has no default network: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    let subnet = String::from_utf8_lossy(&output.stdout);
    let subnet = subnet.split('/').next().unwrap_or_default().trim();
    let subnet: Ipv4Addr = subnet.parse().with_context(|| format!("Docker's network is `{subnet}`"))?;
    // Connecting a UDP socket sends nothing. It only selects the source address for this network.
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).context("no socket")?;
    let inside = Ipv4Addr::from_bits(subnet.to_bits() + 2);
    socket.connect((inside, 9)).context("there is no route to Docker's network")?;
    Ok(socket.local_addr().context("this host has no address in Docker's network")?.ip())
}

/// A socket to which instances of any user can connect.
pub(super) fn open_socket(path: &Path) -> Result<UnixListener> {
    let listener = UnixListener::bind(path).context("cannot open the collector's socket")?;
    std::fs::set_permissions(path, Permissions::from_mode(0o666))?;
    Ok(listener)
}

pub(super) async fn serve<L: Listener, F>(mut listener: L, take: impl Fn(L::Io) -> F)
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                if let Ok((stream, _)) = accepted {
                    connections.spawn(take(stream));
                }
            }
            Some(_ended) = connections.join_next() => {}
        }
    }
}

/// An incomplete message is not acknowledged, and its function has done nothing yet.
async fn take(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    counts: Arc<Mutex<BTreeMap<u64, u64>>>,
) -> Result<()> {
    let mut stream = BufReader::new(stream);
    let mut line = String::new();
    stream.read_line(&mut line).await?;
    let token: u64 = line.strip_suffix('\n').context("an incomplete message")?.parse()?;
    *counts.lock().entry(token).or_default() += 1;
    stream.write_all(b"+").await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn only_complete_messages_are_counted_and_acknowledged() {
        let collector = Collector::on([127, 0, 0, 1].into()).await.unwrap();
        for (sent, acknowledged) in
            [("3\n", true), ("3\n", true), ("4\n", true), ("4", false), ("x\n", false)]
        {
            let mut stream = tokio::net::TcpStream::connect(&collector.address).await.unwrap();
            stream.write_all(sent.as_bytes()).await.unwrap();
            stream.shutdown().await.unwrap();
            let mut answer = Vec::new();
            stream.read_to_end(&mut answer).await.unwrap();
            assert_eq!(answer == b"+", acknowledged, "{sent:?}");
        }
        assert_eq!(*collector.counts(), BTreeMap::from([(3, 2), (4, 1)]));
    }
}
