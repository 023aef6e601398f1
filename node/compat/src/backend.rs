//! What this crate needs from the node in which it runs.

use std::net::IpAddr;

use http::{Extensions, HeaderMap};
use muster_in_process::Api;

/// What the translations need from their node.
#[async_trait::async_trait]
pub trait Backend: Api {
    /// The account of a valid API key.
    async fn account(&self, key: &str) -> Result<Option<String>, Unavailable>;

    /// The signing key with this id, decrypted.
    async fn signing_key(&self, id: &str) -> Result<Option<String>, Unavailable>;

    /// Waits until the account with these credentials may convert a zip file. Its turn ends when the value is dropped.
    async fn conversion_turn(&self, credentials: &HeaderMap) -> Result<Box<dyn Send>, Unavailable>;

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
