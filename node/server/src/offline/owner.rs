//! Operators run offline commands as root, while the node may run as another user, who must be able to open what they leave.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use anyhow::Context;
use muster_agent::SANDBOX_DIR;
use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::unistd::{Uid, User, geteuid};

use super::StoppedNode;

/// Directories in a data directory whose files may belong to functions. No offline command writes to them.
const OF_FUNCTIONS: [&str; 4] = [SANDBOX_DIR, "instances", "seeds", crate::rebuild::set_aside::DIR];
const READ_BY_GROUP: u32 = 0o040;
const READ_BY_OTHERS: u32 = 0o004;

/// Whom the files of a node must belong to.
pub(super) struct Owner {
    /// User and group. `None` if they are those of this process.
    ids: Option<(u32, u32)>,
    /// The parents of the data directory that the command creates.
    new_parents: Vec<PathBuf>,
}

impl Owner {
    /// The owner of a data directory on which a node has run.
    pub(super) fn of(data_dir: &Path) -> Owner {
        Owner { ids: other_user(data_dir), new_parents: Vec::new() }
    }

    /// The owner of an empty data directory. If it does not exist or root has created it: that of the directory above it.
    pub(super) fn of_new(data_dir: &Path) -> Owner {
        let data_dir = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
        let parents = || data_dir.ancestors().skip(1);
        let ids = other_user(&data_dir).or_else(|| other_user(parents().find(|parent| parent.exists())?));
        Owner {
            ids,
            new_parents: parents().take_while(|parent| !parent.exists()).map(Path::to_owned).collect(),
        }
    }

    /// Gives the owner all files of root in the data directory, and the key for secrets unless the owner can read it. Returns
    /// a line for the report.
    pub(super) fn hand_over(&self, stopped: &StoppedNode) -> anyhow::Result<String> {
        let Some((uid, gid)) = self.ids else { return Ok(String::new()) };
        let user = User::from_uid(Uid::from_raw(uid)).ok().flatten();
        let user = user.map_or_else(|| uid.to_string(), |user| user.name);
        let failed = |path: &Path| format!("cannot give {} to the user {user}", path.display());
        let dir = &stopped.data_dir;
        File::open(dir)
            .and_then(|dir| give_all(&dir, (uid, gid), &OF_FUNCTIONS))
            .with_context(|| failed(dir))?;
        let is_readable = |file: fs::Metadata| {
            file.mode() & READ_BY_OTHERS != 0 || file.gid() == gid && file.mode() & READ_BY_GROUP != 0
        };
        let key_file = stopped.config.as_ref().and_then(|config| config.secrets.key_file.as_ref());
        let key_file = key_file.filter(|file| fs::metadata(file).is_ok_and(|file| !is_readable(file)));
        for path in self.new_parents.iter().chain(key_file) {
            let given = open(path).and_then(|file| file.map_or(Ok(()), |file| give(&file, (uid, gid))));
            given.with_context(|| failed(path))?;
        }
        Ok(format!("\nThe files belong to the user {user}"))
    }
}

/// The user and group of a file, if this process runs as root and the file belongs to another user.
fn other_user(path: &Path) -> Option<(u32, u32)> {
    let file = fs::metadata(path).ok()?;
    (geteuid().is_root() && file.uid() != 0).then(|| (file.uid(), file.gid()))
}

/// Works on open files and follows no links, because the owner could otherwise make root give away any file of the host.
fn give_all(file: &File, ids: (u32, u32), skipped: &[&str]) -> io::Result<()> {
    if file.metadata()?.is_dir() {
        for entry in fs::read_dir(format!("/proc/self/fd/{}", file.as_raw_fd()))? {
            let entry = entry?;
            if !skipped.iter().any(|name| entry.file_name() == *name)
                && let Some(child) = open(&entry.path())?
            {
                give_all(&child, ids, &[])?;
            }
        }
    }
    give(file, ids)
}

fn give(file: &File, (uid, gid): (u32, u32)) -> io::Result<()> {
    let found = file.metadata()?;
    let is_plain = found.is_dir() || found.is_file() && found.nlink() == 1;
    if found.uid() == 0 && is_plain { fchown(file, Some(uid), Some(gid)) } else { Ok(()) }
}

/// `None` for a symbolic link, a socket, or a file that is gone.
fn open(path: &Path) -> io::Result<Option<File>> {
    let flags = OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK;
    match OpenOptions::new().read(true).custom_flags(flags.bits()).open(path) {
        Ok(file) => Ok(Some(file)),
        Err(error) => match error.raw_os_error().map(Errno::from_raw) {
            Some(Errno::ELOOP | Errno::ENXIO | Errno::ENOENT) => Ok(None),
            _ => Err(error),
        },
    }
}
