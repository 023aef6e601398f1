//! Processes that end with the adapter.

use std::io::{self, PipeReader, PipeWriter, Read};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, FdFlag, OFlag, fcntl};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::{Signal, kill, killpg};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::{Pid, getppid};
use tokio::process::{ChildStderr, ChildStdin, ChildStdout};
use tokio::signal::unix::{SignalKind, signal};

/// Variables for the adapter alone. The token would let the program speak to the node in the adapter's name.
const OWN_VARIABLES: [&str; 5] =
    ["MUSTER_BIND_ADDRESS", "MUSTER_CONNECTION_TOKEN", "MUSTER_STREAM_IDLE_MS", "MUSTER_TIMEOUT_MS", "PORT"];

/// A variable that marks a program and everything that it starts, so that processes which have left its group are found.
const MARK: &str = "MUSTER_PROCESS";

/// How many times to scan for descendants of a killed program.
const KILL_ROUNDS: usize = 10;

/// Which processes a signal reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Group {
    /// The process leads a new group, which ends with it.
    Own,
    /// As `Own`, for a command that makes itself the leader of a session.
    Session,
    /// The process is in the adapter's group. So the node reaches it when it pauses or ends the whole instance.
    Adapter,
}

/// A child process. It is killed when this is dropped.
#[derive(Debug)]
pub(crate) struct Process {
    /// `None` once it was reaped.
    child: Option<Child>,
    pid: Pid,
    group: Group,
    /// The value of [`MARK`].
    pub(crate) mark: String,
    /// Some child has ended.
    ends: tokio::signal::unix::Signal,
}

impl Process {
    /// Starts a program with pipes for its stdin and stdout. It also gets the descriptors in `inherited`.
    pub(crate) fn start(
        mut command: Command,
        group: Group,
        inherited: Vec<OwnedFd>,
    ) -> io::Result<(Process, ChildStdin, ChildStdout)> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process::spawn(command, group, inherited)?;
        let child = process.child.as_mut().expect("it has just started");
        let stdin = ChildStdin::from_std(child.stdin.take().expect("it is piped"))?;
        let stdout = ChildStdout::from_std(child.stdout.take().expect("it is piped"))?;
        Ok((process, stdin, stdout))
    }

    /// Starts a program with the streams that `command` names.
    pub(crate) fn spawn(mut command: Command, group: Group, inherited: Vec<OwnedFd>) -> io::Result<Process> {
        // Before the start, so that the end is not missed.
        let ends = signal(SignalKind::child())?;
        for name in OWN_VARIABLES {
            if command.get_envs().all(|(own, _)| own != name) {
                command.env_remove(name);
            }
        }
        static STARTED: AtomicU64 = AtomicU64::new(0);
        let mark = format!("{}-{}", Pid::this(), STARTED.fetch_add(1, Relaxed));
        command.env(MARK, &mark);
        if group == Group::Own {
            command.process_group(0);
        }
        prepare(&mut command, inherited);
        let child = command.spawn()?;
        let pid = Pid::from_raw(i32::try_from(child.id()).expect("Linux process ids fit an i32"));
        Ok(Process { child: Some(child), pid, group, mark, ends })
    }

    /// Completes when the process has ended. It stays a zombie, so its id is not given to another process.
    pub(crate) async fn ended(&mut self) {
        while self.is_running() {
            self.ends.recv().await;
        }
    }

    fn is_running(&self) -> bool {
        let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
        self.child.is_some()
            && matches!(waitid(Id::Pid(self.pid), flags), Ok(WaitStatus::StillAlive) | Err(Errno::EINTR))
    }

    pub(crate) fn pid(&self) -> Pid {
        self.pid
    }

    pub(crate) fn terminate(&self) {
        self.signal(Signal::SIGTERM);
    }

    /// For a command whose stderr is piped.
    pub(crate) fn stderr(&mut self) -> io::Result<ChildStderr> {
        let pipe = self.child.as_mut().and_then(|child| child.stderr.take());
        ChildStderr::from_std(pipe.ok_or(io::ErrorKind::NotConnected)?)
    }

    pub(crate) fn signal(&self, signal: Signal) {
        if self.child.is_some() {
            // This fails only if the process has just ended.
            let _ended = match self.group {
                Group::Own | Group::Session => killpg(self.pid, signal),
                Group::Adapter => kill(self.pid, signal),
            };
        }
    }

    /// Kills what is left of the process and its group, and returns how the process ended.
    pub(crate) fn reap(mut self) -> io::Result<ExitStatus> {
        self.signal(Signal::SIGKILL);
        if self.group == Group::Adapter {
            kill_marked(&self.mark);
        }
        self.child.take().map_or_else(|| Err(io::ErrorKind::NotFound.into()), |mut child| child.wait())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.signal(Signal::SIGKILL);
        if let Some(mut child) = self.child.take() {
            let mark = std::mem::take(&mut self.mark);
            // A killed process usually ends at once, but it may hang in the kernel.
            tokio::task::spawn_blocking(move || {
                kill_marked(&mark);
                child.wait()
            });
        }
    }
}

/// Kills all processes with a mark, also those in other groups and sessions.
pub(crate) fn kill_marked(mark: &str) {
    let variable = format!("{MARK}={mark}");
    let is_marked = |pid: &Pid| {
        let environment = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        environment.split(|byte| *byte == 0).any(|found| found == variable.as_bytes())
    };
    // Repeat, because they may start new processes meanwhile.
    for _ in 0..KILL_ROUNDS {
        let Ok(processes) = std::fs::read_dir("/proc") else { return };
        let pids = processes.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        let marked: Vec<Pid> = pids.map(Pid::from_raw).filter(is_marked).collect();
        if marked.is_empty() {
            return;
        }
        for pid in marked {
            // This fails only if the process has just ended.
            let _ended = kill(pid, Signal::SIGKILL);
        }
    }
}

/// Makes the child end with the adapter, and lets it inherit descriptors.
#[expect(unsafe_code, reason = "code between fork and exec cannot be checked; it makes only system calls")]
fn prepare(command: &mut Command, inherited: Vec<OwnedFd>) {
    let parent = Pid::this();
    let in_child = move || {
        set_pdeathsig(Signal::SIGKILL)?;
        // If the adapter has ended already, the signal would never come.
        if getppid() != parent {
            return Err(Errno::ESRCH.into());
        }
        for descriptor in &inherited {
            fcntl(descriptor, FcntlArg::F_SETFD(FdFlag::empty()))?;
        }
        Ok(())
    };
    // SAFETY: between fork and exec only async-signal-safe calls are allowed. The closure makes system calls alone: it
    // neither allocates nor locks, and its errors are plain numbers.
    unsafe { command.pre_exec(in_child) };
}

/// A pipe through which a child can send text beside its stdout.
pub(crate) struct SidePipe {
    reader: PipeReader,
    /// The path at which the child opens it.
    pub(crate) path: String,
}

impl SidePipe {
    pub(crate) fn new() -> io::Result<(SidePipe, PipeWriter)> {
        let (reader, writer) = io::pipe()?;
        set_nonblocking(&reader)?;
        Ok((SidePipe { reader, path: format!("/dev/fd/{}", writer.as_raw_fd()) }, writer))
    }

    /// Everything that the child has written so far.
    pub(crate) fn read(&mut self) -> Vec<u8> {
        let mut text = Vec::new();
        // It ends with an error if the child still has the pipe open.
        let _would_block = self.reader.read_to_end(&mut text);
        text
    }
}

pub(crate) fn set_nonblocking(pipe: &impl AsFd) -> io::Result<()> {
    let flags = OFlag::from_bits_retain(fcntl(pipe, FcntlArg::F_GETFL)?);
    fcntl(pipe, FcntlArg::F_SETFL(flags | OFlag::O_NONBLOCK))?;
    Ok(())
}

/// Fails with the cause if a program, which is looked up as the system does at its start, cannot be executed.
pub(crate) fn check(program: &str) -> io::Result<()> {
    let is_program = |path: &PathBuf| {
        path.metadata().is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o111 != 0)
    };
    let path = if program.contains('/') {
        PathBuf::from(program)
    } else {
        std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default())
            .map(|folder| folder.join(program))
            .find(is_program)
            .ok_or_else(|| io::Error::other("it is not in PATH"))?
    };
    path.metadata()?;
    muster_files::program::problem(&path).map_or(Ok(()), |problem| Err(io::Error::other(problem)))
}
