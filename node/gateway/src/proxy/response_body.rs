//! The body of a response that is sent to the client, with the limits of its attempt.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use muster_net::ClientConnection;
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use crate::error::ResponseError;
use crate::headers::strip_from_function;
use crate::limits::{Interruption, Limits};
use crate::proxy::coalesce::CoalescedBody;
use crate::proxy::incoming::Incoming;
use crate::proxy::job::RECORDING_TIME;
use crate::proxy::progress::Progress;
use crate::proxy::right::{Right, RightCheck};
use crate::proxy::timer::InvocationTimer;

/// The deadline's timer is polled only while the client reads. So the client's connection is aborted by another timer,
/// this long after the deadline.
const ABORT_AFTER: Duration = Duration::from_millis(50);
/// The largest part while progress counts. A slow reader would seem to pause during a larger one.
const PART_MAX_BYTES: usize = 64 * 1024;

impl From<Interruption> for ResponseError {
    fn from(interruption: Interruption) -> Self {
        match interruption {
            Interruption::Deadline => ResponseError::Deadline,
            Interruption::Removed => ResponseError::Removed,
        }
    }
}

/// Boxed, because each stage moves the response.
pub(crate) struct ResponseBody(Box<Delivery>);

#[derive(Default)]
struct Delivery {
    /// `None` after the end of the body or an error, and for a response without a body.
    incoming: Option<CoalescedBody>,
    limits: Option<Limits>,
    /// Moves the deadline of `limits`. `None` once the function has finished.
    progress: Option<Progress>,
    /// What is left of a frame that is passed on in parts.
    rest: Bytes,
    /// Whether a frame has been passed on.
    has_begun: bool,
    /// On the entry node.
    timer: Option<InvocationTimer>,
    /// On the entry node, if a client reads the response.
    right: Option<RightCheck>,
    client: Option<Arc<ClientConnection>>,
    abort_timer: Option<AbortOnDropHandle<()>>,
    /// An error that has not been returned yet.
    error: Option<ResponseError>,
    count: Option<Arc<()>>,
}

impl ResponseBody {
    /// The response fails when a limit is reached.
    pub(crate) fn new(
        incoming: Incoming,
        limits: Limits,
        progress: Progress,
        client: Option<Arc<ClientConnection>>,
    ) -> Self {
        // Filled in place: a whole `Delivery` would be copied with the room for its timer.
        let mut delivery = Box::<Delivery>::default();
        if !incoming.is_end_stream() {
            delivery.incoming = Some(CoalescedBody::new(incoming));
        }
        delivery.limits = Some(limits);
        delivery.progress = Some(progress);
        delivery.client = client;
        ResponseBody(delivery)
    }

    pub(crate) fn empty() -> Self {
        ResponseBody(Box::default())
    }

    /// Ends the response when its caller loses this right.
    pub(crate) fn require(&mut self, right: Right) {
        let length = self.0.incoming.as_ref().and_then(|body| body.size_hint().exact());
        self.0.right = Some(RightCheck::for_response(right, length));
    }

    /// Holds `count` until the response has ended.
    pub(crate) fn count_in(&mut self, count: Arc<()>) {
        self.0.count = Some(count);
    }

    pub(crate) fn with_timer(mut self, timer: InvocationTimer) -> Self {
        self.0.timer = Some(timer);
        self
    }
}

impl Delivery {
    /// Aborts the client's connection if the client does not read the rest in time.
    fn start_abort_timer(&mut self) {
        if let Some((client, limits)) = self.client.take().zip(self.limits.as_ref()) {
            let at = limits.deadline() + ABORT_AFTER;
            self.abort_timer = Some(AbortOnDropHandle::new(tokio::spawn(async move {
                sleep_until(at).await;
                client.abort();
            })));
        }
    }

    /// Prepares a frame that is not the last, and limits the time in which the client must ask for the next.
    fn pass(&mut self, mut frame: Frame<Bytes>, now: Instant) -> Frame<Bytes> {
        let Some(data) = frame.data_mut() else { return frame };
        match &mut self.progress {
            Some(progress) => {
                if data.len() > PART_MAX_BYTES {
                    self.rest = data.split_off(PART_MAX_BYTES);
                }
                progress.pass(data.len(), now, self.client.as_ref());
            }
            None => self.start_abort_timer(),
        }
        frame
    }

    /// Waits for the function's next frame, until a limit is reached.
    fn poll_limits(
        &mut self,
        has_finished: bool,
        now: Instant,
        context: &mut Context<'_>,
    ) -> Poll<Interruption> {
        let Some(limits) = &mut self.limits else { return Poll::Pending };
        // The slot is free then, so the instance may be removed while the usage is recorded.
        if has_finished {
            limits.function_finished();
            if self.progress.take().is_some() {
                limits.set_deadline(limits.deadline().max(now + RECORDING_TIME));
            }
        }
        let Some(progress) = &mut self.progress else { return limits.poll(context) };
        let Some(next_look) = progress.wait(now) else { return Poll::Ready(Interruption::Deadline) };
        limits.set_deadline(next_look);
        if ready!(limits.poll(context)) == Interruption::Removed {
            return Poll::Ready(Interruption::Removed);
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Returns the error at the next poll. When a body fails, hyper discards what it has not sent yet, perhaps even the
    /// head. When a body is pending, hyper sends it.
    fn fail(
        &mut self,
        error: ResponseError,
        context: &Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ResponseError>>> {
        // If the right has ended, the function has not failed. To it, the caller has left.
        if let Some(mut incoming) = self.incoming.take()
            && !matches!(error, ResponseError::Right(_))
        {
            incoming.mark_failed();
        }
        if let Some(timer) = &mut self.timer {
            timer.broke_off(&error);
        }
        self.error = Some(error);
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

impl HttpBody for ResponseBody {
    type Data = Bytes;
    type Error = ResponseError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ResponseError>>> {
        let this = &mut *self.0;
        if let Some(error) = this.error.take() {
            return Poll::Ready(Some(Err(error)));
        }
        let Some(incoming) = &mut this.incoming else {
            return Poll::Ready(None);
        };
        let Some(limits) = &this.limits else {
            return Poll::Ready(None);
        };
        // Also if the function never pauses. The first frame may have arrived with the head, just after the deadline.
        let now = Instant::now();
        let may_go_on = match &mut this.progress {
            Some(progress) => progress.may_go_on(now),
            None => !this.has_begun || now < limits.deadline(),
        };
        if !may_go_on {
            return this.fail(ResponseError::Deadline, context);
        }
        if !this.rest.is_empty() {
            let rest = Frame::data(std::mem::take(&mut this.rest));
            return Poll::Ready(Some(Ok(this.pass(rest, now))));
        }
        if let Some(right) = &mut this.right
            && let Err(error) = ready!(right.poll(context))
        {
            return this.fail(ResponseError::Right(error), context);
        }
        match incoming.poll_frame(context) {
            Poll::Ready(Some(Ok(mut frame))) => {
                if let Some(right) = &mut this.right {
                    if let Err(error) = right.confirm() {
                        return this.fail(ResponseError::Right(error), context);
                    }
                    if !incoming.is_end_stream() {
                        right.begin_stream();
                    }
                }
                this.has_begun = true;
                if let Some(trailers) = frame.trailers_mut() {
                    strip_from_function(trailers);
                }
                if incoming.is_end_stream() {
                    this.incoming = None;
                    this.progress = None;
                } else {
                    frame = this.pass(frame, now);
                }
                Poll::Ready(Some(Ok(frame)))
            }
            Poll::Ready(Some(Err(error))) => this.fail(error, context),
            Poll::Ready(None) => {
                this.incoming = None;
                Poll::Ready(None)
            }
            Poll::Pending => {
                let has_finished = incoming.has_finished();
                // The end of a whole response only waits until its usage is recorded.
                if !has_finished && let Some(right) = &mut this.right {
                    right.begin_stream();
                    right.schedule_review(context);
                }
                let interruption = ready!(this.poll_limits(has_finished, now, context));
                this.fail(interruption.into(), context)
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.0.incoming.is_none() && self.0.error.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        match &self.0.incoming {
            Some(incoming) => incoming.size_hint(),
            None if self.0.error.is_some() => SizeHint::default(),
            None => SizeHint::with_exact(0),
        }
    }
}
