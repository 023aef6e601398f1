//! Whether the process is alive and whether it can serve.

use std::sync::atomic::Ordering;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::{StatusCode, header};
use muster_core::mutant;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::app::App;

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(livez)).routes(routes!(readyz))
}

/// Whether the process answers. Says nothing about the cluster.
#[utoipa::path(get, path = "/livez", responses((status = 200, description = "The process answers.", body = String)))]
async fn livez() -> &'static str {
    "ok\n"
}

/// Whether the node can serve.
#[utoipa::path(
    get,
    path = "/readyz",
    responses(
        (status = 200, description = "A quorum confirmed a leader lately.", body = String),
        (status = 503, description = "There was no recent round trip to a quorum.", body = String),
    )
)]
async fn readyz(State(app): State<App>) -> Response {
    let has_quorum = app.consensus.has_quorum() || mutant!("readyz-without-quorum");
    let problem = if !has_quorum {
        "no recent round trip to a quorum\n"
    } else if !app.is_cluster_created.load(Ordering::Relaxed) {
        "the cluster was not created yet: see the node's log\n"
    } else {
        return "ok\n".into_response();
    };
    (StatusCode::SERVICE_UNAVAILABLE, [(header::RETRY_AFTER, "1")], problem).into_response()
}
