//! Requests that a node sends ahead to a serial handler.

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpStream;

use muster_testing::Need;

use super::handlers::start;
use super::{Adapter, read};

/// Each handler returns the events that it has seen. For a path, it first waits until that file exists, and exits if it is named so.
const PYTHON: &str = r#"def handle(event, context):
    assert "muster-may-wait" not in context.headers and not running
    seen.append(event)
    running.append(event)
    PAUSE(0)
    if event.startswith("/"):
        print("blocked")
        while not os.path.exists(event): PAUSE(0.001)
        if event.endswith("exit"): os._exit(1)
    running.pop()
    return {"statusCode": 200, "headers": {"muster-ran": "never"}, "body": seen}
import asyncio, os, time
seen, running = [], []
"#;
const NODE: &str = r#"
const seen = [], running = [];
exports.handle = async (event, context) => {
  if (context.headers["muster-may-wait"] || running.length) throw new Error();
  seen.push(event);
  running.push(event);
  await new Promise(setImmediate);
  if (event.startsWith("/")) {
    console.log("blocked");
    while (!require("fs").existsSync(event)) await new Promise((go) => setTimeout(go, 1));
    if (event.endsWith("exit")) process.exit(1);
  }
  running.pop();
  return { statusCode: 200, headers: { "muster-ran": "never" }, body: seen };
};
"#;

fn send(adapter: &Adapter, event: &str) -> TcpStream {
    adapter.send("POST /", "Connection: close\r\nMuster-May-Wait: 1\r\n", event.as_bytes())
}

/// The status and the body, or `None` if the request was returned.
fn outcome(connection: TcpStream) -> Option<(u16, Vec<u8>)> {
    let (status, head, body) = read(connection);
    assert_eq!(head.matches("muster-ran: ").count(), 1, "{head}");
    (!head.contains("muster-ran: never")).then_some((status, body))
}

fn seen(adapter: &Adapter) -> Vec<String> {
    let mut seen: Vec<String> = serde_json::from_slice(&outcome(send(adapter, "list")).unwrap().1).unwrap();
    seen.retain(|event| event != "list" && !event.starts_with('/'));
    seen
}

fn check(file: &str, code: &str) {
    let (adapter, dir) = start(file, code, "1");
    let adapter = adapter.ready();
    for (name, status) in [("continue", 200), ("exit", 502)] {
        let path = dir.path().join(name);
        let slow = send(&adapter, path.to_str().unwrap());
        adapter.logged("blocked");
        drop(send(&adapter, "abandoned"));
        for behind in [(); 3].map(|()| send(&adapter, "behind")) {
            assert_eq!(outcome(behind), None);
        }
        fs::write(path, "").unwrap();
        assert_eq!(outcome(slow).unwrap().0, status);
        assert_eq!(adapter.ask("GET /.well-known/muster-loaded", "", b"").0, 204);
        assert_eq!(seen(&adapter), [""; 0]);
    }

    // However they race, exactly those run that are not returned, and one at a time.
    let mut served = BTreeSet::new();
    for round in 0..10 {
        let events = (0..40).map(|number| format!("r{round}-{number}"));
        let sent: Vec<_> = events.map(|event| (send(&adapter, &event), event)).collect();
        for (connection, event) in sent {
            if let Some((status, _)) = outcome(connection) {
                assert_eq!(status, 200);
                served.insert(event);
            }
        }
    }
    let mut seen = seen(&adapter);
    seen.sort();
    assert_eq!(seen, Vec::from_iter(served));

    // A request that waits only briefly is served.
    let waits = |round| {
        let path = dir.path().join(format!("brief-{round}"));
        let first = send(&adapter, path.to_str().unwrap());
        adapter.logged("blocked");
        let second = send(&adapter, "second");
        // The adapter responds to this itself, after it has read the request before.
        adapter.ask("OPTIONS /.well-known/muster-probe", "", b"");
        fs::write(path, "").unwrap();
        outcome(first).and(outcome(second)).is_some()
    };
    assert!((0..200).any(waits));
}

#[test(needs(Need::program("python3")))]
fn a_python_handler_never_starts_a_returned_request() {
    check("handler.py", &PYTHON.replace("PAUSE", "time.sleep"));
    check("handler.py", &format!("async {}", PYTHON.replace("PAUSE", "await asyncio.sleep")));
}

#[test(needs(Need::program("node")))]
fn a_node_handler_never_starts_a_returned_request() {
    check("handler.js", NODE);
}

#[test(needs(Need::program("python3")))]
fn a_handler_whose_wrapper_closes_the_tickets_reports_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("handler.py");
    fs::write(&file, PYTHON.replace("PAUSE", "time.sleep")).unwrap();
    let wrapper = "import subprocess, sys; subprocess.run(sys.argv[1:])";
    let command = ["python3", "-c", wrapper, "python3", "-m", "muster_handler", file.to_str().unwrap()];
    let adapter = Adapter::start("lines", &command, &[]).ready();
    let (status, head, _) = read(send(&adapter, "a"));
    assert!(status == 200 && !head.contains("muster-ran"), "{head}");
}
