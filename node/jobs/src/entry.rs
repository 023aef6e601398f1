//! `/async-function/…`, and requests to `/function/…` with an `Idempotency-Key`. Both become calls: see
//! [`Calls`].

use std::net::SocketAddr;
use std::time::Duration;

use axum::response::IntoResponse;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::LOCATION;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, Uri};
use muster_api::{ErrorCode, headers};
use muster_core::calls::{CallId, CallKind};
use muster_core::functions::Qualifier;
use muster_core::ids::TenantId;
use muster_core::instance_key::is_instance_key;
use muster_gateway::CorsRequest;
use muster_net::Body;
use muster_problem::ApiError;

use crate::accept::{Starter, authority_of};
use crate::{BODY_MAX, CallResponse, Calls, Draft, IdempotentAnswer, delay, slack};

pub(crate) const PREFIX: &str = "/async-function/";
const SYNC_PREFIX: &str = "/function/";
const CALLBACK_URL: HeaderName = HeaderName::from_static("x-callback-url");
const CALL_ID: HeaderName = HeaderName::from_static("x-call-id");
pub(crate) const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
/// Calls with the same value run one after the other.
pub(crate) const ORDERING_KEY: HeaderName = HeaderName::from_static("ordering-key");
/// Marks an answer that was given before.
const REPLAYED: HeaderName = HeaderName::from_static("idempotent-replayed");
/// The length that the draft of the IETF's HTTPAPI group recommends as a limit.
const KEY_MAX_BYTES: usize = 255;
const URL_MAX_BYTES: usize = 2_000;

/// Whether [`answer_call`] must answer a request of the public listener.
pub fn is_call<B>(request: &Request<B>) -> bool {
    let path = request.uri().path();
    path.starts_with(PREFIX)
        || path.starts_with(SYNC_PREFIX) && delay::is_requested(request.headers())
        || path.starts_with(SYNC_PREFIX)
            && request.headers().contains_key(IDEMPOTENCY_KEY)
            // Without an API key, the header is left to the function.
            && !matches!(muster_gateway::api_key(request.headers()), Ok(None))
}

/// Turns `DELETE /async-function/{call id}`, with which clients of OpenFaaS cancel a call, into a request to their API.
pub fn redirect_cancel<B>(calls: &Calls, request: &mut Request<B>) {
    if request.method() == http::Method::DELETE
        && let Some(id) = request.uri().path().strip_prefix(PREFIX)
        && id.parse::<CallId>().is_ok()
        && calls.consensus.with_state(|state| state.functions.get(id).is_none())
        && let Ok(uri) = format!("/system/calls/{id}").parse()
    {
        *request.uri_mut() = uri;
    }
}

/// The future is boxed, so that it is compiled once, in this crate.
pub fn answer_call(
    calls: &Calls,
    request: Request<axum::body::Body>,
    remote: SocketAddr,
) -> BoxFuture<'_, Response<Body>> {
    Box::pin(respond(calls, request, remote))
}

async fn respond(calls: &Calls, request: Request<axum::body::Body>, remote: SocketAddr) -> Response<Body> {
    let id = calls.new_id();
    let (head, body) = request.into_parts();
    let page = CorsRequest::of(&head);
    let method = head.method.clone();
    let request = Request::from_parts(head, body);
    let uri = request.uri().clone();
    let arrived = tokio::time::Instant::now();
    let mut is_accepted = false;
    let mut response = match call(calls, id, request, remote, &mut is_accepted).await {
        Ok(response) => response,
        Err(Refusal::Gateway(response)) => response,
        Err(Refusal::Api(error)) => error.into_response().map(Body::stream),
    };
    let value = HeaderValue::try_from(id.to_string()).expect("an id is printable ASCII");
    response.headers_mut().entry(headers::INVOCATION_ID).or_insert(value);
    muster_gateway::keep_private(response.headers_mut());
    calls.gateway.allow_reading(&page, response.headers_mut());
    // An accepted invocation is counted when it runs.
    if !is_accepted {
        calls.gateway.count_unattempted(&method, uri.path(), &response, arrived.elapsed());
    }
    response
}

enum Refusal {
    Gateway(Response<Body>),
    Api(ApiError),
}

impl From<ApiError> for Refusal {
    fn from(error: ApiError) -> Self {
        Refusal::Api(error)
    }
}

async fn call(
    calls: &Calls,
    id: CallId,
    request: Request<axum::body::Body>,
    remote: SocketAddr,
    is_accepted: &mut bool,
) -> Result<Response<Body>, Refusal> {
    let (mut head, body) = request.into_parts();
    let is_async = head.uri.path().starts_with(PREFIX);
    let key = single_key(&head.headers, &IDEMPOTENCY_KEY, "Idempotency-Key")?;
    let order = if is_async { single_key(&head.headers, &ORDERING_KEY, "Ordering-Key")? } else { None };
    let callback = if is_async { head.headers.remove(CALLBACK_URL) } else { None };
    let callback = callback.map(|url| web_url("X-Callback-Url", url.to_str().unwrap_or_default()));
    let callback = callback.transpose()?;
    if callback.is_some() && matches!(muster_gateway::api_key(&head.headers), Ok(None)) {
        // A signature covers the body, not this header.
        return Err(ApiError::NoKey(muster_gateway::no_api_key(&head.headers)).into());
    }
    let mut not_before = None;
    if is_async {
        not_before = delay::not_before(&head.headers, calls.consensus.now()).map_err(ApiError::BadRequest)?;
        as_invocation(&mut head)?;
    } else if delay::is_requested(&head.headers) {
        let problem = "only an async invocation can start later: send the request to `/async-function/`";
        return Err(ApiError::BadRequest(problem.to_owned()).into());
    }
    let qualifier = muster_gateway::called_qualifier(head.uri.path()).and_then(Qualifier::parse);
    let api_key = muster_gateway::api_key(&head.headers).ok().flatten().map(String::from);
    let admitted = calls.gateway.admit_later(head, remote, &id.to_string()).await;
    let mut admitted = admitted.map_err(Refusal::Gateway)?;
    let recipient = admitted.recipient.take().expect("an admission has its recipient");
    // After admission, which has waited for a state that knows the key.
    let mut starter = None;
    let mut authority = None;
    let state = calls.consensus.cluster_state();
    match api_key {
        Some(key) if is_instance_key(&key) => starter = Some(Starter::with_key(&state, &key)?),
        Some(key) if is_async => {
            authority = authority_of(&state, &key, &admitted.request.account, calls.consensus.now())?;
        }
        _ => {}
    }
    drop(state);
    let sender = admitted.has_key().then(|| admitted.request.account.clone());
    let max_bytes = usize::try_from(admitted.body_max_bytes).unwrap_or(usize::MAX).min(BODY_MAX);
    let body = calls.receive(sender.as_ref(), body, max_bytes).await?;
    let request = calls.gateway.verify(admitted, &body, &id.to_string()).await.map_err(Refusal::Gateway)?;
    if request.is_anonymous
        && let Some(response) =
            calls.consensus.with_state(|state| slack::verification(state, &request.callee.function, &body))
    {
        return Ok(response);
    }
    let tenant = request.callee.tenant.as_ref();
    let digest =
        |key: &[u8]| calls.key_digest(&request.account, &request.callee.function, &of_tenant(tenant, key));
    // Without a scope of its own, one tenant could read the results that another has got from a shared function.
    let other_function = starter.as_ref().filter(|starter| starter.function != request.callee.function);
    let key =
        key.map(|key| digest(&of_tenant(other_function.and_then(|starter| starter.tenant.as_ref()), &key)));
    let order = order.map(|key| digest(&key));
    let kind = if is_async {
        calls.consensus.with_state(|state| state.request_kind(&request.callee.function, qualifier))
    } else {
        CallKind::Awaited
    };
    let account = request.account.clone();
    let function = request.callee.function.clone();
    let draft = Draft { id, request, body, kind, key, order, callback, not_before, starter, authority };
    if is_async {
        let id = calls.accept(draft).await?;
        *is_accepted = true;
        return Ok(accepted(id));
    }
    if let Some(max) = calls.consensus.with_state(|state| state.reached_call_limit(&function, &account)) {
        return Err(
            ApiError::CallsFull { what: format!("running async invocations of `{function}`"), max }.into()
        );
    }
    let limit = calls.consensus.with_state(|state| {
        state
            .functions
            .get(function.as_str())
            .map(|function| function.current().spec.time_limit().to_duration())
    });
    // It may wait for a slot as long as it may run.
    match calls.run_once(draft, 2 * limit.unwrap_or_default() + Duration::from_secs(1), is_accepted).await? {
        IdempotentAnswer::First(answer, rest) => Ok(recipient.deliver(response(answer), rest)),
        IdempotentAnswer::Repeated(answer) => {
            let mut response = recipient.deliver(response(answer), None);
            response.headers_mut().insert(REPLAYED, HeaderValue::from_static("true"));
            Ok(response)
        }
    }
}

/// A key that equals none of another tenant. Neither a header nor a tenant's id contains a zero byte.
fn of_tenant(tenant: Option<&TenantId>, key: &[u8]) -> Vec<u8> {
    match tenant {
        Some(tenant) => [b"\0tenant ", tenant.as_str().as_bytes(), b"\0", key].concat(),
        None => key.to_vec(),
    }
}

fn accepted(id: CallId) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::ACCEPTED;
    let value = |text: String| HeaderValue::try_from(text).expect("an id is printable ASCII");
    response.headers_mut().extend([
        (HeaderName::from_static(headers::INVOCATION_ID), value(id.to_string())),
        (CALL_ID, value(id.to_string())),
        (LOCATION, value(format!("/v1/invocations/{id}"))),
    ]);
    response
}

/// The function's answer as a response.
pub fn response(answer: CallResponse) -> Response<Body> {
    let mut headers = answer.headers();
    // An error of the gateway that an earlier release has stored.
    if headers.contains_key(headers::INTERNAL) && !headers.contains_key(headers::ERROR_CODE) {
        headers.extend([ErrorCode::general(answer.head.status).header()]);
    }
    let mut response = Response::new(Body::from(answer.body));
    *response.status_mut() = StatusCode::from_u16(answer.head.status).unwrap_or(StatusCode::OK);
    *response.headers_mut() = headers;
    response.headers_mut().remove(http::header::CONTENT_LENGTH);
    response
}

/// Changes the path to that of the invocation which the call makes.
fn as_invocation(head: &mut Parts) -> Result<(), ApiError> {
    let target = head.uri.path_and_query().map_or("", |target| target.as_str());
    let target = target.strip_prefix(PREFIX).unwrap_or_default();
    let path = format!("{SYNC_PREFIX}{target}");
    head.uri = path.parse::<Uri>().map_err(|_| ApiError::BadRequest("the path is not valid".into()))?;
    Ok(())
}

/// The value of `Idempotency-Key` or `Ordering-Key`.
pub(crate) fn single_key(
    headers: &HeaderMap,
    name: &HeaderName,
    shown: &str,
) -> Result<Option<Bytes>, ApiError> {
    let mut keys = headers.get_all(name).iter();
    let Some(key) = keys.next() else { return Ok(None) };
    let invalid = |problem: &str| Err(ApiError::BadRequest(format!("`{shown}`: {problem}")));
    match key.as_bytes() {
        _ if keys.next().is_some() => invalid("send only one"),
        [] => invalid("must not be empty"),
        key if key.len() > KEY_MAX_BYTES => invalid("must have at most 255 characters"),
        key => Ok(Some(Bytes::copy_from_slice(key))),
    }
}

/// Checks a URL to which requests will be sent. `field` is named in the error.
pub fn web_url(field: &str, text: &str) -> Result<String, ApiError> {
    let uri = text.parse::<Uri>().ok().filter(|uri| {
        text.len() <= URL_MAX_BYTES
            && matches!(uri.scheme_str(), Some("http" | "https"))
            && uri.host().is_some()
    });
    uri.map(|_| text.to_owned()).ok_or_else(|| {
        ApiError::BadRequest(format!("`{field}`: must be a URL that begins with `https://` or `http://`"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::{AnswerHead, Headers};

    #[test]
    fn a_stored_error_without_a_code_gets_one_unless_it_is_the_functions() {
        let body = r#"{"status":502,"title":"Function broke off","detail":"","invocation_state":"started"}"#;
        for (header, code) in [(headers::INTERNAL, Some(ErrorCode::NoResponse)), (headers::INSTANCE, None)] {
            let stored = HeaderMap::from_iter([(HeaderName::from_static(header), HeaderValue::from(1))]);
            let head = AnswerHead { status: 502, headers: Headers::from(&stored), is_cut: false };
            let replayed = response(CallResponse { head, body: body.into() });
            assert_eq!(ErrorCode::from_headers(replayed.headers()), code, "{header}");
        }
    }
}
