//! Hands a session of the dashboard to the host of a private app.

use axum::Json;
use axum::extract::State;
use muster_api as api;
use muster_core::accounts::{Action, NO_KEY};
use muster_core::visits::{CODE_LIFETIME, Scope, Visit};
use muster_gateway::RETURN_PATH;
use muster_in_process::encode;
use muster_problem::ApiError;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, JsonBody, NoParams, Params};

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(begin_visit))
}

/// Lets a browser open a private app as the caller.
///
/// The dashboard calls this for accounts that may invoke the app. The visit ends with the caller's session or key.
#[utoipa::path(
    post,
    path = "/v1/visits",
    request_body(content = api::BeginVisit, description = "The parameters with which the app's host has sent the browser."),
    responses((status = 200, description = "Where to send the browser.", body = api::BegunVisit), (status = 403))
)]
async fn begin_visit(
    State(app): State<App>,
    caller: Caller,
    _: Params<NoParams>,
    JsonBody(api::BeginVisit { host, path, challenge, .. }): JsonBody<api::BeginVisit>,
) -> Result<Json<api::BegunVisit>, ApiError> {
    if caller.person.is_some() || caller.key == NO_KEY {
        return Err(ApiError::Forbidden("a visit needs a session or an API key without `Muster-As`".into()));
    }
    let path = if path.starts_with('/') { path } else { format!("/{path}") };
    let may_open = || {
        let function = app.gateway.function_at(&host, &path);
        let state = app.consensus.cluster_state();
        function.is_some_and(|name| {
            state.functions.get(name.as_str()).is_some()
                && state.allows(&caller.account, Action::Invoke, &name)
        })
    };
    if !may_open() {
        // The app or the grant may have been created through another node a moment ago.
        app.consensus.linearize().await?;
        if !may_open() {
            return Err(ApiError::Forbidden(format!(
                "`{}` may not open an app at this address: ask its owner for a grant, or to make you a member of its team",
                caller.account
            )));
        }
    }
    let visit = Visit { key: caller.key, until: app.consensus.now() + CODE_LIFETIME };
    let code = app
        .consensus
        .with_state(|state| state.sign_visit(visit, Scope::Code { host: &host, challenge: &challenge }));
    let code = code.ok_or_else(|| ApiError::Unavailable("the cluster is still starting".into()))?;
    let begun = api::BegunVisit {
        location: format!("{RETURN_PATH}?code={code}&path={}", encode(&path)),
        unknown_owner: app.gateway.function_at(&host, &path).and_then(|name| {
            let state = app.consensus.cluster_state();
            if state.trusts_app(&caller.account, &name) {
                return None;
            }
            Some(state.owner_of(&name)?.account.to_string())
        }),
    };
    Ok(Json(begun))
}
