//! Handlers in Python and Node: `python3 -m muster_handler handler.py` and `node -r muster_handler handler.js` call the
//! function `handle` of the file for each request. The module is part of the adapter, so there is nothing to install.
//! The module `muster_lambda` does the same for handlers of AWS Lambda.

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::process::Command;

const PYTHON: &str = include_str!("handlers/python.py");
/// In a function, because the top level of a script after `-e` is global, and would be seen by the handler.
const NODE: &str = concat!("(() => {", include_str!("handlers/node.js"), "})();");
const LAMBDA_PYTHON: &str =
    concat!(include_str!("handlers/lambda_logging.py"), include_str!("handlers/lambda.py"));
const LAMBDA_NODE: &str = concat!(
    "(() => {",
    include_str!("handlers/lambda_console.js"),
    include_str!("handlers/lambda_stream.js"),
    include_str!("handlers/lambda.js"),
    "})();"
);

/// The option that names a module, the module, the option that takes source text instead, and the text.
const MODULES: [(&str, &str, &str, &str); 4] = [
    ("-m", "muster_handler", "-c", PYTHON),
    ("-r", "muster_handler", "-e", NODE),
    ("-m", "muster_lambda", "-c", LAMBDA_PYTHON),
    ("-r", "muster_lambda", "-e", LAMBDA_NODE),
];

/// Replaces the name of the module with its source.
pub(crate) fn with_source(mut command: Vec<String>) -> Vec<String> {
    for (by_name, module, by_source, source) in MODULES {
        if let Some(at) = command.windows(2).position(|words| words == [by_name, module]) {
            by_source.clone_into(&mut command[at]);
            source.clone_into(&mut command[at + 1]);
        }
    }
    command
}

/// Whether a command has a source from [`with_source`]. Then the program says when it has loaded.
pub(crate) fn has_builtin_handler(command: &[String]) -> bool {
    command.iter().any(|word| word == PYTHON || word == NODE)
}

/// Node cannot interrupt a function.
pub(crate) fn can_cancel(command: &[String]) -> bool {
    command.iter().any(|word| word == PYTHON)
}

/// Whether a command starts Node itself with the built-in handler. Node cannot redirect its own stdout, so the adapter gives the
/// protocol a socket. A wrapper might close it.
pub(crate) fn takes_socket(command: &[String]) -> bool {
    matches!(command[0].rsplit('/').next(), Some("node" | "nodejs"))
        && command.iter().any(|word| word == NODE)
}

/// Gives the built-in Python handler the adapter's stdout for what the function prints. Returns the descriptor that it must
/// inherit. The variable also has the inode, because a wrapper may close the descriptor.
pub(crate) fn offer_stdout(command: &mut Command) -> io::Result<Option<OwnedFd>> {
    if !command.get_args().any(|word| word == PYTHON) {
        return Ok(None);
    }
    let stdout = io::stdout().as_fd().try_clone_to_owned()?;
    let inode = nix::sys::stat::fstat(&stdout)?.st_ino;
    command.env("MUSTER_STDOUT", format!("{} {inode}", stdout.as_raw_fd()));
    Ok(Some(stdout))
}
