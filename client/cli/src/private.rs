//! Files and directories for secrets.
//!
//! On Unix, only their owner has access. On Windows they inherit the access list of their directory, which is private
//! within the user's profile.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
#[cfg(unix)]
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use super::failure::Failure;

/// A new file that only its owner can read. It is removed if it gets no secret.
pub(super) struct SecretFile<'a> {
    path: &'a Path,
    file: File,
    written: bool,
}

impl<'a> SecretFile<'a> {
    pub(super) fn create(path: &'a Path) -> Result<Self, Failure> {
        let file = create_file(path)
            .map_err(|error| Failure::failed(format!("cannot write {}: {error}", path.display())))?;
        Ok(SecretFile { path, file, written: false })
    }

    pub(super) fn write(mut self, secret: &str) -> Result<&'a Path, Failure> {
        let written = writeln!(self.file, "{secret}");
        written.map_err(|error| Failure::failed(format!("cannot write {}: {error}", self.path.display())))?;
        self.written = true;
        Ok(self.path)
    }
}

impl Drop for SecretFile<'_> {
    fn drop(&mut self) {
        if !self.written {
            // Best effort: a leftover empty file is harmless.
            let _left = fs::remove_file(self.path);
        }
    }
}

/// Fails if the file exists, because it may be readable by others, or a symbolic link.
fn create_file(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    #[cfg(unix)]
    options.mode(0o600);
    options.write(true).create_new(true).open(path)
}

/// Existing directories keep their permissions.
pub(super) fn create_dir_all(path: &Path) -> io::Result<()> {
    let mut builder = DirBuilder::new();
    #[cfg(unix)]
    builder.mode(0o700);
    builder.recursive(true).create(path)
}
