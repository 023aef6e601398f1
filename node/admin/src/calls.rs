//! Invocations in the background: their state, their answers, and the secrets that sign callbacks.

use std::slice;
use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use muster_api as api;
use muster_core::accounts::Right;
use muster_core::audit::Disclosure;
use muster_core::calls::{Call, CallId, Command, WebhookSecret};
use muster_core::ids::{AccountName, FunctionName};
use muster_core::{ClusterState, Command as Any};
use muster_jobs::{no_invocation, parse_wait, reveal, state_of, status};
use muster_problem::ApiError;
use muster_util::random;
use serde::Deserialize;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, Consistency, NoParams, Params, Path, Read};
use super::paging::{Page, PageParams, Paged};

const LISTED: usize = 100;
const LISTED_MAX: usize = 1_000;

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new()
        .routes(routes!(list_invocations))
        .routes(routes!(get_invocation, cancel_invocation))
        .routes(routes!(get_request))
        .routes(routes!(get_result))
        .routes(routes!(redrive_invocation))
        .routes(routes!(get_webhook_secret, new_webhook_secret))
}

#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
struct ListParams {
    /// Only invocations of this function.
    function: Option<String>,
    /// Only invocations for this tenant.
    tenant: Option<String>,
    /// Only invocations in this state.
    state: Option<api::CallState>,
    /// The same as `after`.
    before: Option<String>,
    /// `linearizable` confirms the read with a quorum; `local` returns this node's state, which may be stale.
    #[param(inline)]
    consistency: Consistency,
}

/// Async invocations, the newest first: 100, or up to 1000 with `limit`.
///
/// An account sees its own invocations, and those of functions that it may manage. A callback is listed only once it
/// is a dead letter. Until then, the invocation whose response it delivers names it.
#[utoipa::path(
    get,
    path = "/v1/invocations",
    params(ListParams, PageParams),
    responses((status = 200, description = "The invocations.", body = [api::InvocationStatus]))
)]
async fn list_invocations(
    State(app): State<App>,
    caller: Caller,
    Paged(params, paging): Paged<ListParams>,
) -> Result<Page<api::InvocationStatus>, ApiError> {
    let function = params.function.as_deref().map(FunctionName::new).transpose()?;
    let tenant = params.tenant.as_deref().map(super::tenants::parse).transpose()?;
    let before = params.before.as_deref().map(str::parse::<CallId>).transpose()?;
    let before = before.into_iter().chain(paging.after()?).min();
    let limit = paging.limit().unwrap_or(LISTED).min(LISTED_MAX);
    params.consistency.wait_for_state(&app).await?;
    let turn = app.pools.scans.take(&caller.account).await;
    let state = Arc::clone(&app.consensus.state().state);
    let list = move || {
        let found = state
            .calls
            .newest(before)
            .filter(|(_, call)| function.as_ref().is_none_or(|function| call.function == *function))
            .filter(|(_, call)| tenant.is_none() || call.tenant() == tenant.as_ref())
            .filter(|(_, call)| params.state.is_none_or(|wanted| state_of(call) == wanted))
            .filter(|(_, call)| {
                (!call.is_callback() || call.is_dead_letter()) && may_see(&state, &caller, call)
            });
        paging.first_up_to(limit, found, |(id, _)| *id).map(|(id, call)| status(&state, id, &call))
    };
    // Not on a thread that serves requests: there may be a million calls, and none that the caller looks for.
    let listed = turn.spawn_blocking(list).await;
    listed.map_err(|panic| ApiError::Unavailable(panic.to_string()))
}

/// An async invocation.
#[utoipa::path(
    get,
    path = "/v1/invocations/{id}",
    params(Read),
    responses((status = 200, description = "The invocation.", body = api::InvocationStatus), (status = 404))
)]
async fn get_invocation(
    State(app): State<App>,
    caller: Caller,
    Path(id): Path<String>,
    Params(read): Params<Read>,
) -> Result<Json<api::InvocationStatus>, ApiError> {
    let (id, call) = find(&app, &caller, &id, read).await?;
    // The status is returned even if the request cannot be read.
    let request = if must_read_bodies(&app, &caller, &call).is_ok() {
        app.calls.read_request(&call, &caller.account).await.ok()
    } else {
        None
    };
    let (method, path) = request.map(|(head, _)| (head.method, head.target)).unzip();
    // The function's managers see a callback too, but the credentials in its URL are the sender's.
    let is_foreign = call.is_callback() && call.account != caller.account && !caller.admin;
    let path = path.map(|path| if is_foreign { muster_outbound::redact::tokens(&path) } else { path });
    let mut status = status(&app.consensus.cluster_state(), id, &call);
    status.method = method;
    status.path = path;
    Ok(Json(status))
}

/// The body of the request, as the function gets it.
#[utoipa::path(
    get,
    path = "/v1/invocations/{id}/request",
    params(Read),
    responses((status = 200, description = "The body, with its type."), (status = 404))
)]
async fn get_request(
    State(app): State<App>,
    caller: Caller,
    Path(id): Path<String>,
    Params(read): Params<Read>,
) -> Result<Response<Body>, ApiError> {
    caller.must_be_developer()?;
    let (_, call) = find(&app, &caller, &id, read).await?;
    must_read_bodies(&app, &caller, &call)?;
    let (head, body) = app.calls.read_request(&call, &caller.account).await?;
    caller.disclose_bodies(&app, slice::from_ref(&call), read.consistency).await?;
    let mut response = Response::new(Body::from(body));
    let kind = HeaderMap::from(&head.headers).remove(CONTENT_TYPE);
    let kind = kind.unwrap_or(HeaderValue::from_static("application/octet-stream"));
    response.headers_mut().insert(CONTENT_TYPE, kind);
    Ok(response)
}

#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
struct ResultParams {
    /// How long to wait for the invocation to end, such as `30s`. At most 5 minutes.
    wait: Option<String>,
    /// `linearizable` confirms the read with a quorum; `local` returns this node's state, which may be stale.
    #[param(inline)]
    consistency: Consistency,
}

/// The function's response: its status, headers and body.
///
/// Returns 202 with the invocation's state until it has ended. Responses are kept for a day, and those of dead letters
/// for 14 days.
#[utoipa::path(
    get,
    path = "/v1/invocations/{id}/result",
    params(ResultParams),
    responses(
        (status = 200, description = "The function's response, with its own status."),
        (status = 202, description = "The invocation has not ended.", body = api::InvocationStatus),
        (status = 404),
    )
)]
async fn get_result(
    State(app): State<App>,
    caller: Caller,
    Path(text): Path<String>,
    Params(params): Params<ResultParams>,
) -> Result<Response<Body>, ApiError> {
    caller.must_be_developer()?;
    let wait = parse_wait(params.wait.as_deref())?;
    let read = Read { consistency: params.consistency };
    let (id, call) = find(&app, &caller, &text, read).await?;
    must_read_bodies(&app, &caller, &call)?;
    caller.disclose_bodies(&app, slice::from_ref(&call), read.consistency).await?;
    if wait.is_zero() || call.phase.is_ended() {
        return app.calls.result(id, &call, &caller.account).await;
    }
    app.stopping.run_until_cancelled(app.calls.await_end(id, wait)).await;
    let (_, call) = find(&app, &caller, &text, read).await?;
    caller.must_still_have_key(&app).await?;
    must_read_bodies(&app, &caller, &call)?;
    app.calls.result(id, &call, &caller.account).await
}

/// Redrives an invocation that has ended, with all its retries. Has no effect on one that has not ended.
///
/// Refused if it cannot run, for example because its function was deleted.
#[utoipa::path(
    post,
    path = "/v1/invocations/{id}/redrive",
    responses((status = 202, description = "The invocation.", body = api::InvocationStatus), (status = 404), (status = 409))
)]
async fn redrive_invocation(
    State(app): State<App>,
    caller: Caller,
    Path(id): Path<String>,
    _: Params<NoParams>,
) -> Result<(StatusCode, Json<api::InvocationStatus>), ApiError> {
    let (id, call) = find(&app, &caller, &id, Read::default()).await?;
    if let Some(why) = app.consensus.with_state(|state| state.never_runs(&call))
        && call.phase.is_ended()
    {
        return Err(ApiError::Conflict(format!("the invocation {id} cannot run: {why}")));
    }
    caller.change(&app, Any::Calls(Command::Redrive { call: id })).await?;
    let call = app.consensus.with_state(|state| state.calls.get(id)).ok_or_else(|| no_invocation(id))?;
    Ok((StatusCode::ACCEPTED, Json(status(&app.consensus.cluster_state(), id, &call))))
}

/// Cancels an invocation. If it is running, its work and its cost end within seconds.
#[utoipa::path(
    delete,
    path = "/v1/invocations/{id}",
    responses((status = 204, description = "It is cancelled."), (status = 404), (status = 409))
)]
async fn cancel_invocation(
    State(app): State<App>,
    caller: Caller,
    Path(id): Path<String>,
    _: Params<NoParams>,
) -> Result<StatusCode, ApiError> {
    let (id, _) = find(&app, &caller, &id, Read::default()).await?;
    caller.change(&app, Any::Calls(Command::Cancel { call: id })).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// The secret that signs callbacks for the account.
///
/// For the account itself and admins.
#[utoipa::path(
    get,
    path = "/v1/accounts/{name}/webhook-secret",
    params(Read),
    responses((status = 200, description = "The secret.", body = api::WebhookSecret), (status = 403), (status = 404))
)]
async fn get_webhook_secret(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    Params(read): Params<Read>,
) -> Result<Json<api::WebhookSecret>, ApiError> {
    let name = AccountName::new(&name)?;
    caller.must_be_or_have(&name, Right::ManageAccounts)?;
    caller.must_be_developer()?;
    read.consistency.wait_for_state(&app).await?;
    let secret = app.calls.webhook_secret(&name).await?;
    caller.disclose(&app, Disclosure::WebhookSecret { account: name }, read.consistency).await?;
    Ok(Json(api::WebhookSecret { secret: reveal(secret) }))
}

/// Rotates the secret. For a day, callbacks are also signed with the previous one.
///
/// For the account itself and admins.
#[utoipa::path(
    post,
    path = "/v1/accounts/{name}/webhook-secret",
    responses((status = 200, description = "The new secret.", body = api::WebhookSecret), (status = 404))
)]
async fn new_webhook_secret(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    _: Params<NoParams>,
) -> Result<Json<api::WebhookSecret>, ApiError> {
    let name = AccountName::new(&name)?;
    caller.must_be_or_have(&name, Right::ManageAccounts)?;
    let secret = WebhookSecret(random::bytes());
    let command = Command::SetWebhookSecret { account: name, secret, replace: true };
    caller.change(&app, Any::Calls(command)).await?;
    Ok(Json(api::WebhookSecret { secret: reveal(secret) }))
}

/// A team's viewers do not see what its tenants do.
fn may_see(state: &ClusterState, caller: &Caller, call: &Call) -> bool {
    state.may_see_call(&caller.account, call)
        && caller.reaches_call(state, call)
        && (call.tenant().is_none() || caller.must_be_developer().is_ok())
}

fn must_read_bodies(app: &App, caller: &Caller, call: &Call) -> Result<(), ApiError> {
    caller.must_be_developer()?;
    Ok(app.consensus.with_state(|state| state.check_protection_of_call(&caller.actor(), call))?)
}

/// An invocation that the caller may see. Others do not exist for the caller.
pub(super) async fn find(
    app: &App,
    caller: &Caller,
    id: &str,
    read: Read,
) -> Result<(CallId, Arc<Call>), ApiError> {
    let id: CallId = id.parse()?;
    read.consistency.wait_for_state(app).await?;
    let call = app
        .consensus
        .with_state(|state: &ClusterState| state.calls.get(id).filter(|call| may_see(state, caller, call)));
    call.map(|call| (id, call)).ok_or_else(|| no_invocation(id))
}
