//! Where a node keeps the usage that is not in its journal yet.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// `None` if the data directory does not exist. Containers that share `/dev/shm` may use the same path for different directories.
pub fn path_for(data_dir: &Path) -> Option<PathBuf> {
    let directory = data_dir.metadata().ok()?;
    Some(format!("/dev/shm/muster-usage-{:x}-{:x}", directory.dev(), directory.ino()).into())
}

/// For a data directory that is about to be deleted, and whose node may have been killed.
pub fn remove_for(data_dir: &Path) {
    let _may_be_missing = path_for(data_dir).map(std::fs::remove_file);
}
