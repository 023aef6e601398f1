//! Where usage is sent, for example to a billing service.

use axum::Json;
use axum::extract::State;
use http::StatusCode;
use muster_api as api;
use muster_core::Command as Any;
use muster_core::accounts::Right;
use muster_core::calls::WebhookSecret;
use muster_core::ledger::export::{Command, Receiver};
use muster_core::ledger::{self, Export};
use muster_core::units::Millis;
use muster_jobs::reveal;
use muster_jobs::web_url;
use muster_problem::ApiError;
use muster_util::random;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::app::App;
use super::extract::{Caller, JsonBody, NoParams, Params, Read};

const INTERVALS_MS: std::ops::RangeInclusive<u64> = 1_000..=86_400_000;

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(get_usage_webhook, put_usage_webhook, delete_usage_webhook))
}

/// Where usage is sent, and the secret that signs it.
///
/// For admins and the role `billing`.
#[utoipa::path(
    get,
    path = "/v1/usage/webhook",
    params(Read),
    responses((status = 200, description = "The receiver.", body = api::UsageWebhook), (status = 403), (status = 404))
)]
async fn get_usage_webhook(
    State(app): State<App>,
    caller: Caller,
    Params(params): Params<Read>,
) -> Result<Json<api::UsageWebhook>, ApiError> {
    caller.must_have(Right::ManageBilling)?;
    params.consistency.wait_for_state(&app).await?;
    read(&app)
}

/// Sends usage to a URL from now on.
///
/// For admins and the role `billing`. The events are CloudEvents in batches, signed as Standard Webhooks. Each is sent
/// until the receiver returns 2xx, always with the same `id`. Another URL gets the events that the current one has not
/// confirmed.
#[utoipa::path(
    put,
    path = "/v1/usage/webhook",
    request_body = api::SetUsageWebhook,
    responses((status = 200, description = "The receiver.", body = api::UsageWebhook))
)]
async fn put_usage_webhook(
    State(app): State<App>,
    caller: Caller,
    _: Params<NoParams>,
    JsonBody(body): JsonBody<api::SetUsageWebhook>,
) -> Result<Json<api::UsageWebhook>, ApiError> {
    caller.must_have(Right::ManageBilling)?;
    let url = web_url("url", &body.url)?;
    let is_sent = app.calls.check_receiver(&url).await;
    is_sent.map_err(|problem| ApiError::BadRequest(format!("`url`: {problem}")))?;
    if !INTERVALS_MS.contains(&body.interval_ms) {
        let (min, max) = (INTERVALS_MS.start(), INTERVALS_MS.end());
        return Err(ApiError::BadRequest(format!("`interval_ms`: must be between {min} and {max}")));
    }
    let known = app.consensus.with_state(|state| state.ledger.export().receiver().map(|known| known.secret));
    let secret = known.unwrap_or_else(|| WebhookSecret(random::bytes()));
    let receiver = Some(Receiver { url, interval: Millis(body.interval_ms), secret });
    change(&app, &caller, receiver).await?;
    read(&app)
}

/// Stops sending usage.
///
/// For admins and the role `billing`. Events that the receiver has not confirmed are dropped.
#[utoipa::path(
    delete,
    path = "/v1/usage/webhook",
    responses((status = 204, description = "Usage is no longer sent."))
)]
async fn delete_usage_webhook(
    State(app): State<App>,
    caller: Caller,
    _: Params<NoParams>,
) -> Result<StatusCode, ApiError> {
    caller.must_have(Right::ManageBilling)?;
    change(&app, &caller, None).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn change(app: &App, caller: &Caller, receiver: Option<Receiver>) -> Result<(), ApiError> {
    let command = ledger::Command::Export(Command::SetReceiver { receiver });
    caller.change(app, Any::Ledger(command)).await.map(drop)
}

fn read(app: &App) -> Result<Json<api::UsageWebhook>, ApiError> {
    let published = app.consensus.state();
    let found = to_api(published.state.ledger.export());
    found.map(Json).ok_or_else(|| ApiError::NotFound("usage is not sent anywhere".into()))
}

fn to_api(export: &Export) -> Option<api::UsageWebhook> {
    let receiver = export.receiver()?;
    Some(api::UsageWebhook {
        url: receiver.url.clone(),
        interval_ms: receiver.interval.0,
        secret: reveal(receiver.secret),
        confirmed: export.next(),
        unsent: export.unsent() as u64,
        problem: export.problem().map(str::to_owned),
    })
}
