//! Invocations with an idempotency key, whose client waits for the answer. They are calls like those in the background, so
//! a second request with the same key gets the first answer on every node.

use std::time::Duration;

use muster_api::ErrorCode;
use muster_core::calls::{CallId, CallKind};
use muster_net::Body;
use muster_problem::ApiError;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::{CallResponse, Calls, Draft, missing_answer_reason};

/// What a request with an idempotency key gets.
#[derive(Debug)]
pub(crate) enum IdempotentAnswer {
    /// The answer to this request, and its body if that is too large to be kept.
    First(CallResponse, Option<Body>),
    /// The answer to an earlier request with the same key.
    Repeated(CallResponse),
}

/// Unregisters the waiting client when it is dropped.
struct WaiterGuard<'a>(&'a Calls, CallId);

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.waiting.lock().remove(&self.1);
    }
}

impl Calls {
    /// Runs a call and returns its answer, or that of the first call with the same key. `limit`: how long to wait.
    /// `is_accepted` is set once the request is a call of its own.
    pub(crate) async fn run_once(
        &self,
        draft: Draft,
        limit: Duration,
        is_accepted: &mut bool,
    ) -> Result<IdempotentAnswer, ApiError> {
        debug_assert_eq!(draft.kind, CallKind::Awaited);
        let id = draft.id;
        let end = Instant::now() + limit;
        let account = draft.request.account.clone();
        let (sender, receiver) = oneshot::channel();
        self.waiting.lock().insert(id, sender);
        let _waiting = WaiterGuard(self, id);
        loop {
            let accepted = self.accept(draft.clone()).await?;
            if accepted == id {
                *is_accepted = true;
                break;
            }
            // Without an answer, the first request did not reach the function, and this one takes its place.
            if let Some(answer) = self.ended(accepted, end).await? {
                return Ok(IdempotentAnswer::Repeated(answer));
            }
        }
        match timeout_at(end, receiver).await {
            Ok(Ok((mut answer, body))) => {
                // A client that reads slowly must not keep the memory that the answers of functions need.
                let moved = self.outgoing.take_over(&account, answer.body).await;
                answer.body = moved.map_err(|full| ApiError::MemoryFull(full.to_string()))?;
                Ok(IdempotentAnswer::First(answer, body))
            }
            // The call was cancelled, or the leader ended it because it considered this node down.
            Ok(Err(_)) | Err(_) => {
                let answer = self.ended(id, Instant::now()).await?;
                let gone =
                    || ApiError::Unavailable("the request did not reach the function: try again".into());
                answer.map(|answer| IdempotentAnswer::First(answer, None)).ok_or_else(gone)
            }
        }
    }

    /// The answer to a call, once it has ended. `None`: it was removed, because it did not reach the function.
    async fn ended(&self, id: CallId, end: Instant) -> Result<Option<CallResponse>, ApiError> {
        let mut changes = self.consensus.changes();
        loop {
            changes.mark_unchanged();
            let Some(call) = self.consensus.with_state(|state| state.calls.get(id)) else {
                return Ok(None);
            };
            if call.phase.is_ended() {
                let answer = self.answer(&call, &call.account).await?;
                let why = match answer {
                    Some(answer) => match answer.too_large() {
                        Some(why) => why,
                        None => return Ok(Some(answer)),
                    },
                    None => missing_answer_reason(&call),
                };
                let detail = format!("the invocation {id} has this key and no response: {why}");
                return Err(ApiError::NoAnswer(detail));
            }
            if !matches!(timeout_at(end, changes.changed()).await, Ok(Ok(()))) {
                return Err(ApiError::new(
                    ErrorCode::InvocationInProgress,
                    format!(
                        "the invocation {id} has the same idempotency key and has not ended yet: try again later"
                    ),
                ));
            }
        }
    }
}
