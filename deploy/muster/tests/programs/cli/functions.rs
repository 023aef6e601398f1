//! `muster deploy`, `invoke` and `bench`.

use std::fs;
use std::io::Read;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use serde_json::{Value, json};

use crate::cli::fake::{self, ClosedPort, FakeNode, Reply};
use crate::cli::tables::{node, reply};
use crate::cli::{finish, muster, run, run_with_input};

#[test]
fn deploy_reads_function_files() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = node();
    let deploy = |file: &Path| finish(muster(&node.url).args(["deploy", "--wait", "-f"]).arg(file));
    let toml = folder.path().join("alpha.toml");
    fs::write(&toml, "name = 'alpha'\nimage = 'muster/alpha:latest'\n[scaling]\nmax = 3\n").expect("written");
    let ran = deploy(&toml);
    assert_eq!(ran.status, 0, "{}", ran.stderr);
    let (warning, rest) = ran.stderr.split_once('\n').expect("two lines");
    assert!(warning.ends_with("the nodes are too old to tell"), "{}", ran.stderr);
    assert!(rest.starts_with("function `alpha` deployed, version 1"), "{}", ran.stderr);
    assert!(ran.stdout.contains("alpha"), "{}", ran.stdout);
    let seen = node.seen();
    let put = seen.iter().find(|seen| seen.line() == "PUT /v1/functions/alpha").expect("it deploys");
    assert_eq!(put.header("content-type"), Some("application/json"));
    let sent = put.json();
    assert_eq!((&sent["image"], &sent["scaling"]["max"]), (&json!("muster/alpha:latest"), &json!(3)));
    assert!(sent.get("name").is_none(), "{sent}");

    let input = b"name = 'alpha'\ncommand = ['./alpha']\n";
    assert_eq!(run_with_input(&node, &["deploy", "-f", "-"], input).status, 0);

    // Errors in a file are found before anything is sent.
    let requests = node.lines().len();
    for (file, text, named) in [
        ("typo.toml", "name = 'alpha'\nimage = 'a'\nmemory = 1\n", "`memory`"),
        ("kind.toml", "name = 'alpha'\nimage = 'a'\n[scaling]\nmax = 'many'\n", "`scaling.max`"),
        ("kind.json", r#"{"name": "alpha", "image": "a", "port": -1}"#, "`port`"),
    ] {
        let path = folder.path().join(file);
        fs::write(&path, text).expect("written");
        let ran = deploy(&path);
        assert_eq!((ran.status, ran.stdout.as_str()), (2, ""), "{file}");
        assert!(ran.stderr.contains(named) && ran.stderr.contains(file), "{file}: {}", ran.stderr);
    }
    let ran = deploy(&folder.path().join("absent.toml"));
    assert!(ran.status == 2 && ran.stderr.contains("absent.toml"), "{}", ran.stderr);
    assert_eq!(node.lines().len(), requests);

    // Only the cluster knows whether the function has an image already.
    let missing = run_with_input(&node, &["deploy", "-"], b"name = 'other'\n");
    assert!(missing.status == 2 && missing.stderr.contains("`image`"), "{}", missing.stderr);
    assert!(!node.lines().iter().any(|line| line == "PUT /v1/functions/other"));
}

fn echo() -> FakeNode {
    FakeNode::new(|seen, _| {
        let reply = match seen.target.as_str() {
            "/function/alpha/teapot" => Reply::raw(418, "short and stout"),
            "/function/full" => {
                return Reply::invocation_problem(429, "Queue full", "1000 requests wait", "not_started");
            }
            _ => Reply::raw(200, seen.body.to_vec()),
        };
        reply
            .with("muster-invocation-id", "inv-9")
            .with("muster-node", "2")
            .with("muster-instance", "i-7")
            .with("muster-cold-start", "true")
    })
}

#[test]
fn invoke_sends_data_from_arguments_files_and_stdin() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("data.json");
    fs::write(&file, r#"{"args":{}}"#).expect("written");
    let at_file = format!("@{}", file.display());
    // Longer than READ_AHEAD, so it is streamed. Not JSON, so there is no `Content-Type`.
    let long = "x\n".repeat(1024 * 1024);
    for (data, input, want, kind) in [
        ("plain", "", "plain", None),
        (r#"{"a":1}"#, "", r#"{"a":1}"#, Some("application/json")),
        ("-5", "", "-5", Some("application/json")),
        (&at_file, "", r#"{"args":{}}"#, Some("application/json")),
        ("-", "from stdin\n", "from stdin\n", None),
        ("-", long.as_str(), long.as_str(), None),
    ] {
        let node = echo();
        let ran = run_with_input(&node, &["invoke", "alpha", "-d", data], input.as_bytes());
        assert!(ran.status == 0 && ran.stdout == want, "{data}: {} {}", ran.status, ran.stderr);
        let seen = &node.seen()[0];
        assert_eq!(seen.line(), "POST /function/alpha", "{data}");
        assert_eq!(seen.header("content-type"), kind, "{data}");
        assert_eq!(seen.header("transfer-encoding").is_some(), want == long, "{data}");
        assert_eq!(ran.stderr, "", "{data}");
    }
}

#[test]
fn invoke_sends_method_path_and_headers() {
    let node = echo();
    let ran = finish(muster(&node.url).args([
        "invoke", "alpha", "-X", "PUT", "--path", "/a?b=c", "-H", "x-one: 1", "-H", "X-Two:2", "-d", "hi",
        "-i",
    ]));
    assert_eq!((ran.status, ran.stdout.as_str()), (0, "hi"), "{}", ran.stderr);
    assert_eq!(ran.stderr, "status 200, invocation inv-9, node 2, instance i-7, cold start\n");
    let seen = &node.seen()[0];
    assert_eq!(seen.line(), "PUT /function/alpha/a?b=c");
    assert_eq!((seen.header("x-one"), seen.header("x-two")), (Some("1"), Some("2")));

    let node = echo();
    assert_eq!(run(&node, "invoke alpha").status, 0);
    assert_eq!(node.lines(), ["GET /function/alpha"]);
}

#[test]
fn invoke_reports_failures() {
    let node = echo();
    let ran = run(&node, "invoke alpha --path /teapot");
    assert_eq!((ran.status, ran.stdout.as_str()), (1, "short and stout"));
    assert!(ran.stderr.contains("`alpha` returned 418"), "{}", ran.stderr);

    let ran = run(&node, "invoke full -d x");
    assert_eq!((ran.status, ran.stdout.as_str()), (1, ""));
    for reported in ["`full`", "Queue full (429)", "1000 requests wait", "safe to retry"] {
        assert!(ran.stderr.contains(reported), "{reported}: {}", ran.stderr);
    }

    let ran = run(&node, "invoke alpha --path /../beta");
    assert!(ran.status == 2 && ran.stderr.contains("/../beta"), "{}", ran.stderr);
}

#[test]
fn a_closed_stdout_ends_the_command_silently() {
    let node = FakeNode::new(|_, _| Reply::raw(200, vec![b'x'; 32 * 1024 * 1024]));
    let mut child = muster(&node.url)
        .args(["invoke", "alpha"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary starts");
    let mut first = [0; 1];
    let mut stdout = child.stdout.take().expect("piped");
    stdout.read_exact(&mut first).expect("it prints");
    drop(stdout);
    let output = child.wait_with_output().expect("it ends");
    assert_eq!((output.status.code(), String::from_utf8_lossy(&output.stderr).as_ref()), (Some(0), ""));
}

#[test]
fn bench_counts_all_responses() {
    let node = FakeNode::new(|_, before| match before % 4 {
        3 => Reply::invocation_problem(429, "Queue full", "1000 requests wait", "not_started"),
        _ => Reply::raw(200, "ok").with("muster-cold-start", if before == 0 { "true" } else { "false" }),
    });
    let ran = run(&node, "bench alpha -n 40 -c 4 -d hello -o json");
    let report: Value = serde_json::from_str(&ran.stdout).expect("JSON");
    assert_eq!(ran.status, 0, "{}", ran.stderr);
    assert_eq!((&report["requests"], &report["cold_starts"]), (&json!(40), &json!(1)));
    assert_eq!(report["by_status"], json!({"200": 30, "429": 10}));
    let latency = |name: &str| report[name].as_u64().expect(name);
    assert!(0 < latency("p50_us") && latency("p50_us") <= latency("p99_us"), "{report}");
    assert!(latency("p99_us") <= latency("max_us"), "{report}");
    assert!(node.seen().iter().all(|seen| seen.line() == "POST /function/alpha" && seen.body == "hello"));

    let closed = ClosedPort::new();
    let ran = finish(muster(&closed.url).args(["bench", "alpha", "-n", "2"]).env("LC_ALL", "C.UTF-8"));
    assert!(ran.status == 1 && ran.stderr.contains("cannot connect to any node"), "{}", ran.stderr);
    assert!(ran.stdout.contains("2 × none"), "{}", ran.stdout);
}

#[test]
#[ignore = "left to .ci/full: measures latencies in real time"]
fn a_stall_delays_every_request_of_the_open_loop() {
    const STALL: Duration = Duration::from_millis(400);
    let node = || {
        // The fake node has one thread, so this stalls all of its requests.
        FakeNode::new(|_, before| {
            if before == 60 {
                std::thread::sleep(STALL);
            }
            Reply::raw(200, "ok")
        })
    };
    for (options, p90_is_slow, not_started) in [
        ("--rate 200", true, false),
        // Most requests during the stall find no free connection.
        ("--rate 200 -c 2", false, true),
        // The same requests one after the other: only one of them is slow.
        ("", false, false),
    ] {
        let ran = run(&node(), &format!("bench alpha -n 200 {options} -o json"));
        assert_eq!(ran.status, 0, "{options}: {}", ran.stderr);
        let report: Value = serde_json::from_str(&ran.stdout).expect("JSON");
        let count = |name: &str| report[name].as_u64().expect(name);
        assert_eq!(count("requests") + count("not_started"), 200, "{options}: {report}");
        assert_eq!(count("not_started") > 20, not_started, "{options}: {report}");
        assert_eq!(count("p90_us") > 100_000, p90_is_slow, "{options}: {report}");
        assert!(count("max_us") > 300_000, "{options}: {report}");
        let buckets = report["histogram"].as_array().expect("a list");
        let requests: u64 = buckets.iter().filter_map(|bucket| bucket["requests"].as_u64()).sum();
        assert_eq!(requests, count("requests"), "{options}: {report}");
    }
}

#[test]
fn bench_uses_unicode_only_in_a_utf8_locale() {
    let node = FakeNode::new(|_, _| Reply::raw(200, "ok"));
    for (locale, bar) in [("C", "  ##"), ("C.UTF-8", "  ██")] {
        let line = ["bench", "alpha", "--rate", "100", "--warm-up", "100ms", "--duration", "200ms"];
        let ran = finish(muster(&node.url).args(line).env("LC_ALL", locale));
        assert!(ran.status == 0 && ran.stdout.contains("20 in "), "{}{}", ran.stdout, ran.stderr);
        assert!(ran.stdout.contains(bar) && ran.stdout.is_ascii() == (locale == "C"), "{}", ran.stdout);
    }
    assert_eq!(node.seen().len(), 60, "requests of the warm-up are sent too");
}

#[test]
fn redrive_goes_oldest_first_and_reports_what_is_refused() {
    let dead = |id: &str, second: u8| {
        json!({"id": id, "function": "alpha", "account": "alice", "state": "dead", "cause": "async", "attempts": 3,
            "run_ms": 1, "accepted_at": format!("2020-01-02T03:04:0{second}.000Z"), "deliveries": []})
    };
    let node = FakeNode::new(move |seen, earlier| match (seen.method.as_str(), earlier) {
        ("GET", 0) => Reply::json(200, &json!([dead("a", 3), dead("c", 2)])),
        ("GET", 1) => Reply::json(200, &json!([dead("b", 1)])),
        ("GET", _) => Reply::json(200, &json!([])),
        _ if seen.target.contains("/c/") => Reply::problem(409, "Conflict", "its function was deleted"),
        _ => Reply::json(202, &dead("a", 3)),
    });
    let ran = run(&node, "redrive alpha");
    assert_eq!(node.lines()[3..], ["b", "c", "a"].map(|id| format!("POST /v1/invocations/{id}/redrive")));
    assert_eq!(ran.status, 1, "{}", ran.stderr);
    for part in ["2 dead letters of `alpha` will be retried", "1 of the 3", "its function was deleted"] {
        assert!(ran.stderr.contains(part), "{}", ran.stderr);
    }
}

#[test]
fn redrive_fails_for_an_unknown_function() {
    let node = node();
    let known = run(&node, "redrive alpha");
    assert!(known.status == 0 && known.stderr.starts_with("0 dead"), "{}", known.stderr);
    let unknown = run(&node, "redrive nonsense");
    assert!(
        unknown.status == 1 && unknown.stderr.contains("there is no `/v1/functions/nonsense`"),
        "{}",
        unknown.stderr
    );
}

#[test]
fn deploy_shows_the_instance_that_it_has_waited_for() {
    // The instance becomes ready between the request for the function and that for its instances.
    let node = FakeNode::new(|seen, _| match seen.target.as_str() {
        "/v1/functions/alpha" => {
            let mut function = fake::function("alpha", 3);
            function["instances"] = json!({"launching": 1, "ready": 0, "draining": 0});
            Reply::json(200, &function)
        }
        _ => reply(seen),
    });
    let ran = run_with_input(&node, &["deploy", "-", "--wait", "-o", "json"], b"name = 'alpha'\nimage = 'a'");
    let shown: Value = serde_json::from_str(&ran.stdout).expect("JSON");
    assert_eq!(shown["instances"], json!({"launching": 0, "ready": 1, "draining": 0}), "{}", ran.stderr);
}
