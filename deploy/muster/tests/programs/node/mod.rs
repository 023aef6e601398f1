//! The program `muster-node`: signals, log, core dumps, metrics, and its commands.

mod checks;
#[path = "../../../../../node/server/tests/node/common.rs"]
mod common;
mod hosts;
mod install;
mod prometheus;
mod proof;
mod recipe;

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Output, Stdio};

use anyhow::ensure;
use muster_client::Client;
use muster_testing::wait::until;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use common::configure;

const PROGRAM: &str = env!("CARGO_BIN_EXE_muster-node");

/// A cluster of one node in a separate process.
pub(crate) struct Fixture {
    process: Child,
    public: SocketAddr,
    dir: tempfile::TempDir,
}

impl Fixture {
    fn start(stderr: Stdio) -> Fixture {
        Fixture::with(stderr, "")
    }

    /// `more` continues the table `[http]`.
    fn with(stderr: Stdio, more: &str) -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let (file, public, _) = configure(dir.path(), "", more);
        let mut command = Command::new(PROGRAM);
        // In another folder, because relative paths must not depend on it.
        command.arg("--config").arg(file).current_dir("/");
        let process = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(stderr).spawn().unwrap();
        Fixture { process, public, dir }
    }

    /// A node that is ready, with its URL and the root key.
    #[tokio::main(flavor = "current_thread")]
    pub(crate) async fn serving() -> (Fixture, String, String) {
        let mut node = Fixture::start(Stdio::null());
        node.ready().await;
        let key = fs::read_to_string(node.dir.path().join("root.key")).unwrap();
        let url = format!("http://{}", node.public);
        (node, url, key)
    }

    fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(i32::try_from(self.process.id()).unwrap()), signal).unwrap();
    }

    fn client(&self, key: Option<&str>) -> Client {
        let key = key.map(|key| muster_client::Key::new(key).unwrap());
        Client::new([format!("http://{}", self.public)], key).unwrap()
    }

    async fn ready(&mut self) {
        let client = self.client(None);
        let ready = || {
            assert_eq!(self.process.try_wait().unwrap(), None, "the node ended");
            async { Ok(client.readyz().await?) }
        };
        until("the node is ready", ready).await.unwrap();
    }

    fn metrics(&self) -> String {
        let mut stream = TcpStream::connect(self.public).unwrap();
        let key = fs::read_to_string(self.dir.path().join("root.key")).unwrap();
        let headers = format!("host: node\r\nauthorization: Bearer {}\r\nconnection: close", key.trim());
        write!(stream, "GET /metrics HTTP/1.1\r\n{headers}\r\n\r\n").unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        let (head, text) = answer.split_once("\r\n\r\n").unwrap();
        assert!(head.starts_with("HTTP/1.1 200 "), "{head}");
        text.to_owned()
    }

    fn admin_key(&self) -> Output {
        let config = self.dir.path().join("node.toml");
        Command::new(PROGRAM).arg("admin-key").arg("--config").arg(config).output().unwrap()
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        let _ended = self.process.kill();
        let _reaped = self.process.wait();
    }
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_node_survives_other_signals_and_a_full_log_device() {
    let mut node = Fixture::start(File::create("/dev/full").unwrap().into());
    node.ready().await;
    for signal in [Signal::SIGHUP, Signal::SIGUSR1, Signal::SIGUSR2, Signal::SIGPIPE, Signal::SIGXFSZ] {
        node.signal(signal);
    }
    node.ready().await;
    let limits = fs::read_to_string(format!("/proc/{}/limits", node.process.id())).unwrap();
    let core = limits.lines().find(|line| line.starts_with("Max core file size")).unwrap();
    assert_eq!(core.split_whitespace().skip(4).take(2).collect::<Vec<_>>(), ["0", "0"], "{core}");
    // The second signal must not interrupt the orderly stop.
    node.signal(Signal::SIGTERM);
    node.signal(Signal::SIGTERM);
    assert_eq!(node.process.wait().unwrap().code(), Some(0));
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_new_cluster_has_the_newest_version_once_it_is_ready() {
    let mut node = Fixture::start(Stdio::null());
    node.ready().await;
    let metrics = node.metrics();
    let value = |name: &str| metrics.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    assert_eq!(value("muster_cluster_version "), value("muster_cluster_version_newest "));
    let key = fs::read_to_string(node.dir.path().join("root.key")).unwrap();
    let audit = node.client(Some(key.trim())).audit(None, None).await.unwrap();
    assert_eq!(audit[0].action, "cluster.create");
    assert!(audit.iter().all(|record| record.action != "cluster.version"), "{audit:?}");
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn readiness_waits_for_the_registration_but_not_for_an_engine_that_stays_away() {
    let mut node = Fixture::start(Stdio::null());
    node.ready().await;
    node.client(None).engine_readyz().await.unwrap();

    let mut node = Fixture::with(Stdio::null(), "[engine]\nkind = \"docker\"\ndocker_socket = \"/dev/null\"");
    let registering = || async {
        let mut stream = TcpStream::connect(node.public)?;
        stream.write_all(b"GET /readyz HTTP/1.1\r\nhost: node\r\nconnection: close\r\n\r\n")?;
        let response = std::io::read_to_string(stream)?;
        ensure!(response.starts_with("HTTP/1.1 503 ") && response.contains("not registered"), "{response}");
        Ok(())
    };
    until("the node lacks only its registration", registering).await.unwrap();
    node.ready().await;
    assert_eq!(node.client(None).engine_readyz().await.unwrap_err().status(), Some(503));
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn admin_key_makes_a_working_key_while_the_node_runs() {
    let mut node = Fixture::start(Stdio::null());
    node.ready().await;
    assert!(node.dir.path().join("root.key").exists(), "the root key exists once the node is ready");
    let output = node.admin_key();
    let key = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let keys = node.client(Some(key.trim())).keys("root").await.unwrap();
    assert_eq!(keys.len(), 2);
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn metrics_are_valid_and_count_each_function() {
    let mut node = Fixture::start(Stdio::null());
    node.ready().await;
    let key = fs::read_to_string(node.dir.path().join("root.key")).unwrap();
    let client = node.client(Some(key.trim()));
    let spec = serde_json::json!({ "command": ["sleep", "60"], "timeout_ms": 100 });
    client.put_function("late", &serde_json::from_value(spec).unwrap()).await.unwrap();
    let request = muster_client::Request::new(http::Method::GET, muster_client::Body::empty());
    let error = client.invoke("late", request).await.unwrap_err();
    assert_eq!(error.status(), Some(504), "{error}");
    let spec = serde_json::json!({
        "command": ["sleep", "60"], "timeout_ms": 100, "startup_timeout_ms": 1000, "retry": { "attempts": 1 }
    });
    client.put_function("background", &serde_json::from_value(spec).unwrap()).await.unwrap();
    let request = muster_client::Request::new(http::Method::GET, muster_client::Body::empty());
    let call = client.invoke_async("background", request).await.unwrap();
    let dead = || async {
        ensure!(client.invocation(&call).await.unwrap().state == muster_client::api::CallState::Dead);
        Ok(())
    };
    until("the invocation is a dead letter", dead).await.unwrap();

    let samples = prometheus::parse(&node.metrics());
    let value = |name: &str, labels: &[(&str, &str)]| {
        let labels = labels.iter().map(|(label, value)| ((*label).to_owned(), (*value).to_owned())).collect();
        samples.get(&(name.to_owned(), labels)).copied()
    };
    let late = ("function", "late");
    for (name, labels, want) in [
        ("muster_function_invocations_total", &[late, ("code", "504")][..], Some(1.0)),
        ("muster_function_duration_seconds_count", &[late], Some(1.0)),
        ("muster_function_duration_seconds_bucket", &[late, ("le", "0.05")], Some(0.0)),
        ("muster_function_queue_wait_seconds_count", &[late], Some(1.0)),
        ("muster_function_requests_waiting", &[late], Some(0.0)),
        ("muster_function_cold_starts_total", &[late], Some(0.0)),
        ("muster_function_cold_starts_total", &[("function", "(other)")], Some(0.0)),
        ("muster_functions", &[], Some(2.0)),
        ("muster_calls_waiting", &[], Some(0.0)),
        ("muster_calls_running", &[], Some(0.0)),
        ("muster_calls_dead", &[], Some(1.0)),
        ("muster_calls_late_seconds", &[], Some(0.0)),
        ("muster_call_attempts_total", &[("next", "dead")], Some(1.0)),
        ("muster_call_attempts_total", &[("next", "retried")], Some(0.0)),
    ] {
        assert_eq!(value(name, labels), want, "{name} {labels:?}");
    }
    // The async attempt ends with its deadline or with the failed launch, whichever comes first.
    let outcomes = samples.iter().filter(|((name, _), _)| name == "muster_invocations_total");
    assert_eq!(outcomes.map(|(_, count)| count).sum::<f64>(), 2.0);
    assert!(value("muster_invocations_total", &[("outcome", "deadline")]) >= Some(1.0));
}
