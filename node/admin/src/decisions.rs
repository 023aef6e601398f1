//! What the leader decided about functions' instances, and why.

use axum::extract::State;
use muster_api as api;
use muster_core::accounts::{Action, Right};
use muster_core::ids::FunctionName;
use muster_core::instances::{DecidedAction, Decision};
use muster_core::units::Timestamp;
use muster_problem::ApiError;
use muster_util::time::time;
use serde::Deserialize;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, Consistency};
use super::functions::forbidden;
use super::instances::is_of_present_function;
use super::paging::{Page, PageParams, Paged};

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(list_decisions))
}

#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
struct ListParams {
    /// Only decisions about this function.
    function: Option<String>,
    /// `linearizable` confirms the read with a quorum; `local` returns this node's state, which may be stale.
    #[param(inline)]
    consistency: Consistency,
}

/// The leader's recent decisions, with their reasons.
///
/// Only decisions about functions that the caller may manage. Operators and auditors see all, but no output of a function.
#[utoipa::path(
    get,
    path = "/v1/decisions",
    params(ListParams, PageParams),
    responses((status = 200, description = "The decisions, the latest first.", body = [api::Decision]), (status = 403))
)]
async fn list_decisions(
    State(app): State<App>,
    caller: Caller,
    Paged(params, paging): Paged<ListParams>,
) -> Result<Page<api::Decision>, ApiError> {
    let name = params.function.as_deref().map(FunctionName::new).transpose()?;
    params.consistency.wait_for_state(&app).await?;
    let published = app.consensus.state();
    let state = &published.state;
    let may_read = |name| {
        caller.has(Right::ReadFunctions)
            || state.allows(&caller.account, Action::Manage, name) && caller.reaches(state, name)
    };
    if let Some(name) = name.as_ref().filter(|name| !may_read(name)) {
        return Err(forbidden(&caller, Action::Manage, name));
    }
    let decisions = state.instances.decisions().numbered().rev();
    let shown = decisions
        .filter(|(.., decision)| name.as_ref().is_none_or(|name| decision.function == *name))
        .filter(|(.., decision)| may_read(&decision.function))
        .filter(|(_, at, decision)| {
            caller.has(Right::ReadFunctions) || is_of_present_function(state, &decision.function, *at)
        });
    let page = paging.by_falling_number(shown, |(number, ..)| *number)?;
    Ok(page.map(|(_, at, found)| {
        let is_hidden = super::tenants::hides_output(state, &caller, &found.function);
        let reader = if is_hidden { None } else { Some(&caller.account) };
        decision(at, found, state.reason_for(reader, at, found))
    }))
}

fn decision(at: Timestamp, decision: &Decision, reason: String) -> api::Decision {
    let (action, instance, node) = match decision.action {
        DecidedAction::Launch { instance, node } => ("launch", Some(instance), Some(node)),
        DecidedAction::Drain { instance } => ("drain", Some(instance), None),
        DecidedAction::Sleep { instance } => ("sleep", Some(instance), None),
        DecidedAction::Wake { instance } => ("wake", Some(instance), None),
        DecidedAction::Refuse { node } => ("refuse", None, Some(node)),
        DecidedAction::Hold => ("hold", None, None),
        DecidedAction::TakeBack => ("take_back", None, None),
    };
    let inputs = &decision.inputs;
    api::Decision {
        at: time(at),
        function: decision.function.to_string(),
        action: action.to_owned(),
        instance: instance.map(|id| id.to_string()),
        node: node.map(|id| id.0),
        reason,
        version: decision.version,
        inputs: api::DecisionInputs {
            ready: inputs.ready,
            launching: inputs.launching,
            draining: inputs.draining,
            waiting: inputs.waiting,
            in_flight: inputs.in_flight,
            utilization: f64::from(inputs.utilization_permille) / 1000.0,
            desired: inputs.desired,
        },
    }
}
