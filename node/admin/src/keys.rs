//! API keys of accounts.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use http::StatusCode;
use muster_api as api;
use muster_core::Command as Any;
use muster_core::accounts::{
    self, Account, Command, KEY_NAME_MAX, KeyHash, Pattern, Right, SCOPE_PATTERNS_MAX, SECRET_BYTES, Scope,
};
use muster_core::ids::{AccountName, KeyId};
use muster_core::secrets::Encrypted;
use muster_core::units::Millis;
use muster_identity::secrets::Purpose;
use muster_problem::ApiError;
use muster_util::random;
use muster_util::time::time;
use utoipa_axum::router::OpenApiRouter;

use super::accounts::read;
use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, JsonBody, NoParams, Params, Path, Read};
use super::paging::{Page, PageParams, Paged};
use super::sessions::is_session;

/// The longest lifetime of a key that expires. A key can also have no end.
const KEY_LIFETIME_MAX: Millis = Millis::from_secs(10 * 366 * 24 * 3600);

/// How long a replaced key still works if the request does not say it.
const OVERLAP: Millis = Millis::from_secs(24 * 3600);
const OVERLAP_MAX: Millis = Millis::from_secs(90 * 24 * 3600);

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new()
        .routes(routes!(create_key, list_keys))
        .routes(routes!(revoke_key))
        .routes(routes!(rotate_key))
}

/// Creates an API key.
///
/// For admins, the managers of a team, and `billing` for its customers. A manager's key is revoked when the manager leaves.
#[utoipa::path(
    post,
    path = "/v1/accounts/{name}/keys",
    request_body(content = api::CreateKey, description = "Its name, and when it expires; may be empty."),
    responses(
        (status = 201, description = "The key. It is never shown again.", body = api::CreatedKey),
        (status = 404),
        (status = 409),
    )
)]
async fn create_key(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    _: Params<NoParams>,
    JsonBody(body): JsonBody<api::CreateKey>,
) -> Result<(StatusCode, Json<api::CreatedKey>), ApiError> {
    let account = AccountName::new(&name)?;
    let expires_at = match body.expires_in_ms.map(Millis) {
        Some(span) if span == Millis::ZERO || span > KEY_LIFETIME_MAX => {
            let detail = format!("`expires_in_ms` must be between 1 and {}", KEY_LIFETIME_MAX.0);
            return Err(ApiError::BadRequest(detail));
        }
        span => span.map(|span| app.consensus.now() + span),
    };
    let scope = scope_of(&body.only, &body.actions)?;
    let name = body.name.map(|name| check_name(&name)).transpose()?;
    let (id, key, hash) = new_key();
    let encrypted = if body.signing { Some(encrypt(&app, id, &key).await?) } else { None };
    let command = Command::CreateKey {
        account: account.clone(),
        id,
        hash,
        expires_at,
        name,
        encrypted,
        person: None,
        scope,
    };
    let caller = caller.in_team(&app, &account);
    // The state allows this for a sign-in, which has its own route.
    if caller.key == accounts::NO_KEY && caller.person.is_none() && caller.account == account {
        caller.must_have(Right::ManageAccounts)?;
    }
    let refusal = || format!("only admins and the managers of `{account}` may create its keys");
    caller.change_if_allowed(&app, Any::Accounts(command), refusal).await?;
    let created = api::CreatedKey { id: id.to_string(), key, expires_at: expires_at.map(time) };
    Ok((StatusCode::CREATED, Json(created)))
}

fn scope_of(only: &[String], actions: &[api::Action]) -> Result<Option<Arc<Scope>>, ApiError> {
    if only.is_empty() && actions.is_empty() {
        return Ok(None);
    }
    if only.len() > SCOPE_PATTERNS_MAX {
        return Err(ApiError::BadRequest(format!("`only` may have at most {SCOPE_PATTERNS_MAX} patterns")));
    }
    let every = ["*".to_owned()];
    let only = if only.is_empty() { &every[..] } else { only };
    let actions = if actions.is_empty() { &[api::Action::Invoke, api::Action::Manage][..] } else { actions };
    let actions: BTreeSet<_> = actions.iter().copied().map(super::grants::action).collect();
    let patterns = only.iter().map(|pattern| Pattern::new(pattern)).collect::<Result<_, _>>()?;
    Ok(Some(Arc::new(Scope { patterns, actions: actions.into() })))
}

async fn encrypt(app: &App, id: KeyId, key: &str) -> Result<Encrypted, ApiError> {
    app.secrets
        .encrypt(Purpose::SigningKey(id), key)
        .await
        .map_err(|error| ApiError::Unavailable(error.to_string()))
}

fn check_name(name: &str) -> Result<Box<str>, ApiError> {
    let name = name.trim();
    let length = name.chars().count();
    if length == 0 || length > KEY_NAME_MAX || name.contains(char::is_control) {
        let detail = format!("`name` must have 1 to {KEY_NAME_MAX} characters, and no control characters");
        return Err(ApiError::BadRequest(detail));
    }
    if accounts::session_parent(name).is_some() {
        return Err(ApiError::BadRequest(format!("the name `{name}` is reserved for sessions")));
    }
    Ok(name.into())
}

/// A new key with its id and hash. The cluster keeps only the hash, so the answer to the request is the only place with
/// the key.
pub(super) fn new_key() -> (KeyId, String, KeyHash) {
    let id = KeyId(random::id());
    let secret = random::bytes::<SECRET_BYTES>();
    let key = accounts::format_key(id, &secret);
    let (_, secret) = accounts::parse_key(&key).expect("a formatted key parses");
    let hash = KeyHash::of(secret);
    (id, key, hash)
}

/// Rotates an API key.
///
/// For those who may create keys, and the account itself. The new key has the same name, limits and lifetime, or the same end if the account
/// itself rotates it. The old one still works for a while, so that its users can change to the new one without an interruption.
#[utoipa::path(
    post,
    path = "/v1/accounts/{name}/keys/{id}/rotate",
    request_body(content = api::RotateKey, description = "How long the old key still works; may be empty."),
    responses(
        (status = 201, description = "The new key. It is never shown again.", body = api::CreatedKey),
        (status = 404),
        (status = 409),
    )
)]
async fn rotate_key(
    State(app): State<App>,
    caller: Caller,
    Path((name, id)): Path<(String, String)>,
    _: Params<NoParams>,
    JsonBody(body): JsonBody<api::RotateKey>,
) -> Result<(StatusCode, Json<api::CreatedKey>), ApiError> {
    let account = AccountName::new(&name)?;
    let old = id.parse::<KeyId>()?;
    let overlap = body.overlap_ms.map_or(OVERLAP, Millis);
    if overlap > OVERLAP_MAX {
        return Err(ApiError::BadRequest(format!("`overlap_ms` must be at most {}", OVERLAP_MAX.0)));
    }
    let (id, key, hash) = new_key();
    app.consensus.linearize().await?;
    if is_session(&app, old) {
        return Err(ApiError::NotFound(format!("`{old}` is a session, which cannot be rotated")));
    }
    let signs =
        app.consensus.with_state(|state| state.accounts.key(old).is_some_and(|old| old.encrypted.is_some()));
    let encrypted = if signs { Some(encrypt(&app, id, &key).await?) } else { None };
    let command = Command::RotateKey { account: account.clone(), old, id, hash, overlap, encrypted };
    let is_own = caller.actor().caller().account == account;
    let successor = app.consensus.with_state(|state| state.accounts.key(old)?.successor);
    let refusal = || match is_own {
        true if let Some(successor) = successor => format!(
            "the key {old} was replaced by the key {successor} already: use that one, or ask for a new key if you have lost it"
        ),
        true => format!(
            "the key {old} lasts longer than the one that you use: rotate it with itself, or with one that lasts as long"
        ),
        false => format!("only admins, `{account}` itself and its managers may rotate its keys"),
    };
    caller.in_team(&app, &account).change_if_allowed(&app, Any::Accounts(command), refusal).await?;
    let expires_at = app.consensus.with_state(|state| {
        let account = state.accounts.get(account.as_str())?;
        account.keys.get(&id)?.expires_at
    });
    let created = api::CreatedKey { id: id.to_string(), key, expires_at: expires_at.map(time) };
    Ok((StatusCode::CREATED, Json(created)))
}

/// An account's keys, without their secrets.
///
/// For admins, auditors, and the account itself.
#[utoipa::path(
    get,
    path = "/v1/accounts/{name}/keys",
    params(Read, PageParams),
    responses((status = 200, description = "The keys, by id.", body = [api::Key]), (status = 403), (status = 404))
)]
async fn list_keys(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    Paged(params, paging): Paged<Read>,
) -> Result<Page<api::Key>, ApiError> {
    let name = AccountName::new(&name)?;
    caller.in_team(&app, &name).must_be(&name)?;
    params.consistency.wait_for_state(&app).await?;
    Ok(paging.by_name(read(&app, &name, |_, account| keys(account))?, |key| key.id.as_str()))
}

/// Revokes an API key, and its sessions.
///
/// For admins and the account itself.
#[utoipa::path(
    delete,
    path = "/v1/accounts/{name}/keys/{id}",
    responses((status = 204, description = "The key is revoked on every node."), (status = 404))
)]
async fn revoke_key(
    State(app): State<App>,
    caller: Caller,
    Path((name, id)): Path<(String, String)>,
    _: Params<NoParams>,
) -> Result<StatusCode, ApiError> {
    let account = AccountName::new(&name)?;
    let caller = caller.in_team(&app, &account);
    caller.must_be(&account)?;
    let id = id.parse::<KeyId>()?;
    caller.change(&app, Any::Accounts(Command::RevokeKey { account, id })).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) fn keys(account: &Account) -> Vec<api::Key> {
    let keys = account.keys.iter().filter(|(_, key)| key.parent().is_none()).map(|(id, key)| api::Key {
        id: id.to_string(),
        name: key.name.as_deref().map(str::to_owned),
        created_at: time(key.created_at),
        expires_at: key.expires_at.map(time),
        last_used_at: key.last_used_at.map(time),
        only: key.scope.iter().flat_map(|scope| &scope.patterns).map(ToString::to_string).collect(),
        actions: key
            .scope
            .iter()
            .flat_map(|scope| scope.actions.iter())
            .map(super::grants::shown_action)
            .collect(),
    });
    keys.collect()
}
