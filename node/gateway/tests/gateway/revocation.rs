//! Streams and tunnels end with their caller's right, and only then. On the instance's node and on another.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::body::Incoming;
use muster_core::Command;
use muster_core::accounts::{self, parse_key};
use muster_core::functions::Spec;
use muster_core::units::Millis;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{advance, sleep, timeout};

use crate::cluster::*;
use crate::function::Function;
use crate::streams::skip_head;

/// Longer than a test waits, so that no deadline ends a stream.
const TIMEOUT: Millis = Millis(600_000);
const MOMENT: Duration = Duration::from_millis(200);

/// `alpha` streams, and `echo` has tunnels. Both run on the first of two nodes.
struct Scene {
    cluster: Cluster,
    alpha: Arc<Function>,
    _echo: JoinSet<()>,
}

/// A response and a tunnel of one caller.
struct Open {
    body: Incoming,
    tunnel: TcpStream,
}

impl Scene {
    async fn start(edit: fn(&mut Spec)) -> Scene {
        let cluster = Cluster::start(2).await;
        let alpha = Function::start().await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        deploy(&cluster, edit);
        cluster.run(0, "alpha", alpha.addr);
        cluster.run(0, "echo", listener.local_addr().unwrap());
        let mut echo = JoinSet::new();
        echo.spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            skip_head(&mut stream).await;
            stream
                .write_all(b"HTTP/1.1 101 Hello\r\nupgrade: echo\r\nconnection: upgrade\r\n\r\n")
                .await
                .unwrap();
            let (mut reader, mut writer) = stream.split();
            let _ended = tokio::io::copy(&mut reader, &mut writer).await;
        });
        Scene { cluster, alpha, _echo: echo }
    }

    async fn open(&self, entry: usize, has_key: bool) -> Open {
        let mut streaming = request(&self.cluster.url(entry, "alpha/stream"), "");
        let mut authorization = format!("authorization: Bearer {}\r\n", key("alice"));
        if !has_key {
            streaming.headers_mut().clear();
            authorization.clear();
        }
        let body = call(streaming).await.into_body();
        let mut tunnel = TcpStream::connect(self.cluster.nodes[entry].public).await.unwrap();
        let head = format!(
            "GET /function/echo HTTP/1.1\r\nhost: a\r\n{authorization}connection: upgrade\r\nupgrade: echo\r\n\r\n"
        );
        tunnel.write_all(head.as_bytes()).await.unwrap();
        skip_head(&mut tunnel).await;
        let mut open = Open { body, tunnel };
        self.send(&mut open).await;
        assert_eq!(open.receive().await, [true; 2]);
        open
    }

    async fn send(&self, open: &mut Open) {
        self.alpha.gate.add_permits(1);
        let _may_be_closed = open.tunnel.write_u8(1).await;
    }
}

impl Open {
    /// Whether the response and the tunnel deliver something, rather than break.
    async fn receive(&mut self) -> [bool; 2] {
        let frame = done(self.body.frame()).await.expect("a stream that is cut does not look complete");
        [frame.is_ok(), done(self.tunnel.read_u8()).await.is_ok()]
    }
}

fn deploy(cluster: &Cluster, edit: fn(&mut Spec)) {
    for name in ["alpha", "echo"] {
        cluster.deploy(name, |spec| {
            spec.timeout = TIMEOUT;
            edit(spec);
        });
    }
}

fn revoke_grant(cluster: &Cluster) {
    let revoke =
        accounts::Command::Revoke { account: "alice".parse().unwrap(), pattern: "*".parse().unwrap() };
    cluster.apply(vec![Command::Accounts(revoke)]);
}

fn revoke_key(cluster: &Cluster) {
    let (id, _) = parse_key(&key("alice")).unwrap();
    cluster.apply(vec![Command::Accounts(accounts::Command::RevokeKey {
        account: "alice".parse().unwrap(),
        id,
    })]);
}

fn make_private(cluster: &Cluster) {
    deploy(cluster, |_| ());
}

#[tokio::test]
async fn nothing_passes_after_a_right_has_ended() {
    for (name, end) in
        [("grant", revoke_grant as fn(&Cluster)), ("key", revoke_key), ("public", make_private)]
    {
        for (entry, is_flowing) in [(0, false), (0, true), (1, false), (1, true)] {
            let is_public = name == "public";
            let scene = Scene::start(if is_public { |spec| spec.public = true } else { |_| () }).await;
            let mut open = scene.open(entry, !is_public).await;
            end(&scene.cluster);
            if is_flowing {
                scene.send(&mut open).await;
            }
            assert_eq!(open.receive().await, [false; 2], "{name}, entry {entry}, flowing: {is_flowing}");
            assert_eq!(scene.cluster.usage().1.failures, 0, "the function has not failed");
        }
    }
}

#[tokio::test]
async fn a_deployment_interrupts_nothing() {
    for (entry, has_key) in [(0, false), (1, false), (1, true)] {
        let scene = Scene::start(|spec| spec.public = true).await;
        let mut open = scene.open(entry, has_key).await;
        deploy(&scene.cluster, |spec| {
            spec.public = true;
            spec.close_old_versions = true;
            spec.memory_mb += 1;
        });
        scene.send(&mut open).await;
        assert_eq!(open.receive().await, [true; 2], "entry {entry}, key: {has_key}");
    }
}

#[tokio::test]
async fn a_rotation_interrupts_nothing_while_the_old_key_works() {
    for (overlap, goes_on) in [(TIMEOUT, true), (Millis(0), false)] {
        let scene = Scene::start(|_| ()).await;
        let mut open = scene.open(1, true).await;
        let (old, _) = parse_key(&key("alice")).unwrap();
        let new_key = key("next");
        scene.cluster.apply(vec![Command::Accounts(accounts::Command::RotateKey {
            account: "alice".parse().unwrap(),
            old,
            id: parse_key(&new_key).unwrap().0,
            hash: hash_of(&new_key),
            overlap,
            encrypted: None,
        })]);
        scene.send(&mut open).await;
        assert_eq!(open.receive().await, [goes_on; 2], "overlap: {overlap}");
    }
}

#[tokio::test]
async fn bytes_wait_for_a_lease_but_not_for_ever() {
    let scene = Scene::start(|_| ()).await;
    let lease = &scene.cluster.plane.lease;
    let mut open = scene.open(1, true).await;
    lease.store(false, SeqCst);
    scene.send(&mut open).await;
    assert!(timeout(MOMENT, open.body.frame()).await.is_err());
    assert!(timeout(MOMENT, open.tunnel.read_u8()).await.is_err());
    lease.store(true, SeqCst);
    assert_eq!(open.receive().await, [true; 2]);

    lease.store(false, SeqCst);
    scene.send(&mut open).await;
    sleep(MOMENT).await;
    advance(Duration::from_secs(10)).await;
    assert_eq!(open.receive().await, [false; 2]);
}

#[tokio::test]
async fn a_function_that_serves_without_a_quorum_needs_no_lease() {
    let scene = Scene::start(|spec| spec.serve_without_quorum = true).await;
    let mut open = scene.open(0, true).await;
    scene.cluster.plane.lease.store(false, SeqCst);
    scene.send(&mut open).await;
    assert_eq!(open.receive().await, [true; 2]);
}

#[tokio::test]
async fn a_running_invocation_finishes() {
    for entry in [0, 1] {
        let scene = Scene::start(|_| ()).await;
        let running = spawn(request(&scene.cluster.url(entry, "alpha/hold"), ""));
        holds(|| scene.alpha.seen().len() == 1).await;
        revoke_key(&scene.cluster);
        scene.alpha.gate.add_permits(1);
        assert_eq!(read(running.await.unwrap()).await.1, "held");
    }
}

#[tokio::test]
async fn a_short_response_finishes_although_its_head_came_first() {
    for (entry, length, finishes) in [(0, 4, true), (1, 4, true), (0, 100_000, false), (1, 100_000, false)] {
        let cluster = Cluster::start(2).await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        deploy(&cluster, |_| ());
        cluster.run(0, "alpha", listener.local_addr().unwrap());
        let running = spawn(request(&cluster.url(entry, "alpha"), ""));
        let (mut server, _) = done(listener.accept()).await.unwrap();
        skip_head(&mut server).await;
        server
            .write_all(format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\nx").as_bytes())
            .await
            .unwrap();
        let mut body = running.await.unwrap().into_body();
        done(body.frame()).await.unwrap().unwrap();
        revoke_key(&cluster);
        let _may_be_closed = server.write_all(&vec![b'x'; length - 1]).await;
        assert_eq!(done(body.collect()).await.is_ok(), finishes, "{entry}, {length}");
    }
}

#[tokio::test]
async fn an_upload_ends_with_the_right() {
    for entry in [0, 1] {
        let scene = Scene::start(|_| ()).await;
        let mut client = TcpStream::connect(scene.cluster.nodes[entry].public).await.unwrap();
        let key = key("alice");
        let head = format!(
            "POST /function/alpha HTTP/1.1\r\nhost: a\r\nx-muster-key: {key}\r\ntransfer-encoding: chunked\r\n\r\n1\r\na\r\n"
        );
        client.write_all(head.as_bytes()).await.unwrap();
        holds(|| scene.alpha.seen().len() == 1).await;
        revoke_key(&scene.cluster);
        client.write_all(b"4\r\nlate\r\n0\r\n\r\n").await.unwrap();
        let mut status = [0; 12];
        done(client.read_exact(&mut status)).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 403", "entry {entry}");
        assert_eq!(scene.alpha.seen()[0].body, "");
    }
}
