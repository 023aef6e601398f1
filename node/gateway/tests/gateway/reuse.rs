//! When a connection to a well-behaved server is used again, and what happens if it closes just then.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use muster_api::InvocationState;
use muster_gateway::{Config, Reuse};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::cluster::*;

/// Responds with the status in the path. `/stale` closes a used connection instead, and `/crash` any. Notes the number
/// of each request's connection.
async fn server() -> (SocketAddr, Arc<Mutex<Vec<usize>>>, JoinSet<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let seen = Arc::new(Mutex::new(Vec::new()));
    let mut server = JoinSet::new();
    let noted = Arc::clone(&seen);
    server.spawn(async move {
        let mut connections = JoinSet::new();
        for number in 1..usize::MAX {
            let stream = listener.accept().await.unwrap().0;
            let noted = Arc::clone(&noted);
            let served = AtomicUsize::new(0);
            let service = service_fn(move |request: Request<Incoming>| {
                noted.lock().unwrap().push(number);
                let status = match (request.uri().path(), served.fetch_add(1, SeqCst)) {
                    ("/stale", 0) => Ok(200),
                    (path, _) => path[1..].parse::<u16>(),
                };
                std::future::ready(
                    status.map(|status| Response::builder().status(status).body(String::new()).unwrap()),
                )
            });
            connections.spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    });
    (addr, seen, server)
}

async fn cluster() -> Cluster {
    let cluster = Cluster::with(2, Config { upstream_idle_ms: 60_000, ..Config::default() }).await;
    cluster.account("bob", &["*"]);
    cluster
}

async fn send(url: &str, account: &str, method: &str) -> Response<Incoming> {
    let mut request = request_by(account, url, if method == "POST" { "{}" } else { "" });
    *request.method_mut() = method.parse().unwrap();
    if account == "nobody" {
        request.headers_mut().remove("authorization");
    }
    call(request).await
}

#[tokio::test]
async fn reuse_depends_on_the_evidence_and_the_exchange() {
    let mut cluster = cluster().await;
    let mut number = 0;
    for (accounts, method, status, is_reused) in [
        (["alice", "alice"], "GET", 200, [true, true, true, true]),
        (["alice", "alice"], "POST", 200, [false, false, true, true]),
        (["nobody", "nobody"], "GET", 200, [false, false, true, true]),
        (["nobody", "nobody"], "POST", 204, [false, false, true, true]),
        (["nobody", "nobody"], "GET", 304, [false, false, true, true]),
        (["alice", "alice"], "HEAD", 200, [false, false, false, true]),
        (["alice", "alice"], "POST", 500, [false; 4]),
        (["alice", "bob"], "GET", 200, [false; 4]),
        (["nobody", "root"], "GET", 200, [false; 4]),
    ] {
        for (reuse, is_reused) in
            [Reuse::Never, Reuse::Unproven, Reuse::Probed, Reuse::Always].into_iter().zip(is_reused)
        {
            cluster.reuse = reuse;
            number += 1;
            let name = format!("f{number}");
            let (addr, seen, _server) = server().await;
            cluster.deploy(&name, |spec| spec.public = true);
            cluster.run(1, &name, addr);
            for entry in [0, 1, 0] {
                let url = cluster.url(entry, &format!("{name}/{status}"));
                assert_eq!(send(&url, accounts[entry], method).await.status(), status);
            }
            let connections = if is_reused { [1, 1, 1] } else { [1, 2, 3] };
            assert_eq!(*seen.lock().unwrap(), connections, "{reuse:?} {accounts:?} {method} {status}");
        }
    }
}

#[tokio::test]
async fn only_a_safe_request_is_sent_again_and_only_once() {
    let mut cluster = cluster().await;
    cluster.reuse = Reuse::Probed;
    let (addr, seen, _server) = server().await;
    cluster.deploy("alpha", |_| ());
    cluster.run(0, "alpha", addr);
    for entry in [0, 1] {
        for (method, path, status, tries) in [
            ("GET", "stale", 200, 2),
            ("GET", "crash", 502, 2),
            ("POST", "stale", 502, 1),
            ("DELETE", "stale", 502, 1),
        ] {
            assert_eq!(send(&cluster.url(entry, "alpha/200"), "alice", "GET").await.status(), 200);
            seen.lock().unwrap().clear();
            cluster.nodes[0].meter.clear();
            let response = send(&cluster.url(entry, &format!("alpha/{path}")), "alice", method).await;
            let found =
                (response.status().as_u16(), seen.lock().unwrap().len(), cluster.usage().1.invocations);
            assert_eq!(found, (status, tries, 1), "{method} {path}");
            if status == 502 {
                assert_eq!(problem(response).await.1.invocation_state, Some(InvocationState::Started));
            }
        }
    }
}
