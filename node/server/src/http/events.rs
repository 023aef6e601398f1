//! Events: each is sent to the functions whose filters select it.

use axum::Json;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, TryStreamExt, stream};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri};
use muster_api as api;
use muster_core::accounts::Action;
use muster_core::calls::{CallId, CallKind};
use muster_core::ids::FunctionName;
use muster_gateway::BackgroundRequest;
use utoipa::openapi::path::Paths;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::app::App;
use super::extract::{Caller, NoParams, Params};
use super::openapi::complete_keyed;
use super::problem::ApiError;
use crate::calls::{BODY_MAX, Draft};
use crate::events::{Event, EventError, read};

const REQUEST_ORIGIN: HeaderName = HeaderName::from_static("webhook-request-origin");
const ALLOWED_ORIGIN: HeaderName = HeaderName::from_static("webhook-allowed-origin");
const ALLOWED_RATE: HeaderName = HeaderName::from_static("webhook-allowed-rate");

/// Copies of one event that are made at the same time.
const COPIES_MAX_BYTES: usize = 16 << 20;
const TOGETHER_MAX: usize = 1_000;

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
/// The body is a CloudEvent in the binary, structured or batched mode. Each event goes to the functions that the caller may
/// invoke and whose `events` select it, as an invocation in the background. An event with the same `source` and `id` as an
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
    let body = app.calls.receive(Some(&caller.account), body, BODY_MAX).await?;
    let events = read(&head.headers, body).map_err(|error| match error {
        EventError::Malformed(problem) => ApiError::BadRequest(problem),
        EventError::Format(_) => ApiError::UnsupportedMedia(error.to_string()),
    })?;
    // A function may have been deployed through another node a moment ago.
    app.consensus.linearize().await?;
    let digest =
        |function: &FunctionName, key: &str| app.calls.key_digest(&caller.account, function, key.as_bytes());
    let mut drafts = Vec::new();
    for event in events {
        for function in receivers(&app, &caller, &event) {
            let key = format!("\0event {} {}", event.source(), event.id());
            drafts.push(Draft {
                id: app.calls.new_id(),
                key: Some(digest(&function, &key)),
                order: event.partition().map(|key| digest(&function, key)),
                request: BackgroundRequest {
                    account: caller.account.clone(),
                    callee: function.into(),
                    method: Method::POST,
                    target: Uri::from_static("/"),
                    headers: event.headers(),
                    is_anonymous: false,
                },
                body: event.data.clone(),
                kind: CallKind::Event,
                callback: None,
            });
        }
    }
    // Many together, so that one log entry accepts them. But each receiver's copy of a large event needs memory.
    let largest = drafts.iter().map(|draft| draft.body.len()).max().unwrap_or_default();
    let together = (COPIES_MAX_BYTES / largest.max(1)).clamp(1, TOGETHER_MAX);
    let accepting = stream::iter(drafts).map(|draft| app.calls.accept(draft)).buffered(together);
    let accepted: Vec<CallId> = accepting.try_collect().await?;
    let invocations = accepted.iter().map(ToString::to_string).collect();
    Ok((StatusCode::ACCEPTED, Json(api::Deliveries { invocations })))
}

fn receivers(app: &App, caller: &Caller, event: &Event) -> Vec<FunctionName> {
    app.consensus.with_state(|state| {
        let selects = |name: &FunctionName| {
            let function = state.functions.get(name.as_str());
            let filters = function.map(|function| function.current().spec.background.events.as_slice());
            let mut filters = filters.unwrap_or_default().iter();
            filters.any(|filter| filter.matches(event.source(), event.kind(), event.subject()))
        };
        let names = state.functions.iter().map(|(name, _)| name).filter(|name| selects(name));
        names.filter(|name| state.allows(&caller.account, Action::Invoke, name)).cloned().collect()
    })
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
