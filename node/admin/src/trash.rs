//! Deleted apps, tenants and volumes: list them, and bring one back.

use axum::Json;
use axum::extract::State;
use muster_api as api;
use muster_core::ids::{AccountName, FunctionName};
use muster_core::rejection::{Rejection, ResourceKind};
use muster_core::trash::{Command, Entry, Item};
use muster_core::{ClusterState, Command as Any};
use muster_problem::ApiError;
use muster_util::time::time;
use serde::Deserialize;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, Consistency, NoParams, Params, Path};
use super::paging::{Page, PageParams, Paged};

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(list_deletions)).routes(routes!(undelete))
}

#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
struct Filter {
    /// Only this app, and its tenants and volumes.
    function: Option<String>,
    /// `linearizable` confirms the read with a quorum; `local` returns this node's state, which may be stale.
    #[param(inline)]
    consistency: Consistency,
}

/// The apps, tenants and volumes that were deleted in the last seven days, and that the caller may bring back.
#[utoipa::path(
    get,
    path = "/v1/deletions",
    params(Filter, PageParams),
    responses((status = 200, description = "The deletions, the oldest first.", body = [api::Deletion]))
)]
async fn list_deletions(
    State(app): State<App>,
    caller: Caller,
    Paged(filter, paging): Paged<Filter>,
) -> Result<Page<api::Deletion>, ApiError> {
    let function = filter.function.as_deref().map(FunctionName::new).transpose()?;
    filter.consistency.wait_for_state(&app).await?;
    let state = app.consensus.cluster_state();
    let listed = state.trash.iter().filter(|(_, entry)| {
        function.as_ref().is_none_or(|function| entry.app == *function)
            && may_see(&app, &state, &caller, entry)
    });
    Ok(paging.by_key(listed, |(number, _)| *number)?.map(|(number, entry)| deletion(&state, number, entry)))
}

/// Brings a deleted app, tenant or volume back.
///
/// For those who could delete it. An app comes back with its versions, workers, accessories, volumes, tenants and secrets.
#[utoipa::path(
    post,
    path = "/v1/deletions/{number}/undo",
    responses((status = 200, description = "What has come back.", body = api::Deletion), (status = 404), (status = 409))
)]
async fn undelete(
    State(app): State<App>,
    caller: Caller,
    Path(number): Path<String>,
    _: Params<NoParams>,
) -> Result<Json<api::Deletion>, ApiError> {
    app.consensus.linearize().await?;
    let state = app.consensus.cluster_state();
    let found = number.parse().ok().and_then(|number| Some((number, state.trash.get(number)?)));
    let Some((number, entry)) = found.filter(|(_, entry)| may_see(&app, &state, &caller, entry)) else {
        return Err(
            Rejection::NotFound { kind: ResourceKind::Deletion, name: format!("{number:.20}") }.into()
        );
    };
    caller.change(&app, Any::Trash(Command::Undelete { app: entry.app.clone(), entry: number })).await?;
    Ok(Json(deletion(&state, number, entry)))
}

/// Whose app a request to purge means: that of the function, or else of what is left with its name.
pub(super) fn owner_to_purge(state: &ClusterState, caller: &Caller, name: &FunctionName) -> AccountName {
    if let Some(function) = state.functions.get(name.as_str()) {
        return function.owner.clone();
    }
    let deleted =
        state.trash.iter().rev().filter(|(_, entry)| entry.app == *name).map(|(_, entry)| &entry.owner);
    let detached = state.volumes.iter().filter(|(_, it)| it.accessory_of.as_ref().unwrap_or(&it.app) == name);
    let owners: Vec<_> = deleted.chain(detached.map(|(_, volume)| &volume.owner)).collect();
    let is_known = |owner: &&AccountName| state.role_as(&caller.account, owner).is_ok();
    let other = if owners.contains(&&caller.account) { None } else { owners.into_iter().find(is_known) };
    other.unwrap_or(&caller.account).clone()
}

/// Sends a command that erases what belongs to `owner`.
pub(super) async fn purge(
    app: &App,
    caller: &Caller,
    owner: &AccountName,
    command: Command,
) -> Result<(), ApiError> {
    if !app.consensus.with_state(|state| state.is_trusted_by(&caller.actor(), owner)) {
        let why = "only a manager of its owner may purge it: without `purge`, it is erased after seven days";
        return Err(Rejection::Forbidden(why.to_owned()).into());
    }
    caller.change(app, Any::Trash(command)).await.map(drop)
}

fn may_see(app: &App, state: &ClusterState, caller: &Caller, entry: &Entry) -> bool {
    app.consensus.now() < entry.until
        && state.may_undelete(&caller.actor(), entry)
        && caller.reaches(state, &entry.app)
}

fn deletion(state: &ClusterState, number: u64, entry: &Entry) -> api::Deletion {
    let mut shown = api::Deletion {
        number,
        function: entry.app.to_string(),
        owner: entry.owner.to_string(),
        deleted_at: time(entry.deleted_at),
        kept_until: time(entry.until),
        ..api::Deletion::default()
    };
    match &entry.item {
        Item::App(_) => {}
        Item::Tenant(tenant) => shown.tenant = Some(tenant.id.to_string()),
        Item::Volume { id, .. } => {
            shown.volume = Some(id.to_string());
            shown.volume_name =
                state.volumes.get(*id).map(|volume| format!("{}/{}", volume.app, volume.name));
        }
    }
    shown
}
