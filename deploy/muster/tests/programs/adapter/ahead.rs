//! Requests that a node sends to a handler on a direct connection, and ahead if the handler is serial.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use muster_testing::Need;
use muster_testing::wait::{DEADLINE, holds_blocking};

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
    if event == "large": return "x" * 200_000
    if event == "fail": raise ValueError("the reason")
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
  if (event === "large") return "x".repeat(200000);
  if (event === "fail") throw new Error("the reason");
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
    assert!(head.contains("muster-direct: offered"), "{head}");
    (!head.contains("muster-ran: never")).then_some((status, body))
}

fn seen(adapter: &Adapter) -> Vec<String> {
    let mut seen: Vec<String> = serde_json::from_slice(&outcome(send(adapter, "list")).unwrap().1).unwrap();
    seen.retain(|event| event != "list" && !event.starts_with('/'));
    seen
}

/// The node's side of a direct connection.
struct Direct<'a> {
    adapter: &'a Adapter,
    connection: TcpStream,
    next_id: u64,
}

impl<'a> Direct<'a> {
    fn open(adapter: &'a Adapter, secret: &str) -> Self {
        let (_, head, _) =
            adapter.ask("POST /.well-known/muster-loaded", "Muster-Direct: open secret\r\n", b"");
        let opened = head.lines().find_map(|line| line.strip_prefix("muster-direct: ")).unwrap();
        let numbers: Vec<u64> = opened.split(' ').map(|number| number.parse().unwrap()).collect();
        let mut connection = TcpStream::connect(("127.0.0.1", u16::try_from(numbers[0]).unwrap())).unwrap();
        connection.set_read_timeout(Some(DEADLINE)).unwrap();
        writeln!(connection, "{secret}").unwrap();
        Direct { adapter, connection, next_id: numbers[1] }
    }

    fn send(&mut self, event: &str) -> u64 {
        let id = self.next_id;
        let head = "POST\n/\n\n\n1\nmuster-invocation-id: 1\n";
        let lengths = [head, event].map(|part| u32::try_from(part.len()).unwrap().to_le_bytes()).concat();
        let frame = [&id.to_le_bytes()[..], &lengths[..], head.as_bytes(), event.as_bytes()].concat();
        let _hung_up = self.connection.write_all(&frame);
        self.next_id += 1;
        id
    }

    /// The id and the body, which is empty if the adapter has the answer. `None` if the connection has ended.
    fn answer(&mut self) -> Option<(u64, String)> {
        let mut prefix = [0; 28];
        if let Err(error) = self.connection.read_exact(&mut prefix) {
            assert!(matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset), "{error}");
            return None;
        }
        let length = |at: usize| u32::from_le_bytes(prefix[at..at + 4].try_into().unwrap()) as usize;
        let mut content = vec![0; length(20) + length(24)];
        self.connection.read_exact(&mut content).unwrap();
        let id = u64::from_le_bytes(prefix[..8].try_into().unwrap());
        Some((id, String::from_utf8(content.split_off(length(20))).unwrap()))
    }

    fn step(&self, step: &str) -> TcpStream {
        let headers = format!("Connection: close\r\nMuster-Direct: {step}\r\n");
        self.adapter.send("POST /.well-known/muster-loaded", &headers, b"")
    }

    fn resume(&self, id: u64) -> TcpStream {
        self.step(&format!("resume {id} 7"))
    }

    fn is_returned(&self, id: u64) -> bool {
        read(self.step(&format!("withdraw {id}"))).1.contains("muster-ran: never")
    }
}

fn check(file: &str, code: &str) {
    let (adapter, dir) = start(file, code, "1");
    let mut adapter = adapter.ready();
    for name in ["continue", "exit"] {
        let mut direct = Direct::open(&adapter, "secret");
        let path = dir.path().join(name);
        let slow = direct.send(path.to_str().unwrap());
        adapter.logged("blocked");
        assert!(!direct.is_returned(slow));
        let behind = [(); 3].map(|()| direct.send("behind"));
        assert!(behind.iter().all(|id| direct.is_returned(*id)));
        fs::write(path, "").unwrap();
        match name {
            "exit" => assert_eq!(read(direct.resume(slow)).0, 502),
            _ => assert_eq!(direct.answer().unwrap().0, slow),
        }
        assert_eq!(direct.answer(), None);
        assert_eq!(adapter.ask("GET /.well-known/muster-loaded", "", b"").0, 204);
        assert!(direct.is_returned(behind[0]), "also after a restart");
        assert_eq!(seen(&adapter), [""; 0]);
    }

    let mut stranger = Direct::open(&adapter, "guessed");
    stranger.send("stranger");
    assert_eq!(stranger.answer(), None);

    // However they race, exactly those run that were taken before the tickets ended, and one at a time.
    let mut served = Vec::new();
    for round in 0..10 {
        let mut direct = Direct::open(&adapter, "secret");
        let events: Vec<_> = (0..30).map(|number| format!("r{round}-{number}")).collect();
        let ids: Vec<_> = events.iter().map(|event| direct.send(event)).collect();
        let mut answered: Vec<_> = (0..round).map(|_| direct.answer().unwrap().0).collect();
        assert!(direct.is_returned(direct.next_id));
        direct.send("late");
        answered.extend(std::iter::from_fn(|| direct.answer()).map(|(id, _)| id));
        assert_eq!(answered, ids[..answered.len()]);
        assert!(ids[answered.len()..].iter().all(|id| direct.is_returned(*id)));
        served.extend_from_slice(&events[..answered.len()]);
    }
    assert_eq!(seen(&adapter), served);

    let mut direct = Direct::open(&adapter, "secret");
    let large = direct.send("large");
    let failing = direct.send("fail");
    assert_eq!(direct.answer(), Some((large, String::new())));
    assert_eq!(read(direct.resume(large)).2.len(), 200_000);
    assert_eq!(direct.answer(), Some((failing, String::new())));
    let (status, head, _) = read(direct.resume(failing));
    assert!(status == 500 && head.contains("muster-ran: 7"), "{head}");
    adapter.logged("the reason");

    // The adapter does not know of this request when it stops.
    let path = dir.path().join("last");
    let last = direct.send(path.to_str().unwrap());
    adapter.logged("blocked");
    adapter.signal_end();
    holds_blocking(|| TcpStream::connect(("127.0.0.1", adapter.port)).is_err());
    fs::write(path, "").unwrap();
    assert_eq!(direct.answer().unwrap().0, last);
    assert!(adapter.child.wait().unwrap().success());
}

#[test(needs(Need::program("python3")))]
fn a_forked_child_runs_none_of_the_waiting_requests() {
    let code = r#"
import os, sys
def handle(event, context):
    if event == "fork" and os.fork() == 0: sys.exit()
    return os.getpid()
"#;
    let (adapter, _dir) = start("handler.py", code, "1");
    let adapter = adapter.ready();
    let (_, parent) = adapter.post("");
    let mut direct = Direct::open(&adapter, "secret");
    for id in ["fork", "a", "b", "c"].map(|event| direct.send(event)) {
        assert_eq!(direct.answer(), Some((id, parent.clone())));
    }
    assert!(direct.is_returned(direct.next_id));
}

#[test(needs(Need::program("python3")))]
fn a_handler_that_hangs_on_a_direct_request_is_restarted() {
    let (adapter, _dir) = start("handler.py", &PYTHON.replace("PAUSE", "time.sleep"), "1");
    let adapter = adapter.ready();
    let mut direct = Direct::open(&adapter, "secret");
    let hanging = direct.send("/never");
    let behind = direct.send("behind");
    adapter.logged("blocked");
    let (status, head, _) = read(direct.step(&format!("expire {hanging}")));
    assert!(status == 504 && head.contains("muster-loading") && direct.is_returned(behind), "{head}");
    assert_eq!(adapter.ask("GET /.well-known/muster-loaded", "", b"").0, 204);
    assert_eq!(direct.answer(), None);
}

#[test(needs(Need::program("python3")))]
fn a_handler_that_hangs_is_killed_only_after_its_other_direct_requests() {
    let code = r#"
import os, time
def handle(event, context):
    print("blocked")
    while not os.path.exists(event): time.sleep(0.001)
    return "done"
"#;
    let (adapter, dir) = start("handler.py", code, "2");
    let adapter = adapter.ready();
    let mut direct = Direct::open(&adapter, "secret");
    let path = dir.path().join("continue");
    let [hanging, healthy] = ["/never", path.to_str().unwrap()].map(|event| {
        let id = direct.send(event);
        adapter.logged("blocked");
        id
    });
    assert_eq!(read(direct.step(&format!("expire {hanging}"))).0, 504);
    assert_eq!(adapter.ask("GET /.well-known/muster-loaded", "", b"").0, 204);
    fs::write(path, "").unwrap();
    assert_eq!(direct.answer(), Some((healthy, "done".to_owned())));
    assert_eq!(read(direct.step("close")).0, 204);
    assert_eq!(direct.answer(), None);
}

#[test(needs(Need::program("python3")))]
fn a_generator_that_was_called_directly_streams_through_the_adapter() {
    let (adapter, _dir) = start("handler.py", "def handle(event, context): yield from [41, 42]", "1");
    let adapter = adapter.ready();
    let mut direct = Direct::open(&adapter, "secret");
    for _ in 0..2 {
        let id = direct.send("");
        assert_eq!(direct.answer(), Some((id, String::new())));
        assert_eq!(read(direct.resume(id)).2, b"3\r\n41\n\r\n3\r\n42\n\r\n0\r\n\r\n");
    }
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
    assert!(status == 200 && !head.contains("muster-ran") && !head.contains("muster-direct"), "{head}");
    assert_eq!(adapter.ask("POST /.well-known/muster-loaded", "Muster-Direct: open a\r\n", b"").0, 501);
}
