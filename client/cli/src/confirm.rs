//! Asks before something that cannot be undone.

use std::io::{self, IsTerminal, Write};

use super::failure::Failure;

/// The `--yes` option of commands that ask for confirmation.
#[derive(clap::Args, Clone, Default)]
pub(super) struct Confirmation {
    /// Do not ask for confirmation, as in a script
    #[arg(long, short)]
    yes: bool,
}

impl Confirmation {
    /// Asks whether to do `what`, such as "remove node 1". Without a terminal it refuses, unless `--yes` was given.
    pub(super) fn require(&self, what: &str) -> Result<(), Failure> {
        if self.yes || is_interactive() {
            self.ask(what)
        } else {
            Err(Failure::Usage(format!("this cannot be undone: to {what}, add --yes")))
        }
    }

    /// As [`require`](Self::require), for a deletion that can be undone for a week unless it `purges`.
    pub(super) fn require_to_delete(&self, what: &str, purges: bool) -> Result<(), Failure> {
        if purges || self.yes || is_interactive() {
            self.require(what)
        } else {
            Err(Failure::Usage(format!("to {what}, add --yes")))
        }
    }

    /// Asks only on a terminal. For actions that can be undone.
    pub(super) fn ask(&self, what: &str) -> Result<(), Failure> {
        if !self.can_ask() || agrees(what)? { Ok(()) } else { Err(Failure::failed("nothing was changed")) }
    }

    pub(super) fn can_ask(&self) -> bool {
        !self.yes && is_interactive()
    }
}

/// Asks the person at the terminal whether to do `what`.
pub(super) fn agrees(what: &str) -> Result<bool, Failure> {
    let mut stderr = io::stderr();
    write!(stderr, "{}? [y/N] ", super::output::message(what))?;
    stderr.flush()?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"))
}

fn is_interactive() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}
