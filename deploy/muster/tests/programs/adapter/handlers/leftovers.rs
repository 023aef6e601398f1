//! What one request leaves behind harms no other.

use std::fs;

use muster_testing::Need;
use muster_testing::wait::holds_blocking;

use super::start;
use crate::adapter::{Adapter, read, runs};

#[test(needs(Need::program("python3")))]
fn a_forked_child_ends_where_it_leaves_the_handler() {
    let code = r#"def handle(event, context):
    if event == "pid": return os.getpid()
    child = os.fork()
    if child: return os.WEXITSTATUS(os.waitpid(child, 0)[1])
    if event == "exit": sys.exit(7)
    if event == "raise": raise ValueError()
    if event == "descriptors":
        links = [os.path.realpath(f"/proc/self/fd/{number}") for number in range(3, 64)]
        sys.exit(sum("pipe:" in link or "eventfd" in link for link in links))
    return "from the child"
import os, sys
if os.fork(): os.wait()
"#;
    for (kind, concurrency) in [("", "1"), ("", "4"), ("async ", "1")] {
        let (adapter, _dir) = start("handler.py", &format!("{kind}{code}"), concurrency);
        let adapter = adapter.ready();
        let parent = adapter.post("pid");
        for (event, exit_code) in [("exit", "7"), ("raise", "1"), ("return", "0"), ("descriptors", "0")] {
            assert_eq!(adapter.post(event), (200, exit_code.to_owned()), "{kind}{concurrency}: {event}");
            assert_eq!(adapter.post("pid"), parent);
        }
    }
}

#[test(needs(Need::program("python3")))]
fn a_python_task_that_exits_retires_the_process() {
    let code = r#"
import asyncio, os, sys
async def stray():
    await asyncio.sleep(0.001)
    sys.exit("left behind")
async def handle(event, context):
    if event == "stray": handle.task = asyncio.create_task(stray())
    if event.startswith("/"):
        print("blocked")
        while not os.path.exists(event): await asyncio.sleep(0.001)
    return os.getpid()
"#;
    check_retirement("handler.py", code);
}

const NODE: &str = r#"
const pause = () => new Promise((resume) => setTimeout(resume, 1));
exports.handle = async (event) => {
  if (event === "stray") STRAY;
  if (event === "stranded") await new Promise(() => setTimeout(() => { throw new Error("its own"); }));
  if (event === "subprocess") require("child_process").execSync("cat; printf unfinished", { stdio: "inherit" });
  if (event.startsWith("/")) {
    console.log("blocked");
    while (!require("fs").existsSync(event)) await pause();
  }
  return process.pid;
};
"#;
const REJECTION: &str = "pause().then(() => Promise.reject(new Error('left behind')))";

#[test(needs(Need::program("node")))]
fn a_stray_error_in_node_retires_the_process() {
    for stray in [REJECTION, "setTimeout(() => { throw new Error('left behind'); }, 1)"] {
        check_retirement("handler.js", &NODE.replace("STRAY", stray));
    }
}

#[test(needs(Need::program("node")))]
fn a_node_request_whose_own_callback_throws_fails_without_waiting_for_its_timeout() {
    let (adapter, _dir) = start("handler.js", NODE, "1");
    let adapter = adapter.ready();
    assert_eq!(adapter.post("stranded").0, 500);
    assert_eq!(adapter.post("a").0, 200);
}

#[test(needs(Need::program("node")))]
fn a_node_handler_that_catches_stray_errors_keeps_its_process() {
    let policy = "process.on('uncaughtException', () => console.log('caught'));";
    let (adapter, _dir) = start("handler.js", &(NODE.replace("STRAY", REJECTION) + policy), "1");
    let adapter = adapter.ready();
    let first = adapter.post("stray");
    adapter.logged("caught");
    assert_eq!(adapter.post("a"), first);
}

#[test(needs(Need::program("node")))]
fn a_subprocess_of_node_behind_a_wrapper_does_not_share_the_protocol() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("handler.js");
    fs::write(&file, NODE).unwrap();
    let command = ["env", "node", "-r", "muster_handler", file.to_str().unwrap()];
    assert_eq!(Adapter::start("lines", &command, &[]).ready().post("subprocess").0, 200);
}

/// The running request finishes in the old process, while a new one serves the others.
fn check_retirement(file: &str, code: &str) {
    let (adapter, dir) = start(file, code, "4");
    let adapter = adapter.ready();
    let release = dir.path().join("release");
    let running = adapter.send("POST /", "Connection: close\r\n", release.to_str().unwrap().as_bytes());
    adapter.logged("blocked");
    let (status, old) = adapter.post("stray");
    assert_eq!(status, 200);
    holds_blocking(|| {
        let (status, pid) = adapter.post("a");
        assert_eq!(status, 200, "{pid}");
        pid != old
    });
    adapter.logged("left behind");
    fs::write(release, "").unwrap();
    assert_eq!(read(running).2, old.as_bytes());
    holds_blocking(|| !runs(&old));
}
