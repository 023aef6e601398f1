//! Answers a request before its body has been read.
//!
//! If a socket is closed with unread data, the kernel resets the connection and the client may never see the response.
//! So the rest of the body is read for a moment.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http::header::EXPECT;
use http_body_util::BodyExt;
use hyper::body::{Body as HttpBody, Frame, Incoming, SizeHint};
use tokio::time::timeout;

/// How long the client may pause, and how long reading may take in all.
const PAUSE_LIMIT: Duration = Duration::from_secs(5);
const TIME_LIMIT: Duration = Duration::from_secs(10);
const MAX_BYTES: usize = 64 * 1024 * 1024;

/// Reads and discards the rest of a request's body, in a task of its own.
pub fn linger(mut rest: Incoming) {
    tokio::spawn(async move {
        let reading = async {
            let mut left = MAX_BYTES;
            while let Ok(Some(Ok(frame))) = timeout(PAUSE_LIMIT, rest.frame()).await {
                let read = frame.data_ref().map_or(0, Bytes::len);
                if read > left {
                    return;
                }
                left -= read;
            }
        };
        let _done_or_too_slow = timeout(TIME_LIMIT, reading).await;
    });
}

/// A request's body for a service that may answer before the end of the body. When the service drops it, the rest is
/// read as by [`linger`].
#[derive(Debug)]
pub struct LingeringBody {
    /// `None` once it ended.
    body: Option<Incoming>,
    /// Whether the client sends the body without waiting for `100 Continue`.
    is_sent: bool,
}

/// Wraps the body of a request, so that it is read to its end if the service answers early.
pub fn with_lingering_close(request: Request<Incoming>) -> Request<LingeringBody> {
    let is_sent = !request.headers().contains_key(EXPECT);
    request.map(|body| LingeringBody { body: Some(body), is_sent })
}

impl HttpBody for LingeringBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let Some(body) = self.body.as_mut() else { return Poll::Ready(None) };
        let polled = Pin::new(body).poll_frame(cx);
        // hyper sends `100 Continue` when the body is polled first.
        self.is_sent = true;
        if let Poll::Ready(None | Some(Err(_))) = polled {
            self.body = None;
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(HttpBody::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), HttpBody::size_hint)
    }
}

impl Drop for LingeringBody {
    fn drop(&mut self) {
        let rest = self.body.take().filter(|body| self.is_sent && !body.is_end_stream());
        // Without a runtime the process is exiting.
        if let Some(rest) = rest
            && tokio::runtime::Handle::try_current().is_ok()
        {
            linger(rest);
        }
    }
}
