//! Stands in for `muster build`, `muster dev` and `muster run` on other systems than Linux.

use std::ffi::OsString;

use super::failure::Failure;

/// Needs Linux
#[derive(clap::Args)]
#[command(disable_help_flag = true)]
pub(super) struct Arguments {
    /// Any arguments are accepted, so that the user learns the real reason.
    #[arg(hide = true, trailing_var_arg = true, allow_hyphen_values = true)]
    _ignored: Vec<OsString>,
}

pub(super) fn refuse(command: &str) -> Result<(), Failure> {
    Err(Failure::failed(format!(
        "`muster {command}` needs Linux: use WSL or a virtual machine, or deploy to a cluster with `muster up`"
    )))
}
