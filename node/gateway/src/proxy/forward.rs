//! Forwards a request to an instance on this node.
//!
//! The futures of rare steps are boxed, so that the future of every request stays small.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::Duration;

use http::header::{CONNECTION, CONTENT_LENGTH, HOST, TE, UPGRADE};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, Version};
use muster_core::ids::AccountName;
use muster_core::with_causes;
use muster_http1::Upload;
use muster_net::{BoxError, ClientConnection};

use tokio::time::Instant;

use crate::error::{ErrorKind, InvocationError, Location};
use crate::gateway::Gateway;
use crate::headers::header_value::printable;
use crate::headers::{self, ACCOUNT, EXCEPTION, INVOCATION_ID, OptionalHeaders, WAKE};
use crate::instance::Instance;
use crate::instance::ahead::{LEFT_MS, MAY_WAIT, Report};
use crate::instance::h2c::H2cClient;
use crate::instance::sessions::Session;
use crate::limits::{Interruption, Limits};
use crate::proxy::attempt::{Attempt, Message};
use crate::proxy::counted::CountedRequest;
use crate::proxy::direct_call;
use crate::proxy::h2c_response::H2cResponse;
use crate::proxy::held::{HeldResponse, await_head};
use crate::proxy::incoming::Incoming;
use crate::proxy::instance_call::{InstanceCall, InstanceResponse};
use crate::proxy::job::{RECORDING_TIME, begin_job, require_lease};
use crate::proxy::metering::{AttemptMeter, Outcome};
use crate::proxy::progress::Progress;
use crate::proxy::request_body::{RequestBody, StreamedBody};
use crate::proxy::response_body::ResponseBody;
use crate::proxy::tcp;
use crate::proxy::tunnel::Upgrade;
use crate::proxy::turn;
use crate::queue::instances::Instances;
use crate::queue::pool::SlotGuard;
use crate::running::Tab;

/// How long an instance gets no requests after it refused a connection.
pub(super) const AVOID_FOR: Duration = Duration::from_millis(100);

/// Sends the request to the slot's instance. The slot is free when the function has finished.
pub(crate) async fn forward(
    gateway: &Gateway,
    slot: SlotGuard,
    mut attempt: Attempt<'_>,
    mut message: Message<'_>,
) -> Result<Response<ResponseBody>, InvocationError> {
    let node = gateway.config.node;
    let instances = &gateway.instances;
    let instance = Arc::clone(&slot.instance);
    let was_queued_for_it = attempt.queued_at.is_some_and(|since| since < instance.ready_at);
    let cold_start = was_queued_for_it && !instance.adopted;
    let location = Location { node, instance: instance.id, version: instance.version, cold_start };
    let may_wait = instance.reloads.is_some() && turn::may_wait(&attempt, &message);
    let mut turn = None;
    let channel = direct_call::channel(&instance, &message);
    if let Some(pipeline) = &instance.pipeline {
        let is_whole = message.body.whole().is_some();
        turn = Some(turn::take(pipeline, &attempt, may_wait && channel.is_some(), is_whole).await?);
    }
    let is_behind = turn.as_ref().is_some_and(|turn| turn.is_behind);
    let mut job = None;
    if let Some(timed) = attempt.job {
        job = Some(Box::pin(begin_job(gateway, &instance, timed)).await?);
        attempt.deadline = Instant::now() + timed.limit;
        require_lease(gateway, &mut attempt.streaming);
    }
    instance.note_deadline(attempt.deadline);
    let mut limits = Limits::new(attempt.deadline, Arc::clone(&instance.removal));
    if job.is_some() {
        limits.allow_recording(RECORDING_TIME);
        // The other node reads at once, and may have to wait beyond the deadline.
        attempt.client = None;
    }
    let mut counted = None;
    let mut tally = None;
    if instance.units.is_some() {
        let preparing =
            CountedRequest::prepare(gateway, &instance, &attempt.billing, &mut message, &mut limits);
        (counted, tally) = Some(Box::pin(preparing).await.map_err(|error| error.at(location))?).unzip();
    }
    let idle = attempt.streaming.idle;
    let mut message =
        Message { headers: counted.as_ref().map_or(message.headers, |it| &it.headers), ..message };
    // Before metering starts, so that callers are not billed for it.
    let mut has_woken = !cold_start && attempt.queued_at.is_some_and(|since| instance.woke_since(since));
    if instance.may_be_paused() {
        has_woken |=
            Box::pin(resume(instances, &slot, &mut limits)).await.map_err(|error| error.at(location))?;
    }

    if instance.barrier.is_some() {
        // Early hints would leave without a wait.
        message.hints_to = None;
    }
    let streamed = message.body.streamed().cloned();
    let upgrade = message.upgrade;
    let billing = attempt.billing;
    let note_response = |headers: &mut HeaderMap| {
        location.write_with(&instance.id_text, headers);
        headers.insert(INVOCATION_ID, printable(attempt.invocation));
        if has_woken {
            headers.insert(WAKE, HeaderValue::from_static("true"));
        }
        if cold_start {
            instances.metrics.cold_starts.fetch_add(1, Relaxed);
        }
    };
    if instance.is_tcp || upgrade.is_some_and(Upgrade::is_tcp) {
        let port = tcp::open::port_of(message.target.query());
        let opened =
            Box::pin(tcp::open::open(instances, slot, upgrade.cloned(), port, billing, cold_start, limits))
                .await;
        let mut response = opened.map_err(|error| error.at(location))?;
        note_response(response.headers_mut());
        return Ok(response);
    }
    let caller = billing.caller().cloned();
    // An invocation whose result is kept has retries of its own, or must run only once. A copy that the adapter
    // returned would hide that the first may have started.
    let is_safe = message.method.is_safe() && !billing.is_result_kept && !may_wait;
    let run = instances.runs.begin(&billing.function, instance.id, attempt.invocation);
    let tab = Arc::new(Tab::new(billing, &instance, attempt.deadline, tally));
    let tabs = gateway.tabs.local().clone();
    let mut meter = Box::new(AttemptMeter::new(tabs, Arc::clone(&tab), slot, cold_start, &message.body));
    let may_return = may_wait || channel.is_some();
    meter.job = job;
    meter.run = run;
    meter.turn = turn;
    meter.may_return = may_return;
    meter.sold = counted.as_ref().and_then(|counted| counted.sold.clone());
    let reuse = instance.connections.reuse;
    let is_last = !reuse.allows_request(caller.is_none(), message.body.whole().map(|body| &body[..]));
    let is_through_adapter = instance.direct.is_some() && channel.is_none();
    let request = InstanceRequest {
        instance: &instance,
        caller: caller.as_ref(),
        invocation: attempt.invocation,
        protocol: upgrade.map(|upgrade| &upgrade.protocol),
        closes: is_last && !instance.connections.is_shared(),
        is_safe,
        may_wait,
        shows_exception: is_through_adapter && meter.may_show_exception(&*gateway.control),
        deadline: attempt.deadline,
        head_max_bytes: instances.config.upstream_head_max_bytes,
        began: tab.began,
    };
    if is_behind {
        instances.metrics.sent_ahead.fetch_add(1, Relaxed);
    }
    instance.health.sent();
    let sent = match (&instance.h2c, channel) {
        (None, Some(channel)) => {
            let sent = direct_call::send(channel, &request, message, meter);
            direct_call::receive(sent, &*gateway.control, &mut limits).await
        }
        (None, None) => {
            let is_reusable = !is_last && reuse.allows_method(message.method);
            let instance = Arc::clone(&instance);
            let caller = caller.clone();
            let call = InstanceCall::new(instance, meter, caller, attempt.deadline, is_reusable);
            let sent = request.send(message, call, &mut limits).await;
            sent.map(|response| response.map(Incoming::Instance))
        }
        (Some(client), _) => {
            let sent = Box::pin(request.send_h2c(client, message, *meter, &mut limits)).await;
            sent.map(|response| response.map(|body| Incoming::H2c(Box::new(body))))
        }
    };
    if may_return
        && sent
            .as_ref()
            .is_ok_and(|response| Report::of(response.status(), response.headers()) == Some(Report::Returned))
    {
        instances.metrics.returned.fetch_add(1, Relaxed);
        return Err(turn::busy());
    }
    if let Some(is_dropped) = sent.as_ref().map_or_else(|failure| failure.is_dropped(), |_| Some(false)) {
        instance
            .health
            .set_dropped(is_dropped && streamed.as_deref().and_then(StreamedBody::error).is_none());
    }
    let response = sent.map_err(|failure| failure.into_error(streamed.as_deref(), is_behind).at(location))?;
    if let Some(body) = &streamed {
        body.answer_began();
    }

    let (mut head, mut incoming) = response.into_parts();
    if let Some(counted) = &counted {
        let screening =
            Box::pin(counted.response(&mut head, incoming, &instance, Arc::clone(&tab), idle, &mut limits));
        incoming = screening.await.map_err(|error| error.at(location))?;
    }
    tab.begin_response();
    if let Some(session) = attempt.affinity.and_then(|affinity| Session::of_response(affinity, &head.headers))
    {
        instance.sessions.insert(session, ());
    }
    // The client's connection has a version of its own.
    head.version = Version::HTTP_11;
    let is_upgrade = head.status == StatusCode::SWITCHING_PROTOCOLS;
    let protocol = if is_upgrade { head.headers.get(UPGRADE).cloned() } else { None };
    let has_exception = head.status == StatusCode::INTERNAL_SERVER_ERROR
        && instance.direct.is_some()
        && head.headers.contains_key(EXCEPTION);
    headers::strip_from_function(&mut head.headers);
    if has_exception {
        head.headers.insert(EXCEPTION, HeaderValue::from_static("true"));
    }
    headers::buffering::mark_stream(&mut head.headers);
    headers::announce_grpc_trailers(&mut head.headers);
    note_response(&mut head.headers);
    if is_upgrade && let Some(barrier) = &instance.barrier {
        let waiting = Box::pin(await_head(&**barrier, &mut incoming, &mut limits));
        waiting.await.map_err(|error| error.at(location))?;
    }
    // It is large, so it is made after the last wait.
    let progress = || {
        let mut progress = Progress::new(attempt.streaming, attempt.deadline, tab.billing.is_result_kept);
        progress.tab = Some(tab);
        progress
    };
    if is_upgrade
        && let Incoming::Instance(body) = &mut incoming
        && let Some((mut upgraded, upgrade)) = body.upgrade().zip(upgrade)
    {
        let Some(protocol) = protocol.filter(|protocol| upgrade.offers(protocol)) else {
            if let Some(meter) = &mut upgraded.finish.meter {
                meter.sent = true;
                meter.end_in_background(Outcome::Failed);
            }
            let detail = "the function changed to a protocol that the client did not ask for";
            return Err(InvocationError::started(ErrorKind::Broken, detail).at(location));
        };
        Upgrade::write(protocol, &mut head.headers);
        upgrade.clone().connect_instance(upgraded, &instance, limits, progress());
        return Ok(Response::from_parts(head, ResponseBody::empty()));
    }
    if let Some(barrier) = &instance.barrier {
        let holding = Box::pin(HeldResponse::begin(barrier, incoming, &mut limits));
        incoming = holding.await.map_err(|error| error.at(location))?;
    }
    Ok(Response::from_parts(head, ResponseBody::new(incoming, limits, progress(), attempt.client)))
}

/// Resumes the instance if it is paused. Returns whether that woke it.
async fn resume(
    instances: &Instances,
    slot: &SlotGuard,
    limits: &mut Limits,
) -> Result<bool, InvocationError> {
    let resuming = slot.instance.resume(&instances.metrics);
    let (kind, detail) = match limits.apply(resuming).await {
        Ok(Ok(has_woken)) => return Ok(has_woken),
        Ok(Err(error)) => {
            slot.avoid_instance(AVOID_FOR);
            (ErrorKind::Broken, format!("the function's instance was paused and cannot be resumed: {error}"))
        }
        Err(Interruption::Removed) => (ErrorKind::Broken, "the function's instance was removed".to_owned()),
        Err(Interruption::Deadline) => {
            (ErrorKind::Deadline, "the function's instance was not resumed before the deadline".to_owned())
        }
    };
    Err(InvocationError::not_started(kind, detail))
}

/// What an instance gets in addition to the client's request.
pub(super) struct InstanceRequest<'a> {
    pub(super) instance: &'a Arc<Instance>,
    /// `None` if the caller is anonymous.
    pub(super) caller: Option<&'a AccountName>,
    pub(super) invocation: &'a str,
    /// The protocol that the client wants to speak.
    protocol: Option<&'a HeaderValue>,
    /// Whether the server must close the connection after its answer, and so read no further request.
    closes: bool,
    /// Whether it may be sent twice (RFC 9110, section 9.2.1).
    is_safe: bool,
    may_wait: bool,
    shows_exception: bool,
    pub(super) head_max_bytes: usize,
    began: Instant,
    pub(super) deadline: Instant,
}

type SendError = Box<muster_http1::SendError<RequestBody, InstanceCall>>;

/// Why an instance gave no answer.
pub(super) enum Failure {
    Unreachable(io::Error, Box<InstanceCall>),
    Broken(SendError),
    /// An exchange over HTTP/2 or a direct connection broke, and its metering has ended.
    Lost {
        was_sent: bool,
        detail: &'static str,
    },
    Unrecorded(BoxError),
    /// With the exchange, if there was one.
    Removed(Option<SendError>),
    Deadline {
        was_sent: bool,
    },
}

impl InstanceRequest<'_> {
    async fn send(
        &self,
        message: Message<'_>,
        mut call: InstanceCall,
        limits: &mut Limits,
    ) -> Result<Response<Box<InstanceResponse>>, Failure> {
        let Message { method, target, headers, lines, body, accepts_trailers, hints_to, .. } = message;
        let connections = &self.instance.connections;
        let host = (!headers.contains_key(HOST)).then(|| connections.address().to_string());
        let connection = match self.protocol {
            Some(_) => Some(&b"upgrade"[..]),
            None => self.closes.then_some(&b"close"[..]),
        };
        // Rounded up, so that the caller gets the node's error and not the adapter's.
        let left_ms = || (self.deadline.saturating_duration_since(self.began).as_millis() + 1).to_string();
        let left_ms = self.instance.direct.is_some().then(left_ms);
        let added = OptionalHeaders::new([
            (ACCOUNT, self.caller.map(|account| account.as_str().as_bytes())),
            (INVOCATION_ID, Some(self.invocation.as_bytes())),
            (HOST, host.as_deref().map(str::as_bytes)),
            (TE, accepts_trailers.then_some(&b"trailers"[..])),
            (CONNECTION, connection),
            (MAY_WAIT, self.may_wait.then_some(&b"1"[..])),
            (LEFT_MS, left_ms.as_deref().map(str::as_bytes)),
            (EXCEPTION, self.shows_exception.then_some(&b"1"[..])),
            (UPGRADE, self.protocol.map(HeaderValue::as_bytes)),
        ]);
        let target = target.path_and_query().map_or("/", |target| target.as_str());
        let request = muster_http1::Request {
            lines,
            added: added.present(),
            ..muster_http1::Request::new(method, target, headers)
        };
        let mut copy = if self.is_safe { body.whole().cloned() } else { None };
        let mut body = Upload::new(body);
        // The error of a first try that may have reached the function.
        let mut first: Option<SendError> = None;
        loop {
            let idle = first.is_none().then(|| connections.take(self.caller, self.began)).flatten();
            let connection = match idle {
                Some(connection) => connection,
                None => match (limits.apply(Box::pin(connections.connect())).await, first.take()) {
                    (Ok(Ok(connection)), error) => {
                        first = error;
                        connection
                    }
                    (_, Some(mut error)) => {
                        error.finish = Some(call);
                        return Err(Failure::Broken(error));
                    }
                    (Ok(Err(error)), None) => return Err(Failure::Unreachable(error, Box::new(call))),
                    (Err(Interruption::Removed), None) => return Err(Failure::Removed(None)),
                    (Err(Interruption::Deadline), None) => {
                        return Err(Failure::Deadline { was_sent: false });
                    }
                },
            };
            call.meter.iter_mut().for_each(|meter| meter.run());
            let mut exchange = connection.send(&request, body, call, self.head_max_bytes);
            // This wait is too short to need the limits.
            let is_held = || hints_to.is_some_and(ClientConnection::holds_write);
            poll_fn(|_| if is_held() { Poll::Pending } else { Poll::Ready(()) }).await;
            let responding = poll_fn(|context| {
                let polled = Pin::new(&mut exchange).poll(context);
                if let Some((hints, client)) = exchange.take_early_hints().zip(hints_to) {
                    client.send_early_hints(&hints);
                }
                polled
            });
            let mut sent = limits.apply(responding).await;
            if sent.is_err() && exchange.is_complete() {
                limits.function_finished();
                sent = limits.apply(&mut exchange).await;
            }
            let mut error = match sent {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(error)) => error,
                Err(Interruption::Removed) => {
                    let mut error = exchange.abort();
                    error.is_sent |= first.is_some();
                    return Err(Failure::Removed(Some(error)));
                }
                // Dropping the exchange keeps the slot until the function has finished.
                Err(Interruption::Deadline) => {
                    return Err(Failure::Deadline { was_sent: exchange.is_sent() || first.is_some() });
                }
            };
            error.is_sent |= first.is_some();
            // The server probably closed an idle connection at the moment when it was used.
            let was_stale = error.was_reused && !error.has_answered && error.error.is_lost_connection();
            let again = if error.is_sent {
                copy.take().map(|copy| Upload::new(RequestBody::Whole(copy)))
            } else {
                error.body.take()
            };
            let Some(again) = again else { return Err(Failure::Broken(error)) };
            if !was_stale {
                return Err(Failure::Broken(error));
            }
            let Some(finish) = error.finish.take() else { return Err(Failure::Broken(error)) };
            body = again;
            call = finish;
            first = error.is_sent.then_some(error);
        }
    }

    async fn send_h2c(
        &self,
        client: &H2cClient,
        message: Message<'_>,
        mut meter: AttemptMeter,
        limits: &mut Limits,
    ) -> Result<Response<H2cResponse>, Failure> {
        let Message { method, target, headers, lines, body, accepts_trailers, .. } = message;
        let mut headers = headers.clone();
        if let Some(lines) = lines {
            lines.copy_to(&mut headers);
        }
        headers.remove(CONTENT_LENGTH);
        if let Some(account) = self.caller {
            headers.insert(ACCOUNT, printable(account.as_str()));
        }
        headers.insert(INVOCATION_ID, printable(self.invocation));
        if accepts_trailers {
            headers.insert(TE, HeaderValue::from_static("trailers"));
        }
        let mut request = Request::new(body.into());
        *request.method_mut() = method.clone();
        *request.uri_mut() = target.clone();
        *request.headers_mut() = headers;
        let begin = || {
            meter.sent = true;
            meter.run();
        };
        let error = match limits.apply(client.send(request, begin)).await {
            Ok(Ok(response)) => {
                self.instance.health.responded();
                let (mut head, body) = response.into_parts();
                headers::strip_invalid_length(&mut head.headers);
                meter.is_error = head.status.is_server_error();
                meter.read_head(&head);
                let mut body = H2cResponse::new(body, meter);
                if body.has_finished() {
                    limits.function_finished();
                }
                return match limits.apply(body.finish_if_empty()).await {
                    Ok(Ok(())) => Ok(Response::from_parts(head, body)),
                    Ok(Err(error)) => Err(Failure::Unrecorded(error.into())),
                    Err(_interruption) => Err(Failure::Deadline { was_sent: true }),
                };
            }
            Ok(Err(error)) => {
                tracing::debug!(error = with_causes(&*error.source), "a request to an instance failed");
                let detail = "the function's instance: the HTTP/2 request failed";
                Failure::Lost { was_sent: error.was_sent, detail }
            }
            Err(Interruption::Deadline) => Failure::Deadline { was_sent: meter.sent },
            Err(Interruption::Removed) => {
                meter.may_go_on();
                Failure::Lost { was_sent: meter.sent, detail: "the function's instance was removed" }
            }
        };
        if let Failure::Lost { was_sent, .. } = error {
            meter.sent = was_sent;
            if !was_sent {
                meter.avoid_instance(AVOID_FOR);
            }
            meter.end_failed(ErrorKind::Broken);
        }
        Err(error)
    }
}

impl Failure {
    /// Whether the instance has dropped the request. `None` if it did not get it.
    fn is_dropped(&self) -> Option<bool> {
        match self {
            Failure::Broken(error) => {
                error.is_sent.then_some(!matches!(error.error, muster_http1::Error::Finish(_)))
            }
            Failure::Lost { was_sent, .. } => was_sent.then_some(true),
            Failure::Unreachable(..) => None,
            Failure::Unrecorded(_) | Failure::Removed(_) | Failure::Deadline { .. } => Some(false),
        }
    }

    /// Ends the metering of the attempt. `is_behind`: the request may still have been waiting in the instance.
    fn into_error(self, streamed: Option<&StreamedBody>, is_behind: bool) -> InvocationError {
        let (was_sent, kind, detail) = match self {
            Failure::Unreachable(error, call) => {
                if let Some(meter) = &call.meter {
                    meter.avoid_instance(AVOID_FOR);
                }
                (false, ErrorKind::Broken, format!("the function's instance: cannot connect: {error}"))
            }
            Failure::Deadline { was_sent } => {
                let detail = match streamed.filter(|body| body.bytes() > 0 && !body.is_ended()) {
                    Some(body) => format!(
                        "the deadline passed during the upload, after {} bytes: it needs a higher `timeout_ms`, or the function has stopped reading",
                        body.bytes()
                    ),
                    None => "the function did not respond before its deadline".to_owned(),
                };
                (was_sent, ErrorKind::Deadline, detail)
            }
            Failure::Lost { was_sent, detail } => {
                let body = streamed.and_then(StreamedBody::error);
                body.map_or((was_sent, ErrorKind::Broken, detail.to_owned()), |error| {
                    (was_sent, error.kind(), error.to_string())
                })
            }
            Failure::Unrecorded(source) => (true, ErrorKind::Unrecorded, with_causes(&*source)),
            Failure::Removed(error) => {
                let was_sent = error.is_some_and(|mut error| {
                    if let Some(meter) = error.finish.as_mut().and_then(|call| call.meter.as_mut()) {
                        meter.may_go_on();
                    }
                    end_metering(&mut error, ErrorKind::Broken)
                });
                (was_sent, ErrorKind::Broken, "the function's instance was removed".to_owned())
            }
            Failure::Broken(mut error) => {
                tracing::debug!(error = with_causes(&error), "a request to an instance failed");
                let (kind, detail) = match (streamed.and_then(StreamedBody::error), &error.error) {
                    (_, muster_http1::Error::Finish(source)) => {
                        let detail = "the usage of the invocation could not be recorded";
                        (ErrorKind::Unrecorded, format!("{detail}: {}", with_causes(&**source)))
                    }
                    (Some(error), _) => (error.kind(), error.to_string()),
                    _ => (ErrorKind::Broken, format!("the function's instance: {error}")),
                };
                (end_metering(&mut error, kind), kind, detail)
            }
        };
        match was_sent {
            true if is_behind && kind == ErrorKind::Broken => InvocationError::unknown(kind, detail),
            true => InvocationError::started(kind, detail),
            false => InvocationError::not_started(kind, detail),
        }
    }
}

/// Returns whether the function may have received the request.
fn end_metering(error: &mut SendError, kind: ErrorKind) -> bool {
    if let Some(meter) = error.finish.as_mut().and_then(|call| call.meter.as_mut()) {
        meter.sent = error.is_sent;
        // Not after every broken connection: otherwise a caller whose requests break them could keep other callers from
        // the instance.
        if kind == ErrorKind::Broken && !error.is_sent {
            meter.avoid_instance(AVOID_FOR);
        }
        meter.end_failed(kind);
    }
    error.is_sent
}
