//! Statements: what an account pays for a month.

mod accounting;
mod corrections;
mod export;
mod focus;
mod list;
mod months;

use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::header::CONTENT_TYPE;
use muster_api as api;
use muster_core::Rejection;
use muster_core::accounts::Right;
use muster_core::ids::{AccountName, PlanName};
use muster_core::rejection::ResourceKind;
use muster_core::state::{AccountScope, HolderStatement};
use muster_core::statement::{Line, Statement};
use muster_problem::ApiError;
use muster_util::time::{month, parse_past_month, time};
use serde::Deserialize;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, Consistency, Params, Path};

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new()
        .routes(routes!(get_statement))
        .merge(list::routes())
        .merge(months::routes())
        .routes(routes!(corrections::correct_statement))
}

#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
struct StatementParams {
    /// The month in UTC, such as `2026-11`. The current month if absent.
    period: Option<String>,
    /// Charges the usage by this plan instead of the account's own, to compare them.
    plan: Option<String>,
    /// The usage of deleted accounts that had this name, in place of the current account's. Needs the right to read all
    /// statements.
    deleted: bool,
    /// `csv` has one row per line, and `focus` the columns of FOCUS 1.0. `focus-1.2` has those of FOCUS 1.2, and
    /// `focus-preview` is `focus` with five names from before 1.0.
    #[param(inline)]
    format: Format,
    /// `linearizable` confirms the read with a quorum; `local` returns this node's state, which may be stale.
    #[param(inline)]
    consistency: Consistency,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
enum Format {
    #[default]
    Json,
    Csv,
    Focus,
    #[serde(rename = "focus-1.2")]
    Focus1_2,
    #[serde(rename = "focus-preview")]
    FocusPreview,
}

/// What an account pays for a month.
///
/// Accounts may read their own statements. Admins and accounts with the role `billing` may read all. The statement of a month is final at the latest three days after its end.
#[utoipa::path(
    get,
    path = "/v1/statements/{account}",
    params(StatementParams),
    responses(
        (status = 200, description = "The statement.", content((api::Statement = "application/json"), (String = "text/csv"))),
        (status = 403),
        (status = 404),
        (status = 409),
    )
)]
async fn get_statement(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    Params(params): Params<StatementParams>,
) -> Result<Response, ApiError> {
    let account = AccountName::new(&name)?;
    if params.deleted {
        caller.must_have(Right::ReadBilling)?
    } else {
        caller.must_be_or_have(&account, Right::ReadBilling)?
    }
    let plan = params.plan.as_deref().map(PlanName::new).transpose()?;
    let now = app.consensus.now();
    let period = parse_past_month("period", params.period.as_deref(), now);
    let period = period.map_err(ApiError::invalid_query)?;
    params.consistency.wait_for_state(&app).await?;
    let published = app.consensus.state();
    let state = &published.state;
    let known = state.accounts.get(account.as_str());
    if !state.has_statement(&account, period) {
        return Err(Rejection::NotFound { kind: ResourceKind::Account, name }.into());
    }
    let holder =
        if params.deleted || known.is_none() { AccountScope::Deleted } else { AccountScope::Present };
    let is_seen = plan
        .as_ref()
        .is_none_or(|plan| state.may_see_plan(&caller.account, plan, super::plans::present(&app, state)));
    let found = is_seen.then(|| state.statement(&account, period, plan.as_ref(), holder, now)).flatten();
    let mut statement = found.ok_or_else(|| {
        let name = plan.map(|plan| plan.to_string()).unwrap_or_default();
        Rejection::NotFound { kind: ResourceKind::Plan, name }
    })?;
    if holder == AccountScope::Deleted && params.plan.is_none() {
        use_currency_of_lines(&mut statement, &state.holder_statements(&account, period, now))?;
    }
    Ok(match params.format {
        Format::Json => Json(to_api(&statement)).into_response(),
        Format::Csv => csv_response(export::csv(&statement)),
        Format::Focus => csv_response(focus::focus([&statement], focus::Version::V1_0)),
        Format::Focus1_2 => csv_response(focus::focus([&statement], focus::Version::V1_2)),
        Format::FocusPreview => csv_response(focus::focus([&statement], focus::Version::Preview)),
    })
}

/// The deleted holders of a name share one statement, which cannot add up two currencies.
fn use_currency_of_lines(shared: &mut Statement, holders: &[HolderStatement]) -> Result<(), Rejection> {
    let mut charged = holders.iter().filter(|one| one.deleted).map(|one| &one.statement);
    let Some(last) = charged.next_back() else { return Ok(()) };
    if charged.any(|earlier| earlier.currency != last.currency) {
        let name = &shared.account;
        return Err(Rejection::Conflict(format!(
            "deleted accounts named `{name}` owe different currencies: `muster statement list --account {name}` shows each"
        )));
    }
    if shared.currency != last.currency {
        shared.plan = last.plan.clone();
        shared.currency = last.currency;
    }
    Ok(())
}

fn csv_response(text: String) -> Response {
    ([(CONTENT_TYPE, "text/csv; charset=utf-8")], text).into_response()
}

fn to_api(statement: &Statement) -> api::Statement {
    let line = |line: &Line| api::StatementLine {
        item: line.item.name().to_owned(),
        function: line.function.as_ref().map(ToString::to_string),
        quantity: line.quantity(),
        unit: line.unit().to_owned(),
        price: line.price(),
        amount: line.amount.to_string(),
        used_in: (line.month != statement.month).then(|| month(line.month)),
        reason: line.reason.clone(),
        plan: line.plan.as_ref().filter(|plan| **plan != statement.plan).map(ToString::to_string),
        from: line.span.as_ref().map(|span| time(span.start)),
        to: line.span.as_ref().map(|span| time(span.end)),
        tenant: line.tenant.as_ref().map(ToString::to_string),
    };
    api::Statement {
        account: statement.account.to_string(),
        period: month(statement.month),
        plan: statement.plan.to_string(),
        currency: statement.currency.to_string(),
        lines: statement.lines.iter().map(line).collect(),
        total: statement.total.to_string(),
        total_rounded: Some(statement.currency.rounded(statement.total)),
        closed: statement.closed,
        holder: None,
        deleted: false,
        credit: statement.covered.map(|covered| api::StatementCredit {
            covered: covered.to_string(),
            due: statement.due().to_string(),
            due_rounded: statement.currency.rounded(statement.due()),
        }),
    }
}
