//! The process that owns the [shared cluster](super::SharedCluster), because each test is a process of its own.
//!
//! The tests of a run meet at an abstract Unix socket, which leaves no file. The test that can bind it starts its own
//! binary again as the keeper, with the socket as stdin. A test stays connected while it uses the cluster. It gets one
//! line of JSON when it connects, and one after it has closed its side.
//!
//! The keeper ends when no test is connected, and either the run has ended or no test has come for a while. If the keeper
//! is killed, the guard of its cluster cleans up.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;
use std::{env, thread};

use anyhow::{Context, Result, ensure};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use muster_testing::wait::{PermanentError, stays, until};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};

use super::{Cluster, Settings, programs};

/// The keeper's first argument. The second one is the id of the process that runs the tests.
const FLAG: &str = "--keep-shared-cluster";
/// An idle cluster uses CPU time and a permit, so it is cheaper to start another one later.
const IDLE_MAX: Duration = Duration::from_secs(15);

/// Has no key, because any user of the machine can connect.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Welcome {
    pub(super) dir: PathBuf,
    pub(super) addresses: BTreeMap<u64, String>,
    pub(super) prefix: String,
    pub(super) is_patient: bool,
}

/// The condition of the cluster after a test.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) problems: Vec<String>,
    pub(super) log_tails: String,
}

/// Runs the keeper to its end if this process was started as one.
pub fn run_if_requested() -> Option<ExitCode> {
    let mut arguments = env::args().skip(1);
    arguments.next().filter(|flag| flag == FLAG)?;
    let runner = Path::new("/proc").join(arguments.next()?);
    Some(keep(&runner).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS))
}

/// Connects to the keeper of this run, and starts it if there is none.
pub(super) fn connect() -> Result<net::UnixStream> {
    let run = programs::TestRun::current();
    let address = net::SocketAddr::from_abstract_name(format!("muster-chaos-{}", run.id))?;
    let bound = net::UnixListener::bind_addr(&address);
    let stream = net::UnixStream::connect_addr(&address);
    match bound {
        Ok(listener) => spawn(listener, run.pid).context("cannot start the keeper")?,
        Err(error) if error.kind() == ErrorKind::AddrInUse => {}
        Err(error) => return Err(error).context("cannot bind the keeper's socket"),
    }
    Ok(stream?)
}

fn spawn(listener: net::UnixListener, runner: u32) -> io::Result<()> {
    let mut keeper = Command::new(env::current_exe()?)
        .args([FLAG, &runner.to_string()])
        .env("MUSTER_BIN_DIR", programs::built())
        // A runner signals the process group of a test, and waits until its pipes are closed.
        .process_group(0)
        .stdin(OwnedFd::from(listener))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    thread::spawn(move || keeper.wait());
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn keep(runner: &Path) -> Result<()> {
    let listener = net::UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    listener.set_nonblocking(true)?;
    let listener = UnixListener::from_std(listener)?;
    let cluster = Cluster::start(Settings::shipped().patient()).await;
    let is_running = || async {
        ensure!(runner.exists());
        Ok(())
    };
    let mut tests = FuturesUnordered::new();
    for number in 1_u64.. {
        tokio::select! {
            biased;
            accepted = listener.accept() => tests.push(serve(&cluster, accepted?.0, format!("t{number}-"))),
            // A test that was killed reads no report.
            _served = tests.next(), if !tests.is_empty() => {}
            _idle_or_ended = stays("the run continues", IDLE_MAX, is_running), if tests.is_empty() => break,
        }
    }
    Ok(())
}

async fn serve(cluster: &Result<Cluster>, mut test: UnixStream, prefix: String) -> Result<()> {
    let welcome = cluster.as_ref().map_err(|error| format!("{error:#}")).map(|cluster| Welcome {
        dir: cluster.dir().to_owned(),
        addresses: cluster.numbers().into_iter().map(|n| (n, cluster.address(n).to_owned())).collect(),
        prefix: prefix.clone(),
        is_patient: cluster.is_patient,
    });
    send(&mut test, &welcome).await?;
    let Ok(cluster) = cluster else { return Ok(()) };
    let _closed = test.read_u8().await;
    // Before the deletions push the lines of the test out.
    let log_tails = cluster.log_tails();
    let deleted = until("the names of the test are deleted", || delete_names(cluster, &prefix)).await;
    let mut problems = cluster.panics();
    problems.extend(deleted.err().map(|error| format!("{error:#}")));
    send(&mut test, &Report { problems, log_tails }).await
}

async fn send(test: &mut UnixStream, message: &impl Serialize) -> Result<()> {
    Ok(test.write_all((serde_json::to_string(message)? + "\n").as_bytes()).await?)
}

/// Fails at once if a node has ended.
async fn delete_names(cluster: &Cluster, prefix: &str) -> Result<()> {
    for (n, node) in &cluster.nodes {
        if let Some(status) = node.ended()? {
            return Err(PermanentError(format!("node {n} ended with {status}")).into());
        }
    }
    let client = cluster.client();
    for function in client.functions().await?.iter().filter(|one| one.name.starts_with(prefix)) {
        client.delete_function(&function.name, true).await?;
    }
    for secret in client.secrets().await?.iter().filter(|one| one.name.starts_with(prefix)) {
        client.delete_secret(&secret.name, true).await?;
    }
    for account in client.accounts().await?.iter().filter(|one| one.name.starts_with(prefix)) {
        client.delete_account(&account.name).await?;
    }
    Ok(())
}
