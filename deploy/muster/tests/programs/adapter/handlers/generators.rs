//! Handlers that yield their response, and the exceptions of handlers.

use std::io::Read;

use muster_testing::Need;
use serde_json::Value;

use super::start;
use crate::adapter::Adapter;

const PYTHON: &str = r#"
KIND def values(event):
    try:
        if event == "early": raise KeyError("the reason")
        if event == "empty": return
        if event == "bytes": yield b"raw "
        yield "a"
        if event == "late": raise KeyError("the reason")
        while event == "endless": yield "x" * 1000
        if event != "bytes": yield None
    finally:
        print("closed", event)
def handle(event, context):
    if event != "typed": return values(event)
    return {"statusCode": 201, "headers": {"Content-Type": "text/x"}, "body": values(event)}
"#;

const NODE: &str = r#"
class KeyError extends Error {}
KIND function* values(event) {
  try {
    if (event === "early") throw new KeyError("the reason");
    if (event === "empty") return;
    if (event === "bytes") yield Buffer.from("raw ");
    yield "a";
    if (event === "late") throw new KeyError("the reason");
    while (event === "endless") yield "x".repeat(1000);
    if (event !== "bytes") yield null;
  } finally {
    console.log("closed", event);
  }
}
exports.handle = (event) =>
  event === "typed" ? { statusCode: 201, headers: { "Content-Type": "text/x" }, body: values(event) } : values(event);
"#;

#[test(needs(Need::program("python3")))]
fn python_handlers_may_be_generators() {
    for concurrency in ["1", "4"] {
        check("handler.py", &PYTHON.replace("KIND ", ""), concurrency);
        let code = PYTHON.replace("KIND", "async");
        check("handler.py", &code, concurrency);
        check("handler.py", &code.replace("def handle", "async def handle"), concurrency);
    }
}

#[test(needs(Need::program("node")))]
fn node_handlers_may_be_generators() {
    check("handler.js", &NODE.replace("KIND", ""), "1");
    check("handler.js", &NODE.replace("KIND", "async"), "4");
}

#[test(needs(Need::program("python3")))]
fn an_async_python_generator_is_cancelled_when_its_caller_leaves() {
    let code = r#"
import asyncio
async def handle(event, context):
    try:
        yield 1
        print("waiting")
        await asyncio.sleep(6000)
    finally:
        print("cancelled")
"#;
    let (adapter, _dir) = start("handler.py", code, "1");
    let adapter = adapter.ready();
    let caller = adapter.send("POST /", "", b"");
    adapter.logged("waiting");
    drop(caller);
    adapter.logged("cancelled");
}

fn check(file: &str, code: &str, concurrency: &str) {
    let (adapter, _dir) = start(file, code, concurrency);
    let adapter = adapter.ready();
    let mut caller = adapter.send("POST /", "", b"endless");
    caller.read_exact(&mut [0; 10_000]).unwrap();
    drop(caller);
    adapter.logged("closed endless");

    let values = "application/x-ndjson; generator=1";
    for (event, status, kind, body) in [
        ("values", 200, values, "\"a\"\nnull\n"),
        ("empty", 200, values, ""),
        ("bytes", 200, "application/octet-stream", "raw a"),
        ("typed", 201, "text/x", "anull\n"),
    ] {
        let (found, head, content) = adapter.ask("POST /", "", event.as_bytes());
        assert!(found == status && head.contains(kind), "{event}: {head}");
        assert_eq!(unchunked(&String::from_utf8(content).unwrap()), body, "{event}");
    }

    let mut broken = Vec::new();
    let _reset = adapter.send("POST /", "Connection: close\r\n", b"late").read_to_end(&mut broken);
    assert!(!broken.ends_with(b"0\r\n\r\n"), "it must not seem complete");
    adapter.logged("the reason");
    check_exception(&adapter);
}

fn check_exception(adapter: &Adapter) {
    let (status, body) = adapter.post("early");
    assert!(status == 500 && !body.contains("the reason"), "{body}");
    let (status, head, body) = adapter.ask("POST /", "Muster-Exception: 1\r\n", b"early");
    assert!(status == 500 && head.contains("muster-exception: true"), "{head}");
    let exception: Value = serde_json::from_slice(&body).unwrap();
    assert_eq!(exception["type"], "KeyError");
    assert!(exception["message"].as_str().unwrap().contains("the reason"), "{exception}");
    assert!(exception["traceback"].as_str().unwrap().contains("handler."), "{exception}");
}

/// No chunk may contain `\r\n`.
fn unchunked(body: &str) -> String {
    body.split("\r\n").skip(1).step_by(2).collect()
}
