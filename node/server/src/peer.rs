//! Answers requests of other nodes: Raft messages, load reports, invocations, logs and packages.
//!
//! TLS has verified which node calls, or that the caller has shown no certificate. Whether the caller is permitted is
//! decided here, before any of its message is read.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONNECTION, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use muster_admin::while_allowed;
use muster_agent::logs;
use muster_agent::packages;
use muster_consensus::RPC_BODY_MAX;
use muster_core::ClusterState;
use muster_core::ids::NodeId;
use muster_identity::secrets;
use muster_net::peers::GREETING_PATH;
use muster_net::{Body, Caller, LogLimiter, MESSAGE_MAX_BYTES, shortened};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::join::{self, ENROLL_PATH};
use crate::services::Services;

/// The peer listener's paths that belong to the gateway.
const GATEWAY_PREFIX: &str = "/peer/gateway/";
/// How long a caller may take to send a message. Nodes send theirs at once.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Join requests that are handled at a time. Each may need a quorum, and nodes join one after another.
const ENROLLMENTS_MAX: usize = 4;
/// How long a join request waits for its turn. A refused node asks again.
const ENROLLMENT_WAIT: Duration = Duration::from_secs(5);

/// Serves the listener for other nodes.
#[derive(Debug)]
pub(crate) struct PeerService {
    services: Services,
    /// The validity of certificates for joining nodes.
    certificate_lasts: Duration,
    log_limiter: LogLimiter,
    enrollments: Semaphore,
}

/// Whether a node is still a member. Checked for each request, because removed nodes may have open connections.
fn is_permitted(state: &ClusterState, node: NodeId) -> bool {
    !state.members.is_removed(node)
}

impl PeerService {
    pub(crate) fn new(services: Services, certificate_lasts: Duration) -> Self {
        let enrollments = Semaphore::new(ENROLLMENTS_MAX);
        PeerService { services, certificate_lasts, log_limiter: LogLimiter::default(), enrollments }
    }

    pub(crate) fn log_limiter(&self) -> LogLimiter {
        self.log_limiter.clone()
    }

    pub(crate) async fn handle(
        self: Arc<Self>,
        request: Request<Incoming>,
        caller: Caller,
    ) -> Response<Body> {
        let path = request.uri().path().to_owned();
        if request.method() == Method::POST && path == ENROLL_PATH {
            return Box::pin(self.enroll(request, caller)).await;
        }
        let Some(node) = caller.node else {
            return self.refuse(caller, &path, StatusCode::UNAUTHORIZED, "it showed no node's certificate");
        };
        // A removed node may connect and ask whether it was removed.
        let asks_whether_removed =
            [GREETING_PATH, muster_consensus::REMOVAL_CHECK_PATH].contains(&path.as_str());
        if !asks_whether_removed && !self.services.consensus.with_state(|state| is_permitted(state, node)) {
            let reason = "the node was removed from the cluster";
            return self.refuse(caller, &path, StatusCode::FORBIDDEN, reason);
        }
        if path.starts_with(GATEWAY_PREFIX) {
            return self.services.gateway.handle_peer(request, caller).await;
        }
        // Boxed, so that invocations do not copy its large future.
        Box::pin(self.answer(node, caller, path, request)).await
    }

    /// Answers a member's request that is not for the gateway.
    async fn answer(
        &self,
        node: NodeId,
        caller: Caller,
        path: String,
        request: Request<Incoming>,
    ) -> Response<Body> {
        if path == logs::PEER_PATH {
            return self.logs(node, request).await;
        }
        if path == secrets::KEY_PATH {
            return self.secrets_key(request).await;
        }
        if path == packages::READ_PATH || path == packages::COPY_PATH {
            return self.packages(node, path == packages::READ_PATH, request).await;
        }
        if path == muster_jobs::KEEP_PATH || path == muster_jobs::READ_PATH {
            return self.call_content(&path, request).await;
        }
        let body = match read(request, RPC_BODY_MAX).await {
            Ok(body) => body,
            Err(refusal) => return refusal,
        };
        let Some(answer) = self.services.answer_peer(node, &path, &body).await else {
            return plain(StatusCode::NOT_FOUND, "there is no such peer request");
        };
        match answer {
            Ok(bytes) => Response::new(Body::from(bytes)),
            Err(problem) => {
                let remote = caller.address;
                if let Some(suppressed) = self.log_limiter.check(remote.ip(), Some(node), "a bad request") {
                    let (path, problem) = (shortened(&path), shortened(&problem));
                    tracing::warn!(%remote, %node, path, problem, suppressed, "a peer's request was refused");
                }
                plain(StatusCode::BAD_REQUEST, &problem)
            }
        }
    }

    fn refuse(&self, caller: Caller, path: &str, status: StatusCode, reason: &'static str) -> Response<Body> {
        let Caller { address: remote, node, .. } = caller;
        if let Some(suppressed) = self.log_limiter.check(remote.ip(), node, reason) {
            let (node, path) = (node.map(|node| node.0), shortened(path));
            tracing::warn!(%remote, node, path, reason, suppressed, "a caller was refused at the peer port");
        }
        let mut refusal = plain(status, reason);
        refusal.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        refusal
    }

    /// Answers a node that has no certificate yet.
    async fn enroll(&self, request: Request<Incoming>, caller: Caller) -> Response<Body> {
        let body = match read(request, join::MESSAGE_MAX).await {
            Ok(body) => body,
            Err(refusal) => return refusal,
        };
        // Acquired after the body was read, so that slow senders do not block others.
        let Ok(Ok(_permit)) = timeout(ENROLLMENT_WAIT, self.enrollments.acquire()).await else {
            return plain(StatusCode::SERVICE_UNAVAILABLE, "too many nodes ask to join; ask again");
        };
        let (lasts, remote) = (self.certificate_lasts, caller.address);
        match join::answer(&self.services.consensus, lasts, &body, remote, &self.log_limiter).await {
            Ok(bytes) => Response::new(Body::from(bytes)),
            Err(problem) => plain(StatusCode::BAD_REQUEST, &problem),
        }
    }

    /// Sends the key for secrets to a member that lacks it.
    async fn secrets_key(&self, request: Request<Incoming>) -> Response<Body> {
        match read(request, secrets::MESSAGE_MAX).await.map(|id| self.services.secrets.answer(&id)) {
            Ok(Some(key)) => Response::new(Body::from(key)),
            Ok(None) => plain(StatusCode::NOT_FOUND, "this node does not have the key"),
            Err(refusal) => refusal,
        }
    }

    /// Sends a package, or fetches a copy of one.
    async fn packages(&self, caller: NodeId, reads: bool, request: Request<Incoming>) -> Response<Body> {
        let body = match read(request, packages::request_max()).await {
            Ok(body) => body,
            Err(refusal) => return refusal,
        };
        let answered = match reads {
            true => self.services.packages.answer_read(&body).await,
            false => self.services.packages.answer_copy(caller, &body).await.map(Some),
        };
        match answered {
            Ok(Some(bytes)) => self.stream(caller, bytes),
            Ok(None) => plain(StatusCode::NOT_FOUND, "the package is not here"),
            Err(problem) => plain(StatusCode::SERVICE_UNAVAILABLE, &problem),
        }
    }

    /// Stores or sends a request or an answer of a call in the background.
    async fn call_content(&self, path: &str, request: Request<Incoming>) -> Response<Body> {
        let body = match read(request, MESSAGE_MAX_BYTES).await {
            Ok(body) => body,
            Err(refusal) => return refusal,
        };
        match self.services.calls.contents.answer(path, body).await {
            Ok(Some(bytes)) => Response::new(Body::from(bytes)),
            Ok(None) => plain(StatusCode::NOT_FOUND, "the file is not here"),
            Err(problem) => plain(StatusCode::SERVICE_UNAVAILABLE, &problem),
        }
    }

    /// Sends this node's part of a function's output until the caller closes the connection.
    async fn logs(&self, caller: NodeId, request: Request<Incoming>) -> Response<Body> {
        let body = match read(request, logs::REQUEST_MAX).await {
            Ok(body) => body,
            Err(refusal) => return refusal,
        };
        match self.services.logs.answer_peer(&body, self.services.stop.clone()).await {
            Ok(lines) => self.stream(caller, lines),
            Err(problem) => plain(StatusCode::SERVICE_UNAVAILABLE, &problem),
        }
    }

    /// A response that may take long. It ends when the node that reads it is removed.
    fn stream(&self, reader: NodeId, body: axum::body::Body) -> Response<Body> {
        let consensus = self.services.consensus.clone();
        let is_member = move || consensus.with_state(|state| is_permitted(state, reader));
        Response::new(Body::stream(while_allowed(body, is_member)))
    }
}

/// A request's whole body, or the response to an invalid one.
async fn read(request: Request<Incoming>, max_bytes: usize) -> Result<Bytes, Response<Body>> {
    match timeout(MESSAGE_TIMEOUT, Limited::new(request.into_body(), max_bytes).collect()).await {
        Ok(Ok(collected)) => Ok(collected.to_bytes()),
        Ok(Err(error)) => Err(plain(StatusCode::BAD_REQUEST, &format!("cannot read the body: {error}"))),
        Err(_elapsed) => Err(plain(StatusCode::REQUEST_TIMEOUT, "the body arrives too slowly")),
    }
}

fn plain(status: StatusCode, text: &str) -> Response<Body> {
    let mut response = Response::new(Body::from(format!("{text}\n")));
    *response.status_mut() = status;
    response
}
