//! Tickets, with which a deployment that was overtaken is refused.

use axum::Json;
use axum::extract::State;
use http::{HeaderMap, StatusCode};
use muster_api as api;
use muster_core::ids::{AccountName, FunctionName, PlanName};
use muster_core::tickets::{CLAIMED_MAX, Command, Subject, Ticket, TicketId};
use muster_core::{Command as Any, Reply};
use muster_problem::ApiError;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, JsonBody, NoParams, Params};

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(take_ticket)).routes(routes!(claim_with_ticket))
}

/// The ticket of a request.
pub(super) fn of(headers: &HeaderMap) -> Result<Option<Ticket>, ApiError> {
    let Some(value) = headers.get(api::headers::TICKET) else { return Ok(None) };
    let text = value.to_str().unwrap_or_default();
    let (id, force) = text.strip_suffix(";force").map_or((text, false), |id| (id, true));
    let invalid = |_| ApiError::BadRequest("`Muster-Ticket` must be `ID` or `ID;force`".into());
    Ok(Some(Ticket { id: TicketId(id.parse::<u64>().map_err(invalid)?), force }))
}

/// Issues a ticket for a deployment.
///
/// For accounts that may deploy a function or manage plans. A change with the header `Muster-Ticket: ID` returns 409 if its
/// function, plan or account has since been changed with a later ticket, or without one.
#[utoipa::path(
    post,
    path = "/v1/tickets",
    responses((status = 200, description = "The ticket, valid for 24 hours.", body = api::Ticket))
)]
async fn take_ticket(
    State(app): State<App>,
    caller: Caller,
    _: Params<NoParams>,
) -> Result<Json<api::Ticket>, ApiError> {
    admit(&app, &caller).await?;
    let Reply::Issued { ticket } = caller.change(&app, Any::Tickets(Command::Issue)).await? else {
        unreachable!("the reply is the ticket")
    };
    Ok(Json(api::Ticket { id: Some(ticket.0), account: caller.account.to_string() }))
}

/// Refuses earlier tickets for functions, plans and accounts, without changing these.
///
/// For accounts that may deploy a function or manage plans. It counts as a change with the request's `Muster-Ticket`. Names that
/// the caller may not change are ignored.
#[utoipa::path(
    post,
    path = "/v1/tickets/claim",
    request_body(content = api::TicketClaim, description = "The names."),
    responses((status = 204, description = "The ticket is the latest for all of them."), (status = 409))
)]
async fn claim_with_ticket(
    State(app): State<App>,
    caller: Caller,
    _: Params<NoParams>,
    JsonBody(body): JsonBody<api::TicketClaim>,
) -> Result<StatusCode, ApiError> {
    admit(&app, &caller).await?;
    let functions = body.functions.iter().map(|name| FunctionName::new(name).map(Subject::Function));
    let plans = body.plans.iter().map(|name| PlanName::new(name).map(Subject::Plan));
    let accounts = body.accounts.iter().map(|name| AccountName::new(name).map(Subject::Account));
    let subjects = functions.chain(plans).chain(accounts).collect::<Result<Vec<_>, _>>()?;
    if subjects.len() > CLAIMED_MAX {
        return Err(ApiError::BadRequest(format!("at most {CLAIMED_MAX} names are allowed")));
    }
    caller.change(&app, Any::Tickets(Command::Claim { subjects })).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Keeps what would be refused out of the log.
async fn admit(app: &App, caller: &Caller) -> Result<(), ApiError> {
    app.consensus.linearize().await?;
    let state = app.consensus.cluster_state();
    let account = &caller.account;
    if !state.may_take_tickets(account) {
        return Err(caller.may_not_deploy(format!("`{account}` may not deploy functions or manage plans")));
    }
    Ok(state.tickets.check_rate(account, app.consensus.now())?)
}
