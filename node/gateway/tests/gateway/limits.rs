//! Limits for slow clients and large requests.

use std::net::SocketAddr;
use std::sync::Arc;

use muster_core::units::Millis;
use muster_gateway::Config;
use muster_net::{Caller, Limits, ListenerTls, serve};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::cluster::*;
use crate::function::Function;

/// Sends `text` and returns the connection and the head of the response.
pub(crate) async fn raw(addr: SocketAddr, text: &str) -> (TcpStream, String) {
    let mut stream = TcpStream::connect(addr).await.unwrap();
    // The server may answer and close before it has read everything.
    let _cut = stream.write_all(text.as_bytes()).await;
    let mut answer = Vec::new();
    while !answer.windows(4).any(|w| w == b"\r\n\r\n") {
        if done(stream.read_buf(&mut answer)).await.unwrap_or(0) == 0 {
            break;
        }
    }
    (stream, String::from_utf8(answer).unwrap())
}

#[tokio::test]
async fn a_slow_body_gets_a_408() {
    let cluster = Cluster::with(2, Config { body_idle_ms: 200, ..Config::default() }).await;
    let alpha = Function::start().await;
    cluster.deploy("alpha", |_| ());
    cluster.run(0, "alpha", alpha.addr);
    let key = key("alice");
    for node in &cluster.nodes {
        // A short body is read before a slot is taken. Others are streamed, then aborted.
        for (length, seen) in [
            ("content-length: 10\r\n\r\nabc", 0),
            ("content-length: 100000\r\n\r\nabc", 1),
            ("transfer-encoding: chunked\r\n\r\n3\r\nabc\r\n", 1),
        ] {
            let before = alpha.seen().len();
            let head = format!(
                "POST /function/alpha HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {key}\r\n{length}"
            );
            let (_stream, answer) = raw(node.public, &head).await;
            assert!(answer.starts_with("HTTP/1.1 408 "), "{answer}");
            holds(|| alpha.seen().len() >= before + seen).await;
            assert_eq!(alpha.seen().len(), before + seen, "{length}");
            holds(|| cluster.in_flight() == 0).await;
        }
    }
}

#[tokio::test]
async fn the_size_of_heads_is_limited() {
    let cluster = Cluster::start(1).await;
    let addr = cluster.nodes[0].public;
    let (_stream, answer) = raw(addr, &format!("GET /{} HTTP/1.1\r\nhost: x\r\n\r\n", "x".repeat(10))).await;
    assert!(answer.starts_with("HTTP/1.1 401 "), "{answer}");
    let long = format!("GET / HTTP/1.1\r\nx: {}\r\n\r\n", "x".repeat(70_000));
    let (_stream, answer) = raw(addr, &long).await;
    assert!(answer.starts_with("HTTP/1.1 431 "), "{answer}");
}

#[tokio::test]
async fn one_account_with_slow_bodies_does_not_keep_other_accounts_out() {
    let cluster = Cluster::with(1, Config { body_idle_ms: 120_000, ..Config::default() }).await;
    cluster.account("bob", &["*"]);
    let alpha = Function::start().await;
    cluster.deploy("alpha", |spec| spec.timeout = Millis::from_secs(120));
    cluster.run(0, "alpha", alpha.addr);
    let post = |account: &str, body: &str| {
        let key = key(account);
        format!("POST /function/alpha HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {key}\r\n{body}")
    };
    // First with the limit per account, then without it, so that requests with slow bodies are aborted.
    for per_account in [6, 9] {
        let mut limits = Limits::for_public(8, 8);
        limits.connections.per_account = per_account;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let gateway = Arc::clone(&cluster.nodes[0].gateway);
        let handler = move |request, caller: Caller| {
            let gateway = Arc::clone(&gateway);
            async move { gateway.handle(request, caller).await }
        };
        tokio::spawn(serve(listener, ListenerTls::None, handler, limits, cluster.stop.clone()));
        let mut held = Vec::new();
        // Nine are accepted: there was room when the listener began to wait for the last.
        for index in 0..9 {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 0, 2 + index % 2], 0).into()).unwrap();
            let mut slow = socket.connect(addr).await.unwrap();
            // After a response the client is authenticated.
            slow.write_all(post("alice", "content-length: 1\r\n\r\na").as_bytes()).await.unwrap();
            assert_ne!(done(slow.read(&mut [0; 4096])).await.unwrap(), 0);
            slow.write_all(post("alice", "content-length: 9\r\n\r\na").as_bytes()).await.unwrap();
            held.push(slow);
        }
        let call = post("bob", "content-length: 1\r\n\r\nb");
        // The first attempt may be closed at once, if the last free connection was just taken.
        done(async { while !raw(addr, &call).await.1.starts_with("HTTP/1.1 200 ") {} }).await;
    }
}
