//! Invocations for which no client waits: a request is admitted now, and run later by the node, once or more.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::Response;
use http::header::CONTENT_LENGTH;
use http::request::Parts;
use muster_api::InvocationState;
use muster_net::shards::Local;
use muster_net::{Body, ClientConnection};
use tokio::time::{Instant, sleep, timeout};

use super::background_request::{BackgroundRequest, Waiter};
use super::payload::Payload;
use super::permits::{RequestPermits, not_reserved, too_many_connections};
use super::recipient::Recipient;
use super::stages::headers_for_function;
use super::{Caller, FunctionRequest, Invocation, Origin};
use crate::admission::admit::{check_owner, crash_loop, no_key, permitted};
use crate::admission::anonymous::{Permit, UnverifiedMemory};
use crate::admission::fresh::admit_fresh;
use crate::admission::lease::Needs;
use crate::admission::tenants::{check_room, keep_apart};
use crate::admission::webhook::SignatureCheck;
use crate::error::{ErrorKind, InvocationError};
use crate::gateway::Gateway;
use crate::headers::add_tenant;
use crate::headers::cookie_scope::CookieScope;
use crate::headers::forwarded::client_address;
use crate::metrics::recent::counted_function;
use crate::metrics::request_log::summary::Summary;
use crate::proxy::response_body::ResponseBody;
use crate::proxy::right::Right;
use crate::proxy::timer::InvocationTimer;
use crate::queue::pool::{Pool, Slot};

/// How long a background call yields to clients that wait for the same function.
const YIELD_MAX: Duration = Duration::from_secs(10);
/// How long a job waits for a slot in addition to the start of an instance. Then it is postponed.
const QUEUED_MAX: Duration = Duration::from_secs(60);
/// How long a job that was assigned ahead waits for a spare slot. Then another host may do better.
const AHEAD_WAIT_MAX: Duration = Duration::from_millis(500);
/// How long a job keeps its slot while it waits for a limit. Other accounts may need the slot.
const SLOT_KEPT_MAX: Duration = Duration::from_millis(50);
const YIELD_PAUSE: Duration = Duration::from_millis(20);

/// A request that may run later, once [`Gateway::verify`] has seen its body.
#[derive(Debug)]
pub struct BackgroundAdmission {
    pub request: BackgroundRequest,
    /// The function's limit for the body.
    pub body_max_bytes: u64,
    /// For a caller that takes it, and waits for the response.
    pub recipient: Option<Box<Recipient>>,
    unverified: Option<SignatureCheck>,
    _held: Option<(Permit, UnverifiedMemory)>,
}

impl BackgroundAdmission {
    /// Whether the request has an API key, and not only a signature that is still to be checked.
    pub fn has_key(&self) -> bool {
        self.unverified.is_none()
    }
}

/// The result of an attempt.
#[derive(Debug)]
pub struct AttemptResult {
    /// The function's response, or one that describes the error.
    pub response: Response<Body>,
    /// Set if the function did not answer: whether it may have received the request.
    pub failure: Option<InvocationState>,
    /// Whether the instance got the request, and then closed the connection or was removed.
    pub has_crashed: bool,
    /// The jobs that still wait for a spare slot of the same instances.
    pub jobs_ahead: u32,
}

impl AttemptResult {
    /// How long the function or the gateway asks to wait before the next attempt.
    pub fn retry_after(&self) -> Option<Duration> {
        muster_outbound::retry_after(self.response.headers())
    }
}

impl Gateway {
    /// Checks whether a request to `/function/…` is permitted, and prepares it to be run later.
    ///
    /// # Errors
    /// With the response for the client.
    pub fn admit_later<'a>(
        &'a self,
        head: Parts,
        remote: SocketAddr,
        invocation: &'a str,
    ) -> BoxFuture<'a, Result<BackgroundAdmission, Response<Body>>> {
        Box::pin(self.admit_in_background(head, remote, invocation))
    }

    async fn admit_in_background(
        &self,
        mut head: Parts,
        remote: SocketAddr,
        invocation: &str,
    ) -> Result<BackgroundAdmission, Response<Body>> {
        if let Some(response) = self.count_hop(&mut head) {
            return Err(response);
        }
        let refused = |error| self.refuse(error, invocation);
        let proxies = &self.config.trusted_proxies;
        let address = client_address(&head.headers, remote.ip(), proxies);
        let admitted = admit_fresh(self, &head, Some(address), Needs::Quorum).await.map_err(refused)?;
        if let Some(unverified) = &admitted.unverified {
            unverified.check_headers(&*self.control, &head.headers).map_err(refused)?;
        }
        let held = match (&admitted.credential, &admitted.unverified) {
            (Some(_), _) => {
                if let Some(client) = head.extensions.get::<Arc<ClientConnection>>() {
                    let counted = client.set_account(&admitted.account);
                    counted.map_err(|limit| refused(too_many_connections(limit)))?;
                }
                None
            }
            (None, Some(_)) => {
                let pool = self.instances.pool(&admitted.callee);
                let permit = self
                    .anonymous
                    .admit(
                        address,
                        &admitted.callee.function,
                        &admitted.spec,
                        &pool.function_metrics.anonymous,
                    )
                    .map_err(refused)?;
                Some((permit, self.anonymous.reserve_memory(address, &head.headers).map_err(refused)?))
            }
            // Otherwise anonymous callers could fill the disks.
            (None, None) => {
                let mut error = no_key(&head.headers);
                error.detail.push_str(". An async invocation needs a key even if the function is public");
                return Err(refused(error));
            }
        };
        let (mut headers, lines, _) = headers_for_function(self, &mut head, remote.ip(), invocation);
        lines.copy_to(&mut headers);
        // The body is sent in one piece.
        headers.remove(CONTENT_LENGTH);
        let is_anonymous = admitted.credential.is_none();
        let right = Right {
            control: self.local_control.local().clone(),
            credential: admitted.credential,
            is_signed: admitted.unverified.is_some(),
            callee: admitted.callee.clone(),
            alias: admitted.alias,
            target: admitted.target.clone(),
            owner: admitted.owner.clone(),
            payer: None,
            checked: admitted.checked,
        };
        let recipient =
            Some(Box::new(Recipient { cookies: CookieScope::of_request(&head, &headers), right }));
        let request = BackgroundRequest {
            account: admitted.account,
            callee: admitted.callee,
            recipient: admitted.owner,
            method: head.method,
            target: admitted.target,
            headers,
            is_anonymous,
        };
        let body_max_bytes = self.config.body_limit(&admitted.spec);
        Ok(BackgroundAdmission {
            request,
            body_max_bytes,
            recipient,
            unverified: admitted.unverified,
            _held: held,
        })
    }

    /// Checks the signature of a request, if it needs one.
    ///
    /// # Errors
    /// With the response for the client.
    pub async fn verify(
        &self,
        admitted: BackgroundAdmission,
        body: &[u8],
        invocation: &str,
    ) -> Result<BackgroundRequest, Response<Body>> {
        let BackgroundAdmission { request, unverified, _held, .. } = admitted;
        if let Some(unverified) = unverified {
            let verified = unverified.verify(&*self.control, &request.headers, body).await;
            verified.map_err(|error| self.refuse(error, invocation))?;
        }
        Ok(request)
    }

    fn refuse(&self, error: InvocationError, invocation: &str) -> Response<Body> {
        self.metrics.failed(error.kind);
        error.into_response(invocation)
    }

    /// Invokes a function on behalf of an account, if the account still has the right to. The caller must commit this
    /// node's usage before it commits the result.
    pub async fn attempt(
        self: &Arc<Self>,
        invocation: &str,
        request: BackgroundRequest,
        body: Bytes,
        waiter: Waiter,
    ) -> AttemptResult {
        let pool = self.instances.pool(&request.callee);
        if matches!(waiter, Waiter::Nobody { .. }) {
            let_callers_go_first(&pool).await;
        }
        self.attempt_in(None, invocation, request, body, waiter).await
    }

    /// Like [`attempt`](Self::attempt), for a job that was assigned ahead. It counts towards no limit until it has a slot.
    /// `None` if the instances on this node have none to spare.
    pub async fn attempt_ahead(
        self: &Arc<Self>,
        invocation: &str,
        request: BackgroundRequest,
        body: Bytes,
        waiter: Waiter,
    ) -> Option<AttemptResult> {
        let pool = self.instances.pool(&request.callee);
        // The state does not know which version a job is for, so it would assign the job here again.
        if !pool.can_serve() {
            return Some(Box::pin(self.attempt(invocation, request, body, waiter)).await);
        }
        let slot = timeout(AHEAD_WAIT_MAX, pool.spare_slot(&request.account)).await.ok()??;
        Some(Box::pin(self.attempt_in(Some(Box::new(slot)), invocation, request, body, waiter)).await)
    }

    async fn attempt_in(
        self: &Arc<Self>,
        slot: Option<Box<Slot>>,
        invocation: &str,
        request: BackgroundRequest,
        body: Bytes,
        waiter: Waiter,
    ) -> AttemptResult {
        let pool = self.instances.pool(&request.callee);
        let mut summary = Summary::new(invocation, &request.method, request.target.path());
        summary.is_async = matches!(waiter, Waiter::Nobody { .. });
        if !request.is_anonymous {
            summary.called_by(&request.account);
        }
        summary.is_for_other_owner =
            check_owner(&self.control.state(), &request.callee.function, &request.recipient).is_err();
        let mut timer = InvocationTimer::start(self.local_metrics.local(), summary);
        pool.function_counts().started();
        timer.pool = Some(pool.clone());
        timer.wait = slot.as_ref().map(|_| Duration::ZERO);
        timer.function = counted_function(&self.control.state(), request.callee.function.as_str());
        let has_tenant = request.callee.tenant.is_some();
        match invoke_in_background(self, slot, invocation, request, body, waiter, &mut timer).await {
            Ok((mut response, held)) => {
                // Clients get this response too: as a job's result, or for a request with an idempotency key.
                if has_tenant {
                    keep_apart(response.headers_mut());
                }
                self.metrics.answered();
                timer.answered(&response);
                let response = response.map(|body| held.until_end_of(body.with_timer(timer)));
                AttemptResult { response, failure: None, has_crashed: false, jobs_ahead: pool.jobs_ahead() }
            }
            Err(error) => {
                self.metrics.failed(error.kind);
                timer.failed(&error);
                let failure = Some(error.state);
                let has_crashed = error.kind == ErrorKind::Broken && error.state == InvocationState::Started;
                AttemptResult {
                    response: error.into_response(invocation),
                    failure,
                    has_crashed,
                    jobs_ahead: 0,
                }
            }
        }
    }
}

/// Invokes a function for an account that does not wait for the response.
async fn invoke_in_background(
    gateway: &Arc<Gateway>,
    mut slot: Option<Box<Slot>>,
    id: &str,
    request: BackgroundRequest,
    body: Bytes,
    waiter: Waiter,
    timer: &mut InvocationTimer,
) -> Result<(Response<ResponseBody>, RequestPermits), InvocationError> {
    gateway.renew_lease(Needs::Quorum).await?;
    let BackgroundRequest { account, mut callee, recipient, method, target, mut headers, is_anonymous } =
        request;
    timer.recording =
        gateway.tracer.get().and_then(|tracer| tracer.record(&mut headers, id, &callee, timer.arrived));
    let state = gateway.control.state();
    let function = permitted(&state, Some(&account), &callee, Some(target.path()))?;
    check_owner(&state, &callee.function, &recipient)?;
    check_room(&state, &callee)?;
    add_tenant(&mut headers, &callee);
    let version = match state.functions.called(&callee) {
        Some(called) => called.version,
        // The version was removed since the invocation was accepted.
        None => {
            callee.version = None;
            slot = None;
            function.current()
        }
    };
    let spec = Arc::clone(&version.spec);
    if let Some(error) = crash_loop(&state, &callee, gateway.control.now()) {
        return Err(error);
    }

    let caller = Caller { account, recipient, origin: Origin::Background { is_anonymous, waiter } };
    let request =
        FunctionRequest { headers, payload: Payload::Whole(body), ..FunctionRequest::new(method, target) };
    let mut invocation =
        Invocation::new(gateway, id, caller, callee, Local::new(spec), request, timer.arrived);
    invocation.recording = timer.recording.clone();
    if let Some(job) = invocation.job() {
        invocation.deadline =
            timer.arrived + invocation.spec.startup_timeout.to_duration() + job.limit.min(QUEUED_MAX);
    }
    let mut held = RequestPermits::default();
    if gateway.control.is_limited(&invocation.caller.account, &invocation.callee.function) {
        invocation.cost = invocation.may_cost(None);
        let mut asking = Box::pin(invocation.ask_leader(&mut held));
        let admitted = match timeout(SLOT_KEPT_MAX, &mut asking).await {
            Ok(admitted) => admitted,
            Err(_elapsed) => {
                slot = None;
                asking.await
            }
        };
        admitted.map_err(|why| not_reserved(why, is_anonymous))?;
    }
    let served = invocation.serve_in(slot, &mut held, &mut timer.wait).await;
    served.map(|response| (response, held)).map_err(|error| {
        let reader = invocation.caller.reader();
        let function = &invocation.callee.function;
        error.disclosed(reader.and_then(|reader| gateway.control.state().clearance(reader, function)))
    })
}

async fn let_callers_go_first(pool: &Pool) {
    let end = Instant::now() + YIELD_MAX;
    while pool.queued() > pool.background_waiting.load(Relaxed) && Instant::now() < end {
        sleep(YIELD_PAUSE).await;
    }
}
