//! Functions: create, change, read, delete.

mod accessories;
mod container;
pub(super) mod launchable;
pub(super) mod spec;

use axum::Json;
use axum::extract::State;
use http::StatusCode;
use muster_api::{self as api};
use muster_core::accounts::{Action, Right};
use muster_core::functions::{Command, Function, PutOutcome, Spec};
use muster_core::ids::FunctionName;
use muster_core::instances::{DecidedAction, Phase};
use muster_core::rejection::{Rejection, ResourceKind};
use muster_core::units::Timestamp;
use muster_core::version::SAFE_DEFAULTS_SINCE;
use muster_core::{ClusterState, Command as Any, trash};
use muster_gateway::Refusal;
use muster_problem::ApiError;
use muster_util::time::time;
use serde::Deserialize;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::app_hosts::Origin;
use super::deployment::{Cloning, Deployment};
use super::endpoints::routes;
use super::extract::{Caller, Consistency, JsonBody, Params, Path, Read};
use super::paging::{Page, PageParams, Paged};

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(list_functions)).routes(routes!(
        put_function,
        get_function,
        delete_function
    ))
}

#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
struct PutParams {
    /// Create a new version even if nothing has changed. All instances are replaced.
    #[param(default = false)]
    restart: bool,
    /// Refuse the change unless this is the current version. With 0, refuse it if the function exists.
    if_version: Option<u64>,
    /// An app that the caller manages. The volumes of the function and of its accessories begin with the latest snapshots of that
    /// app's, and the `random.` secrets of those accessories get the values that the data expects.
    clone_data: Option<String>,
    /// Let `clone_data` replace the files of volumes that have some. Those files become snapshots.
    #[param(default = false)]
    replace_data: bool,
    /// Admit nobody whom the function refuses now, whatever the spec says, as in a rollback. `warning` names the settings that differ.
    /// It has no effect with `allow=open`.
    #[param(default = false)]
    keep_access: bool,
}

/// Creates or changes a function.
///
/// For the function's owner, admins, and accounts with a `manage` grant that matches its name. Developers may also create
/// functions with any free name. The account that creates a function owns it. A repeated spec changes nothing, unless the image's name refers to another image by now.
#[utoipa::path(
    put,
    path = "/v1/functions/{name}",
    params(PutParams, super::allowed::AllowParam),
    request_body(content = api::FunctionSpec, description = "The whole spec. An omitted field gets its default."),
    responses(
        (status = 200, description = "The function was updated, or is unchanged.", body = api::Function),
        (status = 201, description = "The function is new.", body = api::Function),
        (status = 404),
        (status = 409),
        (status = 507),
    )
)]
async fn put_function(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    Params(params): Params<PutParams>,
    origin: Origin,
    JsonBody(given): JsonBody<api::FunctionSpec>,
) -> Result<(StatusCode, Json<api::Function>), ApiError> {
    let name = FunctionName::new(&name)?;
    let PutParams { restart, if_version, clone_data, replace_data, keep_access } = params;
    let options = api::DeployOptions { restart, if_version, keep_access, look_up_image: true };
    let mut deployment = Deployment::of_spec(&app, &caller, &name, given, options).await?;
    deployment.cloning = clone_data.map(|source| Cloning { source, replaces: replace_data });
    let (outcome, mut function) = deployment.execute(&app, &caller).await?;
    function.url = if function.spec.is_worker() { None } else { origin.url_of(&app, &name) };
    let status = if outcome == PutOutcome::Created { StatusCode::CREATED } else { StatusCode::OK };
    Ok((status, Json(function)))
}

/// A stored `scaling.max` does not say whether it was chosen. A worker's number of instances always was.
fn several_writers(spec: &Spec) -> Option<String> {
    let has_several = !spec.has_single_writer() && !spec.is_worker() && spec.app.tenants.is_none();
    (spec.has_local_volumes() && has_several).then(|| {
        format!(
            "up to {} instances write to the same volume, which loses data unless the app is made for that: if it is not, \
             deploy it with `scaling.max = 1`",
            spec.scaling.max
        )
    })
}

/// The spec of a request, if it is valid on this node.
pub(super) fn checked(app: &App, spec: api::FunctionSpec) -> Result<Spec, ApiError> {
    let mut spec = spec::from_api(spec).map_err(Rejection::Invalid)?;
    // Until the upgrade has finished, all such files are disposable, and the log has no room to say so.
    if app.consensus.with_state(|state| state.version < SAFE_DEFAULTS_SINCE) {
        spec.hosting.has_disposable_files = false;
        spec.app.accessories.values_mut().for_each(|accessory| accessory.has_disposable_files = false);
    }
    launchable::check_disk(app, &spec)?;
    app.gateway.check_body_limit(&spec).map_err(Rejection::Invalid)?;
    Ok(spec)
}

/// A function.
///
/// For accounts that may invoke or manage the function, operators and auditors. Accounts that may not manage it see an empty `env`, no `secret_env` or `release`, no
/// arguments of its command and no reason of a failure.
#[utoipa::path(
    get,
    path = "/v1/functions/{name}",
    params(Read),
    responses((status = 200, description = "The function.", body = api::Function), (status = 403), (status = 404))
)]
async fn get_function(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    Params(read): Params<Read>,
    origin: Origin,
) -> Result<Json<api::Function>, ApiError> {
    let name = FunctionName::new(&name)?;
    read.consistency.wait_for_state(&app).await?;
    let published = app.consensus.state();
    let mut function = find(&published.state, &caller, &name, app.consensus.now())?;
    if !may_see(&published.state, &caller, &name) {
        return Err(forbidden(&caller, Action::Invoke, &name));
    }
    function.url = if function.spec.is_worker() { None } else { origin.url_of(&app, &name) };
    Ok(Json(function))
}

#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
struct ListParams {
    /// Only this app, its environments and previews, and the workers and accessories of each.
    app: Option<String>,
    /// `linearizable` confirms the read with a quorum; `local` returns this node's state, which may be stale.
    #[param(inline)]
    consistency: Consistency,
}

/// The functions that the caller may invoke or manage; all of them for operators and auditors.
#[utoipa::path(
    get,
    path = "/v1/functions",
    params(ListParams, PageParams),
    responses((status = 200, description = "The functions, by name.", body = [api::Function]))
)]
async fn list_functions(
    State(app): State<App>,
    caller: Caller,
    Paged(params, paging): Paged<ListParams>,
) -> Result<Page<api::Function>, ApiError> {
    let only = params.app.as_deref().map(FunctionName::new).transpose()?;
    params.consistency.wait_for_state(&app).await?;
    let published = app.consensus.state();
    let state = &published.state;
    let visible = state.functions.iter().filter(|(name, _)| {
        only.as_ref().is_none_or(|only| is_part_of(state, name, only)) && may_see(state, &caller, name)
    });
    let now = app.consensus.now();
    let page = paging.by_name(visible, |(name, _)| name.as_str());
    Ok(page.map(|(name, found)| function(state, &caller, name, found, now)))
}

fn is_part_of(state: &ClusterState, name: &FunctionName, app: &FunctionName) -> bool {
    let served = state.functions.app_of(name);
    let served = served.as_ref().unwrap_or(name);
    served == app || state.functions.environment(served).is_some_and(|environment| environment.app == *app)
}

#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
struct DeleteParams {
    /// Delete the function even if it has live instances. They are drained.
    #[param(default = false)]
    force: bool,
    /// Erase it at once with its volumes, also if it is deleted already. For the managers of its owner.
    #[param(default = false)]
    purge: bool,
}

/// Deletes a function, and the workers and accessories that its versions declare. Their volumes are kept.
///
/// For the function's owner, admins, and accounts with a `manage` grant that matches its name. It can be undone for seven days.
#[utoipa::path(
    delete,
    path = "/v1/functions/{name}",
    params(DeleteParams, super::allowed::AllowParam),
    responses((status = 204, description = "The function is deleted."), (status = 404), (status = 409))
)]
async fn delete_function(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    Params(params): Params<DeleteParams>,
) -> Result<StatusCode, ApiError> {
    let name = FunctionName::new(&name)?;
    if params.purge {
        app.consensus.linearize().await?;
        let owner = app.consensus.with_state(|state| super::trash::owner_to_purge(state, &caller, &name));
        let command = trash::Command::PurgeApp { owner: owner.clone(), name, force: params.force };
        return super::trash::purge(&app, &caller, &owner, command).await.map(|()| StatusCode::NO_CONTENT);
    }
    let exists = || app.consensus.with_state(|state| find(state, &caller, &name, state.clock).map(drop));
    if exists().is_err() {
        // It may have been created through another node a moment ago.
        app.consensus.linearize().await?;
    }
    let command = Any::Functions(Command::Delete { name: name.clone(), force: params.force });
    if let Err(missing) = exists() {
        // A deployment may be about to create it. The command cancels that, and then returns the same error.
        if app.consensus.with_state(|state| state.check_rights(&caller.actor(), &command)).is_err() {
            return Err(missing);
        }
    } else {
        must_manage(&app, &caller, &name).await?;
    }
    caller.change(&app, command).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Whether the caller may see that the function exists.
pub(super) fn may_see(state: &ClusterState, caller: &Caller, name: &FunctionName) -> bool {
    let has_right = caller.has(Right::ReadFunctions)
        || state.allows(&caller.account, Action::Invoke, name)
        || state.allows(&caller.account, Action::Manage, name);
    has_right && caller.reaches(state, name)
}

/// The error for an account that has no grant for `action`, or whose role excludes it.
pub(super) fn forbidden(caller: &Caller, action: Action, name: &FunctionName) -> ApiError {
    let no_grant = || format!("`{}` has no grant for this on the function `{name}`", caller.account);
    let cause = Refusal::of_action(&caller.account, caller.role, action, Some(name));
    ApiError::caused_by(cause, caller.role.excludes(action, &caller.account).unwrap_or_else(no_grant))
}

/// Whether anyone could call the function or one of its versions before, but not any more.
pub(super) fn was_public(state: &ClusterState, name: &FunctionName) -> bool {
    state.functions.get(name.as_str()).is_some_and(|known| known.has_withdrawn_access())
}

/// For a request that changes a function, or reads its data.
pub(super) async fn must_manage(app: &App, caller: &Caller, name: &FunctionName) -> Result<(), ApiError> {
    must_observe(app, caller, name).await?;
    must_pass_protection(app, caller, name).await
}

/// For a request that reads only what protection leaves to developers.
pub(super) async fn must_observe(app: &App, caller: &Caller, name: &FunctionName) -> Result<(), ApiError> {
    let is_allowed = |state: &ClusterState| {
        state.allows(&caller.account, Action::Manage, name) && caller.reaches(state, name)
    };
    must_be_allowed(app, caller, name, is_allowed).await
}

pub(super) async fn must_pass_protection(
    app: &App,
    caller: &Caller,
    name: &FunctionName,
) -> Result<(), ApiError> {
    let check = || app.consensus.with_state(|state| state.check_protection_of(&caller.actor(), name));
    if check().is_err() {
        // The protection may have ended through another node a moment ago.
        app.consensus.linearize().await?;
        check()?;
    }
    Ok(())
}

pub(super) async fn must_be_allowed(
    app: &App,
    caller: &Caller,
    name: &FunctionName,
    is_allowed: impl Fn(&ClusterState) -> bool,
) -> Result<(), ApiError> {
    if app.consensus.with_state(&is_allowed) {
        return Ok(());
    }
    // The grant may have been made through another node a moment ago.
    app.consensus.linearize().await?;
    if app.consensus.with_state(&is_allowed) { Ok(()) } else { Err(forbidden(caller, Action::Manage, name)) }
}

/// The function as the caller may see it.
pub(super) fn find(
    state: &ClusterState,
    caller: &Caller,
    name: &FunctionName,
    now: Timestamp,
) -> Result<api::Function, ApiError> {
    let found = state.functions.get(name.as_str());
    let found =
        found.ok_or_else(|| Rejection::NotFound { kind: ResourceKind::Function, name: name.to_string() })?;
    let blocked = spec::private(state.clearance(&caller.account, name), blocked(state, caller, name));
    let mut shown = api::Function { blocked, ..function(state, caller, name, found, now) };
    // Not in lists, because it reads all functions.
    if shown.may.change {
        let warnings = shown.warning.take().into_iter().chain(state.protection_warning(name));
        shown.warning = warnings.reduce(|first, next| format!("{first}; {next}"));
    }
    Ok(shown)
}

/// The function with the version that a change has made. Another change may have followed already, and a caller who got that one's
/// version would take it for its own.
pub(super) fn find_deployed(
    state: &ClusterState,
    caller: &Caller,
    name: &FunctionName,
    version: u64,
    now: Timestamp,
) -> Result<api::Function, ApiError> {
    let shown = find(state, caller, name, now)?;
    let made = state.functions.get(name.as_str()).and_then(|function| function.version(version));
    let made = made.ok_or_else(|| {
        Rejection::Stale(format!("version {version} of `{name}` has been replaced already"))
    })?;
    Ok(api::Function {
        version,
        restores: made.restores,
        changed_at: time(made.created_at),
        spec: spec::to_api(&made.spec, caller.spec_clearance(state, name)),
        ..shown
    })
}

/// Why the leader does not launch an instance that the function needs: the reason of its last decision to hold, unless
/// it has launched an instance since.
pub(super) fn blocked(state: &ClusterState, caller: &Caller, name: &FunctionName) -> Option<String> {
    if let Some(why) = accessories::blocked(state, caller, name) {
        return Some(why);
    }
    let changed_at = state.functions.get(name.as_str())?.current().created_at;
    let callee = name.clone().into();
    let mut decisions = state.instances.decisions().iter().rev().filter(|(_, d)| d.is_about(&callee));
    let (at, last) = decisions.find(|(_, d)| {
        !matches!(
            d.action,
            DecidedAction::Drain { .. } | DecidedAction::Sleep { .. } | DecidedAction::Refuse { .. }
        )
    })?;
    (last.action == DecidedAction::Hold && at >= changed_at)
        .then(|| state.reason_for(Some(&caller.account), at, last))
}

fn function(
    state: &ClusterState,
    caller: &Caller,
    name: &FunctionName,
    function: &Function,
    now: Timestamp,
) -> api::Function {
    let mut instances = api::InstanceCounts::default();
    for (_, instance) in state.instances.of_function(name.as_str()) {
        match instance.phase {
            _ if instance.cause.trigger == muster_core::instances::Trigger::Exec => {}
            // A release command is a part of its version's start.
            Phase::Ready if instance.is_one_off() => instances.launching += 1,
            Phase::Placed | Phase::Starting => instances.launching += 1,
            Phase::Ready => instances.ready += 1,
            _ => instances.draining += 1,
        }
    }
    let health = state.called(&name.clone().into(), now).map_or(&function.health, |called| called.health);
    let clearance = state.clearance(&caller.account, name);
    let failing = health.consecutive_failures > 0;
    let current = function.current();
    let dead_jobs = state.calls.records.failing(name, current.number);
    // A version that is still starting may be the cure.
    let problem = [super::problems::NOT_RUNNING, muster_series::REQUESTS_FAILING]
        .into_iter()
        .find(|code| current.has_worked && state.history.has_problem(name, code));
    let mut shown = api::Function {
        name: name.to_string(),
        owner: function.owner.to_string(),
        version: current.number,
        restores: current.restores,
        created_at: time(function.created_at),
        changed_at: time(current.created_at),
        spec: spec::to_api(&current.spec, caller.spec_clearance(state, name)),
        instances,
        health: match (health.is_crash_loop() || function.has_yielded(), failing) {
            _ if current.release == muster_core::functions::Release::Completed => "completed".to_owned(),
            _ if current.release.has_failed() => "release_failed".to_owned(),
            (true, _) => "crash_loop".to_owned(),
            _ if super::problems::keeps_crashing(state, name, function, now) => "crash_loop".to_owned(),
            (false, true) => "failing".to_owned(),
            (false, false) if let Some(code) = problem => code.to_owned(),
            (false, false) if dead_jobs.is_some() => api::Function::JOBS_FAILING.to_owned(),
            (false, false) => "ok".to_owned(),
        },
        last_failure: failing
            .then(|| health.last_reason.shown(clearance, health.last_observed.as_deref()))
            .or_else(|| super::release::failure(state, caller, name)),
        retry_at: (failing && !function.has_yielded()).then(|| time(health.retry_at())),
        blocked: None,
        waits_for: None,
        fallback_version: state.serving_fallback(name),
        warning: (state.first_target_problem(name).into_iter())
            .chain(super::function_settings::public_warning(name, function))
            .chain(state.worker_problem(name, function))
            .chain(several_writers(&current.spec))
            .reduce(|first, next| format!("{first}; {next}"))
            .filter(|_| clearance.is_some()),
        url: None,
        tenants: function.tenancy().map(|tenancy| api::FunctionTenants {
            from: spec::tenancy_to_api(tenancy).from,
            count: clearance.map(|_| state.tenants.count(name) as u64),
        }),
        protected: state.is_protected(name),
        may: super::protection::permitted(state, caller, name, &function.owner),
        environment: (state.functions.environment(name))
            .map(|found| api::Environment { app: found.app.to_string(), name: found.name }),
    };
    accessories::show_wait(state, caller, name, &mut shown);
    shown
}
