//! The users of a sandbox. A command has one. An image gets 65,535 host ids that no other sandbox has, and sees its files
//! through a mount that maps their owners to these.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, FcntlArg, OFlag, OpenHow, ResolveFlag, fcntl, openat2};
use nix::libc;
use nix::sched::{CloneFlags, setns, unshare};
use nix::unistd::{Gid, Uid, getegid, geteuid, setgid, setgroups, setuid};

use crate::protocol::IMAGE_USERS;
use crate::sys;

/// All nodes of a host lock one byte of it for each range that is in use.
const LOCKS: &str = "/run/muster-users.lock";
/// The ranges follow the ids of sandboxes with one user. systemd uses none of them.
const FIRST_ID: u32 = 0x7100_0000;
const RANGES: u32 = 3_800;
const NOBODY: u32 = 65_534;
/// The most that is read of `/etc/passwd` and `/etc/group`.
const FILE_MAX_BYTES: u64 = 1 << 20;

/// A range stays reserved until the runner and init have both closed this.
pub(crate) struct Ranges(File);

impl Ranges {
    /// A trial has its locks in the current folder.
    pub(crate) fn open(is_trial: bool) -> io::Result<Ranges> {
        let locks = if is_trial { "users.lock" } else { LOCKS };
        File::options().create(true).append(true).mode(0o600).open(locks).map(Ranges)
    }

    /// `start`: a random number.
    fn reserve(&self, start: u32) -> anyhow::Result<u32> {
        for range in (0..RANGES).map(|step| (start % RANGES + step) % RANGES) {
            let l_type = libc::F_WRLCK.try_into()?;
            let l_whence = libc::SEEK_SET.try_into()?;
            let lock = libc::flock { l_type, l_whence, l_start: range.into(), l_len: 1, l_pid: 0 };
            match fcntl(&self.0, FcntlArg::F_OFD_SETLK(&lock)) {
                Err(Errno::EAGAIN | Errno::EACCES) => {}
                locked => return Ok(locked.map(|_| FIRST_ID + (range << 16))?),
            }
        }
        bail!("a host runs at most {RANGES} instances of images")
    }
}

/// A user namespace with a range of ids.
pub(crate) struct Users {
    /// The host's id for the sandbox's root.
    pub(crate) root: u32,
    pub(crate) namespace: File,
}

impl Users {
    /// Needs the sandbox's `proc` in the current folder. The namespace must exist before the mounts do, and this process
    /// cannot mount once it has entered it. So a child creates it.
    pub(crate) fn create(ranges: &Ranges, start: u32) -> anyhow::Result<Users> {
        Users::mapped(ranges.reserve(start)?, IMAGE_USERS)
    }

    /// A namespace in which `count` ids, starting with root's, are those of the host from `root` on.
    pub(crate) fn mapped(root: u32, count: u32) -> anyhow::Result<Users> {
        let (mut parent, mut child) = UnixStream::pair()?;
        let Some(pid) = sys::fork()? else {
            drop(parent);
            // The kernel counts watches, signals and the like against the user who creates a namespace.
            let created = become_host_user(root).is_ok() && unshare(CloneFlags::CLONE_NEWUSER).is_ok();
            let _done = created && child.write_all(b"1").and_then(|()| child.read_exact(&mut [0])).is_ok();
            sys::exit(0)
        };
        drop(child);
        parent.read_exact(&mut [0]).context("cannot create a user namespace")?;
        for file in ["uid_map", "gid_map"] {
            fs::write(format!("proc/{pid}/{file}"), format!("0 {root} {count}")).context(file)?;
        }
        let namespace = File::open(format!("proc/{pid}/ns/user"))?;
        drop(parent);
        nix::sys::wait::waitpid(pid, None)?;
        Ok(Users { root, namespace })
    }

    /// Makes this process the root of the namespace.
    pub(crate) fn enter(self) -> anyhow::Result<()> {
        setns(self.namespace, CloneFlags::CLONE_NEWUSER)?;
        Ok(become_user(0, 0)?)
    }
}

/// Keeps the capabilities, since some hosts let only privileged processes create user namespaces.
pub(crate) fn become_host_user(id: u32) -> anyhow::Result<()> {
    sys::keep_capabilities()?;
    become_user(id, id).with_context(|| format!("cannot become the user {id}"))
}

fn become_user(user: u32, group: u32) -> nix::Result<()> {
    setgroups(&[]).and_then(|()| setgid(Gid::from(group))).and_then(|()| setuid(Uid::from(user)))
}

/// Enters a new user namespace that has only one user and group: those of this process, under new numbers.
pub(crate) fn enter_alone(user: u32, group: u32) -> anyhow::Result<()> {
    let users = format!("{user} {} 1", geteuid());
    let groups = format!("{group} {} 1", getegid());
    unshare(CloneFlags::CLONE_NEWUSER).context("cannot create a user namespace")?;
    // Otherwise the files below belong to root.
    nix::sys::prctl::set_dumpable(true)?;
    for (file, text) in [("setgroups", "deny"), ("uid_map", &users), ("gid_map", &groups)] {
        fs::write(format!("/proc/self/{file}"), text)
            .with_context(|| format!("cannot write the namespace's {file}"))?;
    }
    Ok(())
}

/// The user that a function runs as.
pub(crate) struct Account {
    pub(crate) user: u32,
    pub(crate) group: u32,
    pub(crate) home: Option<PathBuf>,
}

impl Account {
    /// `name`: `USER[:GROUP]`.
    pub(crate) fn find(name: &str) -> anyhow::Result<Account> {
        let (user, group) = name.split_once(':').map_or((name, None), |(user, group)| (user, Some(group)));
        let numeric = |file, name, index| field(file, name, index)?.parse().ok();
        let number = |name, file| {
            let known =
                str::parse(name).ok().or_else(|| numeric(file, name, 2)).or((name == "root").then_some(0));
            known.with_context(|| format!("the image's {file} has no `{name:.64}`"))
        };
        Ok(Account {
            group: match group {
                Some(group) => number(group, "/etc/group")?,
                None => numeric("/etc/passwd", user, 3).unwrap_or(0),
            },
            home: field("/etc/passwd", user, 5).map(PathBuf::from).filter(|home| home.is_absolute()),
            user: number(user, "/etc/passwd")?,
        })
    }

    /// Changes from the root of a range to this account. Root keeps what Docker gives it.
    pub(crate) fn assume(&self) -> anyhow::Result<()> {
        // CHOWN, DAC_OVERRIDE, FOWNER, FSETID, KILL, SETGID, SETUID, SETPCAP, NET_BIND_SERVICE, NET_RAW, SYS_CHROOT, MKNOD,
        // AUDIT_WRITE and SETFCAP. They apply only to the ids of the range, and to no namespace of the sandbox but that of its users.
        const OF_ROOT: u32 = 0xa804_25fb;
        if self.user.max(self.group) >= IMAGE_USERS {
            become_host_user(NOBODY)?;
            return self.assume_alone();
        }
        let kept = if self.user == 0 { OF_ROOT } else { 0 };
        sys::limit_capabilities(kept)?;
        become_user(self.user, self.group)?;
        Ok(sys::set_capabilities(kept)?)
    }

    /// Makes the user of this process this account, without any capability.
    pub(crate) fn assume_alone(&self) -> anyhow::Result<()> {
        enter_alone(self.user, self.group)?;
        sys::limit_capabilities(0)?;
        Ok(sys::set_capabilities(0)?)
    }
}

/// A field in the line of a user or group. The file must be in the image, which has no devices or pipes.
fn field(file: &str, name: &str, index: usize) -> Option<String> {
    let how = OpenHow::new().flags(OFlag::O_CLOEXEC).resolve(ResolveFlag::RESOLVE_NO_XDEV);
    let opened = File::from(openat2(AT_FDCWD, Path::new(file), how).ok()?);
    let text = io::read_to_string(opened.take(FILE_MAX_BYTES)).ok()?;
    let mut lines = text.lines().map(|line| line.split(':').collect::<Vec<_>>());
    lines
        .find(|fields| fields[0] == name || fields.get(2) == Some(&name))?
        .get(index)
        .map(|&field| field.to_owned())
}
