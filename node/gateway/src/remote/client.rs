//! Gets slots on other nodes and sends invocations to them.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use http::header::{HOST, HeaderValue, TE, UPGRADE};
use http::{Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use muster_core::ids::NodeId;
use muster_core::nodes::Condition;
use muster_core::{ClusterState, mutant};
use muster_net::http1::Lease;
use muster_net::peers::Peer;
use muster_net::{Body, BoxError, CallError, PeerClient, SendError, with_causes};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until, timeout};

use super::messages::{
    ANY_SLOT, Envelope, INVOKE_PATH, MESSAGE_MAX_BYTES, SLOTS_PATH, SlotRequest, SlotTokens, Token, as_us,
};
use super::slot::RemoteSlot;
use crate::attempt::{Attempt, Message};
use crate::config::Config;
use crate::deps::ControlPlane;
use crate::error::{ErrorKind, InvocationError};
use crate::headers::{PEER_INVOCATION, PEER_RESULT, strip_hop_by_hop};
use crate::incoming::{self, NodeResponse};
use crate::limits::{Limits, Removal};
use crate::metering::Billing;
use crate::metrics::Metrics;
use crate::request_body::StreamedBody;
use crate::response_body::ResponseBody;
use crate::tunnel::Upgrade;

/// Added to the deadline or the length of a poll, which the other node enforces itself.
const EXTRA_TIME: Duration = Duration::from_millis(250);
/// The state shows with a delay that a node went down or was restarted. Requests that were sent this recently may have
/// reached the restarted node, and are still waited for.
const RESTART_NOTICE_DELAY: Duration = Duration::from_secs(1);

/// Calls the gateways of other nodes, and avoids nodes that could not be reached.
pub(crate) struct RemoteGateways {
    control: Arc<dyn ControlPlane>,
    client: PeerClient,
    connect_timeout: Duration,
    avoid_for: Duration,
    avoided: Mutex<HashMap<NodeId, Instant>>,
}

impl RemoteGateways {
    pub(crate) fn new(config: &Config, control: Arc<dyn ControlPlane>, client: PeerClient) -> Self {
        RemoteGateways {
            control,
            client,
            connect_timeout: config.connect_timeout(),
            avoid_for: Duration::from_millis(config.avoid_ms),
            avoided: Mutex::default(),
        }
    }

    /// Until when no requests are sent to a node, because it could not be reached.
    pub(crate) fn avoided_until(&self, node: NodeId) -> Option<Instant> {
        self.avoided.lock().get(&node).copied().filter(|until| *until > Instant::now())
    }

    pub(crate) fn avoid(&self, node: NodeId) {
        self.avoided.lock().insert(node, Instant::now() + self.avoid_for);
    }

    /// Tells the client about nodes that went down, moved or were restarted.
    pub(crate) fn observe(&self, state: &ClusterState) {
        self.client.observe(state);
    }

    /// Keeps a connection to each node ready, so that invocations do not wait for one.
    pub(crate) fn keep_warm(&self, state: &ClusterState, own: NodeId) {
        let others = state.nodes.iter().filter(|(id, node)| *id != own && node.condition != Condition::Down);
        for (id, _) in others.filter(|(id, _)| self.avoided_until(*id).is_none()) {
            let Some(peer) = self.peer(id) else { continue };
            tokio::spawn(async move {
                if let Err(error) = peer.keep_warm().await {
                    tracing::debug!(node = %id, error = with_causes(&error), "cannot keep a connection ready");
                }
            });
        }
    }

    /// Asks a node for slots. It answers when it has some, or after the request's `wait_ms` with none.
    pub(crate) async fn request_slots(
        &self,
        node: NodeId,
        request: &SlotRequest,
    ) -> Result<Vec<RemoteSlot>, CallError> {
        let peer = self.peer(node).ok_or_else(|| CallError::Unreachable("the node has no address".into()))?;
        let codec = |error: serde_json::Error| CallError::Codec(error.into());
        let message = serde_json::to_vec(request).map_err(codec)?;
        let limit = Duration::from_millis(request.wait_ms) + EXTRA_TIME + self.connect_timeout;
        let answer = tokio::select! {
            answer = peer.call(SLOTS_PATH, message.into(), limit) => answer?,
            () = peer.lost().cancelled() => return Err(CallError::Broken("the node went down".into())),
        };
        let granted: SlotTokens = serde_json::from_slice(&answer).map_err(codec)?;
        let slot = |text: &String| Some(RemoteSlot::new(node, peer.clone(), text.parse().ok()?));
        Ok(granted.tokens.iter().filter_map(slot).collect())
    }

    /// Sends an attempt to another node. Without a token, the node runs it only if a slot is free.
    pub(crate) async fn invoke(
        &self,
        node: NodeId,
        token: Option<Token>,
        attempt: Attempt<'_>,
        mut message: Message<'_>,
        metrics: &Metrics,
    ) -> Result<Response<ResponseBody>, InvocationError> {
        let peer = self.peer(node).ok_or_else(|| not_started(format!("node {node} has no address")))?;
        let streamed = message.body.streamed().cloned();
        let upgrade = message.upgrade.take();
        let protocol = upgrade.as_ref().map(|upgrade| upgrade.protocol.clone());
        let request = request(&peer, token, &attempt, message, protocol).map_err(|error| {
            let detail = format!("the request cannot be forwarded to node {node}: {error}");
            InvocationError::not_started(ErrorKind::Malformed, detail)
        })?;
        metrics.forwarded.fetch_add(1, Relaxed);
        let deadline = sleep_until(attempt.deadline + EXTRA_TIME);
        let began = Instant::now();
        let lost = async {
            peer.lost().cancelled().await;
            sleep_until(began + RESTART_NOTICE_DELAY).await;
        };
        let is_sent = AtomicBool::new(false);
        let failed = |kind, detail| match is_sent.load(Relaxed) {
            true => InvocationError::unknown(kind, detail),
            false => InvocationError::not_started(kind, detail),
        };
        let sent = tokio::select! {
            biased;
            sent = peer.send(request, |sent| is_sent.store(sent, Relaxed)) => sent,
            () = lost => return Err(failed(ErrorKind::Broken, format!("node {node} went down"))),
            () = deadline => {
                self.avoid(node);
                let detail = format!("node {node} did not answer before the deadline");
                return Err(failed(ErrorKind::Deadline, detail));
            }
        };
        let (response, lease) = sent.map_err(|error| self.send_failed(node, &error, streamed.as_deref()))?;
        let forwarded = Forwarded { node, peer, streamed, attempt, upgrade };
        self.read_response(response, lease, forwarded).await
    }

    async fn read_response(
        &self,
        mut response: Response<Incoming>,
        lease: Lease,
        forwarded: Forwarded<'_>,
    ) -> Result<Response<ResponseBody>, InvocationError> {
        let Forwarded { node, peer, streamed, attempt, upgrade } = forwarded;
        let protocol = response.headers().get(UPGRADE).cloned();
        let to_node = upgrade.map(|upgrade| (upgrade, hyper::upgrade::on(&mut response)));
        let (mut head, incoming) = response.into_parts();
        strip_hop_by_hop(&mut head.headers);
        let result = head.headers.remove(PEER_RESULT);
        match result.as_ref().map(HeaderValue::as_bytes) {
            Some(b"answer") => {
                if let Some(body) = &streamed {
                    body.answer_began();
                }
                let mut limits =
                    Limits::new(attempt.deadline + EXTRA_TIME, Removal::new(peer.lost().clone()));
                // A node that answers although it counts as lost was restarted before the request arrived.
                if peer.lost().is_cancelled() {
                    limits.ignore_removal();
                }
                if head.status == StatusCode::SWITCHING_PROTOCOLS
                    && let (Some((upgrade, node)), Some(protocol)) = (to_node, protocol)
                {
                    Upgrade::write(protocol, &mut head.headers);
                    upgrade.connect_node(node, limits);
                    return Ok(Response::from_parts(head, ResponseBody::empty()));
                }
                let incoming = incoming::Incoming::Node(NodeResponse::new(incoming, lease, streamed));
                Ok(Response::from_parts(head, ResponseBody::new(incoming, limits, attempt.client)))
            }
            Some(b"failed") => {
                let left = attempt.deadline.saturating_duration_since(Instant::now()) + EXTRA_TIME;
                let text = timeout(left, read_message(incoming)).await.ok().and_then(Result::ok);
                if streamed.is_none_or(|body| body.is_ended()) {
                    lease.give_back();
                }
                let error = text.and_then(|text| serde_json::from_slice(&text).ok());
                Err(error.unwrap_or_else(|| {
                    let detail = format!("node {node} reported an error that cannot be read");
                    InvocationError::unknown(ErrorKind::Broken, detail)
                }))
            }
            Some(b"refused") => Err(not_started(format!("node {node} had no free slot"))),
            _ if head.status == StatusCode::FORBIDDEN => {
                self.avoid(node);
                tracing::warn!(%node, "another node refuses requests of this node");
                Err(not_started(format!("node {node} refuses requests of this node")))
            }
            _ => {
                let detail = format!("node {node} sent an invalid response with status {}", head.status);
                Err(InvocationError::unknown(ErrorKind::Broken, detail))
            }
        }
    }

    fn send_failed(
        &self,
        node: NodeId,
        error: &SendError,
        streamed: Option<&StreamedBody>,
    ) -> InvocationError {
        if let Some(error) = streamed.and_then(StreamedBody::error) {
            return InvocationError::unknown(error.kind(), error.to_string());
        }
        if error.is_connection_failure() {
            self.avoid(node);
        }
        let detail = format!("node {node}: {}", with_causes(error));
        match error.is_unsent() {
            true => not_started(detail),
            false if mutant!("lost-counts-as-not-run") => not_started(detail),
            false => InvocationError::unknown(ErrorKind::Broken, detail),
        }
    }

    fn peer(&self, node: NodeId) -> Option<Peer> {
        self.client.peer(node, &self.control.peer_address(node)?)
    }
}

/// An attempt whose response begins to arrive.
struct Forwarded<'a> {
    node: NodeId,
    peer: Peer,
    streamed: Option<Arc<StreamedBody>>,
    attempt: Attempt<'a>,
    upgrade: Option<Upgrade>,
}

fn request(
    peer: &Peer,
    token: Option<Token>,
    attempt: &Attempt<'_>,
    message: Message<'_>,
    protocol: Option<HeaderValue>,
) -> Result<Request<Body>, BoxError> {
    let Message { method, target, headers, body, accepts_trailers, .. } = message;
    let mut headers = headers.clone();
    let token = token.map_or(ANY_SLOT.to_owned(), |token| token.to_string());
    let uri: Uri = format!("{INVOKE_PATH}{token}{target}").parse()?;
    headers.insert(PEER_INVOCATION, serde_json::to_string(&envelope(attempt))?.try_into()?);
    if accepts_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    if let Some(protocol) = protocol {
        Upgrade::write(protocol, &mut headers);
    }
    if !headers.contains_key(HOST) {
        headers.insert(HOST, peer.address().try_into()?);
    }
    let mut request = Request::new(body.into());
    *request.method_mut() = method;
    *request.uri_mut() = uri;
    *request.headers_mut() = headers;
    Ok(request)
}

fn envelope(attempt: &Attempt<'_>) -> Envelope {
    let left = attempt.deadline.saturating_duration_since(Instant::now());
    let Billing { account, is_anonymous, function, durability, may_retry } = attempt.billing.clone();
    Envelope {
        invocation: attempt.invocation.to_string(),
        account,
        is_anonymous,
        function,
        durability,
        may_retry,
        waited_us: attempt.queued_at.map(|since| as_us(since.elapsed())),
        left_ms: u64::try_from(left.as_millis()).unwrap_or(u64::MAX),
        version: attempt.version,
    }
}

/// The function certainly did not receive the request, so another attempt is safe.
fn not_started(detail: String) -> InvocationError {
    InvocationError::not_started(ErrorKind::Broken, detail)
}

/// Reads a message of at most [`MESSAGE_MAX_BYTES`].
pub(super) async fn read_message(body: Incoming) -> Result<Bytes, BoxError> {
    Ok(Limited::new(body, MESSAGE_MAX_BYTES).collect().await?.to_bytes())
}
