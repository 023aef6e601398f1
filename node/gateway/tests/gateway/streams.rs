//! `stream_idle_ms`, on the instance's node and on another.

use std::sync::Arc;
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use muster_core::Command;
use muster_core::accounts::{self, Pattern};
use muster_core::units::Millis;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::cluster::*;
use crate::function::Function;

const TIMEOUT: Millis = Millis(5_000);
const IDLE: Millis = Millis(8_000);
/// Longer than the timeout, and shorter than the limit on pauses.
const PAUSE: Duration = Duration::from_secs(6);

async fn start(stream_idle: Option<Millis>) -> (Cluster, Arc<Function>) {
    let cluster = Cluster::start(2).await;
    let alpha = Function::start().await;
    cluster.deploy("alpha", |spec| {
        spec.timeout = TIMEOUT;
        spec.traffic.stream_idle = stream_idle;
    });
    cluster.run(0, "alpha", alpha.addr);
    (cluster, alpha)
}

async fn open(cluster: &Cluster, entry: usize, path: &str, is_http2: bool) -> Incoming {
    let request = request(&cluster.url(entry, path), "");
    if !is_http2 {
        return call(request).await.into_body();
    }
    let stream = TokioIo::new(TcpStream::connect(cluster.nodes[entry].public).await.unwrap());
    let (mut client, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    done(client.send_request(request)).await.unwrap().into_body()
}

/// Whether the next chunk of `/stream` arrives if the function sends it after a pause.
async fn flows_after(pause: Duration, function: &Function, body: &mut Incoming) -> bool {
    tokio::time::advance(pause).await;
    function.gate.add_permits(1);
    done(body.frame()).await.is_some_and(|frame| frame.is_ok())
}

#[tokio::test]
async fn a_response_outlasts_its_timeout_while_it_makes_progress() {
    for (entry, is_http2) in [(0, false), (0, true), (1, false), (1, true)] {
        let (cluster, alpha) = start(Some(IDLE)).await;
        let mut body = open(&cluster, entry, "alpha/stream", is_http2).await;
        for _ in 0..3 {
            assert!(flows_after(PAUSE, &alpha, &mut body).await, "entry {entry}, HTTP/2: {is_http2}");
        }
        alpha.gate.add_permits(1);
        done(body.collect()).await.unwrap();
    }
}

#[tokio::test]
async fn a_long_pause_ends_a_response_also_without_the_setting() {
    for (entry, stream_idle, pause) in
        [(0, Some(IDLE), 2 * PAUSE), (1, Some(IDLE), 2 * PAUSE), (0, None, Duration::from_secs(61))]
    {
        let (cluster, alpha) = start(stream_idle).await;
        let mut body = open(&cluster, entry, "alpha/stream", false).await;
        assert!(flows_after(Duration::ZERO, &alpha, &mut body).await);
        tokio::time::advance(pause).await;
        assert!(done(body.collect()).await.is_err(), "entry {entry}, {stream_idle:?}");
    }
}

#[tokio::test]
async fn a_revocation_ends_a_response_that_is_past_its_timeout() {
    for (entry, is_http2) in [(0, false), (1, false), (1, true)] {
        let (cluster, alpha) = start(Some(Millis::from_secs(3600))).await;
        let mut body = open(&cluster, entry, "alpha/stream", is_http2).await;
        assert!(flows_after(PAUSE, &alpha, &mut body).await);
        let account = "alice".parse().unwrap();
        cluster.apply(vec![Command::Accounts(accounts::Command::Revoke {
            account,
            pattern: Pattern::new("*").unwrap(),
        })]);
        assert!(done(body.collect()).await.is_err(), "entry {entry}");
    }
}

#[tokio::test]
async fn a_reader_that_stalls_loses_its_slot() {
    for (entry, is_http2) in [(0, false), (1, true)] {
        let (cluster, _alpha) = start(Some(IDLE)).await;
        let _unread = open(&cluster, entry, "alpha/endless", is_http2).await;
        let began = tokio::time::Instant::now();
        for _ in 0..12 {
            tokio::time::sleep(Duration::from_millis(20)).await;
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        holds(|| cluster.in_flight() == 0).await;
        assert!(began.elapsed() < Duration::from_secs(60), "only the listener's own limit has freed it");
    }
}

#[tokio::test]
async fn a_tunnel_lasts_until_it_is_idle() {
    for entry in [0, 1] {
        let cluster = Cluster::start(2).await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        cluster.deploy("echo", |spec| {
            spec.timeout = TIMEOUT;
            spec.traffic.stream_idle = Some(IDLE);
        });
        cluster.run(0, "echo", listener.local_addr().unwrap());
        let mut server = JoinSet::new();
        server.spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            skip_head(&mut stream).await;
            stream
                .write_all(b"HTTP/1.1 101 Hello\r\nupgrade: echo\r\nconnection: upgrade\r\n\r\n")
                .await
                .unwrap();
            let (mut reader, mut writer) = stream.split();
            tokio::io::copy(&mut reader, &mut writer).await
        });
        let mut client = TcpStream::connect(cluster.nodes[entry].public).await.unwrap();
        let head = format!(
            "GET /function/echo HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {}\r\nconnection: upgrade\r\nupgrade: echo\r\n\r\n",
            key("alice")
        );
        client.write_all(head.as_bytes()).await.unwrap();
        skip_head(&mut client).await;
        for byte in 0..3 {
            client.write_u8(byte).await.unwrap();
            assert_eq!(done(client.read_u8()).await.unwrap(), byte, "entry {entry}");
            tokio::time::advance(PAUSE).await;
        }
        tokio::time::advance(PAUSE).await;
        assert!(done(client.read_u8()).await.is_err(), "entry {entry}");
    }
}

pub(crate) async fn skip_head(stream: &mut TcpStream) {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(done(stream.read_u8()).await.unwrap());
    }
}
