//! The stages of a client's invocation, in the order in which `entry` runs them.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{LOCATION, SET_COOKIE};
use http::request::Parts;
use http::{HeaderMap, Response};
use muster_api::InvocationState;
use muster_http1::HeaderLines;
use muster_net::ClientConnection;

use super::payload::{Payload, UnreadBody};
use super::permits::{RequestPermits, too_many_connections};
use super::{Caller, FunctionRequest, Invocation, Origin};
use crate::admission::admit::{AdmittedRequest, called, called_name, permitted_function};
use crate::admission::fresh::admit_fresh;
use crate::admission::lease::Needs;
use crate::admission::webhook::{BODY_MAX_BYTES, SignatureCheck};

use crate::error::{ErrorKind, InvocationError};
use crate::gateway::Gateway;
use crate::headers::cookie_scope::{CookieScope, restore_names};
use crate::headers::forwarded::{Arrival, add_prefix_to_location};
use crate::headers::{self, Stamp, header_value, trace_context};
use crate::metrics::recent::counted_function;
use crate::proxy::response_body::ResponseBody;
use crate::proxy::timer::InvocationTimer;

/// Authenticates and authorizes the caller, and finds the function. Also returns the signature that the
/// body must have, if any.
pub(super) async fn admit<'a>(
    gateway: &'a Arc<Gateway>,
    id: &'a str,
    head: &Parts,
    address: IpAddr,
    connection: Option<Arc<ClientConnection>>,
    timer: &mut InvocationTimer,
) -> Result<(Invocation<'a>, Option<SignatureCheck>), InvocationError> {
    let admitted =
        admit_fresh(gateway, head, Some(address), Needs::Instance(called_name(head.uri.path()))).await;
    let AdmittedRequest {
        credential,
        account,
        callee,
        created_at,
        owner,
        alias,
        spec,
        target,
        unverified,
        checked,
    } = admitted.inspect_err(|error| {
        let state = gateway.control.state();
        timer.function = counted_function(&state, called_name(head.uri.path()));
        let function = permitted_function(&state, head, error.kind);
        timer.pool = function.map(|function| gateway.instances.pool(&function.into()));
    })?;
    timer.function = Some((callee.function.clone(), created_at));
    if credential.is_some() {
        timer.summary.called_by(&account);
    }
    let origin = Origin::Client { credential, is_signed: unverified.is_some(), checked, connection };
    let caller = Caller { account, recipient: owner, origin };
    let request = FunctionRequest::new(head.method.clone(), target);
    let mut invocation = Invocation::new(gateway, id, caller, callee, spec, request, timer.arrived);
    invocation.alias = alias;
    if let Some(key) = invocation.caller.key() {
        gateway.key_uses.note(key);
    }
    invocation.pool.function_counts().started();
    timer.pool = Some(invocation.pool.clone());
    Ok((invocation, unverified))
}

/// Applies this node's limits: on the requests of anonymous callers, or on the connections of an account.
pub(super) fn limit_caller(
    invocation: &Invocation<'_>,
    address: IpAddr,
) -> Result<RequestPermits, InvocationError> {
    let Invocation { gateway, caller, callee, spec, pool, .. } = invocation;
    let in_flight = &pool.function_metrics.anonymous;
    let permit = match (caller.credential(), caller.connection()) {
        // Connections of anonymous callers do not count for the owner, and are closed first if there are too many.
        (None, _) => Some(Arc::new(gateway.anonymous.admit(address, &callee.function, spec, in_flight)?)),
        (Some(_), Some(client)) => {
            client.set_account(&caller.account).map_err(too_many_connections)?;
            None
        }
        (Some(_), None) => None,
    };
    Ok(RequestPermits { permit, limited: None })
}

/// Reads the body of a webhook into memory and verifies its signature. This comes before the limits, so that
/// forged requests do not use up the owner's quota.
pub(super) async fn receive_signed_body(
    invocation: &mut Invocation<'_>,
    signature: &SignatureCheck,
    head: &Parts,
    address: IpAddr,
    unread: &mut UnreadBody,
) -> Result<(), InvocationError> {
    let gateway = invocation.gateway;
    signature.check_headers(&*gateway.control, &head.headers)?;
    let _memory = gateway.anonymous.reserve_memory(address, &head.headers)?;
    let max_bytes = gateway.config.body_limit(&invocation.spec).min(BODY_MAX_BYTES);
    let body = unread.receive_whole(invocation, max_bytes).await?;
    signature.verify(&*gateway.control, &head.headers, &body).await?;
    invocation.request.payload = Payload::Whole(body);
    Ok(())
}

/// Moves the headers into the request for the function. The response repeats the returned stamp.
pub(super) fn prepare_headers(invocation: &mut Invocation<'_>, head: &mut Parts, peer: IpAddr) -> Stamp {
    let request = &mut invocation.request;
    request.accepts_trailers = headers::accept_trailers(&head.headers);
    let (headers, lines, stamp) = headers_for_function(invocation.gateway, head, peer, invocation.id);
    request.headers = headers;
    request.lines = lines;
    headers::add_tenant(&mut request.headers, &invocation.callee);
    stamp
}

/// Begins to record the invocation, if tracing is on and samples it.
pub(super) fn start_trace(invocation: &mut Invocation<'_>, timer: &mut InvocationTimer) {
    let Some(tracer) = invocation.gateway.tracer.get() else { return };
    let FunctionRequest { headers, lines, .. } = &mut invocation.request;
    std::mem::take(lines).copy_to(headers);
    timer.recording = tracer.record(headers, invocation.id, &invocation.callee, timer.arrived);
    invocation.recording = timer.recording.clone();
}

/// Reads a short body into memory before a slot is taken. Other bodies are streamed.
pub(super) async fn receive_body(
    invocation: &mut Invocation<'_>,
    unread: &mut UnreadBody,
) -> Result<(), InvocationError> {
    let config = &invocation.gateway.config;
    let max_bytes = config.body_limit(&invocation.spec);
    invocation.request.payload = if unread.is_at_most(config.replay_max_bytes) {
        Payload::Whole(unread.receive_whole(invocation, max_bytes).await?)
    } else {
        let streamed = unread.stream(invocation, max_bytes);
        if let Some(streamed) = &streamed {
            streamed.require(invocation.right());
        }
        streamed.map_or(Payload::Whole(Bytes::new()), Payload::Streamed)
    };
    Ok(())
}

/// Gets a slot, forwards the request and retries if that is safe. If the chosen version of an alias cannot serve,
/// another one does.
pub(super) async fn run(
    invocation: &mut Invocation<'_>,
    held: &mut RequestPermits,
    timer: &mut InvocationTimer,
) -> Result<Response<ResponseBody>, InvocationError> {
    let mut served = invocation.serve(held, &mut timer.wait).await;
    if let Err(error) = &served
        && matches!(error.kind, ErrorKind::CrashLoop | ErrorKind::NoFunction)
        && error.state == InvocationState::NotStarted
        && invocation.use_other_version()
    {
        timer.pool = Some(invocation.pool.clone());
        served = invocation.serve(held, &mut timer.wait).await;
    }
    served.map_err(|error| {
        let Invocation { gateway, caller, callee, .. } = invocation;
        let reader = if error.reason.is_some() { caller.reader() } else { None };
        error.disclosed(reader.and_then(|reader| gateway.control.state().clearance(reader, &callee.function)))
    })
}

/// Adds the function's path prefix to a redirect and to cookies, and the stamp of the request.
pub(super) fn finish_headers(
    invocation: &mut Invocation<'_>,
    head: &Parts,
    stamp: Stamp,
    response: &mut HeaderMap,
) {
    if response.keys().any(|name| *name == LOCATION || *name == SET_COOKIE) {
        let FunctionRequest { headers, lines, .. } = &mut invocation.request;
        lines.copy_to(headers);
        add_prefix_to_location(response, headers);
        if let Some(scope) = CookieScope::of_request(head, headers) {
            scope.confine(response);
        }
    }
    stamp.repeat(response);
}

/// Takes the client's headers that the function may get, and makes those that this node adds.
pub(super) fn headers_for_function(
    gateway: &Gateway,
    head: &mut Parts,
    peer: IpAddr,
    invocation: &str,
) -> (HeaderMap, HeaderLines, Stamp) {
    restore_names(head);
    let mut headers = std::mem::take(&mut head.headers);
    let mut lines = header_value::lines();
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
