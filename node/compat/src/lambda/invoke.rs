//! `Invoke`, `InvokeAsync` and `InvokeWithResponseStream`.
//!
//! **Invariant.** AWS clients repeat a request after 429 and 5xx. So a call that may have begun is answered with 200 and
//! `X-Amz-Function-Error`. A repetition after a timeout has the same idempotency key, and gets the first answer.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::{Body, HttpBody, to_bytes};
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use data_encoding::BASE64;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt, future};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, StatusCode};
use jiff::Timestamp;
use muster_api::{ErrorCode, InvocationState, headers};
use serde::de::IgnoredAny;
use serde_json::json;
use tokio::time::timeout;

use super::call::{Call, LATEST, Target};
use super::error::Error;
use super::{event_stream, tail};
use crate::backend::DryRun;
use crate::client::Refusal;

pub(super) const PAYLOAD_MAX_BYTES: usize = 6 << 20;
/// AWS allows a little more for answers.
const ANSWER_MAX_BYTES: usize = PAYLOAD_MAX_BYTES + 100;
const EVENT_MAX_BYTES: usize = 1 << 20;
const CLIENT_CONTEXT_MAX_BYTES: usize = 3_583;
/// A streamed answer is not kept for repetitions. So its head is sent after this time at the latest: clients do not repeat a
/// request whose answer has begun.
const STREAM_HEAD_LIMIT: Duration = Duration::from_millis(750);

const INVOCATION_TYPE: &str = "x-amz-invocation-type";
const CLIENT_CONTEXT: &str = "x-amz-client-context";
const TENANT_ID: &str = "x-amz-tenant-id";
const FUNCTION_ERROR: &str = "x-amz-function-error";

/// The result of a call that was not refused.
struct Outcome {
    /// The headers of Muster's answer.
    headers: HeaderMap,
    /// The function's answer, or JSON with `errorType` and `errorMessage`.
    result: Result<Body, Bytes>,
}

pub(super) async fn invoke(call: &Call, target: &Target) -> Result<Response, Error> {
    match call.header(INVOCATION_TYPE).unwrap_or("RequestResponse") {
        "RequestResponse" => {}
        "Event" => return event(call, target).await,
        "DryRun" => return dry_run(call, target).await,
        _ => return Err(Refusal::invalid("`InvocationType` must be RequestResponse, Event or DryRun").into()),
    }
    let began = Timestamp::now();
    let answer = call.client.forward(with_idempotency_key(call, request(call, "function", target)?)).await;
    let Outcome { headers, result } =
        outcome(answer).await.map_err(|refusal| call.not_found(target, refusal))?;
    let result = match result {
        Ok(body) => collect_body(body).await,
        Err(error) => Err(error),
    };
    let mut response = result.map_err(|error| ([(FUNCTION_ERROR, "Unhandled")], error)).into_response();
    describe(response.headers_mut(), "application/json", target, &headers);
    if let Some(tail) = tail::read(call, target, &headers, began).await {
        response.headers_mut().insert("x-amz-log-result", tail.try_into().expect("base64 is printable"));
    }
    Ok(response)
}

pub(super) async fn event(call: &Call, target: &Target) -> Result<Response, Error> {
    if call.body.len() > EVENT_MAX_BYTES {
        let detail = format!("an event must have at most {EVENT_MAX_BYTES} bytes");
        return Err(Refusal::new(ErrorCode::BodyTooLarge, detail).into());
    }
    let answer =
        call.client.forward(with_idempotency_key(call, request(call, "async-function", target)?)).await;
    without_payload(call, target, answer).await
}

async fn dry_run(call: &Call, target: &Target) -> Result<Response, Error> {
    let mut client = call.client.clone();
    client.extensions.insert(DryRun);
    let answer = client.forward(request(call, "function", target)?).await;
    // A dry run needs no tenant. The gateway misses one only after it has checked the permissions.
    let lacks_tenant = ErrorCode::from_headers(answer.headers()) == Some(ErrorCode::InvalidTenant)
        && !call.head.headers.contains_key(TENANT_ID)
        && target.qualifier.is_none();
    without_payload(call, target, if lacks_tenant { StatusCode::NO_CONTENT.into_response() } else { answer })
        .await
}

async fn without_payload(call: &Call, target: &Target, answer: Response) -> Result<Response, Error> {
    if !answer.status().is_success() {
        return Err(call.not_found(target, Refusal::of(answer).await).into());
    }
    let mut response = answer.status().into_response();
    describe(response.headers_mut(), "application/json", target, answer.headers());
    Ok(response)
}

pub(super) async fn stream(call: Call, target: Target) -> Result<Response, Error> {
    if call.header(INVOCATION_TYPE) == Some("DryRun") {
        return dry_run(&call, &target).await;
    }
    let client = call.client.clone();
    let request = request(&call, "function", &target)?;
    let began = Timestamp::now();
    let mut running = async move { outcome(client.forward(request).await).await }.boxed();
    let mut known = HeaderMap::new();
    if let Ok(early) = timeout(STREAM_HEAD_LIMIT, &mut running).await {
        let early = early.map_err(|refusal| call.not_found(&target, refusal))?;
        known.clone_from(&early.headers);
        running = future::ready(Ok(early)).boxed();
    }
    let mut head = HeaderMap::new();
    describe(&mut head, event_stream::MEDIA_TYPE, &target, &known);
    let frames = running.map(move |outcome| {
        let refused = |refusal: Refusal| Outcome {
            headers: known,
            result: Err(error("Muster.NotStarted", &refusal.detail)),
        };
        let Outcome { headers, result } = outcome.unwrap_or_else(refused);
        frames(result, async move { tail::read(&call, &target, &headers, began).await })
    });
    Ok((head, Body::from_stream(frames.flatten_stream().map(Ok::<_, Infallible>))).into_response())
}

/// A frame for each piece of the answer, and a last one that says how it ended.
fn frames(
    result: Result<Body, Bytes>,
    log: impl Future<Output = Option<String>> + Send + 'static,
) -> BoxStream<'static, Bytes> {
    let pieces = match result {
        Ok(body) => body.into_data_stream().map(|piece| piece.map_err(|_| broken())).boxed(),
        Err(error) => stream::iter([Err(error)]).boxed(),
    };
    let frames = stream::unfold(Some((pieces, log)), |state| async move {
        let (mut pieces, log) = state?;
        let mut end = match pieces.next().await {
            Some(Ok(piece)) => return Some((event_stream::chunk(&piece), Some((pieces, log)))),
            Some(Err(error)) => {
                json!({ "ErrorCode": "Unhandled", "ErrorDetails": String::from_utf8_lossy(&error) })
            }
            None => json!({}),
        };
        drop(pieces);
        if let Some(tail) = log.await {
            end["LogResult"] = tail.into();
        }
        Some((event_stream::complete(&end), None))
    });
    frames.boxed()
}

/// The request to Muster. It has none of the caller's credentials for AWS.
fn request(call: &Call, prefix: &str, target: &Target) -> Result<Request, Error> {
    let invalid = |detail: &str| Error::named("InvalidRequestContentException", Refusal::invalid(detail));
    let payload = if call.body.is_empty() { Bytes::from("{}") } else { call.body.clone() };
    let text = str::from_utf8(&payload).map_err(|_| invalid("the payload is not UTF-8"))?;
    serde_json::from_str::<IgnoredAny>(text)
        .map_err(|error| invalid(&format!("the payload is not JSON: {error}")))?;
    if let Some(context) = call.header(CLIENT_CONTEXT) {
        let json = BASE64.decode(context.as_bytes()).unwrap_or_default();
        if context.len() > CLIENT_CONTEXT_MAX_BYTES
            || serde_json::from_slice::<serde_json::Map<_, _>>(&json).is_err()
        {
            return Err(invalid("the client context must be a JSON object in at most 3583 bytes of base64"));
        }
    }
    let mut request = Request::post(format!("/{prefix}/{}", target.called()))
        .header(CONTENT_TYPE, "application/json")
        .header(CONTENT_LENGTH, payload.len())
        // Tells the adapter that the body is the event.
        .header(INVOCATION_TYPE, call.header(INVOCATION_TYPE).unwrap_or("RequestResponse"));
    for name in [CLIENT_CONTEXT, "traceparent", "tracestate", "user-agent", "host"] {
        if let Some(value) = call.header(name) {
            request = request.header(name, value);
        }
    }
    for tenant in call.head.headers.get_all(TENANT_ID) {
        request = request.header(headers::TENANT, tenant);
    }
    Ok(request.body(payload.into()).map_err(Refusal::invalid)?)
}

/// Gives all tries of one call of an SDK the same idempotency key.
fn with_idempotency_key(call: &Call, mut request: Request) -> Request {
    if let Some(id) = call.head.headers.get("amz-sdk-invocation-id") {
        request.headers_mut().insert("idempotency-key", id.clone());
    }
    request
}

async fn outcome(answer: Response) -> Result<Outcome, Refusal> {
    let status = answer.status();
    let headers = answer.headers().clone();
    let is_from_function =
        headers.contains_key(headers::INSTANCE) && !headers.contains_key(headers::INTERNAL);
    let result = if status.as_u16() < 400 {
        Ok(answer.into_body())
    } else if is_from_function {
        let body = to_bytes(answer.into_body(), EVENT_MAX_BYTES).await.unwrap_or_else(|_| broken());
        Err(if headers.contains_key(FUNCTION_ERROR) {
            body
        } else {
            error(&format!("Http{}", status.as_u16()), &format!("{:.4096}", String::from_utf8_lossy(&body)))
        })
    } else {
        Err(failure(Refusal::of(answer).await)?)
    };
    Ok(Outcome { headers, result })
}

/// The function's error for an answer of Muster, or a refusal if the client may repeat the request.
fn failure(refusal: Refusal) -> Result<Bytes, Refusal> {
    let has_begun =
        matches!(refusal.invocation_state, Some(InvocationState::Started | InvocationState::Unknown));
    let kind = match (refusal.status.as_u16(), has_begun) {
        (409, false) if refusal.code == ErrorCode::Conflict => return Err(refusal),
        // 409: an earlier try still runs after its deadline.
        (504, true) | (409, _) => "Sandbox.Timedout",
        // If the call has not begun: the function fails to start, or the answer to an earlier try is lost.
        (_, true) | (502, _) => init_error(&refusal.detail).unwrap_or("Runtime.ExitError"),
        (504, false) => return Err(Refusal { status: StatusCode::SERVICE_UNAVAILABLE, ..refusal }),
        _ => return Err(refusal),
    };
    Ok(error(kind, &refusal.detail))
}

/// The type of the error with which a runtime has failed to load, from the last line of the adapter's output.
pub(super) fn init_error(reason: &str) -> Option<&str> {
    Some(reason.rsplit_once("init failed: ")?.1.split_once(": ")?.0)
}

async fn collect_body(body: Body) -> Result<Bytes, Bytes> {
    let too_large = || {
        error("Function.ResponseSizeTooLarge", "the response exceeds 6 MiB: invoke with a response stream")
    };
    if body.size_hint().lower() > ANSWER_MAX_BYTES as u64 {
        return Err(too_large());
    }
    to_bytes(body, ANSWER_MAX_BYTES).await.map_err(|cause| {
        if cause.into_inner().is::<http_body_util::LengthLimitError>() { too_large() } else { broken() }
    })
}

fn error(kind: &str, message: &str) -> Bytes {
    json!({ "errorType": kind, "errorMessage": message }).to_string().into()
}

fn broken() -> Bytes {
    error("Runtime.ExitError", "the function's response was cut off; its log says why")
}

fn describe(to: &mut HeaderMap, media_type: &'static str, target: &Target, answer: &HeaderMap) {
    to.insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    let version = match target.qualifier {
        Some(_) => answer.get(headers::VERSION).cloned(),
        None => Some(HeaderValue::from_static(LATEST)),
    };
    for (name, value) in [
        ("x-amz-executed-version", version),
        ("x-amzn-requestid", answer.get(headers::INVOCATION_ID).cloned()),
    ] {
        if let Some(value) = value {
            to.insert(name, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_that_may_have_begun_is_never_refused() {
        for status in [400, 429, 502, 503, 504] {
            let refusal = |state| Refusal {
                invocation_state: Some(state),
                ..Refusal::new(ErrorCode::general(status), "")
            };
            assert!(
                failure(refusal(InvocationState::Started)).is_ok()
                    && failure(refusal(InvocationState::Unknown)).is_ok()
            );
            assert_eq!(failure(refusal(InvocationState::NotStarted)).is_ok(), status == 502_u16);
        }
    }
}
