//! The declaration of an RPC, and the caller's end of it.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::StatusCode;
use muster_core::ids::NodeId;
use muster_tls::JoinTls;

use super::Codec;
use crate::error::CallError;
use crate::peers::{CallAnswer, Peer, PeerClient, PeerStream, Transport, call_without_certificate};

/// An RPC with requests of type `Q` and responses of type `R`. Its callers and its handler share one constant.
#[derive(Debug)]
pub struct Endpoint<Q, R> {
    pub(super) rules: Rules,
    pub(super) request: Codec<Q>,
    pub(super) response: Codec<R>,
}

/// What the server knows of an endpoint before it has decoded a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rules {
    pub(super) path: &'static str,
    pub(super) request_max_bytes: usize,
    pub(super) is_open_to_removed: bool,
    pub(super) malformed: StatusCode,
}

/// The response type of an endpoint that responds with a stream of bytes. Callers read it with [`Endpoint::open`].
#[derive(Debug)]
pub enum Streamed {}

impl<Q> Endpoint<Q, Streamed> {
    pub const fn streaming(path: &'static str, request_max_bytes: usize, request: Codec<Q>) -> Self {
        let response =
            Codec { encode: |never| match *never {}, decode: |_| Err("the response is a stream".into()) };
        Endpoint::new(path, request_max_bytes, request, response)
    }
}

impl<Q, R> Endpoint<Q, R> {
    /// An endpoint for the members of the cluster. The server refuses a larger or malformed request with 400.
    pub const fn new(
        path: &'static str,
        request_max_bytes: usize,
        request: Codec<Q>,
        response: Codec<R>,
    ) -> Self {
        let rules =
            Rules { path, request_max_bytes, is_open_to_removed: false, malformed: StatusCode::BAD_REQUEST };
        Endpoint { rules, request, response }
    }

    /// Also admits nodes that were removed from the cluster.
    pub const fn open_to_removed(mut self) -> Self {
        self.rules.is_open_to_removed = true;
        self
    }

    /// Refuses a request that cannot be decoded with this status.
    pub const fn refusing_malformed_with(mut self, status: StatusCode) -> Self {
        self.rules.malformed = status;
        self
    }

    pub const fn path(&self) -> &'static str {
        self.rules.path
    }

    /// Calls a node. Takes at most `limit`.
    ///
    /// # Errors
    /// Says whether the node may have received the request.
    pub async fn call(&self, peer: &Peer, request: &Q, limit: Duration) -> Result<R, CallError> {
        self.decode_response(post(peer, self.path(), self.encode_request(request)?, limit).await?)
    }

    /// As [`call`](Self::call), over any transport.
    ///
    /// # Errors
    /// Says whether the node may have received the request.
    pub async fn call_over(
        &self,
        transport: &dyn Transport,
        node: NodeId,
        address: &str,
        request: &Q,
        limit: Duration,
    ) -> Result<R, CallError> {
        let body = self.encode_request(request)?.into();
        self.decode_response(transport.call(node, address, self.path(), body, limit).await?)
    }

    /// As [`call`](Self::call), from a node that has no certificate yet, and without a time limit.
    ///
    /// # Errors
    /// Says whether the node may have received the request.
    pub async fn call_anonymously(&self, tls: &JoinTls, address: &str, request: &Q) -> Result<R, CallError> {
        let body = self.encode_request(request)?;
        self.decode_response(post_anonymously(tls, address, self.path(), body).await?)
    }

    /// Calls a node at its registered address, and returns the response as it arrives. `limit` is for its head.
    ///
    /// # Errors
    /// If there is no head in time, or its status is not 200.
    pub async fn open(
        &self,
        peers: &PeerClient,
        node: NodeId,
        request: &Q,
        limit: Duration,
    ) -> Result<PeerStream, CallError> {
        open(peers, node, self.path(), self.encode_request(request)?, limit).await
    }

    /// # Errors
    /// If the codec fails.
    pub fn encode_request(&self, request: &Q) -> Result<Bytes, CallError> {
        (self.request.encode)(request).map_err(CallError::Codec)
    }

    /// # Errors
    /// If the body is malformed.
    pub fn decode_response(&self, body: Bytes) -> Result<R, CallError> {
        (self.response.decode)(body).map_err(CallError::Codec)
    }
}

// The following functions are neither generic nor `async`, so that the HTTP client is compiled once, in this crate.

#[inline(never)]
fn post<'a>(peer: &'a Peer, path: &'a str, body: Bytes, limit: Duration) -> CallAnswer<'a> {
    Box::pin(peer.call(path, body, limit))
}

#[inline(never)]
fn post_anonymously<'a>(tls: &'a JoinTls, address: &'a str, path: &'a str, body: Bytes) -> CallAnswer<'a> {
    Box::pin(call_without_certificate(tls, address, path, body))
}

#[inline(never)]
fn open<'a>(
    peers: &'a PeerClient,
    node: NodeId,
    path: &'a str,
    body: Bytes,
    limit: Duration,
) -> BoxFuture<'a, Result<PeerStream, CallError>> {
    Box::pin(peers.open(node, path, body, limit))
}
