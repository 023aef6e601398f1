//! Passes requests of a connection to the listener's handler, and its responses to hyper.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_LENGTH, HeaderValue, UPGRADE};
use http::{Method, Request, Response, StatusCode, Version};
use hyper::body::{Body as _, Incoming};
use muster_api::{ErrorCode, headers};
use muster_core::ids::NodeId;
use tokio_util::sync::CancellationToken;

use super::client::ClientConnection;
use super::connection_table::ActiveRequest;
use super::exchange::Stage;
use super::graceful_close::CloseState;
use super::handler::{Caller, Handler};
use super::http2::Streams;
use super::request_rules;
use super::response_body::{Framing, ResponseBody};
use crate::body::Body;

/// What all requests of a connection share.
pub(super) struct Service {
    pub(super) handler: Handler,
    pub(super) address: SocketAddr,
    pub(super) node: Option<NodeId>,
    /// Whether the client is another node. Its requests need no checks.
    pub(super) is_peer: bool,
    pub(super) shutdown: CancellationToken,
    pub(super) close_state: CloseState,
    pub(super) requests: Requests,
}

/// Where the requests of a connection come from.
pub(super) enum Requests {
    Http1(Arc<ClientConnection>),
    Http2(Streams),
}

impl Service {
    /// Answers a request. It is in progress from this call until its response is dropped.
    pub(super) fn call(
        self: Arc<Self>,
        mut request: Request<Incoming>,
    ) -> impl Future<Output = Result<Response<ResponseBody>, Infallible>> {
        let client = match &self.requests {
            Requests::Http1(client) => Arc::clone(client),
            Requests::Http2(streams) => streams.begin(),
        };
        let active = client.begin_request();
        let has_body = !request.body().is_end_stream();
        client.record().set_has_body(has_body);
        let version = request.version();
        let method = request.method().clone();
        client.exchange.enter(match version {
            Version::HTTP_11 => Stage::Waiting,
            _ => Stage::WaitingHttp10,
        });
        let checked = if self.is_peer { Ok(()) } else { request_rules::apply(&mut request) };
        let caller = Caller { address: self.address, node: self.node, connection: Arc::clone(&client) };
        let handled = checked.map(|()| (self.handler)(request, caller));
        async move {
            let mut response = match handled {
                Ok(response) => response.await,
                Err(refusal) => request_rules::response(refusal, version),
            };
            if !self.is_peer {
                ensure_error_code(&mut response);
            }
            if !client.exchange.takes_informational() {
                client.hints.move_to(response.headers_mut());
            }
            client.exchange.enter(Stage::Responding);
            client.exchange.set_within_response(true);
            if has_body && response.status() >= StatusCode::BAD_REQUEST {
                client.was_refused.store(true, Relaxed);
            }
            Ok(self.finish(response, version, &method, client, active))
        }
    }

    fn finish(
        &self,
        mut response: Response<Body>,
        version: Version,
        method: &Method,
        client: Arc<ClientConnection>,
        active: ActiveRequest,
    ) -> Response<ResponseBody> {
        let status = response.status();
        if let Requests::Http2(_) = self.requests {
            if response.body().is_end_stream() {
                client.set_responded();
            }
            let framing = Framing::Stream { rest: Bytes::new() };
            return response.map(|body| ResponseBody::new(body, client, framing, active));
        }
        if status == StatusCode::SWITCHING_PROTOCOLS {
            let is_plain_tcp = response.headers().get(UPGRADE).is_some_and(|it| it == headers::TCP_UPGRADE);
            client.record().is_plain_tcp.store(is_plain_tcp, Relaxed);
            client.record().set_upgraded();
            self.close_state.upgraded();
        } else if self.shutdown.is_cancelled() {
            self.close_state.announced();
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        // As hyper decides it.
        let is_chunked = version == Version::HTTP_11
            && method != Method::HEAD
            && !matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED)
            && !response.headers().contains_key(CONTENT_LENGTH)
            && response.body().size_hint().exact().is_none();
        let framing = if is_chunked { Framing::Chunked } else { Framing::Plain };
        response.map(|body| ResponseBody::new(body, client, framing, active))
    }
}

/// Gives the general code of its status to an error of Muster that has none, such as a rejection by axum. The response
/// of a function names its instance, and a stored response its invocation.
fn ensure_error_code(response: &mut Response<Body>) {
    let status = response.status().as_u16();
    let exempting = [headers::ERROR_CODE, headers::INSTANCE, headers::INVOCATION_ID];
    if status >= 400 && !exempting.iter().any(|name| response.headers().contains_key(*name)) {
        response.headers_mut().extend([ErrorCode::general(status).header()]);
    }
}
