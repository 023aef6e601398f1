//! Which callers a node's two listeners accept. The node is real; the callers are made up.

use std::collections::BTreeSet;
use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use anyhow::ensure;
use bytes::Bytes;
use data_encoding::BASE64;
use http::Request;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1;
use hyper_util::rt::{TokioExecutor, TokioIo};
use muster_client::{Client, Options};
use muster_consensus::Identity;
use muster_core::ids::{ClusterId, Incarnation, NodeId, StoreId};
use muster_core::load::launches::LaunchLoad;
use muster_core::observation::NodeReport;
use muster_node::{Config, Node};
use muster_storage::codec;
use muster_testing::wait::{holds, until};
use muster_tls::{Authority, Credentials, JoinTls, PeerTls, Validity};
use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject;
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::common::{SECRET, configure};

/// The format of the log's messages between nodes, and that of reports.
const MESSAGE_FORMAT: u8 = 1;
const REPORT_FORMAT: u8 = 1;

/// The log of all nodes in this process.
fn log() -> &'static Mutex<Vec<u8>> {
    static LOG: OnceLock<Mutex<Vec<u8>>> = OnceLock::new();
    LOG.get_or_init(|| {
        // It fails if another test has set it already.
        let _set = tracing_subscriber::fmt().with_writer(|| Log).with_ansi(false).try_init();
        Mutex::default()
    })
}

struct Log;

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        log().lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

async fn logged(text: &str) {
    let found = || async {
        let lines = String::from_utf8_lossy(&log().lock()).into_owned();
        ensure!(lines.contains(text), "{lines}");
        Ok(())
    };
    until(&format!("`{text}` is logged"), found).await.unwrap();
}

/// A cluster of one node in this process.
struct Fixture {
    node: Node,
    peer: SocketAddr,
    dir: TempDir,
}

impl Fixture {
    /// `peer` and `http` are additional settings of these tables.
    async fn start(dir: TempDir, peer: &str, http: &str) -> Fixture {
        let _captured = log();
        let (file, _, peer) = configure(dir.path(), peer, http);
        let node = Node::start(Config::load(&file).unwrap()).await.unwrap();
        Fixture { node, peer, dir }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    async fn tcp(&self) -> TcpStream {
        TcpStream::connect(self.peer).await.unwrap()
    }

    /// Connects to the peer port as another node.
    async fn connect(&self, from: &PeerTls) -> TlsStream<TcpStream> {
        from.connect(NodeId(1), self.tcp().await).await.unwrap()
    }
}

/// Sends a POST request to the peer port. Returns the status and text of the answer.
async fn ask<S>(stream: S, path: &str, body: Vec<u8>) -> Result<(u16, String), hyper::Error>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    post(&mut sender, path, body).await
}

async fn post(
    sender: &mut http1::SendRequest<Full<Bytes>>,
    path: &str,
    body: Vec<u8>,
) -> Result<(u16, String), hyper::Error> {
    let request = Request::post(path).body(Full::new(Bytes::from(body))).unwrap();
    let answer = sender.send_request(request).await?;
    let status = answer.status().as_u16();
    let text = answer.into_body().collect().await?.to_bytes();
    Ok((status, String::from_utf8_lossy(&text).into_owned()))
}

fn node(number: u64) -> PeerTls {
    let validity = Validity { now: SystemTime::now(), lasts: Duration::from_secs(3600) };
    let authority = Authority::from_secret(SECRET).unwrap();
    PeerTls::new(Credentials::issue(&authority, NodeId(number), validity).unwrap()).unwrap()
}

/// A TLS client with an invalid certificate as node 2: its authority is derived from `secret`, and it was valid for an
/// hour from `issued_at`.
fn impostor(secret: &str, issued_at: SystemTime) -> TlsConnector {
    let provider = Arc::new(muster_outbound::trust::provider());
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
    let request = rcgen::CertificateParams::default().serialize_request(&key).unwrap();
    let validity = Validity { now: issued_at, lasts: Duration::from_secs(3600) };
    let chain = Authority::from_secret(secret).unwrap().issue(NodeId(2), request.der(), validity).unwrap();
    let chain = chain.to_der().into_iter().map(Into::into).collect();
    let key = rustls::pki_types::PrivatePkcs8KeyDer::from(key.serialize_der()).into();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(Authority::from_secret(SECRET).unwrap().certificate().clone()).unwrap();
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, key)
        .unwrap();
    TlsConnector::from(Arc::new(config))
}

/// A message that claims to be from `node`.
fn read_index(node: u64) -> Vec<u8> {
    let sender = Identity { node: NodeId(node), store: StoreId(7), incarnation: Incarnation(1) };
    let header = (sender, NodeId(1), None::<StoreId>, None::<Incarnation>, None::<ClusterId>);
    codec::encode(MESSAGE_FORMAT, &(header, ())).unwrap()
}

fn report(node: u64) -> Vec<u8> {
    let report = NodeReport {
        node: NodeId(node),
        incarnation: Incarnation(1),
        instances: Vec::new(),
        queues: Vec::new(),
        images: BTreeSet::new(),
        calls: Vec::new(),
        launches: LaunchLoad::default(),
    };
    codec::encode(REPORT_FORMAT, &report).unwrap()
}

const READ_INDEX: &str = "/peer/raft/read-index";
const REPORT: &str = "/peer/controller/report";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_cannot_send_messages_as_another() {
    let fixture = Fixture::start(tempfile::tempdir().unwrap(), "", "").await;
    let two = node(2);
    let (status, text) = ask(fixture.connect(&two).await, READ_INDEX, read_index(2)).await.unwrap();
    assert_eq!(status, 200, "{text}");
    let (status, text) = ask(fixture.connect(&two).await, REPORT, report(2)).await.unwrap();
    assert_eq!(status, 200, "{text}");

    let (status, text) = ask(fixture.connect(&two).await, READ_INDEX, read_index(3)).await.unwrap();
    assert_eq!((status, text.trim()), (400, "node 2 spoke for node 3"));
    logged("node 2 spoke for node 3").await;
    let (status, text) = ask(fixture.connect(&two).await, REPORT, report(3)).await.unwrap();
    assert_eq!((status, text.trim()), (400, "node 2 reported for node 3"));

    let key = fixture.path("root.key");
    holds(|| key.exists()).await;
    for (path, mode) in
        [("data", 0o700), ("data/tls", 0o700), ("data/tls/node.pem", 0o600), ("root.key", 0o600)]
    {
        let found = fixture.path(path).metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!(found, mode, "{path}: {found:o}");
    }
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn callers_without_a_node_certificate_are_refused_and_logged() {
    let fixture = Fixture::start(tempfile::tempdir().unwrap(), "", "").await;
    // A caller without a certificate may only ask to join.
    let joining = JoinTls::new(node(2).authority()).unwrap();
    for (path, status) in [
        (READ_INDEX, 401),
        (REPORT, 401),
        ("/peer/gateway/slots", 401),
        ("/peer/gateway/invoke/any/", 401),
        ("/peer/enroll/x", 401),
        ("/v1/cluster", 401),
        ("/peer/enroll", 400),
    ] {
        let stream = joining.connect(fixture.tcp().await).await.unwrap();
        assert_eq!(ask(stream, path, read_index(2)).await.unwrap().0, status, "{path}");
    }
    logged("it showed no node's certificate").await;

    let now = SystemTime::now();
    let name = format!("node-1.{}.muster", &node(1).authority().to_string()[..16]);
    // Only the first is logged: there is one line per address in ten seconds.
    for (secret, issued_at, reason) in [
        ("ffffffffffffffffffffffffffffffff", now, Some("UnknownIssuer")),
        (SECRET, now - Duration::from_secs(2 * 3600), None),
    ] {
        let name = name.clone().try_into().unwrap();
        // In TLS 1.3 the client's handshake ends before the server has checked the certificate.
        let stream = impostor(secret, issued_at).connect(name, fixture.tcp().await).await.unwrap();
        let answer = ask(stream, READ_INDEX, read_index(2)).await;
        assert!(answer.is_err(), "{secret}: {answer:?}");
        if let Some(reason) = reason {
            logged(reason).await;
        }
    }
    let plain = ask(fixture.tcp().await, READ_INDEX, read_index(2)).await;
    assert!(plain.is_err(), "{plain:?}");
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_connections_do_not_keep_nodes_out() {
    let fixture = Fixture::start(tempfile::tempdir().unwrap(), "", "").await;
    let mut idle = Vec::new();
    for _ in 0..600 {
        idle.push(fixture.tcp().await);
    }
    let (status, text) = ask(fixture.connect(&node(2)).await, READ_INDEX, read_index(2)).await.unwrap();
    assert_eq!(status, 200, "{text}");
    holds(|| {
        let mut byte = [0; 1];
        let closed = idle.iter().filter(|stream| matches!(stream.try_read(&mut byte), Ok(0))).count();
        closed >= 600 - 256
    })
    .await;
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn callers_without_a_valid_key_are_counted_and_logged_once() {
    let http = "connections_max = 8\nconnections_per_address = 4";
    let fixture = Fixture::start(tempfile::tempdir().unwrap(), "", http).await;
    let address = fixture.node.public_address();
    let get = async |path: &str, (name, credentials): (&str, &str)| {
        let (mut sender, connection) =
            http1::handshake(TokioIo::new(TcpStream::connect(address).await.unwrap())).await.unwrap();
        tokio::spawn(connection);
        let request = Request::get(path).header("host", "any").header(name, credentials);
        let answer = sender.send_request(request.body(Full::new(Bytes::new())).unwrap()).await.unwrap();
        let status = answer.status().as_u16();
        let text = answer.into_body().collect().await.unwrap().to_bytes();
        (status, String::from_utf8_lossy(&text).into_owned())
    };
    const WRONG: (&str, &str) = ("authorization", "Bearer mk_wrong");
    until("the node is ready", || async {
        let (status, text) = get("/readyz", WRONG).await;
        ensure!(status == 200, "{text}");
        Ok(())
    })
    .await
    .unwrap();
    let key = std::fs::read_to_string(fixture.path("root.key")).unwrap().trim().to_owned();
    let bearer = format!("Bearer {key}");
    let basic = format!("Basic {}", BASE64.encode(format!("me:{key}").as_bytes()));
    for valid in [("authorization", bearer.as_str()), ("authorization", &basic), ("x-muster-key", &key)] {
        assert_eq!(get("/v1/accounts", valid).await.0, 200, "{valid:?}");
    }
    for _ in 0..5 {
        assert_eq!(get("/v1/accounts/hidden-name", WRONG).await.0, 401);
        assert_eq!(get("/function/hidden-function/secret-path", WRONG).await.0, 401);
    }
    logged("a caller was refused at the public port").await;
    let lines = String::from_utf8_lossy(&log().lock()).into_owned();
    let refusals: Vec<_> = lines.lines().filter(|line| line.contains("refused at the public port")).collect();
    assert_eq!(refusals.len(), 1, "{refusals:?}");
    assert!(refusals[0].contains("/v1/accounts") && !refusals[0].contains("hidden"), "{refusals:?}");
    let metrics = get("/metrics", ("x-muster-key", &key)).await.1;
    assert!(metrics.contains("muster_refused_requests_total{reason=\"unauthenticated\"} 10\n"), "{metrics}");
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "left to .ci/full: the node must start before its certificate expires"]
async fn a_certificate_is_renewed_while_the_node_runs() {
    let fixture = Fixture::start(tempfile::tempdir().unwrap(), "certificate_seconds = 6", "").await;
    let two = node(2);
    let shown = |stream: &TlsStream<TcpStream>| stream.get_ref().1.peer_certificates().unwrap()[0].to_vec();
    let stream = fixture.connect(&two).await;
    let first = shown(&stream);
    let (mut open, connection) = http1::handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    assert_eq!(post(&mut open, READ_INDEX, read_index(2)).await.unwrap().0, 200);
    until("a new connection shows a new certificate", || async {
        let stream = two.connect(NodeId(1), fixture.tcp().await).await?;
        ensure!(shown(&stream) != first, "it shows the first one");
        Ok(())
    })
    .await
    .unwrap();
    let (status, text) = post(&mut open, READ_INDEX, read_index(2)).await.unwrap();
    assert_eq!(status, 200, "over the old connection: {text}");
    let kept = Credentials::load(&fixture.path("data/tls")).unwrap().unwrap();
    assert_ne!(kept.chain().to_der()[0], first, "the new certificate is saved");
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_peer_secret_admits_nobody() {
    const KEY: &str = "/peer/secrets/1/key";
    let fixture = Fixture::start(tempfile::tempdir().unwrap(), "", "").await;
    let root = || async { Ok(std::fs::read_to_string(fixture.path("root.key"))?) };
    let root = until("the cluster is created", root).await.unwrap();
    let client = Client::new(
        [format!("http://{}", fixture.node.public_address())],
        Some(muster_client::Key::new(root.trim()).unwrap()),
    )
    .unwrap();
    let (mut open, connection) =
        http1::handshake(TokioIo::new(fixture.connect(&node(2)).await)).await.unwrap();
    tokio::spawn(connection);
    assert_eq!(post(&mut open, KEY, Vec::new()).await.unwrap().0, 200);

    until("the rotation begins", || async { Ok(client.rotate_peer_secret().await?) }).await.unwrap();
    let complete = || async {
        let progress = client.key_rotation().await?;
        ensure!(progress.rotating.is_none(), "{progress:?}");
        Ok(())
    };
    until("the rotation is complete", complete).await.unwrap();
    assert!(!post(&mut open, KEY, Vec::new()).await.is_ok_and(|(status, _)| status != 401));
    assert!(node(2).connect(NodeId(1), fixture.tcp().await).await.is_err());

    let old = Authority::from_secret(SECRET).unwrap();
    let anonymous = JoinTls::new(old.fingerprint()).unwrap().connect(fixture.tcp().await).await.unwrap();
    let id = muster_core::authority::AuthoritySeed(old.seed()).id().0;
    let request = format!(r#"{{"authority":{id},"passes":["wrong"]}}"#);
    let response = ask(anonymous, "/peer/keys/1/readmit", request.into()).await.unwrap();
    assert_eq!(response, (200, r#""Refused""#.to_owned()));
    fixture.node.stop().await;
}

#[tokio::test]
async fn a_node_without_a_certificate_does_not_start() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("node.toml");
    let path = dir.path().display();
    let text = format!(
        "node_id = 1\ndata_dir = \"{path}/data\"\n\
        [http]\nlisten = \"127.0.0.1:0\"\nadvertise = \"any:1\"\n\
        [peer]\nlisten = \"127.0.0.1:0\"\nadvertise = \"any:2\""
    );
    std::fs::write(&file, text).unwrap();
    let error = format!("{:#}", Node::start(Config::load(&file).unwrap()).await.unwrap_err());
    assert!(error.contains("peer.secret_file") && error.contains("data/tls"), "{error}");
}

/// Writes a self-signed certificate for 127.0.0.1 and its key. Returns a copy of the certificate.
fn write_public(dir: &Path, copy: &str) -> PathBuf {
    let made = rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).unwrap();
    std::fs::write(dir.join("key.pem"), made.signing_key.serialize_pem()).unwrap();
    std::fs::write(dir.join("cert.pem"), made.cert.pem()).unwrap();
    let trusted = dir.join(copy);
    std::fs::write(&trusted, made.cert.pem()).unwrap();
    trusted
}

/// Chooses HTTP/2 in the TLS handshake.
async fn readyz_over_http2(address: SocketAddr, trusted: &Path) -> u16 {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(rustls::pki_types::CertificateDer::from_pem_file(trusted).unwrap()).unwrap();
    let provider = Arc::new(muster_outbound::trust::provider());
    let config = rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let mut config = config.unwrap().with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let stream = TcpStream::connect(address).await.unwrap();
    let name = address.ip().into();
    let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await.unwrap();
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    let request = Request::get(format!("https://{address}/readyz")).body(Full::new(Bytes::new())).unwrap();
    sender.send_request(request).await.unwrap().status().as_u16()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_https_certificate_can_be_replaced_while_the_node_runs() {
    let dir = tempfile::tempdir().unwrap();
    let before = write_public(dir.path(), "before.pem");
    let http = "tls = { certificate_file = \"cert.pem\", key_file = \"key.pem\" }";
    let fixture = Fixture::start(dir, "", http).await;
    let address = fixture.node.public_address();
    let trusting = |file: &Path| {
        let options = Options { ca_file: Some(file.to_owned()), ..Options::default() };
        Client::with_options([format!("https://{address}")], None, options).unwrap()
    };
    let early = trusting(&before);
    until("the node is ready", || async { Ok(early.readyz().await?) }).await.unwrap();
    let plain = Client::new([format!("http://{address}")], None).unwrap();
    assert!(plain.readyz().await.is_err(), "plain HTTP is not answered");
    assert_eq!(readyz_over_http2(address, &before).await, 200);

    let after = write_public(fixture.dir.path(), "after.pem");
    until("the new certificate is in use", || async { Ok(trusting(&after).readyz().await?) }).await.unwrap();
    early.readyz().await.expect("the open connection still works");
    assert!(trusting(&before).readyz().await.is_err(), "new connections use the new certificate");
    fixture.node.stop().await;
}
