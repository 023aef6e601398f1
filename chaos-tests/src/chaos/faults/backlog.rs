//! `backlog`: a node is killed while the others write specs of the maximum size. After its restart it must catch up over a
//! slow link, on which one batch of entries takes longer than the interval of the leader's heartbeats.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use async_trait::async_trait;
use parking_lot::Mutex;

use super::{Fault, FaultInfo, Layer, Prerequisite, Target, log_growth};
use crate::Cluster;
use crate::cluster::network::{Impairment, ImpairmentGuard, Link};

/// Almost the maximum size of a spec.
const TEXT_BYTES: usize = 23_000;
/// About two megabytes. With more, the others would build a snapshot.
const BEHIND_ENTRIES: u64 = 80;
/// If other faults prevent writes for this long, nothing is tested.
const FILLED_WITHIN: Duration = Duration::from_secs(30);
const BYTES_PER_MS: u64 = 1_000;
/// A node that applies nothing for this long while a majority runs would wait forever. A batch takes a quarter of a
/// second, and network faults isolate a node for at most twelve seconds.
const STUCK_AFTER: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(50);

const INFO: FaultInfo = FaultInfo::new("backlog", Layer::Process, (50, 500))
    .needing(Prerequisite::Network)
    .sparing_a_majority()
    .restarting();

#[derive(Default)]
pub(super) struct Backlog {
    narrow: Mutex<Option<ImpairmentGuard>>,
}

impl Backlog {
    fn keep(&self, narrow: Option<ImpairmentGuard>) {
        *self.narrow.lock() = narrow;
    }
}

#[async_trait]
impl Fault for Backlog {
    fn info(&self) -> &FaultInfo {
        &INFO
    }

    async fn inject(&self, cluster: &Cluster, target: &Target) -> Result<Vec<u64>> {
        for node in &target.nodes {
            tokio::task::block_in_place(|| cluster.kill(*node))?;
        }
        let filled = fill(cluster, &target.nodes).await;
        let all = cluster.numbers();
        let ways = target.nodes.iter().flat_map(|to| all.iter().map(|from| Link { from: *from, to: *to }));
        let narrow = Impairment::Narrow { bytes_per_ms: BYTES_PER_MS };
        self.keep(Some(cluster.network().impose(narrow, ways, target.choice)));
        target.nodes.iter().try_for_each(|node| cluster.begin(*node))?;
        Ok(if filled.is_ok() { target.nodes.clone() } else { Vec::new() })
    }

    async fn heal(&self, cluster: &Cluster, target: &Target) -> Result<()> {
        for node in &target.nodes {
            // Other nodes may have been stopped since the fault began, so ask running ones.
            let others = cluster.running().into_iter().filter(|other| !target.nodes.contains(other));
            let mut last = 0;
            for other in others {
                last = last.max(cluster.applied(other).await.unwrap_or(0));
            }
            catch_up(cluster, *node, last).await?;
        }
        self.keep(None);
        Ok(())
    }
}

/// Waits until a node has applied entry `last`, as long as it makes progress.
async fn catch_up(cluster: &Cluster, node: u64, last: u64) -> Result<()> {
    let mut furthest = 0;
    let mut since = Instant::now();
    while furthest < last {
        // Fails while the node is starting.
        let applied = cluster.applied(node).await.unwrap_or(0);
        let majority_runs = cluster.running().len() * 2 > cluster.numbers().len();
        if applied > furthest || !majority_runs {
            furthest = applied.max(furthest);
            since = Instant::now();
        }
        ensure!(since.elapsed() < STUCK_AFTER, "node {node} does not get past entry {furthest} of {last}");
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}

/// Writes until the log has grown by the required number of entries.
async fn fill(cluster: &Cluster, absent: &[u64]) -> Result<()> {
    let present: Vec<u64> = cluster.running().into_iter().filter(|node| !absent.contains(node)).collect();
    let asked = *present.first().context("no node is running")?;
    let from = cluster.applied(asked).await?;
    let enough = || async { Ok(cluster.applied(asked).await? >= from + BEHIND_ENTRIES) };
    log_growth::write_until(cluster, &present, TEXT_BYTES, FILLED_WITHIN, enough).await
}
