//! The request and the response of a function with units.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT_ENCODING, CONTENT_LENGTH};
use http::{HeaderMap, HeaderValue};
use http_body_util::BodyExt;
use hyper::body::{Frame, SizeHint};
use muster_core::units::Millis;
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout_at};

use crate::error::{ErrorKind, InvocationError, ResponseError, SOON_S};
use crate::gateway::Gateway;
use crate::instance::Instance;
use crate::limits::{Interruption, Limits};
use crate::proxy::attempt::Message;
use crate::proxy::incoming::Incoming;
use crate::proxy::metering::Billing;
use crate::proxy::progress::Streaming;
use crate::proxy::request_body::RequestBody;
use crate::units::Units;
use crate::units::request::Asked;
use crate::units::tally::{ReportedUnits, is_event_stream, media_type};
use crate::units::unasked::{Unasked, UsageFilter};

pub(crate) struct CountedRequest {
    /// The headers that are sent in place of the message's own.
    pub(crate) headers: HeaderMap,
    unasked: Unasked,
    /// The part of [`Units::room`] that the buffered body takes.
    room: Option<OwnedSemaphorePermit>,
}

impl CountedRequest {
    /// Changes the message so that the response can be counted.
    pub(crate) async fn prepare(
        units: &Arc<Units>,
        may_be_cancelled: bool,
        message: &mut Message<'_>,
        limits: &mut Limits,
    ) -> Result<(Box<CountedRequest>, Arc<Mutex<ReportedUnits>>), InvocationError> {
        let mut request =
            CountedRequest { headers: message.headers.clone(), unasked: Unasked::default(), room: None };
        request.headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        message.accepts_trailers = true;
        let mut asked = Asked::default();
        if let Some(route) = units.route(message.method, message.target.path()) {
            let body =
                limits.apply(request.collect(units, &mut message.body)).await.map_err(interrupted)??;
            asked = units
                .ask_for_usage(route, &body, may_be_cancelled)
                .map_err(|error| InvocationError::not_started(ErrorKind::Malformed, error.to_string()))?;
            request.unasked = asked.unasked;
            message.body = RequestBody::Whole(asked.body.take().unwrap_or(body));
        }
        let tally = Arc::new(Mutex::new(ReportedUnits::new(Arc::clone(units), asked)));
        Ok((Box::new(request), tally))
    }

    async fn collect(&mut self, units: &Units, body: &mut RequestBody) -> Result<Bytes, InvocationError> {
        let mut collected = Vec::new();
        while let Some(frame) = body.frame().await {
            let frame =
                frame.map_err(|error| InvocationError::not_started(error.kind(), error.to_string()))?;
            let Some(data) = frame.data_ref() else { continue };
            let taken =
                Arc::clone(&units.room).try_acquire_many_owned(data.len().try_into().unwrap_or(u32::MAX));
            let mut taken = taken.map_err(|_| {
                let detail = "the instance's requests for completions exceed a quarter of its `memory_mb`";
                InvocationError::not_started(ErrorKind::NoCapacity, detail).retry_after(SOON_S)
            })?;
            if let Some(earlier) = self.room.take() {
                taken.merge(earlier);
            }
            self.room = Some(taken);
            collected.extend_from_slice(data);
        }
        Ok(collected.into())
    }

    pub(crate) fn response(
        &self,
        headers: &mut HeaderMap,
        incoming: Incoming,
        instance: Arc<Instance>,
        deadline: Instant,
        idle: Option<Duration>,
    ) -> Incoming {
        // A body with a length, or of plain JSON, is already generated, so a caller that leaves saves the function no work.
        let is_generated = headers.contains_key(CONTENT_LENGTH) || media_type(headers) == "application/json";
        let reads_until = (is_generated || !instance.cancels_on_disconnect).then_some(deadline);
        let filter = if is_event_stream(headers) { self.unasked.filter() } else { None };
        if filter.is_some() {
            headers.remove(CONTENT_LENGTH);
        }
        let incoming = Some(incoming);
        let reads_for = idle.unwrap_or_default();
        Incoming::Counted(Box::new(CountedResponse {
            incoming,
            instance,
            reads_until,
            reads_for,
            filter,
            next: None,
        }))
    }
}

/// Allows overtime only while the caller can also pay for the units that the response has reported so far.
pub(crate) fn require_funds(
    gateway: &Gateway,
    instance: &Instance,
    billing: &Billing,
    tally: &Arc<Mutex<ReportedUnits>>,
    streaming: &mut Streaming,
) {
    let control = gateway.local_control.local().clone();
    let memory_mb = u32::try_from(instance.memory_mb).unwrap_or(u32::MAX);
    let account = billing.account.clone();
    let function = billing.function.clone();
    let tally = Arc::downgrade(tally);
    let mut permission = streaming.permission.take();
    streaming.permission = Some(Box::new(move |overtime: Duration| {
        let is_affordable = tally.upgrade().is_none_or(|tally| {
            let units = tally.lock().charged();
            let overtime = Millis::from_secs(overtime.as_secs());
            control.state().affords_overtime(&account, &function, memory_mb, overtime, &units, control.now())
        });
        is_affordable && permission.as_mut().is_none_or(|allows| allows(overtime))
    }));
}

fn interrupted(interruption: Interruption) -> InvocationError {
    let (kind, detail) = match interruption {
        Interruption::Removed => (ErrorKind::Broken, "the function's instance was removed"),
        Interruption::Deadline => {
            (ErrorKind::Deadline, "the request's body did not arrive before the deadline")
        }
    };
    InvocationError::not_started(kind, detail)
}

type NextFrame = Option<Result<Frame<Bytes>, ResponseError>>;

/// A response that is read to its end even if its caller leaves, because the report comes last.
pub(crate) struct CountedResponse {
    /// Taken when this is dropped.
    incoming: Option<Incoming>,
    instance: Arc<Instance>,
    /// Until when the response is read after its caller has left. `None` if the function must notice that the caller leaves, or
    /// if nothing is left to read.
    reads_until: Option<Instant>,
    /// It is read for at least this long then, because a stream may have outlasted its deadline.
    reads_for: Duration,
    filter: Option<UsageFilter>,
    /// The trailers, the error or the end that is returned after the bytes that the filter has held back.
    next: Option<NextFrame>,
}

impl CountedResponse {
    pub(crate) fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<NextFrame> {
        loop {
            if let Some(next) = self.next.take() {
                return Poll::Ready(next);
            }
            let Some(incoming) = &mut self.incoming else { return Poll::Ready(None) };
            let next = ready!(incoming.poll_frame(context));
            let data = next.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref());
            let is_last = data.is_none() || incoming.is_end_stream();
            if is_last {
                self.reads_until = None;
            }
            let Some(filter) = &mut self.filter else { return Poll::Ready(next) };
            let passed = match data {
                Some(data) if is_last => [filter.pass(data), filter.rest()].concat().into(),
                Some(data) => filter.pass(data),
                None => {
                    self.next = Some(next);
                    filter.rest()
                }
            };
            if !passed.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(passed))));
            }
        }
    }

    pub(crate) fn has_finished(&mut self) -> bool {
        self.incoming.as_mut().is_none_or(Incoming::has_finished)
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        self.next.is_none() && self.incoming.as_ref().is_none_or(Incoming::is_end_stream)
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        match &self.incoming {
            Some(incoming) if self.filter.is_none() => Incoming::size_hint(incoming),
            _ => SizeHint::default(),
        }
    }

    pub(crate) fn mark_failed(&mut self) {
        self.reads_until = None;
        self.incoming.iter_mut().for_each(Incoming::mark_failed);
    }
}

impl Drop for CountedResponse {
    fn drop(&mut self) {
        let Some(mut incoming) = self.incoming.take() else { return };
        let Some(until) = self.reads_until else { return };
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        if incoming.has_finished() {
            return;
        }
        let until = until.max(Instant::now() + self.reads_for);
        let instance = Arc::clone(&self.instance);
        runtime.spawn(async move {
            let reading =
                async { while let Some(Ok(_)) = poll_fn(|context| incoming.poll_frame(context)).await {} };
            instance.removal.token.run_until_cancelled(timeout_at(until, reading)).await;
        });
    }
}
