//! The output of an instance with a replicated volume waits for its barrier.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use bytes::Bytes;
use futures_util::{FutureExt, stream};
use http::{HeaderMap, Method, Request, Response};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use muster_api::InvocationState;
use muster_core::calls::CallId;
use muster_core::functions::Protocol;
use muster_core::services::TCP_SINCE;
use muster_core::version::{Version, raises};
use muster_gateway::{BoxFuture, Job, NotReplicated, ReadyInstance, Waiter, WriteBarrier};
use muster_testing::stop_clock;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};

use crate::cluster::*;
use crate::function::Function;

/// Sends the test a value for each wait. Dropping that makes the wait fail.
struct Manual(mpsc::UnboundedSender<oneshot::Sender<()>>);

impl WriteBarrier for Manual {
    fn replicated(&self) -> BoxFuture<'static, Result<(), NotReplicated>> {
        let (release, released) = oneshot::channel();
        self.0.send(release).unwrap();
        async { released.await.map_err(|_| NotReplicated::NoMajority) }.boxed()
    }
}

/// Two nodes, with an instance of `alpha` on the first.
struct Scene {
    cluster: Cluster,
    waits: mpsc::UnboundedReceiver<oneshot::Sender<()>>,
}

impl Scene {
    async fn start(protocol: Protocol, addr: SocketAddr) -> Scene {
        let cluster = Cluster::start(2).await;
        cluster.apply(raises(Version::FIRST, TCP_SINCE).collect());
        cluster.deploy("alpha", |spec| {
            spec.protocol = protocol;
            spec.concurrency = 4;
        });
        let node = &cluster.nodes[0];
        let id = cluster.place(node.id, "alpha");
        let instance =
            Arc::clone(muster_gateway::ControlPlane::state(&*cluster.plane).instances.get(id).unwrap());
        let ready = ReadyInstance {
            instance: id,
            generation: instance.generation,
            callee: instance.callee(),
            version: instance.version,
            addr,
            concurrency: instance.concurrency,
            memory_mb: instance.resources.memory_mb,
            adopted: false,
            maybe_paused: false,
            protocol,
            traffic: Default::default(),
            connection_token: None,
        };
        let (sender, waits) = mpsc::unbounded_channel();
        node.gateway.instances().add_as(ready, Default::default(), Some(Arc::new(Manual(sender))), false);
        cluster.ready(id, addr);
        Scene { cluster, waits }
    }

    async fn next_wait(&mut self) -> oneshot::Sender<()> {
        done(self.waits.recv()).await.unwrap()
    }

    /// Lets the next wait succeed or fail.
    async fn end_wait(&mut self, is_replicated: bool) {
        let release = self.next_wait().await;
        if is_replicated {
            release.send(()).unwrap();
        }
    }

    /// Lets all waits succeed until `work` is done.
    async fn releasing<T>(&mut self, work: impl Future<Output = T>) -> T {
        let releasing = async {
            loop {
                self.next_wait().await.send(()).unwrap();
            }
        };
        tokio::select! {
            biased;
            result = work => result,
            never = releasing => never,
        }
    }
}

#[tokio::test]
async fn a_response_that_is_not_replicated_is_an_error_and_is_not_repeated() {
    let alpha = Function::start().await;
    let mut scene = Scene::start(Protocol::Http1, alpha.addr).await;
    for entry in [0, 1] {
        let url = scene.cluster.url(entry, "alpha");
        let (head, body) = scene.releasing(post(&url, "x")).await;
        assert_eq!((head.status, head.get("content-length")), (200, &*body.len().to_string()));

        alpha.forget();
        let mut safe = request(&url, "");
        *safe.method_mut() = Method::GET;
        let calling = spawn(safe);
        drop(scene.next_wait().await);
        let (head, problem) = problem(calling.await.unwrap()).await;
        assert_eq!((head.status, head.get("muster-error-code")), (503, "not_replicated"));
        assert_eq!(problem.invocation_state, Some(InvocationState::Unknown));
        assert_eq!(alpha.seen().len(), 1);
    }
    holds(|| scene.cluster.in_flight() == 0).await;
}

#[tokio::test]
async fn each_chunk_and_the_end_of_a_stream_wait_and_a_failure_cuts_it() {
    let alpha = Function::start().await;
    let mut scene = Scene::start(Protocol::Http1, alpha.addr).await;
    for (entry, released) in [(0, 1), (1, 1), (0, 3)] {
        let calling = spawn(request(&scene.cluster.url(entry, "alpha/stream"), ""));
        scene.next_wait().await.send(()).unwrap();
        let mut body = calling.await.unwrap().into_body();
        for number in 0..released {
            alpha.gate.add_permits(1);
            scene.next_wait().await.send(()).unwrap();
            let chunk = done(body.frame()).await.unwrap().unwrap().into_data().unwrap();
            assert_eq!(chunk, format!("chunk {number}\n"));
        }
        alpha.gate.add_permits(1);
        drop(scene.next_wait().await);
        done(body.frame()).await.unwrap().unwrap_err();
        holds(|| scene.cluster.in_flight() == 0).await;
    }
}

#[tokio::test]
async fn the_bytes_of_tunnels_and_tcp_connections_wait() {
    for (protocol, upgrade) in [(Protocol::Http1, "echo"), (Protocol::Tcp, "muster-tcp")] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut scene = Scene::start(protocol, listener.local_addr().unwrap()).await;
        let upgrading = Request::get(scene.cluster.url(0, "alpha"))
            .header("authorization", format!("Bearer {}", key("alice")))
            .header("connection", "upgrade")
            .header("upgrade", upgrade);
        let calling = spawn(upgrading.body(whole("")).unwrap());
        let (mut server, _) = done(listener.accept()).await.unwrap();
        if protocol == Protocol::Http1 {
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(done(server.read_u8()).await.unwrap());
            }
            server
                .write_all(b"HTTP/1.1 101 Hello\r\nupgrade: echo\r\nconnection: upgrade\r\n\r\n")
                .await
                .unwrap();
            scene.next_wait().await.send(()).unwrap();
        }
        let mut client = TokioIo::new(hyper::upgrade::on(calling.await.unwrap()).await.unwrap());
        server.write_all(b"a").await.unwrap();
        scene.next_wait().await.send(()).unwrap();
        assert_eq!(done(client.read_u8()).await.unwrap(), b'a');
        server.write_all(b"b").await.unwrap();
        drop(scene.next_wait().await);
        done(client.read_u8()).await.unwrap_err();
    }
}

/// Takes the frames of one response.
type Frames = mpsc::UnboundedSender<Result<Frame<Bytes>, Infallible>>;

/// Responds to each request with a head, and leaves the body to the test.
async fn serve_h2c(listener: TcpListener, bodies: mpsc::UnboundedSender<Frames>) {
    loop {
        let socket = TokioIo::new(listener.accept().await.unwrap().0);
        let bodies = bodies.clone();
        let respond = service_fn(move |_: Request<Incoming>| {
            let (sender, mut frames): (Frames, _) = mpsc::unbounded_channel();
            bodies.send(sender).unwrap();
            let body = StreamBody::new(stream::poll_fn(move |context| frames.poll_recv(context)));
            std::future::ready(Response::builder().header("content-type", "application/grpc").body(body))
        });
        let http = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        tokio::spawn(http.serve_connection(socket, respond));
    }
}

#[tokio::test]
async fn the_head_the_data_and_the_trailers_of_an_h2c_response_wait() {
    for failing in ["nothing", "head", "data", "trailers"] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut scene = Scene::start(Protocol::H2c, listener.local_addr().unwrap()).await;
        let (sender, mut bodies) = mpsc::unbounded_channel();
        tokio::spawn(serve_h2c(listener, sender));
        let socket = TokioIo::new(TcpStream::connect(scene.cluster.nodes[0].public).await.unwrap());
        let (mut client, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), socket).await.unwrap();
        tokio::spawn(connection);
        let mut grpc = request(&scene.cluster.url(0, "alpha"), "");
        grpc.headers_mut().insert("te", "trailers".parse().unwrap());
        let calling = tokio::spawn(client.send_request(grpc));
        let frames = done(bodies.recv()).await.unwrap();

        scene.end_wait(failing != "head").await;
        let response = done(calling).await.unwrap().unwrap();
        if failing == "head" {
            assert_eq!(problem(response).await.0.get("muster-error-code"), "not_replicated");
            continue;
        }
        assert_eq!(response.status(), 200);
        let mut body = response.into_body();
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", "0".parse().unwrap());
        for (part, frame) in
            [("data", Frame::data(Bytes::from("hello"))), ("trailers", Frame::trailers(trailers))]
        {
            frames.send(Ok(frame)).unwrap();
            scene.end_wait(failing != part).await;
            let received = done(body.frame()).await.unwrap();
            if failing == part {
                received.unwrap_err();
                break;
            }
            assert_eq!(received.unwrap().is_trailers(), part == "trailers");
        }
        holds(|| scene.cluster.in_flight() == 0).await;
    }
}

#[tokio::test]
async fn a_response_on_a_direct_connection_waits() {
    stop_clock();
    let alpha = Function::start().await;
    let mut scene = Scene::start(Protocol::Lines, alpha.addr).await;
    let url = scene.cluster.url(0, "alpha");
    let direct_requests = || alpha.handler.started.load(SeqCst);
    // The first requests go through the adapter.
    done(scene.releasing(async {
        while direct_requests() == 0 {
            assert_eq!(post(&url, "").await.0.status, 200);
        }
    }))
    .await;
    for (is_replicated, status, code) in [(true, 200, ""), (false, 503, "not_replicated")] {
        let before = direct_requests();
        let calling = spawn(request(&url, ""));
        scene.end_wait(is_replicated).await;
        let (head, _) = read(calling.await.unwrap()).await;
        assert_eq!((head.status, head.get("muster-error-code")), (status, code));
        assert_eq!(direct_requests(), before + 1);
    }
    holds(|| scene.cluster.in_flight() == 0).await;
}

#[tokio::test]
async fn a_job_whose_result_is_not_replicated_has_a_failed_attempt() {
    let alpha = Function::start().await;
    let mut scene = Scene::start(Protocol::Http1, alpha.addr).await;
    let gateway = Arc::clone(&scene.cluster.nodes[0].gateway);
    let (head, _) = request(&scene.cluster.url(0, "alpha/nothing"), "").into_parts();
    let admitted = gateway.admit_later(head, scene.cluster.nodes[0].public, "1").await.unwrap().request;
    for (call, is_replicated, status, failure) in
        [(1, true, 204, None), (2, false, 503, Some(InvocationState::Unknown))]
    {
        alpha.forget();
        let job = Job { call: CallId(call), attempt: 1, runs_alone: false };
        let waiter =
            Waiter::Nobody { job, may_send: std::future::ready(true).boxed().shared(), records_start: false };
        let attempt = Box::pin(gateway.attempt("1", admitted.clone(), Bytes::new(), waiter));
        let (result, ()) = tokio::join!(done(attempt), scene.end_wait(is_replicated));
        assert_eq!((result.response.status().as_u16(), result.failure), (status, failure));
        assert!(!result.has_crashed);
        assert_eq!(alpha.seen().len(), 1);
    }
    holds(|| scene.cluster.in_flight() == 0).await;
}
