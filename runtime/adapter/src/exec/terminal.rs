//! A pseudo-terminal for a command.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::Command;

use muster_api::ExecTerminal;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::libc;
use nix::pty::{Winsize, openpty};
use tokio::process::{ChildStdin, ChildStdout};

use crate::process::{Group, Process};

/// The adapter's side.
pub(super) struct Terminal(OwnedFd);

impl Terminal {
    /// Starts a command as the leader of a session, so that keys such as Ctrl-C reach the program in the foreground.
    #[expect(
        unsafe_code,
        reason = "code between fork and exec cannot be checked; it makes only system calls"
    )]
    pub(super) fn start(mut command: Command, wanted: &ExecTerminal) -> io::Result<(Process, Terminal)> {
        let sides = openpty(&size(wanted), None)?;
        for side in [&sides.master, &sides.slave] {
            fcntl(side, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC))?;
        }
        command.stdin(sides.slave.try_clone()?).stdout(sides.slave.try_clone()?).stderr(sides.slave);
        command.env("TERM", if wanted.term.is_empty() { "xterm" } else { &wanted.term });
        // SAFETY: both calls are async-signal-safe, and this request takes no pointer.
        unsafe {
            command.pre_exec(|| {
                nix::unistd::setsid()?;
                Errno::result(libc::ioctl(libc::STDIN_FILENO, libc::TIOCSCTTY, 0))?;
                Ok(())
            })
        };
        Ok((Process::spawn(command, Group::Session, Vec::new())?, Terminal(sides.master)))
    }

    pub(super) fn streams(&self) -> io::Result<(ChildStdin, ChildStdout)> {
        Ok((
            ChildStdin::from_std(self.0.try_clone()?.into())?,
            ChildStdout::from_std(self.0.try_clone()?.into())?,
        ))
    }

    #[expect(unsafe_code, reason = "nix has no function for this request")]
    pub(super) fn resize(&self, wanted: &ExecTerminal) {
        let size = size(wanted);
        // SAFETY: the request reads one `Winsize`, which outlives the call.
        let _is_closed = unsafe { libc::ioctl(self.0.as_raw_fd(), libc::TIOCSWINSZ, &raw const size) };
    }
}

fn size(terminal: &ExecTerminal) -> Winsize {
    Winsize { ws_row: terminal.rows, ws_col: terminal.columns, ws_xpixel: 0, ws_ypixel: 0 }
}
