//! What depends on a function or an account, and the move of routes to a successor.

use axum::Json;
use axum::extract::State;
use muster_api as api;
use muster_core::accounts::Action;
use muster_core::functions;
use muster_core::ids::{AccountName, FunctionName};
use muster_core::{ClusterState, Command, Rejection};
use muster_problem::ApiError;
use utoipa_axum::router::OpenApiRouter;

use super::accounts;
use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, JsonBody, NoParams, Params, Path, Read};
use super::functions::{must_manage, must_observe, spec};

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new()
        .routes(routes!(function_uses))
        .routes(routes!(account_uses))
        .routes(routes!(take_routes))
}

/// The unfinished invocations and the callers of a function.
///
/// For the function's owner, admins, and accounts with a `manage` grant that matches its name.
#[utoipa::path(
    get,
    path = "/v1/functions/{name}/uses",
    params(Read),
    responses((status = 200, description = "What depends on it.", body = api::Uses), (status = 403), (status = 404))
)]
async fn function_uses(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    Params(read): Params<Read>,
) -> Result<Json<api::Uses>, ApiError> {
    let name = FunctionName::new(&name)?;
    read.consistency.wait_for_state(&app).await?;
    let state = app.consensus.cluster_state();
    super::function_settings::find(&state, &name)?;
    must_observe(&app, &caller, &name).await?;
    let turn = app.pools.scans.take(&caller.account).await;
    turn.spawn_blocking(move || Json(uses_of(&state, &caller, &name))).await.map_err(ApiError::unavailable)
}

/// Reads all functions and accounts.
fn uses_of(state: &ClusterState, caller: &Caller, name: &FunctionName) -> api::Uses {
    let mut uses = api::Uses { unfinished: state.calls.unfinished_of_function(name), ..api::Uses::default() };
    for (function, is_pinned) in state.calling_functions(name) {
        if state.allows(&caller.account, Action::Manage, function) {
            uses.functions.push(function.to_string());
            uses.pinned.extend(is_pinned.then(|| function.to_string()));
        } else {
            uses.hidden += 1;
        }
    }
    for account in state.calling_accounts(name) {
        match caller.must_be(account) {
            Ok(()) => uses.accounts.push(account.to_string()),
            Err(_) => uses.hidden += 1,
        }
    }
    uses.managed_by_name = state.is_managed_by_name(&caller.account, name);
    uses
}

/// The unfinished invocations of an account.
///
/// For admins, auditors, `billing`, and the account itself.
#[utoipa::path(
    get,
    path = "/v1/accounts/{name}/uses",
    params(Read),
    responses((status = 200, description = "What depends on it.", body = api::Uses), (status = 403), (status = 404))
)]
async fn account_uses(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    Params(read): Params<Read>,
) -> Result<Json<api::Uses>, ApiError> {
    let name = AccountName::new(&name)?;
    caller.must_be(&name)?;
    read.consistency.wait_for_state(&app).await?;
    accounts::read(&app, &name, |_, _| ())?;
    let uses = api::Uses {
        unfinished: app.consensus.with_state(|state| state.calls.unfinished_of_account(&name)),
        ..api::Uses::default()
    };
    Ok(Json(uses))
}

/// Moves routes from other functions to this one, in one step and without a new version.
///
/// For admins, and for accounts that may manage all these functions if they have one owner.
#[utoipa::path(
    put,
    path = "/v1/functions/{name}/routes",
    request_body(content = api::FunctionRoutes, description = "All routes of the function."),
    responses((status = 204, description = "Every node uses the routes."), (status = 404), (status = 409))
)]
async fn take_routes(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    _: Params<NoParams>,
    JsonBody(body): JsonBody<api::FunctionRoutes>,
) -> Result<http::StatusCode, ApiError> {
    let name = FunctionName::new(&name)?;
    must_manage(&app, &caller, &name).await?;
    caller.change(&app, routes_command(&name, body.routes, caller.account.clone())?).await?;
    // The previous function may be deleted next, so no node may still send requests there.
    app.consensus.wait_for_revocations().await;
    Ok(http::StatusCode::NO_CONTENT)
}

pub(super) fn routes_command(
    name: &FunctionName,
    routes: Vec<api::Route>,
    by: AccountName,
) -> Result<Command, Rejection> {
    let routes =
        routes.into_iter().map(spec::route_from_api).collect::<Result<_, _>>().map_err(Rejection::Invalid)?;
    Ok(Command::Functions(functions::Command::TakeRoutes { name: name.clone(), routes, by }))
}
