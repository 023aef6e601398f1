//! Aliases of functions: names for versions that share the calls by weight.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use http::StatusCode;
use muster_api as api;
use muster_core::accounts::Action;
use muster_core::functions::{Alias, Command, PPM};
use muster_core::ids::{AliasName, ChangeId, FunctionName};
use muster_core::rejection::{Rejection, ResourceKind};
use muster_core::{ClusterState, Command as Any};
use muster_problem::ApiError;
use muster_util::random;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, JsonBody, NoParams, Params, Path, Read};
use super::functions::{forbidden, may_see, must_manage};
use super::paging::{Page, PageParams, Paged};

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(list_aliases)).routes(routes!(put_alias, get_alias, delete_alias))
}

/// Creates or changes an alias.
///
/// For the function's owner, admins, and accounts with a `manage` grant that matches its name. The named versions are kept
/// for as long as the alias names them.
#[utoipa::path(
    put,
    path = "/v1/functions/{name}/aliases/{alias}",
    request_body(content = api::PutAlias, description = "The versions and their weights."),
    responses(
        (status = 200, description = "The alias.", body = api::Alias),
        (status = 404),
        (status = 409),
    )
)]
async fn put_alias(
    State(app): State<App>,
    caller: Caller,
    Path((name, alias)): Path<(String, String)>,
    _: Params<NoParams>,
    JsonBody(body): JsonBody<api::PutAlias>,
) -> Result<Json<api::Alias>, ApiError> {
    let name = FunctionName::new(&name)?;
    let alias = AliasName::new(&alias)?;
    let setting = setting(body).map_err(ApiError::BadRequest)?;
    must_manage(&app, &caller, &name).await?;
    let shown = shown(&alias, &setting);
    caller.change(&app, Any::Functions(Command::SetAlias { name, alias, setting })).await?;
    Ok(Json(shown))
}

/// The aliases of a function.
///
/// For accounts that may invoke or manage the function.
#[utoipa::path(
    get,
    path = "/v1/functions/{name}/aliases",
    params(Read, PageParams),
    responses((status = 200, description = "The aliases, by name.", body = [api::Alias]), (status = 403), (status = 404))
)]
async fn list_aliases(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    Paged(read, paging): Paged<Read>,
) -> Result<Page<api::Alias>, ApiError> {
    let name = FunctionName::new(&name)?;
    read.consistency.wait_for_state(&app).await?;
    let published = app.consensus.state();
    let aliases = aliases(&published.state, &caller, &name)?;
    Ok(paging.by_name(aliases, |(name, _)| name.as_str()).map(|(name, alias)| shown(name, alias)))
}

/// An alias of a function.
///
/// For accounts that may invoke or manage the function.
#[utoipa::path(
    get,
    path = "/v1/functions/{name}/aliases/{alias}",
    params(Read),
    responses((status = 200, description = "The alias.", body = api::Alias), (status = 403), (status = 404))
)]
async fn get_alias(
    State(app): State<App>,
    caller: Caller,
    Path((name, alias)): Path<(String, String)>,
    Params(read): Params<Read>,
) -> Result<Json<api::Alias>, ApiError> {
    let name = FunctionName::new(&name)?;
    let alias = AliasName::new(&alias)?;
    read.consistency.wait_for_state(&app).await?;
    let published = app.consensus.state();
    let found = aliases(&published.state, &caller, &name)?.get(&alias);
    let found = found
        .ok_or_else(|| Rejection::NotFound { kind: ResourceKind::Alias, name: format!("{name}:{alias}") })?;
    Ok(Json(shown(&alias, found)))
}

/// Deletes an alias.
///
/// For the function's owner, admins, and accounts with a `manage` grant that matches its name.
#[utoipa::path(
    delete,
    path = "/v1/functions/{name}/aliases/{alias}",
    responses((status = 204, description = "The alias is deleted."), (status = 404))
)]
async fn delete_alias(
    State(app): State<App>,
    caller: Caller,
    Path((name, alias)): Path<(String, String)>,
    _: Params<NoParams>,
) -> Result<StatusCode, ApiError> {
    let name = FunctionName::new(&name)?;
    let alias = AliasName::new(&alias)?;
    must_manage(&app, &caller, &name).await?;
    caller.change(&app, Any::Functions(Command::DeleteAlias { name, alias })).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn aliases<'s>(
    state: &'s ClusterState,
    caller: &Caller,
    name: &FunctionName,
) -> Result<&'s BTreeMap<AliasName, Alias>, ApiError> {
    let function = state.functions.get(name.as_str());
    let function = function
        .ok_or_else(|| Rejection::NotFound { kind: ResourceKind::Function, name: name.to_string() })?;
    if may_see(state, caller, name) {
        Ok(function.aliases())
    } else {
        Err(forbidden(caller, Action::Invoke, name))
    }
}

pub(super) fn setting(body: api::PutAlias) -> Result<Alias, String> {
    let version = |(version, weight): (String, u32)| match version.parse::<u64>() {
        Ok(number) => Ok((number, weight)),
        Err(_) => Err(format!("`weights`: `{version}` is not a version number")),
    };
    let rollback_above_ppm = match body.rollback_above {
        Some(part) if !(0.0..=1.0).contains(&part) => {
            return Err("`rollback_above`: must be between 0 and 1".to_owned());
        }
        part => part.map(ppm),
    };
    Ok(Alias {
        weights: body.weights.into_iter().map(version).collect::<Result<_, _>>()?,
        sticky: body.sticky,
        rollback_above_ppm,
        change: ChangeId(random::id()),
    })
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "checked to be within 0..=1")]
fn ppm(part: f64) -> u32 {
    (part * f64::from(PPM)).round() as u32
}

fn shown(name: &AliasName, alias: &Alias) -> api::Alias {
    api::Alias {
        name: name.to_string(),
        weights: alias.weights.iter().map(|(version, weight)| (version.to_string(), *weight)).collect(),
        sticky: alias.sticky,
        rollback_above: alias.rollback_above_ppm.map(|ppm| f64::from(ppm) / f64::from(PPM)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_is_shown_as_it_was_given() {
        let json = r#"{"weights":{"7":90,"8":10},"sticky":true,"rollback_above":0.01}"#;
        let given: api::PutAlias = serde_json::from_str(json).unwrap();
        let shown = shown(&AliasName::new("live").unwrap(), &setting(given.clone()).unwrap());
        assert_eq!((shown.weights, shown.sticky), (given.weights, true));
        assert_eq!(shown.rollback_above, Some(0.01));
    }

    #[test]
    fn errors_name_the_invalid_field() {
        for (json, named) in [
            (r#"{"weights":{"live":1}}"#, "`weights`: `live`"),
            (r#"{"weights":{"7":1},"rollback_above":1.5}"#, "`rollback_above`"),
            (r#"{"weights":{"7":1},"rollback_above":-1}"#, "`rollback_above`"),
        ] {
            let error = setting(serde_json::from_str(json).unwrap()).unwrap_err();
            assert!(error.starts_with(named), "{json}: {error}");
        }
    }
}
