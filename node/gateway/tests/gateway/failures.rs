//! Functions and nodes that fail, and which requests are tried again.

use std::sync::atomic::Ordering::SeqCst;

use http::{Method, Request, Response};
use hyper::body::Incoming;
use muster_api::InvocationState;
use muster_core::Command;
use muster_core::ids::{Incarnation, NodeId};
use muster_core::nodes::{self, Condition};
use muster_core::units::Millis;
use muster_gateway::Config;
use muster_net::{Body, Limits, ListenerTls, LogLimiter, serve};
use tokio::net::{TcpListener, TcpStream};

use crate::cluster::*;
use crate::function::{Function, closed_port, raw_server};

#[tokio::test]
async fn functions_that_close_the_connection_or_send_invalid_responses() {
    let cluster = Cluster::start(2).await;
    for (name, reply) in [
        ("closes", ""),
        ("babbles", "what?\r\n\r\n"),
        ("switches", "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: x\r\n\r\n"),
    ] {
        let (addr, requests, _server) = raw_server(reply).await;
        cluster.deploy(name, |_| ());
        let instance = cluster.run(0, name, addr);
        for entry in [0, 1] {
            let (head, problem) = problem(call(request(&cluster.url(entry, name), "")).await).await;
            assert_eq!(
                (head.status, problem.invocation_state),
                (502, Some(InvocationState::Started)),
                "{name}"
            );
            assert_eq!(head.get("muster-node"), "1");
            assert_eq!(head.get("muster-instance"), instance.to_string());
        }
        assert_eq!(requests.load(SeqCst), 2, "{name}: nothing is tried again");
        holds(|| cluster.in_flight() == 0).await;
    }
    let (rows, usage) = cluster.usage();
    assert_eq!((rows, usage.invocations, usage.failures), (6, 6, 6));
}

#[tokio::test]
async fn unusual_responses_are_the_same_through_every_node_and_do_not_affect_other_functions() {
    // If the node were avoided, requests to the bystander would reach their deadline.
    let cluster = Cluster::with(2, Config { avoid_ms: 60_000, ..Config::default() }).await;
    let bystander = Function::start().await;
    cluster.deploy("bystander", |_| ());
    cluster.run(0, "bystander", bystander.addr);
    let ok = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n";
    let with_headers = |count: usize| {
        let more: String = (1..count).map(|n| format!("x-{n}: 1\r\n")).collect();
        format!("{ok}{more}\r\nok")
    };
    let with_hints = |count: usize| format!("{}{ok}\r\nok", "HTTP/1.1 103 \r\n\r\n".repeat(count));
    for (name, reply, status) in [
        ("hints", with_hints(10), 200),
        ("too-many-hints", with_hints(50_000), 502),
        // With the headers of Muster, this is the limit of the client in this test.
        ("many-headers", with_headers(91), 200),
        ("too-many-headers", with_headers(101), 502),
        ("two-lengths", format!("{ok}content-length: 2\r\n\r\nok"), 200),
        ("two-different-lengths", format!("{ok}content-length: 3\r\n\r\nok"), 502),
        (
            "length-and-chunks",
            "HTTP/1.1 200 OK\r\ncontent-length: 1\r\ntransfer-encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n"
                .to_owned(),
            200,
        ),
        ("no-length", "HTTP/1.1 200 OK\r\ncontent-length: x\r\n\r\nok".to_owned(), 502),
    ] {
        let (addr, _, _server) = raw_server(&reply).await;
        cluster.deploy(name, |_| ());
        cluster.run(0, name, addr);
        for method in [Method::GET, Method::HEAD] {
            // A response to HEAD has no body, so its length cannot be wrong.
            let status = if method == Method::HEAD && !name.starts_with("too-many-") { 200 } else { status };
            for entry in [0, 1] {
                let mut asked = request(&cluster.url(entry, name), "");
                *asked.method_mut() = method.clone();
                let (head, body) = read(call(asked).await).await;
                assert_eq!(head.status, status, "{name} {method} {entry}");
                assert!(status != 200 || method == Method::HEAD || body == "ok", "{name} {entry}: {body:?}");
                let (head, _) = post(&cluster.url(entry, "bystander"), "").await;
                assert_eq!(head.status, 200, "after {name} {method} {entry}");
            }
        }
    }
}

#[tokio::test]
async fn a_node_is_not_avoided_because_of_an_invalid_response() {
    let cluster = Cluster::with(1, Config { avoid_ms: 60_000, ..Config::default() }).await;
    let far = TcpListener::bind("127.0.0.1:0").await.unwrap();
    cluster.register(NodeId(9), &far.local_addr().unwrap().to_string());
    let handler = |request: Request<Incoming>, _| async move {
        let mut response = Response::builder().status(204);
        if !request.uri().path().ends_with("/hello") {
            for n in 0..200 {
                response = response.header(format!("x-{n}"), "1");
            }
        }
        response.body(Body::empty()).unwrap()
    };
    let tls = ListenerTls::Peers(peer_tls(NodeId(9)), LogLimiter::default());
    let limits = Limits::for_peers(muster_net::CONNECTIONS_MAX);
    tokio::spawn(serve(far, tls, handler, limits, cluster.stop.clone()));
    cluster.deploy("alpha", |_| ());
    let (closed, _kept) = closed_port();
    cluster.ready(cluster.place(NodeId(9), "alpha"), closed);
    for _ in 0..3 {
        let (head, problem) = problem(call(request(&cluster.url(0, "alpha"), "")).await).await;
        assert_eq!((head.status, problem.invocation_state), (502, Some(InvocationState::Unknown)));
    }
}

#[tokio::test]
async fn the_death_of_a_host_is_reported_without_internal_causes() {
    let near = Cluster::start(1).await;
    let far = Cluster::start(2).await;
    let alpha = Function::start().await;
    far.deploy("alpha", |_| ());
    far.run(1, "alpha", alpha.addr);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let host = far.nodes[1].peer;
    near.register(NodeId(2), &listener.local_addr().unwrap().to_string());
    near.deploy("alpha", |_| ());
    near.ready(near.place(NodeId(2), "alpha"), alpha.addr);
    // Its end closes the connections without a TLS alert, like that of a process.
    let relay = tokio::spawn(async move {
        let mut connections = tokio::task::JoinSet::new();
        while let Ok((mut from, _)) = listener.accept().await {
            let mut to = TcpStream::connect(host).await.unwrap();
            connections.spawn(async move { tokio::io::copy_bidirectional(&mut from, &mut to).await });
        }
    });
    let pending = spawn(request(&near.url(0, "alpha/hold"), ""));
    holds(|| alpha.seen().len() == 1).await;
    relay.abort();
    let (head, problem) = problem(done(pending).await.unwrap()).await;
    assert_eq!((head.status, problem.invocation_state), (502, Some(InvocationState::Unknown)));
    assert_eq!(problem.detail, "node 2: the connection broke");
}

#[tokio::test]
async fn the_head_of_an_incomplete_response_is_sent() {
    let cluster = Cluster::start(2).await;
    for (name, reply) in [
        ("nothing", "HTTP/1.1 200 OK\r\ncontent-length: 10\r\n\r\n"),
        ("a-part", "HTTP/1.1 200 OK\r\ncontent-length: 10\r\n\r\npart"),
        ("a-chunk", "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n4\r\npart\r\n"),
    ] {
        let (addr, _, _server) = raw_server(reply).await;
        cluster.deploy(name, |_| ());
        cluster.run(0, name, addr);
        // The end may arrive with the head or after it, so this is tried several times.
        for round in 0..20 {
            for entry in [0, 1] {
                let response = call(request(&cluster.url(entry, name), "")).await;
                assert_eq!(response.status(), 200, "{name} {entry} {round}");
                assert_eq!(response.headers()["muster-node"], "1");
                let body = done(http_body_util::BodyExt::collect(response.into_body())).await;
                assert!(body.is_err(), "{name} {entry} {round}: the response must not look complete");
            }
        }
    }
    holds(|| cluster.in_flight() == 0).await;
    let (rows, usage) = cluster.usage();
    assert_eq!((rows, usage.invocations, usage.failures), (120, 120, 120));
}

#[tokio::test]
async fn requests_to_idempotent_functions_are_tried_again() {
    let cluster = Cluster::start(2).await;
    for entry in [0, 1] {
        let name = format!("f{entry}");
        let (addr, requests, _server) = raw_server("").await;
        let sound = Function::start().await;
        cluster.deploy(&name, |spec| spec.idempotent = true);
        cluster.run(0, &name, addr);
        let (head, _) = problem(call(request(&cluster.url(entry, &name), "again")).await).await;
        assert_eq!((head.status, requests.load(SeqCst)), (502, 3), "three runs and no more");
        holds(|| cluster.in_flight() == 0).await;
        let (rows, usage) = cluster.usage();
        assert_eq!((rows, usage.invocations, usage.failures), (3, 1, 1), "one invocation, three runs");

        cluster.run(0, &name, sound.addr);
        let (head, _) = post(&cluster.url(entry, &name), "again").await;
        assert_eq!((head.status, sound.seen()[0].body.as_str()), (200, "again"));
        let (_, after) = cluster.usage();
        assert_eq!((after.invocations, after.failures), (2, 1));
        cluster.nodes.iter().for_each(|node| node.meter.clear());
    }
}

#[tokio::test]
async fn no_request_fails_because_of_a_refused_connection() {
    let cluster = Cluster::start(2).await;
    let alpha = Function::start().await;
    cluster.deploy("alpha", |_| ());
    let (closed, _kept) = closed_port();
    let dead = cluster.run(0, "alpha", closed);
    cluster.run(0, "alpha", alpha.addr);
    for entry in [0, 1] {
        let (head, _) = post(&cluster.url(entry, "alpha"), "a").await;
        assert_eq!(head.status, 200);
        // Also a request whose body is streamed: none of it was read yet.
        let (head, _) = post(&cluster.url(entry, "alpha"), "x".repeat(1 << 20)).await;
        assert_eq!(head.status, 200);
    }
    cluster.nodes[0].gateway.instances().remove(dead);
    let (rows, usage) = cluster.usage();
    assert_eq!((rows, usage.invocations, usage.failures), (4, 4, 0), "refused connections are not counted");
}

#[tokio::test]
async fn requests_fail_when_their_instance_is_removed() {
    let cluster = Cluster::start(2).await;
    let alpha = Function::start().await;
    cluster.deploy("alpha", |spec| spec.concurrency = 2);
    let instance = cluster.run(0, "alpha", alpha.addr);
    let calls = [0, 1].map(|entry| spawn(request(&cluster.url(entry, "alpha/hold"), "")));
    holds(|| alpha.seen().len() == 2).await;
    cluster.nodes[0].gateway.instances().remove(instance);
    for call in calls {
        let (head, problem) = problem(done(call).await.unwrap()).await;
        assert_eq!((head.status, problem.invocation_state), (502, Some(InvocationState::Started)));
    }
    assert_eq!((cluster.in_flight(), cluster.usage().1.failures), (0, 2));
}

#[tokio::test]
async fn deadlines() {
    let cluster = Cluster::start(2).await;
    let alpha = Function::start().await;
    cluster.deploy("alpha", |spec| spec.timeout = Millis(400));
    cluster.run(0, "alpha", alpha.addr);
    for entry in [0, 1] {
        let (head, problem) = problem(call(request(&cluster.url(entry, "alpha/hold"), "")).await).await;
        assert_eq!((head.status, problem.invocation_state), (504, Some(InvocationState::Started)));
        assert_eq!(head.get("muster-node"), "1");
        alpha.gate.add_permits(1);
        holds(|| cluster.in_flight() == 0).await;
    }
    // After the head of the response, the connection is closed once it has paused for too long.
    cluster.deploy("alpha", |spec| {
        spec.timeout = Millis(400);
        spec.traffic.stream_idle = Some(Millis(400));
    });
    cluster.run(0, "alpha", alpha.addr);
    for entry in [0, 1] {
        alpha.gate.add_permits(1);
        let response = call(request(&cluster.url(entry, "alpha/stream"), "")).await;
        assert_eq!(response.status(), 200);
        let cut = done(http_body_util::BodyExt::collect(response.into_body())).await;
        assert!(cut.is_err(), "the response must not look complete");
        holds(|| cluster.in_flight() == 0).await;
    }
    // A client that does not read cannot keep the slot longer.
    for entry in [0, 1] {
        let response = call(request(&cluster.url(entry, "alpha/endless"), "")).await;
        holds(|| cluster.in_flight() == 0).await;
        drop(response);
    }
    assert_eq!(cluster.usage().1.invocations, 6);
}

#[tokio::test]
async fn a_response_between_the_deadline_and_its_timer_is_whole() {
    muster_testing::stop_clock();
    let cluster = Cluster::start(2).await;
    let alpha = Function::start().await;
    let timeout = Millis(400);
    cluster.deploy("alpha", |spec| spec.timeout = timeout);
    cluster.run(0, "alpha", alpha.addr);
    for entry in [0, 1] {
        let pending = spawn(request(&cluster.url(entry, "alpha/hold"), ""));
        holds(|| alpha.seen().len() == entry + 1).await;
        // Timers are rounded up to the runtime's next millisecond, so this one does not fire yet.
        tokio::time::advance(timeout.to_duration()).await;
        alpha.gate.add_permits(1);
        let (head, body) = read(done(pending).await.unwrap()).await;
        assert_eq!((head.status, &body[..]), (200, &b"held"[..]));
    }
}

#[tokio::test]
async fn a_slot_is_free_when_the_function_has_finished() {
    let cluster = Cluster::start(2).await;
    let alpha = Function::start().await;
    cluster.deploy("alpha", |_| ());
    cluster.run(0, "alpha", alpha.addr);
    for entry in [0, 1] {
        for path in ["alpha/hold", "alpha/stream"] {
            alpha.gate.add_permits(usize::from(path.ends_with("stream")));
            let before = alpha.seen().len();
            let request = request(&cluster.url(entry, path), "");
            let client = client();
            let impatient = tokio::spawn(async move {
                let response = client.request(request).await.unwrap();
                std::future::pending::<()>().await;
                drop((response, client));
            });
            holds(|| alpha.seen().len() == before + 1).await;
            assert_eq!(cluster.in_flight(), 1);
            impatient.abort();
            let next = spawn(self::request(&cluster.url(entry, "alpha"), ""));
            // A function that has begun to answer notices the closed connection.
            if path.ends_with("hold") {
                holds(|| cluster.waiting(entry) == 1).await;
                alpha.gate.add_permits(1);
            }
            assert_eq!(done(next).await.unwrap().status(), 200);
            holds(|| cluster.in_flight() == 0).await;
        }
    }
    assert_eq!(alpha.peak.load(SeqCst), 1, "requests at a time");
    // A queued request is removed.
    let held = spawn(request(&cluster.url(0, "alpha/hold"), ""));
    holds(|| cluster.in_flight() == 1).await;
    let waiting = spawn(request(&cluster.url(0, "alpha"), ""));
    holds(|| cluster.waiting(0) == 1).await;
    waiting.abort();
    holds(|| cluster.waiting(0) == 0).await;
    alpha.gate.add_permits(1);
    assert_eq!(done(held).await.unwrap().status(), 200);
}

#[tokio::test]
async fn requests_to_a_node_that_stops_answering_fail() {
    // The state says that the node is down or was restarted. Its old connections stay open.
    for restarted in [false, true] {
        let cluster = Cluster::start(1).await;
        // The node accepts connections and answers nothing else, as in a network partition.
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = silent.local_addr().unwrap().to_string();
        cluster.register(NodeId(9), &address);
        let (arrived, mut arrivals) = tokio::sync::mpsc::unbounded_channel();
        let handler = move |request: Request<Incoming>, _| {
            let arrived = arrived.clone();
            async move {
                if !request.uri().path().ends_with("/hello") {
                    arrived.send(()).unwrap();
                    std::future::pending::<()>().await;
                }
                Response::builder().status(204).body(Body::empty()).unwrap()
            }
        };
        let tls = ListenerTls::Peers(peer_tls(NodeId(9)), LogLimiter::default());
        tokio::spawn(serve(
            silent,
            tls,
            handler,
            Limits::for_peers(muster_net::CONNECTIONS_MAX),
            cluster.stop.clone(),
        ));
        cluster.deploy("alpha", |_| ());
        let far = cluster.place(NodeId(9), "alpha");
        let (closed, _kept) = closed_port();
        cluster.ready(far, closed);
        let call = spawn(request(&cluster.url(0, "alpha"), ""));
        done(arrivals.recv()).await.unwrap();
        if restarted {
            cluster.restart(NodeId(9), &address, Incarnation(2));
        } else {
            cluster.apply(vec![is_down(NodeId(9))]);
        }
        let (head, problem) = problem(done(call).await.unwrap()).await;
        assert_eq!((head.status, problem.invocation_state), (502, Some(InvocationState::Unknown)));
    }
}

#[tokio::test]
async fn a_restarted_node_answers_requests_from_before_the_state_changed() {
    for down_first in [false, true] {
        let cluster = Cluster::start(2).await;
        cluster.deploy("alpha", |_| ());
        let alpha = Function::start().await;
        cluster.run(1, "alpha", alpha.addr);
        let call = spawn(request(&cluster.url(0, "alpha/hold"), ""));
        holds(|| cluster.in_flight() == 1).await;
        let node = &cluster.nodes[1];
        if down_first {
            cluster.apply(vec![is_down(node.id)]);
        } else {
            cluster.restart(node.id, &node.peer.to_string(), Incarnation(2));
        }
        // After this request the gateway has processed the change.
        cluster.deploy("beta", |_| ());
        let beta = Function::start().await;
        cluster.run(0, "beta", beta.addr);
        assert_eq!(post(&cluster.url(0, "beta"), "").await.0.status, 200);
        alpha.gate.add_permits(1);
        assert_eq!(read(done(call).await.unwrap()).await.0.status, 200);
    }
}

/// Marks the first incarnation of a node as down.
fn is_down(node: NodeId) -> Command {
    Command::Nodes(nodes::Command::SetCondition {
        node,
        incarnation: Incarnation(1),
        condition: Condition::Down,
        reason: "not heard from".into(),
    })
}

#[tokio::test]
async fn no_request_fails_because_of_an_unreachable_node() {
    // There is no listener, or it does not answer the TLS handshake, or another node listens there.
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let another = Cluster::start(1).await;
    let (closed, _kept) = closed_port();
    for address in [closed, silent.local_addr().unwrap(), another.nodes[0].peer] {
        let cluster = Cluster::start(2).await;
        let alpha = Function::start().await;
        cluster.deploy("alpha", |_| ());
        cluster.register(NodeId(9), &address.to_string());
        let far = cluster.place(NodeId(9), "alpha");
        cluster.ready(far, closed);
        // The state says that the node is ready. The requests are queued, and an instance on another node serves them.
        let calls: Vec<_> = (0..4).map(|_| spawn(request(&cluster.url(0, "alpha"), ""))).collect();
        holds(|| cluster.waiting(0) == 4).await;
        cluster.run(1, "alpha", alpha.addr);
        for call in calls {
            let (head, _) = read(done(call).await.unwrap()).await;
            assert_eq!((head.status, head.get("muster-node")), (200, "2"));
        }
    }
}
