//! The guard of an engine: a process that outlives the node, and freezes each instance whose lease has expired.
//!
//! The node sends one request per connection to a socket in the guard's working directory, so a renewal writes to no disk. It
//! starts a guard when none listens, and the guard exits when it has nothing left to freeze. Only the node resumes instances.
//! A guard outlives an upgrade too, so the requests must stay compatible.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use muster_core::ids::{ClusterId, InstanceId};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use crate::{Engine, EngineError};

/// The first argument of a guard. The second is its [`Site`].
pub(crate) const ARGUMENT: &str = "--guard";
const SOCKET: &str = "guard.sock";
/// How often the guard checks the leases, and how long it waits for a request that has begun.
const CHECK_EVERY: Duration = Duration::from_millis(250);
const ANSWER_LIMIT: Duration = Duration::from_secs(2);
/// How often a request is sent again before the guard counts as failing.
const REPEATS_MAX: usize = 3;
const START_LIMIT: Duration = Duration::from_secs(5);
const START_POLL: Duration = Duration::from_millis(5);
/// The pause after a guard has failed to start.
const RETRY_PAUSE: Duration = Duration::from_secs(30);

static PROGRAM: OnceLock<PathBuf> = OnceLock::new();

/// The node's handle to a guard, which need not run.
#[derive(Debug)]
pub struct Guard {
    pub(crate) program: PathBuf,
    pub(crate) directory: PathBuf,
    /// When the last start has failed. Locked during a renewal.
    failed_at: Mutex<Option<Instant>>,
    is_failing: AtomicBool,
}

/// Where a guard finds the instances.
#[derive(Serialize, Deserialize)]
pub(crate) enum Site {
    /// In its working directory.
    Sandboxes,
    Processes(PathBuf),
    Containers {
        cluster: ClusterId,
        socket: String,
    },
}

#[derive(Serialize, Deserialize)]
enum Request {
    Renew { instances: Vec<InstanceId>, until: Duration },
    Exit,
}

/// The clock of leases: the time since the host's boot, including suspensions. Setting the date does not change it.
pub fn now() -> Duration {
    clock_gettime(ClockId::Boottime).try_into().expect("the time since the boot is not negative")
}

/// Becomes a guard or a firewall's keeper and never returns, if this process was started as one. Call it early in `main`.
pub fn run_if_asked() {
    muster_hostnet::firewall::keeper::run_if_asked();
    let mut arguments = std::env::args_os().skip(1);
    if arguments.next().is_none_or(|first| first != ARGUMENT) {
        PROGRAM.get_or_init(|| std::env::current_exe().unwrap_or_default());
        return;
    }
    // Whoever kills the node by its name must not hit the guard.
    let _keeps_its_name = nix::sys::prctl::set_name(c"muster-guard");
    let site = arguments.next().unwrap_or_default();
    std::process::exit(i32::from(run(site.as_encoded_bytes()).is_err()))
}

/// The running binary, if it has called [`run_if_asked`].
pub fn own_program() -> Option<&'static Path> {
    PROGRAM.get().map(PathBuf::as_path)
}

/// Lets instances run until a time of [`now`]. Returns those that had no lease, and so may be frozen. After an error, any may be.
///
/// # Errors
/// If the engine's guard cannot be started, or does not respond.
pub async fn renew(
    engine: &dyn Engine,
    instances: Vec<InstanceId>,
    until: Duration,
) -> Result<Vec<InstanceId>, EngineError> {
    let Some(guard) = engine.guard() else { return Ok(Vec::new()) };
    let renewed = ask_or_start(engine, guard, &Request::Renew { instances, until }).await;
    guard.is_failing.store(renewed.is_err(), Relaxed);
    renewed
}

async fn ask_or_start(
    engine: &dyn Engine,
    guard: &Guard,
    request: &Request,
) -> Result<Vec<InstanceId>, EngineError> {
    let mut failed_at = guard.failed_at.lock().await;
    let mut answer = ask(&guard.directory, request).await;
    if is_absent(&answer) && failed_at.is_none_or(|at| at.elapsed() > RETRY_PAUSE) {
        DirBuilder::new().recursive(true).mode(0o700).create(&guard.directory).map_err(unreached)?;
        let started = engine.start_guard(guard).await;
        let began = Instant::now();
        while started.is_ok() && is_absent(&answer) && began.elapsed() < START_LIMIT {
            sleep(START_POLL).await;
            answer = ask(&guard.directory, request).await;
        }
        *failed_at = is_absent(&answer).then(Instant::now);
        started?;
    }
    answer.map_err(unreached)
}

impl Guard {
    /// `program` must call [`run_if_asked`].
    pub fn new(program: PathBuf, directory: PathBuf) -> Guard {
        Guard { program, directory, failed_at: Mutex::default(), is_failing: false.into() }
    }

    /// Whether the last renewal has failed.
    pub fn is_failing(&self) -> bool {
        self.is_failing.load(Relaxed)
    }

    /// Ends the guard without a freeze. Call it before all instances are stopped, so that they have time to save their data.
    pub async fn dismiss(&self) {
        dismiss(&self.directory).await;
    }

    pub(crate) fn spawn(&self, site: &Site) -> Result<(), EngineError> {
        let site = serde_json::to_string(site).map_err(|error| unreached(error.into()))?;
        let mut command = tokio::process::Command::new(&self.program);
        command.arg0("muster-guard").arg(ARGUMENT).arg(site).current_dir(&self.directory);
        command.env_clear().process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command.spawn().map(drop).map_err(unreached)
    }
}

pub(crate) async fn dismiss(directory: &Path) {
    let _none_runs = ask(directory, &Request::Exit).await;
}

pub(crate) fn unreached(error: io::Error) -> EngineError {
    EngineError::Refused { operation: "reach the guard", source: error.into() }
}

/// Whether no guard listens, or a new one has yet to set the mode of its socket.
fn is_absent(answer: &io::Result<Vec<InstanceId>>) -> bool {
    use ErrorKind::{ConnectionRefused, NotFound, PermissionDenied};
    answer
        .as_ref()
        .is_err_and(|error| matches!(error.kind(), ConnectionRefused | NotFound | PermissionDenied))
}

/// The guard cannot wait long for a request, because a node that hangs must not delay a freeze. So a node that was only slow
/// repeats a request that the guard has not read.
async fn ask(directory: &Path, request: &Request) -> io::Result<Vec<InstanceId>> {
    use ErrorKind::{BrokenPipe, ConnectionReset};
    for _ in 0..REPEATS_MAX {
        match ask_once(directory, request).await {
            Err(error) if matches!(error.kind(), BrokenPipe | ConnectionReset) => {}
            answer => return answer,
        }
    }
    ask_once(directory, request).await
}

async fn ask_once(directory: &Path, request: &Request) -> io::Result<Vec<InstanceId>> {
    let request = serde_json::to_vec(request)?;
    // The path of a socket can have only 107 bytes.
    let directory = File::open(directory)?;
    let mut guard = UnixStream::connect(format!("/proc/self/fd/{}/{SOCKET}", directory.as_raw_fd())).await?;
    guard.write_all(&request).await?;
    guard.shutdown().await?;
    let mut answer = Vec::new();
    timeout(ANSWER_LIMIT, guard.read_to_end(&mut answer)).await??;
    Ok(serde_json::from_slice(&answer)?)
}

fn run(site: &[u8]) -> io::Result<()> {
    let site: Site = serde_json::from_slice(site)?;
    // A second guard waits here, because it would take the socket of the first.
    let directory = File::open(".")?;
    directory.lock()?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(serve(site))
}

/// No renewal is answered during a freeze, so the node learns of each freeze after it has happened.
async fn serve(site: Site) -> io::Result<()> {
    let _is_the_first = fs::remove_file(SOCKET);
    let listener = UnixListener::bind(SOCKET)?;
    // The node may be another user. Nobody else can enter the directory.
    fs::set_permissions(SOCKET, Permissions::from_mode(0o666))?;
    let mut leases: BTreeMap<InstanceId, Duration> = BTreeMap::new();
    let mut needed_until = now() + START_LIMIT;
    while !leases.is_empty() || now() < needed_until {
        // Renewals go first, because they queue up while the guard gets no CPU time.
        let Ok(Ok((mut node, _))) = timeout(CHECK_EVERY, listener.accept()).await else {
            let expired: Vec<InstanceId> = leases.keys().copied().filter(|id| leases[id] <= now()).collect();
            if !expired.is_empty() && site.freeze(&expired).await {
                leases.retain(|id, _| !expired.contains(id));
            }
            continue;
        };
        let mut request = Vec::new();
        let _is_incomplete = timeout(CHECK_EVERY, node.read_to_end(&mut request)).await;
        match serde_json::from_slice::<Request>(&request) {
            Ok(Request::Renew { instances, until }) => {
                let mut lapsed = instances;
                lapsed.retain(|id| leases.insert(*id, until).is_none_or(|earlier| earlier <= now()));
                needed_until = until;
                let answer = serde_json::to_vec(&lapsed)?;
                let _node_is_gone = timeout(CHECK_EVERY, node.write_all(&answer)).await;
            }
            Ok(Request::Exit) => break,
            Err(_) => {}
        }
    }
    Ok(())
}

impl Site {
    /// Returns whether each instance is frozen or gone.
    async fn freeze(&self, instances: &[InstanceId]) -> bool {
        match self {
            Site::Sandboxes => crate::sandbox::freeze_without_node(instances).await,
            Site::Processes(work_dir) => {
                crate::process::pause_without_node(work_dir, instances);
                true
            }
            Site::Containers { cluster, socket } => {
                crate::docker::pause_without_node(socket, *cluster, instances).await
            }
        }
    }
}
