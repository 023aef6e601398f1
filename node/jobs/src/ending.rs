//! The result of an attempt, and the invocations that deliver it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{HeaderMap, HeaderName, Method};
use muster_api::{ErrorCode, Problem};
use muster_blobs::Hold;
use muster_core::calls::{AttemptResult, BrokenOff, Call, CallId, CallKind, DEPTH_MAX, NewCall, NextStep};
use muster_core::functions::Destination;
use muster_core::ids::InstanceId;
use muster_core::state::Delivery;
use muster_core::units::Millis;
use muster_net::Body;
use parking_lot::Mutex;

use super::message::{AnswerHead, Headers, RequestHead, encode};
use super::{CallResponse, Calls, ContentError};

const CALL_ID: HeaderName = HeaderName::from_static("x-call-id");
const FUNCTION_NAME: HeaderName = HeaderName::from_static("x-function-name");
const FUNCTION_STATUS: HeaderName = HeaderName::from_static("x-function-status");
const FUNCTION_PROBLEM: HeaderName = HeaderName::from_static("x-function-problem");
const DURATION: HeaderName = HeaderName::from_static("x-duration-seconds");
/// The status that a callback reports if there is no answer to deliver.
const NO_ANSWER: u16 = 503;

/// The result of an attempt.
#[derive(Default)]
pub(super) struct Attempt {
    pub(super) answer: Option<CallResponse>,
    pub(super) problem: Option<String>,
    /// Whether it is certain that the function did not receive the request.
    pub(super) not_started: bool,
    /// Whether it is not retried, whatever its status is.
    pub(super) is_final: bool,
    /// That of a scheduled command.
    pub(super) instance: Option<InstanceId>,
    pub(super) retry_after: Option<Duration>,
    /// Set if the function may have got a job, and has not responded completely.
    pub(super) broken_off: Option<BrokenOff>,
    /// The body of the answer, if it is too large to be kept and a client waits for it. In a mutex, because the attempt is
    /// shared and a stream is not.
    pub(super) body: Mutex<Option<Body>>,
    /// The time from when the function got the request.
    pub(super) ran: Option<Duration>,
    /// Whether an instance on this node has responded.
    pub(super) is_served_here: bool,
    /// The jobs that still wait here for the same instances.
    pub(super) jobs_ahead: u32,
}

impl Attempt {
    pub(super) fn failed(problem: String) -> Self {
        Attempt { problem: Some(problem), ..Attempt::default() }
    }

    /// Rounded up, as for billing.
    pub(super) fn run_time(&self) -> Option<Millis> {
        self.ran.map(|ran| Millis(ran.as_micros().div_ceil(1000).try_into().unwrap_or(u64::MAX)))
    }

    pub(super) fn result(&self) -> AttemptResult {
        AttemptResult {
            status: self.answer.as_ref().map(|answer| answer.head.status),
            not_started: self.not_started,
            crashed: self.broken_off.is_some_and(|broken_off| broken_off.crashed.is_some()),
            retry_after: self.retry_after.map(|span| Millis(span.as_millis().try_into().unwrap_or(u64::MAX))),
        }
    }
}

impl Calls {
    /// The follow-up calls. They deliver the answer to the URL that the caller named and to `on_success`, or the
    /// failed request to `on_failure`. Also returns the guards of their files.
    pub(super) async fn follow_ups(
        &self,
        id: CallId,
        call: &Call,
        request: Option<&(RequestHead, Bytes)>,
        attempt: &Attempt,
        next: NextStep,
    ) -> Result<(Vec<NewCall>, Vec<Arc<Hold>>), ContentError> {
        let mut new = Vec::new();
        let mut held = Vec::new();
        // The answer to a waiting client is delivered already.
        let is_delivery = matches!(call.kind, CallKind::Callback | CallKind::Awaited);
        if !matches!(next, NextStep::Succeeded | NextStep::Dead) || is_delivery || call.depth >= DEPTH_MAX {
            return Ok((new, held));
        }
        let url = request.and_then(|(head, _)| head.callback.clone());
        let (callback, destination) = self.consensus.with_state(|state| {
            (url.and_then(|url| state.callback_of(call, url)), state.destination_of(call, next))
        });
        if callback.is_none() && destination.is_none() {
            return Ok((new, held));
        }
        let answer = delivered(id, attempt);
        // The receiver of a failure gets the request, so that it can repeat the work.
        let failed = if next == NextStep::Dead { request } else { None };
        // A sender who has lost their rights while the job ran does not get its response.
        let of_sender = if attempt.answer.is_some() { call.authority().cloned() } else { None };
        let callback = callback.map(|delivery| (delivery, None, of_sender));
        let destination = destination.map(|delivery| (delivery, failed, None));
        for (Delivery { to, account, recipient }, failed, authority) in
            callback.into_iter().chain(destination)
        {
            let mut headers = match (&to, failed) {
                (Destination::Url(_), None) => custom_headers(&answer),
                _ => HeaderMap::new(),
            };
            headers.extend(self.describe(id, call, &answer, attempt.run_time()));
            let mut body = answer.body.clone();
            if let Some((head, sent)) = failed {
                headers.remove(CONTENT_TYPE);
                headers.extend(described_content(&HeaderMap::from(&head.headers)));
                if let Some(problem) = attempt.problem.as_deref() {
                    headers.insert(FUNCTION_PROBLEM, printable(problem));
                }
                body = sent.clone();
                if let Destination::Url(_) = &to
                    && let CallKind::Schedule { name, .. } = &call.kind
                    && sent.is_empty()
                {
                    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
                    let function = &call.function;
                    let status = answer.head.status;
                    let text = format!(
                        "The schedule `{name}` of `{function}` has failed with status {status}: invocation {id}"
                    );
                    body = serde_json::json!({ "text": text }).to_string().into();
                }
            }
            let head = RequestHead {
                method: Method::POST.to_string(),
                target: match &to {
                    Destination::Url(url) => url.clone(),
                    Destination::Function(_) => "/".to_owned(),
                },
                headers: Headers::from(&headers),
                version: None,
                callback: None,
                is_anonymous: false,
            };
            let (request, kept) = self.contents.keep(encode(&head, &body)).await?;
            held.extend(kept);
            let (function, kind) = match to {
                Destination::Url(_) => (call.function.clone(), CallKind::Callback),
                Destination::Function(name) => (name, CallKind::Destination),
            };
            new.push(NewCall {
                id: self.new_id(),
                account,
                function,
                kind,
                request,
                key: None,
                worker: None,
                depth: call.depth + 1,
                order: None,
                not_before: None,
                recipient,
                started_by: None,
                tenant: None,
                starter_tenant: None,
                authority,
            });
        }
        Ok((new, held))
    }

    /// The headers of a delivered answer, as OpenFaaS sends them.
    fn describe(&self, id: CallId, call: &Call, answer: &CallResponse, ran: Option<Millis>) -> HeaderMap {
        let text =
            |text: String| HeaderValue::try_from(text).expect("ids, names and numbers are printable ASCII");
        let running = match call.phase {
            muster_core::calls::Phase::Running { since, .. } => {
                ran.unwrap_or_else(|| self.consensus.now().since(since))
            }
            _ => Millis::ZERO,
        };
        let mut headers = HeaderMap::from_iter([
            (CALL_ID, text(id.to_string())),
            (FUNCTION_NAME, text(call.function.to_string())),
            (FUNCTION_STATUS, HeaderValue::from(answer.head.status)),
            (DURATION, text(format!("{}.{:03}", running.0 / 1000, running.0 % 1000))),
        ]);
        headers.extend(answer.headers().remove(CONTENT_TYPE).map(|kind| (CONTENT_TYPE, kind)));
        headers
    }
}

/// The function's own headers, which receivers of callbacks get too. Others could steer the request or pose as a proxy's.
fn custom_headers(answer: &CallResponse) -> HeaderMap {
    let is_custom = |name: &str| {
        name.starts_with("x-") && !name.starts_with("x-forwarded-") || name == "content-encoding"
    };
    let headers = answer.headers();
    let custom = headers.iter().filter(|(name, _)| is_custom(name.as_str()));
    custom.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// The headers that say what a request's body is: its type and encoding, and the attributes of an event.
fn described_content(headers: &HeaderMap) -> HeaderMap {
    let describes =
        |name: &HeaderName| name.as_str().starts_with("content-") || name.as_str().starts_with("ce-");
    let described = headers.iter().filter(|(name, _)| describes(name));
    described.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// A text as the value of a header.
fn printable(text: &str) -> HeaderValue {
    let printable = text.chars().map(|char| if char.is_ascii_graphic() { char } else { ' ' });
    HeaderValue::try_from(printable.collect::<String>()).expect("printable ASCII is a valid value")
}

/// The answer, or an error if there is none that can be delivered.
fn delivered(id: CallId, attempt: &Attempt) -> CallResponse {
    let why = match &attempt.answer {
        Some(answer) => match answer.too_large() {
            Some(why) => why,
            None => return answer.clone(),
        },
        None => attempt.problem.clone().unwrap_or_default(),
    };
    let mut problem = Problem::new(ErrorCode::NoResponse, "No answer", why);
    problem.status = NO_ANSWER;
    problem.invocation_id = Some(id.to_string());
    let (head, body) = problem.to_response().into_parts();
    let head = AnswerHead { status: NO_ANSWER, headers: Headers::from(&head.headers), is_cut: false };
    CallResponse { head, body: body.into() }
}
