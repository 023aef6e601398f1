//! Records when this node was last alive. Instances that ended with it are not charged for the time until its restart,
//! which may be days if the whole cluster was down. The cluster clock also measures downtime from then.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use muster_consensus::{Consensus, Identity};
use muster_core::ids::Generation;
use muster_core::nodes::PreviousRun;
use muster_core::units::Timestamp;
use muster_engine::RunState;
use muster_net::tasks::repeat;
use tokio::time::timeout;

use crate::engines::Engines;

const FILE: &str = "last-alive";
const EVERY: Duration = Duration::from_secs(5);
/// An engine that takes longer to list its instances must not delay the registration further.
const LIST_LIMIT: Duration = Duration::from_secs(2);
/// Changes when the host starts.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// How the previous run of the node ended. `None` if there was none, or nothing is known about it.
pub fn previous_run(data_dir: &Path) -> Option<PreviousRun> {
    parse(&fs::read_to_string(data_dir.join(FILE)).ok()?, boot_id())
}

/// The generations of the instances that still run on this host. `None` if an engine does not list them.
pub async fn survivors(engines: &Engines) -> Option<BTreeSet<Generation>> {
    let mut survivors = BTreeSet::new();
    for engine in engines.values() {
        let listed = timeout(LIST_LIMIT, engine.list()).await.ok()?.ok()?;
        for found in listed {
            if matches!(found.state, RunState::Starting | RunState::Running { .. }) {
                survivors.insert(found.generation);
            }
        }
    }
    Some(survivors)
}

/// Treats the host as restarted if no instance has survived, so that its instances are lost and their functions have not
/// failed. The boot id misses a restart of the container that the node runs in, and a power cut may take the file.
pub fn with_survivors(
    recorded: Option<PreviousRun>,
    survivors: Option<&BTreeSet<Generation>>,
) -> Option<PreviousRun> {
    if survivors.is_none_or(|survivors| !survivors.is_empty()) {
        return recorded;
    }
    // Instances are never charged beyond the time of the command.
    let last_alive = recorded.map_or(Timestamp(u64::MAX), |run| run.last_alive);
    Some(PreviousRun { last_alive, host_restarted: true })
}

fn parse(text: &str, boot_id: &str) -> Option<PreviousRun> {
    let (last_alive, boot) = text.trim().split_once(' ')?;
    let last_alive = Timestamp(last_alive.parse().ok()?);
    Some(PreviousRun { last_alive, host_restarted: boot != boot_id })
}

/// Writes the time regularly, from the registration of this run on.
pub async fn keep(data_dir: PathBuf, identity: Identity, consensus: Consensus) {
    let Identity { node, incarnation, .. } = identity;
    let mut changes = consensus.changes();
    let is_registered = || {
        consensus.with_state(|state| {
            state.nodes.get(node).is_some_and(|registered| registered.incarnation == incarnation)
        })
    };
    while !is_registered() {
        if changes.changed().await.is_err() {
            return;
        }
    }
    repeat(async move || {
        let now = consensus.now();
        let data_dir = data_dir.clone();
        let written = tokio::task::spawn_blocking(move || record(&data_dir, now)).await;
        if let Ok(Err(error)) = written {
            tracing::debug!(%error, "cannot write when this node was last alive");
        }
        EVERY
    })
    .await;
}

/// Records that the data directory is in use at this time.
///
/// # Errors
/// If the file cannot be written.
pub fn record(data_dir: &Path, at: Timestamp) -> io::Result<()> {
    // The length never changes, so the file is whole after each crash.
    let text = format!("{:020} {}\n", at.0, boot_id());
    let file = File::options().create(true).truncate(false).write(true).open(data_dir.join(FILE))?;
    file.write_all_at(text.as_bytes(), 0)
}

fn boot_id() -> &'static str {
    static ID: OnceLock<String> = OnceLock::new();
    ID.get_or_init(|| fs::read_to_string(BOOT_ID).unwrap_or_default()).trim()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_the_previous_run_is_read() {
        let run = |host_restarted| Some(PreviousRun { last_alive: Timestamp(7), host_restarted });
        assert_eq!(parse("00000000000000000007 a-b\n", "a-b"), run(false));
        assert_eq!(parse("00000000000000000007 a-b\n", "c-d"), run(true));
        assert_eq!(parse("", "a-b"), None);
    }
}
