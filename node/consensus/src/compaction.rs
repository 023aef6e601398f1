//! Bounds the log by its size. openraft counts only entries, and one entry has up to 64 KiB.

use std::time::Duration;

use muster_storage::{LogStore, SnapshotStore};
use tokio::time::sleep;

use crate::types::{Raft, TypeConfig};

/// The log may be this many times as large as the snapshot, so that snapshots are a small part of what is written (Raft
/// dissertation, 5.1.2). One such part of it is kept: a follower that lacks more is better served by the snapshot.
const EXPANSION: u64 = 4;
/// Between two checks of a busy log.
const PAUSE: Duration = Duration::from_millis(100);

/// Returns when the log has stopped.
pub(crate) async fn run(raft: Raft, log: LogStore<TypeConfig>, snapshots: SnapshotStore, log_max_mb: u64) {
    let configured = log_max_mb.saturating_mul(1 << 20);
    let mut metrics = raft.data_metrics();
    let mut checked = None;
    loop {
        let changed = metrics.wait_for(|now| now.last_applied != checked);
        let Ok(applied) = changed.await.map(|now| now.last_applied) else { return };
        checked = applied;
        let snapshot_bytes = snapshots.current().map_or(0, |snapshot| snapshot.bytes());
        let limit = configured.max(snapshot_bytes * EXPANSION);
        // A snapshot covers only applied entries.
        let is_applied = |excess: &u64| applied.is_some_and(|id| id.index >= *excess);
        if let Some(excess) = log.excess_over(limit).filter(is_applied) {
            while metrics.borrow().snapshot.is_none_or(|id| id.index < excess) {
                // This is ignored while an earlier snapshot is being built.
                if raft.trigger().snapshot().await.is_err() {
                    return;
                }
                sleep(PAUSE).await;
            }
            if let Some(index) = log.excess_over(limit / EXPANSION)
                && raft.trigger().purge_log(index).await.is_err()
            {
                return;
            }
        }
        sleep(PAUSE).await;
    }
}
