//! Events: each is sent to the functions whose filters select it.

use axum::Json;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use muster_api as api;
use muster_problem::ApiError;
use utoipa::openapi::path::Paths;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, NoParams, Params};
use super::openapi::complete_keyed;

const REQUEST_ORIGIN: HeaderName = HeaderName::from_static("webhook-request-origin");
const ALLOWED_ORIGIN: HeaderName = HeaderName::from_static("webhook-allowed-origin");
const ALLOWED_RATE: HeaderName = HeaderName::from_static("webhook-allowed-rate");

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(post_events, allow_sender))
}

/// Completes the description of the routes.
pub(super) fn describe(paths: &mut Paths) {
    const PATH: &str = "/events";
    let Some(item) = paths.paths.get_mut(PATH) else { return };
    if let Some(post) = &mut item.post {
        complete_keyed(PATH, post, &[400, 401, 429, 503], false);
    }
    if let Some(options) = &mut item.options {
        options.security = Some(Vec::new());
    }
}

/// Sends events to functions.
///
/// The body is a CloudEvent in the binary, structured or batched mode. Each event goes to the functions that the caller
/// may invoke and whose `events` select it, as an async invocation. An event with the same `source` and `id` as an
/// earlier one is not sent again.
#[utoipa::path(
    post,
    path = "/events",
    request_body(content = Object, description = "The events.", content_type = "application/cloudevents+json"),
    responses((status = 202, description = "The invocations.", body = api::Deliveries), (status = 415))
)]
async fn post_events(
    State(app): State<App>,
    caller: Caller,
    _: Params<NoParams>,
    request: Request,
) -> Result<(StatusCode, Json<api::Deliveries>), ApiError> {
    let (head, body) = request.into_parts();
    let accepted = app.calls.publish(&caller.actor(), &head.headers, body).await?;
    let invocations = accepted.iter().map(ToString::to_string).collect();
    Ok((StatusCode::ACCEPTED, Json(api::Deliveries { invocations })))
}

/// Allows a sender of webhooks to send events here, as the CloudEvents webhook specification asks.
#[utoipa::path(options, path = "/events", responses((status = 200, description = "The sender may send events.")))]
async fn allow_sender(headers: HeaderMap) -> Response<Body> {
    let mut response = StatusCode::OK.into_response();
    if let Some(origin) = headers.get(REQUEST_ORIGIN) {
        response.headers_mut().insert(ALLOWED_ORIGIN, origin.clone());
        response.headers_mut().insert(ALLOWED_RATE, HeaderValue::from_static("*"));
    }
    response
}
