//! Response bodies, complete or streamed, and reading of request bodies.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::StatusCode;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use tokio::sync::mpsc;

use crate::Failure;

/// An error that ends a body early.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The body of a response.
#[derive(Debug)]
pub struct Body(ResponseBodySource);

#[derive(Debug)]
enum ResponseBodySource {
    Full(Bytes),
    Channel(mpsc::Receiver<Result<Frame<Bytes>, BoxError>>),
}

/// How many chunks may wait for a slow reader before [`Sender::send`] waits too.
const CHANNEL_PIECES: usize = 4;

impl Body {
    pub fn empty() -> Self {
        Body(ResponseBodySource::Full(Bytes::new()))
    }

    /// A streamed body. Each chunk is sent immediately. The body ends when the sender is dropped.
    pub fn channel() -> (Sender, Self) {
        let (sender, receiver) = mpsc::channel(CHANNEL_PIECES);
        (Sender(sender), Body(ResponseBodySource::Channel(receiver)))
    }
}

impl<T: Into<Bytes>> From<T> for Body {
    fn from(bytes: T) -> Self {
        Body(ResponseBodySource::Full(bytes.into()))
    }
}

/// The writing end of [`Body::channel`].
#[derive(Clone, Debug)]
pub struct Sender(mpsc::Sender<Result<Frame<Bytes>, BoxError>>);

impl Sender {
    /// Sends one chunk; waits while the reader is slow. Returns `false` if the connection is closed.
    pub async fn send(&self, piece: impl Into<Bytes>) -> bool {
        self.0.send(Ok(Frame::data(piece.into()))).await.is_ok()
    }

    /// Ends the body with trailers. The response must name them in its header `Trailer`.
    pub async fn finish_with(self, trailers: http::HeaderMap) {
        // Fails only if the connection is closed already.
        let _ = self.0.send(Ok(Frame::trailers(trailers))).await;
    }

    /// Resolves when the connection is closed.
    pub async fn closed(&self) {
        self.0.closed().await;
    }

    /// Aborts the body: the connection is closed, so that the reader does not take the response for complete.
    pub async fn fail(self, error: impl Into<BoxError>) {
        // Fails only if the connection is closed already.
        let _ = self.0.send(Err(error.into())).await;
    }
}

/// Reads a request's body, at most `limit_bytes` of it.
///
/// # Errors
/// 413 if it is longer, 400 if it is incomplete.
pub async fn read_body<B>(body: B, limit_bytes: usize) -> Result<Bytes, Failure>
where
    B: HttpBody<Data = Bytes, Error: Into<BoxError>>,
{
    let too_long =
        || Failure::new(StatusCode::PAYLOAD_TOO_LARGE, format!("the body exceeds {limit_bytes} bytes"));
    // With a `Content-Length`, a body that is too long is refused before it is read.
    if body.size_hint().lower() > u64::try_from(limit_bytes).unwrap_or(u64::MAX) {
        return Err(too_long());
    }
    match Limited::new(body, limit_bytes).collect().await {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => Err(too_long()),
        Err(error) => Err(Failure::new(StatusCode::BAD_REQUEST, format!("the body is incomplete: {error}"))),
    }
}

impl HttpBody for Body {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match &mut self.0 {
            ResponseBodySource::Full(bytes) if bytes.is_empty() => Poll::Ready(None),
            ResponseBodySource::Full(bytes) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
            ResponseBodySource::Channel(pieces) => pieces.poll_recv(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(&self.0, ResponseBodySource::Full(bytes) if bytes.is_empty())
    }

    fn size_hint(&self) -> SizeHint {
        match &self.0 {
            ResponseBodySource::Full(bytes) => {
                SizeHint::with_exact(u64::try_from(bytes.len()).unwrap_or(u64::MAX))
            }
            ResponseBodySource::Channel(_) => SizeHint::default(),
        }
    }
}
