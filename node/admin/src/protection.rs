//! Protects apps, and tells a caller what it may do with a function.

use axum::extract::State;
use http::StatusCode;
use muster_api as api;
use muster_core::accounts::{self, Action, Pattern, ROOT};
use muster_core::ids::{AccountName, FunctionName};
use muster_core::{ClusterState, Command, functions};
use muster_problem::ApiError;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, NoParams, Params, Path};
use super::function_settings::find;
use super::functions::must_observe;

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(protect_function, unprotect_function))
}

/// Protects an app with its workers, secrets, volumes and jobs.
///
/// For its owner, the owner's managers, and admins. Only these may then change it, run commands in it and read its data. Other
/// accounts that manage it still read its state, logs and metrics.
#[utoipa::path(
    put,
    path = "/v1/functions/{name}/protection",
    responses((status = 204, description = "It is protected on every node."), (status = 404), (status = 409))
)]
async fn protect_function(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    _: Params<NoParams>,
) -> Result<StatusCode, ApiError> {
    set(&app, &caller, FunctionName::new(&name)?, true).await
}

/// Ends the protection of an app, which may have been deleted.
///
/// For its owner, the owner's managers, and admins.
#[utoipa::path(
    delete,
    path = "/v1/functions/{name}/protection",
    responses((status = 204, description = "It is not protected."), (status = 404), (status = 409))
)]
async fn unprotect_function(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    _: Params<NoParams>,
) -> Result<StatusCode, ApiError> {
    set(&app, &caller, FunctionName::new(&name)?, false).await
}

async fn set(app: &App, caller: &Caller, name: FunctionName, is_on: bool) -> Result<StatusCode, ApiError> {
    app.consensus.linearize().await?;
    let state = app.consensus.cluster_state();
    let owner = if !is_on && state.protections.has(&caller.account, &name) {
        caller.account.clone()
    } else {
        let owner = find(&state, &name)?.owner.clone();
        must_observe(app, caller, &name).await?;
        owner
    };
    if !state.is_trusted_by(&caller.actor(), &owner) {
        return Err(ApiError::Forbidden(format!(
            "only the managers of `{owner}` and admins may choose whether `{name}` is protected"
        )));
    }
    caller.change(app, Command::Protect { owner, name, is_on }).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Asks the rules about one command of each kind.
pub(super) fn permitted(
    state: &ClusterState,
    caller: &Caller,
    name: &FunctionName,
    owner: &AccountName,
) -> api::Permitted {
    let invoke = state.may_invoke(&caller.account, name);
    if !state.allows(&caller.account, Action::Manage, name) {
        return api::Permitted { invoke, ..api::Permitted::default() };
    }
    let actor = caller.actor();
    let may = |command: Command| state.check_rights(&actor, &command).is_ok();
    let grant = accounts::Command::Grant {
        // It stands for any account that has no grant yet.
        account: AccountName::new(ROOT).expect("`root` is a valid name"),
        pattern: Pattern::new(name.as_str()).expect("a name is a pattern"),
        actions: [Action::Invoke].into(),
    };
    let protect = Command::Protect { owner: owner.clone(), name: name.clone(), is_on: true };
    api::Permitted {
        invoke,
        observe: true,
        change: may(Command::Functions(functions::Command::Start { name: name.clone() })),
        share: may(Command::Accounts(grant)),
        protect: state.functions.app_of(name).is_none() && may(protect),
    }
}
