//! The HTTP server of a function, with graceful shutdown.

use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderValue, Method, StatusCode};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::context::{INVOCATION_ID_HEADER, KEEP_ALIVE_HEADER};
use crate::{Context, Error, Failure, IntoResponse, Request, Response, json, settings, shutdown};

/// The default limit of a typed handler's input, which is also the cluster's limit for request bodies.
pub const BODY_LIMIT_BYTES: usize = 6 * 1024 * 1024;
/// How long requests may continue after the signal to stop. Usually the node's shorter grace period applies, after
/// which it kills the process. This limit is for functions that run outside a cluster.
pub const GRACE: Duration = Duration::from_secs(60);
/// Further connections are closed. This is above the highest concurrency of a function.
pub const CONNECTIONS_MAX: usize = 16_384;

/// The path of the request with which a node checks a new version.
const PROBE_PATH: &str = "/.well-known/muster-probe";

/// Pause after a failed accept, for example without free file descriptors, so that the loop does not spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);

/// The settings of a function's server.
#[derive(Clone, Debug)]
pub struct Server {
    address: SocketAddr,
    grace: Duration,
    body_limit_bytes: usize,
}

impl Server {
    /// Listens on `PORT` (default 8080) at `MUSTER_BIND_ADDRESS` (default 0.0.0.0).
    ///
    /// # Errors
    /// [`Error::Setting`] if one of them is not valid.
    pub fn from_env() -> Result<Self, Error> {
        settings::listen_address().map(Self::on)
    }

    /// Listens on `address`.
    pub fn on(address: SocketAddr) -> Self {
        Server { address, grace: GRACE, body_limit_bytes: BODY_LIMIT_BYTES }
    }

    /// The address that it will listen on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Replaces [`GRACE`].
    #[must_use]
    pub fn grace(self, grace: Duration) -> Self {
        Server { grace, ..self }
    }

    /// Replaces [`BODY_LIMIT_BYTES`] for [`Server::serve_json`].
    #[must_use]
    pub fn body_limit_bytes(self, body_limit_bytes: usize) -> Self {
        Server { body_limit_bytes, ..self }
    }

    /// Serves until SIGTERM or SIGINT. Then it accepts no new requests and finishes the running ones.
    ///
    /// If a handler panics, the response is 500 and the server continues. If a caller disconnects, its handler is
    /// dropped at the next await.
    ///
    /// # Errors
    /// [`Error::Listen`] or [`Error::Signals`]; none after it has started to listen.
    pub async fn serve<H, F>(self, handler: H) -> Result<(), Error>
    where
        H: Fn(Request) -> F + Send + Sync + 'static,
        F: Future<Output: IntoResponse> + Send + 'static,
    {
        let stop = shutdown::requested()?;
        let failed = |source| Error::Listen { address: self.address, source };
        let listener = TcpListener::bind(self.address).await.map_err(failed)?;
        eprintln!("listening on {}", listener.local_addr().map_err(failed)?);
        self.serve_until(stop, listener, handler).await;
        Ok(())
    }

    /// As [`Server::serve`], with typed JSON: the body of `POST /` is an `In`, the response an `Out`. Other requests
    /// get 400 with the invalid field's name, 413 above the body limit, 404 for another path, or 405 for another
    /// method.
    ///
    /// # Errors
    /// As [`Server::serve`].
    pub async fn serve_json<In, Out, H, F>(self, handler: H) -> Result<(), Error>
    where
        In: DeserializeOwned + Send + 'static,
        Out: Serialize + Send + 'static,
        H: Fn(In, Context) -> F + Send + Sync + 'static,
        F: Future<Output = Result<Out, Failure>> + Send + 'static,
    {
        let handler = self.json_handler(handler);
        self.serve(handler).await
    }

    /// The untyped handler behind [`Server::serve_json`], for use with [`Server::serve_until`].
    pub fn json_handler<In, Out, H, F>(
        &self,
        handler: H,
    ) -> impl Fn(Request) -> std::pin::Pin<Box<dyn Future<Output = Response> + Send>>
    + Send
    + Sync
    + use<In, Out, H, F>
    where
        In: DeserializeOwned + Send + 'static,
        Out: Serialize + Send + 'static,
        H: Fn(In, Context) -> F + Send + Sync + 'static,
        F: Future<Output = Result<Out, Failure>> + Send + 'static,
    {
        let handler = Arc::new(handler);
        let limit = self.body_limit_bytes;
        move |request| {
            let handler = handler.clone();
            Box::pin(async move { json::respond(request, limit, &*handler).await })
        }
    }

    /// Serves on an existing listener until `stop` completes, then stops like [`Server::serve`].
    pub async fn serve_until<H, F>(self, stop: impl Future<Output = ()>, listener: TcpListener, handler: H)
    where
        H: Fn(Request) -> F + Send + Sync + 'static,
        F: Future<Output: IntoResponse> + Send + 'static,
    {
        let handler = Arc::new(handler);
        let token = settings::connection_token();
        // Each connection has a receiver. Sending tells them to finish; `closed` waits until all are dropped.
        let (stopping, stopped) = watch::channel(());
        let mut stop = pin!(stop);
        loop {
            let accepted = tokio::select! {
                biased;
                () = &mut stop => break,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((stream, _)) if stopping.receiver_count() <= CONNECTIONS_MAX => {
                    tokio::spawn(connection(stream, handler.clone(), token.clone(), stopped.clone()));
                }
                Ok(_) => eprintln!("closed a new connection: {CONNECTIONS_MAX} are open"),
                Err(error) => {
                    eprintln!("cannot accept a connection: {error}");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
        drop((listener, stopped));
        stopping.send_replace(());
        if tokio::time::timeout(self.grace, stopping.closed()).await.is_err() {
            eprintln!(
                "stopped after {:?} with {} connections still open",
                self.grace,
                stopping.receiver_count()
            );
        }
    }
}

async fn connection<H, F>(
    stream: TcpStream,
    handler: Arc<H>,
    token: Option<HeaderValue>,
    mut stopped: watch::Receiver<()>,
) where
    H: Fn(Request) -> F + Send + Sync + 'static,
    F: Future<Output: IntoResponse> + Send + 'static,
{
    // Otherwise small responses wait for the peer's delayed acknowledgement. Failure only costs time.
    let _ = stream.set_nodelay(true);
    let service = service_fn(move |request: Request| {
        let handler = handler.clone();
        let token = token.clone();
        async move {
            let is_probe = request.method() == Method::OPTIONS
                && request.uri().path() == PROBE_PATH
                && !request.headers().contains_key(INVOCATION_ID_HEADER);
            let mut answer = if is_probe {
                StatusCode::NO_CONTENT.into_response()
            } else {
                guarded(handler, request).await
            };
            // Correct because hyper reads or closes what a handler leaves unread, and sends complete responses.
            if let Some(token) = token {
                answer.headers_mut().insert(KEEP_ALIVE_HEADER, token);
            }
            Ok::<_, Infallible>(answer)
        }
    });
    let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), service).with_upgrades();
    let mut connection = pin!(connection);
    // A broken connection is no error of the function, and the peer notices it too.
    let _ = tokio::select! {
        ended = connection.as_mut() => ended,
        _ = stopped.changed() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
}

/// The handler's response, or 500 if it panics. The panic message is on stderr already.
async fn guarded<H, F>(handler: Arc<H>, request: Request) -> Response
where
    H: Fn(Request) -> F,
    F: Future<Output: IntoResponse>,
{
    let mut answer = pin!(async move { handler(request).await.into_response() });
    let answered = poll_fn(|cx| match catch_unwind(AssertUnwindSafe(|| answer.as_mut().poll(cx))) {
        Ok(poll) => poll.map(Some),
        Err(_) => std::task::Poll::Ready(None),
    });
    answered.await.unwrap_or_else(|| {
        Failure::new(StatusCode::INTERNAL_SERVER_ERROR, "the function panicked; its log says where")
            .into_response()
    })
}
