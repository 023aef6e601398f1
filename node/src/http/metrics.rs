//! The node's metrics, in Prometheus' text format. The gateway adds its own.

use std::fmt::Write;
use std::sync::atomic::Ordering::Relaxed;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::{HeaderMap, header};
use muster_core::calls::Counts;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::App;
use crate::telemetry::Telemetry;

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(metrics))
}

/// This node's metrics, in Prometheus' text format.
///
/// With `Accept: application/openmetrics-text`, they are in that format, and durations have trace ids as exemplars.
#[utoipa::path(get, path = "/metrics", responses((status = 200, description = "The metrics.", body = String)))]
async fn metrics(State(app): State<App>, headers: HeaderMap) -> Response {
    let mut text = String::new();
    app.gateway.render_metrics(&mut text);
    write_node_metrics(&app, &mut text);
    app.calls.attempts.render(&mut text);
    let accepted = headers.get(header::ACCEPT).and_then(|kinds| kinds.to_str().ok()).unwrap_or_default();
    let (kind, text) = match accepted.contains("application/openmetrics-text") {
        true => ("application/openmetrics-text; version=1.0.0; charset=utf-8", open_metrics(&text)),
        false => ("text/plain; version=0.0.4", without_exemplars(&text)),
    };
    ([(header::CONTENT_TYPE, kind)], text).into_response()
}

fn without_exemplars(text: &str) -> String {
    text.lines().flat_map(|line| [line.split_once(" # {").map_or(line, |(sample, _)| sample), "\n"]).collect()
}

/// OpenMetrics describes a counter without its suffix, has another word for `untyped`, and marks the end.
fn open_metrics(text: &str) -> String {
    let line = |line: &str| match line.starts_with('#') {
        true => line.replacen("_total ", " ", 1).replace(" untyped\n", " unknown\n"),
        false => line.to_owned(),
    };
    text.split_inclusive('\n').map(line).collect::<String>() + "# EOF\n"
}

fn write_node_metrics(app: &App, text: &mut String) {
    let raft = app.consensus.log_metrics();
    let published = app.consensus.state();
    let state = &published.state;
    let (packages, package_bytes) = app.packages.held();
    let (disk_free, disk_reserved) =
        app.disk.space().map_or((0, 0), |space| (space.free_bytes, space.reserved_bytes));
    let mut metric = |name: &str, kind: &str, help: &str, value: u64| {
        write!(text, "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n")
            .expect("writing to a String cannot fail");
    };
    let is_leader = app.consensus.is_leader();
    metric("muster_raft_term", "gauge", "The current Raft term.", raft.current_term);
    metric("muster_raft_is_leader", "gauge", "1 if this node believes it leads.", is_leader.into());
    let has_quorum = app.consensus.has_quorum();
    metric("muster_quorum", "gauge", "1 if a quorum confirmed a leader lately.", has_quorum.into());
    let last = raft.last_log_index.unwrap_or(0);
    metric("muster_raft_last_log_index", "gauge", "The last log entry here.", last);
    let applied = published.applied_index();
    metric("muster_raft_applied_index", "gauge", "The last entry applied here.", applied);
    let snapshot = raft.snapshot.map_or(0, |last| last.index);
    metric("muster_raft_snapshot_index", "gauge", "The last entry in the snapshot here.", snapshot);
    let purged = raft.purged.map_or(0, |last| last.index);
    metric("muster_raft_purged_index", "gauge", "The last entry that was removed from the log here.", purged);
    let version = state.version.0.into();
    metric("muster_cluster_version", "gauge", "The cluster version in effect, as applied here.", version);
    let newest = app.consensus.supported().newest.0.into();
    let help = "The newest cluster version that this node supports.";
    metric("muster_cluster_version_newest", "gauge", help, newest);
    metric("muster_functions", "gauge", "Functions in the cluster.", state.functions.len() as u64);
    let readers = app.logs.readers.taken() as u64;
    metric(
        "muster_log_readers",
        "gauge",
        "Requests for functions' logs that this node is answering.",
        readers,
    );
    metric("muster_packages", "gauge", "Packages that the cluster keeps.", state.packages.len() as u64);
    metric("muster_packages_here", "gauge", "Packages on this node's disk.", packages);
    metric("muster_packages_here_bytes", "gauge", "Bytes of packages on this node's disk.", package_bytes);
    let live = state.instances.live().count() as u64;
    metric("muster_instances_live", "gauge", "Live instances in the cluster.", live);
    let Counts { waiting, running, dead } = state.calls.counts();
    metric("muster_calls_waiting", "gauge", "Background calls that wait for an attempt.", waiting as u64);
    metric("muster_calls_running", "gauge", "Background calls that are running.", running as u64);
    metric("muster_calls_dead", "gauge", "Background calls whose attempts are used up.", dead as u64);
    let late = state.calls.next_due().map_or(0, |due| app.consensus.now().since(due).0 / 1000);
    let help = "How long the oldest background call that may begin has been waiting.";
    metric("muster_calls_late_seconds", "gauge", help, late);
    let Telemetry { dropped_traces, dropped_lines } = &app.telemetry;
    metric(
        "muster_traces_dropped_total",
        "counter",
        "Traces that were not delivered.",
        dropped_traces.load(Relaxed),
    );
    metric(
        "muster_log_lines_dropped_total",
        "counter",
        "Lines that a receiver did not take.",
        dropped_lines.load(Relaxed),
    );
    let hosts = || {
        app.acme
            .iter()
            .flat_map(|acme| acme.wanted(state))
            .filter_map(|host| state.certificates.hosts.get(host))
    };
    let failing = hosts().filter(|host| host.failure.is_some()).count() as u64;
    metric(
        "muster_certificates_failing",
        "gauge",
        "Host names whose last order of a certificate failed.",
        failing,
    );
    if let Some(first) = hosts().filter_map(|host| Some(host.certificate.as_ref()?.expires_at)).min() {
        metric(
            "muster_certificate_expiry_timestamp_seconds",
            "gauge",
            "When the first certificate from ACME expires.",
            first.0 / 1000,
        );
    }
    let bytes = app.store.stats().disk_bytes;
    metric("muster_storage_bytes", "gauge", "Bytes that this node's store takes on disk.", bytes);
    metric("muster_disk_free_bytes", "gauge", "Free bytes on the disk with this node's data.", disk_free);
    let help =
        "Below this number of free bytes, the node takes no packages and keeps no output of functions.";
    metric("muster_disk_reserved_bytes", "gauge", help, disk_reserved);
}
