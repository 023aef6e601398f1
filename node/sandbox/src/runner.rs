//! Process 2 of a sandbox, which becomes the function.

use std::convert::Infallible;
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, exit};

use anyhow::Context;
use nix::sched::{CloneFlags, unshare};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::unistd::sethostname;

use crate::protocol::{HEALTH, Plan, Setup, receive};
use crate::users::{self, Account, Ranges, Users};
use crate::{checker, nested, root};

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

pub(crate) fn run(
    setup: &Setup,
    cgroups: Vec<File>,
    ranges: io::Result<Ranges>,
    last_filter: &seccompiler::BpfProgram,
    mut node: &UnixStream,
) -> anyhow::Result<Infallible> {
    let checks = UnixListener::bind(HEALTH)?;
    root::prepare().context("cannot prepare the mounts (sandboxes need Linux 5.12)")?;
    // Only a package needs it, but now no request waits.
    let owner = setup.host_user.map(|user| Users::mapped(user, 1)).transpose()?;
    for mut cgroup in cgroups {
        cgroup.write_all(b"0").context("cannot join a cgroup")?;
    }
    unshare(CloneFlags::CLONE_NEWCGROUP).context("cannot create a cgroup namespace")?;
    writeln!(node)?;

    let plan: Plan = receive(node)?;
    if plan.is_init {
        nested::enter().context("cannot make the program process 1")?;
    }
    sethostname(&plan.host_name)?;
    let shared_user = if plan.has_shared_users { setup.host_user.map(|_| crate::SHARED_ROOT) } else { None };
    let owner = shared_user.map(|user| Users::mapped(user, 1)).transpose()?.or(owner);
    let many = plan.has_many_users.then(move || match shared_user {
        Some(root) => Users::mapped(root, crate::IMAGE_USERS),
        None => Users::create(&ranges?, setup.host_user.unwrap_or_default()),
    });
    let many = many.transpose().context("cannot reserve user ids")?;
    if plan.may_grow {
        crate::OomScore::for_growing().apply();
    }
    root::enter(&plan, many.as_ref(), owner.as_ref())?;
    let account = Account::find(&plan.user)?;
    let open_files = plan.open_files_max.min(getrlimit(Resource::RLIMIT_NOFILE)?.1);
    setrlimit(Resource::RLIMIT_NOFILE, open_files, open_files)?;
    setrlimit(Resource::RLIMIT_CORE, 0, 0)?;
    // The node's allocator turns huge pages off, and the function would inherit that.
    nix::sys::prctl::set_thp_disable(false)?;
    if let Some(many) = many {
        many.enter().context("cannot enter the user namespace")?;
        // With the rights of the function's own root, because the image decides where these paths lead.
        for folder in &plan.folders {
            let _not_a_folder = make_writable(folder, account.user);
        }
        account.assume()?;
    } else {
        shared_user.or(setup.host_user).map(users::become_host_user).transpose()?;
        account.assume_alone()?;
        plan.folders.iter().for_each(|folder| _ = fs::create_dir_all(folder));
    }
    seccompiler::apply_filter(last_filter)?;
    let folder = &plan.working_dir;
    std::env::set_current_dir(folder)
        .with_context(|| format!("cannot enter the working directory {}", folder.display()))?;
    let Some((program, arguments)) = plan.command.split_first() else {
        fs::write("of-sandbox", "written").context("cannot write a file")?;
        exit(0)
    };
    let home = account.home.as_deref().filter(|home| home.is_dir()).unwrap_or(Path::new("/tmp"));
    let command = |program: &str, arguments: &[String]| {
        let mut command = Command::new(program);
        command.args(arguments).env_clear().env("HOME", home).envs(&plan.env);
        command
    };
    if let Some((check, arguments)) = plan.health_command.split_first() {
        checker::start(&checks, || command(check, arguments)).context("cannot prepare the health check")?;
    }
    let error = command(program, arguments).exec();
    let problem = if program.contains('/') { muster_files::program::problem(program.as_ref()) } else { None };
    Err(problem.map_or(error, io::Error::other)).context(NoProgram)
}

/// A directory keeps its mode if it belongs to `user`, or to a user whom root may become. PostgreSQL refuses one that others can
/// write to.
fn make_writable(directory: &Path, user: u32) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    let owner = directory.metadata()?.uid();
    if owner != 0 && (user == owner || user == 0) {
        return Ok(());
    }
    fs::set_permissions(directory, Permissions::from_mode(0o777))
}
