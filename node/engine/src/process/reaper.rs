//! Handles one process until its end: reads its output, waits for its exit, and kills the rest of its process group.
//!
//! After a process is reaped, its id can be given to another one. So the exit is first detected without reaping
//! (`WNOWAIT`). Then the group is killed and the process reaped, under the lock that all signals take. So no signal can
//! hit a process of another program.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use muster_core::ids::PackageDigest;
use muster_hostnet::gate::Loopback;
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill, killpg};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::{Pid, getpgid};
use parking_lot::Mutex;
use tokio::net::unix::pipe;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, timeout};

use super::strays::{self, Ended, Mark};
use crate::engine::OUTPUT_MAX;
use crate::instance::{Exit, Launch};
use crate::listening::{members, open_sockets, sockets};
use crate::logs::{Origin, Writer};
use crate::output::{Copier, Tail};

/// How long to wait for the rest of the output after the exit. It is available at once, unless a process that has left
/// the group keeps the pipe open.
const DRAIN_DEADLINE: Duration = Duration::from_millis(250);

/// A process. After its end, this keeps its exit and last output.
#[derive(Debug)]
pub(super) struct Child {
    pub origin: Origin,
    pub addr: SocketAddr,
    /// The package whose folder it runs in.
    pub package: Option<PackageDigest>,
    pub mark: Mark,
    /// Whether none of its processes may outlast it, also outside of its group.
    pub is_guarded: bool,
    /// Set if it has a health check.
    pub surroundings: Option<super::health::Surroundings>,
    /// How long the other processes may run if the first one exits without being stopped.
    time_to_save: Duration,
    /// The process, which leads a group with the same id. `None` once it was reaped.
    leader: Mutex<Option<Pid>>,
    paused: AtomicBool,
    /// Locked while the processes are paused or resumed one by one.
    pausing: Mutex<()>,
    is_stopping: AtomicBool,
    is_killed: AtomicBool,
    /// Whether it had a grace period, and was killed after it.
    is_late: AtomicBool,
    output: Mutex<Tail>,
    exit: watch::Sender<Option<Exit>>,
    /// To the functions among its services.
    _relays: Loopback,
}

impl Child {
    pub(super) fn new(launch: &Launch, addr: SocketAddr, pid: Pid, mark: Mark, relays: Loopback) -> Self {
        Child {
            origin: Origin::from(launch),
            addr,
            package: launch.spec.source.package,
            mark,
            is_guarded: launch.is_guarded(),
            surroundings: None,
            time_to_save: launch.time_to_save().to_duration(),
            leader: Mutex::new(Some(pid)),
            paused: AtomicBool::new(false),
            pausing: Mutex::default(),
            is_stopping: AtomicBool::new(false),
            is_killed: AtomicBool::new(false),
            is_late: AtomicBool::new(false),
            output: Mutex::new(Tail::new(OUTPUT_MAX)),
            exit: watch::Sender::new(None),
            _relays: relays,
        }
    }

    /// How it ended. `None` while it runs.
    pub(super) fn exit(&self) -> Option<Exit> {
        self.exit.borrow().clone()
    }

    pub(super) async fn ends_within(&self, limit: Duration) -> bool {
        let mut exit = self.exit.subscribe();
        timeout(limit, exit.wait_for(Option::is_some)).await.is_ok()
    }

    /// The addresses at which the processes of the group listen.
    pub(super) fn listening(&self) -> BTreeSet<SocketAddr> {
        let Some(leader) = *self.leader.lock() else { return BTreeSet::new() };
        let sockets = sockets(leader.as_raw().into());
        let used = open_sockets(leader);
        sockets.iter().filter(|socket| used.contains(&socket.inode)).map(|socket| socket.address).collect()
    }

    /// The processes of the group, and if it is guarded also those that have left it. `None` after the end. Blocks.
    pub(super) fn pids(&self) -> Option<Vec<i32>> {
        let leader = *self.leader.lock();
        let mut pids = members(leader?);
        if self.is_guarded {
            let marked = strays::processes_of(&[(self.origin.instance, self.mark)]);
            pids.extend(marked.into_iter().map(Pid::as_raw));
            pids.sort_unstable();
            pids.dedup();
        }
        Some(pids)
    }

    /// Sends a signal to the whole group. Does nothing after the end.
    pub(super) fn signal(&self, signal: Signal) {
        self.is_killed.fetch_or(signal == Signal::SIGKILL, Relaxed);
        if let Some(pid) = *self.leader.lock() {
            // This fails only if the group has just ended.
            let _ = killpg(pid, signal);
        }
    }

    /// Asks the whole group to stop.
    pub(super) fn terminate(&self) {
        self.is_stopping.store(true, Relaxed);
        self.signal(Signal::SIGTERM);
    }

    /// Kills the whole group, which has had `grace` to exit.
    pub(super) fn kill_after(&self, grace: Duration) {
        self.is_late.fetch_or(!grace.is_zero(), Relaxed);
        self.signal(Signal::SIGKILL);
    }

    /// Pauses or resumes the whole group, and if it is guarded also the processes that have left it.
    pub(super) async fn set_paused(self: &Arc<Self>, paused: bool) {
        self.signal(if paused { Signal::SIGSTOP } else { Signal::SIGCONT });
        self.paused.store(paused, Relaxed);
        if self.is_guarded {
            let child = Arc::clone(self);
            let _runtime_has_ended =
                tokio::task::spawn_blocking(move || child.pause_or_resume_writers()).await;
        }
    }

    /// Reads the wanted state under the lock, so that a pause whose caller was cancelled cannot undo a later resume. Blocks.
    fn pause_or_resume_writers(&self) {
        let _alone = self.pausing.lock();
        let own = [(self.origin.instance, self.mark)];
        if self.is_paused() {
            strays::pause_all(&own);
            return;
        }
        for pid in strays::processes_of(&own) {
            let _was_killed = kill(pid, Signal::SIGCONT);
        }
    }

    pub(super) fn is_paused(&self) -> bool {
        self.paused.load(Relaxed)
    }

    /// Whether any of its processes may have ended by SIGKILL.
    pub(super) fn is_killed(&self) -> bool {
        self.is_killed.load(Relaxed)
    }

    pub(super) fn output(&self) -> Vec<u8> {
        self.output.lock().to_vec()
    }

    /// Whether the process has ended. It stays a zombie, so its id is not reused.
    fn has_ended(&self) -> bool {
        let Some(pid) = *self.leader.lock() else { return true };
        let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
        !matches!(waitid(Id::Pid(pid), flags), Ok(WaitStatus::StillAlive) | Err(Errno::EINTR))
    }

    /// Whether the other processes may still run, after the first one has exited at `exited_at`. A stop has its own grace period.
    fn leaves_time_to_others(&self, exited_at: Instant) -> bool {
        let has_time = self.is_stopping.load(Relaxed) || exited_at.elapsed() < self.time_to_save;
        has_time && !self.is_killed()
    }

    /// The processes that may still write to the instance's volumes. Without volumes, the search through `/proc` is saved.
    async fn other_writers(&self) -> Vec<Pid> {
        if self.is_guarded { strays::running((self.origin.instance, self.mark)).await } else { Vec::new() }
    }

    /// Sends SIGTERM to the processes that have not got it: the group after a crash, and the writers that have left the group.
    async fn terminate_others(&self) {
        if !self.is_stopping.load(Relaxed) {
            self.signal(Signal::SIGTERM);
        }
        let group = *self.leader.lock();
        for pid in self.other_writers().await {
            if getpgid(Some(pid)).ok() != group {
                let _has_just_ended = kill(pid, Signal::SIGTERM);
            }
        }
    }

    /// Kills the rest of the group and reaps the process.
    fn reap(&self) -> Exit {
        let mut leader = self.leader.lock();
        let Some(pid) = leader.take() else { return Exit::default() };
        let _ = killpg(pid, Signal::SIGKILL);
        match waitid(Id::Pid(pid), WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG) {
            Ok(WaitStatus::Exited(_, code)) => Exit { code: Some(code.into()), ..Exit::default() },
            Ok(WaitStatus::Signaled(_, signal, _)) => Exit { signal: Some(signal as i32), ..Exit::default() },
            // An unknown signal, or the process was reaped elsewhere. In any case it has ended.
            _ => Exit::default(),
        }
    }
}

/// A process that has left the group may hold the output open even after the kill.
const KILL_CHECK_EVERY: Duration = Duration::from_millis(100);

/// Handles a process until its end. `outputs` are its stdout and stderr. `ends` must listen for SIGCHLD since before
/// the process was started. `ended` gets the instance at its end.
pub(super) async fn follow(
    child: Arc<Child>,
    outputs: [pipe::Receiver; 2],
    writer: Writer,
    mut ends: tokio::signal::unix::Signal,
    (changes, ended): (Arc<Notify>, mpsc::Sender<Ended>),
) {
    let mut output = Copier::new(&writer, &child.output);
    let mut read_all = false;
    let unexpected = {
        let reading = output.read(outputs, || false);
        tokio::pin!(reading);
        while !child.has_ended() {
            tokio::select! {
                () = &mut reading, if !read_all => read_all = true,
                // Some child has ended or stopped. `has_ended` checks whether it is this one.
                _ = ends.recv() => {}
            }
        }
        let exited_at = Instant::now();
        if child.leaves_time_to_others(exited_at) {
            child.terminate_others().await;
        }
        // The programs that it has started got the signal too, and most hold its output open until they end.
        while child.leaves_time_to_others(exited_at) && (!read_all || !child.other_writers().await.is_empty())
        {
            tokio::select! {
                () = &mut reading, if !read_all => read_all = true,
                () = tokio::time::sleep(KILL_CHECK_EVERY) => {}
            }
        }
        if !child.is_stopping.load(Relaxed) && !child.other_writers().await.is_empty() {
            child.kill_after(child.time_to_save);
        }
        let mut exit = child.reap();
        // This fails only if the engine has been dropped, which kills them too.
        let _dropped = ended.send((child.origin.instance, child.mark)).await;
        if !read_all {
            let _ = timeout(DRAIN_DEADLINE, reading).await;
        }
        exit.last_output = child.output.lock().last_lines();
        let unexpected = (!child.is_stopping.load(Relaxed)).then(|| exit.clone());
        child.exit.send_replace(Some(exit));
        changes.notify_one();
        unexpected
    };
    output.finish();
    if child.is_late.load(Relaxed) {
        writer.remark_on_late_exit().await;
    }
    if let Some(exit) = unexpected {
        writer.remark_on(&exit).await;
    }
    writer.end().await;
}
