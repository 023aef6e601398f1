//! `103 Early Hints`, and other heads that need more than hyper does by itself.

use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::cluster::*;
use crate::function::raw_server;

const HINTS: &str = "HTTP/1.1 103 Early Hints\r\nLink: </a.css>; rel=preload\r\nMuster-Node: 9\r\n\r\n";
const FORWARDED: &str = "HTTP/1.1 103 Early Hints\r\nlink: </a.css>; rel=preload\r\n\r\n";
const OK: &str = "HTTP/1.1 200 OK\r\nConnection: close\r\nX-Spaced : yes\r\nContent-Length : 0\r\n\r\n";

async fn get(stream: &mut TcpStream, rest: &str) {
    stream.write_all(format!("GET /function/alpha{rest}\r\nhost: a\r\n\r\n").as_bytes()).await.unwrap();
}

async fn head(stream: &mut TcpStream) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(done(stream.read_u8()).await.unwrap().into());
    }
    head
}

#[tokio::test]
async fn hints_arrive_before_the_function_responds() {
    let cluster = Cluster::start(2).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    cluster.deploy("alpha", |spec| spec.public = true);
    cluster.run(0, "alpha", listener.local_addr().unwrap());
    for node in &cluster.nodes {
        let mut client = TcpStream::connect(node.public).await.unwrap();
        for (first, later) in [(HINTS, OK), (&format!("{HINTS}{OK}"), ""), (HINTS, OK)] {
            get(&mut client, " HTTP/1.1").await;
            let (mut server, _) = done(listener.accept()).await.unwrap();
            head(&mut server).await;
            server.write_all(first.as_bytes()).await.unwrap();
            assert_eq!(head(&mut client).await, FORWARDED);
            server.write_all(later.as_bytes()).await.unwrap();
            let last = head(&mut client).await;
            assert!(last.starts_with("HTTP/1.1 200") && last.contains("\r\nx-spaced: yes\r\n"), "{last}");
        }
    }
}

#[tokio::test]
async fn other_http_versions_get_the_links_with_the_response() {
    let cluster = Cluster::start(2).await;
    let (addr, _, _server) = raw_server(&format!("{HINTS}{OK}")).await;
    cluster.deploy("alpha", |spec| spec.public = true);
    cluster.run(0, "alpha", addr);
    for entry in [0, 1] {
        let mut client = TcpStream::connect(cluster.nodes[entry].public).await.unwrap();
        get(&mut client, " HTTP/1.0").await;
        let only = head(&mut client).await;
        assert!(only.starts_with("HTTP/1.0 200") && only.contains("link: </a.css>"), "{only}");

        let stream = TokioIo::new(TcpStream::connect(cluster.nodes[entry].public).await.unwrap());
        let (mut client, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
        tokio::spawn(connection);
        let response = done(client.send_request(request(&cluster.url(entry, "alpha"), ""))).await.unwrap();
        assert_eq!(response.headers()["link"], "</a.css>; rel=preload");
    }
}

#[tokio::test]
async fn a_reverse_proxy_gets_only_the_final_response() {
    let cluster = Cluster::start(2).await;
    let (addr, _, _server) = raw_server(&format!("{HINTS}{OK}")).await;
    cluster.deploy("alpha", |spec| spec.public = true);
    cluster.run(0, "alpha", addr);
    for node in &cluster.nodes {
        for header in ["X-Forwarded-For: 10.0.0.1", "X-Real-IP: 10.0.0.1", "Forwarded: for=_a", "Via: 1.1 a"]
        {
            let mut client = TcpStream::connect(node.public).await.unwrap();
            get(&mut client, &format!(" HTTP/1.1\r\n{header}")).await;
            let first = head(&mut client).await;
            assert!(first.starts_with("HTTP/1.1 200"), "{header}: {first}");
        }
    }
}

#[tokio::test]
async fn a_raw_quote_in_a_query_is_refused_with_the_reason() {
    let cluster = Cluster::start(1).await;
    let (addr, _, _server) = raw_server("HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n").await;
    cluster.deploy("alpha", |spec| spec.public = true);
    cluster.run(0, "alpha", addr);
    for earlier_requests in [0, 2] {
        let mut client = TcpStream::connect(cluster.nodes[0].public).await.unwrap();
        for _ in 0..earlier_requests {
            get(&mut client, "?q=%22a%22 HTTP/1.1").await;
            assert!(head(&mut client).await.contains("muster-instance"), "the function's own 400 passes");
        }
        get(&mut client, "?q=\"a\" HTTP/1.1").await;
        assert!(head(&mut client).await.starts_with("HTTP/1.1 400"));
        let mut body = Vec::new();
        done(client.read_to_end(&mut body)).await.unwrap();
        assert!(serde_json::from_slice::<muster_api::Problem>(&body).unwrap().detail.contains("%22"));
    }
}
