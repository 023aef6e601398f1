//! Whether the process is alive, whether it can serve, and whether it can run instances.

use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::{StatusCode, header};
use muster_api::ErrorCode;
use muster_core::mutant;
use tokio::time::Instant;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;

/// How long readiness waits for the node's registration. A node that waits longer for its engine can still forward invocations.
const REGISTRATION_WAIT: Duration = Duration::from_secs(10);

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(livez)).routes(routes!(readyz)).routes(routes!(engine_readyz))
}

/// Liveness: whether the process responds. Says nothing about the cluster.
#[utoipa::path(get, path = "/livez", responses((status = 200, description = "The process is alive.", body = String)))]
async fn livez() -> &'static str {
    "ok\n"
}

/// Readiness: whether the node can serve requests.
#[utoipa::path(
    get,
    path = "/readyz",
    responses(
        (status = 200, description = "A quorum recently confirmed a leader.", body = String),
        (status = 503, description = "There was no recent round trip to a quorum.", body = String),
    )
)]
async fn readyz(State(app): State<App>) -> Response {
    let has_quorum = app.consensus.has_quorum() || mutant!("readyz-without-quorum");
    let (code, problem) = if !has_quorum {
        (ErrorCode::NoQuorum, "no recent round trip to a quorum\n")
    } else if app.stopping.is_cancelled() {
        (ErrorCode::ShuttingDown, "the node is stopping\n")
    } else if !app.is_cluster_created.load(Ordering::Relaxed) {
        (ErrorCode::Unavailable, "the cluster was not created yet: see the node's log\n")
    } else if app.controller.awaits_vote() {
        (ErrorCode::Unavailable, "this node has rebuilt itself, and waits for its vote\n")
    } else if super::problems::unready(&app).is_some() {
        (ErrorCode::Unavailable, "this node is impaired: see `muster cluster status`\n")
    } else if is_registering(&app) {
        (ErrorCode::Unavailable, "this node has not registered as a host yet\n")
    } else {
        return "ok\n".into_response();
    };
    (StatusCode::SERVICE_UNAVAILABLE, [(header::RETRY_AFTER, "1")], [code.header()], problem).into_response()
}

fn is_registering(app: &App) -> bool {
    app.is_host.get().is_none()
        && !app.proof.has_start_failed()
        && app.registering_since.get_or_init(Instant::now).elapsed() < REGISTRATION_WAIT
}

/// Whether the node has started its engines, so that it can run instances.
///
/// A node without an engine still votes and forwards invocations, so `/readyz` waits only 10 s for this.
#[utoipa::path(
    get,
    path = "/readyz/engine",
    responses(
        (status = 200, description = "The engines have started, and the cluster knows it.", body = String),
        (status = 500, description = "The node cannot isolate instances, the cluster has refused it, or the start failed and is retried.", body = String),
        (status = 503, description = "The node waits for an engine or for a quorum.", body = String),
    )
)]
async fn engine_readyz(State(app): State<App>) -> Response {
    match app.is_host.get() {
        Some(true) => "ok\n".into_response(),
        None if !app.proof.has_start_failed() => {
            let problem = "this node waits for an engine or for a quorum: see its log\n";
            (StatusCode::SERVICE_UNAVAILABLE, [(header::RETRY_AFTER, "1")], problem).into_response()
        }
        Some(false) | None => {
            (StatusCode::INTERNAL_SERVER_ERROR, "this node runs no instances: see its log\n").into_response()
        }
    }
}
