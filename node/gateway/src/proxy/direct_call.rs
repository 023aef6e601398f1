//! One request on a handler's [direct connection](crate::instance::direct): keeps its slot until the handler has finished, and
//! records its usage. What the handler leaves to the adapter goes on as an [`InstanceCall`].

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, EXPECT, HOST, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderName, Method, Response, StatusCode};
use hyper::body::Frame;
use muster_api::ahead::LOADED_PATH;
use muster_api::headers::{ACCOUNT, INVOCATION_ID};
use muster_http1::{HeaderLines, Upload, is_hop_by_hop};
use muster_lines::direct::{HEADER, Step};
use muster_lines::frame::CallFrame;
use tokio::time::Instant;

use crate::deps::ControlPlane;
use crate::error::ErrorKind;
use crate::headers::{self, EXCEPTION, OptionalHeaders};
use crate::instance::Instance;
use crate::instance::ahead::{RAN, Report};
use crate::instance::direct::{BODY_MAX_BYTES, Channel, DirectRequest, Reply};
use crate::limits::{Interruption, Limits};
use crate::proxy::attempt::Message;
use crate::proxy::forward::{Failure, InstanceRequest};
use crate::proxy::incoming::Incoming;
use crate::proxy::instance_call::InstanceCall;
use crate::proxy::metering::{AttemptMeter, Outcome};
use crate::proxy::request_body::RequestBody;

const DIRECT: HeaderName = HeaderName::from_static(HEADER);
/// Other nodes accept these, and those that this node adds.
const HEADERS_MAX: usize = 100;

/// Dropping it leaves the call to a task, because a handler cannot be told to stop.
pub(super) struct Awaited<'a> {
    /// `None` if the request was not sent, or has its reply.
    call: Option<DirectCall>,
    invocation: &'a str,
}

struct DirectCall {
    instance: Arc<Instance>,
    request: DirectRequest,
    meter: Box<AttemptMeter>,
    deadline: Instant,
    head_max_bytes: usize,
    is_head: bool,
    is_abandoned: bool,
}

/// `None` if the request must go through the adapter.
pub(super) fn channel(instance: &Instance, message: &Message<'_>) -> Option<Arc<Channel>> {
    let direct = instance.direct.as_ref()?;
    let fits = message.body.whole()?.len() <= BODY_MAX_BYTES
        && message.upgrade.is_none()
        && message.method != Method::CONNECT;
    if fits { direct.channel() } else { None }
}

/// The handler sees the same headers as through the adapter.
pub(super) fn send<'a>(
    channel: Arc<Channel>,
    request: &InstanceRequest<'a>,
    message: Message<'_>,
    mut meter: Box<AttemptMeter>,
) -> Awaited<'a> {
    let InstanceRequest { instance, invocation, deadline, head_max_bytes, .. } = *request;
    let Message { method, target, headers, lines, body, .. } = message;
    let body = &body.whole().expect("only a whole body gets a channel")[..];
    let account = request.caller.map(|account| account.as_str());
    let host = (!headers.contains_key(HOST)).then(|| instance.connections.address().to_string());
    let mut digits = itoa::Buffer::new();
    let has_length = !body.is_empty() || matches!(*method, Method::POST | Method::PUT | Method::PATCH);
    let added = [
        (ACCOUNT, account),
        (INVOCATION_ID, Some(invocation)),
        ("host", host.as_deref()),
        ("content-length", has_length.then_some(digits.format(body.len()))),
    ];
    let all = headers
        .iter()
        .filter(|(name, _)| {
            !is_hop_by_hop(name) && !matches!(**name, CONTENT_LENGTH | TRANSFER_ENCODING | EXPECT)
        })
        .map(|(name, value)| (name.as_str(), value.as_bytes()))
        .chain(lines.into_iter().flat_map(HeaderLines::iter))
        .chain(added.into_iter().filter_map(|(name, value)| Some((name, value?.as_bytes()))));
    let frame = CallFrame {
        method: method.as_str(),
        target: target.path_and_query().map_or("/", |target| target.as_str()),
        account: account.unwrap_or_default(),
        invocation,
        body,
    };
    let is_behind = meter.turn.as_ref().is_some_and(|turn| turn.is_behind);
    let sent =
        DirectRequest::send(channel, meter.tab.began, is_behind, |id, output| frame.write(id, all, output));
    meter.sent = sent.is_some();
    meter.run();
    let call = sent.map(|request| DirectCall {
        instance: Arc::clone(instance),
        request,
        meter,
        deadline,
        head_max_bytes,
        is_head: method == Method::HEAD,
        is_abandoned: false,
    });
    Awaited { call, invocation }
}

pub(super) async fn receive(
    mut awaited: Awaited<'_>,
    control: &dyn ControlPlane,
    limits: &mut Limits,
) -> Result<Response<Incoming>, Failure> {
    let Some(call) = &mut awaited.call else {
        return Err(Failure::Lost { was_sent: false, detail: "the connection to the handler has ended" });
    };
    let reply = limits.apply(call.reply()).await;
    if matches!(reply, Err(Interruption::Deadline)) {
        return Err(Failure::Deadline { was_sent: true });
    }
    let mut call = awaited.call.take().expect("it was sent");
    match reply {
        Ok(Reply::Response(response, _)) if !call.allows(response.headers()) => {
            call.meter.end_failed(ErrorKind::Broken);
            Err(Failure::Lost {
                was_sent: true,
                detail: "the headers of the function's response are too large",
            })
        }
        Ok(Reply::Response(response, ran)) => {
            let response = call.answered(response, ran);
            if let Some(recording) = call.meter.end(Outcome::Answered) {
                limits.function_finished();
                let recorded =
                    limits.apply(recording).await.map_err(|_| Failure::Deadline { was_sent: true })?;
                recorded.map_err(|error| Failure::Unrecorded(error.into()))?;
            }
            Ok(response.map(Incoming::Direct))
        }
        Ok(Reply::AtAdapter(step, answer)) => {
            let shows_exception = call.meter.may_show_exception(control);
            // In a task, because the adapter must take the request over even if the caller leaves.
            let task =
                tokio::spawn(call.hand_over(step, answer, awaited.invocation.to_owned(), shows_exception));
            match limits.apply(task).await {
                Ok(Ok(result)) => result,
                Ok(Err(_cancelled)) => Err(failure(None)),
                Err(interruption) => Err(failure(Some(interruption))),
            }
        }
        Err(interruption) => Err(lose(&call.instance, &mut call.meter, Some(interruption))),
    }
}

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        if let Some(mut call) = self.call.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            call.is_abandoned = true;
            call.meter.abandon();
            runtime.spawn(call.await_end(self.invocation.to_owned()));
        }
    }
}

impl DirectCall {
    /// Those of work for which nobody may wait any more.
    fn last_limits(&self) -> Limits {
        Limits::new(self.deadline + self.instance.overrun_max, Arc::clone(&self.instance.removal))
    }

    async fn reply(&mut self) -> Reply {
        let mut reply = self.request.reply().await;
        if let Reply::AtAdapter(Step::Resume { ran_us, .. }, _) = &mut reply
            && *ran_us > 0
            && let Some(pipeline) = &self.instance.pipeline
        {
            *ran_us = pipeline.detour(*ran_us);
        }
        reply
    }

    /// Whether the headers are within the limits that apply over HTTP/1.
    fn allows(&self, headers: &HeaderMap) -> bool {
        let bytes: usize = headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
        headers.len() <= HEADERS_MAX && bytes <= self.head_max_bytes
    }

    /// Completes the response, and shows it to the meter.
    fn answered(&mut self, response: Response<Bytes>, ran: Duration) -> Response<Bytes> {
        let (mut head, mut body) = response.into_parts();
        // Only the adapter may tell the node these.
        headers::remove_where(&mut head.headers, |name| *name == RAN || *name == EXCEPTION);
        let has_content = !matches!(head.status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
        if has_content {
            head.headers.insert(CONTENT_LENGTH, body.len().into());
        }
        if self.is_head || !has_content {
            body.clear();
        }
        self.instance.health.responded();
        let meter = &mut *self.meter;
        meter.has_response = true;
        meter.is_error = head.status.is_server_error();
        meter.response_bytes = body.len() as u64;
        meter.read_head(&head);
        if self.instance.units.is_some() {
            meter.read_frame(&Frame::data(body.clone()));
        }
        meter.turn.iter_mut().for_each(|turn| turn.report = Some(Report::Ran(ran)));
        Response::from_parts(head, body)
    }

    async fn await_end(mut self, invocation: String) {
        let mut limits = self.last_limits();
        let cancelled = self.meter.outlasts_cancellation();
        let reply = tokio::select! {
            reply = limits.apply(self.reply()) => reply,
            () = cancelled => Err(Interruption::Deadline),
        };
        match reply {
            Ok(Reply::Response(response, ran)) => {
                self.answered(response, ran);
                self.meter.end_in_background(Outcome::Failed);
            }
            Ok(Reply::AtAdapter(step, answer)) => drop(self.hand_over(step, answer, invocation, false).await),
            Err(interruption) => drop(lose(&self.instance, &mut self.meter, Some(interruption))),
        }
    }

    /// Gets the response from the adapter. Whatever fails here, the handler may have started the request.
    async fn hand_over(
        self,
        step: Step<'static>,
        answer: Bytes,
        invocation: String,
        shows_exception: bool,
    ) -> Result<Response<Incoming>, Failure> {
        let mut limits = self.last_limits();
        // The request stays on its channel until the adapter has responded.
        let DirectCall {
            instance,
            request: _present,
            mut meter,
            deadline,
            head_max_bytes,
            is_head,
            is_abandoned,
        } = self;
        let connections = &instance.connections;
        let idle = connections.is_shared().then(|| connections.take(None, Instant::now())).flatten();
        let connection = match idle {
            Some(connection) => connection,
            None => match limits.apply(connections.connect()).await {
                Ok(Ok(connection)) => connection,
                failed => return Err(lose(&instance, &mut meter, failed.err())),
            },
        };
        let step = step.to_string();
        let host = connections.address().to_string();
        let added = OptionalHeaders::new([
            (HOST, Some(host.as_bytes())),
            (DIRECT, Some(step.as_bytes())),
            (headers::INVOCATION_ID, Some(invocation.as_bytes())),
            (EXCEPTION, shows_exception.then_some(&b"1"[..])),
        ]);
        let method = if is_head { Method::HEAD } else { Method::POST };
        let none = HeaderMap::new();
        let request = muster_http1::Request {
            added: added.present(),
            ..muster_http1::Request::new(&method, LOADED_PATH, &none)
        };
        let mut call = InstanceCall::new(Arc::clone(&instance), meter, None, deadline, false);
        call.has_failed = is_abandoned;
        let mut exchange =
            connection.send(&request, Upload::new(RequestBody::Whole(answer)), call, head_max_bytes);
        let (mut error, interruption) = match limits.apply(&mut exchange).await {
            Ok(Ok(response)) => return Ok(response.map(Incoming::Instance)),
            Ok(Err(error)) => (error, None),
            Err(interruption) => (exchange.abort(), Some(interruption)),
        };
        if let Some(meter) = error.finish.as_mut().and_then(|call| call.meter.as_mut()) {
            return Err(lose(&instance, meter, interruption));
        }
        error.is_sent = true;
        Err(Failure::Broken(error))
    }
}

/// Ends the metering of a request that the handler has got, and that will have no response.
fn lose(instance: &Instance, meter: &mut AttemptMeter, interruption: Option<Interruption>) -> Failure {
    match interruption {
        Some(_) => meter.may_go_on(),
        None => instance.health.set_dropped(true),
    }
    let has_overrun = interruption == Some(Interruption::Deadline);
    instance.has_overrun.fetch_or(has_overrun, Relaxed);
    meter.end_failed(if has_overrun { ErrorKind::Deadline } else { ErrorKind::Broken });
    failure(interruption)
}

fn failure(interruption: Option<Interruption>) -> Failure {
    let detail = match interruption {
        Some(Interruption::Deadline) => return Failure::Deadline { was_sent: true },
        Some(Interruption::Removed) => "the function's instance was removed",
        None => "the function's instance: the connection ended before the response",
    };
    Failure::Lost { was_sent: true, detail }
}
