//! Scheduled changes of a plan's prices and of an account's plan.

use axum::extract::State;
use http::StatusCode;
use muster_api as api;
use muster_core::accounts::Right;
use muster_core::ids::{AccountName, PlanName};
use muster_core::plans::{Command, Schedule};
use muster_core::rejection::ResourceKind;
use muster_core::units::Timestamp;
use muster_core::{ClusterState, Command as Any, Rejection};
use muster_problem::ApiError;
use muster_util::time::{parse_time, time};
use serde::Deserialize;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, Consistency, JsonBody, NoParams, Params};
use super::paging::{Page, PageParams, Paged};
use super::plans::{parse_from, present, to_api};

/// Each plan and each account may have a thousand changes, so a response needs a limit of its own.
const PAGE_MAX: usize = 1_000;

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new()
        .routes(routes!(list_plan_changes))
        .routes(routes!(move_plan_change))
        .routes(routes!(cancel_plan_changes))
}

#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
struct ListParams {
    /// Only the changes of this account's plan, and of the prices of the plans that it has or gets.
    account: Option<String>,
    /// `linearizable` confirms the read with a quorum; `local` returns this node's state, which may be stale.
    #[param(inline)]
    consistency: Consistency,
}

/// The scheduled changes of prices, and of the plans of the accounts that the caller may read.
#[utoipa::path(
    get,
    path = "/v1/plan-changes",
    params(ListParams, PageParams),
    responses(
        (status = 200, description = "At most 1,000 changes: by account, then by plan, each in order of time.", body = [api::PlanChange]),
        (status = 403),
        (status = 404),
    )
)]
async fn list_plan_changes(
    State(app): State<App>,
    caller: Caller,
    Paged(params, paging): Paged<ListParams>,
) -> Result<Page<api::PlanChange>, ApiError> {
    let only = params.account.as_deref().map(AccountName::new).transpose()?;
    params.consistency.wait_for_state(&app).await?;
    let published = app.consensus.state();
    let state = &published.state;
    if let Some(name) = &only {
        caller.must_be(name)?;
        let missing = || Rejection::NotFound { kind: ResourceKind::Account, name: name.to_string() };
        state.accounts.get(name.as_str()).ok_or_else(missing)?;
    }
    let now = present(&app, state);
    let accounts = state.accounts.iter().map(|(name, _)| name);
    let accounts = accounts
        .filter(|name| only.as_ref().is_none_or(|only| only == *name) && caller.must_be(name).is_ok());
    let assigned = accounts.flat_map(|account| {
        let later = state.plans.assigned_after(account, now).iter();
        later.map(move |(from, plan)| {
            (key("account", account.as_str(), *from), *from, plan, Some(account), None)
        })
    });
    let plans = state.plans.iter().filter(|(name, _)| {
        state.may_see_plan(&caller.account, name, now)
            && only.as_ref().is_none_or(|only| state.has_plan(only, name, now))
    });
    let priced = plans.flat_map(|(name, plan)| {
        plan.prices.changes_after(now).iter().map(move |(from, prices)| {
            (key("plan", name.as_str(), *from), *from, name, None, Some((plan.currency, prices)))
        })
    });
    let after = paging.after::<String>()?.unwrap_or_default();
    let later = assigned.chain(priced).skip_while(|(key, ..)| *key <= after);
    let page =
        paging.first_up_to(paging.limit().unwrap_or(PAGE_MAX).min(PAGE_MAX), later, |(key, ..)| key.clone());
    Ok(page.map(|(_, from, plan, account, terms)| {
        let mut terms = terms.map(|(currency, prices)| to_api(currency, from, prices));
        api::PlanChange {
            from: time(from),
            plan: plan.to_string(),
            account: account.map(ToString::to_string),
            functions: terms.as_mut().map(|terms| std::mem::take(&mut terms.functions)).unwrap_or_default(),
            terms,
        }
    }))
}

/// Sorts as the list does, because `!` precedes every character of a name.
fn key(kind: &str, name: &str, from: Timestamp) -> String {
    format!("{kind}!{name}!{:015}", from.0)
}

/// Moves a scheduled change to an earlier or a later time.
///
/// For admins and the role `billing`. The other changes stay, and it cannot pass one of them.
#[utoipa::path(
    post,
    path = "/v1/plan-changes/move",
    request_body = api::Reschedule,
    responses((status = 204, description = "The change is moved."), (status = 404), (status = 409))
)]
async fn move_plan_change(
    State(app): State<App>,
    caller: Caller,
    _: Params<NoParams>,
    JsonBody(mut body): JsonBody<api::Reschedule>,
) -> Result<StatusCode, ApiError> {
    caller.must_have(Right::ManageBilling)?;
    let to = match body.to.take().as_deref() {
        None => return Err(ApiError::BadRequest("`to`: a time or `now` is required".into())),
        Some("now") => None,
        Some(text) => Some(parse_time("to", text).map_err(ApiError::BadRequest)?),
    };
    let (of, from) = chosen(&body)?;
    caller.change(&app, Any::Plans(Command::Move { of, from, to })).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Cancels one scheduled change, or all of a plan or an account.
///
/// For admins and the role `billing`.
#[utoipa::path(
    post,
    path = "/v1/plan-changes/cancel",
    request_body = api::Reschedule,
    responses((status = 204, description = "The changes are cancelled."), (status = 404), (status = 409))
)]
async fn cancel_plan_changes(
    State(app): State<App>,
    caller: Caller,
    _: Params<NoParams>,
    JsonBody(body): JsonBody<api::Reschedule>,
) -> Result<StatusCode, ApiError> {
    caller.must_have(Right::ManageBilling)?;
    let (of, from) = chosen(&body)?;
    caller.change(&app, Any::Plans(Command::Cancel { of, from })).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) fn chosen(body: &api::Reschedule) -> Result<(Schedule, Option<Timestamp>), ApiError> {
    if body.to.is_some() {
        return Err(ApiError::BadRequest("`to`: only a move has it".into()));
    }
    let of = match (&body.plan, &body.account) {
        (Some(plan), None) => Schedule::Prices(PlanName::new(plan)?),
        (None, Some(account)) => Schedule::Account(AccountName::new(account)?),
        _ => return Err(ApiError::BadRequest("exactly one of `plan` and `account` is required".into())),
    };
    Ok((of, parse_from(body.from.as_deref()).map_err(ApiError::BadRequest)?))
}

/// The plans that an account gets after `now`.
pub(super) fn of_account(
    state: &ClusterState,
    account: &AccountName,
    now: Timestamp,
) -> Vec<api::AssignedPlan> {
    let assigned = |(from, plan): &(Timestamp, PlanName)| api::AssignedPlan {
        account: account.to_string(),
        plan: plan.to_string(),
        from: time(*from),
    };
    state.plans.assigned_after(account, now).iter().map(assigned).collect()
}
