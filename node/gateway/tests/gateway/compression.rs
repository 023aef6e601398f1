//! `compress`, on the instance's node and on another.

use std::io::Write;

use http_body_util::BodyExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::cluster::*;
use crate::function::raw_server;

fn accepting(cluster: &Cluster, entry: usize, name: &str, encoding: &str) -> http::Request<ClientBody> {
    let mut request = request(&cluster.url(entry, name), "");
    request.headers_mut().insert("accept-encoding", encoding.parse().unwrap());
    request
}

#[tokio::test]
async fn text_is_compressed_only_if_both_sides_want_it() {
    let cluster = Cluster::start(2).await;
    let text: String = (0..40_000).map(|n| format!("line {n}\n")).collect();
    let head = format!(
        "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-type: text/css\r\netag: \"a\"\r\ncontent-length: {}",
        text.len()
    );
    let (address, _, _server) = raw_server(&format!("{head}\r\n\r\n{text}")).await;
    for (name, compress) in [("on", true), ("off", false)] {
        cluster.deploy(name, |spec| spec.traffic.compress = compress);
        cluster.run(0, name, address);
    }
    for entry in [0, 1] {
        for (name, offer, encoding) in
            [("on", "gzip", "gzip"), ("on", "gzip, zstd", "zstd"), ("on", "br", ""), ("off", "gzip", "")]
        {
            let (head, body) = read(call(accepting(&cluster, entry, name, offer)).await).await;
            let decoded = match encoding {
                "gzip" => std::io::read_to_string(flate2::read::GzDecoder::new(&body[..])),
                "zstd" => std::io::read_to_string(zstd::Decoder::new(&body[..]).unwrap()),
                _ => std::io::read_to_string(&body[..]),
            };
            assert!(
                decoded.unwrap() == text && (body.len() < text.len() / 2) != encoding.is_empty(),
                "{name} {offer}"
            );
            let tag = if encoding.is_empty() { "\"a\"" } else { "W/\"a-compressed\"" };
            let vary = if name == "on" { "accept-encoding" } else { "" };
            assert_eq!(
                ["content-encoding", "etag", "vary"].map(|name| head.get(name)),
                [encoding, tag, vary]
            );
        }
    }
}

#[tokio::test]
async fn a_304_keeps_the_vary_of_the_compressed_copy() {
    let cluster = Cluster::start(1).await;
    let (address, _, _server) =
        raw_server("HTTP/1.1 304 Not Modified\r\nconnection: close\r\netag: \"a\"\r\n\r\n").await;
    for (name, compress, vary) in [("on", true, "accept-encoding"), ("off", false, "")] {
        cluster.deploy(name, |spec| spec.traffic.compress = compress);
        cluster.run(0, name, address);
        let (head, _) = read(call(accepting(&cluster, 0, name, "gzip")).await).await;
        assert_eq!((head.status, head.get("vary")), (304, vary));
    }
}

#[tokio::test]
async fn each_part_arrives_before_the_next_is_sent_and_a_cut_shows() {
    let cluster = Cluster::start(2).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    cluster.deploy("page", |spec| spec.traffic.compress = true);
    cluster.run(0, "page", listener.local_addr().unwrap());
    for (entry, encoding) in [(0, "gzip"), (0, "zstd"), (1, "gzip")] {
        let response = spawn(accepting(&cluster, entry, "page", encoding));
        let mut server = done(listener.accept()).await.unwrap().0;
        let mut asked = Vec::new();
        while !asked.ends_with(b"\r\n\r\n") {
            assert_ne!(done(server.read_buf(&mut asked)).await.unwrap(), 0);
        }
        server
            .write_all(b"HTTP/1.1 200 OK\r\ncontent-type: text/html\r\ntransfer-encoding: chunked\r\n\r\n")
            .await
            .unwrap();
        let mut body = response.await.unwrap().into_body();
        let mut received = Vec::new();
        let mut sent = String::new();
        let decoded = |received: &[u8]| {
            let mut text = Vec::new();
            let mut decoder: Box<dyn Write + '_> = match encoding {
                "gzip" => Box::new(flate2::write::GzDecoder::new(&mut text)),
                _ => Box::new(zstd::stream::write::Decoder::new(&mut text).unwrap()),
            };
            decoder.write_all(received).and_then(|()| decoder.flush()).unwrap();
            drop(decoder);
            text
        };
        for part in ["a".to_owned(), "b".repeat(64 << 10), "c".repeat(70_000), "d".to_owned()] {
            server.write_all(format!("{:x}\r\n{part}\r\n", part.len()).as_bytes()).await.unwrap();
            sent += &part;
            while decoded(&received) != sent.as_bytes() {
                received.extend(done(body.frame()).await.unwrap().unwrap().into_data().unwrap());
            }
        }
        drop(server);
        assert!(done(body.collect()).await.is_err());
    }
}

#[tokio::test]
async fn a_response_that_breaks_off_at_once_still_has_its_head() {
    let cluster = Cluster::start(1).await;
    let (address, _, _server) = raw_server(
        "HTTP/1.1 200 OK\r\ncontent-type: text/html\r\ntransfer-encoding: chunked\r\n\r\n4\r\nhalf\r\nzz\r\n",
    )
    .await;
    cluster.deploy("page", |spec| spec.traffic.compress = true);
    cluster.run(0, "page", address);
    let response = call(accepting(&cluster, 0, "page", "gzip")).await;
    assert_eq!(response.status(), 200);
    assert!(done(response.into_body().collect()).await.is_err());
}
