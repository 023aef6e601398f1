//! The keeper of an engine's rules: a process that restores them while the node is stopped, since sandboxes and containers
//! outlive it.
//!
//! The node writes the rules to the keeper's stdin, whose end tells the keeper that the node has exited. The keeper's stdout is
//! a file in the engine's folder. It locks that file while it works, and exits when the file is deleted or the last instance has
//! ended. Other rules get a new keeper, and so does each run of the node, so a keeper never talks to another release.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use ipnet::Ipv4Net;
use muster_sandbox::devices;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};
use tokio::sync::Mutex as AsyncMutex;
use tokio::time::{Instant, sleep};

use super::{Firewall, Policy};
use crate::tools::block_on;

/// The name of the process.
const PROGRAM: &str = "muster-firewall";
const FILE: &str = "firewall.lock";
/// How often a keeper checks whether it is still needed.
const POLL: Duration = Duration::from_millis(100);
const EXIT_LIMIT: Duration = Duration::from_secs(5);

/// The node's handle to a keeper, which need not run. Dropping it has the same effect as the node's exit.
#[derive(Debug)]
pub struct Keeper {
    program: PathBuf,
    folder: PathBuf,
    running: AsyncMutex<Option<Running>>,
}

#[derive(Debug)]
struct Running {
    /// Holds the keeper's stdin open.
    process: Child,
    rules: KeptRules,
}

/// The part of a [`Policy`] that only the node knows.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct KeptRules {
    device: String,
    routed: Option<String>,
    closed: BTreeSet<SocketAddr>,
    open: BTreeSet<SocketAddr>,
}

impl Keeper {
    /// `program` must call [`run_if_asked`]. `folder` is the engine's.
    pub fn new(program: PathBuf, folder: PathBuf) -> Keeper {
        Keeper { program, folder, running: AsyncMutex::default() }
    }

    /// Starts a keeper for the current rules of `firewall`, unless one runs.
    pub async fn keep(&self, firewall: &Firewall) {
        let mut running = self.running.lock().await;
        let Policy { device, routed, closed, open, .. } = firewall.policy.lock().clone();
        let rules = KeptRules { device, routed: routed.map(|range| range.to_string()), closed, open };
        if let Some(current) = running.as_mut()
            && current.rules == rules
            && matches!(current.process.try_wait(), Ok(None))
        {
            return;
        }
        // Dismissed first, so that the end of its stdin does not put it to work.
        let replaced = running.take();
        dismiss(&self.folder).await;
        drop(replaced);
        match self.start(rules).await {
            Ok(started) => *running = Some(started),
            Err(error) => {
                tracing::warn!(
                    "lost firewall rules will not be restored while this node is stopped: {error}"
                );
            }
        }
    }

    /// Like [`Keeper::keep`], but leaves the keeper of the node's last run in place.
    pub async fn update(&self, firewall: &Firewall) {
        let was_started = self.running.lock().await.is_some();
        if was_started {
            self.keep(firewall).await;
        }
    }

    /// Returns when no keeper of this engine sets rules.
    pub async fn dismiss(&self) {
        let mut running = self.running.lock().await;
        dismiss(&self.folder).await;
        *running = None;
    }

    async fn start(&self, rules: KeptRules) -> io::Result<Running> {
        let input = serde_json::to_vec(&rules)?;
        fs::create_dir_all(&self.folder)?;
        let file = File::create(self.folder.join(FILE))?;
        let mut command = Command::new(&self.program);
        command.arg0(PROGRAM).current_dir(&self.folder).process_group(0);
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        let mut process = command.stdin(Stdio::piped()).stdout(file).stderr(Stdio::null()).spawn()?;
        if let Some(stdin) = process.stdin.as_mut() {
            stdin.write_all(&input).await?;
        }
        Ok(Running { process, rules })
    }
}

/// Becomes a keeper and never returns, if this process was started as one. Call it early in `main`.
pub fn run_if_asked() {
    if std::env::args_os().next().is_none_or(|name| name != PROGRAM) {
        return;
    }
    // Whoever kills the node by its name must not hit the keeper.
    let _keeps_its_name = nix::sys::prctl::set_name(c"muster-firewall");
    std::process::exit(i32::from(run().is_err()))
}

/// Returns when the keeper of the engine with this folder sets no more rules.
pub(crate) async fn dismiss(folder: &Path) {
    let path = folder.join(FILE);
    let Ok(file) = File::open(&path) else { return };
    let _gone = fs::remove_file(path);
    let began = Instant::now();
    while file.try_lock().is_err() && began.elapsed() < EXIT_LIMIT {
        sleep(POLL).await;
    }
}

fn run() -> io::Result<()> {
    let input = io::read_to_string(io::stdin())?;
    let KeptRules { device, routed, closed, open } = serde_json::from_str(&input)?;
    let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    file.lock()?;
    let is_wanted = || file.metadata().is_ok_and(|metadata| metadata.nlink() > 0);

    let routed = routed.map(|range| range.parse::<Ipv4Net>()).transpose().map_err(io::Error::other)?;
    let policy = Policy { device, routed, closed, open, ..Policy::default() };
    let firewall = Arc::new(Firewall::of(policy.clone(), false));
    block_on(async {
        let _watching = firewall.watch();
        while is_wanted()
            && let Some(link) = link_of_an_instance(&policy)
        {
            while is_wanted() && devices::exists(&link) {
                sleep(POLL).await;
            }
        }
    })
}

/// The host's end of the link to any instance of the engine.
fn link_of_an_instance(Policy { device, routed, .. }: &Policy) -> Option<String> {
    let mut names = devices::names().into_iter();
    if routed.is_some() {
        names.find(|name| name.starts_with(device) && name != device)
    } else {
        names.find(|name| devices::is_in_bridge(name, device))
    }
}
