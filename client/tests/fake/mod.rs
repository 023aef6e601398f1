//! A fake node: it gives the responses that a test defines, and records the requests, except for the client's probes.
#![expect(clippy::unwrap_used, reason = "test code may panic")]
#![allow(dead_code, clippy::allow_attributes, reason = "no test file uses all of it")]

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use axum::body::{Body, Bytes, to_bytes};
use axum::http::{HeaderMap, Request, Response};
use muster_client::api::ErrorCode;
use muster_tls::{PublicTls, TlsStream};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::oneshot;

/// The largest request body in bytes.
const BODY_MAX: usize = 64 * 1024 * 1024;

const PROBE_AGENT: &str = "muster-probe/";

/// A recorded request.
#[derive(Clone, Debug)]
pub(crate) struct RecordedRequest {
    pub(crate) method: String,
    /// Path and query.
    pub(crate) target: String,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl RecordedRequest {
    pub(crate) fn line(&self) -> String {
        format!("{} {}", self.method, self.target)
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|v| v.to_str().unwrap())
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or(Value::Null)
    }
}

pub(crate) struct Reply {
    status: u16,
    headers: Vec<(&'static str, String)>,
    body: Vec<u8>,
}

impl Reply {
    pub(crate) fn json(status: u16, value: &Value) -> Self {
        Reply::raw(status, value.to_string()).with("content-type", "application/json")
    }

    pub(crate) fn raw(status: u16, body: impl Into<Vec<u8>>) -> Self {
        Reply { status, headers: Vec::new(), body: body.into() }
    }

    pub(crate) fn problem(status: u16, title: &str, detail: &str) -> Self {
        Reply::raw(status, json!({"status": status, "title": title, "detail": detail}).to_string())
            .with("content-type", "application/problem+json")
    }

    /// A problem document with a code, and with what it is about.
    pub(crate) fn coded(code: ErrorCode, subject: &Value, detail: &str) -> Self {
        let status = code.status().as_u16();
        let body =
            json!({"status": status, "code": code, "title": "refused", "detail": detail, "subject": subject});
        Reply::raw(status, body.to_string()).with("content-type", "application/problem+json")
    }

    /// A problem document for an invocation.
    pub(crate) fn invocation_problem(status: u16, title: &str, detail: &str, state: &str) -> Self {
        let body = json!({"status": status, "title": title, "detail": detail,
            "invocation_id": "inv-1", "invocation_state": state});
        Reply::raw(status, body.to_string()).with("content-type", "application/problem+json")
    }

    /// The JSON of a successful response, or else the response.
    pub(crate) fn into_json(self) -> Result<Value, Reply> {
        if self.status >= 300 {
            return Err(self);
        }
        serde_json::from_slice(&self.body).ok().ok_or(self)
    }

    pub(crate) fn with(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }
}

pub(crate) struct FakeNode {
    pub(crate) url: String,
    seen: Arc<Mutex<Vec<RecordedRequest>>>,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl FakeNode {
    /// Answers each request with the result of `handler`, which gets the number of earlier requests.
    pub(crate) fn new(handler: impl Fn(&RecordedRequest, usize) -> Reply + Send + Sync + 'static) -> Self {
        Self::of_version(Some(19), handler)
    }

    /// As [`new`](Self::new), with this cluster version. A node tells its platform by itself, and does not record that request.
    pub(crate) fn of_version(
        version: Option<u16>,
        handler: impl Fn(&RecordedRequest, usize) -> Reply + Send + Sync + 'static,
    ) -> Self {
        let platform = json!({"architecture": "x86_64", "cluster_version": version}).to_string();
        Self::start(move |listener, seen| async move {
            let router = router(handler, seen).route("/v1/platform", axum::routing::get(async || platform));
            axum::serve(listener, router).await.unwrap();
        })
    }

    /// As [`new`](Self::new), with TLS. Writes the certificate, for 127.0.0.1, to `cert.pem` in `dir`.
    pub(crate) fn secured(
        dir: &std::path::Path,
        handler: impl Fn(&RecordedRequest, usize) -> Reply + Send + Sync + 'static,
    ) -> Self {
        let made = rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).unwrap();
        let certificate = dir.join("cert.pem");
        let key = dir.join("key.pem");
        std::fs::write(&certificate, made.cert.pem()).unwrap();
        std::fs::write(&key, made.signing_key.serialize_pem()).unwrap();
        let tls = PublicTls::load(&certificate, &key).unwrap();
        let mut fake = Self::start(move |listener, seen| async move {
            axum::serve(FakeTlsListener { listener, tls }, router(handler, seen)).await.unwrap();
        });
        fake.url = fake.url.replace("http://", "https://");
        fake
    }

    /// Reads the head of each request and closes the connection without a response.
    pub(crate) fn breaking() -> Self {
        Self::start(|listener, seen| async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut head = [0; 4096];
                let count = stream.read(&mut head).await.unwrap();
                let head = String::from_utf8_lossy(&head[..count]).into_owned();
                if head.contains(PROBE_AGENT) {
                    let _client_gone =
                        stream.write_all(b"HTTP/1.1 204 OK\r\nconnection: close\r\n\r\n").await;
                    continue;
                }
                let mut words = head.split(' ').map(str::to_owned);
                let method = words.next().unwrap();
                let target = words.next().unwrap();
                seen.lock().unwrap().push(RecordedRequest {
                    method,
                    target,
                    headers: HeaderMap::new(),
                    body: Bytes::new(),
                });
            }
        })
    }

    /// Returns `document` for the path `known`. Any other response has a head, and a body that never arrives.
    pub(crate) fn stalling(known: &str, document: &Value) -> Self {
        let known = format!("GET {known} ");
        let whole = format!(
            "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\nconnection: close\r\n\r\n{document}"
        );
        Self::start(|listener, _seen| async move {
            let mut stalled = tokio::task::JoinSet::new();
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut head = [0; 4096];
                let count = stream.read(&mut head).await.unwrap_or(0);
                let head = String::from_utf8_lossy(&head[..count]).into_owned();
                if head.starts_with(&known) || head.contains(PROBE_AGENT) {
                    let _client_gone = stream.write_all(whole.as_bytes()).await;
                    continue;
                }
                let _client_gone = stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\n").await;
                stalled.spawn(async move { stream.read_to_end(&mut Vec::new()).await });
            }
        })
    }

    pub(crate) fn seen(&self) -> Vec<RecordedRequest> {
        self.seen.lock().unwrap().clone()
    }

    pub(crate) fn lines(&self) -> Vec<String> {
        self.seen().iter().map(RecordedRequest::line).collect()
    }

    fn start<F: Future<Output = ()>>(
        serve: impl FnOnce(TcpListener, Arc<Mutex<Vec<RecordedRequest>>>) -> F + Send + 'static,
    ) -> Self {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let (stop, stopped) = oneshot::channel();
        let (send_address, bound_address) = std::sync::mpsc::channel::<SocketAddr>();
        let shared = seen.clone();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
                send_address.send(listener.local_addr().unwrap()).unwrap();
                tokio::select! {
                    () = serve(listener, shared) => {}
                    _ = stopped => {}
                }
            });
        });
        let url = format!("http://{}", bound_address.recv().unwrap());
        FakeNode { url, seen, stop: Some(stop), thread: Some(thread) }
    }
}

/// Accepts connections with TLS.
struct FakeTlsListener {
    listener: TcpListener,
    tls: PublicTls,
}

impl axum::serve::Listener for FakeTlsListener {
    type Io = TlsStream<TcpStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, SocketAddr) {
        loop {
            let (stream, from) = self.listener.accept().await.unwrap();
            if let Ok(stream) = self.tls.accept(stream).await {
                return (stream, from);
            }
        }
    }

    fn local_addr(&self) -> std::io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// A port that refuses connections, and that no other test can take.
pub(crate) struct ClosedPort {
    pub(crate) url: String,
    _socket: TcpSocket,
}

impl ClosedPort {
    pub(crate) fn new() -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        ClosedPort { url: format!("http://{}", socket.local_addr().unwrap()), _socket: socket }
    }
}

impl Drop for FakeNode {
    fn drop(&mut self) {
        if let Some(stop) = self.stop.take() {
            let _ = stop.send(());
        }
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn router(
    handler: impl Fn(&RecordedRequest, usize) -> Reply + Send + Sync + 'static,
    seen: Arc<Mutex<Vec<RecordedRequest>>>,
) -> axum::Router {
    let handler = Arc::new(handler);
    axum::Router::new().fallback(move |request: Request<Body>| {
        let handler = handler.clone();
        let seen = seen.clone();
        async move { answer(&*handler, &seen, request).await }
    })
}

async fn answer(
    handler: &(dyn Fn(&RecordedRequest, usize) -> Reply + Send + Sync),
    seen: &Mutex<Vec<RecordedRequest>>,
    request: Request<Body>,
) -> Response<Body> {
    let (parts, body) = request.into_parts();
    let body = to_bytes(body, BODY_MAX).await.unwrap();
    let one = RecordedRequest {
        method: parts.method.to_string(),
        target: parts.uri.to_string(),
        headers: parts.headers,
        body,
    };
    if one.header("user-agent").is_some_and(|agent| agent.starts_with(PROBE_AGENT)) {
        return Response::default();
    }
    let before = {
        let mut seen = seen.lock().unwrap();
        seen.push(one.clone());
        seen.len() - 1
    };
    let reply = handler(&one, before);
    let mut response = Response::builder().status(reply.status);
    for (name, value) in reply.headers {
        response = response.header(name, value);
    }
    response.body(Body::from(reply.body)).unwrap()
}

pub(crate) const THEN: &str = "2020-01-02T03:04:05Z";

pub(crate) fn function(name: &str, version: u64) -> Value {
    json!({"name": name, "owner": "root", "version": version, "created_at": THEN, "changed_at": THEN,
        "spec": {"image": "muster/alpha:latest"},
        "instances": {"launching": 1, "ready": 2, "draining": 0},
        "health": "ok", "last_failure": null, "retry_at": null})
}

pub(crate) fn account(name: &str) -> Value {
    json!({"name": name, "role": "user", "plan": "instance-time", "created_at": THEN,
        "keys": [{"id": "00ff", "created_at": THEN, "expires_at": null}],
        "grants": [{"pattern": "al*", "actions": ["invoke", "manage"]}]})
}
