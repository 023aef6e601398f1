//! `muster logs`.

use std::io::{Read, Write};

use serde_json::{Value, json};

use crate::cli::fake::{FakeNode, Reply};
use crate::cli::{finish, muster, run};

fn log_line(time: &str, instance: Option<&str>, stream: &str, text: &str) -> String {
    json!({"time": time, "node": 2, "instance": instance, "stream": stream, "text": text}).to_string() + "\n"
}

#[test]
fn logs_in_every_format() {
    let lines = [
        log_line("2026-11-25T10:00:00.000000001Z", Some("i-1"), "stdout", "hello"),
        log_line("2026-11-25T10:00:00.000000002Z", None, "muster", "the node does not answer"),
        log_line("2026-11-25T10:00:00.000000003Z", Some("i-1"), "stderr", "a\u{1b}[31mb"),
    ];
    let body = lines.concat();
    let served_body = body.clone();
    let node = FakeNode::new(move |seen, _| {
        if seen.target.starts_with("/v1/functions/alpha/logs") {
            Reply::raw(200, served_body.clone()).with("content-type", "application/x-ndjson")
        } else {
            Reply::problem(404, "Not found", "the function `beta` does not exist")
        }
    });
    let ran = run(&node, "logs alpha --since 2026-11-25 --instance i-1 --follow");
    assert_eq!(ran.status, 0, "{}", ran.stderr);
    assert_eq!(
        ran.stdout,
        "2026-11-25T10:00:00.000000001Z 2 i-1 stdout hello\n2026-11-25T10:00:00.000000003Z 2 i-1 stderr a [31mb\n"
    );
    assert_eq!(ran.stderr, "node 2: the node does not answer\n");
    let asked = "GET /v1/functions/alpha/logs?follow=true&since=2026-11-25T00%3A00%3A00Z&instance=i-1";
    assert_eq!(node.lines(), [asked]);

    let as_json = run(&node, "logs alpha -o json");
    let values =
        |text: &str| -> Vec<Value> { text.lines().map(|l| serde_json::from_str(l).expect(l)).collect() };
    assert_eq!(values(&as_json.stdout), values(&body));
    assert!(run(&node, "logs alpha -o yaml").stdout.starts_with("---\n"));

    let refused = run(&node, "logs beta");
    assert!(refused.status == 1 && refused.stderr.contains("logs of function `beta`"), "{}", refused.stderr);
    assert_eq!(run(&node, "logs alpha --since soon").status, 2);
}

/// The first node closes the connection. No line may be missing or printed twice.
#[test]
fn logs_follow_continues_with_another_node() {
    let line = |second: u32, text: &str| {
        let id = format!("i-1.stdout.{second:016x}.00000000");
        let time = format!("2026-11-25T10:00:{second:02}.000000000Z");
        json!({"time": time, "node": 2, "instance": "i-1", "stream": "stdout", "text": text, "id": id})
            .to_string()
            + "\n"
    };
    // The response is shorter than its `Content-Length`.
    let first = line(20, "one");
    let again = line(20, "one") + &line(21, "two");
    let breaking = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", breaking.local_addr().expect("bound"));
    let served = std::thread::spawn(move || {
        let (mut stream, _) = breaking.accept().expect("it connects");
        let mut head = [0; 4096];
        let _ = stream.read(&mut head).expect("it asks");
        let answer = format!("HTTP/1.1 200 OK\r\ncontent-length: 9999\r\n\r\n{first}");
        stream.write_all(answer.as_bytes()).expect("it reads");
    });
    let node = FakeNode::new(move |_, _| Reply::raw(200, again.clone()));
    let ran = finish(muster(&format!("{url},{}", node.url)).args(["logs", "alpha", "-f"]));
    served.join().expect("served");
    assert_eq!(ran.status, 0, "{}", ran.stderr);
    let texts: Vec<_> = ran.stdout.lines().map(|line| line.rsplit(' ').next().expect("words")).collect();
    assert_eq!(texts, ["one", "two"], "{}", ran.stdout);
    assert!(ran.stderr.contains("continuing with another node"), "{}", ran.stderr);
    let [resumed] = &node.lines()[..] else { panic!("{:?}", node.lines()) };
    assert!(resumed.starts_with("GET /v1/functions/alpha/logs?follow=true&after=i-1."), "{resumed}");
}

#[test]
fn logs_pass_colours_but_no_other_escape_sequence() {
    let text = "\u{1b}[31mred\u{1b}[2J\u{1b}]0;title\u{7}\u{9b}6n\r";
    let line = log_line("2026-11-25T10:00:00.000000001Z", Some("i-1"), "stdout", text);
    let node = FakeNode::new(move |_, _| Reply::raw(200, line.clone()));
    for (when, end) in
        [("always", "\u{1b}[0m \u{1b}[31mred 6n \u{1b}[0m\n"), ("never", "i-1 stdout red 6n \n")]
    {
        let ran = run(&node, &format!("logs alpha --color {when}"));
        assert!(ran.stdout.ends_with(end), "{:?}", ran.stdout);
    }
}

#[test]
fn wrong_filters_are_refused_without_a_request() {
    let node = FakeNode::new(|_, _| Reply::raw(200, ""));
    for wrong in ["--level loud", "--until soon", "--until 5m --follow"] {
        assert_eq!(run(&node, &format!("logs alpha {wrong}")).status, 2, "{wrong}");
    }
    assert!(node.lines().is_empty());
}
