//! The HTTP/2 client for instances that speak it without TLS, such as gRPC servers.
//!
//! One connection carries the requests of all accounts: HTTP/2 separates them from each other, unlike HTTP/1.

use std::error::Error;
use std::io;
use std::time::Duration;

use http::header::{HOST, HeaderValue};
use http::uri::{Authority, Scheme};
use http::{Request, Response, Uri};
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use muster_net::{Body, BoxError};
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::config::Config;
use crate::instance::socket::Upstream;

/// Bytes that a server may send for one request before they are read.
const STREAM_WINDOW: u32 = 64 * 1024;
const CONNECTION_WINDOW_MAX: u32 = i32::MAX.unsigned_abs();

pub(crate) struct H2cClient {
    upstream: Upstream,
    connect_timeout: Duration,
    head_max_bytes: u32,
    /// Enough for all requests together, so that a client that does not read its answer holds up no other one.
    connection_window: u32,
    sender: Mutex<Option<http2::SendRequest<Body>>>,
}

/// The most attempts to send a request that the server has not received.
const ATTEMPTS_MAX: u32 = 3;

/// Whether the server has certainly not processed the request (RFC 9113, section 8.7).
fn was_refused(error: &hyper::Error) -> bool {
    let reason = error.source().and_then(|source| source.downcast_ref::<h2::Error>()?.reason());
    reason == Some(h2::Reason::REFUSED_STREAM)
}

/// Why there is no answer.
pub(crate) struct H2cError {
    pub(crate) was_sent: bool,
    pub(crate) source: BoxError,
}

impl H2cClient {
    /// `concurrency`: the requests that the instance serves at a time.
    pub(crate) fn new(upstream: Upstream, concurrency: u32, config: &Config) -> Self {
        H2cClient {
            upstream,
            connect_timeout: config.connect_timeout(),
            head_max_bytes: u32::try_from(config.upstream_head_max_bytes).unwrap_or(u32::MAX),
            connection_window: STREAM_WINDOW
                .saturating_mul(concurrency.saturating_add(1))
                .min(CONNECTION_WINDOW_MAX),
            sender: Mutex::default(),
        }
    }

    /// The next request opens a new connection.
    pub(crate) async fn close(&self) {
        *self.sender.lock().await = None;
    }

    /// Sends a request and waits for the head of its answer. `on_sent` is called when the server may have received it.
    pub(crate) async fn send(
        &self,
        mut request: Request<Body>,
        on_sent: impl FnOnce(),
    ) -> Result<Response<Incoming>, H2cError> {
        let unsent = |source: BoxError| H2cError { was_sent: false, source };
        let host = request.headers_mut().remove(HOST);
        *request.uri_mut() = self.uri(request.uri(), host.as_ref()).map_err(|error| unsent(error.into()))?;
        on_sent();
        let mut attempts = 1;
        loop {
            let mut sender = self.sender().await.map_err(|error| unsent(error.into()))?;
            let mut error = match sender.try_send_request(request).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            match error.take_message() {
                // The server closed the connection before it took the request, as gRPC servers do from time to time.
                Some(unsent) if attempts < ATTEMPTS_MAX => {
                    attempts += 1;
                    request = unsent;
                }
                message => {
                    let error = error.into_error();
                    let was_sent = message.is_none() && !was_refused(&error);
                    return Err(H2cError { was_sent, source: error.into() });
                }
            }
        }
    }

    /// HTTP/2 has the `Host` header in the target.
    fn uri(&self, target: &Uri, host: Option<&HeaderValue>) -> Result<Uri, http::Error> {
        let host = host.and_then(|host| Authority::try_from(host.as_bytes()).ok());
        let host = match host {
            Some(host) => host,
            None => Authority::try_from(self.upstream.address.to_string())?,
        };
        let target = target.path_and_query().map_or("/", |target| target.as_str());
        Uri::builder().scheme(Scheme::HTTP).authority(host).path_and_query(target).build()
    }

    async fn sender(&self) -> io::Result<http2::SendRequest<Body>> {
        let mut known = self.sender.lock().await;
        if let Some(sender) = known.as_ref().filter(|sender| !sender.is_closed()) {
            return Ok(sender.clone());
        }
        let connecting = async {
            let stream = self.upstream.connect().await?;
            let mut http = http2::Builder::new(TokioExecutor::new());
            http.timer(TokioTimer::new())
                .initial_stream_window_size(STREAM_WINDOW)
                .initial_connection_window_size(self.connection_window)
                .max_header_list_size(self.head_max_bytes);
            http.handshake(TokioIo::new(stream)).await.map_err(io::Error::other)
        };
        let connected = timeout(self.connect_timeout, connecting).await;
        let (mut sender, connection) =
            connected.map_err(|_elapsed| io::Error::from(io::ErrorKind::TimedOut))??;
        tokio::spawn(async move {
            // An error is also returned to the requests on this connection.
            let _ended = connection.await;
        });
        sender.ready().await.map_err(io::Error::other)?;
        *known = Some(sender.clone());
        Ok(sender)
    }
}
