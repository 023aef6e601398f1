//! TLS between nodes.

use std::io;
use std::sync::Arc;

use arc_swap::ArcSwap;
use muster_core::ids::NodeId;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::pki_types::ServerName;
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig, SignatureScheme};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

use crate::certificate::read_leaf;
use crate::credentials::Credentials;
use crate::error::Error;
use crate::name::Fingerprint;

/// Makes and accepts connections between the nodes of one cluster. Clones share the same state.
///
/// **Invariant.** [`connect`](Self::connect) returns a connection to the given node and no other, and
/// [`accept`](Self::accept) returns the node at the other end. Each node has proved that it has the key of a
/// certificate of the cluster's authority.
#[derive(Clone, Debug)]
pub struct PeerTls(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    node: NodeId,
    authority: Fingerprint,
    current: Arc<CurrentCredentials>,
    connector: Arc<ClientConfig>,
    acceptor: Arc<ServerConfig>,
}

/// This node's current certificate. Both configurations read it at each handshake.
#[derive(Debug)]
struct CurrentCredentials(ArcSwap<(Credentials, Arc<CertifiedKey>)>);

impl PeerTls {
    /// Trusts only the authority of these credentials.
    ///
    /// # Errors
    /// If TLS cannot use them.
    pub fn new(credentials: Credentials) -> Result<Self, Error> {
        let mut roots = RootCertStore::empty();
        roots.add(credentials.chain().authority().clone()).map_err(Error::Tls)?;
        let roots = Arc::new(roots);
        let (node, authority) = (credentials.node(), credentials.authority());
        let current = Arc::new(CurrentCredentials(ArcSwap::from_pointee(with_certified_key(credentials)?)));

        let mut connector = ClientConfig::builder_with_provider(crate::provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(Error::Tls)?
            .with_root_certificates(Arc::clone(&roots))
            .with_client_cert_resolver(Arc::clone(&current) as _);
        connector.resumption = Resumption::disabled();
        // SNI would send the name of the node unencrypted.
        connector.enable_sni = false;

        // A joining node has no certificate. The listener accepts only its join request.
        let clients = WebPkiClientVerifier::builder_with_provider(roots, crate::provider())
            .allow_unauthenticated()
            .build()
            .map_err(|error| Error::Tls(rustls::Error::General(error.to_string())))?;
        let mut acceptor = ServerConfig::builder_with_provider(crate::provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(Error::Tls)?
            .with_client_cert_verifier(clients)
            .with_cert_resolver(Arc::clone(&current) as _);
        acceptor.session_storage = Arc::new(NoServerSessionStorage {});
        acceptor.send_tls13_tickets = 0;

        let (connector, acceptor) = (Arc::new(connector), Arc::new(acceptor));
        Ok(PeerTls(Arc::new(Inner { node, authority, current, connector, acceptor })))
    }

    /// The node that this certificate is for.
    pub fn node(&self) -> NodeId {
        self.0.node
    }

    pub fn authority(&self) -> Fingerprint {
        self.0.authority
    }

    /// The credentials for new connections.
    pub fn credentials(&self) -> Credentials {
        self.0.current.0.load().0.clone()
    }

    /// Uses other credentials for new connections. Open connections are not affected.
    ///
    /// # Errors
    /// If they are for another node or from another authority.
    pub fn replace(&self, credentials: Credentials) -> Result<(), Error> {
        if credentials.node() != self.0.node {
            return Err(Error::Node { expected: self.0.node, actual: credentials.node() });
        }
        if credentials.authority() != self.0.authority {
            return Err(Error::Authority(self.0.authority.to_string()));
        }
        self.0.current.0.store(Arc::new(with_certified_key(credentials)?));
        Ok(())
    }

    /// Makes `stream` a connection to `node`.
    ///
    /// When it returns, the other end may not have checked *this* node's certificate yet: in TLS 1.3 the client
    /// finishes first, and learns of a refusal when it reads.
    ///
    /// # Errors
    /// If the other end is another node, or the connection breaks.
    pub async fn connect<S>(&self, node: NodeId, stream: S) -> io::Result<client::TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let name = ServerName::try_from(self.0.authority.node_name(node)).map_err(io::Error::other)?;
        TlsConnector::from(Arc::clone(&self.0.connector)).connect(name, stream).await
    }

    /// Accepts `stream` as a connection from another node. The node is `None` if the other end shows no certificate.
    ///
    /// # Errors
    /// If the certificate is invalid, or the connection breaks.
    pub async fn accept<S>(&self, stream: S) -> io::Result<(server::TlsStream<S>, Option<NodeId>)>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let stream = TlsAcceptor::from(Arc::clone(&self.0.acceptor)).accept(stream).await?;
        let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let leaf = shown.map(|shown| read_leaf(shown, &self.0.authority)).transpose();
        let leaf = leaf.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        Ok((stream, leaf.map(|leaf| leaf.node)))
    }
}

fn with_certified_key(credentials: Credentials) -> Result<(Credentials, Arc<CertifiedKey>), Error> {
    let certified = Arc::new(credentials.certified()?);
    Ok((credentials, certified))
}

impl ResolvesClientCert for CurrentCredentials {
    fn resolve(&self, _authorities: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0.load().1))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl ResolvesServerCert for CurrentCredentials {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0.load().1))
    }
}
