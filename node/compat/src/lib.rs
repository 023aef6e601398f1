//! The APIs of AWS Lambda and OpenFaaS, for the clients that people already have.
//!
//! Both translate each request into requests to Muster's own API, which `client` sends with the caller's key.
//!
//! **Invariant.** This crate keeps no state about functions and decides no permission. Rights, limits, metering and the
//! audit log are those of the API.

mod client;
mod lambda;
mod openfaas;

use std::net::IpAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::response::Response;
use http::Extensions;

/// What the translations need from their node.
#[async_trait::async_trait]
pub trait Backend: Send + Sync {
    /// Answers a request to Muster's API, or an invocation whose body is in memory.
    async fn answer(&self, request: Request) -> Response;

    /// The account of a valid API key.
    async fn account(&self, key: &str) -> Result<Option<String>, Unavailable>;

    /// The signing key with this id, decrypted.
    async fn signing_key(&self, id: &str) -> Result<Option<String>, Unavailable>;

    /// The address of the client that sent a request with these extensions.
    fn client_address(&self, extensions: &Extensions) -> IpAddr;

    /// Whether clients reach this node by HTTPS.
    fn is_https(&self) -> bool;
}

/// In the extensions of an invocation: check whether it is permitted, and answer 204 without running it.
#[derive(Clone, Copy, Debug)]
pub struct DryRun;

/// The node cannot answer now. The text says why.
#[derive(Debug)]
pub struct Unavailable(pub String);

/// The paths of both APIs. None of them is a path of Muster's API.
pub fn router(backend: Arc<dyn Backend>) -> Router {
    lambda::router(Arc::clone(&backend)).merge(openfaas::router(backend))
}
