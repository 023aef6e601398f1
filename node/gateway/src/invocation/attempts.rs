//! Runs the attempts of an invocation: one, and more if a retry is safe.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use http::Response;
use muster_api::InvocationState;
use muster_core::mutant;
use tokio::time::Instant;

use super::background_request::Waiter;
use super::permits::RequestPermits;
use super::routing::{GUESSES_MAX, Route};
use super::{Invocation, Origin};
use crate::error::{ErrorKind, InvocationError, SOON_S};
use crate::gateway::Gateway;
use crate::proxy::attempt::{Attempt, Message};
use crate::proxy::forward::forward;
use crate::proxy::request_body::RequestBody;
use crate::proxy::response_body::ResponseBody;
use crate::queue::pool::Slot;
use crate::queue::pool::choice::Scope;
use crate::queue::pool::flight::Flight;
use crate::remote::client::Destination;

/// How often an idempotent function may run for one invocation.
const RUNS_MAX: u32 = 3;

/// What applies to one attempt.
struct Terms {
    deadline: Instant,
    may_retry: bool,
    is_limited: bool,
}

impl Invocation<'_> {
    /// `wait` is set to the time from when the request was first queued until it got its last slot, or gave up.
    pub(super) fn serve(
        &self,
        held: &mut RequestPermits,
        wait: &mut Option<Duration>,
    ) -> impl Future<Output = Result<Response<ResponseBody>, InvocationError>> {
        self.serve_in(None, held, wait)
    }

    /// Like [`serve`](Self::serve). The first attempt uses `slot`, if there is one.
    pub(super) async fn serve_in(
        &self,
        slot: Option<Box<Slot>>,
        held: &mut RequestPermits,
        wait: &mut Option<Duration>,
    ) -> Result<Response<ResponseBody>, InvocationError> {
        let mut earlier = None;
        self.attempt_until_served(slot, held, wait, &mut earlier).await.map_err(|error| error.after(earlier))
    }

    /// `earlier` is set to the state after attempts that were followed by another.
    async fn attempt_until_served(
        &self,
        slot: Option<Box<Slot>>,
        held: &mut RequestPermits,
        wait: &mut Option<Duration>,
        earlier: &mut Option<InvocationState>,
    ) -> Result<Response<ResponseBody>, InvocationError> {
        let mut queued_at: Option<Instant> = None;
        let mut guesses = GUESSES_MAX;
        let mut runs = 0;
        let mut deadline = self.deadline;
        let mut may_move = self.job().is_some();
        let mut chosen = slot.map(|slot| {
            let flight = self.pool.track(&slot);
            (Route::Slot(*slot), flight)
        });
        loop {
            let (route, flight) = match chosen.take() {
                Some(chosen) => chosen,
                None => {
                    let asked_at = queued_at.map(|_| Instant::now());
                    let route = self.route(&mut queued_at, &mut guesses).await;
                    // Otherwise it could start too late to finish, and be charged for a 504.
                    deadline += asked_at.or(queued_at).map_or(Duration::ZERO, |since| since.elapsed());
                    *wait = Some(queued_at.map_or(Duration::ZERO, |since| since.elapsed()));
                    route?
                }
            };
            if let Origin::Background { waiter, .. } = &self.caller.origin {
                let (Waiter::Client(may_send) | Waiter::Nobody { may_send, .. }) = waiter;
                if !may_send.clone().await {
                    let detail = "no leader has recorded that the function gets the request; retry it";
                    return Err(InvocationError::not_started(ErrorKind::NoQuorum, detail).retry_after(SOON_S));
                }
                self.check_again()?;
            }
            let Some(body) = self.request.payload.body() else {
                // An attempt that failed has read a part of a streamed body, which cannot be sent again.
                let detail = "the slot was withdrawn while the request was being forwarded; retry it";
                return Err(InvocationError::not_started(ErrorKind::NoCapacity, detail).retry_after(SOON_S));
            };
            // A job has retries of its own, which wait until the earlier work has stopped.
            let is_repeatable = self.spec.idempotent && self.job().is_none();
            let may_retry = is_repeatable && self.request.payload.is_replayable() && runs + 1 < RUNS_MAX;
            held.set_sent(true);
            let terms = Terms { deadline, may_retry, is_limited: held.limited.is_some() };
            let error = match self.attempt(route, flight, queued_at, terms, body).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            let is_safe = match error.state {
                InvocationState::NotStarted => true,
                state @ (InvocationState::Started | InvocationState::Unknown) => {
                    runs += 1;
                    if *earlier != Some(InvocationState::Started) {
                        *earlier = Some(state);
                    }
                    may_retry || mutant!("retry-after-start")
                }
            };
            held.set_sent(false);
            // Another job has the instance to itself.
            if error.kind == ErrorKind::NoCapacity && is_safe && std::mem::take(&mut may_move) {
                chosen = Box::pin(self.choose(Scope::Elsewhere, &mut 1)).await;
            }
            if error.kind != ErrorKind::Broken && chosen.is_none() || !is_safe {
                return Err(error);
            }
            self.gateway.metrics.retries.fetch_add(1, Relaxed);
            tracing::debug!(invocation = %self.id, detail = error.detail, "retrying");
        }
    }

    async fn attempt(
        &self,
        route: Route,
        mut flight: Flight<'_>,
        queued_at: Option<Instant>,
        Terms { deadline, may_retry, is_limited }: Terms,
        body: RequestBody,
    ) -> Result<Response<ResponseBody>, InvocationError> {
        let Gateway { remote, metrics, .. } = &**self.gateway;
        if let Some(recording) = &self.recording {
            recording.sent();
        }
        let job = self.job();
        let mut attempt = Attempt {
            invocation: self.id,
            billing: self.billing(may_retry),
            queued_at,
            deadline: job.map_or(deadline, |job| Instant::now() + job.limit),
            streaming: self.streaming(is_limited),
            client: self.caller.connection().cloned(),
            version: self.callee.version,
            job,
            affinity: self.spec.traffic.affinity.as_ref(),
        };
        let message = Message {
            method: &self.request.method,
            target: &self.request.target,
            headers: &self.request.headers,
            lines: Some(&self.request.lines),
            body,
            accepts_trailers: self.request.accepts_trailers,
            upgrade: self.request.upgrade.as_deref(),
            hints_to: if self.request.accepts_hints {
                self.caller.connection().map(|client| &**client)
            } else {
                None
            },
        };
        let to = match route {
            Route::Slot(Slot::Local(slot)) => {
                attempt.billing.reserve(&*self.gateway.control);
                let result = forward(self.gateway, slot, attempt, message).await;
                flight.end(&result);
                return result;
            }
            Route::Slot(Slot::Remote(slot)) => {
                let (node, token) = slot.into_token();
                Destination { node, token: Some(token), wait_key: self.wait_key() }
            }
            Route::Slot(Slot::AtHost(node)) => Destination { node, token: None, wait_key: self.wait_key() },
            // Another target may have a free slot.
            Route::Node(node) if flight.accepts.is_some() => {
                Destination { node, token: None, wait_key: None }
            }
            Route::Node(node) => Destination { node, token: None, wait_key: self.wait_key() },
        };
        let awaited = Arc::clone(&remote.awaited);
        // Boxed, so that the future of an attempt on this node stays small.
        let mut result =
            muster_net::boxed(|| remote.invoke(to, attempt, message, &mut flight, metrics)).await;
        flight.end(&result);
        if let Ok(response) = &mut result {
            response.body_mut().count_in(if self.caller.is_background() {
                awaited
            } else {
                Arc::clone(&remote.streams)
            });
        }
        result
    }
}
