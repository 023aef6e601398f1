//! Asks `muster-node` about sandboxes.

use std::path::Path;
use std::process::Command;
use std::sync::OnceLock;

use crate::Error;

/// Fails, with the reason, if this host and user cannot run sandboxes.
pub(crate) fn check(node: &Path) -> Result<(), Error> {
    run(Command::new(node).arg("check-sandbox"))
}

/// Whether sandboxes lack a protection on this host. The check prints a further line for each.
pub(crate) fn is_limited(node: &Path) -> bool {
    static IS_LIMITED: OnceLock<bool> = OnceLock::new();
    *IS_LIMITED.get_or_init(|| {
        let output = Command::new(node).arg("check-sandbox").output();
        output.is_ok_and(|output| String::from_utf8_lossy(&output.stdout).lines().count() > 1)
    })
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
