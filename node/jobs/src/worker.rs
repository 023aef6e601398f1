//! Runs the calls that the replicated state gives to this node.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::{HeaderMap, HeaderValue, Method, Response, Uri};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use hyper::body::Frame;
use muster_api::{InvocationState, headers};
use muster_blobs::Hold;
use muster_core::calls::{BrokenOff, Call, CallId, CallKind, Command, NextStep, Outcome, PROBLEM_MAX, Phase};
use muster_core::functions::Callee;
use muster_core::ids::{AccountName, NodeId};
use muster_core::references::Owner;
use muster_core::units::{Millis, Timestamp};
use muster_gateway::{AttemptResult, BackgroundRequest};
use muster_net::tasks::{Next, Retry, on_change};
use muster_net::{Body, BoxError};
use muster_outbound::retry_after;
use muster_util::random;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::commands::{self, ScheduledCommand};
use super::ending::Attempt;
use super::memory::{Memory, ReadError};
use super::message::{AnswerHead, Headers, RequestHead, decode, encode};
use super::pace::Sample;
use super::results::{Report, Reports};
use super::webhook::{post, refusal, signed};
use super::{AnswerWithStream, BODY_MAX, CallResponse, Calls, ContentError};

/// The pause before the end of an attempt is proposed again.
pub(super) const RETRY: Retry = Retry::every(Duration::from_millis(200));
/// The pause before a call is retried if its account has no memory left for it.
const FULL_PAUSE: Millis = Millis::from_secs(5);
/// How long a node with a quorum tries to store an answer before it gives it up, for example because the disks are full.
const STORE_LIMIT: Duration = Duration::from_secs(60);
/// The same if a client waits for the answer. The client gets it in any case.
const AWAITED_STORE_LIMIT: Duration = Duration::from_secs(1);
const STORE_RETRY: Retry = Retry::doubling(RETRY.pause(), Duration::from_secs(2));
/// How long a call waits here for a limit, before others of its function get their turn.
const LIMITED_MAX: Duration = Duration::from_secs(60);
/// A longer pause is not waited for here.
const LIMITED_PAUSE_MAX: Duration = Duration::from_secs(5);

/// An attempt that has ended at `now`, and what follows it.
struct Tried {
    attempt: Attempt,
    request: Option<(RequestHead, Bytes)>,
    now: Timestamp,
    after: NextStep,
}

impl Calls {
    /// Never returns. When this is dropped, all attempts are interrupted.
    pub(crate) async fn work(self, reports: Reports) {
        let calls = Arc::new(self);
        let mut running: BTreeMap<(CallId, u32), AbortOnDropHandle<()>> = BTreeMap::new();
        on_change(calls.consensus.changes(), async move || {
            let state = calls.consensus.cluster_state();
            let own = calls.own;
            let assigned = state.calls.running_on(own.node);
            let assigned =
                assigned.filter(|(_, call)| matches!(call.phase, Phase::Running { on, .. } if on == own));
            let keep_or_begin = |(id, call): (CallId, &Arc<Call>)| {
                let task = running.remove(&(id, call.attempts)).unwrap_or_else(|| {
                    let calls = Arc::clone(&calls);
                    let call = Arc::clone(call);
                    let reports = reports.clone();
                    AbortOnDropHandle::new(tokio::spawn(async move {
                        let _stopping = reports.send(calls.run(id, &call).await);
                    }))
                });
                ((id, call.attempts), task)
            };
            // This drops the attempts that have ended, were cancelled, or belong to another node now.
            running = assigned.map(keep_or_begin).collect();
            Next::Change
        })
        .await;
    }

    /// Makes one attempt.
    async fn run(&self, id: CallId, call: &Call) -> Report {
        // If this attempt is interrupted, the waiting client learns it at once.
        let client = self.waiting.lock().remove(&id);
        let tried = self.try_until_admitted(id, call).await;
        if call.is_job() {
            let served = match &tried {
                Some(tried) if tried.attempt.is_served_here => tried.attempt.ran,
                _ => None,
            };
            self.pace.lock().record(
                &call.function,
                served.map_or(Sample::Unserved, Sample::Served),
                Instant::now(),
            );
        }
        let Some(tried) = tried else {
            let command = Command::Release { call: id, attempt: call.attempts, is_lost: false };
            return Report {
                command,
                claims: None,
                jobs_ahead: 0,
                may_wait: false,
                files: Vec::new(),
                client: None,
            };
        };
        let (command, files) = Box::pin(self.conclude(id, call, &tried)).await;
        if tried.after == NextStep::Dead && call.is_job() {
            let _unheard = self.died.send((id, tried.attempt.instance));
        }
        let is_busy = self.pace.lock().is_busy(&call.function);
        Report {
            command,
            claims: call.is_job().then(|| call.function.clone()),
            jobs_ahead: if call.is_ahead() { tried.attempt.jobs_ahead } else { 0 },
            may_wait: is_busy && self.consensus.with_state(|state| state.may_end_late(call)),
            files,
            client: client.map(|client| (client, tried.attempt)),
        }
    }

    /// `None` if the job was assigned ahead, and has got no slot here.
    async fn try_until_admitted(&self, id: CallId, call: &Call) -> Option<Tried> {
        let began = Instant::now();
        loop {
            let length = usize::try_from(call.request.bytes()).unwrap_or(usize::MAX);
            let reserved = match self.running.reserve(&call.account, length).await {
                Ok(reserved) => reserved,
                // Calls of other accounts get the slot meanwhile.
                Err(full) => {
                    let now = self.consensus.now();
                    let after = match call.kind {
                        CallKind::Awaited => NextStep::Remove,
                        _ => NextStep::Postpone { due: now + FULL_PAUSE },
                    };
                    return Some(Tried {
                        attempt: Attempt::failed(full.to_string()),
                        request: None,
                        now,
                        after,
                    });
                }
            };
            let request = self.contents.read(&call.request).await.and_then(|stored| {
                decode(&match reserved {
                    Some(reserved) => reserved.hold(stored),
                    None => stored,
                })
            });
            let attempt = match &request {
                Ok((head, body)) => self.attempt(id, call, head, body.clone()).await?,
                Err(problem) => Attempt::failed(problem.to_string()),
            };
            let now = self.consensus.now();
            let after = if attempt.is_final {
                NextStep::Dead
            } else {
                self.consensus
                    .with_state(|state| state.after_attempt(call, attempt.result(), now, random::id()))
            };
            let pause = attempt.retry_after.filter(|pause| {
                matches!(after, NextStep::Postpone { .. })
                    && !call.is_ahead()
                    && *pause <= LIMITED_PAUSE_MAX
                    && began.elapsed() < LIMITED_MAX
            });
            let Some(pause) = pause else {
                return Some(Tried { attempt, request: request.ok(), now, after });
            };
            // Otherwise all waiting calls would be tried and postponed in turn, each with two changes of the state.
            drop(request);
            sleep(pause).await;
        }
    }

    /// Stores the response and its deliveries. Returns the command that ends the attempt, and the guards of its files.
    async fn conclude(&self, id: CallId, call: &Call, tried: &Tried) -> (Command, Vec<Arc<Hold>>) {
        let Tried { ref attempt, ref request, now, after } = *tried;
        self.attempts.count(after);
        let mut answer = None;
        let mut held = None;
        if let Some(made) = &attempt.answer {
            let limit =
                if matches!(call.kind, CallKind::Awaited) { AWAITED_STORE_LIMIT } else { STORE_LIMIT };
            let store = || self.contents.keep(encode(&made.head, &made.body));
            match store_with_retries(store, || self.consensus.has_quorum(), limit).await {
                Ok((content, file)) => (answer, held) = (Some(content), file),
                Err(error) => {
                    tracing::warn!(call = %id, %error, "the response of an async invocation could not be kept")
                }
            }
        }
        // The answer must be delivered, so this is retried until it works or the node stops.
        let prepare = || self.follow_ups(id, call, request.as_ref(), attempt, after);
        let failed =
            |error: ContentError| tracing::debug!(call = %id, %error, "a callback could not be prepared yet");
        let (follow_ups, mut files) = RETRY.until_ok(prepare, failed).await;
        let problem = attempt.problem.as_ref().map(|problem| problem.chars().take(PROBLEM_MAX).collect());
        let status = attempt.answer.as_ref().map(|answer| answer.head.status);
        let outcome = Outcome { at: now, status, problem, answer };
        let broken_off = attempt.broken_off;
        let ran = attempt.run_time();
        files.extend(held);
        (
            Command::End {
                call: id,
                attempt: call.attempts,
                outcome,
                next: after,
                follow_ups,
                broken_off,
                ran,
            },
            files,
        )
    }

    async fn attempt(&self, id: CallId, call: &Call, head: &RequestHead, body: Bytes) -> Option<Attempt> {
        let recipient = self.consensus.with_state(|state| {
            match state.misdirected(call).or_else(|| state.why_held(call)) {
                Some(problem) => Err(problem),
                None => Ok(state.recipient_of(call)),
            }
        });
        let is_late = self.consensus.now() > self.consensus.with_state(|state| state.call_deadline(call));
        Some(match recipient {
            Err(problem) => Attempt::failed(problem),
            Ok(_) if is_late => Attempt::failed("its deadline passed before it could begin".to_owned()),
            Ok(_) if call.is_callback() => Box::pin(self.deliver(id, call, head, body)).await,
            Ok(recipient) => match self.consensus.with_state(|state| ScheduledCommand::of(state, call)) {
                Some(command) => Box::pin(self.run_command(id, call, command)).await,
                None if let Some(ended) = commands::removed(call, head) => ended,
                None => self.invoke(id, call, recipient, head, body).await?,
            },
        })
    }

    async fn invoke(
        &self,
        id: CallId,
        call: &Call,
        recipient: Owner,
        head: &RequestHead,
        body: Bytes,
    ) -> Option<Attempt> {
        let Ok(method) = head.method.parse::<Method>() else {
            return Some(Attempt::failed("the stored request is damaged".to_owned()));
        };
        let Ok(target) = head.target.parse::<Uri>() else {
            return Some(Attempt::failed("the stored request is damaged".to_owned()));
        };
        let mut headers = HeaderMap::from(&head.headers);
        let invocation = id.to_string();
        let call_id = HeaderValue::try_from(&invocation).expect("an id is printable ASCII");
        // A function that gets the answer of another one sees the id of that call.
        if call.kind == CallKind::Destination {
            headers.entry("x-call-id").or_insert(call_id);
        } else {
            headers.insert("x-call-id", call_id);
        }
        // A function that was created again numbers its versions anew.
        let created_at =
            self.consensus.with_state(|state| Some(state.functions.get(call.function.as_str())?.created_at));
        let accepted = head.version.filter(|_| created_at <= Some(call.accepted_at));
        let version = self.consensus.with_state(|state| {
            let number = state.message_version(call, random::id()).or(accepted)?;
            let function = state.functions.get(call.function.as_str());
            if function.is_some_and(|it| it.shares_instance_with(number)) { None } else { Some(number) }
        });
        let request = BackgroundRequest {
            account: call.account.clone(),
            callee: Callee { function: call.function.clone(), version, tenant: call.tenant().cloned() },
            recipient,
            method,
            target,
            headers,
            is_anonymous: head.is_anonymous,
        };
        let (start, waiter) = self.start(id, call);
        let attempt = pin!(async {
            let attempted = if call.is_ahead() {
                self.gateway.attempt_ahead(&invocation, request, body, waiter).await?
            } else {
                Box::pin(self.gateway.attempt(&invocation, request, body, waiter)).await
            };
            Some(self.read_attempt(call, attempted).await)
        });
        let (attempt, ran) = start.watch(attempt).await;
        Some(Attempt { ran, ..attempt? })
    }

    async fn read_attempt(&self, call: &Call, attempted: AttemptResult) -> Attempt {
        let retry_after = attempted.retry_after();
        let failure = attempted.failure;
        let received = attempted.response.headers();
        let header = |name| received.get(name).and_then(|value| value.to_str().ok());
        let host = header(headers::NODE).and_then(|node| node.parse().ok()).map(NodeId);
        let instance = header(headers::INSTANCE).and_then(|instance| instance.parse().ok());
        let broken_off = |has_crashed: bool| {
            let crashed = if has_crashed { instance } else { None };
            call.is_job().then_some(BrokenOff { host, crashed })
        };
        let mut collected = collect(attempted.response, &call.account, &self.answers).await;
        // A job has not ended before its response has, even if that is too large to be kept.
        if let Ok((_, rest)) = &mut collected
            && let Some(rest) = rest.take_if(|_| call.is_job())
            && let Err(error) = discard(rest).await
        {
            collected = Err(error);
        }
        match collected {
            Ok((answer, body)) => {
                let not_started = failure == Some(InvocationState::NotStarted);
                Attempt {
                    problem: failure.map(|_| problem_of(&answer)),
                    answer: Some(answer),
                    not_started,
                    is_final: false,
                    instance: None,
                    retry_after,
                    broken_off: if failure.is_some() && !not_started {
                        broken_off(attempted.has_crashed)
                    } else {
                        None
                    },
                    body: Mutex::new(body),
                    ran: None,
                    is_served_here: failure.is_none() && host == Some(self.own.node),
                    jobs_ahead: attempted.jobs_ahead,
                }
            }
            Err(ReadError::NoMemory(full)) => {
                Attempt { broken_off: broken_off(false), ..Attempt::failed(full.to_string()) }
            }
            // Through another node, a timeout looks the same as a crash.
            Err(ReadError::Body(error)) => Attempt {
                broken_off: broken_off(true),
                ..Attempt::failed(format!("the function's response is truncated: {error}"))
            },
        }
    }

    /// Sends an answer to a URL.
    async fn deliver(&self, id: CallId, call: &Call, head: &RequestHead, body: Bytes) -> Attempt {
        if let Err(error) = self.webhook_secret(&call.account).await {
            return Attempt::failed(format!("the callback could not be signed: {error}"));
        }
        let now = self.consensus.now();
        let mut headers = HeaderMap::from(&head.headers);
        headers.extend(self.consensus.with_state(|state| {
            let secrets = state.calls.webhook_secrets.get(&call.account);
            signed(&id.to_string(), &body, secrets.into_iter().flat_map(|secrets| secrets.valid(now)))
        }));
        let _turn = self.deliveries.acquire(&call.account, 1).await;
        let response = match post(&head.target, headers, body, &self.egress()).await {
            Ok(response) => response,
            Err(problem) => return Attempt::failed(problem),
        };
        let retry_after = retry_after(response.headers());
        let status = response.status();
        let problem = (!status.is_success()).then(|| refusal(&head.target, status));
        // What receivers write is not kept.
        let head = AnswerHead { status: status.as_u16(), headers: Headers::default(), is_cut: false };
        Attempt {
            answer: Some(CallResponse { head, body: Bytes::new() }),
            problem,
            retry_after,
            ..Attempt::default()
        }
    }
}

/// The detail of a problem document.
fn problem_of(answer: &CallResponse) -> String {
    let problem = serde_json::from_slice::<muster_api::Problem>(&answer.body);
    problem.map_or_else(|_| format!("status {}", answer.head.status), |problem| problem.detail)
}

/// Reads a whole response. A body that is too large to be kept is returned as a stream.
async fn collect(
    response: Response<Body>,
    account: &AccountName,
    memory: &Memory,
) -> Result<AnswerWithStream, ReadError<BoxError>> {
    let (head, mut body) = response.into_parts();
    let status = head.status.as_u16();
    let headers = Headers::from(&head.headers);
    let (read, is_cut) = memory.read(Some(account), &mut body, BODY_MAX).await?;
    let head = AnswerHead { status, headers, is_cut };
    if !is_cut {
        return Ok((CallResponse { head, body: read }, None));
    }
    let first = stream::iter([Ok(Frame::data(read))]);
    let body = Body::stream(StreamBody::new(first.chain(BodyStream::new(body))));
    Ok((CallResponse { head, body: Bytes::new() }, Some(body)))
}

/// Reads a body to its end without keeping it.
async fn discard(mut body: Body) -> Result<(), ReadError<BoxError>> {
    while body.frame().await.transpose().map_err(ReadError::Body)?.is_some() {}
    Ok(())
}

/// Repeats `store` until it works, or the pauses add up to `limit`. Time without a quorum does not count, because the call
/// cannot end then anyway.
async fn store_with_retries<T, F>(
    store: impl Fn() -> F,
    has_quorum: impl Fn() -> bool,
    limit: Duration,
) -> Result<T, ContentError>
where
    F: Future<Output = Result<T, ContentError>>,
{
    let mut retry = STORE_RETRY;
    let mut left = limit;
    loop {
        let stored = store().await;
        if stored.is_ok() || left.is_zero() && has_quorum() {
            return stored;
        }
        let pause = retry.fail();
        if has_quorum() {
            left = left.saturating_sub(pause);
        }
        sleep(pause).await;
    }
}

#[cfg(test)]
mod tests {
    use super::super::memory::SHORT_WAIT;
    use super::*;

    #[tokio::test]
    async fn an_answer_that_is_too_large_to_keep_reaches_its_client() {
        for (chunks, is_cut) in [(6, false), (9, true)] {
            let chunk = Bytes::from(vec![7; 1 << 20]);
            let frames =
                stream::iter((0..chunks).map(move |_| Ok::<_, BoxError>(Frame::data(chunk.clone()))));
            let response = Response::new(Body::stream(StreamBody::new(frames)));
            let account = AccountName::new("alice").unwrap();
            let (answer, body) = collect(response, &account, &Memory::new(SHORT_WAIT)).await.unwrap();
            assert_eq!((answer.head.is_cut, answer.too_large().is_some()), (is_cut, is_cut));
            let whole = match body {
                Some(body) => body.collect().await.unwrap().to_bytes(),
                None => answer.body,
            };
            assert_eq!(whole.len(), chunks << 20);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_outlasts_a_lost_quorum_and_a_disk_that_is_briefly_full() {
        for (quorum_from_s, works_from_s, is_kept) in [(0, 30, true), (600, 630, true), (0, 90, false)] {
            let began = Instant::now();
            let has_passed = |seconds| began.elapsed() >= Duration::from_secs(seconds);
            let store = || async { has_passed(works_from_s).then_some(()).ok_or(ContentError::NoFiles) };
            let stored = store_with_retries(store, || has_passed(quorum_from_s), STORE_LIMIT).await;
            assert_eq!(stored.is_ok(), is_kept, "storing works after {works_from_s} s");
        }
    }
}
