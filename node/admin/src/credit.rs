//! Prepaid credit.

use axum::Json;
use axum::extract::State;
use http::{HeaderMap, StatusCode};
use muster_api as api;
use muster_core::accounts::Right;
use muster_core::ids::AccountName;
use muster_core::ledger::Command;
use muster_core::plans::{Amount, Credit, TopUp};
use muster_core::rejection::ResourceKind;
use muster_core::{Command as Any, Rejection, Reply};
use muster_problem::ApiError;
use muster_util::time::time;
use utoipa_axum::router::OpenApiRouter;

use crate::app::App;
use crate::endpoints::routes;
use crate::extract::{Caller, JsonBody, NoParams, Params, Path, Read};

const REFERENCE_MAX: usize = 200;
const LISTED_MAX: usize = 100;

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(get_credit, add_credit, end_credit))
}

/// An account's balance and its last top-ups.
#[utoipa::path(
    get,
    path = "/v1/accounts/{name}/credit",
    params(Read),
    responses((status = 200, description = "The credit.", body = api::Credit), (status = 403), (status = 404))
)]
async fn get_credit(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    Params(params): Params<Read>,
) -> Result<Json<api::Credit>, ApiError> {
    let account = AccountName::new(&name)?;
    caller.must_be_or_have(&account, Right::ReadBilling)?;
    params.consistency.wait_for_state(&app).await?;
    Ok(Json(describe(&app, &caller, &account)?))
}

/// Adds credit, and makes the account prepaid.
///
/// For admins and the role `billing`. A reference counts once, so the request is safe to repeat.
#[utoipa::path(
    post,
    path = "/v1/accounts/{name}/credit",
    request_body = api::NewTopUp,
    responses(
        (status = 200, description = "The top-up had been made before.", body = api::Credit),
        (status = 201, description = "The credit.", body = api::Credit),
        (status = 403),
        (status = 404),
        (status = 409),
    )
)]
async fn add_credit(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    _: Params<NoParams>,
    headers: HeaderMap,
    JsonBody(body): JsonBody<api::NewTopUp>,
) -> Result<(StatusCode, Json<api::Credit>), ApiError> {
    let account = AccountName::new(&name)?;
    let wrong = |message: &str| ApiError::BadRequest(message.to_owned());
    let amount = body.amount.parse().ok().filter(|amount: &Amount| !amount.is_zero());
    let amount = amount.ok_or_else(|| wrong("`amount`: must be a number such as \"50.00\", and not zero"))?;
    let key = headers.get("idempotency-key").and_then(|key| key.to_str().ok());
    let reference = body.reference.as_deref().or(key).unwrap_or_default().trim().to_owned();
    let is_printable = reference.bytes().all(|byte| matches!(byte, b' '..=b'~'));
    if !is_printable || !(1..=REFERENCE_MAX).contains(&reference.len()) {
        return Err(wrong(
            "`reference`: it or `Idempotency-Key` must have 1 to 200 printable ASCII characters",
        ));
    }
    let reply = change(&app, &caller, Command::TopUp { account: account.clone(), reference, amount }).await?;
    let mut credit = describe(&app, &caller, &account)?;
    credit.repeated = reply == Reply::Unchanged;
    Ok((if credit.repeated { StatusCode::OK } else { StatusCode::CREATED }, Json(credit)))
}

/// Returns an account to paying by invoice.
///
/// What is left of its credit stays, and an overdraft becomes due on the current statement.
#[utoipa::path(
    delete,
    path = "/v1/accounts/{name}/credit",
    responses((status = 204, description = "The account is not prepaid."), (status = 403), (status = 404))
)]
async fn end_credit(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    _: Params<NoParams>,
) -> Result<StatusCode, ApiError> {
    change(&app, &caller, Command::EndCredit { account: AccountName::new(&name)? }).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn change(app: &App, caller: &Caller, command: Command) -> Result<Reply, ApiError> {
    let refusal = || "only admins and the role `billing` may change credit".to_owned();
    caller.change_if_allowed(app, Any::Ledger(command), refusal).await
}

fn describe(app: &App, caller: &Caller, account: &AccountName) -> Result<api::Credit, Rejection> {
    let published = app.consensus.state();
    let state = &published.state;
    if state.accounts.get(account.as_str()).is_none() {
        return Err(Rejection::NotFound { kind: ResourceKind::Account, name: account.to_string() });
    }
    let none = Credit::default();
    let stored = state.credit(account).unwrap_or(&none);
    let balance = state.credit_balance(account, app.consensus.now()).unwrap_or_default();
    let mut credit = api::Credit {
        account: account.to_string(),
        prepaid: stored.is_prepaid(),
        currency: state.plans.of(account, crate::plans::present(app, state)).1.currency.to_string(),
        balance: balance.amount.to_string(),
        added: stored.added.to_string(),
        low: balance.is_low,
        used_up: balance.is_used_up,
        top_ups: stored.top_ups.iter().rev().take(LISTED_MAX).map(top_up).collect(),
        ..api::Credit::default()
    };
    let end = Any::Ledger(Command::EndCredit { account: account.clone() });
    credit.may_top_up = state.check_rights(&caller.actor(), &end).is_ok();
    Ok(credit)
}

fn top_up(stored: &TopUp) -> api::TopUp {
    let mut top_up = api::TopUp::default();
    top_up.reference.clone_from(&stored.reference);
    top_up.amount = stored.amount.to_string();
    top_up.at = time(stored.at);
    top_up
}
