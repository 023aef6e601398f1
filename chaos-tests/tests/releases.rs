//! Stores and backups that earlier releases wrote. `chaos-tests/releases/record.py` makes them with a release's binaries.

mod host;
mod three_nodes;
mod version_10;
mod version_18;
mod version_19;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::ensure;
use http::Method;
use muster_testing::wait::until;
use serde_json::{Value, json};

use host::Host;

/// The stores from 3cc5843 on have what their cluster versions add under each of these names.
const PLACES: [&str; 2] = ["in-snapshot", "in-log"];
/// The stores from 75e0889 on have these in settings, in output, and in decisions that name another function.
const PRIVATE_WORDS: [&str; 6] = ["confidential", "TOKEN", "sesame", "hunter2", "-giver", "-taker"];

#[test]
async fn a_store_of_3cc5843_opens() {
    opens_3cc5843(Host::of("3cc5843", "version-7").await).await;
}

#[test]
#[ignore = "left to .ci/full: keeps its nodes busy for a long time"]
async fn a_backup_of_3cc5843_restores() {
    let host = Host::of("3cc5843", "version-7").await;
    host.restore(&[]);
    opens_3cc5843(host).await;
}

#[test]
async fn a_backup_of_3cc5843_with_a_sleeping_instance_restores() {
    let mut host = Host::of("3cc5843", "asleep").await;
    host.restore(&[]);
    host.start().await;
    has_everything(&host).await;
    has_versions_5_to_7(&host).await;
}

#[test]
async fn a_store_of_d51ae4f_opens() {
    let mut host = Host::of("d51ae4f", "version-1").await;
    host.start().await;
    has_everything(&host).await;
    runs_secrets_and_aliases(&host).await;
    runs_waiting_invocations(&mut host).await;
}

#[test]
async fn a_backup_of_d51ae4f_restores() {
    let mut host = Host::of("d51ae4f", "version-1").await;
    host.restore(&[]);
    // d51ae4f left large requests and unused packages out of its backups.
    let lost = format!("/v1/invocations/{}", host.golden["large"].as_str().unwrap());
    host.golden["responses"][&lost] = json!({ "function": "later", "state": "dead" });
    let unused = host.golden["responses"]["/v1/functions/packaged/versions"][2]["spec"]["package"].clone();
    let packages = host.golden["responses"]["/v1/packages"].as_array_mut().unwrap();
    packages.retain(|package| package["digest"] != unused);
    host.start().await;
    has_everything(&host).await;
    runs_secrets_and_aliases(&host).await;
}

/// Its cluster version has no pause.
#[test]
async fn a_backup_of_d51ae4f_restores_paused() {
    let mut host = Host::of("d51ae4f", "version-1").await;
    host.restore(&["--paused"]);
    host.start().await;
    assert_eq!(host.get("/v1/cluster").await.unwrap()["paused"], true);
}

#[test]
async fn a_store_and_a_backup_of_fa31001e_open() {
    for from_backup in [false, true] {
        let mut host = Host::of("fa31001e", "version-4").await;
        if from_backup {
            host.restore(&[]);
        }
        host.start().await;
        has_everything(&host).await;
        runs_secrets_and_aliases(&host).await;
    }
}

/// 36a0362 wrote another snapshot format at each of its cluster versions.
#[test]
async fn backups_of_36a0362_restore_whole() {
    for backup in ["version-1", "version-2", "version-3"] {
        let mut host = Host::of("36a0362", backup).await;
        let old = files(&host.dir().join("data"));
        host.restore(&["--packages", "old"]);
        assert!(files(&host.dir().join("old")) == old, "the old data directory was changed");
        host.start().await;
        statements_match_usage(&host).await;
        has_everything(&host).await;
        if backup != "version-1" {
            // Version 2 has never run, and only 36a0362 keeps the package of such a version.
            for function in ["packaged", "packaged:1", "packaged:2"] {
                host.call("bob", Method::GET, &format!("/function/{function}"), "").await.unwrap();
            }
        }
        totals_return_to_zero(&host).await;
    }
}

/// The API does not show idle histories.
#[test]
fn a_backup_of_36a0362_keeps_idle_histories() {
    let backup = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/36a0362/version-3.backup");
    let backup = muster_consensus::read_archive(File::open(backup).unwrap()).unwrap();
    assert!(backup.state().idle_histories.get("adaptive").unwrap().idle.samples() > 0);
}

#[test]
async fn a_data_directory_of_36a0362_is_refused_and_stays_unchanged() {
    let host = Host::of("36a0362", "version-3").await;
    let data = host.dir().join("data");
    let before = files(&data);
    let restore = ["restore", "--archive", host.backup.to_str().unwrap(), "--packages", "data"];
    for arguments in [&[][..], &["recover"], &["recover", "--accept-data-loss"], &restore] {
        let output = host.run(arguments);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success(), "{arguments:?}");
        for step in [
            "release 36a0362",
            "muster cluster backup FILE",
            "empty directory",
            "muster-node restore --archive FILE --config FILE --packages OLD_DATA_DIR",
        ] {
            assert!(error.contains(step), "{arguments:?}: {error}");
        }
        assert!(files(&data) == before, "{arguments:?} has changed the directory");
    }
}

async fn opens_3cc5843(mut host: Host) {
    host.start().await;
    has_everything(&host).await;
    has_versions_5_to_7(&host).await;
    runs_secrets_and_aliases(&host).await;
    runs_waiting_invocations(&mut host).await;
    for name in PLACES {
        assert_eq!(echoed(&host, &host.golden[name]).await, name);
    }
}

/// Checks what the recorded responses do not show.
async fn has_versions_5_to_7(host: &Host) {
    let backup = muster_consensus::read_archive(host.take_backup().await).unwrap();
    let state = backup.state();
    let hosts = &backup.state().certificates.hosts;
    for name in PLACES {
        assert!(!state.functions.get(name).unwrap().current().reuse.is_wanted(), "{name} was probed");
        let issued = &hosts[&format!("{name}.example")];
        let limited = &hosts[&format!("limited.{name}.example")];
        let renewal_ms = i64::try_from(issued.renewal.unwrap().at.unwrap().0).unwrap();
        assert!(jiff::Timestamp::from_millisecond(renewal_ms).unwrap().to_string().starts_with("2026-08-01"));
        let failure = limited.failure.as_ref().unwrap();
        assert!(failure.not_before > Some(failure.at));
        assert_eq!(failure.directory.as_ref(), Some(&issued.certificate.as_ref().unwrap().directory));

        host.call(name, Method::GET, "/v1/sessions/current", "").await.unwrap();
        for (qualifier, version) in [("live", "1"), ("newest", "4")] {
            let response =
                host.send("alice", Method::GET, &format!("/function/{name}:{qualifier}"), "").await.unwrap();
            assert_eq!(response.status(), 200);
            assert_eq!(response.headers()["muster-version"], version);
        }
    }
    let webhook = json!({ "header_secrets": { "authorization": "in-log" }, "secrets_owner": "root" });
    assert_includes(&host.get("/v1/usage/webhook").await.unwrap(), &webhook, "the usage webhook");
}

async fn runs_waiting_invocations(host: &mut Host) {
    // By then the waiting async invocations are due. Most of them are in compressed blocks. One that the leader gave to the
    // killed process would lose its attempt, and wait for another hour.
    host.kill();
    host.set_clock(Duration::from_secs(2 * 3600));
    host.start().await;
    for (number, id) in host.golden["waiting"].as_array().unwrap().iter().enumerate() {
        assert_eq!(echoed(host, id).await, number.to_string());
    }
    assert_eq!(echoed(host, &host.golden["large"]).await, "x".repeat(10_000));
}

/// Waits for an async invocation, and returns the body that its function has received.
async fn echoed(host: &Host, id: &Value) -> Value {
    let path = format!("/v1/invocations/{}/result", id.as_str().unwrap());
    let has_run = || async {
        let response = host.send("alice", Method::GET, &path, "").await?;
        ensure!(response.status() == 200, "its result is {}", response.status());
        Ok(serde_json::from_str::<Value>(&response.text().await?)?)
    };
    until("the invocation has run", has_run).await.unwrap()["body"].take()
}

/// Checks the release's responses, keys and grants, and that the cluster goes on with the newest version.
async fn has_everything(host: &Host) {
    responds_as_recorded(host, "root", &host.golden["responses"]).await;
    for (reader, responses) in host.golden["seen_by"].as_object().into_iter().flatten() {
        responds_as_recorded(host, reader, responses).await;
    }
    for (key, path, status) in [
        ("bob", "/function/echo", 200),
        ("bob", "/function/broken", 403),
        ("bob", "/v1/nodes", 403),
        ("carol", "/v1/nodes", 200),
        ("expired", "/function/echo", 401),
        ("revoked", "/function/echo", 401),
        ("gone", "/function/echo", 401),
    ] {
        assert_eq!(host.send(key, Method::GET, path, "").await.unwrap().status(), status, "{key}: {path}");
    }
    let is_raised = || async {
        let cluster = host.get("/v1/cluster").await?;
        ensure!(cluster["version"] == cluster["nodes"][0]["versions"]["newest"], "{cluster}");
        Ok(())
    };
    until("the cluster has the newest version", is_raised).await.unwrap();
    let token = host.call("root", Method::POST, "/v1/cluster/tokens", "").await.unwrap();
    let node = serde_json::from_str::<Value>(&token).unwrap()["node_id"].as_u64();
    assert!(node > host.golden["last_node_id"].as_u64(), "the id {node:?} is used again");
}

async fn responds_as_recorded(host: &Host, key: &str, responses: &Value) {
    for (path, recorded) in responses.as_object().unwrap() {
        let text = host.call(key, Method::GET, path, "").await.unwrap();
        let at = format!("{path} for {key}:");
        // Not even an added field may show what the release has hidden.
        for word in PRIVATE_WORDS.iter().filter(|word| key != "root" && text.contains(**word)) {
            assert!(recorded.to_string().contains(word), "{at} `{word}` is in {text}");
        }
        let mut found: Value = text.parse().unwrap();
        if path.starts_with("/v1/decisions") {
            // A new leader repeats why it cannot launch an instance.
            let found = found.as_array_mut().unwrap();
            let added = found.len().saturating_sub(recorded.as_array().unwrap().len());
            assert!(found.drain(..added).all(|decision| decision["action"] == "hold"), "{at} {text}");
        }
        if path == "/v1/audit" {
            // A restore and an upgrade add records.
            found.as_array_mut().unwrap().truncate(recorded.as_array().unwrap().len());
        }
        if path == "/v1/notifications" {
            // A new leader adds the problems that it finds, and the ends of those that it does not.
            let unsent = recorded["unsent"].as_array().unwrap();
            let was_unsent = |event: &Value| unsent.iter().any(|earlier| earlier["text"] == event["text"]);
            found["unsent"].as_array_mut().unwrap().retain(was_unsent);
        }
        let mut recorded = recorded.clone();
        if path == "/v1/accounts" {
            // 36a0362 listed grants in another order.
            for account in [&mut found, &mut recorded].into_iter().flat_map(|all| all.as_array_mut().unwrap())
            {
                account["grants"].as_array_mut().unwrap().sort_by_key(|grant| grant["pattern"].to_string());
            }
        }
        assert_includes(&found, &recorded, &at);
    }
}

async fn runs_secrets_and_aliases(host: &Host) {
    let secret = host.call("alice", Method::GET, "/function/secretive/secret/password", "").await;
    assert_eq!(secret.unwrap(), "sesame");
    let response = host.send("bob", Method::GET, "/function/packaged:live", "").await.unwrap();
    assert_eq!(response.status(), 200);
    assert_eq!(response.headers()["muster-version"], "1");
}

/// 36a0362 had no statements, and its usage appears on them.
async fn statements_match_usage(host: &Host) {
    let rows = host.get("/v1/usage?by=month&account=bob").await.unwrap();
    assert!(!rows.as_array().unwrap().is_empty());
    for row in rows.as_array().unwrap() {
        let month = &row["from"].as_str().unwrap()[..7];
        let gib_seconds = row["instance_memory_mb_ms"].as_f64().unwrap() / 1024.0 / 1000.0;
        for (plan, item, used) in [
            ("per-invocation", "invocations", row["invocations"].as_f64().unwrap()),
            ("instance-time", "instance_time", gib_seconds),
        ] {
            let statement =
                host.get(&format!("/v1/statements/bob?period={month}&plan={plan}")).await.unwrap();
            let lines = statement["lines"].as_array().unwrap().iter();
            let lines = lines.filter(|line| line["item"] == item && line["function"] == row["function"]);
            let charged: f64 =
                lines.map(|line| line["quantity"].as_str().unwrap().parse::<f64>().unwrap()).sum();
            assert!((charged - used).abs() < 1e-6, "{row} does not match {statement}");
        }
    }
}

/// 36a0362 kept no totals, so the restore computes them. Wrong ones would leave a rest here, or underflow.
async fn totals_return_to_zero(host: &Host) {
    for function in host.get("/v1/functions").await.unwrap().as_array().unwrap() {
        let path = format!("/v1/functions/{}?force=true&purge=true", function["name"].as_str().unwrap());
        host.call("root", Method::DELETE, &path, "").await.unwrap();
    }
    let have_stopped = || async {
        ensure!(host.get("/v1/instances").await? == json!([]), "some are live");
        Ok(())
    };
    until("all instances have stopped", have_stopped).await.unwrap();
    for account in ["alice", "carol"] {
        let limits = host.get(&format!("/v1/accounts/{account}/limits")).await.unwrap();
        let nothing = json!({ "functions": 0, "spec_bytes": 0, "instances": 0, "memory_mb": 0 });
        assert_includes(&limits["used"], &nothing, account);
    }
    let backup = muster_consensus::read_archive(host.take_backup().await).unwrap();
    assert_eq!(muster_consensus::packages_in_use(backup.state()).count(), 0);
}

/// Objects in `found` may have more fields than those in `recorded`.
fn assert_includes(found: &Value, recorded: &Value, at: &str) {
    match (found, recorded) {
        (Value::Object(_), Value::Object(fields)) => {
            for (name, field) in fields {
                assert_includes(&found[name], field, &format!("{at} {name}"));
            }
        }
        (Value::Array(found), Value::Array(items)) if found.len() == items.len() => {
            for (index, (found, item)) in found.iter().zip(items).enumerate() {
                assert_includes(found, item, &format!("{at} {index}"));
            }
        }
        _ => assert_eq!(found, recorded, "{at}"),
    }
}

/// Everything below a directory, with the time of its last change and its content.
fn files(dir: &Path) -> BTreeMap<PathBuf, (SystemTime, Vec<u8>)> {
    let mut found = BTreeMap::new();
    let mut pending = vec![dir.to_owned()];
    while let Some(parent) = pending.pop() {
        for entry in fs::read_dir(parent).unwrap() {
            let path = entry.unwrap().path();
            let content = if path.is_dir() { Vec::new() } else { fs::read(&path).unwrap() };
            let changed = path.metadata().unwrap().modified().unwrap();
            found.insert(path.strip_prefix(dir).unwrap().to_owned(), (changed, content));
            pending.extend(path.is_dir().then_some(path));
        }
    }
    found
}
