//! The body of a client's request: as it arrives, and as the attempts send it.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::{Body as HttpBody, Incoming};
use tokio::time::timeout_at;

use super::Invocation;
use crate::error::InvocationError;
use crate::proxy::request_body::{BodyError, RequestBody, StreamedBody};

/// The request's body. Each attempt sends it.
pub(super) enum Payload {
    /// No stage has begun to read it.
    Unread,
    Whole(Bytes),
    Streamed(Arc<StreamedBody>),
}

/// The part of a request's body that was not read, if the invocation fails before its end.
pub(super) enum UnreadBody {
    Body(Incoming),
    Whole(Bytes),
    Streamed(Arc<StreamedBody>),
    Nothing,
}

impl Payload {
    /// The body for an attempt. `None` if an earlier attempt has read a part of it.
    pub(super) fn body(&self) -> Option<RequestBody> {
        match self {
            Payload::Unread => None,
            Payload::Whole(bytes) => Some(RequestBody::Whole(bytes.clone())),
            Payload::Streamed(body) => body.reader(),
        }
    }

    pub(super) fn streamed(&self) -> Option<&StreamedBody> {
        match self {
            Payload::Streamed(body) => Some(body),
            Payload::Unread | Payload::Whole(_) => None,
        }
    }

    pub(super) fn is_unread(&self) -> bool {
        matches!(self, Payload::Unread)
    }

    pub(super) fn is_replayable(&self) -> bool {
        matches!(self, Payload::Whole(_))
    }
}

impl UnreadBody {
    /// The bytes that are still to arrive, if the client has announced them.
    pub(super) fn length(&self) -> Option<u64> {
        match self {
            UnreadBody::Body(body) => body.size_hint().exact(),
            UnreadBody::Whole(_) | UnreadBody::Streamed(_) | UnreadBody::Nothing => Some(0),
        }
    }

    pub(super) fn is_at_most(&self, max_bytes: u64) -> bool {
        self.length().is_some_and(|bytes| bytes <= max_bytes)
    }

    /// Reads the body into memory, before the invocation's deadline.
    pub(super) async fn receive_whole(
        &mut self,
        invocation: &Invocation<'_>,
        max_bytes: u64,
    ) -> Result<Bytes, InvocationError> {
        if let UnreadBody::Whole(body) = self {
            return Ok(std::mem::take(body));
        }
        let Some(streamed) = self.stream(invocation, max_bytes) else { return Ok(Bytes::new()) };
        let error = match timeout_at(invocation.deadline, read_whole(&streamed)).await {
            Ok(Some(bytes)) => return Ok(bytes),
            Ok(None) => streamed.error().unwrap_or(BodyError::BrokeOff),
            Err(_elapsed) => BodyError::TooSlow,
        };
        Err(InvocationError::not_started(error.kind(), error.to_string()))
    }

    /// Limits the body while it is read. `None` if it is empty.
    pub(super) fn stream(
        &mut self,
        invocation: &Invocation<'_>,
        max_bytes: u64,
    ) -> Option<Arc<StreamedBody>> {
        let body = std::mem::replace(self, UnreadBody::Nothing).take()?;
        let idle_limit = Duration::from_millis(invocation.gateway.config.body_idle_ms);
        let client = invocation.caller.connection().cloned();
        let streamed = StreamedBody::new(body, max_bytes, Some(idle_limit), client);
        *self = UnreadBody::Streamed(Arc::clone(&streamed));
        Some(streamed)
    }

    pub(super) fn take(self) -> Option<Incoming> {
        match self {
            UnreadBody::Body(body) => Some(body).filter(|body| !body.is_end_stream()),
            UnreadBody::Streamed(body) => body.take_unread(),
            UnreadBody::Whole(_) | UnreadBody::Nothing => None,
        }
    }
}

/// `None` if the body has an error.
async fn read_whole(streamed: &Arc<StreamedBody>) -> Option<Bytes> {
    let RequestBody::Streamed(mut body) = streamed.reader()? else { return None };
    // Most short bodies arrive in one frame, which needs no copy.
    let mut first = Bytes::new();
    let mut all = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame.ok()?.into_data() else { continue };
        if first.is_empty() {
            first = data;
        } else {
            if all.is_empty() {
                all.extend_from_slice(&first);
            }
            all.extend_from_slice(&data);
        }
    }
    Some(if all.is_empty() { first } else { all.freeze() })
}
