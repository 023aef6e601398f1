//! Shared by the faults of instances: selects one instance on each node.

use std::time::Duration;

use anyhow::{Result, ensure};
use muster_testing::wait::until_within;

use super::Target;
use crate::Cluster;
use crate::cluster::RunningInstance;

/// A node that is down gets instances only after its restart.
const FOUND_WITHIN: Duration = Duration::from_secs(45);

/// Applies `inject` to one instance on each node. If `inject` returns false, the instance was just ending, and another one is
/// selected. Returns the affected instances.
pub(super) async fn each<F>(
    cluster: &Cluster,
    target: &Target,
    inject: impl Fn(RunningInstance) -> F,
) -> Result<Vec<RunningInstance>>
where
    F: Future<Output = Result<bool>>,
{
    let mut affected = Vec::new();
    for node in &target.nodes {
        let look = || async {
            let mut instances = cluster.running_instances().await?;
            instances.retain(|running| target.context().ids.number(running.node) == *node);
            ensure!(!instances.is_empty(), "node {node} has no instance");
            let chosen = usize::try_from(target.choice % instances.len() as u64).expect("an index");
            let running = instances.swap_remove(chosen);
            ensure!(inject(running.clone()).await?, "{} has ended", running.instance);
            Ok(running)
        };
        // A timeout is no error: the result has only the affected instances.
        affected.extend(until_within("an instance is affected", FOUND_WITHIN, look).await.ok());
    }
    Ok(affected)
}
