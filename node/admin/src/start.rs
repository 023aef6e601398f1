//! Starts an instance without a request, so that a deployment can tell whether the function works.

use axum::Json;
use axum::extract::State;
use muster_api as api;
use muster_core::functions::Command;
use muster_core::ids::FunctionName;
use muster_core::{ClusterState, Command as Any};
use muster_problem::ApiError;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, NoParams, Params, Path};
use super::functions::{find, must_manage};

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(start_function))
}

/// Starts an instance of a function without a request.
///
/// For the function's owner, admins, and accounts with a `manage` grant that matches its name. Does nothing if an
/// instance of the current version is ready. Returns without waiting for the instance: `GET /v1/instances` shows it,
/// and `last_failure` and `blocked` of the function say why it does not start. It is kept for the keep-alive time. 409
/// if no node has the function's engine, or is large enough.
#[utoipa::path(
    post,
    path = "/v1/functions/{name}/start",
    responses((status = 200, description = "The function.", body = api::Function), (status = 403), (status = 404), (status = 409))
)]
async fn start_function(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    _: Params<NoParams>,
) -> Result<Json<api::Function>, ApiError> {
    let name = FunctionName::new(&name)?;
    must_manage(&app, &caller, &name).await?;
    caller.change(&app, Any::Functions(Command::Start { name: name.clone() })).await?;
    let never_fits =
        |state: &ClusterState| state.never_fits(&state.functions.get(name.as_str())?.current().spec);
    if let Some(why) = app.consensus.with_state(never_fits) {
        return Err(ApiError::Conflict(format!("no node can run `{name}`: {why}")));
    }
    Ok(Json(find(&app.consensus.state().state, &caller, &name, app.consensus.now())?))
}
