//! Process 1 of a sandbox. When it ends, for any reason, the kernel kills all others.
//!
//! It is outside of the function's cgroups and user namespace, so the function can neither starve nor trace it.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::ExitStatusExt;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::Pid;

use crate::protocol::{CONTROL, ENDED, ExitRecord, OUTPUTS, Request, receive};
use crate::refusals::{REST_MS, Refusals};
use crate::sys;
use crate::users::Ranges;

pub(crate) const CAP_KILL: u32 = 1 << 5;
/// All processes of the namespace but this one.
const ALL: Pid = Pid::from_raw(-1);
/// How often to check whether the node's data was deleted, in which case no node would ever stop the sandbox.
const CHECK_EVERY_MS: u16 = 5_000;
/// The same while the function is paused. A host may hold thousands of sleepers.
const CHECK_PAUSED_EVERY_MS: u16 = 30_000;
const REQUEST_LIMIT: Duration = Duration::from_secs(5);
/// Listening sockets come first in the kernel's tables.
const SOCKETS_MAX_BYTES: u64 = 32 << 10;

pub(crate) struct Files {
    control: UnixListener,
    ended: File,
    /// Without a reader, the function would get SIGPIPE while its node restarts.
    _outputs: [File; 2],
}

impl Files {
    pub(crate) fn open() -> io::Result<Files> {
        let [stdout, stderr] = OUTPUTS.map(File::open);
        Ok(Files {
            control: UnixListener::bind(CONTROL)?,
            ended: File::create(ENDED)?,
            _outputs: [stdout?, stderr?],
        })
    }
}

pub(crate) struct Init {
    pub(crate) files: Files,
    pub(crate) function: Pid,
    pub(crate) refusals: Option<Refusals>,
    pub(crate) is_paused: bool,
    pub(crate) is_stopping: bool,
    pub(crate) stop_signal: Signal,
    /// See [`Request::TimeToSave`]. `None`: the other processes are killed at once.
    pub(crate) time_to_save: Option<Duration>,
    /// Keeps the function's user ids reserved.
    pub(crate) _ranges: io::Result<Ranges>,
}

impl Init {
    pub(crate) fn run(mut self) -> ! {
        let ended = self.supervise().unwrap_or_default();
        self.refusals.iter_mut().for_each(Refusals::explain);
        let _none_left = kill(ALL, Signal::SIGKILL);
        while nix::sys::wait::wait() != Err(Errno::ECHILD) {}
        let _disk_is_full = (&self.files.ended).write_all(serde_json::json!(ended).to_string().as_bytes());
        sys::exit(0)
    }

    fn supervise(&mut self) -> anyhow::Result<ExitRecord> {
        std::env::set_current_dir("/")?;
        sys::limit_capabilities(0)?;
        sys::set_capabilities(CAP_KILL)?;
        nix::sys::prctl::set_dumpable(false)?;
        let child_ended = SigSet::from(Signal::SIGCHLD);
        child_ended.thread_block()?;
        let signals = SignalFd::with_flags(&child_ended, SfdFlags::SFD_NONBLOCK)?;
        let mut ended = None;
        let mut kill_at: Option<Instant> = None;
        while self.files.ended.metadata()?.nlink() > 0 {
            signals.read_signal()?;
            for (_, status) in std::iter::from_fn(sys::reap).filter(|(pid, _)| *pid == self.function) {
                let exit = ExitRecord { code: status.code(), signal: status.signal(), is_late: false };
                if !self.is_stopping {
                    let Some(time) = self.time_to_save else { return Ok(exit) };
                    kill_at = Some(Instant::now() + time);
                }
                // The first process need not pass the signal on, so the others get it now, and the rest of the grace period.
                let _none_left = kill(ALL, Signal::SIGTERM);
                ended = Some(exit);
            }
            if let Some(exit) = ended.take_if(|_| kill(ALL, None) == Err(Errno::ESRCH)) {
                return Ok(exit);
            }
            if let Some(exit) = ended.take_if(|_| kill_at.is_some_and(|at| at <= Instant::now())) {
                return Ok(ExitRecord { is_late: true, ..exit });
            }
            let is_resting = self.refusals.as_ref().is_some_and(Refusals::is_resting);
            let refusals = if is_resting { None } else { self.refusals.as_ref().map(Refusals::as_fd) };
            let sources = [self.files.control.as_fd(), signals.as_fd()].into_iter().chain(refusals);
            let mut sources: Vec<_> = sources.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
            let check_after_ms = if self.is_paused { CHECK_PAUSED_EVERY_MS } else { CHECK_EVERY_MS };
            poll(&mut sources, if is_resting || kill_at.is_some() { REST_MS } else { check_after_ms })?;
            let [has_request, has_refusal] =
                [0, 2].map(|at| sources.get(at).and_then(PollFd::any) == Some(true));
            if has_request {
                let _node_is_gone = self.answer(self.files.control.accept()?.0);
            }
            if has_refusal {
                self.refusals.iter_mut().for_each(Refusals::explain);
            }
        }
        Ok(ExitRecord::default())
    }

    fn answer(&mut self, mut node: UnixStream) -> anyhow::Result<()> {
        node.set_read_timeout(Some(REQUEST_LIMIT))?;
        match receive(&node)? {
            Request::Terminate => {
                self.is_stopping = true;
                let _has_exited = kill(self.function, self.stop_signal);
                kill(ALL, Signal::SIGCONT)?
            }
            Request::TimeToSave(ms) => self.time_to_save = Some(Duration::from_millis(ms)),
            Request::StopSignal(number) => self.stop_signal = Signal::try_from(number)?,
            Request::Kill => kill(ALL, Signal::SIGKILL)?,
            request @ (Request::Pause | Request::Resume) => {
                self.is_paused = matches!(request, Request::Pause);
                kill(ALL, if self.is_paused { Signal::SIGSTOP } else { Signal::SIGCONT })?
            }
            Request::Names(names) => {
                if let Some(refusals) = &mut self.refusals {
                    refusals.names = names;
                }
            }
            Request::Sockets => {
                for table in ["/proc/net/tcp", "/proc/net/tcp6"] {
                    writeln!(node, "{}", io::read_to_string(File::open(table)?.take(SOCKETS_MAX_BYTES))?)?;
                }
            }
        }
        Ok(())
    }
}
