//! Certificates of nodes, and TLS.
//!
//! * [`Authority`] is the cluster's certificate authority. It is derived from the secret that the founding nodes share,
//!   so each of them creates the same one.
//! * [`Credentials`] are one node's certificate and key, stored in its data directory.
//! * [`PeerTls`] makes and accepts connections between nodes, and identifies the node at the other end.
//! * [`JoinTls`] connects a node that has no certificate yet, but knows the authority's [`Fingerprint`].
//! * [`PublicTls`] accepts connections of clients, with a certificate from files that are reloaded when they change, or
//!   an [`ApiCertificate`] from the cluster's authority.
//! * [`WebTls`] connects to servers on the internet.
//!
//! Nothing here opens a socket or starts a task. Nodes use TLS 1.3 without session resumption, because a resumed
//! session would skip the check of the certificate.
//!
//! **Invariant.** Neither `Debug` output nor errors contain a secret.

mod authority;
mod certificate;
mod credentials;
mod error;
mod joining;
mod name;
mod peers;
mod public;
#[cfg(test)]
mod tests;
mod verifiers;
mod web;

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

pub use authority::{ApiAuthority, ApiCertificate, Authority, BACKDATED, Validity};
pub use certificate::Chain;
pub use credentials::{Credentials, NodeKey};
pub use error::Error;
pub use joining::{JoinTls, asks_for_a_node};
pub use name::Fingerprint;
pub use peers::{Certificates, PeerTls};
pub use public::{HostCertificate, PublicTls};
pub use tokio_rustls::client::TlsStream as ClientTlsStream;
pub use tokio_rustls::server::TlsStream;
pub use web::WebTls;

/// Passed to each configuration. Only `main` should install a provider for the whole process.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(muster_outbound::trust::provider())
}
