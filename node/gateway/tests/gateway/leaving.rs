//! A waiting request leaves with its caller, whatever its body.

use std::sync::atomic::Ordering::SeqCst;

use futures_util::future::join_all;
use hyper_util::rt::{TokioExecutor, TokioIo};
use muster_core::units::Millis;
use muster_gateway::Config;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::cluster::*;
use crate::function::Function;
use crate::limits::raw;

/// No time limit of this function empties its queue during a test.
fn deploy_patient(cluster: &Cluster) {
    cluster.deploy("alpha", |spec| {
        spec.timeout = Millis::from_secs(600);
        spec.max_wait = Some(Millis::from_secs(300));
    });
}

/// More than the sockets hold for a server that does not read.
fn large_body() -> String {
    (0..100_000).map(|n| format!("line {n}\n")).collect()
}

fn upload(framing: &str) -> String {
    let key = key("alice");
    format!(
        "POST /function/alpha/hold HTTP/1.1\r\nhost: x\r\nconnection: close\r\nauthorization: Bearer {key}\r\n{framing}"
    )
}

fn with_length(body: &str) -> String {
    format!("content-length: {}\r\n\r\n{body}", body.len())
}

fn chunked(body: &str) -> String {
    format!("transfer-encoding: chunked\r\n\r\n{:x}\r\n{body}\r\n0\r\nx-sum: 1\r\n\r\n", body.len())
}

/// Sends each upload to each node, over connections of their own.
async fn send_all(cluster: &Cluster, framings: &[String]) -> Vec<TcpStream> {
    let uploads = cluster.nodes.iter().flat_map(|node| {
        framings.iter().map(move |framing| async move {
            let mut stream = TcpStream::connect(node.public).await.unwrap();
            stream.write_all(upload(framing).as_bytes()).await.unwrap();
            stream
        })
    });
    done(join_all(uploads)).await
}

#[tokio::test]
async fn only_the_uploads_whose_callers_stay_are_run() {
    let cluster = Cluster::start(2).await;
    let alpha = Function::start().await;
    deploy_patient(&cluster);
    cluster.run(0, "alpha", alpha.addr);
    let held = spawn(request(&cluster.url(0, "alpha/hold"), ""));
    holds(|| alpha.seen().len() == 1).await;
    let waiting = || cluster.waiting(0) + cluster.waiting(1);
    let body = large_body();
    let whole =
        [with_length(&body), chunked(&body), format!("expect: 100-continue\r\n{}", with_length(&body))];
    let mut staying = send_all(&cluster, &whole).await;
    // A caller that only closes its sending side still waits.
    staying[0].shutdown().await.unwrap();
    let mut leaving = send_all(&cluster, &whole).await;
    let halves = whole.map(|framing| framing[..framing.len() / 2].to_owned());
    leaving.extend(send_all(&cluster, &halves).await);
    holds(|| waiting() == 18).await;
    drop(leaving);
    holds(|| waiting() == 6).await;

    alpha.gate.add_permits(7);
    assert_eq!(done(held).await.unwrap().status(), 200);
    for mut stream in staying {
        let mut response = String::new();
        done(stream.read_to_string(&mut response)).await.unwrap();
        assert!(response.contains("HTTP/1.1 200 ") && response.ends_with("held"), "{response}");
    }
    let are_intact: Vec<_> = alpha.seen().iter().skip(1).map(|seen| seen.body == body).collect();
    assert_eq!(are_intact, [true; 6]);
}

#[tokio::test]
async fn an_upload_that_was_read_ahead_in_part_arrives_whole() {
    let cluster = Cluster::start(1).await;
    let alpha = Function::start().await;
    deploy_patient(&cluster);
    alpha.gate.add_permits(1);
    let body = large_body();
    let text = upload(&format!("expect: 100-continue\r\ncontent-length: {}\r\n\r\n", 2 * body.len()));
    // The node asks for the body when it begins to read ahead.
    let (mut stream, invited) = raw(cluster.nodes[0].public, &text).await;
    assert!(invited.starts_with("HTTP/1.1 100 "), "{invited}");
    done(stream.write_all(body.as_bytes())).await.unwrap();
    cluster.run(0, "alpha", alpha.addr);
    holds(|| alpha.seen().len() == 1).await;
    done(stream.write_all(body.as_bytes())).await.unwrap();
    let mut response = String::new();
    done(stream.read_to_string(&mut response)).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
    assert!(alpha.seen()[0].body == body.repeat(2));
}

#[tokio::test]
async fn a_waiting_upload_over_the_limit_gets_a_413_and_is_not_charged() {
    let cluster = Cluster::with(1, Config { body_max_bytes: 100_000, ..Config::default() }).await;
    cluster.plane.limits_calls.store(true, SeqCst);
    deploy_patient(&cluster);
    let (_stream, response) = raw(cluster.nodes[0].public, &upload(&chunked(&"x".repeat(100_001)))).await;
    assert!(response.starts_with("HTTP/1.1 413 "), "{response}");
    assert_eq!(*cluster.plane.charged.lock().unwrap(), [false]);
}

#[tokio::test]
async fn an_upload_over_http2_leaves_with_its_stream() {
    let cluster = Cluster::start(1).await;
    deploy_patient(&cluster);
    let stream = TokioIo::new(TcpStream::connect(cluster.nodes[0].public).await.unwrap());
    let (mut client, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    let sent = client.send_request(request(&cluster.url(0, "alpha"), large_body()));
    holds(|| cluster.waiting(0) == 1).await;
    drop(sent);
    holds(|| cluster.waiting(0) == 0).await;
}
