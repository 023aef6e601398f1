//! The permits that an invocation holds against limits, and the errors if it gets none.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use muster_api::ErrorCode;
use muster_net::Body;

use crate::admission::anonymous::Permit;
use crate::deps::{CallLimitError, LimitedCall};
use crate::error::{ErrorKind, InvocationError, SOON_S};
use crate::proxy::response_body::ResponseBody;

/// The permits that a request holds until its response ends.
#[derive(Default)]
pub(super) struct RequestPermits {
    /// Of a request without a key.
    pub(super) permit: Option<Arc<Permit>>,
    pub(super) limited: Option<Box<dyn LimitedCall>>,
}

impl RequestPermits {
    /// See [`LimitedCall::set_sent`].
    pub(super) fn set_sent(&mut self, is_sent: bool) {
        if let Some(limited) = &mut self.limited {
            limited.set_sent(is_sent);
        }
    }

    pub(super) fn until_end_of(self, body: ResponseBody) -> Body {
        if self.permit.is_none() && self.limited.is_none() {
            Body::stream(body)
        } else {
            Body::stream(PermittedBody { body, _held: self })
        }
    }
}

/// The body of a response to a request that is in flight until the body ends.
struct PermittedBody<B> {
    body: B,
    _held: RequestPermits,
}

impl<B: HttpBody<Data = Bytes> + Unpin> HttpBody for PermittedBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// `is_anonymous`: the caller learns nothing about the owner's limits.
pub(super) fn not_reserved(why: CallLimitError, is_anonymous: bool) -> InvocationError {
    match why {
        CallLimitError::LimitReached { mut code, mut detail, retry_after } => {
            if is_anonymous {
                code = ErrorCode::TooManyRequests;
                detail = "the function has reached a limit of its owner".to_owned();
            }
            let seconds = retry_after.as_millis().div_ceil(1000).max(1);
            let seconds = u64::try_from(seconds).unwrap_or(u64::MAX);
            InvocationError::not_started(ErrorKind::RateLimited, detail).with_code(code).retry_after(seconds)
        }
        CallLimitError::NoLeader => {
            let detail =
                "the account or the function has limits, which cannot be checked because no leader responds";
            InvocationError::not_started(ErrorKind::NoQuorum, detail).retry_after(SOON_S)
        }
    }
}

pub(super) fn too_many_connections(limit: usize) -> InvocationError {
    let detail = format!("the account has {limit} connections to this node already, which is the limit");
    InvocationError::not_started(ErrorKind::NoCapacity, detail).retry_after(SOON_S)
}
