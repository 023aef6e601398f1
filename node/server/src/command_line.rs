//! The binary `muster-node`: `--config FILE` runs a node, and commands work on the data of a node that is stopped.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use clap::{Args, CommandFactory, Parser, Subcommand};
use muster_consensus::Member;
use muster_core::ids::NodeId;
use muster_core::version::{NEXT_RELEASE, Range, Version};
use muster_engine::SandboxEngine;
use muster_telemetry::log_output::LogOutput;
use nix::sys::prctl::set_dumpable;
use nix::sys::resource::{Resource, setrlimit};
use nix::sys::stat::{Mode, umask};
use tracing_subscriber::EnvFilter;

use crate::doctor::Doctor;
use crate::install::Install;
use crate::install::uninstall::{Uninstall, remove_sandboxes};
use crate::offline::{self, StoppedNode};
use crate::rebuild::examine::UnusableData;
use crate::rebuild::{self, Outcome, restart};
use crate::watchdog::Watchdog;
use crate::{Config, Node, admin_key, config, signals};

/// How long blocking work, such as a call to a file system that hangs, may delay the end of the process.
const EXIT_LIMIT: Duration = Duration::from_secs(5);
const REMOVED: &str = "this node was removed from the cluster. To join again, empty its data directory and use a new token of \
                       `muster cluster token` (docs/operations/cluster.md)";

/// Run a node of a Muster cluster, or set up and repair one
#[derive(Debug, Parser)]
#[command(
    name = "muster-node",
    version,
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true
)]
struct Arguments {
    /// Run the node with this configuration file, in TOML
    #[arg(long, value_name = "FILE", required = true)]
    config: Option<PathBuf>,
    #[command(subcommand)]
    command: Option<Command>,
}

/// Commands that set up a host, check it, or work on the data of a stopped node.
#[derive(Debug, Subcommand)]
enum Command {
    /// Set up this host: a user, directories, a configuration and systemd units
    Install(Install),
    /// Stop the node, remove its units and sandboxes, and restore the host's firewall. Data and keys stay
    Uninstall(Uninstall),
    /// Check this host and a configuration without changing either, and print a remedy for each finding
    Doctor(Doctor),
    /// Check a configuration and the files that it names, as a start would. Creates and binds nothing
    CheckConfig {
        /// The node's configuration
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
    },
    /// Check whether this host and user can run sandboxes, and print what they would lack
    CheckSandbox,
    /// Stop the sandboxes of a stopped node, and remove their network and firewall rules
    RemoveSandboxes {
        /// The node's configuration
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
    },
    /// Create a new cluster from a backup. This node is its only member
    Restore {
        /// A backup, as a file or `s3://BUCKET/KEY`. A directory or `s3://BUCKET/PREFIX/` stands for its newest complete backup
        #[arg(long, value_name = "FILE")]
        archive: PathBuf,
        /// Take the files that the backup lacks from this data directory of an old node. Can be repeated
        #[arg(long, value_name = "DIR")]
        packages: Vec<PathBuf>,
        /// Hold schedules, async invocations, callbacks, workers, connectors and the export of usage until `muster cluster resume`
        #[arg(long)]
        paused: bool,
        #[command(flatten)]
        node: NodeArguments,
    },
    /// Create a new cluster from this node's data, after a majority of the nodes was permanently lost
    Recover {
        #[command(flatten)]
        node: NodeArguments,
        /// Recover the node. Without this option, the command only prints what would be lost
        #[arg(long)]
        accept_data_loss: bool,
        /// Hold schedules, async invocations, callbacks, workers, connectors and the export of usage until `muster cluster resume`
        #[arg(long)]
        paused: bool,
    },
    /// Check that a backup is complete and valid
    Verify {
        /// A backup, as a file or `s3://BUCKET/KEY`. A directory or `s3://BUCKET/PREFIX/` stands for its newest complete backup
        #[arg(long, value_name = "FILE")]
        archive: PathBuf,
        /// Also count the files in this data directory of an old node, as `restore` does. Can be repeated
        #[arg(long, value_name = "DIR")]
        packages: Vec<PathBuf>,
    },
    /// Create and print a new key of the admin account `root`, after all admin keys were lost. The node may be running
    AdminKey {
        /// The node's configuration
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
    },
}

/// Which node a command works on, and where its data is.
#[derive(Args, Debug)]
struct NodeArguments {
    /// The node's configuration, in place of --data-dir, --node-id, --http and --peer
    #[arg(long, value_name = "FILE", required_unless_present = "data_dir")]
    config: Option<PathBuf>,
    /// The node's data directory, if there is no configuration
    #[arg(long, value_name = "DIR", conflicts_with = "config", requires_all = ["node_id", "http", "peer"])]
    data_dir: Option<PathBuf>,
    /// The node's id
    #[arg(long, value_name = "N", conflicts_with = "config", value_parser = clap::value_parser!(u64).range(1..))]
    node_id: Option<u64>,
    /// The address at which clients reach the node
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "config")]
    http: Option<String>,
    /// The address at which other nodes reach the node
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "config")]
    peer: Option<String>,
}

impl NodeArguments {
    fn stopped_node(self) -> anyhow::Result<StoppedNode> {
        match self {
            NodeArguments {
                data_dir: Some(data_dir),
                node_id: Some(id),
                http: Some(http),
                peer: Some(peer),
                ..
            } => Ok(StoppedNode {
                node: Some(NodeId(id)),
                data_dir,
                member: Member { http, peer },
                config: None,
            }),
            NodeArguments { config: Some(config), .. } => Ok(StoppedNode::of(Config::load(&config)?)),
            _ => anyhow::bail!("give --config, or all of --data-dir, --node-id, --http and --peer"),
        }
    }
}

/// The description of all commands and options.
pub fn command() -> clap::Command {
    Arguments::command()
}

/// Parses the command line and does what it says.
pub fn run() -> ExitCode {
    muster_sandbox::run_if_asked();
    muster_agent::volumes::run_if_asked();
    muster_engine::guard::run_if_asked();
    let arguments = Arguments::parse();
    // Other users of this host must not read the store, logs and packages, even if the data directory allows it.
    umask(Mode::S_IRWXG | Mode::S_IRWXO);
    let log = match LogOutput::stderr() {
        Ok(log) => log,
        Err(error) => {
            // If this fails too, there is no way to report it.
            let _unwritten = writeln!(std::io::stderr(), "Error: cannot write a log: {error}");
            return ExitCode::FAILURE;
        }
    };
    let done = execute(arguments, &log);
    if let Err(error) = &done {
        // Without a backtrace, so that the reason is the last line of the log.
        log.write(&format!("Error: {error:#}\n"));
    }
    log.flush();
    if done.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn execute(arguments: Arguments, log: &LogOutput) -> anyhow::Result<()> {
    let filter =
        EnvFilter::try_from_env("MUSTER_LOG").unwrap_or_else(|_| EnvFilter::new("info,openraft=off"));
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(log.clone()).with_ansi(false).init();
    log_panics(log.clone());
    disable_core_dumps()?;
    #[cfg(feature = "mutants")]
    enable_mutant();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .context("cannot start the async runtime")?;
    let done = match (arguments.command, arguments.config) {
        (Some(Command::Doctor(doctor)), _) => runtime.block_on(doctor.run()),
        (Some(command), _) => runtime.block_on(run_command(command)).and_then(|report| {
            writeln!(std::io::stdout(), "{report}")
                .context("the command succeeded, but its report cannot be written to stdout")
        }),
        (None, Some(file)) => {
            let config = Config::load(&file)?;
            let config = claim_versions(config)?;
            runtime.block_on(run_node(config, &file, log))
        }
        (None, None) => unreachable!("without a command, --config is required"),
    };
    runtime.shutdown_timeout(EXIT_LIMIT);
    done
}

/// Writes panics to the log. The standard library would write them to stderr, and block there if the reader is stalled.
fn log_panics(log: LogOutput) {
    std::panic::set_hook(Box::new(move |panic| {
        let thread = std::thread::current();
        let backtrace = std::backtrace::Backtrace::capture();
        let trace = match backtrace.status() {
            std::backtrace::BacktraceStatus::Captured => format!("\n{backtrace}"),
            _ => String::new(),
        };
        log.write(&format!("thread '{}' {panic}{trace}\n", thread.name().unwrap_or("unnamed")));
    }));
}

/// Prevents core dumps: they would contain callers' keys, functions' secrets and the seed of the certificate authority,
/// outside of the data directory. The limit also applies to child processes. The second setting is for systems that
/// pass core dumps to a program, which the limit does not prevent.
fn disable_core_dumps() -> anyhow::Result<()> {
    setrlimit(Resource::RLIMIT_CORE, 0, 0).context("cannot disable core dumps")?;
    set_dumpable(false).context("cannot disable core dumps")
}

async fn run_command(command: Command) -> anyhow::Result<String> {
    match command {
        Command::Restore { archive, packages, paused, node } => {
            offline::restore(&archive, &packages, &node.stopped_node()?, paused).await
        }
        Command::Recover { node, accept_data_loss, paused } => {
            offline::recover(&node.stopped_node()?, accept_data_loss, paused).await
        }
        Command::Install(install) => install.run().await,
        Command::Uninstall(uninstall) => uninstall.run().await,
        Command::Doctor(_) => unreachable!("it prints its report itself, also if it fails"),
        Command::CheckConfig { config } => {
            config::preflight::check(&Config::load(&config)?, &config)?;
            Ok(format!("{} is valid", config.display()))
        }
        Command::CheckSandbox => {
            let limitations = SandboxEngine::check().await.context("this host cannot run sandboxes")?;
            Ok(["sandboxes work".to_owned()]
                .into_iter()
                .chain(limitations)
                .collect::<Vec<_>>()
                .join("\nbut "))
        }
        Command::RemoveSandboxes { config } => {
            remove_sandboxes(&config::data_dir_in(&config)?).await?;
            Ok("the node has no sandboxes now".to_owned())
        }
        Command::Verify { archive, packages } => offline::verify(&archive, &packages).await,
        Command::AdminKey { config } => admin_key::request(&Config::load(&config)?).await,
    }
}

/// Enables the seeded bug that `MUSTER_MUTANT` names, if it is set.
#[cfg(feature = "mutants")]
fn enable_mutant() {
    let name = std::env::var("MUSTER_MUTANT").ok();
    match &name {
        Some(name) => tracing::error!("FOR TESTS ONLY: this node has the seeded bug `{name}`"),
        None => tracing::error!("FOR TESTS ONLY: this node was built with seeded bugs; none is enabled"),
    }
    muster_core::mutants::choose(name);
}

/// Lets a node of a debug build pretend to be another release: `MUSTER_CLAIM_VERSIONS=1..2` sets the cluster versions that
/// it claims to support. For tests of rolling upgrades. A release build can do so if it was compiled with `MUSTER_TEST_HOOKS=1`.
fn claim_versions(mut config: Config) -> anyhow::Result<Config> {
    if !cfg!(debug_assertions) && option_env!("MUSTER_TEST_HOOKS").is_none() {
        return Ok(config);
    }
    let Ok(claimed) = std::env::var("MUSTER_CLAIM_VERSIONS") else { return Ok(config) };
    let (oldest, newest) = claimed.split_once("..").context("MUSTER_CLAIM_VERSIONS is OLDEST..NEWEST")?;
    let version = |text: &str| text.parse().map(Version).context("MUSTER_CLAIM_VERSIONS is OLDEST..NEWEST");
    let claimed = Range { oldest: version(oldest)?, newest: version(newest)? };
    let is_known = NEXT_RELEASE.includes(claimed.oldest) && NEXT_RELEASE.includes(claimed.newest);
    anyhow::ensure!(
        is_known && claimed.oldest <= claimed.newest,
        "MUSTER_CLAIM_VERSIONS must be within {NEXT_RELEASE}"
    );
    tracing::error!(%claimed, "FOR TESTS ONLY: this node claims to support other cluster versions than it does");
    config.raft.versions = claimed;
    Ok(config)
}

async fn run_node(written: Config, file: &Path, log: &LogOutput) -> anyhow::Result<()> {
    let stop = signals::listen().context("cannot listen for signals")?;
    let watchdog = Watchdog::start();
    let config = crate::own_address::followed(written.clone()).await;
    for fault in muster_outbound::faults().iter().chain(&config.telemetry.warnings) {
        tracing::warn!("{fault}");
    }
    let starting = async {
        if let Some(reason) = restart::resume()
            && rebuild::run(&config, file, &reason).await? == Outcome::Removed
        {
            return Ok(None);
        }
        Node::start(config.clone()).await.map(Some).map_err(|error| rebuild_or_fail(error, &config, log))
    };
    let node = tokio::select! {
        started = Box::pin(starting) => started?,
        // The start may wait for a cluster to join. It can be interrupted: the data on disk is always consistent.
        () = stop.cancelled() => return Ok(()),
    };
    let Some(node) = node else {
        tracing::info!("{REMOVED}");
        return Ok(());
    };
    tokio::select! {
        () = stop.cancelled() => {}
        // The node ends at once. The next start recovers from the data on disk.
        error = node.failure(&config) => {
            if node.is_pardoned() {
                tracing::warn!("{error:#}. This node starts again");
                log.flush();
                return Err(restart::exec("")).context("cannot restart");
            }
            return Err(rebuild_or_fail(error, &config, log));
        }
        () = crate::own_address::changed(&written, &config) => {
            tracing::warn!("this host has another address now, so the node starts again");
            log.flush();
            return Err(restart::exec("")).context("cannot restart");
        }
        never = watchdog.require(async || node.pulse().await) => match never {},
        () = node.removed() => {
            if node.was_removed_in_absence() && rebuild::has_newer_id(&config).await {
                return Err(rebuild_or_fail(UnusableData::old_copy().into(), &config, log));
            }
            tracing::info!("{REMOVED}");
        }
    }
    node.stop().await;
    Ok(())
}

/// Does not return if a rebuild would cure the error, and is allowed.
fn rebuild_or_fail(error: anyhow::Error, config: &Config, log: &LogOutput) -> anyhow::Error {
    let Some(UnusableData(reason)) = UnusableData::behind(&error) else { return error };
    if !config.raft.rebuild {
        return anyhow::anyhow!("{reason}. `raft.rebuild` is false. {}", rebuild::choices(config));
    }
    tracing::error!("{reason}. This node tries to rebuild itself");
    log.flush();
    anyhow::Error::new(restart::exec(&reason)).context("cannot restart for the rebuild")
}
