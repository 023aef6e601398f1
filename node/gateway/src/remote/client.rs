//! Gets slots on other nodes and sends invocations to them.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONNECTION, HOST, HeaderValue, TE, UPGRADE};
use http::{Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Body;
use muster_core::functions::Callee;
use muster_core::ids::{AccountName, KeyId, NodeId};
use muster_core::nodes::Condition;
use muster_core::{ClusterState, mutant, with_causes};
use muster_net::http1::{Request, ResponseBody as NodeResponse};
use muster_net::peers::Peer;
use muster_net::shards::PerWorker;
use muster_net::{BoxError, CallError, PeerClient, SendError};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout, timeout_at};

use crate::config::Config;
use crate::deps::ControlPlane;
use crate::error::{ErrorKind, InvocationError};
use crate::headers::{OptionalHeaders, PEER_INVOCATION, PEER_RESULT};
use crate::limits::{Interruption, Limits, Removal};
use crate::messages::{
    ANY_SLOT, Envelope, HostQueue, INVOKE_PATH, MESSAGE_MAX_BYTES, REQUEST_SLOTS, SlotRequest, Token, as_us,
};
use crate::metrics::Metrics;
use crate::proxy::attempt::{Attempt, Message};
use crate::proxy::incoming::Incoming;
use crate::proxy::job::RECORDING_TIME;
use crate::proxy::metering::Billing;
use crate::proxy::progress::Progress;
use crate::proxy::request_body::StreamedBody;
use crate::proxy::response_body::ResponseBody;
use crate::proxy::tunnel::Upgrade;
use crate::queue::hints::{Hint, PEER_ACCEPTS, PEER_LOAD, PEER_ROOM, Room, tier_name};
use crate::queue::pool::flight::{Ending, Flight};
use crate::queue::remote_slot::RemoteSlot;

/// Added to the deadline or the length of a poll, which the other node enforces itself.
const EXTRA_TIME: Duration = Duration::from_millis(250);
/// The state shows with a delay that a node went down or was restarted. Requests that were sent this recently may have
/// reached the restarted node, and are still waited for.
const RESTART_NOTICE_DELAY: Duration = Duration::from_secs(1);

/// Enough for most envelopes.
const ENVELOPE_BYTES: usize = 320;

/// Where an attempt is sent.
pub(crate) struct Destination {
    pub(crate) node: NodeId,
    /// Without one, the node may refuse the attempt.
    pub(crate) token: Option<Token>,
    /// As in the [`Envelope`].
    pub(crate) wait_key: Option<KeyId>,
}

/// Calls the gateways of other nodes, and avoids nodes that could not be reached.
pub(crate) struct RemoteGateways {
    control: Arc<dyn ControlPlane>,
    client: PeerClient,
    connect_timeout: Duration,
    avoid_for: Duration,
    avoided: Mutex<BTreeMap<NodeId, Instant>>,
    /// Whether `avoided` has entries, so that requests seldom lock it.
    avoids_any: AtomicBool,
    links: PerWorker<BTreeMap<NodeId, Arc<Link>>>,
    /// Each attempt holds the first until its response begins, and then the second.
    pub(crate) awaited: Arc<()>,
    pub(crate) streams: Arc<()>,
}

/// What a worker keeps of a node from one attempt to the next.
struct Link {
    peer: Peer,
    removal: Arc<Removal>,
}

impl Link {
    fn is_lost(&self) -> bool {
        self.removal.token.is_cancelled()
    }
}

impl RemoteGateways {
    pub(crate) fn new(config: &Config, control: Arc<dyn ControlPlane>, client: PeerClient) -> Self {
        RemoteGateways {
            control,
            client,
            awaited: Arc::default(),
            streams: Arc::default(),
            connect_timeout: config.connect_timeout(),
            avoid_for: Duration::from_millis(config.avoid_ms),
            avoided: Mutex::default(),
            avoids_any: AtomicBool::new(false),
            links: PerWorker::default(),
        }
    }

    /// Until when no requests are sent to a node, because it could not be reached.
    pub(crate) fn avoided_until(&self, node: NodeId) -> Option<Instant> {
        if !self.avoids_any.load(Relaxed) {
            return None;
        }
        let mut avoided = self.avoided.lock();
        let now = Instant::now();
        avoided.retain(|_, until| *until > now);
        self.avoids_any.store(!avoided.is_empty(), Relaxed);
        avoided.get(&node).copied()
    }

    pub(crate) fn avoid(&self, node: NodeId) {
        let mut avoided = self.avoided.lock();
        avoided.insert(node, Instant::now() + self.avoid_for);
        self.avoids_any.store(true, Relaxed);
    }

    /// Tells the client about nodes that went down, moved or were restarted.
    pub(crate) fn observe(&self, state: &ClusterState) {
        self.client.observe(state);
        self.links.all().for_each(|mut links| links.retain(|_, link| !link.is_lost()));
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
    ) -> Result<(Vec<RemoteSlot>, HostQueue), CallError> {
        let peer = self.peer(node).ok_or_else(|| CallError::Unreachable("the node has no address".into()))?;
        let limit = Duration::from_millis(request.wait_ms) + self.call_limit();
        let granted = tokio::select! {
            granted = REQUEST_SLOTS.call(&peer, request, limit) => granted?,
            () = peer.lost().cancelled() => return Err(CallError::Broken("the node went down".into())),
        };
        let slot = |text: &String| Some(RemoteSlot::new(node, peer.clone(), text.parse().ok()?));
        Ok((granted.tokens.iter().filter_map(slot).collect(), granted.queue))
    }

    /// Asks a node for a slot that is free now.
    pub(crate) async fn free_slot(
        &self,
        node: NodeId,
        callee: &Callee,
        account: &AccountName,
    ) -> Result<RemoteSlot, Ending> {
        let request = SlotRequest {
            callee: callee.clone(),
            account: account.clone(),
            slots: 1,
            wait_ms: 0,
            waited_us: 0,
            is_cut: false,
        };
        self.request_slots(node, &request)
            .await
            .map_err(|_| Ending::Unreachable)?
            .0
            .pop()
            .ok_or(Ending::Refused)
    }

    /// Sends an attempt to another node.
    pub(crate) async fn invoke(
        &self,
        Destination { node, token, wait_key }: Destination,
        attempt: Attempt<'_>,
        message: Message<'_>,
        flight: &mut Flight<'_>,
        metrics: &Metrics,
    ) -> Result<Response<ResponseBody>, InvocationError> {
        let link = self.link(node).ok_or_else(|| not_started(format!("node {node} has no address")))?;
        let peer = &link.peer;
        let Message { method, target, headers, lines, body, accepts_trailers, upgrade, hints_to } = message;
        let streamed = body.streamed().cloned();
        let token = token.map(|token| token.to_string());
        let target = target.path_and_query().map_or("/", |target| target.as_str());
        let target = [INVOKE_PATH, token.as_deref().unwrap_or(ANY_SLOT), target].concat();
        let began = Instant::now();
        let mut envelope = Vec::with_capacity(ENVELOPE_BYTES);
        serde_json::to_writer(&mut envelope, &self::envelope(&attempt, wait_key, began))
            .expect("an envelope is plain data");
        let protocol = upgrade.map(|upgrade| &upgrade.protocol);
        let added = OptionalHeaders::new([
            (PEER_INVOCATION, Some(&envelope)),
            (PEER_ACCEPTS, flight.accepts.map(|tier| tier_name(tier).as_bytes())),
            (HOST, (!headers.contains_key(HOST)).then(|| peer.address().as_bytes())),
            (TE, accepts_trailers.then_some(b"trailers")),
            (CONNECTION, protocol.is_some().then_some(b"upgrade")),
            (UPGRADE, protocol.map(HeaderValue::as_bytes)),
        ]);
        let request = Request { lines, added: added.present(), ..Request::new(method, &target, headers) };
        metrics.forwarded.fetch_add(1, Relaxed);
        let mut limits = Limits::new(give_up_at(&attempt), Arc::clone(&link.removal));
        let is_sent = AtomicBool::new(false);
        let failed = |kind, detail| {
            if is_sent.load(Relaxed) {
                InvocationError::unknown(kind, detail)
            } else {
                InvocationError::not_started(kind, detail)
            }
        };
        let mut sending =
            pin!(peer.forward(&request, body.into(), hints_to, || is_sent.store(true, Relaxed)));
        let mut sent = limits.apply(&mut sending).await;
        if let Err(Interruption::Removed) = sent {
            // A node that responds although it counts as lost was restarted before the request arrived.
            limits.ignore_removal();
            let waiting = Box::pin(timeout_at(began + RESTART_NOTICE_DELAY, limits.apply(&mut sending)));
            sent = waiting.await.unwrap_or(Err(Interruption::Removed));
        }
        let sent = match sent {
            Ok(sent) => sent,
            Err(Interruption::Removed) => {
                return Err(failed(ErrorKind::Broken, format!("node {node} went down")));
            }
            Err(Interruption::Deadline) => {
                self.avoid(node);
                let detail = format!("node {node} did not respond before the deadline");
                return Err(failed(ErrorKind::Deadline, detail));
            }
        };
        let response = sent.map_err(|error| self.send_failed(node, &error, streamed.as_deref()))?;
        if link.is_lost() {
            limits.ignore_removal();
        }
        let forwarded = ForwardedAttempt { node, limits, streamed, attempt, upgrade };
        self.read_response(response, forwarded, flight).await
    }

    async fn read_response(
        &self,
        response: Response<NodeResponse>,
        forwarded: ForwardedAttempt<'_>,
        flight: &mut Flight<'_>,
    ) -> Result<Response<ResponseBody>, InvocationError> {
        let ForwardedAttempt { node, limits, streamed, mut attempt, upgrade } = forwarded;
        let (mut head, mut incoming) = response.into_parts();
        let result = head.headers.remove(PEER_RESULT);
        flight.hint = flight.accepts.and_then(|_| Hint::parse(&head.headers.remove(PEER_LOAD)?));
        flight.room = head.headers.remove(PEER_ROOM).and_then(|room| Room::parse(&room));
        match result.as_ref().map(HeaderValue::as_bytes) {
            Some(b"answer") => {
                if let Some(body) = &streamed {
                    body.answer_began();
                }
                // The host ends a pause itself, and may need time to record the usage after the last part.
                attempt.streaming.idle += RECORDING_TIME;
                // A job's time limit began only when the host started it.
                let progress =
                    Progress::new(attempt.streaming, limits.deadline(), attempt.billing.is_result_kept);
                if let Some((upgrade, node)) = upgrade.zip(incoming.upgrade()) {
                    upgrade.clone().connect_node(node, limits, progress);
                    return Ok(Response::from_parts(head, ResponseBody::empty()));
                }
                let incoming = Incoming::Node(incoming);
                Ok(Response::from_parts(head, ResponseBody::new(incoming, limits, progress, attempt.client)))
            }
            Some(b"failed") => {
                let left = give_up_at(&attempt).saturating_duration_since(Instant::now()).max(EXTRA_TIME);
                let text = Box::pin(timeout(left, read_message(incoming))).await.ok().and_then(Result::ok);
                let error = text.and_then(|text| serde_json::from_slice(&text).ok());
                Err(error.unwrap_or_else(|| {
                    let detail = format!("node {node} reported an error that cannot be read");
                    InvocationError::unknown(ErrorKind::Broken, detail)
                }))
            }
            Some(b"refused") => {
                flight.ending = Ending::Refused;
                Err(not_started(format!("node {node} had no free slot")))
            }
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
        // Another attempt would fail in the same way.
        if let SendError::Unsent(error @ muster_http1::Error::Request(_)) = error {
            return InvocationError::not_started(ErrorKind::Malformed, error.to_string());
        }
        if error.is_connection_failure() {
            self.avoid(node);
        }
        // The causes are messages of libraries and of the system, which callers must not see.
        tracing::debug!(%node, error = with_causes(error), "cannot forward a request");
        let detail = format!("node {node}: {error}");
        if error.is_unsent() || mutant!("lost-counts-as-not-run") {
            not_started(detail)
        } else {
            InvocationError::unknown(ErrorKind::Broken, detail)
        }
    }

    fn link(&self, node: NodeId) -> Option<Arc<Link>> {
        let state = self.control.state();
        let mut links = self.links.local();
        if let Some(link) = links.get(&node)
            && !link.is_lost()
            && state.nodes.get(node).is_some_and(|known| known.profile.peer == link.peer.address())
        {
            return Some(Arc::clone(link));
        }
        let peer = self.peer(node)?;
        // A child token has a lock of its own.
        let link = Arc::new(Link { removal: Removal::new(peer.lost().child_token()), peer });
        links.insert(node, Arc::clone(&link));
        Some(link)
    }

    /// How long a call may take if the other node responds at once.
    pub(super) fn call_limit(&self) -> Duration {
        EXTRA_TIME + self.connect_timeout
    }

    pub(super) fn peer(&self, node: NodeId) -> Option<Peer> {
        Some(self.client.peer(node, &self.control.peer_address(node)?))
    }
}

/// An attempt whose response begins to arrive.
struct ForwardedAttempt<'a> {
    node: NodeId,
    limits: Limits,
    streamed: Option<Arc<StreamedBody>>,
    attempt: Attempt<'a>,
    upgrade: Option<&'a Upgrade>,
}

/// The other node enforces the deadline itself. For a job, it also decides when the time begins.
fn give_up_at(attempt: &Attempt<'_>) -> Instant {
    let for_job = attempt.job.map(|job| job.longest().saturating_sub(job.limit) + RECORDING_TIME);
    attempt.deadline + for_job.unwrap_or_default() + EXTRA_TIME
}

fn envelope<'a>(attempt: &Attempt<'a>, wait_key: Option<KeyId>, now: Instant) -> Envelope<'a> {
    let left = attempt.deadline.saturating_duration_since(now);
    let Billing { account, is_anonymous, function, durability, may_retry, is_result_kept, cost, .. } =
        attempt.billing.clone();
    Envelope {
        invocation: attempt.invocation.into(),
        account,
        is_anonymous,
        function,
        durability,
        may_retry,
        waited_us: attempt.queued_at.map(|since| as_us(now - since)),
        left_ms: u64::try_from(left.as_millis()).unwrap_or(u64::MAX),
        version: attempt.version,
        is_result_kept,
        job: attempt.job,
        wait_key,
        cost: (!cost.is_zero()).then_some(cost),
        stream_idle_us: attempt.streaming.stated_idle.map(as_us),
        is_for_account: attempt.billing.is_for_account,
        tenant: attempt.billing.tenant.clone(),
    }
}

/// The function certainly did not receive the request, so another attempt is safe.
fn not_started(detail: String) -> InvocationError {
    InvocationError::not_started(ErrorKind::Broken, detail)
}

/// Reads a message of at most [`MESSAGE_MAX_BYTES`].
async fn read_message(body: impl Body<Data = Bytes, Error: Into<BoxError>>) -> Result<Bytes, BoxError> {
    Ok(Limited::new(body, MESSAGE_MAX_BYTES).collect().await?.to_bytes())
}
