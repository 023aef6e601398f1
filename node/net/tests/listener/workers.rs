//! Connections move between the shared runtime and the workers without losing a byte.

use std::time::Duration;

use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use muster_net::workers::Home;
use muster_net::{Body, Caller, Limits, ListenerTls, serve};
use muster_testing::wait::done;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::{http2, patient};

#[tokio::test]
async fn only_invocations_in_a_row_run_on_a_worker() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let stop = CancellationToken::new();
    let (reader, mut writer) = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap().into_split();
    let handler = |request: Request<Incoming>, caller: Caller| async move {
        caller.connection.choose_thread(request.uri() == "/i").await;
        let thread = if Home::current().is_worker() { 'w' } else { 's' };
        let bytes = request.into_body().collect().await.unwrap().to_bytes().len();
        Response::new(Body::from(format!("={thread} {bytes}\n")))
    };
    let serving =
        tokio::spawn(serve(listener, ListenerTls::None, handler, patient(Limits::default()), stop.clone()));
    let mut lines = BufReader::new(reader).lines();
    let steps: Vec<(char, char)> = "aiiiiiiaiiaiiiii".chars().zip("sssswwwsssssssww".chars()).collect();
    for (pipelined, bytes) in [(1, 0), (1, 300_000), (steps.len(), 0), (steps.len(), 5_000)] {
        for steps in steps.chunks(pipelined) {
            for (path, _) in steps {
                let request = format!("POST /{path} HTTP/1.1\r\nhost: a\r\ncontent-length: {bytes}\r\n\r\n")
                    + &"x".repeat(bytes);
                done(writer.write_all(request.as_bytes())).await.unwrap();
            }
            for (_, thread) in steps {
                let mut line = String::new();
                while !line.starts_with('=') {
                    line = done(lines.next_line()).await.unwrap().unwrap();
                }
                assert_eq!(line, format!("={thread} {bytes}"));
            }
        }
    }
    stop.cancel();
    // A worker's connection closes at shutdown too.
    done(serving).await.unwrap();
}

#[tokio::test]
async fn a_worker_serves_more_connections_than_fit_into_a_round() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let stop = CancellationToken::new();
    let address = listener.local_addr().unwrap();
    let handler = |request: Request<Incoming>, caller: Caller| async move {
        caller.connection.choose_thread(true).await;
        // Other requests arrive meanwhile.
        std::thread::sleep(Duration::from_micros(100));
        Response::new(Body::from(format!("{}\n", request.uri())))
    };
    let serving =
        tokio::spawn(serve(listener, ListenerTls::None, handler, patient(Limits::default()), stop.clone()));
    let mut clients = JoinSet::new();
    for client in 0..100 {
        let (reader, mut writer) = TcpStream::connect(address).await.unwrap().into_split();
        clients.spawn(async move {
            let mut lines = BufReader::new(reader).lines();
            for number in 0..10 {
                let path = format!("/{client}/{number}");
                let request = format!("GET {path} HTTP/1.1\r\nhost: a\r\n\r\n");
                writer.write_all(request.as_bytes()).await.unwrap();
                while lines.next_line().await.unwrap().unwrap() != path {}
            }
        });
    }
    done(clients.join_all()).await;
    stop.cancel();
    done(serving).await.unwrap();
}

#[tokio::test]
async fn over_http2_only_the_other_requests_leave_the_worker() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let stop = CancellationToken::new();
    let address = listener.local_addr().unwrap();
    let handler = |request: Request<Incoming>, caller: Caller| async move {
        caller.connection.choose_thread(request.uri().path() == "/i").await;
        let thread = if Home::current().is_worker() { 'w' } else { 's' };
        let bytes = request.into_body().collect().await.unwrap().to_bytes().len();
        Response::new(Body::from(format!("{thread} {bytes}")))
    };
    let serving =
        tokio::spawn(serve(listener, ListenerTls::None, handler, patient(Limits::default()), stop.clone()));
    for bytes in [0, 300_000] {
        let mut client = http2::connect(address).await;
        for (path, thread) in "aiiaiiiiaiai".chars().zip("sssssswwswsw".chars()) {
            let response = done(client.send_request(http2::post(&format!("/{path}"), bytes))).await.unwrap();
            assert_eq!(http2::text(response).await, format!("{thread} {bytes}"));
        }
    }
    stop.cancel();
    done(serving).await.unwrap();
}
