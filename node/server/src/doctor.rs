//! `muster-node doctor`: checks a host and a configuration. Each module has the checks of one subject, and `report`
//! prints their results. This process lacks the restrictions of the node's unit, so `node` has what only the node can prove.
//!
//! **Invariant.** A check changes nothing. Unless an option asks for more, it contacts only this node, the nodes that the
//! configuration names, the host's name servers, and Docker.

mod clock;
mod disk;
mod engines;
mod mounts;
mod node;
mod peers;
mod ports;
mod report;
mod safety;
mod service;

use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all, ready};
use nix::unistd::geteuid;

use crate::config::addresses::check_address;
use crate::config::{Config, preflight};
use crate::install::{self, CONFIG};
use crate::self_report;
use engines::Requests;
use node::NodeState;
pub(crate) use peers::Peer;
use report::{Outcome, Report};
pub(crate) use safety::is_readable_by_all;

/// A check that takes longer is given up, because a disk or a name server hangs.
const CHECK_LIMIT: Duration = Duration::from_secs(20);

#[derive(clap::Args, Debug)]
#[command(
    after_help = "The exit code is 1 if a finding keeps the node from working. Warnings do not change it.

Examples:
  muster-node doctor
  muster-node doctor --config node.toml --lookup db.example.com --connect db.example.com:5432"
)]
pub(crate) struct Doctor {
    /// The node's configuration [default: /etc/muster/node.toml, or else what `install` would write]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Also look up this name as an instance would. Can be repeated
    #[arg(long, value_name = "NAME")]
    lookup: Vec<String>,
    /// Also open a TCP connection to this server as an instance would. Can be repeated
    #[arg(long, value_name = "HOST:PORT")]
    connect: Vec<String>,
}

/// The node that is checked.
pub(crate) struct Subject {
    pub(crate) config: Config,
    pub(crate) origin: Origin,
    pub(crate) peers: Vec<Peer>,
}

/// Where a configuration comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The systemd unit runs the node with it, with its own user, limits and environment.
    Installed,
    /// `install --root` wrote it, perhaps for another host.
    Staged,
    /// Another file. This user is taken to run the node.
    File,
    /// There is none, so it has the defaults of `install`.
    Defaults,
}

impl Doctor {
    /// Prints the report.
    ///
    /// # Errors
    /// If a finding keeps the node from working.
    pub(crate) async fn run(self) -> anyhow::Result<()> {
        self.connect.iter().try_for_each(|address| check_address("--connect", address))?;
        let (subject, outcome) = self.subject()?;
        let mut report = Report::default();
        report.add("config", vec![outcome]);
        if let Some(subject) = subject {
            examine(subject, Requests { names: self.lookup, servers: self.connect }, &mut report).await;
        }
        writeln!(std::io::stdout(), "{report}").context("cannot write the report to stdout")?;
        ensure!(
            !report.has_failed(),
            "the node cannot work on this host: see the lines that begin with FAIL"
        );
        Ok(())
    }

    /// There is no subject if the configuration does not load.
    fn subject(&self) -> anyhow::Result<(Option<Subject>, Outcome)> {
        let path = self.config.as_deref().unwrap_or(Path::new(CONFIG));
        if self.config.is_none()
            && let Err(error) = std::fs::File::open(path)
        {
            let subject =
                Subject { config: install::default_config()?, origin: Origin::Defaults, peers: Vec::new() };
            let why =
                format!("{path}: {error}. The defaults of `install` are checked", path = path.display());
            return Ok((Some(subject), Outcome::Skipped(why)));
        }
        let origin = if path == Path::new(CONFIG) { Origin::Installed } else { Origin::File };
        let failed = |error: anyhow::Error| {
            let is_denied = |cause: &std::io::Error| cause.kind() == ErrorKind::PermissionDenied;
            let is_denied = error.chain().filter_map(|cause| cause.downcast_ref()).any(is_denied);
            let remedy = if is_denied {
                "Run `doctor` as root or as the node's user, who must be able to read the file"
            } else {
                "Correct it, and try it with `muster-node check-config`"
            };
            Outcome::failure(format!("{error:#}"), remedy)
        };
        let config = match Config::load(path) {
            Ok(config) => config,
            Err(error) => return Ok((None, failed(error))),
        };
        let outcome = preflight::check(&config, path)
            .map_or_else(failed, |()| Outcome::Passed(format!("{} is valid", path.display())));
        Ok((Some(Subject { peers: Peer::all_in(&config), config, origin }), outcome))
    }
}

impl Subject {
    /// Whether the node would have rights that this process lacks.
    fn needs_root(&self) -> bool {
        self.origin != Origin::File && !geteuid().is_root()
    }
}

/// The report about a node that was just installed.
pub(crate) async fn after_install(subject: Subject) -> String {
    let mut report = Report::default();
    examine(subject, Requests::default(), &mut report).await;
    report.to_string()
}

/// Asks the node, and then runs all checks at the same time.
async fn examine(subject: Subject, requests: Requests, report: &mut Report) {
    let state = match subject.origin {
        Origin::Staged => NodeState::Stopped,
        _ => node::add(self_report::ask(&subject.config).await, report),
    };
    let subject = Arc::new(subject);
    let blocking = |check: fn(&Subject) -> Vec<Outcome>| {
        let subject = Arc::clone(&subject);
        tokio::task::spawn_blocking(move || check(&subject))
            .map(|done| done.expect("checks do not panic"))
            .boxed()
    };
    let mut checks: Vec<(&str, BoxFuture<'_, Vec<Outcome>>)> = vec![
        ("ports", blocking(ports::check)),
        ("clock", blocking(clock::check)),
        ("disk", blocking(disk::check)),
        ("mounts", blocking(mounts::check)),
        ("safety", blocking(safety::check)),
        ("backups", ready(safety::check_backups(&subject, state)).boxed()),
    ];
    if subject.origin == Origin::Staged {
        let why = "the network and the engine: run `muster-node doctor` on the host that gets these files";
        checks.push(("host", async { vec![Outcome::Skipped(why.to_owned())] }.boxed()));
    } else {
        checks.extend([
            ("firewall", ports::check_firewall(&subject).boxed()),
            ("peers", peers::check(&subject, state).boxed()),
            ("engine", engines::check(&subject, &requests, state).boxed()),
            ("volumes", disk::check_volumes(Arc::clone(&subject), state).boxed()),
            ("limits", blocking(service::check_limits)),
            ("proxy", blocking(service::check_proxies)),
            ("unit", blocking(service::check_unit)),
            ("safety", blocking(safety::check_host)),
        ]);
    }
    let limited = checks
        .into_iter()
        .map(|(topic, check)| tokio::time::timeout(CHECK_LIMIT, check).map(move |done| (topic, done)));
    for (topic, done) in join_all(limited).await {
        let hung = |_| {
            let problem = format!("the check did not end within {} s", CHECK_LIMIT.as_secs());
            vec![Outcome::warning(problem, "Look for a disk, a mount or a name server that hangs")]
        };
        report.add(topic, done.unwrap_or_else(hung));
    }
}
