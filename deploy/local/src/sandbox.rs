//! Asks `muster-node` about sandboxes.

use std::path::Path;
use std::process::Command;

use crate::Error;

/// Fails, with the reason, if this host and user cannot run sandboxes.
pub(crate) fn check(node: &Path) -> Result<(), Error> {
    run(Command::new(node).arg("check-sandbox"))
}

/// Ends the sandboxes of a stopped node.
///
/// # Errors
/// If the node still runs, or its configuration cannot be read.
pub fn remove_all(node: &Path, config: &Path) -> Result<(), Error> {
    run(Command::new(node).args(["remove-sandboxes", "--config"]).arg(config))
}

fn run(command: &mut Command) -> Result<(), Error> {
    let output =
        command.output().map_err(|error| Error::refused(format!("cannot run muster-node: {error}")))?;
    let problem =
        || Error::refused(String::from_utf8_lossy(&output.stderr).trim().trim_start_matches("Error: "));
    output.status.success().then_some(()).ok_or_else(problem)
}
