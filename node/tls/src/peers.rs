//! TLS between nodes.

use std::io;
use std::sync::Arc;
use std::time::SystemTime;

use arc_swap::ArcSwap;
use muster_core::ids::NodeId;
use rustls::client::{ResolvesClientCert, Resumption, WebPkiServerVerifier};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig, SignatureScheme};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

use crate::certificate::{Chain, read_leaf};
use crate::credentials::Credentials;
use crate::error::Error;
use crate::name::Fingerprint;
use crate::verifiers::{ClientVerifier, ClusterTime, ServerVerifier};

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
    current: ArcSwap<Configs>,
    changed: watch::Sender<()>,
    cluster_time: ClusterTime,
}

/// A node's certificates, each from another authority.
#[derive(Clone, Debug)]
pub struct Certificates {
    /// The node calls others with it.
    pub own: Credentials,
    /// Callers may also be of this authority.
    pub also: Option<Credentials>,
    /// These authorities admit no caller. The certificates identify this node to those that know no newer authority.
    pub former: Vec<Credentials>,
}

#[derive(Debug)]
struct Configs {
    certificates: Certificates,
    connector: Arc<ClientConfig>,
    acceptor: Arc<ServerConfig>,
}

/// Shows a caller the certificate of the authority that it names by SNI, or else the first. Each comes with the end of its
/// authority's names.
#[derive(Debug)]
struct ByAuthority(Vec<(String, Arc<CertifiedKey>)>);

impl PeerTls {
    /// Trusts only the authority of these credentials.
    ///
    /// # Errors
    /// If TLS cannot use them.
    pub fn new(own: Credentials) -> Result<Self, Error> {
        Self::with(Certificates { own, also: None, former: Vec::new() })
    }

    /// # Errors
    /// If TLS cannot use the certificates.
    pub fn with(certificates: Certificates) -> Result<Self, Error> {
        let node = certificates.own.node();
        let changed = watch::Sender::new(());
        let cluster_time = ClusterTime::default();
        let current = ArcSwap::from_pointee(Configs::new(certificates, &cluster_time)?);
        Ok(PeerTls(Arc::new(Inner { node, current, changed, cluster_time })))
    }

    /// From now on, other nodes may show certificates that are valid at any time between this one and the host's.
    pub fn set_cluster_time(&self, time: SystemTime) {
        self.0.cluster_time.store(Some(Arc::new(time)));
    }

    /// The last time that was [set](Self::set_cluster_time), or else the host's.
    pub fn cluster_time(&self) -> SystemTime {
        self.0.cluster_time.load_full().map_or_else(SystemTime::now, |time| *time)
    }

    /// The node that this certificate is for.
    pub fn node(&self) -> NodeId {
        self.0.node
    }

    pub fn authority(&self) -> Fingerprint {
        self.0.current.load().certificates.own.authority()
    }

    /// The credentials for new connections.
    pub fn credentials(&self) -> Credentials {
        self.0.current.load().certificates.own.clone()
    }

    /// Uses other certificates for new connections, and trusts their authorities.
    ///
    /// # Errors
    /// If they are for another node.
    pub fn replace(&self, certificates: Certificates) -> Result<(), Error> {
        if certificates.own.node() != self.0.node {
            return Err(Error::Node { expected: self.0.node, actual: certificates.own.node() });
        }
        self.0.current.store(Arc::new(Configs::new(certificates, &self.0.cluster_time)?));
        self.0.changed.send_replace(());
        Ok(())
    }

    /// Whether a connection was made under the present authority. The other node will soon close one that was not.
    pub fn is_current<S>(&self, stream: &client::TlsStream<S>) -> bool {
        let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::last);
        shown == Some(self.0.current.load().certificates.own.chain().authority())
    }

    /// Resolves when the authority of an accepted caller is no longer trusted. Never, if it has shown no certificate.
    pub fn distrusted<S>(&self, stream: &server::TlsStream<S>) -> impl Future<Output = ()> + use<S> {
        let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).cloned();
        let tls = self.clone();
        async move {
            let is_trusted = |shown| tls.0.current.load().certificates.named_in(shown).is_some();
            let mut changes = tls.0.changed.subscribe();
            while shown.as_ref().is_none_or(is_trusted) {
                changes.changed().await.expect("`tls` has the sender");
            }
        }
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
        let configs = self.0.current.load_full();
        let name = configs.certificates.own.authority().node_name(node);
        let name = ServerName::try_from(name).map_err(io::Error::other)?;
        TlsConnector::from(Arc::clone(&configs.connector)).connect(name, stream).await
    }

    /// Accepts `stream` as a connection from another node. The node is `None` if the other end shows no certificate.
    ///
    /// # Errors
    /// If the certificate is invalid, or the connection breaks.
    pub async fn accept<S>(&self, stream: S) -> io::Result<(server::TlsStream<S>, Option<NodeId>)>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let configs = self.0.current.load_full();
        let stream = TlsAcceptor::from(Arc::clone(&configs.acceptor)).accept(stream).await?;
        let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let node = shown.map(|shown| configs.certificates.identify(shown)).transpose();
        // A caller can stretch its handshake over a rotation.
        let node = if shown.is_none_or(|shown| self.0.current.load().certificates.named_in(shown).is_some()) {
            node
        } else {
            Err(Error::Authority(self.authority().to_string()))
        };
        Ok((stream, node.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?))
    }
}

impl Certificates {
    fn trusted(&self) -> impl Iterator<Item = &Credentials> {
        [&self.own].into_iter().chain(&self.also)
    }

    /// The node that a caller's certificate names, and this node's credentials from the same trusted authority.
    fn named_in(&self, shown: &CertificateDer<'_>) -> Option<(NodeId, &Credentials)> {
        self.trusted().find_map(|own| Some((read_leaf(shown, &own.authority()).ok()?.node, own)))
    }

    /// The node of a certificate that one of the trusted authorities has signed.
    fn identify(&self, shown: &CertificateDer<'static>) -> Result<NodeId, Error> {
        let (node, own) =
            self.named_in(shown).ok_or_else(|| Error::Authority(self.own.authority().to_string()))?;
        if self.also.is_some() {
            // Otherwise the old authority could sign a name of the new one, and that connection would stay open.
            Chain::new(shown.clone(), own.chain().authority().clone()).read()?;
        }
        Ok(node)
    }
}

impl Configs {
    fn new(certificates: Certificates, cluster_time: &ClusterTime) -> Result<Self, Error> {
        let all = certificates.trusted().chain(&certificates.former);
        let all = all.map(|own| Ok((own.authority().domain(), Arc::new(own.certified()?))));
        let resolver = Arc::new(ByAuthority(all.collect::<Result<_, Error>>()?));

        let servers =
            WebPkiServerVerifier::builder_with_provider(roots([&certificates.own])?, crate::provider())
                .build()
                .map_err(|error| Error::Tls(rustls::Error::General(error.to_string())))?;
        let servers = ServerVerifier { inner: servers, cluster_time: Arc::clone(cluster_time) };
        let mut connector = ClientConfig::builder_with_provider(crate::provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(Error::Tls)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(servers))
            .with_client_cert_resolver(Arc::clone(&resolver) as _);
        connector.resumption = Resumption::disabled();
        // SNI sends the name of the node unencrypted. It is needed only where there are several authorities.
        connector.enable_sni = resolver.0.len() > 1;

        // A joining node has no certificate. The listener accepts only its join request.
        let clients =
            WebPkiClientVerifier::builder_with_provider(roots(certificates.trusted())?, crate::provider())
                .allow_unauthenticated()
                .build()
                .map_err(|error| Error::Tls(rustls::Error::General(error.to_string())))?;
        let clients = ClientVerifier { inner: clients, cluster_time: Arc::clone(cluster_time) };
        let mut acceptor = ServerConfig::builder_with_provider(crate::provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(Error::Tls)?
            .with_client_cert_verifier(Arc::new(clients))
            .with_cert_resolver(resolver);
        acceptor.session_storage = Arc::new(NoServerSessionStorage {});
        acceptor.send_tls13_tickets = 0;
        Ok(Configs { certificates, connector: Arc::new(connector), acceptor: Arc::new(acceptor) })
    }
}

fn roots<'a>(of: impl IntoIterator<Item = &'a Credentials>) -> Result<Arc<RootCertStore>, Error> {
    let mut roots = RootCertStore::empty();
    for credentials in of {
        roots.add(credentials.chain().authority().clone()).map_err(Error::Tls)?;
    }
    Ok(Arc::new(roots))
}

impl ResolvesClientCert for ByAuthority {
    fn resolve(&self, _authorities: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.0.first().map(|(_, own)| Arc::clone(own))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl ResolvesServerCert for ByAuthority {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name().unwrap_or_default();
        let named = self.0.iter().find(|(domain, _)| name.ends_with(domain.as_str()));
        named.or(self.0.first()).map(|(_, key)| Arc::clone(key))
    }
}
