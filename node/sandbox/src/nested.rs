//! Makes the function process 1 of a namespace inside of the sandbox's, for supervisors such as s6-overlay. Process 2 stays
//! behind in its place: it passes signals on, and exits with it.
//!
//! Other programs are better off as process 2, because process 1 must reap orphans and gets only the signals that it handles.

use std::os::unix::process::ExitStatusExt;

use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::Pid;

use crate::init::CAP_KILL;
use crate::{root, sys};

/// Returns only in the new process 1.
pub(crate) fn enter() -> anyhow::Result<()> {
    unshare(CloneFlags::CLONE_NEWPID)?;
    let Some(function) = sys::fork()? else { return root::replace_proc() };
    // The node waits until its socket is closed.
    sys::close_inherited_files();
    sys::exit(stand_in(function).unwrap_or(1))
}

/// Returns the function's exit code. As in a shell, that of a signal is 128 plus its number.
fn stand_in(function: Pid) -> nix::Result<i32> {
    sys::limit_capabilities(0)?;
    sys::set_capabilities(CAP_KILL)?;
    let signals = SigSet::all();
    signals.thread_block()?;
    loop {
        if let Some((_, status)) = sys::reap() {
            return Ok(status.code().unwrap_or(128 + status.signal().unwrap_or_default()));
        }
        let signal = signals.wait()?;
        // Init resumes all processes itself.
        if !matches!(signal, Signal::SIGCHLD | Signal::SIGCONT) {
            kill(function, signal)?;
        }
    }
}
