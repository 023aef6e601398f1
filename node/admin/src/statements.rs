//! Statements: what an account pays for a month.

mod export;
mod focus;

use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use http::header::CONTENT_TYPE;
use muster_api as api;
use muster_core::accounts::Right;
use muster_core::ids::{AccountName, ChangeId, PlanName};
use muster_core::ledger::{Command, REASON_MAX};
use muster_core::plans::Amount;
use muster_core::rejection::ResourceKind;
use muster_core::state::AccountScope;
use muster_core::statement::{Line, Statement};
use muster_core::{Command as Any, Rejection};
use muster_problem::ApiError;
use muster_util::random;
use muster_util::time::{month, parse_past_month, time};
use serde::Deserialize;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::app::App;
use super::extract::{Caller, Consistency, JsonBody, NoParams, Params, Path};

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(get_statement)).routes(routes!(correct_statement))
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
/// Accounts may read their own statements. Admins and accounts with the role `billing` may read all. The statement of a month is final three days after its end.
#[utoipa::path(
    get,
    path = "/v1/statements/{account}",
    params(StatementParams),
    responses(
        (status = 200, description = "The statement.", content((api::Statement = "application/json"), (String = "text/csv"))),
        (status = 403),
        (status = 404),
    )
)]
async fn get_statement(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    Params(params): Params<StatementParams>,
) -> Result<Response, ApiError> {
    let account = AccountName::new(&name)?;
    match params.deleted {
        true => caller.must_have(Right::ReadBilling)?,
        false => caller.must_be_or_have(&account, Right::ReadBilling)?,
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
    let statement = state.statement(&account, period, plan.as_ref(), holder, now).ok_or_else(|| {
        let name = plan.map(|plan| plan.to_string()).unwrap_or_default();
        Rejection::NotFound { kind: ResourceKind::Plan, name }
    })?;
    let csv = |text: String| ([(CONTENT_TYPE, "text/csv; charset=utf-8")], text).into_response();
    Ok(match params.format {
        Format::Json => Json(to_api(&statement)).into_response(),
        Format::Csv => csv(export::csv(&statement)),
        Format::Focus => csv(focus::focus(&statement, focus::Version::V1_0)),
        Format::Focus1_2 => csv(focus::focus(&statement, focus::Version::V1_2)),
        Format::FocusPreview => csv(focus::focus(&statement, focus::Version::Preview)),
    })
}

/// Adds an amount to an account's statement of the current month, or subtracts it.
///
/// For admins and accounts with the role `billing`. A correction is never changed: another one follows it.
#[utoipa::path(
    post,
    path = "/v1/statements/{account}/corrections",
    request_body = api::Correction,
    responses((status = 201, description = "The statement.", body = api::Statement), (status = 403), (status = 404))
)]
async fn correct_statement(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    _: Params<NoParams>,
    JsonBody(body): JsonBody<api::Correction>,
) -> Result<(StatusCode, Json<api::Statement>), ApiError> {
    caller.must_have(Right::ManageBilling)?;
    let account = AccountName::new(&name)?;
    let wrong = |field: &str, problem: &str| ApiError::BadRequest(format!("`{field}`: {problem}"));
    let amount: Amount =
        body.amount.parse().map_err(|_| wrong("amount", "must be a number such as \"-12.50\""))?;
    if amount.is_zero() {
        return Err(wrong("amount", "must not be zero"));
    }
    let reason = body.reason.trim().to_owned();
    if reason.is_empty() || reason.chars().count() > REASON_MAX || reason.contains(char::is_control) {
        return Err(wrong("reason", "must be one line with 1 to 200 characters"));
    }
    let change = ChangeId(random::id());
    let command = Command::Correct { account: account.clone(), change, amount, reason };
    caller.change(&app, Any::Ledger(command)).await?;
    let (published, now) = (app.consensus.state(), app.consensus.now());
    let statement = published.state.statement(&account, now.month(), None, AccountScope::Present, now);
    let missing = || Rejection::NotFound { kind: ResourceKind::Account, name };
    Ok((StatusCode::CREATED, Json(to_api(&statement.ok_or_else(missing)?))))
}

fn to_api(statement: &Statement) -> api::Statement {
    let line = |line: &Line| api::StatementLine {
        item: line.item.name().to_owned(),
        function: line.function.as_ref().map(ToString::to_string),
        quantity: line.quantity(),
        unit: line.item.unit().to_owned(),
        price: line.price(),
        amount: line.amount.to_string(),
        used_in: (line.month != statement.month).then(|| month(line.month)),
        reason: line.reason.clone(),
        plan: line.plan.as_ref().filter(|plan| **plan != statement.plan).map(ToString::to_string),
        from: line.span.as_ref().map(|span| time(span.start)),
        to: line.span.as_ref().map(|span| time(span.end)),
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
    }
}
