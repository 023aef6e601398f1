//! Limits how many clusters run at the same time on this machine, across processes.

use std::fs::File;
use std::time::Duration;

use anyhow::{Context, Result};

use super::programs;

/// Clusters at a time. Their tests mostly wait, but each cluster is several processes that sync to disk: with many
/// more, a small machine would miss their heartbeats.
pub const CLUSTERS_MAX: usize = 4;

/// Between two attempts to get a permit.
const POLL: Duration = Duration::from_millis(50);

/// The right to run a cluster. Dropping it lets the next one start; the kernel does so for a process that dies.
#[derive(Debug)]
pub struct ClusterPermit {
    slot: usize,
    _lock: File,
}

impl ClusterPermit {
    /// Waits without a limit: the tests that run now have deadlines of their own.
    ///
    /// # Errors
    /// If the locks cannot be made.
    pub async fn take() -> Result<Self> {
        let dir = programs::shared_dir()?;
        loop {
            for slot in 0..CLUSTERS_MAX {
                let path = dir.join(format!("cluster-{slot}.lock"));
                let open = File::options().create(true).truncate(false).write(true).open(&path);
                let lock = open.with_context(|| format!("cannot open {}", path.display()))?;
                match lock.try_lock() {
                    Ok(()) => return Ok(ClusterPermit { slot, _lock: lock }),
                    Err(std::fs::TryLockError::WouldBlock) => {}
                    Err(std::fs::TryLockError::Error(error)) => {
                        return Err(error).with_context(|| format!("cannot lock {}", path.display()));
                    }
                }
            }
            tokio::time::sleep(POLL).await;
        }
    }
    /// Its number, from 0 to below [`CLUSTERS_MAX`]: different for clusters that run at the same time.
    pub fn slot(&self) -> usize {
        self.slot
    }
}
