//! Connections to TCP functions, from clients and from instances.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use http::{Request, Response};
use hyper::body::Incoming;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use muster_core::authority::AuthoritySeed;
use muster_core::functions::{AccessorySpec, Program, Protocol, Spec};
use muster_core::ids::InstanceId;
use muster_core::services::TCP_SINCE;
use muster_core::units::Millis;
use muster_core::version::{Version, raises};
use muster_core::{Command, accounts};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, duplex};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::cluster::*;
use crate::pausing::{put_to_sleep, sleep_only};

const GREETING: &[u8] = b"hello";
/// Long enough for a quiet connection to become idle.
const QUIET: Duration = Duration::from_millis(1200);

/// Greets and echoes. It replies to `slow` only with a permit, and says `bye` after the client has closed.
async fn serve(gate: Arc<Semaphore>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let gate = Arc::clone(&gate);
            tokio::spawn(async move {
                stream.write_all(GREETING).await?;
                let mut buffer = vec![0; 8192];
                loop {
                    let length = stream.read(&mut buffer).await?;
                    match &buffer[..length] {
                        [] => return stream.write_all(b"bye").await,
                        b"slow" => gate.acquire().await.unwrap().forget(),
                        _ => {}
                    }
                    stream.write_all(&buffer[..length]).await?;
                }
            });
        }
    });
    address
}

/// Two nodes, with an instance of `db` on the first.
struct Scene {
    cluster: Cluster,
    instance: InstanceId,
    gate: Arc<Semaphore>,
}

impl Scene {
    async fn start(edit: impl FnOnce(&mut Spec)) -> Scene {
        let cluster = Cluster::start(2).await;
        cluster.apply(raises(Version::FIRST, TCP_SINCE).collect());
        cluster.deploy("db", |spec| {
            spec.protocol = Protocol::Tcp;
            spec.concurrency = 10;
            edit(spec);
        });
        let gate = Arc::new(Semaphore::new(0));
        let instance = cluster.run(0, "db", serve(Arc::clone(&gate)).await);
        Scene { cluster, instance, gate }
    }

    /// Connects through the node with this index, and reads the greeting.
    async fn connect(&self, account: &str, index: usize) -> TokioIo<Upgraded> {
        greeted(call(upgrade(account, &self.cluster.url(index, "db"))).await).await
    }
}

fn upgrade(account: &str, url: &str) -> Request<ClientBody> {
    Request::get(url)
        .header("authorization", format!("Bearer {}", key(account)))
        .header("connection", "upgrade")
        .header("upgrade", "muster-tcp")
        .body(whole(""))
        .unwrap()
}

async fn greeted(response: Response<Incoming>) -> TokioIo<Upgraded> {
    assert_eq!(response.status(), 101);
    let mut stream = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
    expect(&mut stream, GREETING).await;
    stream
}

async fn expect(stream: &mut (impl AsyncRead + Unpin), expected: &[u8]) {
    let mut received = vec![0; expected.len()];
    done(stream.read_exact(&mut received)).await.unwrap();
    assert!(received == expected, "other bytes have arrived");
}

async fn echo(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), bytes: &[u8]) {
    let (mut from, mut to) = tokio::io::split(stream);
    let (written, ()) = tokio::join!(to.write_all(bytes), expect(&mut from, bytes));
    written.unwrap();
}

/// What arrives until the connection is closed or reset.
async fn rest(stream: &mut (impl AsyncRead + Unpin)) -> Vec<u8> {
    let mut received = Vec::new();
    let _closed_or_reset = done(stream.read_to_end(&mut received)).await;
    received
}

#[tokio::test]
async fn bytes_pass_unchanged_through_any_node_beyond_the_deadline_and_are_metered() {
    let scene = Scene::start(|spec| spec.timeout = Millis(1000)).await;
    let large: Vec<u8> = (0..=250).cycle().take(1 << 20).collect();
    // The listener must not take it for a response of its own.
    let refusal = b"HTTP/1.1 400 Bad Request\r\n\r\n";
    let mut streams = [scene.connect("alice", 0).await, scene.connect("alice", 1).await];
    sleep(QUIET).await;
    assert_eq!(scene.cluster.usage().1.invocations, 2, "they count while they are open");
    for stream in &mut streams {
        echo(stream, refusal).await;
        echo(stream, &large).await;
        stream.shutdown().await.unwrap();
        assert_eq!(rest(stream).await, b"bye");
    }
    holds(|| scene.cluster.in_flight() == 0).await;
    let (_, usage) = scene.cluster.usage();
    let sent = 2 * (refusal.len() + large.len()) as u64;
    assert_eq!((usage.invocations, usage.failures), (2, 0));
    assert_eq!((usage.request_bytes, usage.response_bytes), (sent, sent + 16));
}

#[tokio::test]
async fn each_protocol_is_refused_for_the_other() {
    let Scene { cluster, .. } = Scene::start(|_| {}).await;
    cluster.deploy("web", |_| {});
    cluster.account("bob", &["web"]);
    for (request, status, detail) in [
        (request(&cluster.url(1, "db"), ""), 400, "muster tunnel db"),
        (upgrade("alice", &cluster.url(1, "web")), 400, "takes no TCP connections"),
        (upgrade("bob", &cluster.url(1, "db")), 403, "no grant"),
    ] {
        let (head, problem) = problem(call(request).await).await;
        assert!(head.status == status && problem.detail.contains(detail), "{problem:?}");
    }
}

#[tokio::test]
async fn an_idle_connection_keeps_its_slot_and_is_load_only_while_another_waits() {
    let scene = Scene::start(|spec| spec.concurrency = 1).await;
    let cluster = &scene.cluster;
    for index in [0, 1] {
        let first = scene.connect("alice", 0).await;
        holds(|| cluster.in_flight() == 0).await;
        let second = spawn(upgrade("alice", &cluster.url(index, "db")));
        holds(|| cluster.waiting(index) == 1 && cluster.in_flight() == 1).await;
        drop(first);
        echo(&mut greeted(done(second).await.unwrap()).await, b"next").await;
    }
}

#[tokio::test]
async fn the_connection_past_the_limit_is_refused_without_waiting_for_its_timeout() {
    let scene = Scene::start(|spec| {
        spec.concurrency = 1;
        spec.scaling.max = 1;
        spec.timeout = Millis::from_secs(3600);
    })
    .await;
    let mut first = scene.connect("alice", 0).await;
    for index in [0, 1] {
        let refusal = done(call(upgrade("alice", &scene.cluster.url(index, "db")))).await;
        assert!(matches!(refusal.status().as_u16(), 429 | 503), "{refusal:?}");
    }
    echo(&mut first, b"still").await;
}

#[tokio::test]
async fn a_reader_may_pause_for_minutes_on_any_node() {
    let scene = Scene::start(|_| {}).await;
    // More than the buffers on its way hold.
    let large: Arc<[u8]> = (0..=250).cycle().take(48 << 20).collect();
    for index in [0, 1] {
        let (mut from, mut to) = tokio::io::split(scene.connect("alice", index).await);
        let sent = Arc::clone(&large);
        let writing = tokio::spawn(async move { to.write_all(&sent).await });
        for _ in 0..4 {
            sleep(QUIET).await;
            tokio::time::advance(Duration::from_secs(45)).await;
        }
        expect(&mut from, &large).await;
        done(writing).await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn a_cut_does_not_look_like_an_orderly_end() {
    let scene = Scene::start(|_| {}).await;
    let mut streams = [scene.connect("alice", 0).await, scene.connect("alice", 1).await];
    scene.cluster.drain(0, scene.instance);
    for stream in &mut streams {
        assert_eq!(done(stream.read(&mut [0])).await.unwrap_err().kind(), ErrorKind::ConnectionReset);
    }
}

#[tokio::test]
async fn nor_does_the_end_of_a_server_that_its_node_kills() {
    let scene = Scene::start(|_| {}).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    scene.cluster.deploy("hung", |spec| spec.protocol = Protocol::Tcp);
    let instance = scene.cluster.run(0, "hung", listener.local_addr().unwrap());
    let serving = async {
        let (mut server, _) = listener.accept().await.unwrap();
        server.write_all(GREETING).await.unwrap();
        server
    };
    let connecting = async { greeted(call(upgrade("alice", &scene.cluster.url(1, "hung"))).await).await };
    let (server, mut stream) = tokio::join!(serving, connecting);
    scene.cluster.nodes[0].gateway.instances().remove(instance);
    drop(server);
    assert_eq!(done(stream.read(&mut [0])).await.unwrap_err().kind(), ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn an_instance_sleeps_under_idle_connections_but_not_during_a_query() {
    let Scene { cluster, instance, gate } = &Scene::start(|_| {}).await;
    let pauser = sleep_only(cluster);
    let mut stream = greeted(call(upgrade("alice", &cluster.url(1, "db"))).await).await;
    assert!(done(put_to_sleep(cluster, *instance, None)).await && pauser.has_paused(*instance));
    assert_eq!(cluster.usage().1.busy_ms, 0);

    stream.write_all(b"slow").await.unwrap();
    holds(|| !pauser.has_paused(*instance)).await;
    assert!(timeout(QUIET, put_to_sleep(cluster, *instance, None)).await.is_err());
    assert!(cluster.usage().1.busy_ms > 0, "a query is billed while it runs");
    gate.add_permits(1);
    expect(&mut stream, b"slow").await;
    assert!(done(put_to_sleep(cluster, *instance, None)).await);

    let (_, billed) = cluster.usage();
    sleep(QUIET).await;
    assert_eq!(cluster.usage().1, billed);
}

#[tokio::test]
async fn an_instance_stays_awake_until_postgres_has_ended_its_reply() {
    let scene = Scene::start(|_| {}).await;
    let Scene { cluster, instance, .. } = &scene;
    let _pauser = sleep_only(cluster);
    let mut stream = scene.connect("alice", 0).await;
    echo(&mut stream, b"Z\0\0\0\x05I").await;
    assert!(done(put_to_sleep(cluster, *instance, None)).await);

    echo(&mut stream, b"N\0\0\0\x05\0").await;
    assert!(timeout(QUIET, put_to_sleep(cluster, *instance, None)).await.is_err());
    echo(&mut stream, b"Z\0\0").await;
    echo(&mut stream, b"\0\x05I").await;
    assert!(done(put_to_sleep(cluster, *instance, None)).await);
}

#[tokio::test]
async fn a_revocation_closes_connections_and_no_byte_passes_after_it() {
    let scene = Scene::start(|_| {}).await;
    scene.cluster.account("bob", &["db"]);
    let mut kept = scene.connect("alice", 1).await;
    let mut silent = scene.connect("bob", 1).await;
    let mut streams = [scene.connect("bob", 0).await, scene.connect("bob", 1).await];
    let revoke =
        accounts::Command::Revoke { account: "bob".parse().unwrap(), pattern: "db".parse().unwrap() };
    scene.cluster.apply(vec![Command::Accounts(revoke)]);
    for stream in &mut streams {
        let _may_be_closed = stream.write_all(b"late").await;
        assert_eq!(rest(stream).await, b"");
    }
    assert_eq!(rest(&mut silent).await, b"");
    assert_eq!(scene.cluster.usage().1.request_bytes, 0);
    echo(&mut kept, b"still").await;
}

#[tokio::test]
async fn bytes_wait_for_a_lease_but_not_for_ever() {
    let scene = Scene::start(|_| {}).await;
    let lease = &scene.cluster.plane.lease;
    let mut stream = scene.connect("alice", 1).await;
    lease.store(false, SeqCst);
    stream.write_all(b"held").await.unwrap();
    assert!(timeout(Duration::from_millis(200), stream.read_u8()).await.is_err());
    lease.store(true, SeqCst);
    expect(&mut stream, b"held").await;

    lease.store(false, SeqCst);
    stream.write_all(b"lost").await.unwrap();
    sleep(Duration::from_millis(200)).await;
    tokio::time::advance(Duration::from_secs(10)).await;
    assert_eq!(rest(&mut stream).await, b"");
}

#[tokio::test]
async fn a_drain_closes_idle_connections_and_waits_briefly_for_replies() {
    let scene = Scene::start(|_| {}).await;
    let cluster = &scene.cluster;
    let mut idle = scene.connect("alice", 1).await;
    let mut answered = scene.connect("alice", 1).await;
    let mut endless = scene.connect("alice", 0).await;
    answered.write_all(b"slow").await.unwrap();
    holds(|| cluster.usage().1.request_bytes == 4).await;
    endless.write_all(b"slow").await.unwrap();
    holds(|| cluster.usage().1.request_bytes == 8).await;
    cluster.drain(0, scene.instance);
    assert_eq!(rest(&mut idle).await, b"");
    scene.gate.add_permits(1);
    assert_eq!(rest(&mut answered).await, b"slow");
    tokio::time::advance(Duration::from_secs(5)).await;
    assert_eq!(rest(&mut endless).await, b"");
    done(cluster.nodes[0].gateway.instances().drained(scene.instance)).await;
}

#[tokio::test]
async fn an_instance_connects_to_the_services_that_it_lists_while_it_lives() {
    let Scene { cluster, .. } = Scene::start(|_| {}).await;
    cluster.apply(vec![Command::SetAuthority { seed: AuthoritySeed([7; 32]) }]);
    cluster.deploy("web", |spec| {
        spec.hosting.services = ["db".to_owned()].into();
        spec.scaling.max = 2;
    });
    cluster.deploy("other", |_| {});
    let db = function("db");
    let callers: Vec<_> = cluster.nodes.iter().map(|node| cluster.place(node.id, "web")).collect();
    for (node, caller) in cluster.nodes.iter().zip(callers) {
        let connection = done(node.gateway.connect(caller, &db, None)).await.unwrap();
        let (mut stream, relayed) = duplex(1024);
        let carrying = tokio::spawn(connection.carry(relayed));
        expect(&mut stream, GREETING).await;
        echo(&mut stream, b"query").await;
        cluster.fail(caller, "it has crashed");
        assert_eq!(done(carrying).await.unwrap().unwrap_err().kind(), ErrorKind::PermissionDenied);
    }
    let node = &cluster.nodes[1];
    let refused = node.gateway.connect(cluster.place(node.id, "other"), &db, None).await.unwrap_err();
    assert!(refused.to_string().contains("may not invoke `db`"), "{refused}");
}

#[tokio::test]
async fn protection_closes_an_accessory_to_all_but_its_managers() {
    let Scene { cluster, gate, .. } = Scene::start(|_| {}).await;
    let defaults = Spec::new(Program::Command(Vec::new()).into());
    let accessory = AccessorySpec {
        image: None,
        command: Some(vec!["serve".into()]),
        package: None,
        revision: None,
        container: *defaults.container,
        port: 5432,
        aliases: Vec::new(),
        readiness_path: None,
        env: defaults.env,
        secret_env: defaults.app.secret_env,
        secrets: defaults.secrets,
        memory_mb: defaults.memory_mb,
        cpu_millis: defaults.cpu_millis,
        scaling: defaults.scaling,
        volumes: Vec::new(),
        startup_timeout: defaults.startup_timeout,
        has_disposable_files: false,
        egress: None,
        publish: Default::default(),
        stack: None,
        health_command: None,
        stop_grace: None,
    };
    cluster.deploy("shop", |spec| spec.app.accessories = [("data".to_owned(), accessory)].into());
    cluster.run(0, "shop-data", serve(gate).await);
    cluster.account("bob", &["shop-data"]);
    let connect = |account| call(upgrade(account, &cluster.url(1, "shop-data")));
    let mut stream = greeted(connect("bob").await).await;
    let owner = "root".parse().unwrap();
    cluster.apply(vec![Command::Protect { owner, name: function("shop"), is_on: true }]);
    assert_eq!(rest(&mut stream).await, b"");
    let (head, problem) = problem(connect("bob").await).await;
    assert!(head.status == 403 && problem.detail.contains("is protected"), "{problem:?}");
    greeted(connect("root").await).await;
}
