//! `muster dev` with real nodes. It needs `muster-node` beside `muster`, or `MUSTER_BIN_DIR`.

#![expect(clippy::unwrap_used, reason = "test code may panic")]

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Output, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use parking_lot::Mutex;

const MUSTER: &str = env!("CARGO_BIN_EXE_muster");

fn muster(dir: &Path) -> Command {
    let mut command = Command::new(MUSTER);
    for name in ["MUSTER_URL", "MUSTER_KEY", "MUSTER_KEY_FILE", "MUSTER_LOCAL_PORT_BASE"] {
        command.env_remove(name);
    }
    command.env("MUSTER_LOCAL_DIR", dir).stdin(Stdio::null());
    command
}

fn run(dir: &Path, arguments: &str) -> Output {
    muster(dir).args(arguments.split_whitespace()).output().unwrap()
}

fn errors(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// `muster dev` in the foreground, killed if the test fails.
struct DevProcess(Child);

impl DevProcess {
    /// Returns when the cluster is ready, with what was printed.
    fn start(dir: &Path, arguments: &str) -> (Self, String) {
        let mut command = muster(dir);
        let mut child =
            command.arg("dev").args(arguments.split_whitespace()).stdout(Stdio::piped()).spawn().unwrap();
        let mut reported = String::new();
        let mut lines = BufReader::new(child.stdout.take().unwrap());
        while !reported.contains("stays for the next start") {
            assert_ne!(lines.read_line(&mut reported).unwrap(), 0, "it ended: {reported}");
        }
        (DevProcess(child), reported)
    }

    fn interrupt(mut self) -> ExitStatus {
        kill(Pid::from_raw(self.0.id().try_into().unwrap()), Signal::SIGINT).unwrap();
        self.0.wait().unwrap()
    }
}

impl Drop for DevProcess {
    fn drop(&mut self) {
        // It has ended unless the test fails.
        let _ended = kill(Pid::from_raw(self.0.id().try_into().unwrap()), Signal::SIGTERM);
        let _ended = self.0.wait();
    }
}

/// Processes with a path in that folder on their command line: nodes.
fn nodes_of(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir("/proc").unwrap().filter_map(Result::ok);
    let lines = entries.filter_map(|entry| fs::read(entry.path().join("cmdline")).ok());
    let lines = lines.map(|line| String::from_utf8_lossy(&line).replace('\0', " "));
    lines.filter(|line| line.contains(&*dir.to_string_lossy())).collect()
}

/// Held by each test. A process that another thread starts keeps this one's listeners open until it runs its program.
static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

fn has_node() -> bool {
    let has_node = Path::new(MUSTER).with_file_name("muster-node").is_file()
        || std::env::var_os("MUSTER_BIN_DIR").is_some();
    if !has_node {
        eprintln!("skipped: there is no muster-node; `cargo build --workspace` builds it");
    }
    has_node
}

/// A port base whose ports for one node are free.
fn port_base() -> u16 {
    let is_free = |port| TcpListener::bind(("127.0.0.1", port)).is_ok();
    // Below the ports that the system gives to connections.
    let start = 26_000 + u16::try_from(std::process::id() % 300).unwrap() * 10;
    (start..31_000).step_by(10).find(|base| is_free(base + 1) && is_free(base + 1001)).unwrap()
}

#[test]
fn it_serves_until_interrupted_and_continues_with_its_state() {
    let _alone = ONE_AT_A_TIME.lock();
    if !has_node() {
        return;
    }
    let parent = tempfile::tempdir().unwrap();
    let dir = fs::canonicalize(parent.path()).unwrap().join("a folder");
    let base = port_base();
    let start = format!("--nodes 1 --port-base {base}");

    // A failed start leaves nothing, and other ports can be chosen then.
    let taken = TcpListener::bind(("127.0.0.1", base + 1)).unwrap();
    let refused = run(&dir, &format!("dev {start}"));
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");
    assert!(errors(&refused).contains(&format!("port {}", base + 1)), "{refused:?}");
    assert!(nodes_of(&dir).is_empty());
    drop(taken);

    let mut keys = Vec::new();
    for _ in 0..2 {
        let (foreground, reported) = DevProcess::start(&dir, &start);
        assert!(reported.contains("Functions run") && reported.contains("invoke hello"), "{reported}");
        keys.push(fs::read_to_string(dir.join("root.key")).unwrap());
        let mut invoke = muster(&dir);
        invoke.env("MUSTER_URL", format!("http://127.0.0.1:{}", base + 1));
        let answer =
            invoke.env("MUSTER_KEY_FILE", dir.join("root.key")).args(["invoke", "hello", "-d", "Ada"]);
        let answer = answer.output().unwrap();
        assert_eq!(String::from_utf8_lossy(&answer.stdout), "Hello, Ada!\n", "{answer:?}");

        let second = run(&dir, "dev");
        assert!(!second.status.success() && errors(&second).contains("runs already"), "{second:?}");
        assert!(run(&dir, "dev status").status.success());

        assert!(foreground.interrupt().success());
        assert_eq!(nodes_of(&dir), Vec::<String>::new());
    }
    assert_eq!(keys[0], keys[1], "the state is kept");
    assert!(run(&dir, "dev wipe").status.success());
    assert!(!dir.exists());

    // A cluster can still be ended after its files were damaged or deleted.
    assert!(run(&dir, &format!("dev up --engine process {start}")).status.success());
    fs::write(dir.join("settings"), "").unwrap();
    let damaged = run(&dir, "dev down");
    fs::rename(&dir, parent.path().join("deleted")).unwrap();
    assert!(run(&dir, "dev down").status.success());
    assert_eq!(nodes_of(&dir), Vec::<String>::new());
    assert!(errors(&damaged).contains("settings is missing or damaged"), "{damaged:?}");
}

#[test]
fn nodes_keep_no_files_of_the_caller_and_are_found_without_their_pid_file() {
    let _alone = ONE_AT_A_TIME.lock();
    if !has_node() {
        return;
    }
    let parent = tempfile::tempdir().unwrap();
    let (dir, base) = (fs::canonicalize(parent.path()).unwrap().join("state"), port_base());
    let inherited = dir.with_file_name("inherited");
    let script = format!(r#"exec "$0" dev --port-base {base} up --nodes 1 --engine process 7>"$1""#);
    let mut up = Command::new("sh");
    up.args(["-c", &script, MUSTER])
        .arg(&inherited)
        .env("MUSTER_LOCAL_DIR", &dir)
        .env("http_proxy", "http://127.0.0.1:9");
    let up = up.output().unwrap();
    let pid = fs::read_to_string(dir.join("node1.pid")).unwrap_or_else(|_| panic!("{up:?}"));
    let file = fs::read_link(format!("/proc/{}/fd/7", pid.trim())).ok();
    fs::remove_file(dir.join("node1.pid")).unwrap();
    assert!(run(&dir, "dev wipe").status.success());
    assert_eq!(nodes_of(&dir), Vec::<String>::new());
    assert_ne!(file, Some(inherited));
    let printed = String::from_utf8_lossy(&up.stdout);
    assert!(printed.contains(&format!("127.0.0.1:{}", base + 1)) && printed.contains("--noproxy"), "{up:?}");
}

#[test]
fn it_says_why_it_cannot_start() {
    let _alone = ONE_AT_A_TIME.lock();
    let parent = tempfile::tempdir().unwrap();
    let foreign = parent.path().join("home");
    fs::create_dir(&foreign).unwrap();
    fs::write(foreign.join("settings"), "theme=dark").unwrap();
    for command in ["dev", "dev up", "dev wipe"] {
        let refused = run(&foreign, command);
        assert_eq!(refused.status.code(), Some(1), "{refused:?}");
        assert!(errors(&refused).contains("not a local cluster's"), "{refused:?}");
    }
    assert!(foreign.join("settings").exists());

    let mut without_node = muster(&parent.path().join("new"));
    let refused = without_node.env("MUSTER_BIN_DIR", parent.path()).arg("dev").output().unwrap();
    assert!(!refused.status.success() && errors(&refused).contains("has no muster-node"), "{refused:?}");
    assert_eq!(run(&parent.path().join("new"), "dev up --nodes 0").status.code(), Some(2));
}
