//! Builds sandboxes, and is their first process. The node starts its own program for this, under the name [`PROGRAM`].
//!
//! ```text
//! node ─▶ `spawner`: installs the `seccomp` filters, and forks for each sandbox
//!         └─ makes the namespaces and the `network`, forks and exits
//!            └─ `init` (process 1): passes signals on, explains `refusals`, and records how the function has ended
//!               └─ `runner` (process 2): waits for a [`Plan`], builds the `root`, gives up all rights, becomes the function
//! ```
//!
//! All but the last step happens before a function needs the sandbox. An image gets a range of `users`, and scratch files may be
//! on a [`disk`]. `volumes` are mounted last. A supervisor that must be process 1 is `nested`. The `checker` runs health checks.
//!
//! **Invariant.** No process enters a sandbox after the function has started, and no mount follows a path that an image or a
//! function controls while the host's files can be reached.

mod checker;
pub mod devices;
pub mod disk;
mod init;
mod nested;
mod netlink;
pub mod network;
mod oom_score;
mod overlays;
mod protocol;
mod refusals;
mod root;
mod runner;
mod seccomp;
mod spawner;
mod sys;
mod users;
mod volumes;

use std::io::Write;
use std::os::unix::net::UnixStream;

use anyhow::Context;
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::Signal;
use nix::sys::stat::{Mode, umask};
use nix::unistd::setsid;
use seccompiler::BpfProgram;

use crate::sys::exit;

pub use oom_score::OomScore;
pub use protocol::*;
pub use spawner::Spawner;
pub use sys::{Advice, TcpInfo, advise, tcp_info};

/// Builds sandboxes and never returns, if this process was started as [`PROGRAM`]. Call it first in `main`: it forks, so the
/// process must have no other threads.
pub fn run_if_asked() {
    if std::env::args_os().next().is_none_or(|name| name != PROGRAM) {
        return;
    }
    sys::close_inherited_files();
    sys::heed_stop_signals();
    OomScore::for_instances().apply();
    let last_filter = seccomp::prepare().context("cannot filter system calls");
    let Ok(node) = spawner::serve() else { exit(1) };
    match last_filter.and_then(|filter| build(&node, &filter)) {
        Ok(Some(init)) => {
            drop(node);
            init.run()
        }
        Ok(None) => exit(0),
        Err(error) => {
            report(&node, &error);
            exit(1)
        }
    }
}

fn report(mut node: &UnixStream, error: &anyhow::Error) {
    let failure = Failure { is_program: error.is::<runner::NoProgram>(), reason: format!("{error:#}") };
    let _node_is_gone = writeln!(node, "{}", serde_json::json!(failure));
}

/// Returns `None` in the first process, `Some` in init, and in the runner only after an error.
fn build(node: &UnixStream, last_filter: &BpfProgram) -> anyhow::Result<Option<init::Init>> {
    let setup: Setup = receive(node)?;
    setsid()?;
    nix::sys::prctl::set_name(c"muster-sandbox")?;
    std::env::set_current_dir(&setup.folder)?;
    umask(Mode::S_IWGRP | Mode::S_IWOTH);
    let cgroups = runner::open_cgroups(&setup)?;
    if setup.host_user.is_none() {
        users::enter_alone(0, 0)?;
    }
    let ranges = users::Ranges::open(setup.is_trial);
    if let Some(link) = &setup.link {
        network::connect(link).context("cannot connect the sandbox to its host")?;
    }
    let namespaces = CloneFlags::CLONE_NEWPID
        | CloneFlags::CLONE_NEWNS
        | CloneFlags::CLONE_NEWIPC
        | CloneFlags::CLONE_NEWUTS;
    unshare(namespaces).context("cannot create namespaces")?;
    if sys::fork()?.is_some() {
        return Ok(None);
    }
    let files = init::Files::open()?;
    match sys::fork()? {
        Some(function) => {
            // The function runs without the explanations, too.
            let refusals = setup.link.as_ref().and_then(|link| refusals::Refusals::watch(link).ok());
            Ok(Some(init::Init {
                files,
                function,
                refusals,
                is_paused: false,
                is_stopping: false,
                stop_signal: Signal::SIGTERM,
                time_to_save: None,
                _ranges: ranges,
            }))
        }
        None => {
            drop(files);
            match runner::run(&setup, cgroups, ranges, last_filter, node)? {}
        }
    }
}
