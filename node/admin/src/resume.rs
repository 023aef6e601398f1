//! Ends the pause of a cluster that was restored with `--paused`.

use axum::extract::State;
use http::StatusCode;
use muster_core::Command;
use muster_core::accounts::Right;
use muster_problem::ApiError;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::app::App;
use super::extract::{Caller, NoParams, Params};

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(resume_cluster))
}

/// Resumes a paused cluster.
///
/// For admins and operators. Schedules, async invocations, callbacks, the export of usage and certificate orders continue.
/// Has no effect on a cluster that is not paused.
#[utoipa::path(
    post,
    path = "/v1/cluster/resume",
    responses((status = 204, description = "The cluster is not paused."))
)]
async fn resume_cluster(
    State(app): State<App>,
    caller: Caller,
    _: Params<NoParams>,
) -> Result<StatusCode, ApiError> {
    caller.must_have(Right::ManageCluster)?;
    app.consensus.linearize().await?;
    if app.consensus.with_state(|state| state.paused) {
        caller.change(&app, Command::SetPaused { paused: false }).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}
