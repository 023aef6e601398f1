//! Passes each request to the current instance. So code can be replaced without a failed request.
//!
//! Clients may speak HTTP/1 or HTTP/2, whatever the function speaks, as with a node.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{HOST, HeaderValue};
use http::uri::Scheme;
use http::{Response, StatusCode, Uri};
use http_body_util::{Either, Full};
use hyper::body::{Body, Incoming};
use hyper::service::service_fn;
use hyper::{client, server};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::{TcpListener, TcpStream};

use super::CurrentInstance;
use super::instance::Instance;
use super::limits::Limits;

/// How a connection with HTTP/2 begins. No method of HTTP/1 does.
const HTTP2_PREFACE_START: &[u8] = b"PRI ";

type ProxyResponse = Response<Either<Incoming, Full<Bytes>>>;

/// Never returns.
pub(super) async fn serve(listener: &TcpListener, current: &CurrentInstance) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // For example, too many files are open.
            tokio::time::sleep(super::POLL_INTERVAL).await;
            continue;
        };
        tokio::spawn(connection(stream, Arc::clone(current)));
    }
}

/// A broken connection concerns only its client.
async fn connection(stream: TcpStream, current: CurrentInstance) {
    let service = service_fn(move |request| {
        let instance = current.lock().clone();
        async move { Ok::<_, std::convert::Infallible>(answer(instance, request).await) }
    });
    let mut beginning = [0; HTTP2_PREFACE_START.len()];
    let is_http2 = stream.peek(&mut beginning).await.is_ok() && beginning == HTTP2_PREFACE_START;
    let stream = TokioIo::new(stream);
    let _ended = if is_http2 {
        server::conn::http2::Builder::new(TokioExecutor::new()).serve_connection(stream, service).await
    } else {
        let mut http = server::conn::http1::Builder::new();
        http.preserve_header_case(true).serve_connection(stream, service).await
    };
}

async fn answer(instance: Option<Arc<Instance>>, request: http::Request<Incoming>) -> ProxyResponse {
    let refusal = |status, text: String| {
        let mut response = Response::new(Either::Right(Full::from(text + "\n")));
        *response.status_mut() = status;
        response
    };
    let no_response =
        |why: Error| refusal(StatusCode::BAD_GATEWAY, format!("no response from the function: {why}"));
    let Some(instance) = instance else { return no_response("the function is not running".into()) };
    let Limits { body_max_bytes, timeout, .. } = instance.limits;
    if request.size_hint().lower() > body_max_bytes {
        let text =
            format!("the request's body exceeds the limit of {body_max_bytes} bytes (`body_max_bytes`)");
        return refusal(StatusCode::PAYLOAD_TOO_LARGE, text);
    }
    match tokio::time::timeout(timeout, forward(instance, request)).await {
        Ok(answered) => answered.map_or_else(no_response, |response| response.map(Either::Left)),
        Err(_elapsed) => refusal(
            StatusCode::GATEWAY_TIMEOUT,
            format!("no response within {} ms (`timeout_ms`)", timeout.as_millis()),
        ),
    }
}

type Error = Box<dyn std::error::Error + Send + Sync>;

/// Forwards over a new connection, and keeps the instance alive until the response is complete.
async fn forward(
    instance: Arc<Instance>,
    mut request: http::Request<Incoming>,
) -> Result<Response<Incoming>, Error> {
    address(&mut request, &instance)?;
    let stream = TcpStream::connect(instance.address).await.map_err(|error: io::Error| error)?;
    let stream = TokioIo::new(stream);
    if instance.is_h2c {
        let (mut sender, connection) = client::conn::http2::handshake(TokioExecutor::new(), stream).await?;
        tokio::spawn(async move {
            let _ended = connection.await;
            drop(instance);
        });
        return Ok(sender.send_request(request).await?);
    }
    let (mut sender, connection) = client::conn::http1::handshake(stream).await?;
    tokio::spawn(async move {
        let _ended = connection.await;
        drop(instance);
    });
    Ok(sender.send_request(request).await?)
}

/// HTTP/1 has the host in a header, and HTTP/2 in the target.
fn address(request: &mut http::Request<Incoming>, instance: &Instance) -> Result<(), Error> {
    let host = request.headers_mut().remove(HOST);
    let host = match (request.uri().authority(), host) {
        (Some(authority), _) => HeaderValue::from_str(authority.as_str())?,
        (None, Some(host)) => host,
        (None, None) => HeaderValue::from_str(&instance.address.to_string())?,
    };
    let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
    *request.uri_mut() = if instance.is_h2c {
        Uri::builder().scheme(Scheme::HTTP).authority(host.as_bytes()).path_and_query(path).build()?
    } else {
        path.parse()?
    };
    if !instance.is_h2c {
        request.headers_mut().insert(HOST, host);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use parking_lot::Mutex;

    use super::*;

    /// A function that answers with its view of the request.
    async fn function(is_h2c: bool) -> Instance {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let answer = |request: http::Request<Incoming>| async move {
            let host = request.headers().get(HOST).cloned();
            let host = host.or_else(|| HeaderValue::from_str(request.uri().authority()?.as_str()).ok());
            let head = format!("{:?} {} {host:?} ", request.version(), request.uri().path());
            let body = request.into_body().collect().await?.to_bytes();
            Ok::<_, hyper::Error>(Response::new(Full::<Bytes>::from([head.as_bytes(), &body].concat())))
        };
        tokio::spawn(async move {
            loop {
                let stream = TokioIo::new(listener.accept().await.unwrap().0);
                if is_h2c {
                    let http = server::conn::http2::Builder::new(TokioExecutor::new());
                    tokio::spawn(http.serve_connection(stream, service_fn(answer)));
                } else {
                    let http = server::conn::http1::Builder::new();
                    tokio::spawn(http.serve_connection(stream, service_fn(answer)));
                }
            }
        });
        Instance::at(address, is_h2c)
    }

    #[tokio::test]
    async fn a_body_that_a_node_would_refuse_is_refused() {
        let current = Arc::new(Mutex::new(Some(Arc::new(function(false).await))));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TokioIo::new(TcpStream::connect(listener.local_addr().unwrap()).await.unwrap());
        tokio::spawn(async move { serve(&listener, &current).await });
        let (mut sender, connection) = client::conn::http1::handshake(stream).await.unwrap();
        tokio::spawn(connection);
        let request = http::Request::post("/").body(Full::<Bytes>::from("hello!")).unwrap();
        assert_eq!(sender.send_request(request).await.unwrap().status(), StatusCode::PAYLOAD_TOO_LARGE);
    }

    #[tokio::test]
    async fn clients_and_functions_may_speak_different_versions_of_http() {
        for (is_h2c, version) in [(false, "HTTP/1.1"), (true, "HTTP/2.0")] {
            let current = Arc::new(Mutex::new(Some(Arc::new(function(is_h2c).await))));
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            tokio::spawn(async move { serve(&listener, &current).await });
            for speaks_http2 in [false, true] {
                let stream = TokioIo::new(TcpStream::connect(address).await.unwrap());
                let request = http::Request::post(if speaks_http2 { "http://a.example/p" } else { "/p" });
                let request = if speaks_http2 { request } else { request.header(HOST, "a.example") };
                let request = request.body(Full::<Bytes>::from("hello")).unwrap();
                let answer = if speaks_http2 {
                    let (mut sender, connection) =
                        client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
                    tokio::spawn(connection);
                    sender.send_request(request).await.unwrap()
                } else {
                    let (mut sender, connection) = client::conn::http1::handshake(stream).await.unwrap();
                    tokio::spawn(connection);
                    sender.send_request(request).await.unwrap()
                };
                let body = answer.into_body().collect().await.unwrap().to_bytes();
                assert_eq!(body, format!("{version} /p Some(\"a.example\") hello"), "HTTP/2: {speaks_http2}");
            }
        }
    }
}
