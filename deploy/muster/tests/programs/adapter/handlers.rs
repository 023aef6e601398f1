//! The built-in handlers for Python and Node.

mod generators;
mod leftovers;

use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use muster_testing::Need;
use muster_testing::wait::holds_blocking;
use tempfile::TempDir;

use super::{Adapter, read};

#[test(needs(Need::program("python3")))]
fn python_handlers_are_plain_functions() {
    let python = r#"
import asyncio, os, threading, time
print("loading")
all_here = threading.Barrier(8)
async def later(value):
    await asyncio.sleep(0)
    return value
def handle(event, context):
    print("called")
    if event == "throw": raise ValueError("the secret reason")
    if event == "async": return later("later")
    if event == "nan": return float("nan")
    if event == "status": return {"statusCode": 418, "headers": {"X-A": "b"}, "body": b"\xff"}
    if event == "together": all_here.wait()
    if event == "last":
        print("the last one")
        while not os.path.exists(os.environ["RELEASE"]): time.sleep(0.005)
    return {"event": event, "path": context.path, "query": context.query, "account": context.account}
"#;
    check_handler("python3", "-m", "handler.py", python);
}

#[test(needs(Need::program("node")))]
fn node_handlers_are_plain_functions() {
    let node = r#"
const fs = require("node:fs");
console.log("loading");
const here = [];
exports.handle = async (event, context) => {
  console.log("called");
  if (event === "throw") throw new Error("the secret reason");
  if (event === "async") return "later";
  if (event === "nan") throw new Error("nan");
  if (event === "status") return { statusCode: 418, headers: { "X-A": "b" }, body: Buffer.from([255]) };
  if (event === "together") {
    await new Promise((done) => {
      if (here.push(done) === 8) here.forEach((done) => done());
    });
  }
  if (event === "last") {
    console.log("the last one");
    while (!fs.existsSync(process.env.RELEASE)) await new Promise((done) => setTimeout(done, 5));
  }
  return { event, path: context.path, query: context.query, account: context.account };
};
"#;
    check_handler("node", "-r", "handler.js", node);
}

fn check_handler(program: &str, option: &str, file: &str, text: &str) {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let release = dir.join("release");
    fs::write(dir.join(file), text).unwrap();
    let file: &Path = &dir.join(file);
    let command = [program, option, "muster_handler", file.to_str().unwrap()];
    let env = [("MUSTER_CONCURRENCY", "8"), ("RELEASE", release.to_str().unwrap())];
    let mut adapter = Adapter::start("lines", &command, &env).ready();
    adapter.logged("loading");
    let (status, head, body) = adapter.ask("POST /p?a=1", "Muster-Account: ann\r\n", br#"{"x":[1]}"#);
    assert!(status == 200 && head.contains("application/json"), "{program}: {head}");
    let body = String::from_utf8(body).unwrap().replace(' ', "");
    assert_eq!(body, r#"{"event":{"x":[1]},"path":"/p","query":{"a":"1"},"account":"ann"}"#, "{program}");
    assert_eq!(adapter.post("async"), (200, "later".to_owned()), "{program}");
    let (status, head, body) = adapter.ask("GET /", "", b"status");
    assert!(status == 418 && head.contains("x-a: b") && body == [255], "{program}: {head}");
    for body in ["throw", "nan"] {
        let (status, answer) = adapter.post(body);
        assert!(status == 500 && !answer.contains("secret"), "{program}: {answer}");
    }
    adapter.logged("the secret reason");

    // With `concurrency`, requests run at the same time: each of these waits for the others.
    let waiting: Vec<TcpStream> =
        (0..8).map(|_| adapter.send("POST /", "Connection: close\r\n", b"together")).collect();
    assert!(waiting.into_iter().all(|connection| read(connection).0 == 200), "{program}");

    // The request in flight is finished.
    let last = adapter.send("POST /", "Connection: close\r\n", b"last");
    adapter.logged("the last one");
    adapter.signal_end();
    holds_blocking(|| TcpStream::connect(("127.0.0.1", adapter.port)).is_err());
    fs::write(&release, "").unwrap();
    assert_eq!(read(last).0, 200, "{program}");
    assert!(adapter.child.wait().unwrap().success(), "{program}");
}

#[test(needs(Need::program("python3")))]
fn python_prints_to_stdout() {
    let code = "import os, sys\nprint('own')\nos.system('echo child')\nprint('complaint', file=sys.stderr)\nos._exit(3)";
    check_streams(["python3", "-m", "muster_handler", "handler.py"], code);
}

#[test(needs(Need::program("node")))]
fn node_prints_to_stdout() {
    let code = "console.log('own'); require('child_process').execSync('echo child', { stdio: 'inherit' });
                console.error('complaint'); process.exit(3);";
    check_streams(["node", "-r", "muster_handler", "handler.js"], code);
}

/// The handler exits while it loads, and the adapter with it.
fn check_streams(command: [&str; 4], code: &str) {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join(command[3]), code).unwrap();
    let mut adapter = Command::new(env!("CARGO_BIN_EXE_muster-adapter"));
    let output =
        adapter.arg("lines").args(command).env("PORT", "0").current_dir(dir.path()).output().unwrap();
    assert_eq!(output.stdout, b"own\nchild\n", "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("complaint"), "{output:?}");
}

/// Starts the built-in handler for a file in Python or JavaScript.
pub(super) fn start(file: &str, text: &str, concurrency: &str) -> (Adapter, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(file);
    fs::write(&path, text).unwrap();
    let [program, option] = if file.ends_with(".py") { ["python3", "-m"] } else { ["node", "-r"] };
    let command = [program, option, "muster_handler", path.to_str().unwrap()];
    (Adapter::start("lines", &command, &[("MUSTER_CONCURRENCY", concurrency)]), dir)
}

#[test(needs(Need::program("python3")))]
fn python_keeps_one_event_loop() {
    let code = r#"
import asyncio, sys
loops = set()
async def count(event, context):
    if event == "exit": sys.exit(3)
    loops.add(asyncio.get_running_loop())
    return len(loops)
"#;
    for handle in ["handle = count", "def handle(*arguments): return count(*arguments)"] {
        for concurrency in ["1", "4"] {
            let (adapter, _dir) = start("handler.py", &format!("{code}{handle}"), concurrency);
            let mut adapter = adapter.ready();
            assert_eq!(adapter.post("a"), (200, "1".to_owned()), "{handle}, {concurrency}");
            assert_eq!(adapter.post("exit").0, 500);
            assert_eq!(adapter.post("a"), (200, "1".to_owned()), "{handle}, {concurrency}");
            assert!(adapter.stop().success());
        }
    }
}

#[test(needs(Need::program("python3")))]
fn an_async_python_handler_runs_in_the_loading_thread_and_between_requests() {
    let code = r#"
import asyncio, threading
async def later():
    await asyncio.sleep(0.05)
    print("in the background")
async def handle(event, context):
    handle.task = asyncio.create_task(later())
    return threading.current_thread() is threading.main_thread()
"#;
    let (adapter, _dir) = start("handler.py", code, "1");
    let adapter = adapter.ready();
    assert_eq!(adapter.post("a"), (200, "true".to_owned()));
    adapter.logged("in the background");
}

#[test(needs(Need::program("python3")))]
fn children_of_a_python_handler_can_be_terminated() {
    let code = r#"
import multiprocessing, signal, time
def handle(event, context):
    child = multiprocessing.get_context("fork").Process(target=time.sleep, args=(600,))
    child.start()
    child.terminate()
    child.join()
    return child.exitcode
"#;
    for concurrency in ["1", "4"] {
        let (adapter, _dir) = start("handler.py", code, concurrency);
        assert_eq!(adapter.ready().post("a"), (200, "-15".to_owned()));
    }
}

#[test(needs(Need::program("python3")))]
fn a_python_shutdown_hook_runs() {
    let code =
        "import signal\nsignal.signal(signal.SIGTERM, lambda *_: print('flushed'))\ndef handle(e, c): pass";
    let (adapter, _dir) = start("handler.py", code, "1");
    let mut adapter = adapter.ready();
    assert!(adapter.stop().success());
    adapter.logged("flushed");
}

#[test(needs(Need::program("node")))]
fn neither_the_result_nor_the_output_of_a_node_handler_harms_the_protocol() {
    let code = r#"
const fs = require("node:fs");
let calls = 0;
exports.handle = async (event) => {
  calls++;
  if (event === "bigint") return { rows: 10n };
  if (event === "cycle") { const a = {}; return (a.a = a); }
  if (event === "bare") throw Object.create(null);
  for (let id = 0; id < 9; id++) fs.writeSync(1, JSON.stringify({ id, msg: "order loaded" }) + "\n");
  require("node:child_process").execSync("cat; printf unfinished", { stdio: "inherit" });
  return calls;
};
"#;
    let (adapter, _dir) = start("handler.js", code, "4");
    let adapter = adapter.ready();
    for body in ["bigint", "cycle", "bare"] {
        assert_eq!(adapter.post(body).0, 500, "{body}");
    }
    assert_eq!(adapter.post("a"), (200, "4".to_owned()), "it is the same process");
    adapter.logged(r#"{"id":4,"msg":"order loaded"}"#);
}

#[test(needs(Need::program("node")))]
fn node_behind_a_wrapper_uses_its_standard_streams() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("handler.js");
    fs::write(&file, "exports.handle = () => (console.log('called'), 'fine');").unwrap();
    let adapter =
        Adapter::start("lines", &["env", "node", "-r", "muster_handler", file.to_str().unwrap()], &[])
            .ready();
    assert_eq!(adapter.post("a"), (200, "fine".to_owned()));
    adapter.logged("called");
}

#[test(slow, needs(Need::program("node")))]
#[ignore = "left to .ci/full: waits for 6.5 s"]
fn a_node_shutdown_hook_may_take_as_long_as_the_node_allows() {
    // Longer than the adapter waits for other programs.
    let code = "process.once('SIGTERM', () => setTimeout(() => console.log('flushed'), 6500)); exports.handle = () => 1;";
    let (adapter, _dir) = start("handler.js", code, "1");
    let mut adapter = adapter.ready();
    assert!(adapter.stop().success());
    adapter.logged("flushed");
}

#[test(needs(Need::program("node")))]
fn the_start_error_of_a_node_handler_comes_last() {
    let (adapter, _dir) = start("handler.js", "require('absent-module');", "1");
    let log: Vec<String> = adapter.log.iter().collect();
    assert_eq!(
        log[log.len() - 2..],
        ["Error: Cannot find module 'absent-module'", "the process exited with code 1"]
    );
}

#[test(needs(Need::program("python3")))]
fn python_parses_and_writes_as_its_standard_library_does() {
    let code = r#"
import importlib, json, urllib
assert urllib.parse.quote(" ") == "%20" and importlib.util.find_spec("os")
def handle(event, context):
    if event == "set": return {1}
    try: expected = json.loads(context.body)
    except ValueError: expected = context.body if b"\xff" in context.body else context.body.decode()
    assert repr(event) == repr(expected)
    assert context.query == dict(urllib.parse.parse_qsl(context.headers["query"], keep_blank_values=True))
    return {1: ("é\n", None, 1.0)}
"#;
    // The second run stands for an interpreter without CPython's private modules.
    for customize in ["", "import sys; sys.modules['_json'] = None"] {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("handler.py");
        fs::write(&file, code).unwrap();
        fs::write(dir.path().join("sitecustomize.py"), customize).unwrap();
        let command = ["python3", "-m", "muster_handler", file.to_str().unwrap()];
        let adapter =
            Adapter::start("lines", &command, &[("PYTHONPATH", dir.path().to_str().unwrap())]).ready();
        let texts = [
            " [1, 2.5, NaN]\r\n",
            "null",
            "1 2",
            " a ",
            " ",
            "{",
            "[1,",
            "\"\n\"",
            "\u{feff}{}",
            "1\0",
            "\x0c1",
        ];
        let bodies = texts.map(str::as_bytes).into_iter().chain([&b"\xff"[..], b"\xff\xfe1\0"]);
        for (body, query) in bodies.zip(["", "a=1&a=2&&b&=c&d==", "a+b=c", "a=%C3%A9", "a;b"].iter().cycle())
        {
            let (status, _, text) =
                adapter.ask(&format!("POST /?{query}"), &format!("Query: {query}\r\n"), body);
            assert_eq!(
                (status, &text[..]),
                (200, r#"{"1": ["é\n", null, 1.0]}"#.as_bytes()),
                "{body:?} {query}"
            );
        }
        assert_eq!(adapter.post("set").0, 500);
        adapter.logged("is not JSON serializable");
    }
}

#[test(needs(Need::program("python3")))]
fn a_plain_python_handler_needs_no_slow_import() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("handler.py");
    fs::write(
        &file,
        "import sys\ndef handle(names, _): return [name for name in names if name in sys.modules]",
    )
    .unwrap();
    // Without `-S`, installed packages could import them.
    let command = ["python3", "-S", "-m", "muster_handler", file.to_str().unwrap()];
    let adapter = Adapter::start("lines", &command, &[]).ready();
    for _ in 0..2 {
        assert_eq!(
            adapter.post(r#"["os", "json", "re", "enum", "threading"]"#),
            (200, r#"["os"]"#.to_owned())
        );
    }
}

#[test(needs(Need::program("python3")))]
fn python_requests_share_no_context_variables_and_no_threads_but_the_loop() {
    let code = r#"def handle(event, context):
    assert user.get(None) is None
    user.set(event)
    thread.calls = getattr(thread, "calls", 0) + 1
    return thread.calls
import contextvars, threading
user, thread = contextvars.ContextVar("user"), threading.local()
"#;
    for (kind, concurrency) in [("", "4"), ("async ", "4"), ("async ", "1")] {
        let (adapter, _dir) = start("handler.py", &format!("{kind}{code}"), concurrency);
        let adapter = adapter.ready();
        let calls = [(); 3].map(|()| adapter.post("ann").1);
        assert_eq!(calls, if kind.is_empty() { ["1", "1", "1"] } else { ["1", "2", "3"] });
    }
}

#[test(needs(Need::program("python3")))]
fn python_reuses_threads_that_keep_nothing() {
    let code = r#"
import contextvars, threading
user, threads = contextvars.ContextVar("user"), []
def handle(event, context):
    thread = threading.current_thread()
    assert user.get(None) is None and not hasattr(thread, "user")
    user.set(event)
    if event == "mark": thread.user = event
    threads.append(thread)
    return threads.count(thread)
"#;
    let (adapter, _dir) = start("queue.py", code, "4");
    let adapter = adapter.ready();
    holds_blocking(|| adapter.post("ann") == (200, "3".to_owned()));
    assert_eq!([(); 10].map(|()| adapter.post("mark").0), [200; 10]);
}

#[test(needs(Need::program("python3")))]
fn an_abandoned_request_of_an_async_python_handler_overlaps_no_other() {
    let code = r#"
import asyncio
running = []
async def handle(event, context):
    running.append(event)
    print("started")
    await asyncio.sleep(event)
    running.remove(event)
    return running
"#;
    let (adapter, _dir) = start("handler.py", code, "1");
    let adapter = adapter.ready();
    let abandoned = adapter.send("POST /", "", b"0.3");
    adapter.logged("started");
    drop(abandoned);
    assert_eq!(adapter.post("0"), (200, "[]".to_owned()));
}

#[test(needs(Need::program("python3")))]
fn an_async_python_handler_gets_large_requests_together() {
    let code = r#"
import asyncio
here = []
async def handle(event, context):
    here.append(1)
    while len(here) < 3: await asyncio.sleep(0.001)
    return event
"#;
    check_large_echoes("handler.py", code);
}

#[test(needs(Need::program("node")))]
fn a_node_handler_gets_large_requests_together() {
    check_large_echoes("handler.js", "exports.handle = (event) => event;");
}

/// The handler's reads end within lines and within characters.
fn check_large_echoes(file: &str, code: &str) {
    let (adapter, _dir) = start(file, code, "3");
    let adapter = adapter.ready();
    let bodies = ["€".repeat(100_000), "a".to_owned(), "🙂x\n".repeat(50_000)];
    let sent = bodies.each_ref().map(|body| adapter.send("POST /", "Connection: close\r\n", body.as_bytes()));
    assert!(sent.map(|connection| read(connection).2) == bodies.map(String::into_bytes));
}

#[test(needs(Need::program("python3")))]
fn a_restarted_handler_may_load_for_longer_than_a_request_may_take() {
    let python = r#"
import os, time
if os.path.exists(__file__ + ".crashed"): time.sleep(2)
def handle(event, context):
    if event != "crash": return "served"
    open(__file__ + ".crashed", "w")
    os._exit(1)
"#;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("handler.py");
    fs::write(&file, python).unwrap();
    let command = ["python3", "-m", "muster_handler", file.to_str().unwrap()];
    let adapter = Adapter::start("lines", &command, &[("MUSTER_TIMEOUT_MS", "300")]).ready();
    holds_blocking(|| adapter.post("crash").0 == 502);
    holds_blocking(|| adapter.post("a") == (200, "served".to_owned()));
}
