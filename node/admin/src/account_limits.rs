//! How much of the cluster an account may use, and how much it uses now.

use axum::Json;
use axum::extract::State;
use muster_api as api;
use muster_core::Command as Any;
use muster_core::accounts::{AtEnd, Budget, Command, Limits, Right};
use muster_core::ids::AccountName;
use muster_core::quota::Subject;
use muster_problem::ApiError;
use utoipa_axum::router::OpenApiRouter;

use super::accounts::read;
use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, JsonBody, NoParams, Params, Path, Read};
use super::plans;
use super::plans::decimal;

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(get_limits, set_limits))
}

/// An account's limits and its current usage.
///
/// For admins, auditors, and the account itself.
#[utoipa::path(
    get,
    path = "/v1/accounts/{name}/limits",
    params(Read),
    responses((status = 200, description = "The limits.", body = api::AccountLimits), (status = 403), (status = 404))
)]
async fn get_limits(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    Params(params): Params<Read>,
) -> Result<Json<api::AccountLimits>, ApiError> {
    let name = AccountName::new(&name)?;
    caller.must_be(&name)?;
    params.consistency.wait_for_state(&app).await?;
    present(&app, &name)
}

/// Sets all limits of an account.
///
/// For admins, and with the role `billing` for its customers or if only the budget changes. An omitted limit gets its default. Resources
/// that are already in use are not taken away. New request limits are in effect on all nodes when this returns.
#[utoipa::path(
    put,
    path = "/v1/accounts/{name}/limits",
    params(super::allowed::AllowParam),
    request_body(content = api::Limits, description = "All limits of the account."),
    responses((status = 200, description = "The limits.", body = api::AccountLimits), (status = 404), (status = 409))
)]
async fn set_limits(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    _: Params<NoParams>,
    JsonBody(body): JsonBody<api::Limits>,
) -> Result<Json<api::AccountLimits>, ApiError> {
    let name = AccountName::new(&name)?;
    let limits = from_api(body).map_err(ApiError::BadRequest)?;
    let command = Command::SetLimits { name: name.clone(), limits };
    let refusal = || Right::ManageAccounts.denied_to(&caller.account, caller.role);
    caller.change_if_allowed(&app, Any::Accounts(command), refusal).await?;
    // A node that does not know of a limit on calls would admit them without asking the leader.
    if limits.budget.is_some() || limits.requests_per_second.is_some() || limits.in_flight.is_some() {
        app.consensus.wait_for_revocations().await;
    }
    present(&app, &name)
}

fn present(app: &App, name: &AccountName) -> Result<Json<api::AccountLimits>, ApiError> {
    let set = read(app, name, |_, account| account.limits)?;
    let published = app.consensus.state();
    let state = &published.state;
    let owned = state.functions.owned(name);
    let taken = state.instances.totals(name);
    let now = plans::present(app, state);
    let is_free = set.budget.is_some() && state.has_free_calls(name, now);
    let warning = is_free.then(|| {
        let (plan, _) = state.plans.of(name, now);
        format!(
            "the budget has no effect: under the plan `{plan}`, invocations cost `{name}` nothing. Assign a plan \
             that charges for invocations: `muster plans assign {name} PLAN`"
        )
    });
    let mut shown = api::AccountLimits {
        warning,
        set: to_api(set),
        in_effect: to_api(state.limits_of(name)),
        used: to_api(Limits {
            functions: Some(owned.functions),
            spec_bytes: Some(owned.spec_bytes),
            instances: Some(taken.instances),
            memory_mb: Some(taken.resources.memory_mb),
            cpu_millis: Some(taken.resources.cpu_millis),
            package_bytes: Some(state.packages.owned_bytes(name) + state.volumes.owned_bytes(name)),
            changes_per_minute: Some(state.accounts.changes(name, now)),
            secrets: Some(state.secrets.owned_by(name).count() as u64),
            ..Limits::default()
        }),
    };
    let balance = set.budget.zip(state.balance(&Subject::Caller(name.clone()), now));
    shown.used.budget = balance
        .map(|(budget, balance)| api::Budget { amount: balance.spent.to_string(), ..budget_to_api(budget) });
    Ok(Json(shown))
}

pub(super) fn from_api(limits: api::Limits) -> Result<Limits, String> {
    let budget = limits.budget.map(|budget| {
        let api::Budget { amount, period: api::BudgetPeriod::Month, at_end } = budget;
        let at_end = match at_end {
            api::AtEnd::Stop => AtEnd::Stop,
            api::AtEnd::Throttle => AtEnd::Throttle,
            api::AtEnd::Warn => AtEnd::Warn,
        };
        Ok::<_, String>(Budget { amount: decimal("budget.amount", &amount)?, at_end })
    });
    Ok(Limits {
        functions: limits.functions,
        spec_bytes: limits.spec_bytes,
        instances: limits.instances,
        memory_mb: limits.memory_mb,
        cpu_millis: limits.cpu_millis,
        package_bytes: limits.package_bytes,
        changes_per_minute: limits.changes_per_minute,
        requests_per_second: limits.requests_per_second,
        in_flight: limits.in_flight,
        budget: budget.transpose()?,
        secrets: limits.secrets,
    })
}

pub(super) fn to_api(limits: Limits) -> api::Limits {
    api::Limits {
        functions: limits.functions,
        spec_bytes: limits.spec_bytes,
        instances: limits.instances,
        memory_mb: limits.memory_mb,
        cpu_millis: limits.cpu_millis,
        package_bytes: limits.package_bytes,
        changes_per_minute: limits.changes_per_minute,
        requests_per_second: limits.requests_per_second,
        in_flight: limits.in_flight,
        secrets: limits.secrets,
        budget: limits.budget.map(budget_to_api),
    }
}

fn budget_to_api(budget: Budget) -> api::Budget {
    api::Budget {
        amount: budget.amount.to_string(),
        period: api::BudgetPeriod::Month,
        at_end: match budget.at_end {
            AtEnd::Stop => api::AtEnd::Stop,
            AtEnd::Throttle => api::AtEnd::Throttle,
            AtEnd::Warn => api::AtEnd::Warn,
        },
    }
}
