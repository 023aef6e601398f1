//! Process 2 of a sandbox, which becomes the function.

use std::convert::Infallible;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, exit};

use anyhow::Context;
use nix::fcntl::{AT_FDCWD, OFlag, OpenHow, ResolveFlag, openat2};
use nix::sched::{CloneFlags, unshare};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::unistd::{getegid, geteuid, setgid, setgroups, sethostname, setuid};

use crate::protocol::{Plan, Setup, receive};
use crate::{root, seccomp, sys};

/// The most that is read of `/etc/passwd` and `/etc/group`.
const USERS_MAX_BYTES: u64 = 1 << 20;

/// Marks the error of `exec`.
#[derive(Debug)]
pub(crate) struct NoProgram;

impl std::fmt::Display for NoProgram {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("in the sandbox")
    }
}

pub(crate) fn open_cgroups(setup: &Setup) -> anyhow::Result<Vec<File>> {
    setup
        .cgroups
        .iter()
        .map(|path| File::options().write(true).open(path).context("cannot open a cgroup"))
        .collect()
}

pub(crate) fn run(setup: &Setup, cgroups: Vec<File>, mut node: &UnixStream) -> anyhow::Result<Infallible> {
    root::prepare().context("cannot prepare the mounts (sandboxes need Linux 5.12)")?;
    let last_filter = seccomp::prepare().context("cannot filter system calls")?;
    for mut cgroup in cgroups {
        cgroup.write_all(b"0").context("cannot join a cgroup")?;
    }
    unshare(CloneFlags::CLONE_NEWCGROUP).context("cannot create a cgroup namespace")?;
    writeln!(node)?;

    let plan: Plan = receive(node)?;
    sethostname(&plan.host_name)?;
    root::enter(&plan)?;
    let (user, group) = numbers_of(&plan.user)?;
    let open_files = plan.open_files_max.min(getrlimit(Resource::RLIMIT_NOFILE)?.1);
    setrlimit(Resource::RLIMIT_NOFILE, open_files, open_files)?;
    setrlimit(Resource::RLIMIT_CORE, 0, 0)?;
    // The node's allocator turns huge pages off, and the function would inherit that.
    nix::sys::prctl::set_thp_disable(false)?;
    if let Some(id) = setup.host_user {
        // Some hosts let only privileged processes create user namespaces.
        sys::keep_capabilities()?;
        let changed = setgroups(&[]).and_then(|()| setgid(id.into())).and_then(|()| setuid(id.into()));
        changed.with_context(|| format!("cannot become the user {id}"))?;
    }
    enter_user_namespace(user, group)?;
    sys::drop_capabilities(0)?;
    seccompiler::apply_filter(&last_filter)?;
    let folder = &plan.working_dir;
    std::env::set_current_dir(folder)
        .with_context(|| format!("cannot enter the working directory {}", folder.display()))?;
    let Some((program, arguments)) = plan.command.split_first() else { exit(0) };
    let error = Command::new(program).args(arguments).env_clear().envs(&plan.env).exec();
    let problem = muster_files::program::problem(program.as_ref()).filter(|_| program.contains('/'));
    Err(problem.map_or(error, io::Error::other)).context(NoProgram)
}

/// The numbers for `USER[:GROUP]`.
fn numbers_of(name: &str) -> anyhow::Result<(u32, u32)> {
    let (user, group) = name.split_once(':').map_or((name, None), |(user, group)| (user, Some(group)));
    let number = |name: &str, file| {
        let known = name.parse().ok().or_else(|| field(file, name, 2)).or((name == "root").then_some(0));
        known.with_context(|| format!("the image's {file} has no `{name:.64}`"))
    };
    let group = match group {
        Some(group) => number(group, "/etc/group")?,
        None => field("/etc/passwd", user, 3).unwrap_or(0),
    };
    Ok((number(user, "/etc/passwd")?, group))
}

/// A number in the line of a user or group. The file must be in the image, which has no devices or pipes.
fn field(file: &str, name: &str, index: usize) -> Option<u32> {
    let how = OpenHow::new().flags(OFlag::O_CLOEXEC).resolve(ResolveFlag::RESOLVE_NO_XDEV);
    let text =
        io::read_to_string(File::from(openat2(AT_FDCWD, file, how).ok()?).take(USERS_MAX_BYTES)).ok()?;
    let mut lines = text.lines().map(|line| line.split(':').collect::<Vec<_>>());
    lines.find(|fields| fields[0] == name || fields.get(2) == Some(&name))?.get(index)?.parse().ok()
}

/// Enters a new user namespace that has only one user and group: those of this process, under new numbers.
pub(crate) fn enter_user_namespace(user: u32, group: u32) -> anyhow::Result<()> {
    let (users, groups) = (format!("{user} {} 1", geteuid()), format!("{group} {} 1", getegid()));
    unshare(CloneFlags::CLONE_NEWUSER).context("cannot create a user namespace")?;
    // Otherwise the files below belong to root.
    nix::sys::prctl::set_dumpable(true)?;
    for (file, text) in [("setgroups", "deny"), ("uid_map", &users), ("gid_map", &groups)] {
        std::fs::write(format!("/proc/self/{file}"), text)
            .with_context(|| format!("cannot write the namespace's {file}"))?;
    }
    Ok(())
}
