//! Calls between nodes.
//!
//! A connection is used for requests once the other node has answered a greeting over it: in TLS 1.3 a client may write
//! before it learns that its certificate was refused, and could not tell whether its request was read.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use http::header::HOST;
use http::{HeaderMap, Method, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use muster_core::ClusterState;
use muster_core::ids::{Incarnation, NodeId};
use muster_core::nodes::Condition;
use muster_http1::{Error, Upload};
use muster_tls::{Fingerprint, JoinTls, PeerTls};
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;

use crate::body::Body;
use crate::error::{CallError, SendError};
use crate::http1::{Connection, Lease, Pool, Request, ResponseBody, send_once};
use crate::listener::client::ClientConnection;
use crate::simulated::Network;
use crate::tasks::jittered;

/// `GET`: a node answers 204 to members of its cluster.
pub const GREETING_PATH: &str = "/peer/gateway/hello";
/// The largest message between nodes: a snapshot chunk of 1 MiB or a batch of log entries, with room to spare.
pub const MESSAGE_MAX_BYTES: usize = 8 * 1024 * 1024;
/// Headers of a message between nodes. Clients and functions may send 100, hyper's own limit, and nodes add some. So
/// the limits for clients and functions are the same through every node.
pub(crate) const HEADERS_MAX: usize = muster_http1::PROXIED_HEADERS_MAX;
/// The largest head of a response that does not come from a function.
const OWN_HEAD_MAX_BYTES: usize = 16 * 1024;
/// Shorter than the listener of the other node keeps an idle connection.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// What a call resolves to.
pub type CallAnswer<'a> = Pin<Box<dyn Future<Output = Result<Bytes, CallError>> + Send + 'a>>;

/// Calls other nodes of the cluster. Simulations have an implementation of their own.
pub trait Transport: fmt::Debug + Send + Sync {
    /// Posts `body` to a path of the node `target`, which listens at `address`, and returns the body of the response.
    /// Takes at most `limit`. The node may receive a call more than once.
    fn call<'a>(
        &'a self,
        target: NodeId,
        address: &'a str,
        path: &'a str,
        body: Vec<u8>,
        limit: Duration,
    ) -> CallAnswer<'a>;

    /// The client with the connections, if this transport has any.
    fn client(&self) -> Option<&PeerClient> {
        None
    }
}

/// The client for all calls to other nodes. A clone shares its connections.
#[derive(Clone, Debug)]
pub struct PeerClient(Arc<Inner>);

/// How a node reaches the others.
#[derive(Clone, Debug)]
pub enum Medium {
    Tls(PeerTls),
    Simulated(Arc<dyn Network>),
}

impl From<PeerTls> for Medium {
    fn from(tls: PeerTls) -> Self {
        Medium::Tls(tls)
    }
}

#[derive(Debug)]
struct Inner {
    settings: Settings,
    nodes: Mutex<HashMap<NodeId, Node>>,
}

#[derive(Clone, Debug)]
struct Settings {
    medium: Medium,
    /// For TCP, TLS and the greeting together.
    connect_timeout: Duration,
    head_max_bytes: usize,
    /// See [`PeerClient::pause_after_timeouts`].
    redial_pause: Arc<Mutex<Duration>>,
}

/// What is known of one node.
#[derive(Debug, Default)]
struct Node {
    /// Its incarnation and whether it is down, by the replicated state.
    observed: Option<(Incarnation, bool)>,
    address: Option<String>,
    lost: CancellationToken,
    /// When it last went down.
    given_up_at: Option<Instant>,
    /// By address. More than one only while the node moves to another address.
    connections: Vec<Arc<Connections>>,
}

/// The connections to one address of a node.
#[derive(Debug)]
struct Connections {
    node: NodeId,
    address: String,
    settings: Settings,
    pool: Arc<Pool>,
    /// Whether a connection could not be made since [`PeerClient::take_unconnected`].
    has_failed: AtomicBool,
    /// When a call or an attempt to connect last timed out.
    timed_out_at: Mutex<Option<Instant>>,
}

/// Another node at one of its addresses.
#[derive(Clone, Debug)]
pub struct Peer {
    connections: Arc<Connections>,
    lost: CancellationToken,
}

impl PeerClient {
    /// `connect_timeout` covers TCP, TLS and the greeting. `head_max_bytes` is the largest head of a response.
    pub fn new(medium: impl Into<Medium>, connect_timeout: Duration, head_max_bytes: usize) -> Self {
        let settings =
            Settings { medium: medium.into(), connect_timeout, head_max_bytes, redial_pause: Arc::default() };
        PeerClient(Arc::new(Inner { settings, nodes: Mutex::default() }))
    }

    /// From now on, calls to an address at which something has timed out within `pause` fail unless a connection is open. A
    /// timeout closes its connection, so the callers of an overloaded node would otherwise add a handshake to each call.
    pub fn pause_after_timeouts(&self, pause: Duration) {
        *self.0.settings.redial_pause.lock() = jittered(pause);
    }

    /// The cluster's certificate authority.
    pub fn authority(&self) -> Option<Fingerprint> {
        self.tls().map(PeerTls::authority)
    }

    fn tls(&self) -> Option<&PeerTls> {
        match &self.0.settings.medium {
            Medium::Tls(tls) => Some(tls),
            Medium::Simulated(_) => None,
        }
    }

    /// The node's network, if it runs in a simulation.
    pub fn simulated(&self) -> Option<Arc<dyn Network>> {
        match &self.0.settings.medium {
            Medium::Tls(_) => None,
            Medium::Simulated(network) => Some(Arc::clone(network)),
        }
    }

    /// Reads from the replicated state where nodes are and whether they are down. Cancels what waits for a node that
    /// went down or was restarted, and closes its connections. To be called after each change.
    pub fn observe(&self, state: &ClusterState) {
        let mut lost = Vec::new();
        let mut nodes = self.0.nodes.lock();
        for (id, node) in state.nodes.iter() {
            let known = nodes.entry(id).or_default();
            if known.address.as_ref() != Some(&node.profile.peer) {
                known.address = Some(node.profile.peer.clone());
            }
            let is_down = node.condition == Condition::Down;
            let before = known.observed.replace((node.incarnation, is_down));
            if before.is_some_and(|(life, was_down)| life != node.incarnation || is_down && !was_down) {
                // A node that refuses new connections still votes over those that it has.
                let closed = (!node.is_out()).then(|| std::mem::take(&mut known.connections));
                lost.push((std::mem::take(&mut known.lost), closed));
                known.given_up_at = is_down.then(Instant::now).or(known.given_up_at);
            }
        }
        // Also for nodes and addresses that are never called again.
        nodes.values().flat_map(|node| &node.connections).for_each(|to_node| to_node.pool.close_expired());
        drop(nodes);
        for (token, _closed) in lost {
            token.cancel();
        }
    }

    /// When this node last broke off all that it had sent to another, because that went down.
    pub fn given_up_at(&self, node: NodeId) -> Option<Instant> {
        self.0.nodes.lock().get(&node)?.given_up_at
    }

    /// The nodes to which a connection could not be made since the last call.
    pub fn take_unconnected(&self) -> BTreeSet<NodeId> {
        let nodes = self.0.nodes.lock();
        let all = nodes.values().flat_map(|node| &node.connections);
        all.filter(|to| to.has_failed.swap(false, Relaxed)).map(|to| to.node).collect()
    }

    /// A node at this address.
    pub fn peer(&self, node: NodeId, address: &str) -> Peer {
        let mut nodes = self.0.nodes.lock();
        let known = nodes.entry(node).or_default();
        let lost = known.lost.clone();
        if let Some(found) = known.connections.iter().find(|found| found.address == address) {
            return Peer { connections: Arc::clone(found), lost };
        }
        known.connections.retain(|old| !old.pool.is_empty() || Arc::strong_count(old) > 1);
        let address = address.to_owned();
        let settings = self.0.settings.clone();
        let pool = Pool::new(IDLE_TIMEOUT, settings.head_max_bytes, self.tls().cloned());
        let (has_failed, timed_out_at) = Default::default();
        let connections = Arc::new(Connections { node, address, settings, pool, has_failed, timed_out_at });
        known.connections.push(Arc::clone(&connections));
        Peer { connections, lost }
    }

    /// Posts `message` to a node that answers with a stream. `limit` is for the head of the response.
    ///
    /// # Errors
    /// If there is no head in time, or its status is not 200.
    pub async fn open(
        &self,
        node: NodeId,
        path: &str,
        message: Bytes,
        limit: Duration,
    ) -> Result<PeerStream, CallError> {
        let address = self.0.nodes.lock().get(&node).and_then(|known| known.address.clone());
        let peer = self.peer(node, &address.ok_or_else(no_address)?);
        let request = request(&Method::POST, path);
        let sent = tokio::select! {
            sent = timeout(limit, peer.send(&request, message.into(), || ())) => sent,
            () = peer.lost.cancelled() => return Err(CallError::Broken("the node went down".into())),
        };
        let response = sent.map_err(|late| CallError::Broken(late.into()))??;
        match response.status() {
            StatusCode::OK => Ok(PeerStream { body: response.into_body(), lost: peer.lost }),
            status => Err(CallError::Refused(status.as_u16())),
        }
    }
}

impl Transport for PeerClient {
    fn call<'a>(
        &'a self,
        target: NodeId,
        address: &'a str,
        path: &'a str,
        body: Vec<u8>,
        limit: Duration,
    ) -> CallAnswer<'a> {
        Box::pin(async move { self.peer(target, address).call(path, body.into(), limit).await })
    }

    fn client(&self) -> Option<&PeerClient> {
        Some(self)
    }
}

impl Peer {
    pub fn address(&self) -> &str {
        &self.connections.address
    }

    /// Cancelled when the replicated state says that the node went down or was restarted. It will then not answer what
    /// was sent before, even if the connection does not break.
    pub fn lost(&self) -> &CancellationToken {
        &self.lost
    }

    /// Sends a request and waits for the head of its response. Calls `on_sent` when the node may have received it.
    ///
    /// # Errors
    /// If there is no head.
    pub async fn send(
        &self,
        request: &Request<'_>,
        body: Body,
        on_sent: impl Fn(),
    ) -> Result<Response<ResponseBody>, SendError> {
        self.forward(request, body, None, on_sent).await
    }

    /// Like [`send`](Self::send), and passes `103 Early Hints` on to a client.
    pub async fn forward(
        &self,
        request: &Request<'_>,
        body: Body,
        hints_to: Option<&ClientConnection>,
        on_sent: impl Fn(),
    ) -> Result<Response<ResponseBody>, SendError> {
        let connect = || Arc::clone(&self.connections).connect();
        self.connections.pool.send(request, body, hints_to, connect, on_sent).await
    }

    /// Posts `body` and returns the body of the response. Takes at most `limit`.
    ///
    /// # Errors
    /// Says whether the node may have received the call.
    pub async fn call(&self, path: &str, body: Bytes, limit: Duration) -> Result<Bytes, CallError> {
        let Connections { node, address, settings, .. } = &*self.connections;
        if let Medium::Simulated(network) = &settings.medium {
            return network.call(*node, address, path, body.into(), limit).await;
        }
        let request = request(&Method::POST, path);
        let is_sent = AtomicBool::new(false);
        let calling =
            async { read(self.send(&request, body.into(), || is_sent.store(true, Relaxed)).await?).await };
        match timeout(limit, calling).await.inspect_err(|_| self.connections.note_timeout()) {
            Ok(Err(CallError::Broken(error))) => {
                // The node was probably restarted, which ended its other connections too.
                self.connections.pool.clear();
                Err(CallError::Broken(error))
            }
            Ok(answer) => answer,
            Err(late) if is_sent.load(Relaxed) => Err(CallError::Broken(late.into())),
            Err(late) => Err(CallError::Unreachable(late.into())),
        }
    }

    /// Like [`call`](Self::call), over a connection that is opened for it and closed afterwards.
    ///
    /// # Errors
    /// Says whether the node may have received the call.
    pub async fn call_on_new_connection(
        &self,
        path: &str,
        body: Bytes,
        limit: Duration,
    ) -> Result<Bytes, CallError> {
        let calling = async {
            let connection = self.connections.dial(limit).await?;
            if matches!(self.connections.settings.medium, Medium::Simulated(_)) {
                return self.call(path, body, limit).await;
            }
            let request = request(&Method::POST, path);
            let body = Upload::new(Body::from(body));
            let sent = connection.send(&request, body, Lease::Caller(None), OWN_HEAD_MAX_BYTES).await;
            read(sent.map_err(|failed| SendError::new(failed.error, failed.is_sent))?).await
        };
        timeout(limit, calling).await.unwrap_or_else(|late| Err(CallError::Broken(late.into())))
    }

    /// Makes sure that a connection is ready to be used.
    ///
    /// # Errors
    /// If the node cannot be reached.
    pub async fn keep_warm(&self) -> Result<(), SendError> {
        let connection = match self.connections.pool.take() {
            Some(connection) => greet(connection).await?,
            None => Arc::clone(&self.connections).connect().await?,
        };
        self.connections.pool.put(connection);
        Ok(())
    }
}

impl Connections {
    /// Connects in a task of its own. If the caller gives up, the next call uses the connection.
    async fn connect(self: Arc<Self>) -> Result<Connection, SendError> {
        if self.timed_out_at.lock().is_some_and(|at| at.elapsed() < *self.settings.redial_pause.lock()) {
            return Err(SendError::Connect(io::ErrorKind::TimedOut.into()));
        }
        let (connected, waiting) = oneshot::channel();
        tokio::spawn(async move {
            let dialled = self.dial(self.settings.connect_timeout).await;
            self.has_failed.fetch_or(dialled.is_err(), Relaxed);
            if let Err(Ok(unclaimed)) = connected.send(dialled) {
                self.pool.put(unclaimed);
            }
        });
        waiting.await.unwrap_or_else(|_| Err(SendError::Connect(io::ErrorKind::Interrupted.into())))
    }

    async fn dial(&self, limit: Duration) -> Result<Connection, SendError> {
        let medium = &self.settings.medium;
        let dialling = async {
            let socket = match medium {
                Medium::Tls(tls) => {
                    let stream = tcp(&self.address).await.map_err(SendError::Connect)?;
                    tls.connect(self.node, stream).await.map(Box::new).map(Either::Left)
                }
                Medium::Simulated(network) => network.connect_node(self.node).await.map(Either::Right),
            };
            greet(Connection::to_proxy(socket.map_err(SendError::Connect)?)).await
        };
        let dialled = timeout(limit, dialling).await.inspect_err(|_| self.note_timeout());
        dialled.unwrap_or_else(|_| Err(SendError::Connect(io::ErrorKind::TimedOut.into())))
    }

    fn note_timeout(&self) {
        *self.timed_out_at.lock() = Some(Instant::now());
    }
}

/// A response that a node sends bit by bit. Dropping it closes the connection.
#[derive(Debug)]
pub struct PeerStream {
    body: ResponseBody,
    lost: CancellationToken,
}

impl PeerStream {
    /// The next bytes, or `None` at the end.
    ///
    /// # Errors
    /// If the connection breaks, or the replicated state says that the node went down.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, CallError> {
        loop {
            let frame = tokio::select! {
                frame = self.body.frame() => frame,
                () = self.lost.cancelled() => return Err(CallError::Broken("the node went down".into())),
            };
            match frame.transpose().map_err(|error| CallError::Broken(error.into()))? {
                None => return Ok(None),
                Some(frame) => {
                    if let Ok(data) = frame.into_data() {
                        return Ok(Some(data));
                    }
                }
            }
        }
    }
}

/// Posts `body` to a node of the cluster that `tls` trusts, from one that has no certificate yet.
///
/// # Errors
/// Says whether the node may have received the call.
pub async fn call_without_certificate(
    tls: &JoinTls,
    address: &str,
    path: &str,
    body: Bytes,
) -> Result<Bytes, CallError> {
    let stream = tcp(address).await.map_err(SendError::Connect)?;
    let stream = tls.connect(stream).await.map_err(SendError::Connect)?;
    read(
        send_once(
            Either::Left(Box::new(stream)),
            &request(&Method::POST, path),
            body.into(),
            OWN_HEAD_MAX_BYTES,
        )
        .await?,
    )
    .await
}

async fn tcp(address: &str) -> io::Result<TcpStream> {
    let addresses = muster_util::names::system().resolve(address, Duration::ZERO).await?;
    let stream = crate::socket::connect_any(&addresses).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

async fn greet(connection: Connection) -> Result<Connection, SendError> {
    let greeting = request(&Method::GET, GREETING_PATH);
    let body = Upload::new(Body::empty());
    let answered = connection.send(&greeting, body, Lease::Caller(None), OWN_HEAD_MAX_BYTES).await;
    let mut response = answered.map_err(|failed| SendError::Greeting(failed.error))?;
    match (response.status(), response.body_mut().finish_mut()) {
        (StatusCode::NO_CONTENT, Some(Lease::Caller(connection))) => {
            connection.take().ok_or(SendError::Greeting(Error::Closed))
        }
        (status, _) => Err(SendError::Rejected(status)),
    }
}

fn request<'a>(method: &'a Method, path: &'a str) -> Request<'a> {
    static HEADERS: LazyLock<HeaderMap> =
        LazyLock::new(|| HeaderMap::from_iter([(HOST, http::HeaderValue::from_static("node"))]));
    Request::new(method, path, &HEADERS)
}

async fn read(response: Response<ResponseBody>) -> Result<Bytes, CallError> {
    let status = response.status();
    let body = Limited::new(response.into_body(), MESSAGE_MAX_BYTES).collect().await;
    let body = body.map_err(CallError::Broken)?.to_bytes();
    if status.is_success() { Ok(body) } else { Err(CallError::Refused(status.as_u16())) }
}

fn no_address() -> CallError {
    CallError::Unreachable("the node has no address".into())
}
