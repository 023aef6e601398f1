//! A listener for HTTP/1.1 and HTTP/2, over TLS or not. Everything that a client can use up has a limit.

mod accept;
pub(crate) mod client;
mod client_stream;
mod client_watch;
mod connection;
pub(crate) mod connection_table;
mod exchange;
mod graceful_close;
mod http2;
mod lifetime;
mod request_rules;
mod response_body;
mod service;
mod write_timeout;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::{Request, Response};
use hyper::body::Incoming;
use muster_core::ids::NodeId;
use muster_tls::{PeerTls, PublicTls};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::accept::{AcceptErrors, accept, close_listener};
use self::client::ClientConnection;
use self::connection::Connection;
use self::connection_table::{ConnectionLimits, ConnectionTable};
use crate::body::Body;
use crate::log_limiter::LogLimiter;
use crate::peers::HEADERS_MAX;

/// Connections of a listener, unless there are not enough file descriptors for them.
pub const CONNECTIONS_MAX: usize = 10_000;
/// Longer than load balancers keep their connections to a server: 60 s by default. Otherwise a request can be in flight
/// when the server closes the connection.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(75);
/// For a response, longer than networks and clients usually pause.
const UNREAD_TIMEOUT: Duration = Duration::from_secs(60);
/// By default one account leaves at least a fourth of the connections to others.
const OTHER_ACCOUNTS_SHARE: usize = 4;
/// What the kernel buffers of a response before it can send it. Its default is several megabytes per connection. Data
/// on its way to the client does not count, so this does not slow down large responses.
const UNSENT_MAX_BYTES: u32 = 128 * 1024;
/// When the kernel asks the host of a silent client whether the connection is still open.
const PROBE_AFTER: Duration = Duration::from_secs(30);
const PROBE_EVERY: Duration = Duration::from_secs(15);
/// Connections to the listener for other nodes over which no certificate was shown yet. Only a node that joins shows
/// none, and it sends one request.
const PEERS_UNAUTHENTICATED_MAX: usize = 256;

/// How long aborted connections may take to close. After an upgrade the handler has the connection and closes it.
const ABORT_LIMIT: Duration = Duration::from_secs(5);

/// The limits of a listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// When there are so many connections, those that are not in use make room. If all are in use, new ones wait in the
    /// kernel's backlog.
    pub connections: ConnectionLimits,
    /// The largest head of a request. The response to a larger one is 431.
    pub head_max_bytes: usize,
    /// Headers of a request; the response to more is 431. `None` for hyper's own limit of 100, which needs no
    /// allocation.
    pub headers_max: Option<usize>,
    /// How long a client may take to send a head.
    pub head_timeout: Duration,
    /// How long an idle connection is kept.
    pub idle_timeout: Duration,
    /// How long a response may wait for its client to read a little of it.
    pub unread_timeout: Duration,
    /// How long the current requests may take to finish at shutdown.
    pub grace: Duration,
}

impl Limits {
    /// For clients.
    pub fn for_public(connections_max: usize, per_address: usize) -> Self {
        Limits {
            connections: ConnectionLimits {
                total: connections_max,
                per_address,
                per_account: connections_max - connections_max / OTHER_ACCOUNTS_SHARE,
                unauthenticated: connections_max,
            },
            head_max_bytes: 64 * 1024,
            headers_max: None,
            head_timeout: Duration::from_secs(30),
            idle_timeout: IDLE_TIMEOUT,
            unread_timeout: UNREAD_TIMEOUT,
            grace: Duration::from_secs(30),
        }
    }

    /// For other nodes, which add headers to the invocations that they forward.
    pub fn for_peers(connections_max: usize) -> Self {
        let public = Limits::for_public(connections_max, connections_max);
        let unauthenticated = PEERS_UNAUTHENTICATED_MAX.min(connections_max.div_ceil(2));
        Limits {
            connections: ConnectionLimits { unauthenticated, ..public.connections },
            head_max_bytes: 2 * public.head_max_bytes,
            headers_max: Some(HEADERS_MAX),
            ..public
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Limits::for_public(CONNECTIONS_MAX, CONNECTIONS_MAX / 2)
    }
}

/// Whether and how a listener uses TLS.
#[derive(Clone, Debug)]
pub enum ListenerTls {
    None,
    /// Clients show no certificate: they have API keys.
    Public(PublicTls),
    /// Clients show a node's certificate or none. The handler decides what those without one may do. Failed handshakes
    /// are logged.
    Peers(PeerTls, LogLimiter),
}

/// Where a request comes from.
#[derive(Clone, Debug)]
pub struct Caller {
    pub address: SocketAddr,
    /// The node whose certificate the client has shown.
    pub node: Option<NodeId>,
    pub connection: Arc<ClientConnection>,
}

/// Serves a listener until `shutdown`, then lets the current requests finish within the grace period.
pub async fn serve<H, F>(
    listener: TcpListener,
    tls: ListenerTls,
    handler: H,
    limits: Limits,
    shutdown: CancellationToken,
) where
    H: Fn(Request<Incoming>, Caller) -> F + Send + Sync + 'static,
    F: Future<Output = Response<Body>> + Send + 'static,
{
    let handler: Handler = Arc::new(move |request, caller| Box::pin(handler(request, caller)));
    serve_boxed(listener, tls, handler, limits, shutdown).await;
}

type Handler = Arc<dyn Fn(Request<Incoming>, Caller) -> BoxFuture<'static, Response<Body>> + Send + Sync>;

/// Neither generic nor `async`, so the servers for HTTP are compiled once, in this crate.
#[inline(never)]
fn serve_boxed(
    listener: TcpListener,
    tls: ListenerTls,
    handler: Handler,
    limits: Limits,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(accept_and_serve(listener, tls, handler, limits, shutdown))
}

async fn accept_and_serve(
    listener: TcpListener,
    tls: ListenerTls,
    handler: Handler,
    limits: Limits,
    shutdown: CancellationToken,
) {
    let table = ConnectionTable::new(limits.connections);
    let tasks = TaskTracker::new();
    let abort_all = CancellationToken::new();
    let spawn = |(stream, remote): (TcpStream, SocketAddr)| {
        let Some(entry) = table.add(remote.ip(), abort_all.child_token()) else {
            tracing::debug!(%remote, "connection closed: its address has too many in use");
            return;
        };
        if let Err(error) = set_options(&stream, limits.unread_timeout) {
            tracing::debug!(%remote, %error, "connection closed: cannot set its socket options");
            return;
        }
        let connection = Connection { stream, remote, entry, tasks: tasks.clone() };
        tasks.spawn(connection.serve(tls.clone(), handler.clone(), limits.clone(), shutdown.child_token()));
    };
    let mut errors = AcceptErrors::default();
    loop {
        tokio::select! {
            () = shutdown.cancelled() => break,
            accepted = accept(&listener, &table, &mut errors) => spawn(accepted),
        }
    }
    close_listener(listener).into_iter().for_each(spawn);
    tasks.close();
    if tokio::time::timeout(limits.grace, tasks.wait()).await.is_err() {
        tracing::warn!(connections = tasks.len(), "aborting connections that outlast the grace");
        abort_all.cancel();
        if tokio::time::timeout(ABORT_LIMIT, tasks.wait()).await.is_err() {
            tracing::warn!(
                connections = tasks.len(),
                "some upgraded connections are still in use after their abort"
            );
        }
    }
}

/// Limits what the kernel buffers for a client that does not read, and for how long. Finds clients that are gone
/// without having closed their connection.
fn set_options(stream: &TcpStream, timeout: Duration) -> io::Result<()> {
    let socket = SockRef::from(stream);
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(PROBE_AFTER).with_interval(PROBE_EVERY))?;
    socket.set_tcp_notsent_lowat(UNSENT_MAX_BYTES)?;
    socket.set_tcp_user_timeout(Some(timeout))
}
