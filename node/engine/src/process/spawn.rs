//! Starts processes. The kernel kills them when the *thread* that forked them ends (parent-death signal). So a single
//! thread forks all of them and runs as long as the engine. This also ensures that no instance is started twice.

use std::collections::BTreeMap;
use std::io::{self, PipeReader};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_core::functions::EngineKind;
use muster_hostnet::gate::{Log, Loopback};
use muster_sandbox::OomScore;
use nix::errno::Errno;
use nix::libc::{PR_CAPBSET_DROP, c_ulong, prctl};
use nix::sys::prctl::{set_dumpable, set_pdeathsig, set_thp_disable};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::Signal;
use nix::unistd::{Pid, getppid};
use rustix::thread::{CapabilitySet, capabilities, set_capabilities};
use tokio::net::TcpSocket;
use tokio::net::unix::pipe;
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot};

use super::directory::Directory;
use super::reaper::{self, Child};
use super::strays::{Mark, Marks};
use super::{PROCESSES_MAX, Table};
use crate::adapter;
use crate::engine::OPEN_FILES_MAX;
use crate::error::EngineError;
use crate::instance::Launch;
use crate::logs::Origin;
use crate::secrets;

/// The PATH of instances if the node has none.
const PATH_DEFAULT: &str = "/usr/local/bin:/usr/bin:/bin";
/// Attempts to find a free port that no other instance has.
const PORT_ATTEMPTS: usize = 16;
/// How long to wait for a program that is open for writing. This blocks other launches, but is far longer than the time
/// between a fork and its exec.
const BUSY_MAX: Duration = Duration::from_secs(1);
const BUSY_PAUSE: Duration = Duration::from_millis(10);

/// A launch for the spawning thread. The process is in the table before the reply is sent, so the caller may stop
/// waiting.
#[derive(Debug)]
pub(super) struct Request {
    pub launch: Launch,
    /// The copy of its package.
    pub directory: Option<Directory>,
    pub reply: oneshot::Sender<Result<SocketAddr, EngineError>>,
}

/// Starts the spawning thread. It ends when the sender of `queue` is dropped.
pub(super) fn start_thread(table: Arc<Table>, mut queue: mpsc::Receiver<Request>) -> io::Result<()> {
    let runtime = Handle::current();
    let serve = move || {
        let _entered = runtime.enter();
        let mut marks = Marks::new();
        while let Some(request) = queue.blocking_recv() {
            let _ = request.reply.send(launch(&table, &request.launch, request.directory, marks.next()));
        }
    };
    std::thread::Builder::new().name("muster-spawner".into()).spawn(serve).map(drop)
}

fn launch(
    table: &Arc<Table>,
    launch: &Launch,
    directory: Option<Directory>,
    mark: Mark,
) -> Result<SocketAddr, EngineError> {
    let source = &launch.spec.source;
    let Some(words) = source.command() else {
        return Err(EngineError::WrongEngine { engine: EngineKind::Process });
    };
    if let Some(child) = table.get(launch.instance) {
        return adopt(&child, launch);
    }
    if table.children.lock().len() >= PROCESSES_MAX {
        return Err(EngineError::Limit { what: "processes", max: PROCESSES_MAX });
    }
    let Some(program) = words.first() else {
        return Err(EngineError::Unexpected {
            operation: "spawn the process",
            problem: "the command is empty".into(),
        });
    };
    let package = directory.as_ref().map(|own| own.0.clone());
    if let None = &package
        && let Some(package) = source.package
    {
        return Err(EngineError::NoSuchPackage { package: package.to_string() });
    }
    let secrets = table.secrets.write(launch.instance, &launch.secrets)?;
    let child = spawn(table, launch, (package.as_deref(), secrets.as_deref()), words, mark);
    let child = child.map_err(|error| {
        table.secrets.remove(launch.instance);
        explain(program, error)
    })?;
    let addr = child.addr;
    table.directories.lock().extend(directory.map(|own| (launch.instance, own)));
    table.children.lock().insert(launch.instance, child);
    table.changes.notify_one();
    Ok(addr)
}

/// Handles a repeated launch of an existing instance.
fn adopt(child: &Child, launch: &Launch) -> Result<SocketAddr, EngineError> {
    if child.origin.generation != launch.generation {
        return Err(EngineError::NameTaken { name: launch.instance.to_string() });
    }
    match child.exit() {
        Some(exit) => Err(EngineError::Exited { exit }),
        None => Ok(child.addr),
    }
}

/// `package` is the folder of the package that contains the program, and `secrets` that with the instance's secrets, if
/// there are any.
fn spawn(
    table: &Arc<Table>,
    launch: &Launch,
    (package, secrets): (Option<&Path>, Option<&Path>),
    words: &[String],
    mark: Mark,
) -> io::Result<Arc<Child>> {
    let addr = free_address(table)?;
    let words = launch.expand(words, addr);
    let program = words[0].as_str();
    let arguments = &words[1..];
    let folder = std::path::absolute(table.folder(launch.instance))?;
    std::fs::create_dir_all(&folder)?;
    if launch.is_guarded() {
        mark.record(&folder);
    }
    let (output, stdout) = io::pipe()?;
    let (errors, stderr) = io::pipe()?;
    let outputs = [receiver(output)?, receiver(errors)?];
    // The runtime must listen for SIGCHLD before the child is started.
    let ends = signal(SignalKind::child())?;

    let relays = start_relays(table, launch)?;
    // A name such as `python3` may be a program of the package, or one of the host.
    let packaged = package.map(|folder| folder.join(program));
    let packaged = packaged.filter(|path| program.contains('/') || path.is_file());
    let layout = package.map(|package| muster_image::environment::create(package, &folder.join(".venv")));
    let layout = layout.transpose()?.unwrap_or_default();
    let adapter = table.adapter.get_or_init(adapter::default_path);
    let path = packaged.unwrap_or_else(|| absolute(program));
    let mut command = adapter::command(adapter, &launch.spec, path.clone())?;
    if let Some(tar) = &launch.inherited {
        command = adapter::inheriting(adapter, tar, &folder, &command)?;
    }
    command
        .args(arguments)
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap_or_else(|| PATH_DEFAULT.into()))
        .env("HOME", &folder)
        .envs(launch.default_variables())
        .envs(launch.reach.variables(|name, target| Some(relays.address(name, target)?.to_string())))
        .envs(launch.environment(addr.port()))
        .envs(launch.secret_env.reveal())
        .envs(secrets.map(|folder| (secrets::VARIABLE, folder)))
        // Only the node on this host may connect. Connections from elsewhere would bypass the API keys.
        .env("MUSTER_BIND_ADDRESS", addr.ip().to_string())
        .current_dir(package.unwrap_or(&folder))
        .stdin(Stdio::null())
        .stderr(stderr)
        .stdout(stdout)
        .process_group(0);
    muster_image::environment::enter(&layout, &mut command);
    let devices = super::volumes::prepare(&launch.volumes, package.unwrap_or(&folder), &folder)
        .map_err(|error| io::Error::other(format!("its volumes cannot be put in place: {error}")))?;
    prepare_child(&mut command, mark, devices);
    let spawned =
        spawn_once_written(&mut command).map_err(|error| match muster_files::program::problem(&path) {
            Some(problem) if path.is_absolute() => io::Error::new(io::ErrorKind::NotFound, problem),
            _ => error,
        });
    if spawned.is_err() {
        // Return the first error.
        let _ = std::fs::remove_dir_all(&folder);
    }
    let pid = Pid::from_raw(i32::try_from(spawned?.id()).expect("Linux process ids fit an i32"));
    let mut child = Child::new(launch, addr, pid, mark, relays);
    child.surroundings =
        launch.spec.app.health_command.is_some().then(|| super::health::Surroundings::of(&command));
    let child = Arc::new(child);
    let writer = table.logs.begin(child.origin.clone());
    let ended = table.ended.clone();
    tokio::spawn(reaper::follow(child.clone(), outputs, writer, ends, (table.changes.clone(), ended)));
    Ok(child)
}

fn start_relays(table: &Table, launch: &Launch) -> io::Result<Loopback> {
    let logs = table.logs.clone();
    let origin = Origin::from(launch);
    let log: Log = Arc::new(move |text: String| logs.remark(origin.clone(), text));
    Loopback::start(&launch.reach, &BTreeMap::new(), &log)
}

/// A program that was just unpacked may still be open for writing: child processes that other threads fork meanwhile
/// have a copy of the file handle until their exec.
fn spawn_once_written(command: &mut Command) -> io::Result<std::process::Child> {
    let deadline = Instant::now() + BUSY_MAX;
    loop {
        match command.spawn() {
            Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy && Instant::now() < deadline => {
                std::thread::sleep(BUSY_PAUSE);
            }
            spawned => return spawned,
        }
    }
}

/// The capability to write to files whose modes forbid it (`linux/capability.h`).
const CAP_DAC_OVERRIDE: c_ulong = 1;

/// Marks the child, makes it end with this thread, limits its open files, disables core dumps, and makes the modes of files hold for it
/// also if it is root: shared packages are read-only. There are no other limits:
/// RLIMIT_AS counts address space, which breaks runtimes that reserve far more than they use (Go, Java, V8), and
/// RLIMIT_NPROC counts all processes of a user.
#[expect(unsafe_code, reason = "code between fork and exec cannot be checked; it only makes system calls")]
fn prepare_child(command: &mut Command, mark: Mark, devices: super::volumes::Devices) {
    let parent = Pid::this();
    let oom_score = OomScore::for_instances();
    let in_child = move || {
        set_pdeathsig(Signal::SIGKILL)?;
        // If the parent has ended already, the signal would never come.
        if getppid() != parent {
            return Err(Errno::ESRCH.into());
        }
        mark.apply();
        devices.mount()?;
        // Until then, root owns its files in `/proc`. The exec would do the same.
        set_dumpable(true)?;
        oom_score.apply();
        let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
        let most = hard.min(OPEN_FILES_MAX);
        setrlimit(Resource::RLIMIT_NOFILE, most, most)?;
        // A core dump would write the function's secrets to the host's disk.
        setrlimit(Resource::RLIMIT_CORE, 0, 0)?;
        // The node's allocator turns huge pages off, and the function would inherit that.
        set_thp_disable(false)?;
        // SAFETY: it only changes an attribute of this process. Without root it fails and changes nothing.
        let _was_root = unsafe { prctl(PR_CAPBSET_DROP, CAP_DAC_OVERRIDE, 0, 0, 0) };
        drop_ambient_capabilities()
    };
    // SAFETY: between fork and exec only async-signal-safe calls are allowed, since another thread may
    // have held any lock. The closure makes system calls alone: it neither allocates nor locks, and its
    // errors are plain numbers.
    unsafe { command.pre_exec(in_child) };
}

/// The node's unit has ambient capabilities for its other engines, and a program would inherit them. The kernel removes from the
/// ambient set what is not inheritable. Only the right to listen on a low port is passed on.
fn drop_ambient_capabilities() -> io::Result<()> {
    let mut sets = capabilities(None)?;
    sets.inheritable &= CapabilitySet::NET_BIND_SERVICE;
    Ok(set_capabilities(None, sets)?)
}

/// Finds a free port. If another program takes it before the instance does, the instance fails to bind and exits.
fn free_address(table: &Table) -> io::Result<SocketAddr> {
    for _ in 0..PORT_ATTEMPTS {
        // It must not listen. A fork in another thread holds a copy for a moment, which would look like a ready instance.
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
        let addr = socket.local_addr()?;
        // Another instance may have got the port and not bound it yet.
        if !table.children.lock().values().any(|child| child.addr == addr && child.exit().is_none()) {
            return Ok(addr);
        }
    }
    Err(io::ErrorKind::AddrInUse.into())
}

fn receiver(output: PipeReader) -> io::Result<pipe::Receiver> {
    pipe::Receiver::from_owned_fd(OwnedFd::from(output))
}

/// Makes a path with a `/` absolute, relative to the node's working folder. A name without one is looked up in the
/// PATH.
fn absolute(program: &str) -> PathBuf {
    if program.contains('/') {
        // This fails only without a working folder. Then the spawn fails too.
        return std::path::absolute(program).unwrap_or_else(|_| program.into());
    }
    Path::new(program).to_owned()
}

fn explain(program: &str, error: io::Error) -> EngineError {
    match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied => {
            EngineError::NoSuchProgram { program: program.to_owned(), source: error.into() }
        }
        _ => EngineError::Refused { operation: "spawn the process", source: error.into() },
    }
}
