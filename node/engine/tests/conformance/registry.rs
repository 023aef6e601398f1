//! A stand-in for a registry, with the rules of the distribution protocol that concern a pull. It records each request,
//! and tests can make it fail. [`pulls`] has those tests.

mod pulls;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use http_body_util::StreamBody;
use hyper::body::{Frame, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_util::either::Either;
use tokio_util::task::AbortOnDropHandle;

/// `muster:s3cret`
pub(crate) const LOGIN: &str = "bXVzdGVyOnMzY3JldA==";
const MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";
const INDEX: &str = "application/vnd.oci.image.index.v1+json";
const BLOB: &str = "application/octet-stream";

pub(crate) struct Registry {
    pub addr: SocketAddr,
    state: Arc<Mutex<State>>,
    _server: AbortOnDropHandle<()>,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Access {
    #[default]
    Open,
    Password,
    /// Its token service needs the password.
    Token,
}

/// What happens to one request instead of the usual.
#[derive(Clone)]
enum Fault {
    /// A status with one header.
    Status(u16, &'static str, String),
    /// The connection ends after this many bytes of the body.
    Cut(usize),
    /// Nothing follows after this many bytes.
    Stall(usize),
    Corrupt,
    IgnoreRange,
    NoDigestHeader,
    ExpireTokens,
}

#[derive(Clone, Debug)]
struct Seen {
    /// The method and the path.
    line: String,
    range: Option<String>,
    authorization: Option<String>,
    at: Instant,
}

#[derive(Default)]
struct State {
    access: Access,
    /// The media type and the content for each path.
    pages: BTreeMap<String, (&'static str, Bytes)>,
    /// Each is for the next request whose line contains the string.
    faults: Vec<(String, Fault)>,
    /// The valid tokens, each with its scope.
    tokens: BTreeMap<String, String>,
    seen: Vec<Seen>,
}

type Body = StreamBody<BoxStream<'static, std::io::Result<Frame<Bytes>>>>;

fn digest(bytes: &[u8]) -> String {
    let hex: String = Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect();
    format!("sha256:{hex}")
}

impl Registry {
    /// Serves an image with this configuration and layer as `name:tag`, to those who have the password.
    pub(crate) async fn start(name: &str, tag: &str, config: String, layer: Vec<u8>) -> Registry {
        let registry = Registry::empty(Access::Password, None).await;
        registry.push(name, tag, &config, &[layer]);
        registry
    }

    async fn empty(access: Access, tls: Option<TlsAcceptor>) -> Registry {
        let state = Arc::new(Mutex::new(State { access, ..State::default() }));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let shared = Arc::clone(&state);
        let server = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let state = Arc::clone(&shared);
                let tls = tls.clone();
                let service = service_fn(move |request| {
                    std::future::ready(Ok::<_, Infallible>(state.lock().respond(addr, &request)))
                });
                connections.spawn(async move {
                    let stream = match tls {
                        Some(tls) => Either::Left(tls.accept(stream).await.ok()?),
                        None => Either::Right(stream),
                    };
                    http1::Builder::new().serve_connection(TokioIo::new(stream), service).await.ok()
                });
            }
        });
        Registry { addr, state, _server: AbortOnDropHandle::new(server) }
    }

    /// Adds an image, and returns the descriptor of its manifest.
    fn push(&self, name: &str, tag: &str, config: &str, layers: &[Vec<u8>]) -> Value {
        let blob = |kind: &str, bytes: &[u8]| {
            let path = format!("/v2/{name}/blobs/{}", digest(bytes));
            self.state.lock().pages.insert(path, (BLOB, Bytes::copy_from_slice(bytes)));
            json!({ "mediaType": kind, "size": bytes.len(), "digest": digest(bytes) })
        };
        let config = blob("application/vnd.docker.container.image.v1+json", config.as_bytes());
        let layers =
            layers.iter().map(|layer| blob("application/vnd.docker.image.rootfs.diff.tar.gzip", layer));
        self.push_manifest(
            name,
            tag,
            MANIFEST,
            json!({ "config": config, "layers": layers.into_iter().collect::<Vec<_>>() }),
        )
    }

    fn push_manifest(&self, name: &str, tag: &str, kind: &'static str, mut manifest: Value) -> Value {
        manifest["schemaVersion"] = json!(2);
        manifest["mediaType"] = json!(kind);
        let text = Bytes::from(manifest.to_string());
        for reference in [tag, &digest(&text)] {
            self.state.lock().pages.insert(format!("/v2/{name}/manifests/{reference}"), (kind, text.clone()));
        }
        json!({ "mediaType": kind, "size": text.len(), "digest": digest(&text) })
    }

    /// Applies the faults to the next requests whose method and path contain `part`.
    fn fail(&self, part: &str, faults: impl IntoIterator<Item = Fault>) {
        self.state.lock().faults.extend(faults.into_iter().map(|fault| (part.to_owned(), fault)));
    }

    /// The requests so far whose method and path contain `part`.
    fn seen(&self, part: &str) -> Vec<Seen> {
        self.state.lock().seen.iter().filter(|seen| seen.line.contains(part)).cloned().collect()
    }
}

impl State {
    fn respond(&mut self, own: SocketAddr, request: &Request<Incoming>) -> Response<Body> {
        let header = |name: &str| request.headers().get(name).map(|value| value.to_str().unwrap().to_owned());
        let path = request.uri().path();
        let authorization = header("authorization");
        let line = format!("{} {path}", request.method());
        let due = self.faults.iter().position(|(part, _)| line.contains(part));
        let fault = due.map(|position| self.faults.remove(position).1);
        self.seen.push(Seen {
            line,
            range: header("range"),
            authorization: authorization.clone(),
            at: Instant::now(),
        });
        match &fault {
            Some(Fault::Status(status, name, value)) => return plain(*status, (name, value), ""),
            Some(Fault::ExpireTokens) => self.tokens.clear(),
            _ => {}
        }
        if let Some(response) = self.authenticate(own, request, &authorization.unwrap_or_default()) {
            return response;
        }
        let json = ("content-type", "application/json");
        let is_accepted = |kind: &str| {
            kind == BLOB
                || request.headers().get_all("accept").iter().any(|it| it.to_str().unwrap().contains(kind))
        };
        match self.pages.get(path) {
            Some((kind, page)) if is_accepted(kind) => serve(kind, page, header("range"), fault),
            _ if path == "/v2/" => plain(200, json, "{}"),
            _ => plain(
                404,
                json,
                r#"{"errors": [{"code": "MANIFEST_UNKNOWN", "message": "manifest unknown"}]}"#,
            ),
        }
    }

    /// The response of the token service, or a challenge. `None` if the request may pass.
    fn authenticate(
        &mut self,
        own: SocketAddr,
        request: &Request<Incoming>,
        given: &str,
    ) -> Option<Response<Body>> {
        let path = request.uri().path();
        let has_password = given == format!("Basic {LOGIN}");
        if self.access == Access::Open {
            return None;
        }
        if !has_password && (self.access == Access::Password || path == "/token") {
            return Some(plain(401, ("www-authenticate", "Basic realm=\"here\""), ""));
        }
        if path == "/token" {
            let query: BTreeMap<_, _> =
                url::form_urlencoded::parse(request.uri().query()?.as_bytes()).collect();
            assert_eq!(query["service"], "stand-in");
            let token = format!("t{}", self.seen.len());
            self.tokens.insert(format!("Bearer {token}"), query["scope"].to_string());
            return Some(plain(
                200,
                ("content-type", "application/json"),
                &json!({ "token": token }).to_string(),
            ));
        }
        let name = path.strip_prefix("/v2/")?.rsplitn(3, '/').nth(2).unwrap_or("an/example");
        let scope = format!("repository:{name}:pull");
        let challenge = format!(r#"Bearer realm="http://{own}/token",service="stand-in",scope="{scope}""#);
        let is_refused = self.access == Access::Token && self.tokens.get(given) != Some(&scope);
        is_refused.then(|| plain(401, ("www-authenticate", &challenge), ""))
    }
}

fn plain(status: u16, (name, value): (&str, &str), text: &str) -> Response<Body> {
    let body = stream::iter([Ok(Frame::data(Bytes::from(text.to_owned())))]).boxed();
    let response =
        Response::builder().status(status).header(name, value).header("content-length", text.len());
    response.body(StreamBody::new(body)).unwrap()
}

fn serve(kind: &str, page: &Bytes, range: Option<String>, fault: Option<Fault>) -> Response<Body> {
    let mut response = Response::builder().header("content-type", kind);
    let mut body = page.clone();
    if !matches!(fault, Some(Fault::NoDigestHeader)) {
        response = response.header("docker-content-digest", digest(page));
    }
    if let Some(range) = range
        && !matches!(fault, Some(Fault::IgnoreRange))
    {
        let from = range["bytes=".len()..].split('-').next().unwrap().parse::<usize>().unwrap();
        let size = page.len();
        if from >= size {
            return plain(416, ("content-range", &format!("bytes */{size}")), "");
        }
        response = response.status(206).header("content-range", format!("bytes {from}-{}/{size}", size - 1));
        body = page.slice(from..);
    }
    response = response.header("content-length", body.len());
    let (sent, end) = match fault {
        // hyper writes the first part while it waits.
        Some(Fault::Cut(bytes)) => {
            let cut = async {
                tokio::time::sleep(Duration::from_millis(20)).await;
                Err(std::io::Error::other("cut"))
            };
            (body.slice(..bytes), stream::once(cut).boxed())
        }
        Some(Fault::Stall(bytes)) => (body.slice(..bytes), stream::pending().boxed()),
        Some(Fault::Corrupt) => (body.iter().map(|byte| !byte).collect(), stream::empty().boxed()),
        _ => (body, stream::empty().boxed()),
    };
    response.body(StreamBody::new(stream::iter([Ok(Frame::data(sent))]).chain(end).boxed())).unwrap()
}
