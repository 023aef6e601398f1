//! Where `muster-adapter` is on this host.

use std::path::{Path, PathBuf};

const NAME: &str = "muster-adapter";

/// Where the adapter is installed: beside the running binary.
pub fn default_path() -> PathBuf {
    // This fails only without /proc. Then the launch will say what is missing.
    std::env::current_exe().unwrap_or_default().with_file_name(NAME)
}

/// The error message if there is no adapter at this path.
pub fn missing(path: &Path) -> String {
    let path = path.display();
    format!(
        "there is no {path}, which functions without a server need. An operator can install `{NAME}` there, or set \
         `engine.adapter`"
    )
}
