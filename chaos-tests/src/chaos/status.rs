//! Samples what each node tells an operator about the cluster, and whether it serves.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use http::Method;
use muster_api::{AppliedDigest, ClusterProblem};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use super::catalog::FAILING;
use super::watch::SAMPLES_MAX;
use super::workload::{RunContext, RunObservations};
use crate::Cluster;

const SAMPLE_EVERY: Duration = Duration::from_millis(500);
/// Long, because the status matters most while the cluster is slow.
const ASK_LIMIT: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StatusSample {
    pub at_us: u64,
    pub node: u64,
    pub healthy: bool,
    /// The messages of its problems, without those of the functions that [fail on purpose](FAILING).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<String>,
    /// Whether `/readyz` succeeded both before and after.
    pub serves: bool,
    pub cluster_id: Option<String>,
    pub digest: Option<AppliedDigest>,
}

/// `None` if the node does not respond with a status.
pub async fn sample(cluster: &Cluster, node: u64, at_us: u64) -> Option<StatusSample> {
    let get =
        |path| cluster.request(node, Method::GET, path, Some(cluster.root_key())).timeout(ASK_LIMIT).send();
    let is_ready = || async { get("/readyz").await.is_ok_and(|response| response.status() == 200) };
    let was_ready = is_ready().await;
    let status: muster_api::Cluster = get("/v1/cluster?consistency=local").await.ok()?.json().await.ok()?;
    Some(StatusSample {
        at_us,
        node,
        healthy: status.healthy == Some(true),
        problems: unintended(status.problems),
        serves: was_ready && is_ready().await,
        cluster_id: status.cluster_id,
        digest: status.digest,
    })
}

/// Samples `node` at the same moments as the others, so that they are often at the same index.
pub(super) async fn watch(
    context: RunContext,
    node: u64,
    seen: Arc<Mutex<RunObservations>>,
    stop: CancellationToken,
) -> Result<()> {
    let mut moments = tokio::time::interval(SAMPLE_EVERY);
    moments.set_missed_tick_behavior(MissedTickBehavior::Skip);
    while !stop.is_cancelled() && seen.lock().statuses.len() < SAMPLES_MAX {
        moments.tick().await;
        let sample = sample(&context.cluster, node, context.recorder.now_us()).await;
        seen.lock().statuses.extend(sample);
    }
    Ok(())
}

fn unintended(mut problems: Vec<ClusterProblem>) -> Vec<String> {
    problems.retain(|problem| problem.function.as_deref().is_none_or(|name| !FAILING.contains(&name)));
    problems.into_iter().map(|problem| problem.message).collect()
}

#[cfg(test)]
mod tests {
    use super::super::catalog::{DOOMED, INTERVAL};
    use super::*;

    #[test]
    fn only_the_problems_of_functions_that_fail_on_purpose_are_left_out() {
        let problems = vec![
            ClusterProblem::warning("a", Some(1), "node"),
            ClusterProblem::warning("b", None, "doomed").of_function(DOOMED, "root"),
            ClusterProblem::warning("b", None, "sound").of_function(INTERVAL, "root"),
        ];
        assert_eq!(unintended(problems), ["node", "sound"]);
    }
}
