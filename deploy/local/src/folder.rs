//! The folder of a cluster: who may use it, and files that only its owner can read.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use crate::error::During;
use crate::{Error, Settings};

const SETTINGS_FILE: &str = "settings";
/// The file of another program may have that name too, and any size.
const SETTINGS_BYTES_MAX: u64 = 16 * 1024;
/// How long another command may work on the cluster: `up` waits a minute for nodes, `down` half a minute.
const LOCK_WITHIN: Duration = Duration::from_secs(600);
const LOCK_POLL: Duration = Duration::from_millis(50);

/// A folder that belongs to a cluster. Its path is resolved, so that processes are found by it again.
#[derive(Clone, Debug)]
pub struct Folder {
    path: PathBuf,
}

/// The right to change the cluster. One process has it at a time; it ends with the process.
#[derive(Debug)]
pub struct Lock {
    _file: File,
}

impl Folder {
    /// The folder of an existing cluster; `None` where there is no folder or an empty one.
    ///
    /// # Errors
    /// Where the folder is another user's or holds something else.
    pub fn find(path: &Path) -> Result<Option<Self>, Error> {
        let path = match fs::canonicalize(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            resolved => resolved.during(format_args!("open {}", path.display()))?,
        };
        let shown = path.display();
        let metadata = fs::metadata(&path).during(format_args!("look at {shown}"))?;
        if !metadata.is_dir() {
            return Err(Error::refused(format!("{shown} is not a folder")));
        }
        if metadata.uid() != nix::unistd::geteuid().as_raw() {
            let owner = metadata.uid();
            return Err(Error::refused(format!("{shown} belongs to another user (uid {owner})")));
        }
        let is_empty = fs::read_dir(&path).during(format_args!("read {shown}"))?.next().is_none();
        let foreign = format!("{shown} holds files that are not a local cluster's; choose another folder");
        let folder = Folder { path };
        match folder.settings() {
            Some(_) => Ok(Some(folder)),
            None if is_empty => Ok(None),
            None if folder.file("node1.toml").exists() => Err(Error::refused(format!(
                "{} is missing or damaged. If this was a local cluster, delete the folder; `down` then ends its nodes",
                folder.file(SETTINGS_FILE).display()
            ))),
            None => Err(Error::refused(foreign)),
        }
    }

    /// The same, or a new folder.
    ///
    /// # Errors
    /// As [`Folder::find`], or where the folder cannot be made.
    pub fn find_or_create(path: &Path) -> Result<Self, Error> {
        if let Some(folder) = Self::find(path)? {
            return Ok(folder);
        }
        let made = DirBuilder::new().recursive(true).mode(0o700).create(path);
        made.during(format_args!("make the folder {}", path.display()))?;
        let path = fs::canonicalize(path).during(format_args!("open {}", path.display()))?;
        Ok(Folder { path })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn file(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// `None` before the first start.
    pub fn settings(&self) -> Option<Settings> {
        let mut text = String::new();
        let file = File::open(self.file(SETTINGS_FILE)).ok()?;
        file.take(SETTINGS_BYTES_MAX).read_to_string(&mut text).ok()?;
        Settings::parse(&text)
    }

    pub(crate) fn save(&self, settings: &Settings) -> Result<(), Error> {
        self.write(SETTINGS_FILE, &settings.to_string())
    }

    /// What a file holds, without the line's end; `None` if it is missing or empty.
    pub fn read(&self, name: &str) -> Option<String> {
        let text = fs::read_to_string(self.file(name)).ok()?;
        Some(text.trim_end().to_owned()).filter(|text| !text.is_empty())
    }

    /// Writes a file that only the owner can read. Others see the old content or the new, never a part.
    ///
    /// # Errors
    /// Where it cannot be written.
    pub fn write(&self, name: &str, text: &str) -> Result<(), Error> {
        let (path, new) = (self.file(name), self.file(&format!("{name}.new")));
        let write = || {
            if let Err(error) = fs::remove_file(&new)
                && error.kind() != io::ErrorKind::NotFound
            {
                return Err(error);
            }
            let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?;
            file.write_all(text.as_bytes())?;
            fs::rename(&new, &path)
        };
        write().during(format_args!("write {}", path.display()))
    }

    /// Waits until no other process works on the cluster. `waiting` is called once if it has to wait.
    ///
    /// # Errors
    /// Where the cluster is removed meanwhile, or the other process does not finish.
    pub async fn lock(&self, waiting: impl FnOnce()) -> Result<Lock, Error> {
        let shown = self.path.display();
        let began = Instant::now();
        let mut waiting = Some(waiting);
        loop {
            // The folder itself is locked, so no file is left behind.
            let file = File::open(&self.path).during(format_args!("open {shown}"))?;
            match file.try_lock() {
                Ok(()) => {
                    let now = fs::metadata(&self.path).during(format_args!("open {shown}"))?;
                    // `wipe` may have removed the folder, and `up` made it again.
                    let locked = file.metadata().during(format_args!("look at {shown}"))?;
                    if (now.dev(), now.ino()) == (locked.dev(), locked.ino()) {
                        return Ok(Lock { _file: file });
                    }
                }
                Err(fs::TryLockError::WouldBlock) => {}
                Err(fs::TryLockError::Error(error)) => {
                    return Err(error).during(format_args!("lock {shown}"));
                }
            }
            if began.elapsed() >= LOCK_WITHIN {
                return Err(Error::refused(format!("another command still works on {shown}")));
            }
            if let Some(waiting) = waiting.take() {
                waiting();
            }
            tokio::time::sleep(LOCK_POLL).await;
        }
    }

    pub(crate) fn remove(self) -> Result<(), Error> {
        let mut removed = fs::remove_dir_all(&self.path);
        if removed.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied) {
            // The folders of packages are read-only.
            let _status = Command::new("chmod").args(["-R", "u+w"]).arg(&self.path).status();
            removed = fs::remove_dir_all(&self.path);
        }
        removed.during(format_args!("remove {}", self.path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Engine;

    fn settings() -> Settings {
        Settings { nodes: 1, engine: Engine::Process, port_base: 8080, bin_dir: "/bin".into() }
    }

    #[test]
    fn only_an_empty_folder_or_a_clusters_is_used() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("a b/c");
        assert!(Folder::find(&dir).unwrap().is_none());
        let folder = Folder::find_or_create(&dir).unwrap();
        assert_eq!(fs::metadata(&dir).unwrap().mode() & 0o777, 0o700);
        assert!(Folder::find(&dir).unwrap().is_none(), "nothing was started in it");

        fs::write(dir.join("thesis.txt"), "years of work").unwrap();
        assert!(Folder::find_or_create(&dir).is_err(), "it holds something else");
        fs::write(dir.join("settings"), "theme=dark").unwrap();
        assert!(Folder::find_or_create(&dir).is_err(), "the settings are another program's");
        folder.save(&settings()).unwrap();
        assert_eq!(Folder::find(&dir).unwrap().unwrap().settings(), Some(settings()));
        assert!(Folder::find(&dir.join("thesis.txt")).is_err(), "it is a file");
    }

    #[test]
    fn secrets_are_their_owners() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Folder::find_or_create(dir.path()).unwrap();
        for text in ["one\n", "two\n"] {
            folder.write("root.key", text).unwrap();
            assert_eq!(folder.read("root.key").unwrap(), text.trim_end());
            assert_eq!(fs::metadata(folder.file("root.key")).unwrap().mode() & 0o777, 0o600);
        }
        assert_eq!(folder.read("other"), None);
    }

    #[tokio::test]
    async fn one_command_works_on_a_folder_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Folder::find_or_create(&dir.path().join("state")).unwrap();
        let lock = folder.lock(|| ()).await.unwrap();
        let (reported, waits) = tokio::sync::oneshot::channel();
        let other = tokio::spawn({
            let folder = folder.clone();
            async move { folder.lock(|| reported.send(()).unwrap()).await }
        });
        waits.await.unwrap();
        drop(lock);
        let lock = other.await.unwrap().unwrap();
        folder.clone().remove().unwrap();
        drop(lock);
        assert!(folder.lock(|| ()).await.is_err(), "it is gone");
    }
}
