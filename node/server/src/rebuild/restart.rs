//! Replaces the process by a new run of the binary. That ends all threads and closes all files, as a crash would, but keeps
//! the process id, so it needs no supervisor and disturbs none.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use std::{env, fs, io};

use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

/// Passes the process id and the reason to the new run. The disk may be unable to.
const VARIABLE: &str = "MUSTER_REBUILD";
const REAP_EVERY: Duration = Duration::from_secs(1);

/// Returns only if it fails. Without a reason, the new run does not rebuild the node.
pub(crate) fn exec(reason: &str) -> io::Error {
    // By its path, the process keeps its name. After an upgrade has replaced the file, only the link is left.
    let binary = env::current_exe().ok().filter(|path| path.exists());
    let mut arguments = env::args_os();
    Command::new(binary.unwrap_or_else(|| PathBuf::from("/proc/self/exe")))
        .arg0(arguments.next().unwrap_or_default())
        .args(arguments)
        .env(VARIABLE, format!("{} {}", std::process::id(), reason.replace('\0', "")))
        .exec()
}

/// The reason, if this run comes from [`exec`]. Call it before any process is started.
pub(crate) fn resume() -> Option<String> {
    let own = std::process::id();
    let reason = env::var(VARIABLE).ok()?.strip_prefix(&format!("{own} "))?.to_owned();
    let children = fs::read_to_string(format!("/proc/self/task/{own}/children")).unwrap_or_default();
    tokio::spawn(reap(children.split_whitespace().flat_map(str::parse).map(Pid::from_raw).collect()));
    Some(reason).filter(|reason| !reason.is_empty())
}

/// The children of the previous run would otherwise stay as zombies.
async fn reap(mut children: Vec<Pid>) {
    while !children.is_empty() {
        children.retain(|child| waitpid(*child, Some(WaitPidFlag::WNOHANG)) == Ok(WaitStatus::StillAlive));
        tokio::time::sleep(REAP_EVERY).await;
    }
}
