//! What the cluster did lately: by its series or, with nodes of an earlier release, between two readings of their counters.

use std::time::Duration;

use futures_util::future::join_all;
use muster_client::api::{Cluster, Decision, Function, Instance, MissingNode, Node, RecentTotals};
use muster_client::{Client, Error};
use serde::Serialize;
use tokio::time::{Instant, timeout};

use super::super::failure::{ErrorContext, Failure};
use super::metrics;
use super::traffic::{NodeCounters, Traffic};

/// The most decisions in a report.
const DECISIONS_MAX: usize = 20;
/// The shortest range of the series. The running step is added to it.
const RECENT: Duration = Duration::from_secs(10);
/// A node waits a second for another one. The rest is for the way to the cluster.
const TRAFFIC_WITHIN: Duration = Duration::from_millis(1500);

/// The state of the cluster and its counters at one time.
#[derive(Clone)]
pub(super) struct ClusterSample {
    at: Instant,
    cluster: Option<Cluster>,
    functions: Vec<Function>,
    instances: Vec<Instance>,
    nodes: Vec<Node>,
    decisions: Vec<Decision>,
    /// `None` if a node runs an earlier release.
    recent: Option<RecentTotals>,
    /// Read in its place.
    counters: NodeCounters,
    has_quorum: bool,
}

#[derive(Serialize)]
pub(super) struct Report {
    pub(super) cluster: Option<String>,
    /// `None` without a quorum.
    pub(super) leader: Option<u64>,
    pub(super) functions: Vec<FunctionRow>,
    pub(super) instances: Vec<Instance>,
    pub(super) nodes: Vec<NodeRow>,
    pub(super) decisions: Vec<Decision>,
}

#[derive(Serialize)]
pub(super) struct FunctionRow {
    pub(super) name: String,
    pub(super) calls_per_second: f64,
    /// The part of the calls that were answered with 429 or 5xx.
    pub(super) errors: f64,
    pub(super) p50_us: Option<u64>,
    pub(super) p99_us: Option<u64>,
    pub(super) waiting: u64,
    pub(super) ready: u32,
    pub(super) launching: u32,
    pub(super) health: String,
}

#[derive(Serialize)]
pub(super) struct NodeRow {
    /// Calls that arrived at this node. `None` if it did not answer here.
    pub(super) calls_per_second: Option<f64>,
    #[serde(flatten)]
    pub(super) node: Node,
}

impl ClusterSample {
    /// Reads everything at once. `connect` makes a client for one node of an earlier release. What the account may not
    /// read is left out.
    pub(super) async fn take(
        client: &Client,
        connect: impl Fn(&str) -> Option<Client>,
    ) -> Result<Self, Failure> {
        let (cluster, functions, instances, nodes, decisions, recent) = tokio::join!(
            client.cluster(),
            client.functions(),
            client.instances(None),
            client.nodes(),
            client.decisions(None),
            client.recent_totals(RECENT),
        );
        let cluster = cluster.ok();
        let mut nodes = permitted(nodes).doing("list nodes")?;
        if let Some(cluster) = &cluster {
            cluster.mark_silent(&mut nodes);
        }
        let is_earlier = |missing: &MissingNode| missing.reason == MissingNode::EARLIER_RELEASE;
        let recent = recent.ok().filter(|recent| !recent.missing_nodes.iter().any(is_earlier));
        let alive = nodes.iter().filter(|node| recent.is_none() && node.condition != "down");
        let connect = &connect;
        let counters = join_all(alive.map(|node| async move {
            let text = match timeout(TRAFFIC_WITHIN, client.traffic(node.id)).await.ok()? {
                Err(error) if error.status() == Some(404) => connect(&node.address)?.metrics().await.ok()?,
                forwarded => forwarded.ok()?,
            };
            Some((node.id, text))
        }));
        let texts: Vec<(u64, String)> = counters.await.into_iter().flatten().collect();
        Ok(ClusterSample {
            // A node of an earlier release reports the quorum only in its metrics. If none can be read, assume one.
            has_quorum: cluster.as_ref().and_then(|cluster| cluster.quorum).unwrap_or_else(|| {
                texts.iter().filter_map(|(_, text)| metrics::has_quorum(text)).max().unwrap_or(true)
            }),
            counters: texts.into_iter().map(|(node, text)| (node, metrics::parse(&text))).collect(),
            at: Instant::now(),
            recent,
            cluster,
            functions: functions.doing("list functions")?,
            instances: instances.doing("list instances")?,
            nodes,
            decisions: permitted(decisions).doing("list decisions")?,
        })
    }

    /// Whether a report needs a second reading.
    pub(super) fn has_only_counters(&self) -> bool {
        self.recent.is_none()
    }
}

fn permitted<T>(read: Result<Vec<T>, Error>) -> Result<Vec<T>, Error> {
    match read {
        Err(error) if error.status() == Some(403) => Ok(Vec::new()),
        read => read,
    }
}

impl Report {
    /// The functions with problems come first, then those with the most calls.
    pub(super) fn between(before: &ClusterSample, now: ClusterSample) -> Self {
        let Traffic { seconds, by_function, by_node } = match &now.recent {
            Some(recent) => Traffic::of(recent),
            None => Traffic::between(&before.counters, &now.counters, now.at - before.at),
        };
        let mut functions: Vec<FunctionRow> = now
            .functions
            .iter()
            .map(|function| {
                let counted = by_function.get(function.name.as_str()).copied().unwrap_or_default();
                FunctionRow {
                    name: function.name.clone(),
                    calls_per_second: float(counted.calls) / seconds,
                    errors: float(counted.errors) / float(counted.calls.max(1)),
                    p50_us: counted.p50_us,
                    p99_us: counted.p99_us,
                    waiting: counted.waiting,
                    ready: function.instances.ready,
                    launching: function.instances.launching,
                    health: function.health.clone(),
                }
            })
            .collect();
        functions.sort_by(|one, other| {
            let key = |row: &FunctionRow| (row.health != "ok", row.waiting > 0);
            let by_calls = other.calls_per_second.total_cmp(&one.calls_per_second);
            key(other).cmp(&key(one)).then(by_calls).then_with(|| one.name.cmp(&other.name))
        });
        let nodes = now.nodes.iter().map(|node| NodeRow {
            calls_per_second: by_node.get(&node.id).map(|calls| float(*calls) / seconds),
            node: node.clone(),
        });
        let mut instances = now.instances;
        // Those that are not ready yet, then the busiest.
        instances.sort_by(|one, other| {
            let busy = |instance: &Instance| instance.utilization.unwrap_or_default();
            let is_ready = |instance: &Instance| instance.phase == "ready";
            is_ready(one).cmp(&is_ready(other)).then(busy(other).total_cmp(&busy(one)))
        });
        let leader =
            if now.has_quorum { now.cluster.as_ref().and_then(|cluster| cluster.leader) } else { None };
        Report {
            cluster: now.cluster.as_ref().and_then(|cluster| cluster.cluster_id.clone()),
            leader,
            functions,
            nodes: nodes.collect(),
            instances,
            decisions: now.decisions.into_iter().take(DECISIONS_MAX).collect(),
        }
    }
}

#[expect(clippy::cast_precision_loss, reason = "counts of a second are small")]
fn float(count: u64) -> f64 {
    count as f64
}
