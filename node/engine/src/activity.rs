//! What the processes of an instance are doing at one moment. From that, the agent judges whether it works without a request.
//!
//! Everyone can read CPU times. The rest needs the right to trace the processes, and is missing without it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use muster_core::load::cpu::CpuTimes;
pub use muster_sandbox::TcpInfo;
use nix::libc;
use nix::sys::socket::{getsockopt, sockopt};
use nix::time::ClockId;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};

use crate::paging::{Processes, number};
use crate::procfs::{self, Stat};

/// The most threads and open files of an instance that are examined.
const EXAMINED_MAX: usize = 4096;
/// Only x86 has the older call.
#[cfg(target_arch = "x86_64")]
const SELECTS: [libc::c_long; 2] = [libc::SYS_pselect6, libc::SYS_select];
#[cfg(not(target_arch = "x86_64"))]
const SELECTS: [libc::c_long; 1] = [libc::SYS_pselect6];

#[derive(Clone, Debug, Default)]
pub struct Activity {
    pub cpu: CpuTimes,
    /// By id. The first thread of a process has the id of the process.
    pub threads: BTreeMap<i32, Thread>,
    /// The processes that have a listening socket.
    pub servers: BTreeSet<i32>,
    /// The TCP connections that the instance has opened to others, by inode.
    pub connections: BTreeMap<u64, TcpInfo>,
    /// The instance's own port in each of them.
    pub ports: BTreeMap<u64, u16>,
    /// False also if it is unknown.
    pub has_open_transaction: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct Thread {
    /// The parent process, for the first thread of a process.
    pub parent: Option<i32>,
    /// Up to 10 ms too early.
    pub started_at: Instant,
    pub state: ThreadState,
    /// What it has read and written, from and to files and pipes.
    pub io_bytes: u64,
    /// The part of that which it has written.
    pub written_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ThreadState {
    /// It runs, or waits for a core or a disk.
    Active,
    /// It waits for nothing but a time.
    Sleeping,
    /// It waits for input from one file.
    Reading,
    /// It waits for a lock or an event, as idle servers and thread pools do. Also if it is unknown.
    Waiting,
}

impl Activity {
    /// `None` if the instance has ended.
    pub(crate) async fn of(processes: Processes) -> Option<Activity> {
        let read = move || {
            let mut activity = Activity { cpu: processes.clone().cpu_times()?, ..Activity::default() };
            let threads =
                processes.pids.iter().flat_map(|&pid| procfs::threads(pid).map(move |id| (pid, id)));
            activity.threads = threads
                .take(EXAMINED_MAX)
                .filter_map(|(pid, id)| Some((id, Thread::read(pid, id)?)))
                .collect();
            activity.add_sockets(&processes.pids);
            Some(activity)
        };
        tokio::task::spawn_blocking(read).await.ok()?
    }

    /// Leaves out what the instance has accepted at a port at which it no longer listens. That looks like a connection to others.
    #[must_use]
    pub fn without_accepted(mut self, port: Option<u16>) -> Activity {
        self.connections.retain(|inode, _| self.ports.get(inode).copied() != port);
        self
    }

    fn add_sockets(&mut self, pids: &[i32]) {
        let mut ports = BTreeSet::new();
        let mut connections = Vec::new();
        let files = pids.iter().flat_map(|&pid| procfs::open_files(pid).map(move |file| (pid, file)));
        let sockets = files.take(EXAMINED_MAX).filter_map(|(pid, (fd, name))| {
            let inode: u64 = name.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()?;
            let process = pidfd_open(Pid::from_raw(pid)?, PidfdFlags::empty()).ok()?;
            Some((pid, inode, TcpStream::from(pidfd_getfd(process, fd, PidfdGetfdFlags::empty()).ok()?)))
        });
        for (pid, inode, socket) in sockets {
            if getsockopt(&socket, sockopt::AcceptConn) == Ok(true) {
                self.servers.insert(pid);
                ports.extend(socket.local_addr().map(|own| own.port()));
            } else if let Ok(own) = socket.local_addr()
                && let Ok(peer) = socket.peer_addr()
                && let Ok(info) = muster_sandbox::tcp_info(socket.as_fd())
            {
                connections.push((inode, own, peer, info));
            }
        }
        for (inode, own, peer, info) in connections {
            let is_internal = peer.ip() == own.ip() && ports.contains(&peer.port());
            if info.is_established && !is_internal && !ports.contains(&own.port()) {
                self.connections.insert(inode, info);
                self.ports.insert(inode, own.port());
            }
        }
    }
}

impl Thread {
    fn read(pid: i32, id: i32) -> Option<Thread> {
        let stat = Stat::of(id).filter(|stat| stat.state != 'Z')?;
        let now = Instant::now();
        let uptime = Duration::from(ClockId::CLOCK_BOOTTIME.now().ok()?);
        let [call, io] = ["syscall", "io"].map(|file| procfs::of_thread(id, file).unwrap_or_default());
        let mut words = call.split_whitespace();
        let state = match (words.next().and_then(|number| number.parse().ok()), words.next()) {
            _ if stat.is_active() => ThreadState::Active,
            (Some(libc::SYS_nanosleep | libc::SYS_clock_nanosleep), _) => ThreadState::Sleeping,
            // Without any file. Python sleeps like this before 3.11.
            (Some(call), Some("0x0")) if SELECTS.contains(&call) => ThreadState::Sleeping,
            (Some(libc::SYS_read), _) => ThreadState::Reading,
            _ => ThreadState::Waiting,
        };
        Some(Thread {
            parent: (pid == id).then_some(stat.parent),
            started_at: now.checked_sub(uptime.saturating_sub(stat.started))?,
            state,
            written_bytes: number(&io, "wchar:").unwrap_or(0),
            io_bytes: ["rchar:", "wchar:"].iter().filter_map(|name| number(&io, name)).sum(),
        })
    }
}
