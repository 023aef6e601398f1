//! Serves the gateways of other nodes: promises them slots, and runs their invocations.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use http::header::HeaderValue;
use http::{Request, Response, StatusCode, Uri};
use hyper::body::Incoming;
use muster_core::functions::{Callee, Spec};
use muster_core::ids::NodeId;
use muster_core::load::balance::Tier;
use muster_net::rpc::{Refusal, Router, Server};
use muster_net::shards::Local;
use muster_net::{Body, Caller, LogLimiter, boxed, linger};
use tokio::time::{Instant, timeout};

use crate::deps::BoxFuture;
use crate::error::{ErrorKind, InvocationError};
use crate::gateway::Gateway;
use crate::headers::{PEER_INVOCATION, PEER_RESULT, accept_trailers, add_tenant, strip_own};
use crate::messages::{
    ANY_SLOT, Envelope, HostQueue, INVOKE_PATH, RELEASE_SLOTS, REQUEST_SLOTS, SlotRequest, SlotResponse,
    SlotTokens, Token,
};
use crate::proxy::attempt::{Attempt, Message};
use crate::proxy::forward::forward;
use crate::proxy::metering::Billing;
use crate::proxy::progress::Streaming;
use crate::proxy::request_body::{RequestBody, StreamedBody};
use crate::proxy::tunnel::Upgrade;
use crate::queue::hints::{PEER_ACCEPTS, PEER_LOAD, PEER_ROOM, Room, parse_tier};
use crate::queue::pool::admission::Awaited;
use crate::queue::pool::choice::{Choice, Scope};
use crate::queue::pool::flight::Flight;
use crate::queue::pool::{Pool, SlotGuard, Ticket};
use crate::remote::waiting::wait_for_slot;

/// The longest time that a poll for slots stays open.
const POLL_MAX: Duration = Duration::from_secs(60);

impl Gateway {
    /// Adds the handlers for the gateways of other nodes.
    pub fn register(self: &Arc<Self>, router: &mut Router) {
        router.add(&REQUEST_SLOTS, self, promise_slots);
        router.add(&RELEASE_SLOTS, self, release_slots);
        super::sessions::register(self, router);
        super::traffic::register(self, router);
        crate::running::register(self, router);
        let gateway = Arc::clone(self);
        router.add_raw(INVOKE_PATH, move |request, caller| {
            let gateway = Arc::clone(&gateway);
            boxed(|| invoke(gateway, request, caller))
        });
    }

    /// Serves a request under `/peer/gateway/` for a listener without a [`Router`]. `caller.node` must name a member.
    /// [`register`](Self::register) is faster.
    pub fn handle_peer(
        self: &Arc<Self>,
        request: Request<Incoming>,
        caller: Caller,
    ) -> BoxFuture<'static, Response<Body>> {
        let mut router = Router::default();
        self.register(&mut router);
        Server::new(Arc::new(router), LogLimiter::default(), |_| true).handle(request, caller)
    }
}

async fn promise_slots(
    gateway: Arc<Gateway>,
    _: NodeId,
    request: SlotRequest,
) -> Result<SlotResponse, Refusal> {
    let mut tokens = Vec::new();
    let mut queue = HostQueue::default();
    // Only existing callees have a pool, so that callers cannot create any number of them.
    if gateway.control.state().functions.called(&request.callee).is_some() {
        let now = Instant::now();
        let since = now.checked_sub(Duration::from_micros(request.waited_us)).unwrap_or(now);
        let wait = Duration::from_millis(request.wait_ms).min(POLL_MAX);
        let pool = gateway.instances.pool(&request.callee);
        if request.is_cut {
            pool.note_cut(&request.account, Awaited::AnySlot);
        }
        if let Some(ticket) = pool.queue_poll(&request.account, request.slots.max(1), since)
            && let Ok(Some(granted)) = timeout(wait, granted(&gateway, ticket)).await
        {
            let promised = &gateway.instances.promised;
            tokens = granted.into_iter().map(|slot| promised.promise(slot).to_string()).collect();
        }
        queue = pool.host_queue(&request.account);
    }
    Ok(SlotResponse { tokens, queue })
}

/// If the poll must wait, this host reports at once: the leader launches nothing while it knows of free slots.
async fn granted(gateway: &Gateway, mut ticket: Ticket<Vec<SlotGuard>>) -> Option<Vec<SlotGuard>> {
    if let Some(slots) = ticket.granted().now_or_never() {
        return slots;
    }
    gateway.queue_grew.notify_one();
    ticket.granted().await
}

async fn release_slots(gateway: Arc<Gateway>, _: NodeId, released: SlotTokens) -> Result<(), Refusal> {
    for token in released.tokens.iter().filter_map(|text| text.parse::<Token>().ok()) {
        drop(gateway.instances.promised.take(token));
    }
    Ok(())
}

async fn invoke(gateway: Arc<Gateway>, request: Request<Incoming>, caller: Caller) -> Response<Body> {
    let (mut head, body) = request.into_parts();
    let Some(rest) = head.uri.path().strip_prefix(INVOKE_PATH) else { return status(StatusCode::NOT_FOUND) };
    let token = rest.split('/').next().unwrap_or_default();
    let text = head.headers.remove(PEER_INVOCATION);
    let envelope: Option<Envelope<'_>> =
        text.as_ref().and_then(|text| serde_json::from_str(str::from_utf8(text.as_bytes()).ok()?).ok());
    let target = target(&head.uri, token);
    let Some(envelope) = envelope else {
        linger(body);
        return status(StatusCode::BAD_REQUEST);
    };
    let Some(target) = target else {
        linger(body);
        return status(StatusCode::BAD_REQUEST);
    };
    let callee = Callee {
        function: envelope.function.clone(),
        version: envelope.version,
        tenant: envelope.tenant.clone(),
    };
    let spec =
        gateway.control.state().functions.called(&callee).map(|called| Arc::clone(&called.version.spec));
    let pool = spec.as_ref().map(|_| gateway.instances.pool(&callee));
    let accepts = head.headers.remove(PEER_ACCEPTS).and_then(|name| parse_tier(name.as_bytes()));
    let with_hint = |mut response: Response<Body>, ahead| {
        if let Some(pool) = accepts.and(pool.as_ref()) {
            response.headers_mut().insert(PEER_LOAD, pool.hint(ahead).to_header());
        }
        response
    };
    let mut attempt = attempt(&envelope, spec.as_deref(), &caller);
    attempt.billing.reserve(&*gateway.control);
    let mut taken = take_slot(&gateway, &callee, pool.as_ref(), token, accepts);
    let mut waited_us = 0;
    if taken.is_none()
        && token == ANY_SLOT
        && let Some(key) = envelope.wait_key
        && let Some(pool) = &pool
        && let Some(spec) = &spec
    {
        let began = Instant::now();
        taken = wait_for_slot(&gateway, pool, spec, &mut attempt, key, target.path()).await.map(|slot| {
            let flight = pool.track_promised(&slot);
            (slot, Some(flight))
        });
        waited_us = u32::try_from(began.elapsed().as_micros()).unwrap_or(u32::MAX);
    }
    let tells_room =
        envelope.wait_key.is_some() && attempt.queued_at.is_some() && gateway.control.may_admit();
    let Some((slot, flight)) = taken else {
        linger(body);
        return with_hint(with_result(status(StatusCode::CONFLICT), "refused"), 0);
    };
    let upgrade = Upgrade::take(&mut head, None);
    let mut headers = head.headers;
    let accepts_trailers = accept_trailers(&headers);
    strip_own(&mut headers);
    add_tenant(&mut headers, &callee);
    let Some(body) = RequestBody::from_peer(body, gateway.config.replay_max_bytes, attempt.deadline).await
    else {
        let error =
            InvocationError::not_started(ErrorKind::Deadline, "the request's body did not arrive in time");
        return with_result(failed(&error), "failed");
    };
    let streamed = body.streamed().cloned();
    let message = Message {
        method: &head.method,
        target: &target,
        headers: &headers,
        lines: None,
        body,
        accepts_trailers,
        upgrade: upgrade.as_ref(),
        hints_to: Some(&caller.connection),
    };
    // The request may still have to wait for its turn in the instance.
    let result = gateway
        .read_ahead
        .during(streamed.as_deref(), pin!(forward(&gateway, slot, attempt, message)))
        .await
        .unwrap_or_else(|error| Err(InvocationError::unknown(error.kind(), error.to_string())));
    let ahead = flight.as_ref().map_or(0, |flight| flight.ahead);
    if let Some(flight) = flight {
        flight.end(&result);
    }
    let response = match result {
        Ok(mut response) => {
            if tells_room
                && let Some(places) = pool.as_ref().and_then(|pool| pool.places_for(&envelope.account))
            {
                response.headers_mut().insert(PEER_ROOM, Room { places, waited_us }.to_header());
            }
            with_result(response.map(Body::stream), "answer")
        }
        Err(error) => {
            if let Some(rest) = streamed.as_deref().and_then(StreamedBody::take_unread) {
                linger(rest);
            }
            with_result(failed(&error), "failed")
        }
    };
    with_hint(response, ahead)
}

/// There is no pool if the callee was deleted. A promised slot can still be used then.
fn take_slot<'a>(
    gateway: &Gateway,
    callee: &Callee,
    pool: Option<&'a Local<Pool>>,
    token: &str,
    accepts: Option<Tier>,
) -> Option<(SlotGuard, Option<Flight<'a>>)> {
    if token != ANY_SLOT {
        let slot = gateway.instances.promised.take(token.parse().ok()?)?;
        if !slot.serves_tenant_of(callee) {
            return None;
        }
        let flight = pool.map(|pool| pool.track_promised(&slot));
        return Some((slot, flight));
    }
    let scope = Scope::Here(accepts.unwrap_or(Tier::Ejected));
    match Pool::choose(pool?, || gateway.control.state(), gateway.config.node, scope, |_| false)? {
        (Choice::Local(slot), flight) => Some((slot, Some(flight))),
        (Choice::Node { .. }, _) => None,
    }
}

fn attempt<'a>(envelope: &'a Envelope<'_>, spec: Option<&'a Spec>, caller: &Caller) -> Attempt<'a> {
    let now = Instant::now();
    let Envelope { is_anonymous, durability, may_retry, is_result_kept, .. } = *envelope;
    let account = envelope.account.clone();
    let function = envelope.function.clone();
    let waited = envelope.waited_us.map(Duration::from_micros);
    Attempt {
        invocation: &envelope.invocation,
        billing: Billing {
            account,
            is_anonymous,
            is_for_account: envelope.is_for_account,
            function,
            tenant: envelope.tenant.clone(),
            durability,
            may_retry,
            is_result_kept,
            entry: caller.node,
            cost: envelope.cost.unwrap_or_default(),
            reservation: None,
        },
        queued_at: waited.map(|waited| now.checked_sub(waited).unwrap_or(now)),
        deadline: now + Duration::from_millis(envelope.left_ms),
        streaming: Streaming::at_host(envelope.stream_idle_us.map(Duration::from_micros)),
        client: Some(Arc::clone(&caller.connection)),
        version: envelope.version,
        job: envelope.job,
        affinity: spec.and_then(|spec| spec.traffic.affinity.as_ref()),
    }
}

/// Path and query for the function: what follows the token.
fn target(uri: &Uri, token: &str) -> Option<Uri> {
    let path = uri.path_and_query()?.as_str();
    path.get(INVOKE_PATH.len() + token.len()..)?.parse().ok()
}

fn failed(error: &InvocationError) -> Response<Body> {
    let mut response = Response::new(Body::from(serde_json::to_vec(error).expect("an error is plain data")));
    *response.status_mut() = error.kind.status();
    response
}

fn with_result(mut response: Response<Body>, result: &'static str) -> Response<Body> {
    response.headers_mut().insert(PEER_RESULT, HeaderValue::from_static(result));
    response
}

fn status(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    response
}
