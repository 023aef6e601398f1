//! Secrets: set one, list them, delete one. No answer contains a value.

mod import;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::{Request, State};
use backon::{ConstantBuilder, Retryable};
use http::StatusCode;
use muster_api as api;
use muster_core::functions::Version;
use muster_core::ids::{AccountName, ChangeId, FunctionName};
use muster_core::secrets::{Command, PART_MAX, Sealed, SecretName, VALUE_MAX};
use muster_core::{ClusterState, Command as Any, Rejection};
use muster_problem::ApiError;
use muster_util::random;
use muster_util::time::time;
use serde::Deserialize;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, Consistency, Params, Path, Read, read_body};
use super::paging::{Page, PageParams, Paged};

/// How often a large value is sent again if the account sets another large one at the same time.
const AT_ONCE: ConstantBuilder = ConstantBuilder::new().with_delay(Duration::ZERO).with_max_times(4);

fn is_stale(error: &ApiError) -> bool {
    matches!(error, ApiError::Rejected(Rejection::Stale(_)))
}

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new()
        .routes(routes!(list_secrets, import::import_secrets))
        .routes(routes!(put_secret, delete_secret))
}

#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
struct SetParams {
    /// Replace the generated password of a database, which must have the new one already.
    #[param(default = false)]
    force: bool,
}

/// Sets a secret of the caller's account.
///
/// The body is the value, byte by byte. It is stored encrypted and never shown again. Functions that use the secret get
/// a new version, so their instances are replaced one after another. A database's generated password needs `force`.
#[utoipa::path(
    put,
    path = "/v1/secrets/{name}",
    params(SetParams),
    request_body(content_type = "application/octet-stream", description = "The value, at most 64 KiB."),
    responses(
        (status = 200, description = "The secret was replaced.", body = api::Secret),
        (status = 201, description = "The secret is new.", body = api::Secret),
        (status = 409),
        (status = 507),
    )
)]
async fn put_secret(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    Params(params): Params<SetParams>,
    request: Request<Body>,
) -> Result<(StatusCode, Json<api::Secret>), ApiError> {
    let name: SecretName = name.parse()?;
    caller.must_have_changes_left(&app)?;
    app.disk.room_for_change()?;
    let value = read_body(request, VALUE_MAX).await?;
    if value.is_empty() {
        return Err(ApiError::BadRequest("the body is empty: send the value of the secret".into()));
    }
    let owner = caller.account.clone();
    if !params.force {
        app.consensus.linearize().await?;
        check_no_password(&app, &owner, &name, &value).await?;
    }
    super::functions::launchable::check_new_values(&app, &owner, &[(name.clone(), value.to_vec())].into())?;
    let sealed = app.secrets.seal(&owner, &name, &value).await;
    let (key, sealed) = sealed.map_err(|error| ApiError::Unavailable(error.to_string()))?;
    let existed = app.consensus.with_state(|state| state.secrets.get(&owner, &name).is_some());
    let store = async || {
        let change = ChangeId(random::id());
        let (first, rest) = sealed.split_at(if sealed.len() > PART_MAX { PART_MAX } else { 0 });
        if !first.is_empty() {
            let part = Sealed(Arc::from(first));
            let begin = Command::Begin { owner: owner.clone(), change, part };
            caller.change(&app, Any::Secrets(begin)).await?;
        }
        let set = Command::Set {
            owner: owner.clone(),
            name: name.clone(),
            change,
            key,
            continues: !first.is_empty(),
            part: Sealed(Arc::from(rest)),
        };
        caller.change(&app, Any::Secrets(set)).await
    };
    store.retry(AT_ONCE).when(is_stale).await?;
    let published = app.consensus.state();
    let secrets = listed(&published.state, &owner);
    let secret = secrets.into_iter().find(|secret| secret.name == name.as_str());
    let secret =
        secret.ok_or_else(|| ApiError::Conflict(format!("the secret `{name}` was deleted meanwhile")))?;
    Ok((if existed { StatusCode::OK } else { StatusCode::CREATED }, Json(secret)))
}

/// A database keeps the password with which it was created, and nobody knows a generated one to set it again.
async fn check_no_password(
    app: &App,
    owner: &AccountName,
    name: &SecretName,
    value: &[u8],
) -> Result<(), ApiError> {
    let database = app.consensus.with_state(|state| state.database_with_password(owner, name).cloned());
    let Some(database) = database else { return Ok(()) };
    // A client repeats a request whose response was lost.
    let present = app.secrets.reveal(owner, &[name.clone()].into()).await.unwrap_or_default();
    if present.get(name).is_some_and(|present| present.reveal() == value) {
        return Ok(());
    }
    Err(ApiError::Conflict(format!(
        "`{name}` is the generated password of `{database}`, whose data would keep the old one: change the password in the \
         database first, for example through `muster exec`, and then run `muster secret set {name} --force`"
    )))
}

/// The secrets of the caller's account, without their values.
#[utoipa::path(
    get,
    path = "/v1/secrets",
    params(Read, PageParams),
    responses((status = 200, description = "The secrets, by name.", body = [api::Secret]))
)]
async fn list_secrets(
    State(app): State<App>,
    caller: Caller,
    Paged(read, paging): Paged<Read>,
) -> Result<Page<api::Secret>, ApiError> {
    read.consistency.wait_for_state(&app).await?;
    let state = app.consensus.cluster_state();
    let mut secrets = listed(&state, &caller.account);
    secrets.retain(|secret| secret.name.parse().is_ok_and(|name| caller.reaches_secret(&state, &name)));
    Ok(paging.by_name(secrets, |secret| secret.name.as_str()))
}

#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
struct DeleteParams {
    /// Delete the secret even if functions use it. They cannot start new instances then.
    #[param(default = false)]
    force: bool,
}

/// Deletes a secret of the caller's account.
#[utoipa::path(
    delete,
    path = "/v1/secrets/{name}",
    params(DeleteParams),
    responses(
        (status = 204, description = "The secret is deleted."),
        (status = 404),
        (status = 409),
    )
)]
async fn delete_secret(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    Params(params): Params<DeleteParams>,
) -> Result<StatusCode, ApiError> {
    let owner = caller.account.clone();
    let name: SecretName = name.parse()?;
    if !params.force {
        Consistency::Linearizable.wait_for_state(&app).await?;
        check_unused(&app.consensus.state().state, &owner, &name)?;
    }
    let command = Command::Delete { owner, name, force: params.force };
    caller.change(&app, Any::Secrets(command)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// The state machine protects only the secrets of current versions and of those with an alias, and its results are frozen.
fn check_unused(state: &ClusterState, owner: &AccountName, name: &SecretName) -> Result<(), ApiError> {
    for (function, used) in state.secret_uses(owner) {
        let why = match behind_failure(state, function) {
            Some(version) if version.spec.needed_secrets().any(|needed| needed == name) => {
                format!("its version {} serves until a deployment succeeds", version.number)
            }
            _ if used.iter().any(|copy| copy.original().as_ref() == Some(name)) => {
                "it was restored, and a new secret with this name would replace its password".to_owned()
            }
            _ => continue,
        };
        return Err(ApiError::Rejected(Rejection::Conflict(format!(
            "the function `{function}` uses the secret `{name}` and `force` is not set: {why}"
        ))));
    }
    let is_used = state.functions_with_secret(owner, name).next().is_some();
    match state.database_with_password(owner, name) {
        Some(database) if !is_used => Err(ApiError::Rejected(Rejection::Conflict(format!(
            "`{name}` is the generated password of `{database}` and `force` is not set: delete its volume first"
        )))),
        _ => Ok(()),
    }
}

/// The earlier version that a function depends on because its latest deployment has failed.
fn behind_failure<'a>(state: &'a ClusterState, name: &FunctionName) -> Option<&'a Version> {
    state.functions.get(name.as_str())?.version_behind_failure()
}

fn listed(state: &ClusterState, owner: &AccountName) -> Vec<api::Secret> {
    let mut users = BTreeMap::<_, Vec<String>>::new();
    for (function, mut used) in state.secret_uses(owner) {
        used.extend(behind_failure(state, function).iter().flat_map(|version| version.spec.needed_secrets()));
        // A new value also reaches those that use its copy from a backup.
        let with_originals =
            used.into_iter().flat_map(|secret| secret.original().into_iter().chain([secret.clone()]));
        for secret in with_originals.collect::<BTreeSet<_>>() {
            users.entry(secret).or_default().push(function.to_string());
        }
    }
    let secrets = state.secrets.owned_by(owner).map(|(name, secret)| api::Secret {
        name: name.to_string(),
        created_at: time(secret.created_at),
        changed_at: time(secret.changed_at),
        functions: users.remove(name).unwrap_or_default(),
    });
    secrets.collect()
}
