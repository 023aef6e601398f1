//! Sessions: revocable tokens that stand in for an API key or a sign-in for some hours.

use std::net::IpAddr;

use axum::Json;
use axum::extract::State;
use http::{HeaderMap, StatusCode};
use muster_api as api;
use muster_core::Command as Any;
use muster_core::accounts::{Command, NO_KEY, Right, SESSION_LIFETIME};
use muster_core::ids::{AccountName, KeyId};
use muster_core::units::Timestamp;
use muster_problem::ApiError;
use muster_util::time::time;
use utoipa_axum::router::OpenApiRouter;

use super::accounts::read;
use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, NoParams, Params, Path, Read};
use super::keys::new_key;
use super::paging::{Page, PageParams, Paged};

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new()
        .routes(routes!(create_session))
        .routes(routes!(current_session, end_session))
        .routes(routes!(list_sessions))
        .routes(routes!(revoke_session))
}

/// Exchanges the caller's API key or provider token for a session token.
///
/// The token has the same rights, for at most 12 hours and no longer than the key or provider token is valid. An account
/// has at most 32 sessions: a further one ends the oldest.
#[utoipa::path(
    post,
    path = "/v1/sessions",
    responses(
        (status = 201, description = "The token. It is never shown again.", body = api::CreatedSession),
        (status = 403, description = "The caller sent a session token."),
        (status = 409),
    )
)]
async fn create_session(
    State(app): State<App>,
    caller: Caller,
    headers: HeaderMap,
    _: Params<NoParams>,
) -> Result<(StatusCode, Json<api::CreatedSession>), ApiError> {
    if caller.person.is_some() {
        let detail = "a session belongs to the account of its key: create it without `Muster-As`";
        return Err(ApiError::Forbidden(detail.into()));
    }
    if is_session(&app, caller.key) {
        return Err(ApiError::Forbidden("a session cannot create another one: sign in again".into()));
    }
    let key = muster_gateway::api_key(&headers)?.unwrap_or_default();
    let limit = app.consensus.with_state(|state| state.expiry_of(&key));
    let created = begin(&app, caller.account, caller.key, limit, caller.address, None).await?;
    Ok((StatusCode::CREATED, Json(created)))
}

/// Creates a session that stands for the key `parent`, and ends at `limit` at the latest.
pub(super) async fn begin(
    app: &App,
    account: AccountName,
    parent: KeyId,
    limit: Option<Timestamp>,
    address: Option<IpAddr>,
    person: Option<Box<str>>,
) -> Result<api::CreatedSession, ApiError> {
    let now = app.consensus.now();
    let end = (now + SESSION_LIFETIME).min(limit.unwrap_or(Timestamp(u64::MAX)));
    // A caller without a key may create one for some hours. The session names its key.
    let by = muster_core::Caller { account: account.clone(), key: NO_KEY };
    let propose = |command| app.consensus.propose(Any::Accounts(command).by_client(by.clone(), address));
    let (id, token, hash) = new_key();
    propose(Command::create_session(account.clone(), id, hash, parent, end).for_person(person)).await??;
    Ok(api::CreatedSession { id: id.to_string(), account: account.to_string(), token, expires_at: time(end) })
}

/// The session whose token the caller sent.
#[utoipa::path(
    get,
    path = "/v1/sessions/current",
    params(Read),
    responses(
        (status = 200, description = "The session.", body = api::Session),
        (status = 404, description = "The caller sent no session token."),
    )
)]
async fn current_session(
    State(app): State<App>,
    caller: Caller,
    Params(params): Params<Read>,
) -> Result<Json<api::Session>, ApiError> {
    params.consistency.wait_for_state(&app).await?;
    let id = caller.key.to_string();
    let found = sessions(&app, &caller.account)?.into_iter().find(|session| session.id == id);
    found.map(Json).ok_or_else(no_current)
}

/// Signs out: revokes the session whose token the caller sent.
#[utoipa::path(
    delete,
    path = "/v1/sessions/current",
    responses(
        (status = 204, description = "The token is revoked on every node."),
        (status = 404, description = "The caller sent no session token."),
    )
)]
async fn end_session(
    State(app): State<App>,
    caller: Caller,
    _: Params<NoParams>,
) -> Result<StatusCode, ApiError> {
    if !is_session(&app, caller.key) {
        return Err(no_current());
    }
    caller
        .change(&app, Any::Accounts(Command::RevokeKey { account: caller.account.clone(), id: caller.key }))
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// An account's sessions, without their tokens.
///
/// For admins, auditors, and the account itself.
#[utoipa::path(
    get,
    path = "/v1/accounts/{name}/sessions",
    params(Read, PageParams),
    responses((status = 200, description = "The valid sessions, by id.", body = [api::Session]), (status = 403), (status = 404))
)]
async fn list_sessions(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    Paged(params, paging): Paged<Read>,
) -> Result<Page<api::Session>, ApiError> {
    let name = AccountName::new(&name)?;
    caller.must_be(&name)?;
    params.consistency.wait_for_state(&app).await?;
    Ok(paging.by_name(sessions(&app, &name)?, |session| session.id.as_str()))
}

/// Revokes a session.
///
/// For admins and the account itself.
#[utoipa::path(
    delete,
    path = "/v1/accounts/{name}/sessions/{id}",
    responses((status = 204, description = "The token is revoked on every node."), (status = 404))
)]
async fn revoke_session(
    State(app): State<App>,
    caller: Caller,
    Path((name, id)): Path<(String, String)>,
    _: Params<NoParams>,
) -> Result<StatusCode, ApiError> {
    let account = AccountName::new(&name)?;
    let id = id.parse::<KeyId>()?;
    if account != caller.account {
        caller.must_have(Right::ManageAccounts)?;
    }
    app.consensus.linearize().await?;
    if app.consensus.with_state(|state| state.accounts.key(id).is_some_and(|key| key.parent().is_none())) {
        return Err(ApiError::NotFound(format!("`{account}` has no session `{id}`")));
    }
    caller.change(&app, Any::Accounts(Command::RevokeKey { account, id })).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn sessions(app: &App, name: &AccountName) -> Result<Vec<api::Session>, ApiError> {
    let now = app.consensus.now();
    read(app, name, |_, account| {
        let sessions = account.sessions(now).map(|(id, session, end)| api::Session {
            id: id.to_string(),
            account: name.to_string(),
            key_id: session.parent().filter(|key| *key != NO_KEY).map(|key| key.to_string()),
            created_at: time(session.created_at),
            expires_at: time(end),
            last_used_at: session.last_used_at.map(time),
        });
        sessions.collect()
    })
}

pub(super) fn is_session(app: &App, id: KeyId) -> bool {
    app.consensus.with_state(|state| state.accounts.key(id).is_some_and(|key| key.parent().is_some()))
}

fn no_current() -> ApiError {
    ApiError::NotFound("this request has no session token: `POST /v1/sessions` returns one".into())
}
