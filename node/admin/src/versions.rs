//! Versions of functions, and rollbacks.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use http::StatusCode;
use muster_api as api;
use muster_core::consequences::{Consequence, Harms};
use muster_core::functions::{Command, Function, Qualifier, Spec, Version};
use muster_core::ids::{ChangeId, FunctionName};
use muster_core::private::Clearance;
use muster_core::rejection::{Rejection, ResourceKind};
use muster_core::version::SAFE_DEFAULTS_SINCE;
use muster_core::{Command as Any, Reply};
use muster_problem::ApiError;
use muster_util::random;
use muster_util::time::time;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::deployment;
use super::endpoints::routes;
use super::extract::{Caller, JsonBody, NoParams, Params, Path, Read};
use super::functions::{find_deployed, must_manage, must_observe, spec, was_public};
use super::paging::{Page, PageParams, Paged};

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new()
        .routes(routes!(list_versions))
        .routes(routes!(delete_version))
        .routes(routes!(roll_back))
        .routes(routes!(plan_rollback))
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
    must_manage(&app, &caller, &name).await?;
    let rolling_back = async {
        app.disk.room_for_change()?;
        must_stay_closed(&app, &name, body.to)?;
        let by = caller.account.clone();
        let change = ChangeId(random::id());
        let before = app.consensus.with_state(|state| state.functions.get(name.as_str()).cloned());
        let command = Command::RollBack { name: name.clone(), to: body.to, by, change };
        let Reply::Put { version, .. } = caller.change(&app, Any::Functions(command)).await? else {
            unreachable!("the reply to a rollback is its version")
        };
        deployment::record_version(version);
        if app.consensus.with_state(|state| was_public(state, &name)) {
            app.consensus.wait_for_revocations().await;
        }
        let mut function =
            find_deployed(&app.consensus.state().state, &caller, &name, version, app.consensus.now())?;
        function.warning = before.and_then(|before| warning(&before, &function));
        Ok(Json(function))
    };
    deployment::traced(&name, &caller, rolling_back).await
}

/// What a rollback would do.
///
/// Takes the request that rolls a function back, and fails as that would. Nothing is changed.
#[utoipa::path(
    post,
    path = "/v1/functions/{name}/rollback/plan",
    params(super::allowed::AllowParam),
    request_body(content = api::Rollback, description = "The version to restore."),
    responses((status = 200, description = "The plan.", body = api::DeploymentPlan), (status = 404), (status = 409))
)]
async fn plan_rollback(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    _: Params<NoParams>,
    JsonBody(body): JsonBody<api::Rollback>,
) -> Result<Json<api::DeploymentPlan>, ApiError> {
    let name = FunctionName::new(&name)?;
    must_manage(&app, &caller, &name).await?;
    must_stay_closed(&app, &name, body.to)?;
    let change = ChangeId(random::id());
    let command = Command::RollBack { name: name.clone(), to: body.to, by: caller.account.clone(), change };
    Ok(Json(deployment::plan::of(&app, &caller, &name, command).await?))
}

/// Below cluster version 20, a rollback restores the whole spec.
fn must_stay_closed(app: &App, name: &FunctionName, to: Option<u64>) -> Result<(), ApiError> {
    let state = app.consensus.cluster_state();
    if state.version < SAFE_DEFAULTS_SINCE
        && let Some(function) = state.functions.get(name.as_str())
        && let Ok(old) = function.rollback_target(name, to, state.version)
        && let Some(key) = function
            .restrict(&mut Spec::clone(&old.spec))
            .into_iter()
            .find(|key| *key != "close_old_versions")
    {
        let detail = format!(
            "version {} has another `{key}`, and a rollback that leaves `{name}` closed needs cluster version 20: upgrade all nodes first, or deploy that code",
            old.number
        );
        return Err(ApiError::new(api::ErrorCode::UpgradePending, detail));
    }
    Ok(())
}

/// What a rollback has done that its caller may not expect.
fn warning(before: &Function, after: &api::Function) -> Option<String> {
    let mut warnings: Vec<_> = after.warning.clone().into_iter().collect();
    let restored = after.restores.and_then(|number| before.version(number));
    warnings.extend(restored.and_then(|version| withheld(&before.restrict(&mut Spec::clone(&version.spec)))));
    let own = restored.map(|version| &version.spec.app.secret_env);
    for variable in after.spec.secret_env.keys().filter(|it| own.is_some_and(|own| !own.contains_key(*it))) {
        warnings.push(format!("`{variable}` still comes from its secret"));
    }
    if before.current().spec.public && !after.spec.public {
        warnings.push("it is private now, as that version was".to_owned());
    }
    for route in restored.iter().flat_map(|version| &version.spec.routes) {
        let old = spec::route_to_api(route);
        if !after.spec.routes.iter().any(|new| new.host == old.host && new.path == old.path) {
            warnings.push(format!(
                "the route `{route}` is not restored: only an admin can add it, once it is free"
            ));
        }
    }
    (!warnings.is_empty()).then(|| warnings.join("; "))
}

/// Makes a spec admit nobody whom the function refuses now. Returns what the caller should know of that.
pub(super) async fn keep_access(
    app: &App,
    name: &FunctionName,
    spec: &mut Spec,
) -> Result<Option<String>, ApiError> {
    app.consensus.linearize().await?;
    let keys = app.consensus.cluster_state().restrict(name, spec);
    // New code may need its new destinations, and would fail only when it calls them.
    if keys.contains(&"egress") {
        let what = format!("`{name}` would reach destinations that its `egress` refuses now");
        return Err(Rejection::NotAllowed(Harms(vec![Consequence::Open.because(what)])).into());
    }
    Ok(withheld(&keys))
}

fn withheld(keys: &[&str]) -> Option<String> {
    (!keys.is_empty()).then(|| {
        format!(
            "it opens nothing that was closed before, so these differ from its spec until you deploy them: `{}`",
            keys.join("`, `")
        )
    })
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
