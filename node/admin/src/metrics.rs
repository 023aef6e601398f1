//! The node's metrics, in Prometheus' text format. The gateway adds its own.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::{HeaderMap, header};
use muster_api::ClusterProblem;
use muster_core::accounts::Right;
use muster_core::calls::Counts;
use muster_core::ids::NodeId;
use muster_gateway::MetricWriter;
use muster_problem::ApiError;
use muster_telemetry::Telemetry;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{self, DescriptorEncoder, EncodeGaugeValue};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::caller_of;

/// What the node adds to the metrics, and who may read them.
#[derive(Clone, Debug, Default)]
pub struct Monitoring {
    /// `http.metrics_need_key`.
    pub needs_key: bool,
    /// When this node wrote its newest complete backup, in seconds since 1970. Unset if it takes none.
    pub backed_up_at: Arc<OnceLock<AtomicU64>>,
}

/// The functions with the most dead letters that get a series.
const DEAD_LETTER_FUNCTIONS_MAX: usize = 200;
/// The problems that get a series. Those of functions come last.
const PROBLEMS_MAX: usize = 1000;

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(metrics))
}

/// This node's metrics, in Prometheus' text format.
///
/// With `Accept: application/openmetrics-text`, they are in that format, and durations have trace ids as exemplars.
/// It requires the key of an auditor, operator or admin, unless `http.metrics_need_key` is off.
#[utoipa::path(get, path = "/metrics", responses((status = 200, description = "The metrics.", body = String)))]
async fn metrics(State(app): State<App>, headers: HeaderMap) -> Result<Response, ApiError> {
    if app.monitoring.needs_key {
        // By this node's own state, because metrics are needed most when there is no quorum.
        caller_of(&app, &headers)?.must_have(Right::ReadNodes)?;
        if let Ok(Some(key)) = muster_gateway::api_key(&headers) {
            app.gateway.key_uses().note(&key);
        }
    }
    let mut problems = app.problems().await;
    for problem in &mut problems {
        if !app.gateway.names_functions() {
            problem.function = None;
        }
        // It may be a host name, or the id of a key.
        if !app.monitoring.needs_key {
            problem.about = None;
        }
    }
    let mut registry = Registry::default();
    let mut text = String::new();
    registry.register_collector(Box::new(Arc::clone(&app.gateway)));
    registry.register_collector(Box::new(NodeMetrics { app, problems }));
    let accepted = headers.get(header::ACCEPT).and_then(|kinds| kinds.to_str().ok()).unwrap_or_default();
    let (kind, written) = if accepted.contains("application/openmetrics-text") {
        (
            "application/openmetrics-text; version=1.0.0; charset=utf-8",
            encoding::text::encode(&mut text, &registry),
        )
    } else {
        ("text/plain; version=0.0.4", encoding::prometheus_text::encode(&mut text, &registry))
    };
    written.expect("writing to a String cannot fail");
    Ok(([(header::CONTENT_TYPE, kind)], text).into_response())
}

#[derive(Debug)]
struct NodeMetrics {
    app: App,
    problems: Vec<ClusterProblem>,
}

impl Collector for NodeMetrics {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let out = &mut MetricWriter(encoder);
        self.app.calls.attempts.encode(out)?;
        write_status(&self.app, out)?;
        crate::redundancy::write_metrics(&self.app, out)?;
        write_problems(&self.problems, out)?;
        write_node_metrics(&self.app, out)
    }
}

/// Whether this node and the other members work. None of it needs a quorum to be current.
fn write_status(app: &App, out: &mut MetricWriter<'_>) -> fmt::Result {
    let consensus = &app.consensus;
    let has_quorum = consensus.has_quorum();
    out.gauge("muster_quorum", "1 if a quorum recently confirmed a leader.", has_quorum.into())?;
    let is_leader = has_quorum && consensus.is_leader();
    out.gauge("muster_raft_is_leader", "1 if this node leads and has a quorum.", is_leader.into())?;
    let silent = app.silent.borrow().clone();
    let help = "How many more voters may fail before the quorum is lost.";
    out.gauge("muster_failures_tolerated", help, consensus.failures_tolerated(&silent) as u64)?;
    let peers = consensus.status().members.into_keys().filter(|id| *id != consensus.node());
    let up = peers.map(|id| (id, i64::from(!silent.contains(&id))));
    by_peer(out, "muster_peer_up", "1 if the member responds to this node.", up)?;
    let round_trips = consensus.round_trips().into_iter().map(|(id, time)| (id, time.as_secs_f64()));
    by_peer(out, "muster_peer_round_trip_seconds", "The recent round trip to the member.", round_trips)?;
    let help = "The duration of the last sync, or of the running one if that is longer.";
    let sync_time = consensus.sync_time().as_secs_f64();
    out.0
        .encode_descriptor("muster_storage_sync_seconds", help, None, MetricType::Gauge)?
        .encode_gauge(&sync_time)?;
    let is_paused = consensus.with_state(|state| state.paused);
    out.gauge("muster_cluster_paused", "1 while work is held after `restore --paused`.", is_paused.into())?;
    let is_host = app.is_host.get() == Some(&true);
    out.gauge(
        "muster_engine_up",
        "1 if this node has started its engines and can run instances.",
        is_host.into(),
    )
}

fn write_problems(problems: &[ClusterProblem], out: &mut MetricWriter<'_>) -> fmt::Result {
    let is_healthy = problems.iter().all(|problem| !problem.failing);
    out.gauge("muster_healthy", "1 if this node knows of no failing problem.", is_healthy.into())?;
    let help = "1 for each problem of the cluster that this node knows of.";
    let mut family = out.0.encode_descriptor("muster_problem", help, None, MetricType::Gauge)?;
    // No label names an account, so two problems may have the same labels. Prometheus refuses a repeated series.
    let series: BTreeSet<_> = problems.iter().take(PROBLEMS_MAX).map(problem_labels).collect();
    series.iter().try_for_each(|labels| family.encode_family(labels)?.encode_gauge(&1_i64))
}

fn problem_labels(problem: &ClusterProblem) -> Vec<(&'static str, String)> {
    let member = problem.node.map(|id| id.to_string()).unwrap_or_default();
    let level = if problem.failing { "failing" } else { "warning" };
    let mut labels = vec![("code", problem.code.clone()), ("member", member), ("level", level.to_owned())];
    labels.extend(problem.function.clone().map(|function| ("function", function)));
    // The encoder escapes nothing, and this may be the name of a file.
    labels.extend(problem.about.as_ref().map(|about| ("about", about.replace(['\\', '"', '\n'], "_"))));
    labels
}

fn by_peer<V: EncodeGaugeValue>(
    out: &mut MetricWriter<'_>,
    name: &str,
    help: &str,
    mut series: impl Iterator<Item = (NodeId, V)>,
) -> fmt::Result {
    let mut family = out.0.encode_descriptor(name, help, None, MetricType::Gauge)?;
    series.try_for_each(|(peer, value)| family.encode_family(&[("peer", peer.0)])?.encode_gauge(&value))
}

fn write_node_metrics(app: &App, out: &mut MetricWriter<'_>) -> fmt::Result {
    let raft = app.consensus.log_metrics();
    let published = app.consensus.state();
    let state = &published.state;
    let stored = app.packages.disk_usage();
    let (disk_free, disk_reserved) =
        app.disk.space().map_or((0, 0), |space| (space.free_bytes, space.reserved_bytes));
    out.gauge("muster_raft_term", "The current Raft term.", raft.current_term)?;
    let last = raft.last_log_index.unwrap_or(0);
    out.gauge("muster_raft_last_log_index", "The last log entry here.", last)?;
    let applied = published.applied_index();
    out.gauge("muster_raft_applied_index", "The last entry applied here.", applied)?;
    let snapshot = raft.snapshot.map_or(0, |last| last.index);
    out.gauge("muster_raft_snapshot_index", "The last entry in the snapshot here.", snapshot)?;
    let purged = raft.purged.map_or(0, |last| last.index);
    out.gauge("muster_raft_purged_index", "The last entry that was removed from the log here.", purged)?;
    let version = state.version.0.into();
    out.gauge("muster_cluster_version", "The cluster version in effect, as applied here.", version)?;
    let newest = app.consensus.supported().newest.0.into();
    let help = "The newest cluster version that this node supports.";
    out.gauge("muster_cluster_version_newest", help, newest)?;
    out.gauge("muster_functions", "Functions in the cluster.", state.functions.len() as u64)?;
    let readers = app.logs.readers.taken() as u64;
    out.gauge("muster_log_readers", "Requests for function logs that this node is serving.", readers)?;
    out.gauge(
        "muster_packages",
        "Packages and snapshots of volumes that the cluster keeps.",
        state.packages.len() as u64,
    )?;
    out.gauge("muster_packages_here", "Packages on this node's disk.", stored.packages)?;
    out.gauge("muster_packages_here_bytes", "Bytes of packages on this node's disk.", stored.bytes)?;
    let live = state.instances.live().count() as u64;
    out.gauge("muster_instances_live", "Live instances in the cluster.", live)?;
    let Counts { waiting, running, dead } = state.calls.counts();
    out.gauge("muster_calls_waiting", "Async invocations that are waiting for an attempt.", waiting as u64)?;
    out.gauge("muster_calls_running", "Async invocations that are running.", running as u64)?;
    out.gauge("muster_calls_dead", "Dead letters: async invocations that failed permanently.", dead as u64)?;
    let mut by_function: Vec<_> = state.calls.records.dead().collect();
    by_function.sort_by_key(|(_, dead)| Reverse(*dead));
    let most = by_function
        .iter()
        .take(if app.gateway.names_functions() { DEAD_LETTER_FUNCTIONS_MAX } else { 0 })
        .map(|(name, dead)| ([("function", name.as_str())], *dead));
    out.counters(
        "muster_function_dead_letters_total",
        "Jobs of a function that became dead letters, in the whole cluster.",
        most,
    )?;
    let failing = state.notifications.iter().filter(|(_, channel)| channel.failure.is_some()).count() as u64;
    out.gauge(
        "muster_notifications_failing",
        "Accounts whose last notification was not delivered.",
        failing,
    )?;
    let late = state.calls.next_due().map_or(0, |due| app.consensus.now().since(due).0 / 1000);
    let help = "How long the oldest async invocation that is due has been waiting.";
    out.gauge("muster_calls_late_seconds", help, late)?;
    let Telemetry { dropped_traces, dropped_lines, .. } = &app.telemetry;
    out.counter(
        "muster_traces_dropped_total",
        "Traces that were not delivered, and spans that a receiver rejected.",
        dropped_traces.load(Relaxed),
    )?;
    out.counter(
        "muster_log_lines_dropped_total",
        "Log lines that a receiver did not accept.",
        dropped_lines.load(Relaxed),
    )?;
    let hosts = || {
        app.acme
            .iter()
            .flat_map(|acme| acme.wanted(state))
            .filter_map(|host| state.certificates.hosts.get(host))
    };
    let failing = hosts().filter(|host| host.failure.is_some()).count() as u64;
    out.gauge("muster_certificates_failing", "Host names whose last certificate order failed.", failing)?;
    if let Some(first) = hosts().filter_map(|host| Some(host.certificate.as_ref()?.expires_at)).min() {
        out.gauge(
            "muster_certificate_expiry_timestamp_seconds",
            "When the first certificate from ACME expires.",
            first.0 / 1000,
        )?;
    }
    if let Some(backed_up_at) = app.monitoring.backed_up_at.get() {
        let help = "When this node wrote its newest complete backup; 0 if it has none.";
        out.gauge("muster_backup_timestamp_seconds", help, backed_up_at.load(Relaxed))?;
    }
    let bytes = app.store.stats().disk_bytes;
    out.gauge("muster_storage_bytes", "Size of this node's store on disk, in bytes.", bytes)?;
    out.gauge("muster_disk_free_bytes", "Free bytes on the disk with this node's data.", disk_free)?;
    let help = "Below this number of free bytes, the node accepts no packages and stores no function output.";
    out.gauge("muster_disk_reserved_bytes", help, disk_reserved)
}
