//! Versions of functions, and rollbacks.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use http::StatusCode;
use muster_api as api;
use muster_core::Command as Any;
use muster_core::functions::{Command, Function, Qualifier, Version};
use muster_core::ids::{ChangeId, FunctionName};
use muster_core::private::Clearance;
use muster_core::rejection::{Rejection, ResourceKind};
use muster_problem::ApiError;
use muster_util::random;
use muster_util::time::time;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::deployment::Deployment;
use super::endpoints::routes;
use super::extract::{Caller, JsonBody, NoParams, Params, Path, Read};
use super::functions::{must_manage, must_observe, spec};
use super::paging::{Page, PageParams, Paged};

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new()
        .routes(routes!(list_versions))
        .routes(routes!(delete_version))
        .routes(routes!(roll_back))
}

/// The retained versions of a function.
///
/// For the function's owner, admins, and accounts with a `manage` grant that matches its name.
#[utoipa::path(
    get,
    path = "/v1/functions/{name}/versions",
    params(Read, PageParams),
    responses((status = 200, description = "The versions, the newest first.", body = [api::Version]), (status = 403), (status = 404))
)]
async fn list_versions(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    Paged(read, paging): Paged<Read>,
) -> Result<Page<api::Version>, ApiError> {
    let name = FunctionName::new(&name)?;
    read.consistency.wait_for_state(&app).await?;
    let published = app.consensus.state();
    let function = published.state.functions.get(name.as_str());
    let function = function
        .ok_or_else(|| Rejection::NotFound { kind: ResourceKind::Function, name: name.to_string() })?;
    must_observe(&app, &caller, &name).await?;
    let clearance = app.consensus.with_state(|state| caller.spec_clearance(state, &name));
    Ok(paging
        .by_falling_number(function.versions().iter().rev(), |found| found.number)?
        .map(|found| version(function, found, clearance)))
}

/// Deletes a version.
///
/// For the function's owner, admins, and accounts with a `manage` grant that matches its name. No alias may name the version.
/// The current version is first repeated under a new number.
#[utoipa::path(
    delete,
    path = "/v1/functions/{name}/versions/{version}",
    responses((status = 204, description = "The version is deleted."), (status = 404), (status = 409))
)]
async fn delete_version(
    State(app): State<App>,
    caller: Caller,
    Path((name, version)): Path<(String, String)>,
    _: Params<NoParams>,
) -> Result<StatusCode, ApiError> {
    let name = FunctionName::new(&name)?;
    let invalid = |_| ApiError::BadRequest(format!("`{version:.100}` is not a version number"));
    let version = version.parse::<u64>().map_err(invalid)?;
    must_manage(&app, &caller, &name).await?;
    let command = Command::DeleteVersion { name, version, change: ChangeId(random::id()) };
    caller.change(&app, Any::Functions(command)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Rolls a function back to an earlier version.
///
/// For the function's owner, admins, and accounts with a `manage` grant that matches its name. A new version gets the
/// spec and the exact image of the earlier one, but admits nobody who is refused now. Present routes and the webhook stay. Instances
/// are replaced one by one, so no request fails.
#[utoipa::path(
    post,
    path = "/v1/functions/{name}/rollback",
    params(super::allowed::AllowParam),
    request_body(content = api::Rollback, description = "The version to restore."),
    responses(
        (status = 200, description = "The function with its new version.", body = api::Function),
        (status = 404),
        (status = 409),
    )
)]
async fn roll_back(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    _: Params<NoParams>,
    JsonBody(body): JsonBody<api::Rollback>,
) -> Result<Json<api::Function>, ApiError> {
    let name = FunctionName::new(&name)?;
    let deployment = Deployment::of_rollback(&app, &caller, &name, body.to).await?;
    Ok(Json(deployment.execute(&app, &caller).await?.1))
}

fn version(function: &Function, version: &Version, clearance: Option<Clearance>) -> api::Version {
    let number = version.number;
    let weight = |weights: &BTreeMap<u64, u32>| weights.get(&number).copied();
    let aliases = function.aliases().iter();
    let aliases = aliases.filter_map(|(name, alias)| Some((name.to_string(), weight(&alias.weights)?)));
    let public = function.settings(&Qualifier::Version(number)).and_then(|own| own.public);
    let author = version.author.as_deref();
    api::Version {
        version: number,
        current: number == function.current().number,
        created_at: time(version.created_at),
        by: version.by.to_string(),
        person: author.map(|author| author.person.clone()).filter(|person| person != version.by.as_str()),
        team: author.and_then(|author| author.team.as_ref()).map(ToString::to_string),
        restores: version.restores,
        worked: version.has_worked,
        image_id: version.image.map(|image| image.id.to_string()),
        aliases: aliases.collect(),
        spec: api::FunctionSpec {
            public: public.unwrap_or(version.spec.public),
            ..spec::to_api(&version.spec, clearance)
        },
    }
}
