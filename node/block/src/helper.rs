//! A process that a node starts when it needs it, and reaches at a socket. It exits when it has had nothing to do for a while.

use std::ffi::{CStr, OsStr};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::{mounter, server};

const IDLE_MAX: Duration = Duration::from_secs(5);
const CHECK_EVERY: Duration = Duration::from_millis(500);
const UNANSWERED_MAX: u32 = 8;
const START_LIMIT: Duration = Duration::from_secs(10);
const START_POLL: Duration = Duration::from_millis(5);

pub(crate) struct Helper {
    pub(crate) name: &'static CStr,
    pub(crate) argument: &'static str,
    /// In its working directory.
    pub(crate) socket: &'static str,
}

impl Helper {
    pub(crate) fn run_if_asked(&self, run: fn() -> io::Result<()>) {
        if std::env::args_os().nth(1).is_some_and(|first| first == self.argument) {
            // Whoever kills the node by its name must not hit this process.
            let _keeps_its_name = rustix::thread::set_name(self.name);
            std::process::exit(i32::from(run().is_err()));
        }
    }

    /// Gives each connection a thread. `has_work` is told whether the directory is gone, so that no node can come again.
    pub(crate) fn serve(
        &self,
        converse: fn(UnixStream) -> io::Result<()>,
        has_work: fn(bool) -> bool,
    ) -> io::Result<()> {
        let lock = File::create(format!("{}.lock", self.socket))?;
        lock.try_lock()?;
        let _not_in_every_container = fs::write("/proc/self/oom_score_adj", "-1000");
        let _is_the_first = fs::remove_file(self.socket);
        let listener = UnixListener::bind(self.socket)?;
        let connections = Arc::new(());
        let watched = Arc::downgrade(&connections);
        thread::spawn(move || {
            for node in listener.incoming() {
                let Ok(node) = node else {
                    // Without free descriptors, the present connections must still be served.
                    thread::sleep(CHECK_EVERY);
                    continue;
                };
                let counted = Arc::clone(&connections);
                let _the_node_sees_it_close = thread::Builder::new().spawn(move || {
                    let _ends_with_its_node = converse(node);
                    drop(counted);
                });
            }
        });
        let mut used_at = Instant::now();
        loop {
            thread::sleep(CHECK_EVERY);
            let is_orphan = lock.metadata().is_ok_and(|it| it.nlink() == 0);
            if has_work(is_orphan) || watched.strong_count() > 1 {
                used_at = Instant::now();
            } else if is_orphan || used_at.elapsed() > IDLE_MAX {
                return Ok(());
            }
        }
    }

    pub(crate) async fn connect(&self, directory: &Path) -> io::Result<tokio::net::UnixStream> {
        // The path of a socket can have only 107 bytes.
        let directory = File::open(directory)?;
        tokio::net::UnixStream::connect(format!("/proc/self/fd/{}/{}", directory.as_raw_fd(), self.socket))
            .await
    }

    /// `program` must call [`run_if_asked`](crate::run_if_asked). Only the node's user may be able to enter `directory`.
    pub(crate) async fn connect_or_start(
        &self,
        program: &Path,
        directory: &Path,
    ) -> io::Result<tokio::net::UnixStream> {
        let began = Instant::now();
        let mut started: Option<tokio::process::Child> = None;
        loop {
            match self.connect(directory).await {
                Err(error) if is_absent(&error) && began.elapsed() < START_LIMIT => {}
                connected => return connected,
            }
            // One that finds an earlier one exits, although that may be about to exit too.
            if started.as_mut().is_none_or(|child| !matches!(child.try_wait(), Ok(None))) {
                let mut command = std::process::Command::new(program);
                command.arg0(OsStr::from_bytes(self.name.to_bytes())).arg(self.argument);
                command.current_dir(directory).env_clear().process_group(0);
                // fuser has a buffer of 16 MiB for each image. It takes memory only where it is used if it comes from the kernel.
                command.env("MIMALLOC_ARENA_MAX_OBJECT_SIZE", "8MiB");
                command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
                started = Some(tokio::process::Command::from(command).spawn()?);
            }
            tokio::time::sleep(START_POLL).await;
        }
    }
}

/// Finds a server or a mounter that has stopped responding.
#[derive(Debug, Default)]
pub struct Watch {
    /// Checks are counted instead of seconds, because the whole host may have stood still.
    unanswered: [u32; 2],
}

impl Watch {
    /// Takes up to two seconds. Returns the name of a helper that it has killed.
    pub async fn check(&mut self, directory: &Path) -> Option<String> {
        let mut killed = None;
        for (helper, unanswered) in [server::HELPER, mounter::HELPER].iter().zip(&mut self.unanswered) {
            let Ok(mut connection) = helper.connect(directory).await else { continue };
            let _has_closed_already = connection.shutdown().await;
            let has_closed = timeout(Duration::from_secs(1), connection.read_u8()).await.is_ok();
            *unanswered = if has_closed { 0 } else { *unanswered + 1 };
            if *unanswered >= UNANSWERED_MAX
                && let Some(pid) = connection.peer_cred().ok().and_then(|it| it.pid()).filter(|pid| *pid > 0)
                && kill(Pid::from_raw(pid), Signal::SIGKILL).is_ok()
            {
                *unanswered = 0;
                killed = Some(helper.name.to_string_lossy().into_owned());
            }
        }
        killed
    }
}

pub(crate) fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::NotFound)
}
