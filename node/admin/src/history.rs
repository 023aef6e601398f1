//! What happened in the last month.

use axum::extract::State;
use muster_api as api;
use muster_core::ClusterState;
use muster_core::accounts::{Action, Right};
use muster_core::history::{Event, Readers};
use muster_core::ids::FunctionName;
use muster_core::units::Timestamp;
use muster_problem::ApiError;
use muster_util::time::{parse_time_or_age, time};
use serde::Deserialize;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, Consistency};
use super::functions::forbidden;
use super::instances::is_of_present_function;
use super::paging::{Page, PageParams, Paged};

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(list_events))
}

#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
struct ListParams {
    /// Only events about this function.
    function: Option<String>,
    /// Only events of this time or later: RFC 3339, a date, or a duration before now such as `12h`.
    since: Option<String>,
    /// Lists the newest events first.
    reverse: bool,
    /// `linearizable` confirms the read with a quorum; `local` returns this node's state, which may be stale.
    #[param(inline)]
    consistency: Consistency,
}

/// A month of problems, failures, deployments and changes of nodes.
///
/// Operators and auditors get all. Other accounts get the problems that they see in the status, and the events of the
/// functions that they manage.
#[utoipa::path(
    get,
    path = "/v1/events",
    params(ListParams, PageParams),
    responses((status = 200, description = "The events, by time.", body = [api::ClusterEvent]), (status = 403))
)]
async fn list_events(
    State(app): State<App>,
    caller: Caller,
    Paged(params, paging): Paged<ListParams>,
) -> Result<Page<api::ClusterEvent>, ApiError> {
    let name = params.function.as_deref().map(FunctionName::new).transpose()?;
    let since = params.since.as_deref().map(|text| parse_time_or_age("since", text, app.consensus.now()));
    let since = since.transpose().map_err(ApiError::invalid_query)?.unwrap_or(Timestamp(0));
    params.consistency.wait_for_state(&app).await?;
    let state = app.consensus.cluster_state();
    if let Some(name) = name.as_ref().filter(|name| !manages(&state, &caller, name)) {
        return Err(forbidden(&caller, Action::Manage, name));
    }
    let listing = app.pools.scans.take(&caller.account).await.spawn_blocking(move || {
        let wanted = state.history.events().filter(|(_, event)| {
            event.last_at >= since
                && (name.is_none() || event.function == name)
                && may_read(&state, &caller, event)
        });
        // The position has the time in its upper half, so that it orders the list.
        let position = |(number, event): &(u64, &Event)| {
            let position = u128::from(event.at.0) << 64 | u128::from(*number);
            if params.reverse { !position } else { position }
        };
        let mut events: Vec<_> = wanted.collect();
        events.sort_by_key(position);
        Ok(paging.by_key(events, position)?.map(|(_, event)| shown(event)))
    });
    listing.await.expect("listing events does not panic")
}

fn manages(state: &ClusterState, caller: &Caller, name: &FunctionName) -> bool {
    caller.has(Right::ReadNodes)
        || state.allows(&caller.account, Action::Manage, name) && caller.reaches(state, name)
}

/// A name may have belonged to another function or account at the time.
fn may_read(state: &ClusterState, caller: &Caller, event: &Event) -> bool {
    if caller.has(Right::ReadNodes) {
        return true;
    }
    match (&event.function, &event.readers) {
        (Some(name), _) => manages(state, caller, name) && is_of_present_function(state, name, event.at),
        (None, Readers::Account(name)) => {
            *name == caller.account
                && state.accounts.get(name.as_str()).is_some_and(|it| it.created_at <= event.at)
        }
        (None, readers) => *readers == Readers::Everybody,
    }
}

fn shown(event: &Event) -> api::ClusterEvent {
    api::ClusterEvent {
        time: time(event.at),
        kind: event.kind.name().to_owned(),
        code: event.code.clone(),
        node: event.node.map(|node| node.0),
        function: event.function.as_ref().map(ToString::to_string),
        message: event.message.clone(),
        count: event.count,
    }
}
