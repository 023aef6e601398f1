//! Protocols other than HTTP/1.1: upgrades such as WebSocket, and HTTP/2 with trailers as gRPC needs it. Through the
//! node of the instance and through another one.

use std::convert::Infallible;
use std::net::SocketAddr;

use bytes::Bytes;
use futures_util::stream;
use http::{HeaderMap, HeaderName, Request, Response};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use muster_core::functions::Protocol;
use muster_core::units::Millis;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufStream, copy, split};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::cluster::*;
use crate::function::{Function, ReceivedRequest};

const MUSTER_ACCOUNT: HeaderName = HeaderName::from_static("muster-account");

async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    (listener, addr)
}

async fn read_head(stream: &mut BufStream<TcpStream>) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(done(stream.read_line(&mut head)).await.unwrap(), 0, "{head}");
    }
    head.to_lowercase()
}

/// The next connection, after the head of its request.
async fn accept_request(listener: &TcpListener) -> TcpStream {
    let mut stream = BufStream::new(done(listener.accept()).await.unwrap().0);
    read_head(&mut stream).await;
    stream.into_inner()
}

#[tokio::test]
async fn a_client_and_a_function_change_the_protocol() {
    let cluster = Cluster::start(2).await;
    let (listener, addr) = listen().await;
    let mut server = JoinSet::new();
    server.spawn(async move {
        loop {
            let mut stream = BufStream::new(listener.accept().await.unwrap().0);
            let head = read_head(&mut stream).await;
            assert!(head.contains("\r\nupgrade: echo\r\n") && head.contains("\r\nconnection: upgrade\r\n"));
            stream
                .write_all(b"HTTP/1.1 101 Hello\r\nupgrade: echo\r\nconnection: upgrade\r\nx: 1\r\n\r\nhi")
                .await
                .unwrap();
            stream.flush().await.unwrap();
            let (mut reader, mut writer) = split(stream.into_inner());
            tokio::spawn(async move { copy(&mut reader, &mut writer).await });
        }
    });
    cluster.deploy("echo", |_| ());
    cluster.run(0, "echo", addr);
    for entry in [0, 1] {
        let mut client = BufStream::new(TcpStream::connect(cluster.nodes[entry].public).await.unwrap());
        let key = key("alice");
        let head = format!(
            "GET /function/echo HTTP/1.1\r\nhost: a\r\nx-muster-key: {key}\r\nconnection: Upgrade\r\nupgrade: echo\r\n\r\n"
        );
        client.write_all(head.as_bytes()).await.unwrap();
        client.flush().await.unwrap();
        let head = read_head(&mut client).await;
        assert!(head.starts_with("http/1.1 101 ") && head.contains("\r\nupgrade: echo\r\n"), "{head}");
        assert!(head.contains("\r\nx: 1\r\n") && head.contains("\r\nmuster-node: 1\r\n"), "{head}");
        client.write_all(b" there").await.unwrap();
        client.flush().await.unwrap();
        let mut echo = [0; 8];
        done(client.read_exact(&mut echo)).await.unwrap();
        assert_eq!(echo, *b"hi there");
        assert_eq!(cluster.in_flight(), 1);
        drop(client);
        holds(|| cluster.in_flight() == 0).await;
    }
    let (rows, usage) = cluster.usage();
    assert_eq!((rows, usage.request_bytes, usage.response_bytes, usage.failures), (2, 12, 16, 0));
}

#[tokio::test]
async fn a_tunnel_weighs_less_than_a_request_that_awaits_its_response() {
    for entry in [0, 1] {
        let cluster = Cluster::start(2).await;
        let (listener, addr) = listen().await;
        cluster.deploy("alpha", |spec| {
            spec.concurrency = 2;
            // Longer than the test waits, so that no deadline ends the tunnel.
            spec.timeout = Millis(600_000);
        });
        let instance = cluster.run(0, "alpha", addr);
        let url = cluster.url(entry, "alpha");
        let upgrading = Request::get(&url)
            .header("authorization", format!("Bearer {}", key("alice")))
            .header("connection", "upgrade")
            .header("upgrade", "echo");
        let upgrading = spawn(upgrading.body(whole("")).unwrap());
        let mut tunnel = accept_request(&listener).await;
        let switching = b"HTTP/1.1 101 Hello\r\nupgrade: echo\r\nconnection: upgrade\r\n\r\n";
        tunnel.write_all(switching).await.unwrap();
        let mut client = TokioIo::new(hyper::upgrade::on(upgrading.await.unwrap()).await.unwrap());
        let calling = spawn(request(&url, ""));
        let mut ordinary = accept_request(&listener).await;

        // A drain alone leaves the tunnel open.
        cluster.drain(0, instance);
        client.write_u16(7).await.unwrap();
        client.flush().await.unwrap();
        assert_eq!(done(tunnel.read_u16()).await.unwrap(), 7);
        tunnel.write_u8(8).await.unwrap();
        assert_eq!(done(client.read_u8()).await.unwrap(), 8);

        let work = || cluster.nodes[0].gateway.work_of(instance);
        assert_eq!(work(), Some(muster_gateway::Work::Awaited));
        ordinary.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\ndone").await.unwrap();
        assert_eq!(read(calling.await.unwrap()).await.1, "done");
        holds(|| work() == Some(muster_gateway::Work::Tunnel)).await;

        cluster.nodes[0].gateway.instances().remove(instance);
        done(client.read_u8()).await.unwrap_err();
        done(tunnel.read_u8()).await.unwrap_err();
        holds(|| cluster.usage().1.invocations == 2).await;
        let (_, usage) = cluster.usage();
        assert_eq!((usage.failures, usage.response_bytes), (0, 1 + 4));
    }
}

/// After an upgrade to HTTP/2, a client could send requests in the name of any account. And some servers take an unread
/// body for the next request, so their connection must close after a request with a body.
#[tokio::test]
async fn upgrades_that_could_carry_requests_are_not_passed_on() {
    let cluster = Cluster::start(2).await;
    let alpha = Function::start().await;
    cluster.deploy("alpha", |_| ());
    cluster.run(0, "alpha", alpha.addr);
    for entry in [0, 1] {
        for (protocol, body) in [("h2c", ""), ("websocket, HTTP/2.0", ""), ("websocket", "GET / HTTP/1.1")] {
            let mut request = request(&cluster.url(entry, "alpha"), body);
            request.headers_mut().insert("connection", "upgrade, http2-settings".parse().unwrap());
            request.headers_mut().insert("http2-settings", "AAMAAABkAARAAAAAAAIAAAAA".parse().unwrap());
            request.headers_mut().insert("upgrade", protocol.parse().unwrap());
            let (head, text) = read(call(request).await).await;
            let seen: ReceivedRequest = serde_json::from_slice(&text).unwrap();
            assert_eq!((head.status, seen.body.as_str()), (200, body), "{protocol}");
            let passed =
                ["upgrade", "http2-settings"].into_iter().filter(|name| seen.headers.contains_key(*name));
            assert_eq!(passed.count(), 0, "{protocol}: {:?}", seen.headers);
            let closes = seen.headers.get("connection").is_some_and(|value| *value == ["close"]);
            assert_eq!(closes, !body.is_empty(), "{protocol}: {:?}", seen.headers);
        }
    }
}

type Messages = UnsyncBoxBody<Bytes, Infallible>;

/// Sends the message back, as a gRPC server does: the status follows in trailers.
async fn grpc(request: Request<Incoming>) -> Result<Response<Messages>, Infallible> {
    if request.uri().path() == "/endless" {
        let chunks = stream::repeat_with(|| Ok(Frame::data(Bytes::from(vec![b'x'; 16 * 1024]))));
        return Ok(Response::new(BodyExt::boxed_unsync(StreamBody::new(chunks))));
    }
    let is_grpc = request.headers().get("te").is_some_and(|te| te == "trailers")
        && request.uri().path() == "/echo.Echo/Say";
    let message = request.into_body().collect().await.unwrap();
    let poses = message.trailers().is_some_and(|trailers| trailers.contains_key("muster-account"));
    let is_grpc = is_grpc && !poses;
    let message = message.to_bytes();
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", if is_grpc { "0" } else { "3" }.parse().unwrap());
    let frames = vec![Ok(Frame::data(message)), Ok(Frame::trailers(trailers))];
    let mut response = Response::new(BodyExt::boxed_unsync(StreamBody::new(stream::iter(frames))));
    response.headers_mut().insert("content-type", "application/grpc".parse().unwrap());
    Ok(response)
}

#[tokio::test]
async fn a_grpc_request_that_times_out_gets_deadline_exceeded() {
    let cluster = Cluster::start(2).await;
    let alpha = Function::start().await;
    cluster.deploy("alpha", |spec| spec.timeout = Millis(400));
    cluster.run(0, "alpha", alpha.addr);
    for (entry, kind, status, grpc_status) in [
        (0, "application/grpc", 200, Some("4")),
        (1, "application/grpc+proto", 200, Some("4")),
        (0, "application/grpc-web", 504, None),
        (0, "application/json", 504, None),
    ] {
        let stream = TokioIo::new(TcpStream::connect(cluster.nodes[entry].public).await.unwrap());
        let (mut client, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
        tokio::spawn(connection);
        let mut request = request(&cluster.url(entry, "alpha/hold"), "");
        request.headers_mut().insert("content-type", kind.parse().unwrap());
        let response = done(client.send_request(request)).await.unwrap();
        let found = response.headers().get("grpc-status").map(|value| value.to_str().unwrap());
        assert_eq!((response.status().as_u16(), found), (status, grpc_status), "{kind}");
        // Clients read a status in the headers only if these end the stream.
        assert_eq!(hyper::body::Body::is_end_stream(response.body()), grpc_status.is_some(), "{kind}");
        alpha.gate.add_permits(1);
        holds(|| cluster.in_flight() == 0).await;
    }
}

#[tokio::test]
async fn grpc_with_trailers() {
    let cluster = Cluster::start(2).await;
    let (listener, addr) = listen().await;
    let mut server = JoinSet::new();
    server.spawn(async move {
        loop {
            let stream = TokioIo::new(listener.accept().await.unwrap().0);
            let http = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(http.serve_connection(stream, service_fn(grpc)));
        }
    });
    cluster.deploy("grpc", |spec| (spec.protocol, spec.concurrency) = (Protocol::H2c, 10));
    cluster.run(0, "grpc", addr);
    for entry in [0, 1] {
        let stream = TokioIo::new(TcpStream::connect(cluster.nodes[entry].public).await.unwrap());
        let (mut client, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
        tokio::spawn(connection);
        for _ in 0..2 {
            // Some servers take trailers for headers.
            let trailers = HeaderMap::from_iter([(MUSTER_ACCOUNT, "root".parse().unwrap())]);
            let frames =
                [Frame::data(Bytes::from("hello")), Frame::trailers(trailers)].map(Ok::<_, std::io::Error>);
            let body = BodyExt::boxed_unsync(StreamBody::new(stream::iter(frames)));
            let mut request = request(&cluster.url(entry, "grpc/echo.Echo/Say"), "").map(|_| body);
            request.headers_mut().insert("te", "trailers".parse().unwrap());
            request.headers_mut().insert("content-type", "application/grpc".parse().unwrap());
            let response = done(client.send_request(request)).await.unwrap();
            let status = response.status();
            let body = done(response.into_body().collect()).await.unwrap();
            assert_eq!(status, 200, "entry {entry}: {body:?}");
            assert_eq!(body.trailers().unwrap()["grpc-status"], "0", "entry {entry}");
            assert_eq!(body.to_bytes(), "hello");
        }
    }
    holds(|| cluster.in_flight() == 0).await;
    let (rows, usage) = cluster.usage();
    assert_eq!((rows, usage.invocations, usage.failures, usage.response_bytes), (4, 4, 0, 20));

    // Clients that do not read their answers hold up no other one, although all share a connection to the function.
    let mut unread = Vec::new();
    for _ in 0..9 {
        unread.push(call(request(&cluster.url(0, "grpc/endless"), "")).await);
    }
    assert_eq!(post(&cluster.url(0, "grpc/echo.Echo/Say"), "hello").await.1, "hello");
}
