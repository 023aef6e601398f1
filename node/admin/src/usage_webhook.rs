//! Where usage is sent, for example to a billing service.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use http::{HeaderName, StatusCode};
use muster_api as api;
use muster_core::Command as Any;
use muster_core::accounts::Right;
use muster_core::audit::Disclosure;
use muster_core::calls::WebhookSecret;
use muster_core::ledger::export::{Command, Receiver, SecretHeaders};
use muster_core::ledger::{self, Export};
use muster_core::secrets::SecretName;
use muster_core::units::Millis;
use muster_jobs::{reveal, secret_headers, web_url};
use muster_problem::ApiError;
use muster_util::random;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, Consistency, JsonBody, NoParams, Params, Read};

const INTERVALS_MS: std::ops::RangeInclusive<u64> = 1_000..=86_400_000;
const HEADERS_MAX: usize = 16;
const HEADER_NAME_MAX: usize = 128;
/// Headers that Muster sets, or that belong to the connection. The same goes for names that begin with `content-` or `webhook-`.
const RESERVED_HEADERS: [&str; 10] = [
    "connection",
    "expect",
    "host",
    "keep-alive",
    "proxy-authorization",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    "user-agent",
];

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
    let receiver = read(&app)?;
    caller.disclose(&app, Disclosure::UsageWebhook, params.consistency).await?;
    Ok(receiver)
}

/// Sends usage to a URL from now on.
///
/// For admins and the role `billing`. The events are CloudEvents in batches, signed as Standard Webhooks. Each is sent
/// until the receiver returns 2xx, always with the same `id`. Another URL gets the events that the current one has not
/// confirmed. Each request replaces `header_secrets`, so no URL gets the secrets of an earlier caller.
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
        let min = INTERVALS_MS.start();
        let max = INTERVALS_MS.end();
        return Err(ApiError::BadRequest(format!("`interval_ms`: must be between {min} and {max}")));
    }
    if !body.header_secrets.is_empty() {
        // The secret may have been set through another node a moment ago.
        Consistency::default().wait_for_state(&app).await?;
    }
    let headers = check_headers(&app, &caller, &body).await;
    let headers = headers.map_err(|problem| ApiError::BadRequest(format!("`header_secrets`: {problem}")))?;
    let known = app.consensus.with_state(|state| state.ledger.export().receiver().map(|known| known.secret));
    let secret = known.unwrap_or_else(|| WebhookSecret(random::bytes()));
    let receiver = Some(Receiver { url, interval: Millis(body.interval_ms), secret, headers });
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

async fn check_headers(
    app: &App,
    caller: &Caller,
    body: &api::SetUsageWebhook,
) -> Result<Option<SecretHeaders>, String> {
    if body.header_secrets.len() > HEADERS_MAX {
        return Err(format!("must have at most {HEADERS_MAX} headers"));
    }
    let has_credentials = muster_outbound::basic_authorization(&body.url).is_some();
    let mut secrets = BTreeMap::new();
    for (header, secret) in &body.header_secrets {
        let name = if header.len() <= HEADER_NAME_MAX { HeaderName::try_from(header).ok() } else { None };
        let name = name
            .ok_or_else(|| format!("`{header:.HEADER_NAME_MAX$}` is not the name of a header"))?
            .to_string();
        if RESERVED_HEADERS.contains(&name.as_str())
            || name.starts_with("content-")
            || name.starts_with("webhook-")
        {
            return Err(format!("`{header}` cannot be set"));
        }
        if name == "authorization" && has_credentials {
            return Err("`Authorization` is already set by the user and password in `url`".into());
        }
        // The error does not quote it, because it may be the value itself.
        let secret = secret.parse::<SecretName>();
        let secret = secret.map_err(|_| format!("`{header}` needs the name of a secret, not its value"))?;
        if secrets.insert(name, secret).is_some() {
            return Err(format!("`{header}` is given twice"));
        }
    }
    let headers = SecretHeaders { owner: caller.account.clone(), secrets };
    secret_headers(&app.secrets, &headers).await?;
    Ok(Some(headers).filter(|headers| !headers.secrets.is_empty()))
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
    let secrets = receiver.headers.iter().flat_map(|headers| &headers.secrets);
    Some(api::UsageWebhook {
        url: receiver.url.clone(),
        interval_ms: receiver.interval.0,
        secret: reveal(receiver.secret),
        confirmed: export.next(),
        unsent: export.unsent() as u64,
        problem: export.problem().map(str::to_owned),
        header_secrets: secrets.map(|(header, secret)| (header.clone(), secret.to_string())).collect(),
        secrets_owner: receiver.headers.as_ref().map(|headers| headers.owner.to_string()),
    })
}
