//! Serves an invocation on the node where it entered: admits it, gets a slot on this or another node, forwards it, and
//! tries again if that is safe.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::header::{CONNECTION, EXPECT, HeaderValue, LOCATION};
use http::request::Parts;
use http::{HeaderMap, Method, Request, Response, Uri, Version};
use http_body_util::BodyExt;
use hyper::body::{Body as HttpBody, Incoming};
use muster_api::InvocationState;
use muster_core::functions::{Callee, Spec};
use muster_core::ids::{AccountName, AliasName, NodeId};
use muster_core::{ClusterState, mutant};
use muster_http1::HeaderLines;
use muster_net::{Body, Caller, ClientConnection, linger};
use tokio::time::{Instant, timeout_at};

use crate::admission::admit::{
    AdmittedRequest, PermissionCheck, admit, called, called_name, crash_loop, manages, other_version,
    permitted, permitted_function, still_admitted,
};
use crate::admission::anonymous::RequestPermits;
use crate::admission::cors::CorsRequest;
use crate::admission::lease::Needs;
use crate::admission::webhook::BODY_MAX_BYTES;
use crate::deps::{BoxFuture, CallLimitError};
use crate::error::{ErrorKind, InvocationError, SOON_S};
use crate::gateway::Gateway;
use crate::headers::api_key::api_key;
use crate::headers::forwarded::{Arrival, add_prefix_to_location, client_address};
use crate::headers::{self, Stamp};
use crate::headers::{header_value, trace_context};
use crate::invocation::background_request::{BackgroundRequest, BackgroundWaitGuard, MaySend};
use crate::metrics::traces::TraceRecorder;
use crate::proxy::attempt::{Attempt, Message};
use crate::proxy::forward::{AVOID_FOR, forward};
use crate::proxy::metering::Billing;
use crate::proxy::request_body::{BodyError, RequestBody, StreamedBody};
use crate::proxy::response_body::ResponseBody;
use crate::proxy::timer::InvocationTimer;
use crate::proxy::tunnel::Upgrade;
use crate::queue::pool::{Pool, Slot, SlotGuard};
use crate::queue::unserved::queue_timeout;
use crate::remote::polling::{nodes_with_instances, start_polling};

/// How often an idempotent function may run for one invocation.
const RUNS_MAX: u32 = 3;

impl Gateway {
    /// Answers a request of the public listener whose path starts with `/function/`.
    ///
    /// The future is boxed, so that it is compiled once, in this crate.
    #[inline(never)]
    pub fn handle(
        self: &Arc<Self>,
        request: Request<Incoming>,
        caller: Caller,
    ) -> BoxFuture<'_, Response<Body>> {
        Box::pin(self.answer(request.map(UnreadBody::Body), caller.address, Some(caller.connection)))
    }

    /// Like [`handle`](Self::handle), for a request whose body is in memory.
    pub fn handle_whole(
        self: &Arc<Self>,
        request: Request<Bytes>,
        remote: SocketAddr,
    ) -> BoxFuture<'_, Response<Body>> {
        let client = request.extensions().get().cloned();
        Box::pin(self.answer(request.map(UnreadBody::Whole), remote, client))
    }

    async fn answer(
        self: &Arc<Self>,
        request: Request<UnreadBody>,
        remote: SocketAddr,
        client: Option<Arc<ClientConnection>>,
    ) -> Response<Body> {
        let (mut head, mut unread) = request.into_parts();
        let page = CorsRequest::of(&head);
        if let Some(answer) = page.preflight(&*self.control) {
            return answer;
        }
        let mut timer = InvocationTimer::start(&self.metrics);
        let id = self.ids.next();
        let invocation = id.as_str();
        let expects_continue = head.headers.contains_key(EXPECT);
        let is_http1 = head.version < Version::HTTP_2;
        let served = invoke(self, invocation, &mut head, &mut unread, remote, client, &mut timer).await;
        let mut response = match served {
            Ok((response, held)) => {
                self.metrics.answered();
                timer.answered(&response);
                tracing::debug!(%invocation, status = response.status().as_u16(), "answered");
                response.map(|body| held.until_end_of(body.with_timer(timer)))
            }
            Err(error) => {
                self.metrics.failed(error.kind);
                timer.failed(error.kind);
                tracing::debug!(%invocation, kind = error.kind.label(), detail = error.detail, "failed");
                // A client that waits for `100 Continue` does not send the body after an error.
                if !expects_continue && let Some(body) = unread.take() {
                    linger(body);
                }
                // The function may have been deployed through another node a moment ago.
                if let Some(answer) = page.preflight(&*self.control) {
                    return answer;
                }
                let mut response = error.into_response(invocation);
                response
                    .headers_mut()
                    .entry(headers::NODE)
                    .or_insert_with(|| HeaderValue::from(self.config.node.0));
                if expects_continue && is_http1 {
                    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                }
                response
            }
        };
        page.allow_reading(&*self.control, response.headers_mut());
        response
    }
}

/// The part of a request's body that was not read, if the invocation fails before its end.
enum UnreadBody {
    Body(Incoming),
    Whole(Bytes),
    Streamed(Arc<StreamedBody>),
    Nothing,
}

impl UnreadBody {
    /// Limits the body while it is read. `None` if it is empty.
    fn stream(
        &mut self,
        gateway: &Gateway,
        max_bytes: u64,
        client: Option<Arc<ClientConnection>>,
    ) -> Option<Arc<StreamedBody>> {
        let body = std::mem::replace(self, UnreadBody::Nothing).take()?;
        let idle_limit = Duration::from_millis(gateway.config.body_idle_ms);
        let streamed = StreamedBody::new(body, max_bytes, Some(idle_limit), client);
        *self = UnreadBody::Streamed(Arc::clone(&streamed));
        Some(streamed)
    }

    fn take(self) -> Option<Incoming> {
        match self {
            UnreadBody::Body(body) => Some(body).filter(|body| !body.is_end_stream()),
            UnreadBody::Streamed(body) => body.take_unread(),
            UnreadBody::Whole(_) | UnreadBody::Nothing => None,
        }
    }
}

/// Also returns what must be kept until the response ends.
async fn invoke(
    gateway: &Arc<Gateway>,
    invocation: &str,
    head: &mut Parts,
    unread: &mut UnreadBody,
    remote: SocketAddr,
    client: Option<Arc<ClientConnection>>,
    timer: &mut InvocationTimer,
) -> Result<(Response<ResponseBody>, RequestPermits), InvocationError> {
    let proxies = &gateway.config.trusted_proxies;
    let address = client_address(&head.headers, remote.ip(), proxies);
    let admitted =
        admit_fresh(gateway, head, Some(address), Needs::Instance(called_name(head.uri.path()))).await;
    let AdmittedRequest { key, account, callee, alias, spec, target, unverified, checked } = admitted
        .inspect_err(|error| {
            let function = permitted_function(&gateway.control.state(), head, error.kind);
            timer.pool = function.map(|function| gateway.instances.pool(&function.into()));
        })?;
    let pool = gateway.instances.pool(&callee);
    if let Some(key) = &key {
        gateway.key_uses.note(key);
    }
    pool.function_counts().started();
    timer.pool = Some(Arc::clone(&pool));
    let permit = match (&key, &client) {
        // Connections of anonymous callers do not count for the owner, and are closed first if there are too many.
        (None, _) => Some(Arc::new(gateway.anonymous.admit(address, &callee.function)?)),
        (Some(_), Some(client)) => {
            client.set_account(&account).map_err(too_many_connections)?;
            None
        }
        (Some(_), None) => None,
    };
    let upgrade = Upgrade::take(head, permit.clone());
    let mut held = RequestPermits { permit, limited: None };
    let deadline = timer.arrived + spec.time_limit().to_duration();
    let verified = match &unverified {
        Some(unverified) => {
            unverified.check_headers(&*gateway.control, &head.headers)?;
            let _memory = gateway.anonymous.reserve_memory(address, &head.headers)?;
            let max_bytes = gateway.config.body_max_bytes.min(BODY_MAX_BYTES);
            let body = receive_whole(gateway, unread, max_bytes, deadline, client.clone()).await?;
            unverified.verify(&*gateway.control, &head.headers, &body).await?;
            Some(Payload::Whole(body))
        }
        None => None,
    };
    let needs = Needs::Instance(callee.function.as_str());
    if let Some(reserving) = gateway.control.reserve(&account, &callee.function)
        && !gateway.serves_alone(needs)
    {
        held.limited = match reserving.await {
            // Only the leader counts calls, so limits apply again when the quorum is back.
            Err(CallLimitError::NoLeader)
                if !gateway.control.has_quorum() && gateway.outlives_quorum(needs) =>
            {
                None
            }
            reserved => Some(reserved.map_err(|why| not_reserved(why, key.is_none()))?),
        };
    }
    let accepts_trailers = headers::accept_trailers(&head.headers);
    let (mut headers, mut lines, stamp) = headers_for_function(gateway, head, remote.ip(), invocation);
    if gateway.tracer.get().is_some() {
        std::mem::take(&mut lines).copy_to(&mut headers);
        timer.recording = gateway
            .tracer
            .get()
            .and_then(|tracer| tracer.record(&mut headers, invocation, &callee, timer.arrived));
    }
    let payload = match verified {
        Some(payload) => payload,
        None => receive(gateway, unread, deadline, client.clone()).await?,
    };
    let mut invocation = Invocation {
        gateway,
        id: invocation,
        pool,
        is_anonymous: key.is_none(),
        key,
        account,
        callee,
        spec,
        deadline,
        upgrade,
        accepts_trailers,
        method: head.method.clone(),
        target,
        headers,
        lines,
        checked,
        payload,
        client,
        is_background: false,
        recording: timer.recording.clone(),
        may_send: None,
    };
    let mut served = invocation.serve(&mut held).await;
    if let (Err(error), Some(alias)) = (&served, &alias)
        && matches!(error.kind, ErrorKind::CrashLoop | ErrorKind::NoFunction)
        && error.state == InvocationState::NotStarted
        && invocation.use_other_version(alias)
    {
        timer.pool = Some(Arc::clone(&invocation.pool));
        served = invocation.serve(&mut held).await;
    }
    let mut response = served.map_err(|error| {
        let caller = invocation.key.as_ref().map(|_| &invocation.account);
        let may_read =
            error.reason.is_some() && manages(&gateway.control.state(), caller, &invocation.callee.function);
        error.disclosed(may_read)
    })?;
    if response.headers().contains_key(LOCATION) {
        invocation.lines.copy_to(&mut invocation.headers);
        add_prefix_to_location(response.headers_mut(), &invocation.headers);
    }
    stamp.repeat(response.headers_mut());
    Ok((response, held))
}

/// Takes the client's headers that the function may get, and makes those that this node adds.
pub(crate) fn headers_for_function(
    gateway: &Gateway,
    head: &mut Parts,
    peer: IpAddr,
    invocation: &str,
) -> (HeaderMap, HeaderLines, Stamp) {
    let (mut headers, mut lines) = (std::mem::take(&mut head.headers), header_value::lines());
    headers::strip_from_client(&mut headers);
    let arrival = Arrival {
        peer,
        is_https: gateway.config.is_https,
        uri: &head.uri,
        called: called(head.uri.path()),
        route: head.extensions.get(),
        proxies: &gateway.config.trusted_proxies,
    };
    arrival.describe(&mut headers, &mut lines);
    trace_context::start_if_missing(&mut headers, &mut lines, invocation);
    let stamp = Stamp::new(&headers, &mut lines, invocation);
    (headers, lines, stamp)
}

/// `is_anonymous`: the caller learns nothing about the owner's limits.
fn not_reserved(why: CallLimitError, is_anonymous: bool) -> InvocationError {
    match why {
        CallLimitError::LimitReached { mut detail, retry_after } => {
            if is_anonymous {
                detail = "the function has reached a limit of its owner".to_owned();
            }
            let seconds = retry_after.as_millis().div_ceil(1000).max(1);
            let seconds = u64::try_from(seconds).unwrap_or(u64::MAX);
            InvocationError::not_started(ErrorKind::RateLimited, detail).retry_after(seconds)
        }
        CallLimitError::NoLeader => {
            let detail =
                "the account or the function has limits, which cannot be checked because no leader answers";
            InvocationError::not_started(ErrorKind::NoQuorum, detail).retry_after(SOON_S)
        }
    }
}

pub(crate) fn too_many_connections(limit: usize) -> InvocationError {
    let detail = format!("the account has {limit} connections to this node already, which is the limit");
    InvocationError::not_started(ErrorKind::NoCapacity, detail).retry_after(SOON_S)
}

/// Admits a request. Before it is refused, the state is refreshed.
pub(crate) async fn admit_fresh(
    gateway: &Gateway,
    head: &Parts,
    address: Option<IpAddr>,
    needs: Needs<'_>,
) -> Result<AdmittedRequest, InvocationError> {
    gateway.renew_lease(needs).await?;
    let body_max_bytes = gateway.config.body_max_bytes;
    let key = api_key(&head.headers)
        .map_err(|error| InvocationError::not_started(ErrorKind::Unauthenticated, error.to_string()))?;
    let key = key.as_deref();
    let state = permissions(gateway, key);
    let admit = |state: &Arc<ClusterState>| {
        let now = gateway.control.now();
        let mut admitted = admit(state, now, head, key, body_max_bytes, address, &gateway.alias_calls)?;
        admitted.checked = PermissionCheck::new(state, now);
        Ok::<_, InvocationError>(admitted)
    };
    match admit(&state) {
        // The key, function or grant may have been created through another node a moment ago.
        Err(error) if error.kind.may_be_stale() => {
            gateway.refresh(needs).await;
            admit(&gateway.control.state())
        }
        decided => decided,
    }
}

/// A slot on this node for an invocation with this head, and its billing.
pub(crate) async fn reserve_slot(
    gateway: &Arc<Gateway>,
    head: &Parts,
) -> Result<(SlotGuard, Billing), InvocationError> {
    let arrived = Instant::now();
    let AdmittedRequest { key, account, callee, spec, target, .. } =
        admit_fresh(gateway, head, None, Needs::Instance(called_name(head.uri.path()))).await?;
    let invocation = Invocation {
        gateway,
        id: "reserved",
        pool: gateway.instances.pool(&callee),
        is_anonymous: key.is_none(),
        key,
        account,
        callee,
        deadline: arrived + spec.time_limit().to_duration(),
        spec,
        method: Method::POST,
        target,
        headers: HeaderMap::new(),
        lines: HeaderLines::default(),
        checked: PermissionCheck::default(),
        accepts_trailers: false,
        upgrade: None,
        payload: Payload::Whole(Bytes::new()),
        client: None,
        is_background: false,
        recording: None,
        may_send: None,
    };
    let mut queued_at = None;
    loop {
        let Route::Slot(Slot::Local(slot)) = invocation.route(&mut queued_at, &mut false).await? else {
            return Err(InvocationError::not_started(ErrorKind::NoCapacity, "the slot is on another node"));
        };
        let resumed = slot.instance.resume(gateway.instances.pauser(), &gateway.metrics).await;
        if resumed.is_ok() {
            return Ok((slot, invocation.billing(false)));
        }
        slot.avoid_instance(AVOID_FOR);
    }
}

/// Invokes a function for an account that does not wait for the response.
pub(crate) async fn invoke_in_background(
    gateway: &Arc<Gateway>,
    id: &str,
    request: BackgroundRequest,
    body: Bytes,
    may_send: Option<MaySend>,
    timer: &mut InvocationTimer,
) -> Result<(Response<ResponseBody>, RequestPermits), InvocationError> {
    gateway.renew_lease(Needs::Quorum).await?;
    let BackgroundRequest { account, mut callee, method, target, mut headers, is_anonymous } = request;
    timer.recording =
        gateway.tracer.get().and_then(|tracer| tracer.record(&mut headers, id, &callee, timer.arrived));
    let state = gateway.control.state();
    let function = permitted(&state, Some(&account), &callee.function)?;
    let version = match function.called(callee.version) {
        Some(called) => called.version,
        // The version was removed since the call was accepted.
        None => {
            callee.version = None;
            function.current()
        }
    };
    let spec = Arc::clone(&version.spec);
    if let Some(error) = crash_loop(&state, &callee, gateway.control.now()) {
        return Err(error);
    }
    let mut held = RequestPermits::default();
    if let Some(reserving) = gateway.control.reserve(&account, &callee.function) {
        held.limited = Some(reserving.await.map_err(|why| not_reserved(why, is_anonymous))?);
    }
    let invocation = Invocation {
        gateway,
        id,
        pool: gateway.instances.pool(&callee),
        key: None,
        account,
        is_anonymous,
        callee,
        deadline: timer.arrived + spec.time_limit().to_duration(),
        spec,
        method,
        target,
        headers,
        lines: HeaderLines::default(),
        checked: PermissionCheck::default(),
        accepts_trailers: false,
        upgrade: None,
        payload: Payload::Whole(body),
        client: None,
        is_background: true,
        recording: timer.recording.clone(),
        may_send,
    };
    let served = invocation.serve(&mut held).await.map_err(|error| {
        let may_read =
            error.reason.is_some() && manages(&state, Some(&invocation.account), &invocation.callee.function);
        error.disclosed(may_read)
    });
    served.map(|response| (response, held))
}

/// The state that decides what the holder of a key may do.
#[cfg_attr(
    not(feature = "mutants"),
    expect(unused_variables, reason = "a seeded bug keeps the state by the key")
)]
fn permissions(gateway: &Gateway, key: Option<&str>) -> Arc<ClusterState> {
    mutant!("permissions-kept", kept by key => gateway.control.state())
}

/// The request's body. Each attempt sends it.
enum Payload {
    Whole(Bytes),
    Streamed(Arc<StreamedBody>),
}

/// Reads a short body into memory before a slot is taken. Other bodies are streamed.
async fn receive(
    gateway: &Gateway,
    unread: &mut UnreadBody,
    deadline: Instant,
    client: Option<Arc<ClientConnection>>,
) -> Result<Payload, InvocationError> {
    let exact = match unread {
        UnreadBody::Body(body) => body.size_hint().exact(),
        UnreadBody::Whole(_) | UnreadBody::Streamed(_) | UnreadBody::Nothing => Some(0),
    };
    let max_bytes = gateway.config.body_max_bytes;
    if exact.is_some_and(|bytes| bytes <= gateway.config.replay_max_bytes) {
        return receive_whole(gateway, unread, max_bytes, deadline, client).await.map(Payload::Whole);
    }
    let streamed = unread.stream(gateway, max_bytes, client);
    Ok(streamed.map_or(Payload::Whole(Bytes::new()), Payload::Streamed))
}

/// Reads a body into memory.
async fn receive_whole(
    gateway: &Gateway,
    unread: &mut UnreadBody,
    max_bytes: u64,
    deadline: Instant,
    client: Option<Arc<ClientConnection>>,
) -> Result<Bytes, InvocationError> {
    if let UnreadBody::Whole(body) = unread {
        return Ok(std::mem::take(body));
    }
    let Some(streamed) = unread.stream(gateway, max_bytes, client) else { return Ok(Bytes::new()) };
    let error = match timeout_at(deadline, read_whole(&streamed)).await {
        Ok(Some(bytes)) => return Ok(bytes),
        Ok(None) => streamed.error().unwrap_or(BodyError::BrokeOff),
        Err(_elapsed) => BodyError::TooSlow,
    };
    Err(InvocationError::not_started(error.kind(), error.to_string()))
}

/// `None` if the body has an error.
async fn read_whole(streamed: &Arc<StreamedBody>) -> Option<Bytes> {
    let RequestBody::Streamed(mut body) = streamed.reader()? else { return None };
    // Most short bodies arrive in one frame, which needs no copy.
    let mut first = Bytes::new();
    let mut all = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame.ok()?.into_data() else { continue };
        if first.is_empty() {
            first = data;
        } else {
            if all.is_empty() {
                all.extend_from_slice(&first);
            }
            all.extend_from_slice(&data);
        }
    }
    Some(if all.is_empty() { first } else { all.freeze() })
}

/// An admitted invocation.
struct Invocation<'a> {
    gateway: &'a Arc<Gateway>,
    id: &'a str,
    pool: Arc<Pool>,
    key: Option<String>,
    account: AccountName,
    /// Whether the function does not learn the account.
    is_anonymous: bool,
    callee: Callee,
    spec: Arc<Spec>,
    deadline: Instant,
    method: Method,
    target: Uri,
    headers: HeaderMap,
    lines: HeaderLines,
    checked: PermissionCheck,
    accepts_trailers: bool,
    upgrade: Option<Upgrade>,
    payload: Payload,
    client: Option<Arc<ClientConnection>>,
    /// Whether no client waits. The account itself must have the right to invoke the function then, instead of a key.
    is_background: bool,
    /// Set if the invocation is traced.
    recording: Option<Arc<TraceRecorder>>,
    may_send: Option<MaySend>,
}

/// Where the next attempt is sent.
enum Route {
    Slot(Slot),
    /// A node that probably has a free slot. The attempt is sent without asking for one first, which saves a round
    /// trip. If no slot is free, the node refuses it.
    Node(NodeId),
}

impl Invocation<'_> {
    async fn serve(&self, held: &mut RequestPermits) -> Result<Response<ResponseBody>, InvocationError> {
        let mut earlier = None;
        self.attempt_until_served(held, &mut earlier).await.map_err(|error| error.after(earlier))
    }

    /// Changes to another version of an alias if the present one cannot serve. Returns whether there is one.
    fn use_other_version(&mut self, alias: &AliasName) -> bool {
        let (state, now) = (self.gateway.control.state(), self.gateway.control.now());
        let (function, chosen) = (&self.callee.function, self.callee.version.unwrap_or_default());
        let Some(version) = other_version(&state, function, alias, chosen, now) else { return false };
        let callee = Callee { function: function.clone(), version: Some(version) };
        let Some(called) = state.functions.called(&callee) else { return false };
        self.spec = Arc::clone(&called.version.spec);
        self.pool = self.gateway.instances.pool(&callee);
        self.callee = callee;
        true
    }

    /// `earlier` is set to the state after attempts that were followed by another.
    async fn attempt_until_served(
        &self,
        held: &mut RequestPermits,
        earlier: &mut Option<InvocationState>,
    ) -> Result<Response<ResponseBody>, InvocationError> {
        let mut queued_at = None;
        let mut may_guess = self.is_replayable();
        let mut runs = 0;
        loop {
            let route = self.route(&mut queued_at, &mut may_guess).await?;
            if let Some(may_send) = &self.may_send
                && !may_send.clone().await
            {
                let detail = "no leader has recorded that the function gets the request; send it again";
                return Err(InvocationError::not_started(ErrorKind::NoQuorum, detail).retry_after(SOON_S));
            }
            let Some(body) = self.body() else {
                // An attempt that failed has read a part of a streamed body, which cannot be sent again.
                let detail = "the slot was withdrawn while the request was being forwarded; send it again";
                return Err(InvocationError::not_started(ErrorKind::NoCapacity, detail).retry_after(SOON_S));
            };
            let may_retry = self.spec.idempotent && self.is_replayable() && runs + 1 < RUNS_MAX;
            held.set_charged(true);
            let error = match self.attempt(route, queued_at, may_retry, body).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            let is_safe = match error.state {
                InvocationState::NotStarted => true,
                state @ (InvocationState::Started | InvocationState::Unknown) => {
                    runs += 1;
                    if *earlier != Some(InvocationState::Started) {
                        *earlier = Some(state);
                    }
                    may_retry || mutant!("retry-after-start")
                }
            };
            held.set_charged(runs > 0);
            if error.kind != ErrorKind::Broken || !is_safe {
                return Err(error);
            }
            self.gateway.metrics.retries.fetch_add(1, Relaxed);
            tracing::debug!(invocation = %self.id, detail = error.detail, "trying again");
        }
    }

    /// Finds a route and checks the permissions again: the key or grant may have been revoked while the body was read,
    /// while the request was queued, or during an earlier attempt.
    async fn route(
        &self,
        queued_at: &mut Option<Instant>,
        may_guess: &mut bool,
    ) -> Result<Route, InvocationError> {
        let route = self.find_route(queued_at, may_guess).await?;
        let needs =
            if self.is_background { Needs::Quorum } else { Needs::Instance(self.callee.function.as_str()) };
        self.gateway.check_lease(needs)?;
        self.check_rights()?;
        Ok(route)
    }

    fn check_rights(&self) -> Result<(), InvocationError> {
        let state = permissions(self.gateway, self.key.as_deref());
        let (function, now) = (&self.callee.function, self.gateway.control.now());
        match self.is_background {
            true => permitted(&state, Some(&self.account), function).map(drop),
            false if self.checked.is_for(&state, now) => Ok(()),
            false => still_admitted(&state, now, self.key.as_deref(), function),
        }
    }

    /// A free slot on this node, else a node that probably has one, else the first slot that becomes free on any node.
    async fn find_route(
        &self,
        queued_at: &mut Option<Instant>,
        may_guess: &mut bool,
    ) -> Result<Route, InvocationError> {
        if let Some(slot) = self.pool.try_take() {
            return Ok(Route::Slot(Slot::Local(slot)));
        }
        // Without a quorum no leader declares a silent node down, so a node must first show that it responds: by granting a slot.
        if std::mem::take(may_guess)
            && self.pool.queued() == 0
            && self.gateway.control.has_quorum()
            && let Some(node) = self.guess_node()
        {
            return Ok(Route::Node(node));
        }
        Ok(Route::Slot(Box::pin(self.wait_for_slot(queued_at)).await?))
    }

    /// Waits in the queue. A request that is queued again after a failed attempt keeps its age.
    async fn wait_for_slot(&self, queued_at: &mut Option<Instant>) -> Result<Slot, InvocationError> {
        let began = Instant::now();
        // Calls in the background have a queue of their own, from which only a few get here.
        let max = (queued_at.is_none() && !self.is_background).then_some(self.spec.max_waiting);
        let _waiting = self.is_background.then(|| BackgroundWaitGuard::new(&self.pool.background_waiting));
        let since = *queued_at.get_or_insert(began);
        let left = self.deadline.saturating_duration_since(began);
        let slots = self.spec.scaling.max.saturating_mul(self.spec.concurrency);
        if max.is_some() && !self.pool.serves_within(&self.account, slots, left) {
            let detail = format!(
                "so many requests wait for `{}` that this one would not be served before its deadline",
                self.callee
            );
            return Err(InvocationError::not_started(ErrorKind::QueueFull, detail).retry_after(SOON_S));
        }
        let Some(mut ticket) = self.pool.queue(&self.account, since, max) else {
            let detail =
                format!("{} requests wait for `{}` on this node already", self.spec.max_waiting, self.callee);
            return Err(InvocationError::not_started(ErrorKind::QueueFull, detail).retry_after(SOON_S));
        };
        if let Some(recording) = &self.recording {
            recording.queued();
        }
        self.gateway.queue_grew.notify_one();
        start_polling(self.gateway, &self.pool, &self.gateway.control.state());
        let granted = timeout_at(self.deadline, ticket.granted()).await;
        self.pool.count_wait(began.elapsed());
        match granted {
            Ok(Some(grant)) => grant,
            Ok(None) => {
                let detail = "the node is shutting down";
                Err(InvocationError::not_started(ErrorKind::NoCapacity, detail).retry_after(SOON_S))
            }
            Err(_elapsed) => {
                let control = &self.gateway.control;
                Err(queue_timeout(&control.state(), control.now(), &self.callee, &self.account))
            }
        }
    }

    /// A reachable node with ready instances, in turn.
    fn guess_node(&self) -> Option<NodeId> {
        let own = self.gateway.config.node;
        let nodes = nodes_with_instances(&self.gateway.control.state(), &self.callee, own);
        let is_reachable = |node: &NodeId| self.gateway.remote.avoided_until(*node).is_none();
        let reachable: Vec<NodeId> = nodes.into_iter().filter(is_reachable).collect();
        let turn = usize::try_from(self.gateway.ids.count()).unwrap_or(0);
        reachable.get(turn.checked_rem(reachable.len())?).copied()
    }

    async fn attempt(
        &self,
        route: Route,
        queued_at: Option<Instant>,
        may_retry: bool,
        body: RequestBody,
    ) -> Result<Response<ResponseBody>, InvocationError> {
        let Gateway { config, instances, remote, metrics, .. } = &**self.gateway;
        if let Some(recording) = &self.recording {
            recording.sent();
        }
        let attempt = Attempt {
            invocation: self.id,
            billing: self.billing(may_retry),
            queued_at,
            deadline: self.deadline,
            client: self.client.clone(),
            version: self.callee.version,
        };
        let message = Message {
            method: self.method.clone(),
            target: self.target.clone(),
            headers: &self.headers,
            lines: Some(&self.lines),
            body,
            accepts_trailers: self.accepts_trailers,
            upgrade: self.upgrade.clone(),
        };
        let (node, token) = match route {
            Route::Slot(Slot::Local(slot)) => {
                return forward(config.node, instances, slot, attempt, message).await;
            }
            Route::Slot(Slot::Remote(slot)) => {
                let (node, token) = slot.into_token();
                (node, Some(token))
            }
            Route::Node(node) => (node, None),
        };
        // Boxed, so that the future of a call on this node stays small.
        Box::pin(remote.invoke(node, token, attempt, message, metrics)).await
    }

    fn billing(&self, may_retry: bool) -> Billing {
        Billing {
            account: self.account.clone(),
            is_anonymous: self.is_anonymous,
            function: self.callee.function.clone(),
            durability: self.spec.usage_durability,
            may_retry,
        }
    }

    /// The body for an attempt. `None` if an earlier attempt has read a part of it.
    fn body(&self) -> Option<RequestBody> {
        match &self.payload {
            Payload::Whole(bytes) => Some(RequestBody::Whole(bytes.clone())),
            Payload::Streamed(body) => body.reader(),
        }
    }

    fn is_replayable(&self) -> bool {
        matches!(self.payload, Payload::Whole(_))
    }
}
