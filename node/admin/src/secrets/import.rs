//! Sets several secrets in one change.

use std::collections::{BTreeMap, BTreeSet};

use axum::Json;
use axum::body::Body;
use axum::extract::{Request, State};
use backon::Retryable;
use muster_api as api;
use muster_core::consequences::{Consequence, Harm};
use muster_core::ids::{AccountName, ChangeId, SealingKeyId};
use muster_core::secrets::{
    Command, IMPORT_BYTES_MAX, IMPORT_SECRETS_MAX, PART_MAX, Sealed, SecretName, VALUE_MAX,
};
use muster_core::{Command as Any, Rejection};
use muster_problem::ApiError;
use muster_util::random;
use serde::Deserialize;

use super::{AT_ONCE, check_no_password, is_stale};
use crate::app::App;
use crate::extract::{Caller, Params, read_body};
use crate::functions::launchable;

/// With room for names and escapes.
const BODY_MAX: usize = 4 * IMPORT_BYTES_MAX;

type Values = BTreeMap<SecretName, Vec<u8>>;

#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
pub(super) struct ImportParams {
    /// The function that the values are meant for. Replacing a secret that only others use needs `allow=replace`.
    function: Option<String>,
}

/// Sets several secrets of the caller's account: all of them, or none.
///
/// A function that uses any of them gets one new version. A secret that has its value already is left alone, so repeating the
/// request changes nothing.
#[utoipa::path(
    patch,
    path = "/v1/secrets",
    params(ImportParams, crate::allowed::AllowParam),
    request_body(content = BTreeMap<String, String>, description = "The values by name: at most 256, with 256 KiB together."),
    responses((status = 200, description = "What has changed.", body = api::ImportedSecrets), (status = 409), (status = 507))
)]
pub(super) async fn import_secrets(
    State(app): State<App>,
    caller: Caller,
    Params(params): Params<ImportParams>,
    request: Request<Body>,
) -> Result<Json<api::ImportedSecrets>, ApiError> {
    caller.must_have_changes_left(&app)?;
    app.disk.room_for_change()?;
    let mut values = parse(&read_body(request, BODY_MAX).await?)?;
    let owner = &caller.account;
    app.consensus.linearize().await?;
    // The response tells whether a guess was right, so the right to set secrets is checked even if nothing changes.
    if !app.consensus.with_state(|state| state.may_manage_any(owner)) {
        return Err(Rejection::Forbidden(format!("the account `{owner}` may not do this")).into());
    }
    let is_listed = |name: &SecretName| values.contains_key(name);
    app.consensus.with_state(|state| state.check_protection_of_secrets(&caller.actor(), owner, is_listed))?;
    let mut result = api::ImportedSecrets::default();
    for (name, value) in values.clone() {
        let present = app.secrets.reveal(owner, &BTreeSet::from([name.clone()])).await.unwrap_or_default();
        let list = if present.get(&name).is_some_and(|present| present.reveal() == value) {
            values.remove(&name);
            &mut result.unchanged
        } else if app.consensus.with_state(|state| state.secrets.get(owner, &name).is_some()) {
            &mut result.replaced
        } else {
            &mut result.created
        };
        list.push(name.to_string());
    }
    if values.is_empty() {
        return Ok(Json(result));
    }
    for (name, value) in &values {
        check_no_password(&app, owner, name, value).await?;
    }
    caller.allowed.check(of_other_apps(&app, owner, &values, params.function.as_ref()))?;
    result.functions = launchable::check_new_values(&app, owner, &values)?;
    (|| store(&app, &caller, &values)).retry(AT_ONCE).when(is_stale).await?;
    Ok(Json(result))
}

/// Many apps have a `DATABASE_URL`, and a value that is replaced is lost.
fn of_other_apps(app: &App, owner: &AccountName, values: &Values, meant: Option<&String>) -> Vec<Harm> {
    let mut by_users: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for api::Secret { name, functions, .. } in super::listed(&app.consensus.cluster_state(), owner) {
        let is_replaced = name.parse().is_ok_and(|name: SecretName| values.contains_key(&name));
        let is_of_others = !functions.is_empty() && meant.is_none_or(|meant| !functions.contains(meant));
        if is_replaced && is_of_others {
            by_users.entry(functions).or_default().push(name);
        }
    }
    let harm = |(users, names): (Vec<String>, Vec<String>)| {
        Consequence::Replace.because(format!(
            "`{}` is used by {}, and would get another value: --prefix keeps the secrets of apps apart",
            names.join("`, `"),
            users.join(", ")
        ))
    };
    by_users.into_iter().map(harm).collect()
}

/// Its errors quote no value.
fn parse(body: &[u8]) -> Result<Values, ApiError> {
    let refuse = |why: String| Err(ApiError::BadRequest(format!("nothing was stored: {why}")));
    let Ok(given) = serde_json::from_slice::<BTreeMap<String, String>>(body) else {
        return refuse("the body must be a JSON object with a string for each secret".into());
    };
    if given.len() > IMPORT_SECRETS_MAX || given.values().map(String::len).sum::<usize>() > IMPORT_BYTES_MAX {
        return refuse(format!("an import has at most {IMPORT_SECRETS_MAX} secrets, with 256 KiB together"));
    }
    let mut values = Values::new();
    for (name, value) in given {
        let name: SecretName = name.parse()?;
        if !(1..=VALUE_MAX).contains(&value.len()) {
            return refuse(format!("the value of `{name}` is empty, or longer than 64 KiB"));
        }
        values.insert(name, value.into_bytes());
    }
    Ok(values)
}

async fn store(app: &App, caller: &Caller, values: &Values) -> Result<(), ApiError> {
    let owner = &caller.account;
    let change = ChangeId(random::id());
    let (key, lengths, whole) = seal(app, owner, values).await?;
    let (earlier, last) = whole.split_at((whole.len() - 1) / PART_MAX * PART_MAX);
    for (offset, part) in (0..).step_by(PART_MAX).zip(earlier.chunks(PART_MAX)) {
        let append = Command::Append { owner: owner.clone(), change, offset, part: Sealed(part.into()) };
        caller.change(app, Any::Secrets(append)).await?;
    }
    let import = Command::Import { owner: owner.clone(), change, key, lengths, part: Sealed(last.into()) };
    caller.change(app, Any::Secrets(import)).await.map(drop)
}

async fn seal(
    app: &App,
    owner: &AccountName,
    values: &Values,
) -> Result<(SealingKeyId, Vec<(SecretName, u32)>, Vec<u8>), ApiError> {
    let mut keys = BTreeSet::new();
    let mut lengths = Vec::new();
    let mut whole = Vec::new();
    for (name, value) in values {
        let sealed = app.secrets.seal(owner, name, value).await;
        let (key, sealed) = sealed.map_err(|error| ApiError::Unavailable(error.to_string()))?;
        keys.insert(key);
        lengths.push((name.clone(), u32::try_from(sealed.len()).expect("a value has at most 64 KiB")));
        whole.extend(sealed);
    }
    match keys.pop_first() {
        Some(key) if keys.is_empty() => Ok((key, lengths, whole)),
        _ => Err(Rejection::Stale("the key for secrets is being replaced: try again".into()).into()),
    }
}
