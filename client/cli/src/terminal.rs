//! Reads single keys from the terminal, without showing them.

use std::io::{self, Read, Write};

#[cfg(unix)]
use nix::sys::termios::{LocalFlags, SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr};

const INTERRUPT: u8 = 3;
const END_OF_INPUT: u8 = 4;
const BACKSPACE: [u8; 2] = [8, 127];

/// While this exists, the terminal on standard input gives each key at once and does not show it. Ctrl-C is a key, too.
pub(super) struct RawModeGuard {
    #[cfg(unix)]
    before: Termios,
}

#[cfg(unix)]
impl RawModeGuard {
    /// # Errors
    /// If standard input is no terminal.
    pub(super) fn begin() -> io::Result<Self> {
        Self::with(|settings| {
            settings.local_flags.remove(LocalFlags::ICANON | LocalFlags::ECHO | LocalFlags::ISIG)
        })
    }

    /// Changes no byte in either direction, for a terminal elsewhere that does so.
    pub(super) fn transparent() -> io::Result<Self> {
        Self::with(cfmakeraw)
    }

    fn with(change: fn(&mut Termios)) -> io::Result<Self> {
        let stdin = io::stdin();
        let before = tcgetattr(&stdin)?;
        let mut silent = before.clone();
        change(&mut silent);
        tcsetattr(&stdin, SetArg::TCSADRAIN, &silent)?;
        Ok(RawModeGuard { before })
    }
}

#[cfg(unix)]
impl Drop for RawModeGuard {
    fn drop(&mut self) {
        // If the terminal is gone, there is nothing to restore.
        let _gone = tcsetattr(io::stdin(), SetArg::TCSADRAIN, &self.before);
    }
}

#[cfg(windows)]
impl RawModeGuard {
    /// # Errors
    /// If there is no console.
    pub(super) fn begin() -> io::Result<Self> {
        // This also turns on escape sequences, with which `muster top` draws.
        let _is_supported = crossterm::ansi_support::supports_ansi();
        crossterm::terminal::enable_raw_mode().map(|()| RawModeGuard {})
    }

    pub(super) fn transparent() -> io::Result<Self> {
        Self::begin()
    }
}

#[cfg(windows)]
impl Drop for RawModeGuard {
    fn drop(&mut self) {
        // If the console is gone, there is nothing to restore.
        let _gone = crossterm::terminal::disable_raw_mode();
    }
}

/// Whether a key ends a program that shows something: q, Ctrl-C, Ctrl-D or Escape.
pub(super) fn is_quit(key: u8) -> bool {
    matches!(key, b'q' | b'Q' | INTERRUPT | END_OF_INPUT | 27)
}

/// Asks for a secret, which is not shown.
///
/// # Errors
/// If it is interrupted.
pub(super) fn read_secret(prompt: &str) -> io::Result<String> {
    let mut stderr = io::stderr();
    write!(stderr, "{prompt}")?;
    stderr.flush()?;
    let _silent = RawModeGuard::begin()?;
    let mut secret = Vec::new();
    for key in io::stdin().lock().bytes() {
        match key? {
            b'\r' | b'\n' | END_OF_INPUT => break,
            INTERRUPT => {
                writeln!(stderr)?;
                return Err(io::ErrorKind::Interrupted.into());
            }
            key if BACKSPACE.contains(&key) => drop(secret.pop()),
            key => secret.push(key),
        }
    }
    writeln!(stderr)?;
    String::from_utf8(secret).map_err(io::Error::other)
}
