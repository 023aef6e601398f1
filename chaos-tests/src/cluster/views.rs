//! The state that each node has.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use http::Method;
use muster_api::Instance;
use muster_testing::wait::until;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{Access, Cluster};

/// All replicas must give the same answers to these.
const VIEWS: [&str; 6] = [
    "/v1/functions?consistency=local",
    "/v1/accounts?consistency=local",
    "/v1/nodes?consistency=local",
    "/v1/instances?consistency=local&all=true",
    "/v1/usage?consistency=local&by=hour",
    "/v1/decisions?consistency=local",
];

impl Access {
    /// The answer of node `n` to a `GET` with the root key.
    ///
    /// # Errors
    /// For any status but 200, with the answer.
    pub async fn get<T: DeserializeOwned>(&self, n: u64, path: &str) -> Result<T> {
        let text = self.get_text(n, path).await?;
        serde_json::from_str(&text).with_context(|| format!("node {n} answers {path} with {text}"))
    }

    async fn get_text(&self, n: u64, path: &str) -> Result<String> {
        let ask = || async {
            let answer = self.request(n, Method::GET, path, Some(&self.root_key)).send().await?;
            anyhow::Ok((answer.status(), answer.text().await?))
        };
        // On a busy machine the quorum may be lost for a moment. Only then is the request repeated.
        let with_quorum = || async {
            match ask().await {
                Ok((status, text)) if status == 503 && !path.contains("consistency=local") => {
                    bail!("{status}: {text}")
                }
                other => Ok(other),
            }
        };
        let (status, text) = until(&format!("node {n} answers {path}"), with_quorum).await??;
        ensure!(status == 200, "node {n} answers {path} with {status}: {text}");
        Ok(text)
    }

    /// All instances of a function, ended ones included, by a linearizable read.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn instances_ever(&self, function: &str) -> Result<Vec<Instance>> {
        let path = format!("/v1/instances?all=true&function={function}");
        self.get(self.running_node()?, &path).await
    }

    /// One of a node's metrics without labels.
    ///
    /// # Errors
    /// If the node does not answer or has no such metric.
    pub async fn metric(&self, n: u64, name: &str) -> Result<u64> {
        let answer = self.request(n, Method::GET, "/metrics", Some(self.root_key())).send().await?;
        let text = answer.error_for_status()?.text().await?;
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.with_context(|| format!("node {n} has no metric {name}"))?.trim().parse().context("not a number")
    }

    /// The index of the last log entry that node `n` has applied.
    ///
    /// # Errors
    /// If it does not answer.
    pub async fn applied(&self, n: u64) -> Result<u64> {
        self.metric(n, "muster_raft_applied_index").await
    }
}

impl Cluster {
    /// Waits until all running nodes have applied the same entries and have the same state.
    ///
    /// # Errors
    /// With the difference that is left at the deadline.
    pub async fn converged(&self) -> Result<()> {
        until("all nodes know the same", || self.agree()).await
    }

    async fn agree(&self) -> Result<()> {
        let nodes = self.running();
        let before = self.applied_by_node(&nodes).await?;
        ensure!(before.values().max() == before.values().min(), "applied by node: {before:?}");
        for path in VIEWS {
            let mut first = None;
            for n in &nodes {
                let view = without_soft_state(self.get(*n, path).await?);
                match &first {
                    None => first = Some((*n, view)),
                    Some((other, known)) if *known != view => {
                        // If entries were applied between the two answers, both are read again.
                        let after = self.applied_by_node(&nodes).await?;
                        ensure!(before == after, "an entry was applied meanwhile");
                        bail!("at {path} nodes {other} and {n} differ: {known} and {view}");
                    }
                    Some(_) => {}
                }
            }
        }
        Ok(())
    }

    async fn applied_by_node(&self, nodes: &[u64]) -> Result<BTreeMap<u64, u64>> {
        let mut applied = BTreeMap::new();
        for n in nodes {
            applied.insert(*n, self.applied(*n).await?);
        }
        Ok(applied)
    }
}

/// Loads are soft state of the leader and change without log entries.
fn without_soft_state(mut view: Value) -> Value {
    for row in view.as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut) {
        row.remove("utilization");
        row.remove("in_flight");
    }
    view
}
