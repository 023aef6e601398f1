//! Instances of functions.

use axum::extract::State;
use axum::http::StatusCode;
use muster_api as api;
use muster_controller::Load;
use muster_core::accounts::{Action, Right};
use muster_core::ids::{FunctionName, InstanceId};
use muster_core::instances::{self, Instance, Trigger};
use muster_core::private::Clearance;
use muster_core::rejection::{Rejection, ResourceKind};
use muster_core::units::Timestamp;
use muster_core::{ClusterState, Command};
use muster_problem::ApiError;
use muster_util::time::time;
use serde::Deserialize;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, Consistency, NoParams, Params, Path};
use super::functions::spec::private;
use super::functions::{forbidden, may_see};
use super::paging::{Page, PageParams, Paged, unknown_position};

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(list_instances)).routes(routes!(stop_instance))
}

#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
struct ListParams {
    /// Only instances of this function.
    function: Option<String>,
    /// Only instances of this tenant of `function`. For accounts that manage it.
    tenant: Option<String>,
    /// Include instances that ended recently.
    #[param(default = false)]
    all: bool,
    /// `linearizable` confirms the read with a quorum; `local` returns this node's state, which may be stale.
    #[param(inline)]
    consistency: Consistency,
}

/// Instances of the functions that the caller may invoke or manage; all of them for operators and auditors.
#[utoipa::path(
    get,
    path = "/v1/instances",
    params(ListParams, PageParams),
    responses((status = 200, description = "The instances, by function and age.", body = [api::Instance]), (status = 403))
)]
async fn list_instances(
    State(app): State<App>,
    caller: Caller,
    Paged(params, paging): Paged<ListParams>,
) -> Result<Page<api::Instance>, ApiError> {
    let name = params.function.as_deref().map(FunctionName::new).transpose()?;
    let tenant = super::tenants::filter(name.as_ref(), params.tenant.as_deref())?;
    params.consistency.wait_for_state(&app).await?;
    let loads = app.controller.loads().await;
    let published = app.consensus.state();
    let state = &published.state;
    if let Some(name) = &name
        && !may_see(state, &caller, name)
        && !state.instances.of_function(name.as_str()).any(|(_, i)| is_shown(state, &caller, i))
    {
        return Err(forbidden(&caller, Action::Invoke, name));
    }
    if let Some(name) = &name
        && tenant.is_some()
    {
        super::tenants::must_manage(&app, &caller, name).await?;
    }
    let clearance = |i: &Instance| {
        if i.tenant.is_some() {
            caller.spec_clearance(state, &i.function)?;
        }
        state.clearance_at(&caller.account, &i.function, i.placed_at)
    };
    let mut found: Vec<_> = state
        .instances
        .iter()
        .filter(|(_, i)| params.all || !i.phase.is_ended())
        .filter(|(_, i)| name.as_ref().is_none_or(|name| i.function == *name))
        .filter(|(_, i)| tenant.is_none() || i.tenant == tenant && clearance(i).is_some())
        .filter(|(_, i)| is_shown(state, &caller, i))
        .collect();
    found.sort_by_key(|(_, i)| (i.function.clone(), i.generation));
    // One that has ended since the previous page is still known.
    let position = |id| {
        state
            .instances
            .get(id)
            .filter(|i| may_see(state, &caller, &i.function) || is_shown(state, &caller, i))
            .ok_or_else(|| unknown_position(id))
    };
    let after = paging.after::<InstanceId>()?.map(position).transpose()?;
    let after = after.map(|last| (&last.function, last.generation));
    let later = found.into_iter().skip_while(|(_, i)| Some((&i.function, i.generation)) <= after);
    let shown = paging
        .first_of(later, |(id, _)| *id)
        .map(|(id, found)| instance(id, found, loads.get(&id), clearance(found)));
    Ok(shown)
}

/// Stops an instance within seconds, and breaks off its requests.
///
/// For operators, and accounts that manage its function. Another instance starts if one is needed.
#[utoipa::path(
    delete,
    path = "/v1/instances/{id}",
    responses((status = 204, description = "It is stopping, or has ended."), (status = 403), (status = 404))
)]
async fn stop_instance(
    State(app): State<App>,
    caller: Caller,
    Path(id): Path<String>,
    _: Params<NoParams>,
) -> Result<StatusCode, ApiError> {
    let id: InstanceId = id.parse()?;
    app.consensus.linearize().await?;
    let state = app.consensus.cluster_state();
    let found = state.instances.get(id).filter(|instance| is_shown(&state, &caller, instance));
    let found =
        found.ok_or_else(|| Rejection::NotFound { kind: ResourceKind::Instance, name: id.to_string() })?;
    if !found.phase.is_ended() {
        caller.change(&app, Command::Instances(instances::Command::Stop { instance: id })).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

fn is_shown(state: &ClusterState, caller: &Caller, instance: &Instance) -> bool {
    let Instance { function, placed_at, .. } = instance;
    let is_of_known_function =
        caller.has(Right::ReadFunctions) || is_of_present_function(state, function, *placed_at);
    may_see(state, caller, function) && is_of_known_function
        || state.is_left_over_of(&caller.account, instance) && caller.reaches(state, function)
}

/// Whether something that happened at this time was about the function that has this name now. It may have been about a
/// deleted one, which belonged to another account.
pub(super) fn is_of_present_function(state: &ClusterState, name: &FunctionName, at: Timestamp) -> bool {
    state.functions.get(name.as_str()).is_some_and(|function| function.created_at <= at)
}

/// `load` is absent if the leader did not hear from the instance's host lately, or if the instance sleeps.
fn instance(
    id: InstanceId,
    instance: &Instance,
    load: Option<&Load>,
    clearance: Option<Clearance>,
) -> api::Instance {
    let reason = instance.reason.as_ref().map(|reason| reason.shown(clearance, instance.observed.as_deref()));
    let sleeping = instance.sleep.is_asleep() && !instance.phase.is_ended();
    api::Instance {
        id: id.to_string(),
        tenant: private(clearance, instance.tenant.as_ref().map(ToString::to_string)),
        function: instance.function.to_string(),
        version: instance.version,
        node: instance.node.0,
        generation: instance.generation.0,
        phase: instance.phase.to_string(),
        utilization: load.map(|load| f64::from(load.utilization_permille()) / 1000.0),
        in_flight: load.map(|load| load.in_flight).or(sleeping.then_some(0)),
        memory_mb: instance.resources.memory_mb,
        cause: match instance.cause.trigger {
            Trigger::Minimum => "minimum",
            Trigger::Queued => "queued",
            Trigger::Utilization => "utilization",
            Trigger::Rollout | Trigger::Move { .. } => "rollout",
            Trigger::Prewarm => "prewarm",
            Trigger::Deployment => "deployment",
            Trigger::Release => "release",
            Trigger::Exec => "exec",
        }
        .to_owned(),
        reason: reason.or_else(|| instance.observed.clone()),
        launched_at: time(instance.placed_at),
        ready_at: instance.ready_at.map(time),
        ended_at: instance.ended_at.map(time),
        // Clients skip these when they wait for a deployment.
        by_version: instance.by_version || instance.is_one_off(),
        sleeping,
    }
}
