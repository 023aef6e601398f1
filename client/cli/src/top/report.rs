//! What the cluster did lately.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_client::api::{Decision, Function, FunctionTotals, Instance, Node};
use muster_client::{Client, Error};
use serde::Serialize;

use super::super::failure::{ErrorContext, Failure};

/// The most decisions in a report.
const DECISIONS_MAX: usize = 20;
/// The shortest range of the series. The running step is added to it.
const RECENT: Duration = Duration::from_secs(10);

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

fn permitted<T: Default>(read: Result<T, Error>) -> Result<T, Error> {
    match read {
        Err(error) if error.status() == Some(403) => Ok(T::default()),
        read => read,
    }
}

impl FunctionRow {
    fn new(function: Function, recent: Option<&FunctionTotals>, seconds: f64) -> Self {
        let totals = recent.map(|recent| recent.totals.clone()).unwrap_or_default();
        FunctionRow {
            name: function.name,
            calls_per_second: float(totals.requests) / seconds,
            errors: float(totals.failures) / float(totals.requests.max(1)),
            p50_us: totals.p50_ms.map(micros),
            p99_us: totals.p99_ms.map(micros),
            waiting: recent.map_or(0, |recent| recent.waiting),
            ready: function.instances.ready,
            launching: function.instances.launching,
            health: function.health,
        }
    }
}

impl Report {
    /// What the account may not read is left out. The functions with problems come first, then those with the most calls.
    pub(super) async fn read(client: &Client) -> Result<Self, Failure> {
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
        let functions = functions.doing("list functions")?;
        let recent = permitted(recent).doing("read the recent requests")?;
        let seconds = recent.seconds.max(0.001);
        let by_function: BTreeMap<_, _> = recent.functions.iter().map(|row| (&row.function, row)).collect();
        let row = |function: Function| {
            let totals = by_function.get(&function.name).copied();
            FunctionRow::new(function, totals, seconds)
        };
        let mut functions: Vec<FunctionRow> = functions.into_iter().map(row).collect();
        functions.sort_by(|one, other| {
            let key =
                |row: &FunctionRow| (!["ok", "completed"].contains(&row.health.as_str()), row.waiting > 0);
            let by_calls = other.calls_per_second.total_cmp(&one.calls_per_second);
            key(other).cmp(&key(one)).then(by_calls).then_with(|| one.name.cmp(&other.name))
        });
        let nodes = nodes.into_iter().map(|node| {
            let totals = recent.nodes.iter().find(|totals| totals.node == node.id);
            NodeRow { calls_per_second: totals.map(|totals| float(totals.requests) / seconds), node }
        });
        let mut instances = instances.doing("list instances")?;
        // Those that are not ready yet, then the busiest.
        instances.sort_by(|one, other| {
            let busy = |instance: &Instance| instance.utilization.unwrap_or_default();
            let is_ready = |instance: &Instance| instance.phase == "ready";
            is_ready(one).cmp(&is_ready(other)).then(busy(other).total_cmp(&busy(one)))
        });
        let mut decisions = permitted(decisions).doing("list decisions")?;
        decisions.truncate(DECISIONS_MAX);
        Ok(Report {
            leader: cluster
                .as_ref()
                .filter(|cluster| cluster.has_quorum())
                .and_then(|cluster| cluster.leader),
            cluster: cluster.and_then(|cluster| cluster.cluster_id),
            functions,
            nodes: nodes.collect(),
            instances,
            decisions,
        })
    }
}

#[expect(clippy::cast_possible_truncation, reason = "it is rounded, and the cast saturates")]
fn micros(ms: f64) -> u64 {
    (ms * 1000.0).round() as u64
}

#[expect(clippy::cast_precision_loss, reason = "counts of a second are small")]
fn float(count: u64) -> f64 {
    count as f64
}
