//! What shared caches and other functions get of a response.

use crate::cluster::*;
use crate::function::{Function, ReceivedRequest, raw_server};

async fn start(headers: &str) -> (Cluster, tokio::task::JoinSet<()>) {
    let cluster = Cluster::start(2).await;
    let reply = format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n{headers}\r\n");
    let (addr, _, server) = raw_server(&reply).await;
    for (name, is_public) in [("open", true), ("closed", false)] {
        cluster.deploy(name, |spec| spec.public = is_public);
        cluster.run(0, name, addr);
    }
    (cluster, server)
}

#[tokio::test]
async fn only_a_response_to_an_anonymous_caller_may_be_shared() {
    let (cluster, _server) = start("cache-control: public, max-age=60\r\nx-accel-expires: 60\r\n").await;
    for entry in [0, 1] {
        for (name, has_key, expected) in [
            ("open", false, ["public, max-age=60", "60"]),
            ("open", true, ["max-age=60, private", ""]),
            ("closed", true, ["max-age=60, private", ""]),
            ("closed", false, ["private", ""]),
        ] {
            let mut request = request(&cluster.url(entry, name), "");
            if !has_key {
                request.headers_mut().clear();
            }
            let (head, _) = read(call(request).await).await;
            assert_eq!(
                [head.get("cache-control"), head.get("x-accel-expires")],
                expected,
                "{name}, key: {has_key}"
            );
        }
    }
}

#[tokio::test]
async fn a_cookie_is_set_only_for_its_function() {
    for (cookie, path, expected) in [
        ("a=1; Path=/", "open/page", "a=1; Path=/function/open"),
        ("a=1", "open?next=/", "a=1; Path=/function/open"),
        ("a=1", "open/deep/page", "a=1"),
    ] {
        let (cluster, _server) = start(&format!("set-cookie: {cookie}\r\n")).await;
        for entry in [0, 1] {
            assert_eq!(post(&cluster.url(entry, path), "").await.0.get("set-cookie"), expected, "{path}");
        }
    }
}

#[tokio::test]
async fn a_cookie_for_the_whole_host_returns_under_its_own_name() {
    let (cluster, _server) = start("set-cookie: __Host-id=1; Path=/; Secure\r\n").await;
    let alpha = Function::start().await;
    cluster.deploy("alpha", |_| ());
    cluster.run(0, "alpha", alpha.addr);
    let (head, _) = post(&cluster.url(0, "open"), "").await;
    let (pair, attributes) = head.get("set-cookie").split_once("; ").unwrap();
    assert!(pair.starts_with("__Secure-") && attributes == "Secure; Path=/function/open", "{head:?}");

    let mut request = request(&cluster.url(1, "alpha"), "");
    request.headers_mut().insert("cookie", format!("a=1; {pair}").parse().unwrap());
    let seen: ReceivedRequest = serde_json::from_slice(&read(call(request).await).await.1).unwrap();
    assert_eq!(seen.headers["cookie"], ["a=1; __Host-id=1"]);
}
