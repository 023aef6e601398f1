//! Replaces a file in one step: readers see the old content or the new, even after a power cut.
//!
//! The content goes to a temporary file that has its `mode` from the start, less the umask. Windows ignores the mode. The file
//! is synced and renamed, and then its directory is synced. After an error, the temporary file is removed.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

/// The mode of a file that only its owner can read and write.
pub const PRIVATE: u32 = 0o600;

/// Replaces a file that has one writer at a time. A crash can leave `PATH.partial`, which the next write removes.
pub fn write(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    Partial::create(path.with_added_extension("partial"), mode)?.commit_with(content, path)
}

/// Replaces a file that others may write at the same time. The last one wins. A crash can leave `PATH.NUMBER`.
pub fn write_shared(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    Partial::unique(path, mode)?.commit_with(content, path)
}

/// The file to which a user's symbolic link leads. Any other path is unchanged.
#[must_use]
pub fn behind_link(path: &Path) -> PathBuf {
    match fs::canonicalize(path) {
        Ok(target) if path.is_symlink() => target,
        _ => path.to_owned(),
    }
}

/// Checks a target that a user has named. A rename would replace a link, a pipe or a device instead of writing to it.
///
/// # Errors
/// If something other than a regular file is at `path`.
pub fn ensure_replaceable(path: &Path) -> io::Result<()> {
    if fs::symlink_metadata(path).is_ok_and(|found| !found.is_file()) {
        return Err(io::Error::other(
            "it is not a regular file: name the file itself, or `-` for standard output",
        ));
    }
    Ok(())
}

/// Makes the creation, renaming or removal of `path` durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    // Windows cannot open a directory as a file.
    if cfg!(windows) {
        return Ok(());
    }
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    match File::open(parent.unwrap_or(Path::new(".")))?.sync_all() {
        // Some network file systems have no such operation.
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => Ok(()),
        synced => synced,
    }
}

/// A temporary file, which is removed unless it is committed.
#[derive(Debug)]
pub struct Partial {
    file: File,
    path: PathBuf,
    is_renamed: bool,
}

impl Partial {
    /// Creates the file at `path`. A leftover is removed first, because it may be readable by others, or a symbolic link.
    /// If its writer still runs, that writer can no longer commit.
    pub fn create(path: PathBuf, mode: u32) -> io::Result<Partial> {
        match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Partial::create_new(path, mode),
        }
    }

    /// Creates the file as `TARGET.NUMBER`, with a number that no other writer has.
    pub fn unique(target: &Path, mode: u32) -> io::Result<Partial> {
        let mut number = std::process::id();
        loop {
            match Partial::create_new(target.with_added_extension(number.to_string()), mode) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists && target.file_name().is_some() => {
                    number = number.wrapping_add(1)
                }
                created => return created,
            }
        }
    }

    pub fn file(&mut self) -> &mut File {
        &mut self.file
    }

    /// Checks that the temporary path still names this file.
    ///
    /// # Errors
    /// If a later writer has taken the path, or the file system fails.
    pub fn ensure_in_place(&self) -> io::Result<()> {
        match fs::symlink_metadata(&self.path) {
            Ok(found) if is_same_file(&found, &self.file.metadata()?) => Ok(()),
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => {
                let message = format!("another process has replaced or removed {}", self.path.display());
                Err(io::Error::new(ErrorKind::NotFound, message))
            }
        }
    }

    /// Durably renames the file to `target`, which must be in the same directory.
    ///
    /// # Errors
    /// As [`ensure_in_place`](Self::ensure_in_place). `target` is then unchanged, unless only the sync of the directory has failed.
    pub fn commit(mut self, target: &Path) -> io::Result<()> {
        self.file.sync_all()?;
        self.ensure_in_place()?;
        fs::rename(&self.path, target)?;
        self.is_renamed = true;
        // The file is closed early, because Linux does not execute a file that is open for writing.
        drop(self);
        sync_parent(target)
    }

    /// Appends `content`, and [commits](Self::commit).
    pub fn commit_with(mut self, content: &[u8], target: &Path) -> io::Result<()> {
        self.file.write_all(content)?;
        self.commit(target)
    }

    #[cfg_attr(not(unix), expect(unused_variables, reason = "only Unix has modes"))]
    fn create_new(path: PathBuf, mode: u32) -> io::Result<Partial> {
        let mut options = OpenOptions::new();
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, mode);
        let file = options.write(true).create_new(true).open(&path)?;
        Ok(Partial { file, path, is_renamed: false })
    }
}

impl Drop for Partial {
    fn drop(&mut self) {
        if !self.is_renamed && self.ensure_in_place().is_ok() {
            // A failure to remove the file is ignored, because the error that caused the drop matters more.
            let _left = fs::remove_file(&self.path);
        }
    }
}

#[cfg(unix)]
fn is_same_file(one: &Metadata, other: &Metadata) -> bool {
    use std::os::unix::fs::MetadataExt;
    one.dev() == other.dev() && one.ino() == other.ino()
}

/// The standard library has no file ids on Windows, and a new file may inherit the creation time of the one that it replaces.
#[cfg(not(unix))]
fn is_same_file(_one: &Metadata, _other: &Metadata) -> bool {
    true
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use std::os::unix::fs::{MetadataExt, symlink};

    use super::*;

    fn count(dir: impl AsRef<Path>) -> usize {
        fs::read_dir(dir).unwrap().count()
    }

    #[test]
    fn neither_success_nor_failure_leaves_a_temporary_file() {
        for write in [write, write_shared] {
            let dir = tempfile::tempdir().unwrap();
            let [file, taken] = ["a.key", "taken"].map(|name| dir.path().join(name));
            fs::write(&file, "old and longer").unwrap();
            write(&file, b"new", PRIVATE).unwrap();
            assert_eq!(fs::read(&file).unwrap(), b"new");
            assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o600);
            fs::create_dir(&taken).unwrap();
            for wrong in [taken.join(".."), taken.join("absent/a"), taken] {
                write(&wrong, b"new", PRIVATE).unwrap_err();
            }
            assert_eq!(count(&dir), 2);
        }
    }

    #[test]
    fn the_temporary_file_is_private_from_the_start_and_follows_no_leftover_link() {
        let dir = tempfile::tempdir().unwrap();
        let [other, path] = ["other", "a.partial"].map(|name| dir.path().join(name));
        fs::write(&other, "other").unwrap();
        symlink(&other, &path).unwrap();
        let mut partial = Partial::create(path.clone(), PRIVATE).unwrap();
        assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
        partial.file().write_all(b"secret").unwrap();
        drop(partial);
        assert_eq!(fs::read(&other).unwrap(), b"other");
        assert_eq!(count(&dir), 1, "the temporary file is removed");
    }

    #[test]
    fn an_overtaken_writer_neither_commits_nor_removes_the_file_of_the_later_one() {
        let dir = tempfile::tempdir().unwrap();
        let [file, path] = ["a", "a.partial"].map(|name| dir.path().join(name));
        fs::write(&file, "old").unwrap();
        let earlier = Partial::create(path.clone(), PRIVATE).unwrap();
        let mut later = Partial::create(path, PRIVATE).unwrap();
        later.file().write_all(b"lat").unwrap();
        let error = earlier.commit_with(b"earlier", &file).unwrap_err();
        assert!(error.to_string().contains("another process"), "{error}");
        assert_eq!(fs::read(&file).unwrap(), b"old");
        later.commit_with(b"er", &file).unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"later");
        assert_eq!(count(&dir), 1, "no temporary file is left");
    }

    #[test]
    fn concurrent_writers_do_not_mix() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("a");
        let mut slow = Partial::unique(&file, PRIVATE).unwrap();
        slow.file().write_all(b"sl").unwrap();
        write_shared(&file, b"quick", PRIVATE).unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"quick");
        slow.commit_with(b"ow", &file).unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"slow");
        assert_eq!(count(&dir), 1, "no temporary file is left");
    }
}
