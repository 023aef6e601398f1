//! The tenants of a function. A tenant's id is in the query, because it may contain `/` or be `..`.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use http::StatusCode;
use muster_api::{self as api, ErrorCode};
use muster_core::ids::{FunctionName, TenantId};
use muster_core::instances::{Phase, Trigger};
use muster_core::tenants::{Command, Tenant};
use muster_core::{ClusterState, Command as Any};
use muster_problem::ApiError;
use muster_util::time::time;
use serde::Deserialize;
use tokio::time::timeout;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, Consistency, Params, Path};
use super::function_settings::find as find_function;
use super::paging::{Page, PageParams, Paged};

const PAGE_MAX: usize = 1_000;
/// How long a deletion waits for the tenant's instance to stop. Clients give up after 10 s.
const AWAITED_FOR: Duration = Duration::from_secs(5);

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(list_tenants)).routes(routes!(
        get_tenant,
        create_tenant,
        delete_tenant
    ))
}

#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
struct Filter {
    /// Only tenants whose id contains this text, in any case.
    search: Option<String>,
    /// `linearizable` confirms the read with a quorum; `local` returns this node's state, which may be stale.
    #[param(inline)]
    consistency: Consistency,
}

#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct Lookup {
    /// The id of the tenant.
    tenant: String,
    /// `linearizable` confirms the read with a quorum; `local` returns this node's state, which may be stale.
    #[serde(default)]
    #[param(inline)]
    consistency: Consistency,
}

#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct Named {
    /// The id of the tenant.
    tenant: String,
}

#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct DeleteParams {
    /// The id of the tenant.
    tenant: String,
    /// Erase it at once, also if it is deleted already. For the managers of its owner.
    #[serde(default)]
    #[param(default = false)]
    purge: bool,
}

/// The tenants of a function.
///
/// For accounts that may change the function. A page has at most 1,000.
#[utoipa::path(
    get,
    path = "/v1/functions/{name}/tenants",
    params(Filter, PageParams),
    responses((status = 200, description = "The tenants, by id.", body = [api::Tenant]), (status = 403), (status = 404))
)]
async fn list_tenants(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    Paged(filter, paging): Paged<Filter>,
) -> Result<Page<api::Tenant>, ApiError> {
    let name = FunctionName::new(&name)?;
    let after = paging.after::<TenantId>()?;
    filter.consistency.wait_for_state(&app).await?;
    let state = app.consensus.cluster_state();
    find_function(&state, &name)?;
    must_manage(&app, &caller, &name).await?;
    let later: Box<dyn Iterator<Item = _>> = match &after {
        Some(after) => Box::new(state.tenants.after(&name, after)),
        None => Box::new(state.tenants.of(&name)),
    };
    let search = filter.search.as_deref().map(str::to_ascii_lowercase);
    let matching = later
        .filter(|(id, _)| search.as_ref().is_none_or(|text| id.as_str().to_ascii_lowercase().contains(text)));
    let limit = paging.limit().unwrap_or(PAGE_MAX).min(PAGE_MAX);
    let page = paging.first_up_to(limit, matching, |(id, _)| in_query(id));
    Ok(page.map(|(id, tenant)| to_api(&state, &caller, &name, id, tenant)))
}

/// A tenant.
///
/// For accounts that may change the function.
#[utoipa::path(
    get,
    path = "/v1/functions/{name}/tenant",
    params(Lookup),
    responses((status = 200, description = "The tenant.", body = api::Tenant), (status = 403), (status = 404))
)]
async fn get_tenant(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    Params(lookup): Params<Lookup>,
) -> Result<Json<api::Tenant>, ApiError> {
    let name = FunctionName::new(&name)?;
    let id = parse(&lookup.tenant)?;
    lookup.consistency.wait_for_state(&app).await?;
    must_manage(&app, &caller, &name).await?;
    present(&app, &caller, &name, &id)
}

/// Creates a tenant and its volumes, unless it exists.
///
/// For accounts that may change the function. It starts no instance. The first request for a tenant creates it too.
#[utoipa::path(
    put,
    path = "/v1/functions/{name}/tenant",
    params(Named),
    responses((status = 200, description = "The tenant.", body = api::Tenant), (status = 404), (status = 409))
)]
async fn create_tenant(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    Params(named): Params<Named>,
) -> Result<Json<api::Tenant>, ApiError> {
    let name = FunctionName::new(&name)?;
    let id = parse(&named.tenant)?;
    must_manage(&app, &caller, &name).await?;
    caller.change(&app, Any::Tenants(Command::Create { function: name.clone(), tenant: id.clone() })).await?;
    present(&app, &caller, &name, &id)
}

/// Stops a tenant, and deletes it with its volumes, their snapshots and its jobs.
///
/// For accounts that may change the function. Its volumes are erased after seven days. A later request with the same id creates a new, empty
/// tenant.
#[utoipa::path(
    delete,
    path = "/v1/functions/{name}/tenant",
    params(DeleteParams),
    responses(
        (status = 202, description = "Its instance has not stopped within 5 s. Until it has, the tenant is `deleting`."),
        (status = 204, description = "The tenant is deleted."),
        (status = 404),
    )
)]
async fn delete_tenant(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    Params(named): Params<DeleteParams>,
) -> Result<StatusCode, ApiError> {
    let name = FunctionName::new(&name)?;
    let id = parse(&named.tenant)?;
    app.consensus.linearize().await?;
    if named.purge {
        let owner = app.consensus.with_state(|state| super::trash::owner_to_purge(state, &caller, &name));
        let command = muster_core::trash::Command::PurgeTenant {
            owner: owner.clone(),
            function: name.clone(),
            tenant: id.clone(),
        };
        super::trash::purge(&app, &caller, &owner, command).await?;
    } else {
        must_manage(&app, &caller, &name).await?;
        find(&app.consensus.cluster_state(), &name, &id)?;
        caller
            .change(&app, Any::Tenants(Command::Delete { function: name.clone(), tenant: id.clone() }))
            .await?;
    }
    let mut changes = app.consensus.changes();
    let is_deleting =
        || app.consensus.with_state(|state| state.tenants.get(&name, &id).is_some_and(|it| it.is_deleting));
    let ending = async { while is_deleting() && changes.changed().await.is_ok() {} };
    let _still_under_way = timeout(AWAITED_FOR, ending).await;
    Ok(if is_deleting() { StatusCode::ACCEPTED } else { StatusCode::NO_CONTENT })
}

/// Even the ids of tenants are data of the app, so a viewer is refused, and so is a developer of a protected app.
pub(super) async fn must_manage(app: &App, caller: &Caller, name: &FunctionName) -> Result<(), ApiError> {
    super::functions::must_manage(app, caller, name).await?;
    caller.must_be_developer()
}

/// Whether the output of a function may be that of tenants, and the caller may only observe the function.
pub(super) fn hides_output(state: &ClusterState, caller: &Caller, name: &FunctionName) -> bool {
    let is_in_effect = state.tenancy(name).is_some();
    (is_in_effect || state.tenants.count(name) > 0) && caller.spec_clearance(state, name).is_none()
}

pub(super) fn check_output(
    state: &ClusterState,
    caller: &Caller,
    name: &FunctionName,
) -> Result<(), ApiError> {
    if hides_output(state, caller, name) {
        let why = format!("`{name}` has tenants, so only those who may change it can see what they do");
        return Err(ApiError::Forbidden(why));
    }
    Ok(())
}

pub(super) fn parse(id: &str) -> Result<TenantId, ApiError> {
    TenantId::new(id).map_err(|why| ApiError::new(ErrorCode::InvalidTenant, why.to_string()))
}

/// The parameter `tenant` of a list that also has the parameter `function`.
pub(super) fn filter(
    function: Option<&FunctionName>,
    id: Option<&str>,
) -> Result<Option<TenantId>, ApiError> {
    if id.is_some() && function.is_none() {
        return Err(ApiError::invalid_query("`tenant`: needs `function`".to_owned()));
    }
    id.map(parse).transpose()
}

/// Only for a caller that manages the function.
pub(super) fn find<'s>(
    state: &'s ClusterState,
    name: &FunctionName,
    id: &TenantId,
) -> Result<&'s Tenant, ApiError> {
    find_function(state, name)?;
    let missing = || ApiError::new(ErrorCode::NoTenant, format!("function `{name}` has no tenant `{id}`"));
    state.tenants.get(name, id).ok_or_else(missing)
}

fn present(
    app: &App,
    caller: &Caller,
    name: &FunctionName,
    id: &TenantId,
) -> Result<Json<api::Tenant>, ApiError> {
    let state = app.consensus.cluster_state();
    Ok(Json(to_api(&state, caller, name, id, find(&state, name, id)?)))
}

pub(super) fn in_query(id: &TenantId) -> String {
    let encode = |byte: u8| match byte {
        b'+' | b' ' | b'/' | b'=' | b':' | b'@' => format!("%{byte:02X}"),
        _ => char::from(byte).to_string(),
    };
    id.as_str().bytes().map(encode).collect()
}

fn to_api(
    state: &ClusterState,
    caller: &Caller,
    name: &FunctionName,
    id: &TenantId,
    tenant: &Tenant,
) -> api::Tenant {
    let mut instances = state.instances.of_tenant(name, id).map(|(_, instance)| instance);
    let instance = instances.find(|it| it.cause.trigger != Trigger::Exec && it.phase.is_wanted());
    let version = state.functions.get(name.as_str()).map_or(0, |function| function.of_tenants().number);
    let health = tenant.health_with(version);
    let is_stranded = state.volumes.of_tenant(name, id).any(|(volume, _)| state.stranding(volume).is_some());
    let mut shown = api::Tenant {
        tenant: id.to_string(),
        state: match instance {
            _ if tenant.is_deleting => "deleting",
            _ if is_stranded => "stranded",
            Some(it) if it.sleep.is_asleep() => "asleep",
            Some(it) if it.phase == Phase::Ready && !it.is_one_off() => "awake",
            _ if health.consecutive_failures > 0 => "failing",
            Some(_) => "starting",
            None => "stopped",
        }
        .to_owned(),
        node: instance.map(|instance| instance.node.0),
        created_at: time(tenant.created_at),
        used_at: time(tenant.used_at),
        ..api::Tenant::default()
    };
    let volumes = state.volumes.of_tenant(name, id);
    shown.used_bytes = volumes.map(|(_, volume)| volume.used_bytes()).sum();
    shown.orphaned = tenant.is_orphaned;
    if shown.state == "failing" {
        let clearance = state.clearance_at(&caller.account, name, health.last_failure_at);
        shown.last_failure = Some(health.last_reason.shown(clearance, health.last_observed.as_deref()));
    }
    shown
}
