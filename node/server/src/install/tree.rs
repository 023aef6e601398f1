//! The files of a host, or of a directory that stands for one.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::Context;
use muster_files::atomic;

/// All paths that its methods take are those that the host would see.
pub(super) struct Tree(pub(super) PathBuf);

impl Tree {
    pub(super) fn is_this_host(&self) -> bool {
        self.0 == Path::new("/")
    }

    pub(super) fn path(&self, absolute: impl AsRef<Path>) -> PathBuf {
        let absolute = absolute.as_ref();
        self.0.join(absolute.strip_prefix("/").unwrap_or(absolute))
    }

    /// Replaces a file in one step, also that of a running program.
    pub(super) fn write(&self, path: &str, content: &[u8], mode: u32) -> anyhow::Result<()> {
        let path = self.path(path);
        fs::create_dir_all(path.parent().unwrap_or(&self.0))
            .and_then(|()| atomic::write_shared(&path, content, mode))
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Removes a file, if it exists.
    pub(super) fn remove(&self, path: &str) -> anyhow::Result<()> {
        let path = self.path(path);
        match fs::remove_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.with_context(|| format!("cannot remove {}", path.display())),
        }
    }
}
