//! The state and the result of a call, for its sender and for the function that has started it.

use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::response::IntoResponse;
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderValue, Response, StatusCode};
use muster_api::{self as api, ErrorCode};
use muster_core::calls::{Call, CallId, CallKind, NOT_YET, Phase};
use muster_core::ids::AccountName;
use muster_core::rejection::ResourceKind;
use muster_core::{ClusterState, Rejection};
use muster_gateway::{api_key, no_api_key};
use muster_problem::ApiError;
use muster_util::time::{parse_duration, time};
use tokio::time::{sleep, timeout};

use crate::accept::Starter;
use crate::{CallResponse, Calls, missing_answer_reason, response};

/// Where the state of calls is.
pub const INVOCATIONS_PATH: &str = "/v1/invocations/";
/// The longest `?wait`. Each waiting request holds a connection.
const WAIT_MAX: Duration = Duration::from_secs(300);
/// The least time between two looks of one request, so that many of them do not multiply the work of each commit.
pub const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(10);

/// The value of `?wait`.
pub fn parse_wait(text: Option<&str>) -> Result<Duration, ApiError> {
    let wait = text.map_or(Some(Duration::ZERO), |text| Some(parse_duration(text)?.to_duration()));
    let invalid =
        || ApiError::invalid_query("`wait`: expected a duration such as `30s`, of at most 5m".to_owned());
    wait.filter(|wait| *wait <= WAIT_MAX).ok_or_else(invalid)
}

impl Calls {
    /// Returns when this node knows that the call has ended or is gone, or after `limit`.
    pub async fn await_end(&self, id: CallId, limit: Duration) {
        let mut changes = self.consensus.changes();
        let goes_on = |state: &ClusterState| state.calls.get(id).is_some_and(|call| !call.phase.is_ended());
        let ending = async {
            while self.consensus.with_state(goes_on) {
                sleep(LOOK_AGAIN_AFTER).await;
                if changes.changed().await.is_err() {
                    return;
                }
            }
        };
        let _has_ended = timeout(limit, ending).await;
    }

    /// The function's response, or 202 with the state.
    pub async fn result(
        &self,
        id: CallId,
        call: &Call,
        reader: &AccountName,
    ) -> Result<Response<Body>, ApiError> {
        if !call.phase.is_ended() {
            return Ok(not_ended(Json(status(&self.consensus.cluster_state(), id, call)).into_response()));
        }
        let answer = self.answer(call, reader).await?;
        Ok(stored_response(id, call, answer)?.map(Body::from))
    }

    /// Serves a GET below [`INVOCATIONS_PATH`] with the key of an instance.
    pub async fn answer_starter(&self, head: &Parts) -> Result<Response<Body>, ApiError> {
        let key = api_key(&head.headers)?.ok_or_else(|| ApiError::NoKey(no_api_key(&head.headers)))?;
        let path = head.uri.path().strip_prefix(INVOCATIONS_PATH).unwrap_or_default();
        let of_result = path.strip_suffix("/result");
        let id: CallId = of_result.unwrap_or(path).parse()?;
        let wait = head.uri.query().filter(|query| !query.is_empty()).map(|query| {
            let unknown =
                || ApiError::invalid_query("the only parameter is `wait`, for the result".to_owned());
            query.strip_prefix("wait=").filter(|_| of_result.is_some()).ok_or_else(unknown)
        });
        let wait = parse_wait(wait.transpose()?)?;
        // Before a request can cause a round trip to the quorum.
        let starter = self.consensus.with_state(|state| Starter::with_key(state, &key))?;
        let find = async || {
            self.consensus.linearize().await?;
            let state = self.consensus.cluster_state();
            let instance = state.calling_instance(&key)?;
            let is_own = |call: &Call| {
                state.has_started(instance, call) && call.starter_tenant() == starter.tenant.as_ref()
            };
            state.calls.get(id).filter(|call| is_own(call)).ok_or_else(|| no_invocation(id))
        };
        let mut call = find().await?;
        if of_result.is_none() {
            return Ok(Json(status(&self.consensus.cluster_state(), id, &call)).into_response());
        }
        if !wait.is_zero() && !call.phase.is_ended() {
            self.await_end(id, wait).await;
            call = find().await?;
        }
        self.result(id, &call, &call.account).await
    }
}

/// The error for a call that does not exist, or that the caller may not see.
pub fn no_invocation(id: CallId) -> ApiError {
    Rejection::NotFound { kind: ResourceKind::Invocation, name: id.to_string() }.into()
}

/// The result of a call that has ended with this answer.
pub(crate) fn stored_response(
    id: CallId,
    call: &Call,
    answer: Option<CallResponse>,
) -> Result<Response<Bytes>, ApiError> {
    let no_result = |why: String| {
        ApiError::new(ErrorCode::NoResult, format!("the invocation {id} has no response: {why}"))
    };
    let answer = answer.ok_or_else(|| no_result(missing_answer_reason(call)))?;
    if let Some(why) = answer.too_large() {
        return Err(no_result(why));
    }
    let body = answer.body.clone();
    let mut response = response(answer).map(|_| body);
    // The response to a callback is stored without headers, and must not pass for an error of Muster.
    let id = id.to_string().try_into().expect("an id is printable ASCII");
    response.headers_mut().entry(muster_api::headers::INVOCATION_ID).or_insert(id);
    Ok(response)
}

pub fn state_of(call: &Call) -> api::CallState {
    match call.phase {
        Phase::Waiting { .. } if call.tries() == 0 => api::CallState::Queued,
        Phase::Waiting { .. } => api::CallState::Retrying,
        Phase::Running { .. } if call.is_ahead() && call.tries() == 1 => api::CallState::Queued,
        Phase::Running { .. } if call.is_ahead() => api::CallState::Retrying,
        Phase::Running { .. } => api::CallState::Running,
        Phase::Succeeded => api::CallState::Succeeded,
        Phase::Dead if call.is_dead_letter() => api::CallState::Dead,
        Phase::Dead => api::CallState::Failed,
        Phase::Cancelled => api::CallState::Cancelled,
    }
}

pub fn status(state: &ClusterState, id: CallId, call: &Call) -> api::InvocationStatus {
    let abandoned = state.calls.abandoned().get(id);
    // So that the sender learns it before the invocation is due.
    let foreseen = matches!(call.phase, Phase::Waiting { .. }).then(|| state.never_runs(call)).flatten();
    let last = call.last.as_ref();
    api::InvocationStatus {
        id: id.to_string(),
        function: call.function.to_string(),
        account: call.account.to_string(),
        state: state_of(call),
        cause: match call.kind {
            CallKind::Request | CallKind::Qualified(_) | CallKind::Awaited => "request",
            CallKind::Callback => "callback",
            CallKind::Destination => "destination",
            CallKind::Schedule { .. } => "schedule",
            CallKind::Event | CallKind::Message(_) => "event",
        }
        .to_owned(),
        method: None,
        path: None,
        attempts: call.attempts - call.refused - u32::from(call.is_ahead()),
        run_ms: call.run_time.0,
        accepted_at: time(call.accepted_at),
        next_attempt_at: match call.phase {
            Phase::Waiting { due } if due != NOT_YET => Some(time(due)),
            _ => None,
        },
        ended_at: call.phase.is_ended().then(|| time(call.ended_at)),
        status: last.and_then(|last| last.status),
        problem: foreseen.or_else(|| last?.problem.clone()),
        deliveries: call.follow_ups.iter().map(ToString::to_string).collect(),
        stopping_on: abandoned.into_iter().flat_map(|attempt| &attempt.hosts).map(|host| host.0).collect(),
        tenant: call.tenant().map(ToString::to_string),
    }
}

/// The answer while a call has not ended.
fn not_ended(mut response: Response<Body>) -> Response<Body> {
    *response.status_mut() = StatusCode::ACCEPTED;
    response.headers_mut().insert(http::header::RETRY_AFTER, HeaderValue::from_static("1"));
    response
}
