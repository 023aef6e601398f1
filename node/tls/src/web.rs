//! TLS to servers on the internet.

use std::io;
use std::sync::{Arc, OnceLock};

use muster_outbound::trust;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Connects to servers whose certificates the host's system trusts. Clones share the same state.
#[derive(Clone, Default)]
pub struct WebTls(Arc<OnceLock<TlsConnector>>);

impl std::fmt::Debug for WebTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("WebTls")
    }
}

impl WebTls {
    /// Makes a TLS connection to `host`. The first call reads the system's certificates, which takes milliseconds.
    ///
    /// # Errors
    /// If `host` is not a name or an address, or its certificate is not trusted.
    pub async fn connect<S>(&self, host: &str, stream: S) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        self.0.get_or_init(connector).connect(name, stream).await
    }
}

fn connector() -> TlsConnector {
    TlsConnector::from(Arc::new(trust::config(trust::system_roots()).with_no_client_auth()))
}
