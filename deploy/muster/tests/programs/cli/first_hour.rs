//! What a new user types: `login`, `deploy` in a folder, and names with typing errors.

use std::fs;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use muster_client::api::ErrorCode;
use serde_json::{Value, json};

use crate::cli::fake::{self, FakeNode, Reply};
use crate::cli::tables::node;
use crate::cli::{finish, muster, run_with_input};

/// Accepts one key.
fn guarded(key: &'static str) -> FakeNode {
    FakeNode::new(move |seen, _| {
        if seen.header("authorization") == Some(&format!("Bearer {key}")) {
            Reply::json(200, &json!([fake::function("alpha", 3)]))
        } else {
            Reply::problem(401, "not authenticated", "the key is unknown")
        }
    })
}

#[test]
fn login_keeps_each_key_for_its_cluster() {
    let home = tempfile::tempdir().unwrap();
    let one = guarded("mk_one");
    let two = guarded("mk_two");
    let muster = |arguments: &[&str], input: &str| {
        let file = home.path().join("input");
        fs::write(&file, input).unwrap();
        let mut command = muster("");
        command.env("XDG_CONFIG_HOME", home.path()).stdin(fs::File::open(&file).unwrap());
        finish(command.args(arguments))
    };
    assert_eq!(muster(&["login", &one.url], "mk_wrong\n").status, 1);
    assert_eq!(muster(&["login", &one.url], "").status, 2);
    let saved = home.path().join("muster/logins.toml");
    assert!(!saved.exists(), "a refused key is not saved");

    for (url, key, name) in [(&one.url, "mk_one", "default"), (&two.url, "mk_two", "other")] {
        let ran = muster(&["login", url, "--name", name], key);
        assert!(ran.status == 0 && !(ran.stderr + &ran.stdout).contains("mk_"), "the key is shown");
    }
    assert_eq!(fs::metadata(&saved).unwrap().permissions().mode() & 0o777, 0o600);
    for (arguments, status) in [
        (&["functions"][..], 0),
        (&["functions", "--cluster", "default"], 0),
        (&["functions", "--url", &one.url], 0),
        (&["functions", "--key", "mk_wrong"], 1),
        (&["functions", "--cluster", "defautl"], 2),
        (&["login", "--name", "default"], 0),
        (&["functions"], 0),
        (&["logout"], 0),
        (&["functions", "--cluster", "other"], 0),
    ] {
        let ran = muster(arguments, "");
        assert_eq!(ran.status, status, "{arguments:?}: {}", ran.stderr);
    }
    assert_eq!(muster(&["login", "--print-key", "--cluster", "other"], "").stdout, "mk_two\n");
    // The key of one cluster is never sent to another.
    let other = node();
    assert_eq!(muster(&["functions", "--url", &other.url], "").status, 0);
    assert_eq!(other.seen()[0].header("authorization"), None);
    let listed: Value = serde_json::from_str(&muster(&["login", "-o", "json"], "").stdout).unwrap();
    assert_eq!(listed, json!([{"name": "other", "urls": [two.url], "current": false}]));

    // Logins at the same time all reach the file, even if it is a symbolic link.
    let target = home.path().join("dotfile.toml");
    fs::rename(&saved, &target).unwrap();
    std::os::unix::fs::symlink(&target, &saved).unwrap();
    std::thread::scope(|scope| {
        for name in ["a", "b", "c", "d", "e", "f"] {
            let arguments = ["login", &one.url, "--key", "mk_one", "--name", name];
            scope.spawn(move || assert_eq!(muster(&arguments, "").status, 0));
        }
    });
    assert_eq!(fs::read_to_string(&target).unwrap().matches("mk_one").count(), 6);
}

#[test]
fn deploy_finds_the_file_and_says_what_changed() {
    let folder = tempfile::tempdir().unwrap();
    let node = FakeNode::new(|seen, _| {
        let mut function = fake::function("alpha", 3);
        function["spec"]["package"] = "sha256:1".into();
        match (seen.method.as_str(), seen.target.as_str()) {
            ("POST", "/v1/tickets") => Reply::json(200, &json!({"id": 1, "account": "root"})),
            ("GET", "/v1/functions/alpha") => Reply::json(200, &function),
            ("PUT", "/v1/functions/alpha") if seen.json()["memory_mb"] == 0 => Reply::coded(
                ErrorCode::InvalidField,
                &json!({"field": "memory_mb"}),
                "`memory_mb`: must be between 1 and 9",
            ),
            ("PUT", "/v1/functions/alpha") => {
                function["version"] = if seen.json()["memory_mb"] == 64 { 4 } else { 3 }.into();
                Reply::json(200, &function)
            }
            _ => Reply::problem(404, "not found", "no"),
        }
    });
    let deploy = |dir: &Path, arguments: &[&str]| {
        finish(muster(&node.url).current_dir(dir).env("SECRET", "s").arg("deploy").args(arguments))
    };
    let inner = folder.path().join("hello");
    fs::create_dir(&inner).unwrap();
    fs::write(inner.join("function.toml"), "name = 'alpha'\nimage = 'muster/alpha:latest'\n").unwrap();
    fs::write(folder.path().join("big.toml"), "name = 'alpha'\nmemory_mb = 64\n").unwrap();
    fs::write(folder.path().join("bad.toml"), "name = 'alpha'\n\nmemory_mb = 0\n").unwrap();
    for (dir, arguments, status, reported) in [
        (&*inner, &[][..], 0, "`alpha` is unchanged, version 3"),
        (folder.path(), &["hello"], 0, "unchanged"),
        (folder.path(), &["hello/function.toml", "--env", "A=b=c", "-e", "SECRET"], 0, "unchanged"),
        (folder.path(), &["-f", "big.toml"], 0, "deployed, version 4"),
        (folder.path(), &["bad.toml"], 1, "bad.toml, line 3"),
        (folder.path(), &[], 2, "there is no function.toml in this directory"),
        (folder.path(), &["big"], 2, "did you mean big.toml?"),
        (folder.path(), &["hello", "--env", "NOT_SET_HERE"], 2, "NAME=VALUE"),
    ] {
        let ran = deploy(dir, arguments);
        assert_eq!(ran.status, status, "{arguments:?}: {}", ran.stderr);
        assert!(ran.stderr.contains(reported), "{arguments:?}: {}", ran.stderr);
    }
    let sent: Vec<Value> =
        node.seen().iter().filter(|seen| seen.method == "PUT").map(|seen| seen.json()).collect();
    assert!(sent.iter().all(|spec| spec["package"] == "sha256:1"), "a package is kept: {sent:?}");
    assert_eq!(sent[2]["env"], json!({"A": "b=c", "SECRET": "s"}));
}

#[test]
fn names_with_typing_errors_are_recognized() {
    let node = FakeNode::new(move |seen, _| match seen.target.as_str() {
        "/v1/functions" => Reply::json(200, &json!([fake::function("alpha", 3)])),
        "/v1/accounts" => Reply::json(200, &json!([fake::account("alice")])),
        "/v1/accounts/alice" => Reply::json(200, &fake::account("alice")),
        "/v1/accounts/alcie" => Reply::coded(ErrorCode::NoAccount, &json!({"account": "alcie"}), "missing"),
        "/v1/accounts/alice/grants/alhpa" => {
            Reply::json(200, &json!({"pattern": "alhpa", "actions": ["invoke"]}))
        }
        _ => Reply::coded(ErrorCode::NoFunction, &json!({"function": "alhpa"}), "missing"),
    });
    for (line, status, reported) in [
        ("functions alhpa", 1, "did you mean `alpha`?"),
        ("invoke alhpa", 1, "did you mean `alpha`?"),
        ("accounts show alcie", 1, "did you mean `alice`?"),
        ("grant alice alhpa", 0, "did you mean `alpha`?"),
        ("deplyo", 2, "deploy"),
    ] {
        let ran = finish(muster(&node.url).args(line.split_whitespace()));
        assert!(ran.status == status && ran.stderr.contains(reported), "{line}: {}", ran.stderr);
    }
    let plain = node.url.replace("http://", "https://");
    let ran = finish(muster(&plain).arg("functions"));
    assert!(ran.status == 1 && ran.stderr.contains("does not speak TLS"), "{}", ran.stderr);
}

#[test]
fn an_account_can_be_created_with_grants_and_a_key() {
    let folder = tempfile::tempdir().unwrap();
    let node = node();
    let file = folder.path().join("alice.key");
    let create = || {
        let line = ["accounts", "create", "alice", "--grant", "al*", "--key-file"];
        finish(muster(&node.url).args(line).arg(&file))
    };
    let ran = create();
    assert_eq!(ran.status, 0, "{}", ran.stderr);
    assert_eq!(fs::read_to_string(&file).unwrap(), "mk_00ff_new\n");
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(!(ran.stdout + &ran.stderr).contains("mk_00ff"), "the key is shown");
    let wanted = ["POST /v1/accounts", "PUT /v1/accounts/alice/grants/al*", "POST /v1/accounts/alice/keys"];
    assert_eq!(node.lines()[..3], wanted);
    // Now the file exists, so it is the caller's own key.
    assert_eq!(create().status, 0);
    assert_eq!(node.seen().last().unwrap().header("authorization"), Some("Bearer mk_00ff_new"));
}

#[test]
fn an_image_archive_comes_from_standard_input() {
    let manifest = br#"[{"RepoTags": ["muster/alpha:latest"]}]"#;
    let mut archive = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_size(manifest.len() as u64);
    header.set_cksum();
    archive.append_data(&mut header, "manifest.json", &manifest[..]).unwrap();
    let archive = archive.into_inner().unwrap();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("alpha.toml");
    fs::write(&file, "name = 'alpha'\n").unwrap();
    let node = FakeNode::new(|seen, _| match (seen.method.as_str(), seen.target.as_str()) {
        ("PUT", "/v1/functions/alpha") => Reply::json(201, &fake::function("alpha", 1)),
        ("PUT", package) if package.starts_with("/v1/packages/sha256:") => Reply::json(
            201,
            &json!({"digest": "sha256:1", "bytes": 1, "unpacked_bytes": 1, "stored_at": fake::THEN, "functions": []}),
        ),
        ("POST", "/v1/tickets") => Reply::json(200, &json!({"id": 1, "account": "root"})),
        ("GET", "/v1/platform") => Reply::json(200, &json!({"architecture": "x86_64"})),
        _ => Reply::problem(404, "not found", "no"),
    });
    let path = file.to_str().unwrap();
    let ran = run_with_input(&node, &["deploy", path, "--image-archive", "-"], &archive);
    assert_eq!(ran.status, 0, "{}", ran.stderr);
    let seen = node.seen();
    let sent = |start: &str| seen.iter().find(|seen| seen.line().starts_with(start)).expect(start);
    assert_eq!(sent("PUT /v1/packages/").body, archive);
    let spec = sent("PUT /v1/functions/alpha").json();
    assert_eq!(spec["image"], "muster/alpha:latest");
    assert!(
        spec["package"].as_str().is_some_and(|digest| sent("PUT /v1/packages/").target.ends_with(digest))
    );
}

#[test]
fn top_once_reports_the_recent_requests() {
    let totals = json!({"requests": 5000, "failures": 0, "cold_starts": 0, "p50_ms": 5.0, "p99_ms": 5.0});
    let recent = json!({"seconds": 10.0, "totals": totals, "nodes": [], "missing_nodes": [],
        "functions": [{"function": "alpha", "waiting": 4, "totals": totals}]});
    let node = FakeNode::new(move |seen, _| match seen.target.split('?').next() {
        Some("/v1/nodes") => Reply::json(
            200,
            &json!([{"id": 1, "address": "n1:8081", "peer_address": "n1:9081", "condition": "ready", "reason": "",
                "changed_at": fake::THEN, "incarnation": 1, "engines": ["process"], "labels": {}, "version": "0.1.0",
                "capacity": {"memory_mb": 1024, "cpu_millis": 2000}, "cpu_overcommit": 1,
                "reserved": {"memory_mb": 256, "cpu_millis": 1500}, "instances": 2}]),
        ),
        Some("/v1/functions") => Reply::json(200, &json!([fake::function("alpha", 3)])),
        Some("/v1/instances" | "/v1/decisions") => Reply::json(200, &json!([])),
        Some("/v1/series/totals") => Reply::json(200, &recent),
        _ => Reply::problem(404, "not found", "no"),
    });
    let ran = finish(muster(&node.url).args(["top", "--once"]));
    assert_eq!(ran.status, 0, "{}", ran.stderr);
    let row = ran.stdout.lines().find(|line| line.starts_with("alpha")).expect("a row of alpha");
    let cells: Vec<&str> = row.split_whitespace().collect();
    assert_eq!(cells[1..], ["500.0", "-", "5", "ms", "5", "ms", "4", "2", "1", "ok"], "{row}");
    assert!(ran.stdout.lines().all(|line| line.chars().count() <= 80), "{}", ran.stdout);
    let report: Value =
        serde_json::from_str(&finish(muster(&node.url).args(["top", "-o", "json"])).stdout).expect("JSON");
    assert_eq!(
        (&report["functions"][0]["waiting"], &report["nodes"][0]["instances"]),
        (&json!(4), &json!(2))
    );

    // With a terminal only for its output, it cannot read keys, so it prints one sample too.
    let terminal = nix::pty::openpty(None, None).expect("a terminal");
    let status = muster(&node.url).arg("top").stdout(terminal.slave).status().expect("the binary starts");
    let mut shown = Vec::new();
    // A terminal reports its end as an error.
    let _end = fs::File::from(terminal.master).read_to_end(&mut shown);
    let shown = String::from_utf8_lossy(&shown);
    assert!(status.success() && shown.contains("alpha"), "{shown}");
}
