//! `muster dev`: a cluster on this machine. `muster-local` has the nodes, their folder and their processes; here are
//! the commands, and what is deployed at the start.

mod description;
mod foreground;
mod hello;
mod logs;
mod populate;

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Subcommand;
use muster_core::with_causes;
use muster_local::{Cluster, Engine, Folder, Lock, NODES_MAX, PORT_BASE_MAX, Requested};

use super::failure::{self, Failure};
use super::output::{Output, note};
use super::shell::quoted;
use description::Description;
use populate::Account;

/// Run a cluster on this machine, for development
///
/// Without a command, it runs until Ctrl-C and shows the nodes' problems. The state stays in a directory, and the next
/// start continues with it. `muster-node` has to be installed beside `muster` or in PATH.
#[derive(clap::Args)]
pub(super) struct Arguments {
    #[command(flatten)]
    start: Start,
    /// Directory with the cluster's state [default: ~/.local/state/muster/dev]
    #[arg(long, global = true, env = "MUSTER_LOCAL_DIR", hide_env_values = true, value_name = "DIR")]
    dir: Option<PathBuf>,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(clap::Args)]
struct Start {
    /// Number of nodes, at most 9 [default: 3]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=NODES_MAX), value_name = "N")]
    nodes: Option<u64>,
    /// What runs the functions: `sandbox`, `docker`, or `process` without isolation [default: sandbox where it works, else
    /// process]
    #[arg(long, value_name = "ENGINE")]
    engine: Option<Engine>,
    /// Node N listens at this port + N for clients, and 1000 higher for other nodes [default: 8080]
    #[arg(long, global = true, env = "MUSTER_LOCAL_PORT_BASE", hide_env_values = true, value_name = "PORT",
        value_parser = clap::value_parser!(u16).range(1..=i64::from(PORT_BASE_MAX)))]
    port_base: Option<u16>,
    /// TOML file with settings for all nodes, such as `[raft]`
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Deploy the function in this file in place of the example `hello`; can be repeated
    #[arg(long, value_name = "FILE")]
    deploy: Vec<PathBuf>,
    /// Do not deploy the example `hello`
    #[arg(long, conflicts_with = "deploy")]
    empty: bool,
    /// Create an account that may invoke these functions, with its key in NAME.key; can be repeated
    #[arg(long, value_name = "NAME=FUNCTION,…")]
    account: Vec<Account>,
}

#[derive(Subcommand)]
enum Command {
    /// Start the cluster in the background and wait until it is ready
    Up(Start),
    /// Stop all nodes and everything that they ran; the state stays
    Down,
    /// Show each node's condition; the exit code is 0 if all are ready
    Status,
    /// Kill a node with SIGKILL
    Kill(Node),
    /// Stop a node if it runs, and start it
    Restart(Node),
    /// Pause a node (SIGSTOP)
    Pause(Node),
    /// Resume a paused node (SIGCONT)
    Resume(Node),
    /// Print a node's log
    Logs {
        #[command(flatten)]
        node: Node,
        /// Keep printing new lines
        #[arg(long, short)]
        follow: bool,
    },
    /// Stop the cluster and remove its state
    Wipe,
    /// The example function, which a node starts
    #[command(hide = true)]
    ServeHello,
}

#[derive(clap::Args)]
struct Node {
    /// The node's number
    #[arg(value_name = "N", value_parser = clap::value_parser!(u64).range(1..=NODES_MAX))]
    node: u64,
}

impl From<muster_local::Error> for Failure {
    fn from(error: muster_local::Error) -> Self {
        Failure::failed(with_causes(&error))
    }
}

pub(super) fn main(output: &Output, arguments: Arguments) -> ExitCode {
    let result = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime.block_on(run(output, arguments)),
        Err(error) => Err(Failure::failed(format!("cannot start: {error}"))),
    };
    failure::exit(result, true)
}

async fn run(output: &Output, arguments: Arguments) -> Result<(), Failure> {
    let Arguments { start, dir, command } = arguments;
    if matches!(command, Some(Command::ServeHello)) {
        return hello::serve().await;
    }
    let dir = dir.filter(|dir| !dir.as_os_str().is_empty()).map_or_else(default_dir, Ok)?;
    if command.is_some() && start.is_given() {
        return Err(Failure::Usage("start options go after `up`: `muster dev up --nodes 3`".into()));
    }
    if matches!(command, None | Some(Command::Up(_) | Command::Down | Command::Wipe))
        && matches!(Folder::find(&dir), Ok(None))
        && Cluster::kill_abandoned(&dir).await? > 0
    {
        note(&format!("killed the nodes of the deleted cluster in {}", dir.display()));
    }
    let command = match command {
        None => return foreground::run(output, &dir, &start).await,
        Some(Command::Up(start)) => return up(output, &dir, &start).await,
        Some(command) => command,
    };
    let existing = Folder::find(&dir)?.and_then(Cluster::in_folder);
    let Some(cluster) = existing else {
        let missing = format!("there is no cluster in {}", dir.display());
        if matches!(command, Command::Down | Command::Wipe) {
            note(&missing);
            return Ok(());
        }
        return Err(Failure::failed(format!("{missing}; `muster dev up` starts one")));
    };
    match command {
        Command::Status => return status(output, &cluster).await,
        Command::Logs { node, follow } => {
            return logs::print(&cluster, known(&cluster, &node)?, follow).await;
        }
        _ => {}
    }
    let _lock = lock(cluster.folder()).await?;
    match command {
        Command::Down => {
            cluster.down().await?;
            note(&format!("the cluster is down; its state stays in {}", cluster.folder().path().display()));
        }
        Command::Wipe => {
            let removed = cluster.folder().path().to_owned();
            cluster.wipe().await?;
            let rest =
                if removed.exists() { "; the directory stays, because it has other files" } else { "" };
            note(&format!("removed the cluster in {}{rest}", removed.display()));
        }
        Command::Kill(node) => {
            let n = known(&cluster, &node)?;
            cluster.kill(&[n]).await?;
            note(&format!("node {n} is killed"));
        }
        Command::Restart(node) => {
            let n = known(&cluster, &node)?;
            match cluster.restart(n).await? {
                muster_local::Condition::Ready => note(&format!("node {n} is ready")),
                _ => note(&format!(
                    "node {n} is running, but is not ready: most nodes are down, so there is no quorum"
                )),
            }
        }
        Command::Pause(node) => {
            let n = known(&cluster, &node)?;
            cluster.pause(n)?;
            note(&format!("node {n} is paused"));
        }
        Command::Resume(node) => {
            let n = known(&cluster, &node)?;
            cluster.resume(n)?;
            note(&format!("node {n} is running again"));
        }
        Command::Up(_) | Command::Status | Command::Logs { .. } | Command::ServeHello => {
            unreachable!("done above")
        }
    }
    Ok(())
}

/// Where state is kept by the XDG conventions.
fn default_dir() -> Result<PathBuf, Failure> {
    let absolute = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    absolute("XDG_STATE_HOME")
        .or_else(|| Some(absolute("HOME")?.join(".local/state")))
        .map(|state| state.join("muster/dev"))
        .ok_or_else(|| Failure::Usage("HOME is not set: choose a directory with --dir".to_owned()))
}

async fn lock(folder: &Folder) -> Result<Lock, Failure> {
    Ok(folder.lock(|| note("waiting for another command that works on this cluster")).await?)
}

fn known(cluster: &Cluster, node: &Node) -> Result<u64, Failure> {
    if cluster.numbers().contains(&node.node) {
        Ok(node.node)
    } else {
        let nodes = cluster.settings().nodes;
        Err(Failure::failed(format!("there is no node {}: this cluster has {nodes}", node.node)))
    }
}

async fn up(output: &Output, dir: &Path, start: &Start) -> Result<(), Failure> {
    let folder = Folder::find_or_create(dir)?;
    let _lock = lock(&folder).await?;
    let cluster = Cluster::prepare(folder, &start.requested())?;
    let brought_up = bring_up(&cluster, start).await;
    if brought_up.is_err() && !cluster.running().is_empty() {
        note("some nodes run; `muster dev down` stops them");
    }
    let description = brought_up?;
    output.show(&description, || description.text(false))
}

/// Starts what does not run, waits until the cluster is ready, and deploys and creates what was asked for.
async fn bring_up(cluster: &Cluster, start: &Start) -> Result<Description, Failure> {
    if cluster.settings().engine == Engine::Sandbox {
        warn_of_private_binaries(cluster);
    }
    let started = cluster.start().await?;
    if !started.is_empty() {
        let nodes: Vec<String> = started.iter().map(u64::to_string).collect();
        note(&format!("started node {}; waiting until the cluster is ready", nodes.join(", ")));
    }
    cluster.await_ready().await?;
    // The example is a program of this host, which containers cannot run.
    let with_example = !start.empty && start.deploy.is_empty() && cluster.settings().engine != Engine::Docker;
    populate::populate(cluster, &start.deploy, with_example, &start.account).await?;
    Ok(Description::of(cluster, with_example).await)
}

/// Sandboxes run the example and the adapter as another user. Under a strict umask, `cargo install` makes both private.
fn warn_of_private_binaries(cluster: &Cluster) {
    let adapter = cluster.settings().bin_dir.join("muster-adapter");
    for binary in std::env::current_exe().into_iter().chain([adapter]) {
        if binary.metadata().is_ok_and(|found| found.permissions().mode() & 0o005 != 0o005) {
            let path = quoted(&binary);
            note(&format!("warning: sandboxes run as another user, who needs `chmod a+rx {path}`"));
        }
    }
}

async fn status(output: &Output, cluster: &Cluster) -> Result<(), Failure> {
    let description = Description::of(cluster, false).await;
    output.show(&description, || description.table())?;
    if description.is_ready() { Ok(()) } else { Err(Failure::failed("not all nodes are ready")) }
}

impl Start {
    /// Leaves out the port, which is accepted before and after the command.
    fn is_given(&self) -> bool {
        let Start { nodes, engine, config, deploy, empty, account, port_base: _ } = self;
        nodes.is_some()
            || engine.is_some()
            || config.is_some()
            || !deploy.is_empty()
            || *empty
            || !account.is_empty()
    }

    fn requested(&self) -> Requested {
        Requested {
            nodes: self.nodes,
            engine: self.engine,
            port_base: self.port_base,
            config: self.config.clone(),
        }
    }
}
