//! Serves a client's request on the node where it entered. [`invoke`] lists the stages.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONNECTION, EXPECT, HeaderValue};
use http::request::Parts;
use http::{Request, Response, Version};
use hyper::body::Incoming;
use muster_net::{Body, Caller, ClientConnection, boxed, linger};

use super::payload::UnreadBody;
use super::permits::RequestPermits;
use super::stages;
use crate::admission::admit::called_path;
use crate::admission::cors::CorsRequest;
use crate::admission::navigation::{Navigation, is_for_asset};
use crate::admission::tenants;
use crate::admission::visits::forbid_foreign_frames;
use crate::compression::Compression;
use crate::deps::BoxFuture;
use crate::error::InvocationError;
use crate::gateway::Gateway;
use crate::headers;
use crate::headers::caching::keep_private;
use crate::metrics::request_log::summary::Summary;
use crate::proxy::response_body::ResponseBody;
use crate::proxy::timer::InvocationTimer;
use crate::proxy::tunnel::Upgrade;

impl Gateway {
    /// Serves a request of the public listener whose path starts with `/function/`.
    ///
    /// The future is boxed, so that it is compiled once, in this crate.
    #[inline(never)]
    pub fn handle(
        self: &Arc<Self>,
        request: Request<Incoming>,
        caller: Caller,
    ) -> BoxFuture<'_, Response<Body>> {
        let request = request.map(UnreadBody::Body);
        boxed(|| self.respond(request, caller.address, Some(caller.connection)))
    }

    /// Like [`handle`](Self::handle), for a request whose body is in memory.
    pub fn handle_whole(
        self: &Arc<Self>,
        request: Request<Bytes>,
        remote: SocketAddr,
    ) -> BoxFuture<'_, Response<Body>> {
        let client = request.extensions().get().cloned();
        Box::pin(self.respond(request.map(UnreadBody::Whole), remote, client))
    }

    /// Runs [`invoke`], counts its outcome, and turns an error into a response.
    async fn respond(
        self: &Arc<Self>,
        request: Request<UnreadBody>,
        remote: SocketAddr,
        client: Option<Arc<ClientConnection>>,
    ) -> Response<Body> {
        let (mut head, mut unread) = request.into_parts();
        let page = CorsRequest::of(&head);
        if let Some(response) = page.preflight(&*self.control) {
            return response;
        }
        if let Some(response) = self.count_hop(&mut head) {
            return response;
        }
        let id = self.ids.next();
        let invocation = id.as_str();
        let summary = Summary::new(invocation, &head.method, called_path(head.uri.path()));
        let mut timer = InvocationTimer::start(self.local_metrics.local(), summary);
        let expects_continue = head.headers.contains_key(EXPECT);
        let is_http1 = head.version < Version::HTTP_2;
        let is_grpc =
            !is_http1 && matches!(unread, UnreadBody::Body(_)) && headers::is_grpc_request(&head.headers);
        let navigation = Navigation::of(&head.headers);
        let served = invoke(self, invocation, &mut head, &mut unread, remote, client, &mut timer).await;
        let mut response = match served {
            Ok((response, held, compression)) => {
                self.metrics.answered();
                timer.answered(&response);
                tracing::debug!(%invocation, status = response.status().as_u16(), "responded");
                let response = response.map(|body| held.until_end_of(body.with_timer(timer)));
                match compression {
                    Some(compression) => compression.apply(response),
                    None => response,
                }
            }
            Err(error) => {
                self.metrics.failed(error.kind);
                timer.failed(&error);
                tracing::debug!(%invocation, kind = error.kind.label(), detail = error.detail, "failed");
                // A client that waits for `100 Continue` does not send the body after an error.
                if !expects_continue && let Some(body) = unread.take() {
                    linger(body);
                }
                // The function may have been deployed through another node a moment ago.
                if let Some(response) = page.preflight(&*self.control) {
                    return response;
                }
                let mut response = match navigation {
                    Some(navigation) => self.page_for(navigation, &head, error, invocation),
                    None if is_grpc => error.into_grpc_response(invocation),
                    None => error.into_response(invocation),
                };
                response
                    .headers_mut()
                    .entry(headers::NODE)
                    .or_insert_with(|| HeaderValue::from(self.config.node.0));
                // What is refused, and why, depends on the caller.
                response.headers_mut().entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("private"));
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

/// The stages of an invocation. The first that fails decides the response, so their order is visible to clients.
///
/// Also returns what must be kept until the response ends.
async fn invoke(
    gateway: &Arc<Gateway>,
    id: &str,
    head: &mut Parts,
    unread: &mut UnreadBody,
    remote: SocketAddr,
    client: Option<Arc<ClientConnection>>,
    timer: &mut InvocationTimer,
) -> Result<(Response<ResponseBody>, RequestPermits, Option<Compression>), InvocationError> {
    let address = gateway.client_address(&head.headers, remote.ip());
    timer.summary.address = Some(address);
    let (mut invocation, signature) = stages::admit(gateway, id, head, address, client, timer).await?;
    let mut held =
        stages::limit_caller(&invocation, address).inspect_err(|_| timer.summary.is_over_limit = true)?;
    if let Some(mut upgrade) = Upgrade::take(head, held.permit.clone()) {
        upgrade.right = Some(if upgrade.is_tcp() { invocation.paid_right() } else { invocation.right() });
        invocation.request.upgrade = Some(Box::new(upgrade));
    }
    // nginx, for one, takes a 103 for the final response. Other HTTP versions get none.
    let may_misread_hints =
        head.version == Version::HTTP_11 && headers::forwarded::names_proxy(&head.headers);
    // Otherwise another API translates the response.
    let is_direct = matches!(unread, UnreadBody::Body(_));
    invocation.request.accepts_hints = is_direct && !may_misread_hints;
    let compression = (invocation.spec.traffic.compress && is_direct).then(|| Compression::for_request(head));
    if let Some(signature) = &signature {
        Box::pin(stages::receive_signed_body(&mut invocation, signature, head, address, unread)).await?;
    }
    if gateway.control.is_limited(&invocation.caller.account, &invocation.callee.function) {
        Box::pin(invocation.admit_within_limits(unread, &mut held)).await?;
    }
    let is_visit = invocation.caller.is_visitor();
    let is_visited_page = is_visit && Navigation::of(&head.headers).is_some();
    // Assets are many, and the page that loads them has just been checked.
    let may_outlast_visit = is_visit && !is_for_asset(&head.headers);
    let stamp = stages::prepare_headers(&mut invocation, head, remote.ip());
    stages::start_trace(&mut invocation, timer);
    if invocation.request.payload.is_unread() {
        stages::receive_body(&mut invocation, unread).await?;
    }
    let mut response = stages::run(&mut invocation, &mut held, timer).await?;
    stages::finish_headers(&mut invocation, head, stamp, response.headers_mut());
    if invocation.callee.tenant.is_some() {
        tenants::keep_apart(response.headers_mut());
        if may_outlast_visit {
            tenants::require_revalidation(response.headers_mut());
        }
    } else if !invocation.caller.is_anonymous() || signature.is_some() {
        keep_private(response.headers_mut());
    }
    if is_visited_page {
        forbid_foreign_frames(response.headers_mut());
    }
    response.body_mut().require(invocation.into_right());
    Ok((response, held, compression))
}
