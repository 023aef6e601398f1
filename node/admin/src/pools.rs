//! The expensive requests that a node serves at the same time: in total, and for one account.

use muster_util::shares::Shares;
use muster_util::turns::Turns;

#[derive(Debug)]
pub struct Pools {
    /// Dry runs whose request or response is in memory.
    pub(crate) dry_runs: Turns,
    /// One at a time, so that dry runs never take more than a core from invocations.
    pub(crate) running_dry_runs: Turns,
    /// Reads of a large part of the state. Each takes one of the threads that file access needs too.
    pub(crate) scans: Turns,
    /// Zip files of the Lambda API that are converted. Each takes a thread, and up to 150 MB.
    pub(crate) conversions: Turns,
    /// Each takes a thread, and keeps an old state in memory for as long as its client reads.
    pub(crate) backups: Shares,
    /// Exports of volumes, and downloads of packages with pieces. Each takes a thread.
    pub(crate) downloads: Shares,
}

impl Default for Pools {
    fn default() -> Self {
        Pools {
            dry_runs: Turns::new(16, 2),
            running_dry_runs: Turns::new(1, 1),
            scans: Turns::new(16, 4),
            conversions: Turns::new(2, 1),
            backups: Shares::new(3, 2),
            downloads: Shares::new(8, 4),
        }
    }
}
