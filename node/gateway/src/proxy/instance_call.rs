//! One request at an instance: keeps its slot until the function has finished, and records its usage.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::response::Parts;
use hyper::body::Frame;
use muster_core::ids::AccountName;
use muster_http1::{BoxError, End, Finish, Unfinished};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::headers::MUSTER_KEEP_ALIVE;
use crate::instance::Instance;
use crate::instance::socket::InstanceSocket;
use crate::proxy::metering::{AttemptMeter, Outcome, UsageWrite};
use crate::proxy::request_body::RequestBody;

/// How much of an abandoned response is drained. If there is more, the connection is closed.
const UNWANTED_MAX_BYTES: u64 = 64 * 1024;
/// How long a function may take to finish an abandoned response. It notices at the latest when the connection
/// is closed.
const UNWANTED_MAX: Duration = Duration::from_secs(1);

/// The answer of an instance.
pub(crate) type InstanceResponse = muster_http1::ResponseBody<InstanceSocket, RequestBody, InstanceCall>;

/// Owns the slot of a request until the function has finished, also if the caller gave up before.
pub(crate) struct InstanceCall {
    instance: Arc<Instance>,
    /// `None` after the exchange has ended. Boxed, because the call is moved often.
    pub(crate) meter: Option<Box<AttemptMeter>>,
    /// `None` if the caller is anonymous.
    caller: Option<AccountName>,
    /// Whether the connection may be used again although the server does not share its connections.
    is_reusable: bool,
    deadline: Instant,
    /// The caller gets an error although the function has answered.
    pub(crate) has_failed: bool,
    recording: Option<UsageWrite>,
}

impl InstanceCall {
    pub(crate) fn new(
        instance: Arc<Instance>,
        meter: Box<AttemptMeter>,
        caller: Option<AccountName>,
        deadline: Instant,
        is_reusable: bool,
    ) -> Self {
        let meter = Some(meter);
        InstanceCall { instance, meter, caller, is_reusable, deadline, has_failed: false, recording: None }
    }

    /// Waits until the function has finished, and then frees the slot. The connection stays open meanwhile: it is the
    /// only way to see when the function has finished.
    fn await_end(&self, mut unfinished: Unfinished<InstanceSocket>, mut meter: Box<AttemptMeter>) {
        let outcome =
            if meter.has_response && !self.has_failed { Outcome::Answered } else { Outcome::Failed };
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        if !meter.sent {
            return;
        }
        meter.abandon();
        let instance = Arc::clone(&self.instance);
        // A customer's generation is cancelled only once its prompt is counted.
        let is_in_time = Instant::now() < self.deadline;
        let awaits_report =
            unfinished.is_request_complete() && !meter.has_response && is_in_time && meter.tab.needs_report();
        let is_cancelled = instance.cancels_on_disconnect;
        let is_awaited = unfinished.is_request_complete() && !is_cancelled || awaits_report;
        let is_job = meter.job.is_some();
        let cancels_later = awaits_report && is_cancelled && !is_job;
        // The end of a job's response is the only sign that it has stopped.
        let (until, max_bytes) = match (meter.has_response, is_job || awaits_report) {
            (true, false) => (Instant::now() + UNWANTED_MAX, UNWANTED_MAX_BYTES),
            (false, false) => (self.deadline + instance.overrun_max, UNWANTED_MAX_BYTES),
            (_, true) if cancels_later => (self.deadline, u64::MAX),
            (_, true) => (self.deadline.max(Instant::now()) + instance.overrun_max, u64::MAX),
        };
        runtime.spawn(async move {
            let is_counted = Notify::new();
            let cancelled = meter.outlasts_cancellation();
            let finishing = async {
                // Otherwise the function would wait for the rest of the request, or do work that is discarded.
                if !is_awaited {
                    unfinished.end_request().await.map_err(muster_http1::Error::Write)?;
                }
                if let Some(head) = unfinished.head().await? {
                    instance.note_response(&head.headers);
                    meter.read_head(&head);
                    // A stream that goes on is ended by closing its connection. Only a job cannot be.
                    meter.has_response |= meter.job.is_none();
                }
                let read = |frame: &_| {
                    meter.read_frame(frame);
                    if awaits_report && !is_job && !meter.tab.needs_report() {
                        is_counted.notify_one();
                    }
                };
                unfinished.wait_with(max_bytes, read).await.map(drop)
            };
            let result = tokio::select! {
                result = timeout_at(until, finishing) => result.ok(),
                () = is_counted.notified() => Some(Ok(())),
                () = instance.removal.token.cancelled() => None,
                () = cancelled => None,
            };
            // The request may have killed the instance after its caller had left.
            if is_awaited && matches!(result, Some(Err(_))) {
                instance.health.set_dropped(true);
            }
            let ended = result.is_some();
            if !ended {
                meter.may_go_on();
            }
            if !ended && !meter.has_response && !cancels_later {
                instance.has_overrun.store(true, Relaxed);
            }
            meter.end_in_background(outcome);
        });
    }
}

impl Finish<InstanceSocket> for InstanceCall {
    fn answered(&mut self, head: &Parts) {
        self.instance.note_response(&head.headers);
        if let Some(meter) = &mut self.meter {
            meter.is_error = head.status.is_server_error();
            meter.read_head(head);
        }
        let Instance { connections, connection_token, .. } = &*self.instance;
        self.is_reusable &= connections.reuse.allows_response(head);
        // Callers do not know the token, so a function that echoes their headers cannot send it by mistake.
        if !connections.is_shared()
            && let Some(sent) = head.headers.get(MUSTER_KEEP_ALIVE)
            && let Some(token) = connection_token
            && token.is(sent.as_bytes())
        {
            connections.share();
        }
    }

    #[inline]
    fn received(&mut self, frame: &Frame<Bytes>) {
        self.meter.iter_mut().for_each(|meter| meter.read_frame(frame));
    }

    fn finish(&mut self, outcome: muster_http1::Outcome<InstanceSocket>) {
        let Some(mut meter) = self.meter.take() else { return };
        meter.sent = outcome.is_sent;
        meter.has_response = outcome.is_answered;
        meter.response_bytes = outcome.response_bytes;
        match outcome.end {
            End::Complete(connection) => {
                let connections = &self.instance.connections;
                let now = Instant::now();
                if let Some(connection) = connection
                    && (self.is_reusable || connections.is_shared())
                {
                    connections.put(connection, self.caller.take(), now);
                }
                let outcome = if self.has_failed { Outcome::Failed } else { Outcome::Answered };
                self.recording = meter.end_at(outcome, now);
            }
            End::Failed => meter.end_broken_off(),
            End::Dropped(unfinished) => self.await_end(unfinished, meter),
        }
    }

    /// The last piece of an answer waits until its usage is recorded.
    fn poll_release(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        let Some(recording) = &mut self.recording else { return Poll::Ready(Ok(())) };
        let recorded = ready!(recording.as_mut().poll(context));
        self.recording = None;
        Poll::Ready(recorded.map_err(Into::into))
    }
}
