//! The `muster` binary, run against a fake node: output, exit status and error messages.

mod apply;
mod apply_safety;
mod backup;
mod backup_s3;
mod credit;
#[path = "../../../../../client/tests/fake/mod.rs"]
mod fake;
mod first_hour;
mod functions;
mod help;
mod live;
mod logs;
mod newer_node;
mod nouns;
mod plans;
mod requests;
mod status;
mod tables;
mod versions;

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use fake::{ClosedPort, FakeNode, Reply};
use muster_client::api::ErrorCode;
use serde_json::json;
use tables::node;

const SECRET: &str = "mk_1_hunter2";

/// The result of a run.
struct Run {
    status: i32,
    stdout: String,
    stderr: String,
}

pub(crate) fn muster(url: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_muster"));
    for name in ["MUSTER_URL", "MUSTER_KEY", "MUSTER_KEY_FILE", "MUSTER_CA_FILE", "COLUMNS"] {
        command.env_remove(name);
    }
    // Ignore the saved logins of this machine's user.
    command.env("XDG_CONFIG_HOME", "/nonexistent");
    command.env("MUSTER_URL", url).stdin(Stdio::null());
    command
}

fn finish(command: &mut Command) -> Run {
    command.output().expect("the binary starts").into()
}

impl From<Output> for Run {
    fn from(output: Output) -> Self {
        let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
        let status = output.status.code().expect("no signal ended it");
        Run { status, stdout: text(output.stdout), stderr: text(output.stderr) }
    }
}

fn run(node: &FakeNode, line: &str) -> Run {
    finish(muster(&node.url).args(line.split_whitespace()))
}

fn run_with_input(node: &FakeNode, arguments: &[&str], input: &[u8]) -> Run {
    let mut command = muster(&node.url);
    let mut child = command
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary starts");
    child.stdin.take().expect("piped").write_all(input).expect("it reads its input");
    child.wait_with_output().expect("it ends").into()
}

#[test]
fn https_needs_a_trusted_authority() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let node = FakeNode::secured(dir.path(), |_, _| Reply::json(200, &json!([])));
    let made = rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).expect("a certificate");
    let other = dir.path().join("other.pem");
    fs::write(&other, made.cert.pem()).expect("written");
    let right = dir.path().join("cert.pem");
    let given = |file: &Path| format!("nodes --ca-file {}", file.display());
    let ran = run(&node, &given(&right));
    assert_eq!(ran.status, 0, "{}", ran.stderr);
    let ran = finish(muster(&node.url).arg("nodes").env("MUSTER_CA_FILE", &right));
    assert_eq!(ran.status, 0, "{}", ran.stderr);
    let answered = node.lines().len();
    for line in [given(&other), "nodes".to_owned()] {
        let ran = run(&node, &line);
        assert_eq!(ran.status, 1, "{line}");
        for text in ["certificate", "--ca-file"] {
            assert!(ran.stderr.contains(text), "{line}: {}", ran.stderr);
        }
    }
    let plain = finish(muster(&node.url.replace("https://", "http://")).arg("nodes"));
    assert!(plain.status == 1 && plain.stderr.contains("use https://"), "{}", plain.stderr);
    assert_eq!(node.lines().len(), answered, "no request may be sent to a node that is not trusted");
}

#[test]
fn failures_have_a_status_and_a_hint() {
    let refusing = FakeNode::new(|seen, _| match seen.target.as_str() {
        "/v1/nodes" => Reply::problem(401, "not authenticated", "`Authorization: Bearer mk_…` is missing"),
        "/v1/accounts/bob" => Reply::problem(403, "not allowed", "`alice` is not an admin"),
        "/v1/cluster" => {
            let subject = json!({"account": "alice", "role": "operator"});
            Reply::coded(ErrorCode::RoleRequired, &subject, "`alice` has the role `user`")
        }
        "/v1/functions/hello/logs" => Reply::coded(
            ErrorCode::NoGrant,
            &json!({"account": "alice", "function": "hello", "action": "manage"}),
            "no grant",
        ),
        _ => Reply::problem(409, "conflict", "it has live instances"),
    });
    let closed = ClosedPort::new();
    for (url, line, status, expected) in [
        (&refusing.url, "nodes", 1, &["list nodes", "MUSTER_KEY", "--key-file"][..]),
        (&refusing.url, "nodes --key mk_1_hunter2", 1, &["is missing"]),
        (&refusing.url, "accounts delete bob --yes", 1, &["account `bob`", "403", "only an administrator"]),
        (&refusing.url, "accounts delete bob", 2, &["cannot be undone", "--yes"]),
        (&refusing.url, "cluster remove 1", 2, &["remove node 1 permanently, add --yes"]),
        (&refusing.url, "cluster remove 1 --force", 2, &["unsaved writes to its volumes", "--yes"]),
        (&refusing.url, "logs hello", 1, &["`muster grant alice hello --action manage`"]),
        (&refusing.url, "cluster status", 1, &["`muster accounts role alice operator`"]),
        (&refusing.url, "logs hello --since 5", 2, &["unit is missing", "5m"]),
        (&refusing.url, "delete alpha", 1, &["function `alpha`", "it has live instances", "--force"]),
        (&closed.url, "nodes --key mk_1_hunter2", 1, &["list nodes", &closed.url, "refused", "MUSTER_URL"]),
        (&refusing.url, "nodes --url ftp://node", 2, &["ftp://node"]),
        (&refusing.url, "nodes --ca-file /nonexistent", 2, &["/nonexistent"]),
        (&refusing.url, "nodes --key-file /nonexistent", 2, &["/nonexistent"]),
        (&refusing.url, "nodes --timeout soon", 2, &["--timeout"]),
        (&refusing.url, "usage --from soon", 2, &["--from", "24h"]),
        (&refusing.url, "delete", 2, &["NAME"]),
        (&refusing.url, "frobnicate", 2, &["frobnicate"]),
    ] {
        let ran = finish(muster(url).args(line.split_whitespace()));
        assert_eq!((ran.status, ran.stdout.as_str()), (status, ""), "{line}: {}", ran.stderr);
        for text in expected {
            assert!(ran.stderr.contains(text), "{line} should print {text}: {}", ran.stderr);
        }
        assert!(!ran.stderr.contains("hunter2"), "{line}: {}", ran.stderr);
        assert!(!ran.stderr.contains('\u{1b}'), "no colour off a terminal: {}", ran.stderr);
    }
}

#[test]
fn keys_come_from_arguments_files_or_the_environment() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("a.key");
    fs::write(&file, "mk_file\n").expect("written");
    let path = file.to_str().expect("UTF-8");
    for (arguments, environment, want) in [
        (&[][..], &[][..], None),
        (&[], &[("MUSTER_KEY", "mk_env")], Some("Bearer mk_env")),
        (&[], &[("MUSTER_KEY_FILE", path)], Some("Bearer mk_file")),
        (&["--key-file", path], &[("MUSTER_KEY", "mk_env")], Some("Bearer mk_file")),
        (&["--key", SECRET], &[("MUSTER_KEY_FILE", path)], Some("Bearer mk_1_hunter2")),
        (&[], &[("MUSTER_KEY", ""), ("MUSTER_KEY_FILE", "")], None),
    ] {
        let node = node();
        let ran = finish(muster(&node.url).arg("nodes").args(arguments).envs(environment.iter().copied()));
        assert_eq!(ran.status, 0, "{}", ran.stderr);
        assert_eq!(node.seen()[0].header("authorization"), want, "{arguments:?} {environment:?}");
    }
    // The help text does not show the key from the environment, and errors do not quote an invalid key.
    let help = finish(muster("http://node").arg("--help").env("MUSTER_KEY", SECRET));
    assert!(help.status == 0 && !help.stdout.contains("hunter2"), "{}", help.stdout);
    let bad = finish(muster("http://node").args(["nodes", "--key", "mk_1 hunter2"]));
    assert!(bad.status == 2 && !bad.stderr.contains("hunter2"), "{}", bad.stderr);
}

#[test]
fn requests_fail_over_to_the_next_node() {
    let closed = ClosedPort::new();
    let node = node();
    let ran = finish(muster(&format!("{},{}", closed.url, node.url)).arg("functions"));
    assert!(ran.status == 0 && ran.stdout.contains("alpha"), "{}", ran.stderr);
}

#[test]
fn a_node_that_does_not_answer_leaves_time_for_the_next() {
    // The system accepts its connections, but nothing ever answers.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let hanging = format!("http://{}", listener.local_addr().expect("bound"));
    let node = node();
    let ran = finish(muster(&format!("{hanging},{}", node.url)).args(["functions", "--timeout", "12s"]));
    assert!(ran.status == 0 && ran.stdout.contains("alpha"), "{}", ran.stderr);
}

#[test]
fn a_lost_response_to_a_change_is_reported_as_uncertain() {
    let breaking = FakeNode::breaking();
    for (line, doubt) in [("accounts create bob", true), ("invoke alpha -d x", true), ("accounts", false)] {
        let ran = run(&breaking, line);
        assert_eq!(
            (ran.status, ran.stderr.contains("may have taken effect")),
            (1, doubt),
            "{line}: {}",
            ran.stderr
        );
    }
}

#[test]
fn completion_needs_no_cluster() {
    for shell in ["bash", "zsh", "fish"] {
        let ran = finish(muster("not a url").args(["completion", shell]));
        assert!(ran.status == 0 && ran.stdout.contains("COMPLETE"), "{shell}: {}", ran.stderr);
    }
}

#[test]
fn shells_complete_commands_and_names() {
    let node = node();
    for (url, words, expected) in [
        ("not a url", &["muster", "dec"][..], &["decisions"][..]),
        ("not a url", &["muster", "logs", "al"], &[]),
        (&node.url, &["muster", "logs", "al"], &["alpha"]),
        (&node.url, &["muster", "grant", ""], &["alice"]),
    ] {
        let mut command = muster(url);
        command.env("COMPLETE", "fish").arg("--").args(words);
        let ran = finish(&mut command);
        let found: Vec<&str> =
            ran.stdout.lines().map(|line| line.split('\t').next().unwrap_or_default()).collect();
        let names: Vec<&str> = found.into_iter().filter(|word| !word.starts_with('-')).collect();
        assert_eq!((ran.status, &names[..]), (0, expected), "{words:?}: {}", ran.stderr);
    }
}
