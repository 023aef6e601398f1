//! The body of an answer that an instance sends over HTTP/2.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame, Incoming, SizeHint};

use crate::error::ResponseError;
use crate::proxy::metering::{AttemptMeter, Outcome, UsageWrite};

/// The body of an answer over HTTP/2. Its last frame waits until the usage is recorded. Dropping it resets the stream,
/// which tells the function to stop.
pub(crate) struct H2cResponse {
    body: Incoming,
    meter: AttemptMeter,
    recording: Option<UsageWrite>,
    /// The last frame, while the usage is being recorded.
    held: Option<Frame<Bytes>>,
    is_over: bool,
}

impl H2cResponse {
    pub(crate) fn new(body: Incoming, mut meter: AttemptMeter) -> Self {
        meter.has_response = true;
        H2cResponse { body, meter, recording: None, held: None, is_over: false }
    }

    pub(crate) fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ResponseError>>> {
        if !self.is_over {
            let frame = ready!(Pin::new(&mut self.body).poll_frame(context)).transpose();
            let frame = frame.inspect_err(|_| self.meter.end_broken_off());
            let frame = frame.map_err(|error| ResponseError::Broken(error.into()))?;
            frame.iter().for_each(|frame| self.meter.read_frame(frame));
            self.meter.response_bytes +=
                frame.as_ref().and_then(Frame::data_ref).map_or(0, |data| data.len() as u64);
            // The reader does not poll again after trailers, nor after the last byte of a body of known length.
            if frame.as_ref().is_some_and(|frame| !frame.is_trailers()) && !self.body.is_end_stream() {
                return Poll::Ready(frame.map(Ok));
            }
            self.is_over = true;
            self.held = frame;
            self.recording = self.meter.end(Outcome::Answered);
        }
        if let Some(recording) = &mut self.recording {
            let recorded = ready!(recording.as_mut().poll(context));
            self.recording = None;
            recorded.map_err(ResponseError::Unrecorded)?;
        }
        Poll::Ready(self.held.take().map(Ok))
    }

    /// An answer without a body ends when its usage is recorded.
    pub(crate) async fn finish_if_empty(&mut self) -> Result<(), ResponseError> {
        if self.body.is_end_stream() {
            std::future::poll_fn(|context| self.poll_frame(context)).await.transpose()?;
        }
        Ok(())
    }

    /// Whether the function has sent the whole answer.
    pub(crate) fn has_finished(&self) -> bool {
        self.is_over || self.body.is_end_stream()
    }

    pub(crate) fn mark_failed(&mut self) {
        self.meter.may_go_on();
        self.meter.end_in_background(Outcome::Failed);
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        self.is_over && self.recording.is_none() && self.held.is_none()
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
