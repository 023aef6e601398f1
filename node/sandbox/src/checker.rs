//! Runs the function's health check whenever the node connects. It is forked just before the function starts, so it has the same rights,
//! and no process need enter the sandbox later.
//!
//! The node reads the output of the check, and then a line with its exit code, which is empty if the check was ended.

use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, killpg};
use nix::sys::wait::waitpid;
use nix::unistd::Pid;

use crate::protocol::CHECK_LIMIT;
use crate::sys;

const POLL: Duration = Duration::from_millis(5);
/// As in a shell.
const NOT_FOUND: i32 = 127;

/// Returns only in the calling process. The checker is not its child, because the function would not expect one.
pub(crate) fn start(listener: &UnixListener, check: impl Fn() -> Command) -> anyhow::Result<()> {
    if let Some(child) = sys::fork()? {
        waitpid(child, None)?;
        return Ok(());
    }
    if matches!(sys::fork(), Ok(None)) {
        let _counts_as_unknown = serve(listener, check);
    }
    sys::exit(0)
}

fn serve(listener: &UnixListener, check: impl Fn() -> Command) -> io::Result<()> {
    nix::sys::prctl::set_dumpable(false)?;
    nix::sys::prctl::set_name(c"muster-health")?;
    nix::unistd::dup2_stdin(listener)?;
    // The node waits until its socket is closed.
    sys::close_inherited_files();
    let listener = UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    for mut node in listener.incoming().flatten() {
        let _node_is_gone = match run(check(), &node) {
            Ok(code) => write!(node, "\n{}", code.map(|code| code.to_string()).unwrap_or_default()),
            Err(error) => write!(node, "{error}\n{NOT_FOUND}"),
        };
    }
    Ok(())
}

fn run(mut check: Command, node: &UnixStream) -> io::Result<Option<i32>> {
    let output = || node.try_clone().map(OwnedFd::from);
    let mut child =
        check.stdin(Stdio::null()).stdout(output()?).stderr(output()?).process_group(0).spawn()?;
    let began = Instant::now();
    while child.try_wait()?.is_none() && began.elapsed() < CHECK_LIMIT {
        std::thread::sleep(POLL);
    }
    let _has_ended = killpg(Pid::from_raw(child.id().cast_signed()), Signal::SIGKILL);
    Ok(child.wait()?.code())
}
