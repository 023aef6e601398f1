//! Manual charges and credits.

use axum::Json;
use axum::extract::State;
use http::StatusCode;
use muster_api as api;
use muster_core::accounts::Right;
use muster_core::ids::{AccountName, ChangeId};
use muster_core::ledger::{Command, REASON_MAX};
use muster_core::plans::Amount;
use muster_core::rejection::ResourceKind;
use muster_core::state::AccountScope;
use muster_core::{Command as Any, Rejection};
use muster_problem::ApiError;
use muster_util::random;
use muster_util::time::parse_past_month;

use crate::app::App;
use crate::extract::{Caller, JsonBody, NoParams, Params, Path};

/// Adds an amount to an account's statement of a month that is still open, or subtracts it.
///
/// For admins and accounts with the role `billing`. A correction is never changed: another one follows it.
#[utoipa::path(
    post,
    path = "/v1/statements/{account}/corrections",
    request_body = api::Correction,
    responses(
        (status = 201, description = "The statement.", body = api::Statement),
        (status = 403),
        (status = 404),
        (status = 409),
    )
)]
pub(super) async fn correct_statement(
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
    let scope = match (body.holder, body.deleted) {
        (None, false) => AccountScope::Present,
        (None, true) => AccountScope::Deleted,
        (Some(holder @ 1..), false) => AccountScope::Holder(holder),
        (Some(_), _) => return Err(wrong("holder", "must be at least 1, and excludes `deleted`")),
    };
    let now = app.consensus.now();
    let month = parse_past_month("period", body.period.as_deref(), now).map_err(ApiError::BadRequest)?;
    let change = ChangeId(random::id());
    let command = Command::CorrectMonth { account: account.clone(), scope, month, change, amount, reason };
    caller.change(&app, Any::Ledger(command)).await?;
    let state = &app.consensus.state().state;
    let statement =
        state.statement(&account, month, None, state.corrected_holder(&account, scope, month), now);
    let missing = || Rejection::NotFound { kind: ResourceKind::Account, name };
    Ok((StatusCode::CREATED, Json(super::to_api(&statement.ok_or_else(missing)?))))
}
