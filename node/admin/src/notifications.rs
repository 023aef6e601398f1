//! Where the caller's account is told of trouble.

use axum::Json;
use axum::extract::State;
use http::StatusCode;
use muster_api as api;
use muster_core::Command as Any;
use muster_core::notifications::Command;
use muster_jobs::web_url;
use muster_outbound::redact;
use muster_problem::ApiError;
use muster_util::time::time;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, JsonBody, NoParams, Params, Read};

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new()
        .routes(routes!(get_notifications, put_notifications, delete_notifications))
        .routes(routes!(test_notifications))
}

/// The notification URL of the caller's account, and whether deliveries succeed.
#[utoipa::path(
    get,
    path = "/v1/notifications",
    params(Read),
    responses((status = 200, description = "The receiver.", body = api::Notifications), (status = 404))
)]
async fn get_notifications(
    State(app): State<App>,
    caller: Caller,
    Params(read): Params<Read>,
) -> Result<Json<api::Notifications>, ApiError> {
    read.consistency.wait_for_state(&app).await?;
    show(&app, &caller)
}

/// Tells a URL of the trouble of the caller's account from now on.
///
/// For the account itself and its managers. The URL must be one that callbacks may have.
#[utoipa::path(
    put,
    path = "/v1/notifications",
    request_body = api::SetNotifications,
    responses((status = 200, description = "The receiver.", body = api::Notifications), (status = 403))
)]
async fn put_notifications(
    State(app): State<App>,
    caller: Caller,
    _: Params<NoParams>,
    JsonBody(body): JsonBody<api::SetNotifications>,
) -> Result<Json<api::Notifications>, ApiError> {
    let url = web_url("url", &body.url)?;
    app.calls
        .check_receiver(&url)
        .await
        .map_err(|problem| ApiError::BadRequest(format!("`url`: {problem}")))?;
    caller
        .change(&app, Any::Notifications(Command::SetUrl { account: caller.account.clone(), url: Some(url) }))
        .await?;
    show(&app, &caller)
}

/// Stops the notifications of the caller's account, and drops those that are not delivered yet.
#[utoipa::path(delete, path = "/v1/notifications", responses((status = 204, description = "The account has no URL."), (status = 403)))]
async fn delete_notifications(
    State(app): State<App>,
    caller: Caller,
    _: Params<NoParams>,
) -> Result<StatusCode, ApiError> {
    caller
        .change(&app, Any::Notifications(Command::SetUrl { account: caller.account.clone(), url: None }))
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Sends a test message, together with all that is due.
#[utoipa::path(
    post,
    path = "/v1/notifications/test",
    responses((status = 202, description = "It is among `unsent` until it is delivered."), (status = 403), (status = 409))
)]
async fn test_notifications(
    State(app): State<App>,
    caller: Caller,
    _: Params<NoParams>,
) -> Result<StatusCode, ApiError> {
    caller.change(&app, Any::Notifications(Command::Test { account: caller.account.clone() })).await?;
    Ok(StatusCode::ACCEPTED)
}

fn show(app: &App, Caller { account, .. }: &Caller) -> Result<Json<api::Notifications>, ApiError> {
    let state = app.consensus.cluster_state();
    let missing = || {
        ApiError::NotFound(format!("`{account}` has no notification URL: `muster notify set URL` sets one"))
    };
    let channel = state.notifications.get(account).ok_or_else(missing)?;
    let mut shown = api::Notifications {
        account: account.to_string(),
        url: redact::tokens(&channel.url),
        delivered_at: channel.delivered_at.map(time),
        ..api::Notifications::default()
    };
    (shown.problem, shown.retry_at) =
        channel.failure.as_ref().map(|it| (it.problem.clone(), time(it.retry_at()))).unzip();
    for (topic, tally) in &channel.unsent {
        let unsent = api::UnsentNotification {
            kind: topic.kind.name().to_owned(),
            count: tally.count,
            text: tally.text.clone(),
        };
        shown.unsent.push(unsent);
    }
    Ok(Json(shown))
}
