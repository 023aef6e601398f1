//! Request and response bodies. A request body can be sent again, unless it is a stream that was started.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::{fmt, io};

use bytes::{Bytes, BytesMut};
use futures_util::Stream;
use parking_lot::Mutex;

use crate::Error;
use crate::nodes::Watch;

/// The most bytes that [`ResponseBody::bytes`] collects. Read longer responses chunk by chunk.
pub(crate) const COLLECTED_MAX: usize = 256 * 1024 * 1024;

type Chunks = Pin<Box<dyn Stream<Item = io::Result<Bytes>> + Send>>;

/// The body of a request: bytes, or a stream of them.
pub struct Body(RequestBodySource);

enum RequestBodySource {
    Bytes(Bytes),
    /// The first attempt that polls the stream takes it out. A refused connection leaves it in place.
    Stream(Arc<Mutex<Option<Chunks>>>),
    /// Opens a new stream for each attempt.
    Reopened(Box<dyn Fn() -> Chunks + Send + Sync>),
}

impl Body {
    pub fn empty() -> Self {
        Body(RequestBodySource::Bytes(Bytes::new()))
    }

    /// A body that is sent chunk by chunk, without a length. The request can fail over to another node only
    /// until the first chunk was read.
    pub fn stream(chunks: impl Stream<Item = io::Result<Bytes>> + Send + 'static) -> Self {
        Body(RequestBodySource::Stream(Arc::new(Mutex::new(Some(Box::pin(chunks))))))
    }

    pub(crate) fn reopened<S>(open: impl Fn() -> S + Send + Sync + 'static) -> Self
    where
        S: Stream<Item = io::Result<Bytes>> + Send + 'static,
    {
        Body(RequestBodySource::Reopened(Box::new(move || Box::pin(open()))))
    }

    pub(crate) fn is_stream(&self) -> bool {
        !matches!(self.0, RequestBodySource::Bytes(_))
    }

    /// Whether it can be sent again even after it was read.
    pub(crate) fn is_repeatable(&self) -> bool {
        !matches!(self.0, RequestBodySource::Stream(_))
    }

    /// The body for one more attempt; `None` if an earlier attempt started to read the stream.
    pub(crate) fn attempt(&self) -> Option<reqwest::Body> {
        match &self.0 {
            RequestBodySource::Bytes(bytes) => Some(bytes.clone().into()),
            RequestBodySource::Reopened(open) => Some(reqwest::Body::wrap_stream(open())),
            RequestBodySource::Stream(source) => {
                let whole = source.lock().is_some();
                whole.then(|| reqwest::Body::wrap_stream(LazyStream { source: source.clone(), begun: None }))
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        matches!(&self.0, RequestBodySource::Bytes(bytes) if bytes.is_empty())
    }
}

impl<T: Into<Bytes>> From<T> for Body {
    fn from(bytes: T) -> Self {
        Body(RequestBodySource::Bytes(bytes.into()))
    }
}

impl fmt::Debug for Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            RequestBodySource::Bytes(bytes) => write!(f, "Body({} bytes)", bytes.len()),
            RequestBodySource::Stream(_) | RequestBodySource::Reopened(_) => f.write_str("Body(stream)"),
        }
    }
}

/// Takes the shared stream out when it is first polled.
struct LazyStream {
    source: Arc<Mutex<Option<Chunks>>>,
    begun: Option<Chunks>,
}

impl Stream for LazyStream {
    type Item = io::Result<Bytes>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.begun.is_none() {
            let taken = self.source.lock().take();
            self.begun = taken;
        }
        match &mut self.begun {
            Some(chunks) => chunks.as_mut().poll_next(cx),
            None => Poll::Ready(Some(Err(io::Error::other("the body was already read")))),
        }
    }
}

/// The body of a response, read while it arrives.
#[derive(Debug)]
pub struct ResponseBody {
    node: String,
    /// Bytes that [`fill`](Self::fill) has read already.
    prefix: Bytes,
    rest: Option<reqwest::Response>,
    pub(crate) watch: Option<Watch>,
}

impl ResponseBody {
    pub(crate) fn new(node: &str, response: reqwest::Response) -> Self {
        ResponseBody { node: node.to_owned(), prefix: Bytes::new(), rest: Some(response), watch: None }
    }

    /// The next chunk, or `None` at the end.
    ///
    /// # Errors
    /// [`Error::Broken`] or [`Error::Timeout`] if the response is incomplete.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, Error> {
        if !self.prefix.is_empty() {
            return Ok(Some(std::mem::take(&mut self.prefix)));
        }
        self.receive().await
    }

    /// The whole body.
    ///
    /// # Errors
    /// As for [`chunk`](Self::chunk), and [`Error::Malformed`] beyond 256 MiB.
    pub async fn bytes(mut self) -> Result<Bytes, Error> {
        if self.fill(COLLECTED_MAX).await? {
            return Ok(self.prefix);
        }
        Err(Error::Malformed {
            status: self.rest.as_ref().map(reqwest::Response::status).unwrap_or_default(),
            node: self.node,
            what: format!("the response is longer than {COLLECTED_MAX} bytes"),
            source: None,
        })
    }

    /// Reads until the end, or until more than `limit` bytes were read. Returns whether the end was reached.
    pub(crate) async fn fill(&mut self, limit: usize) -> Result<bool, Error> {
        let mut read = BytesMut::from(std::mem::take(&mut self.prefix));
        let ended = loop {
            if read.len() > limit {
                break false;
            }
            match self.receive().await? {
                Some(chunk) => read.extend_from_slice(&chunk),
                None => break true,
            }
        };
        self.prefix = read.freeze();
        Ok(ended)
    }

    /// The connection after a response 101.
    pub(crate) async fn upgrade(self) -> Result<reqwest::Upgraded, Error> {
        let status = self.rest.as_ref().map(reqwest::Response::status).unwrap_or_default();
        match self.rest {
            Some(response) if status == http::StatusCode::SWITCHING_PROTOCOLS => {
                response.upgrade().await.map_err(|error| Error::after_sending(&self.node, error))
            }
            _ => {
                let what = "the node, or a proxy in front of it, does not pass TCP connections on".to_owned();
                Err(Error::Malformed { node: self.node, status, what, source: None })
            }
        }
    }

    /// What [`fill`](Self::fill) has read.
    pub(crate) fn peek(&self) -> &Bytes {
        &self.prefix
    }

    async fn receive(&mut self) -> Result<Option<Bytes>, Error> {
        let Some(response) = &mut self.rest else { return Ok(None) };
        let read = match &self.watch {
            None => response.chunk().await,
            Some(watch) => tokio::select! {
                biased;
                read = response.chunk() => read,
                error = watch.hung() => return Err(error),
            },
        };
        let chunk = read.map_err(|e| Error::after_sending(&self.node, e))?;
        if chunk.is_none() {
            self.rest = None;
        }
        Ok(chunk)
    }
}
