//! Any node serves the series of the whole cluster, with the caller's rights, also when a node has failed.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, ensure};
use http::Method;
use muster_api::{Action, ClusterProblem, FunctionSpec, Series};
use muster_chaos::cluster::{programs, send};
use muster_chaos::{Cluster, Settings, functions};
use muster_client::Client;
use muster_testing::wait::{until, until_within};
use serde_json::{Value, json};
use tokio::process::Command;

const HOUR: Duration = Duration::from_secs(3600);

/// The requests by status, such as `200=4 502=1`.
fn statuses(series: &Series) -> String {
    let sums =
        series.statuses.iter().map(|(status, steps)| format!("{status}={}", steps.iter().sum::<u64>()));
    sums.collect::<Vec<_>>().join(" ")
}

fn has_mark(series: &Series, kind: &str, version: Option<u64>, node: Option<u64>) -> bool {
    series.marks.iter().any(|mark| (mark.kind.as_str(), mark.version, mark.node) == (kind, version, node))
}

async fn await_statuses(client: &Client, function: Option<&str>, range: Duration, want: &str) -> Series {
    let counted = || async {
        let series = client.series(function, range).await?;
        ensure!(statuses(&series) == want, "{} with {:?}", statuses(&series), series.missing_nodes);
        Ok(series)
    };
    until(&format!("{function:?} has {want}"), counted).await.unwrap()
}

#[test]
#[ignore = "left to .ci/full: depends on real leases and failure detection"]
async fn series_count_each_request_once_and_name_a_killed_node() {
    let cluster = Cluster::start(Settings::shipped()).await.unwrap();
    let root = cluster.client_at(1);
    let key = cluster.root_key();
    let alice = cluster.client_of(&[2], &cluster.key_for("alice").await.unwrap());
    root.put_grant("alice", "a-*", &[Action::Invoke, Action::Manage]).await.unwrap();
    let mut slow = functions::faulty("echo");
    slow.env.insert("WORK_MS".into(), "100".into());
    slow.scaling.max = 1;
    alice.put_function("a-slow", &slow).await.unwrap();
    root.put_function("down", &functions::faulty("crash")).await.unwrap();
    cluster.await_applied().await.unwrap();

    for (node, path, key, status) in [
        (1, "/function/a-slow", Some(key), 200),
        (2, "/function/a-slow", Some(key), 200),
        (3, "/function/a-slow", Some(key), 200),
        (1, "/function/a-slow", None, 401),
        (2, "/async-function/a-slow", None, 401),
        (2, "/async-function/a-slow", Some(key), 202),
        (1, "/function/down", Some(key), 502),
        (3, "/function/down", Some(key), 502),
        (3, "/function/nothing", Some(key), 404),
    ] {
        let response = send(cluster.request(node, Method::POST, path, key)).await.unwrap();
        assert_eq!(response.status, status, "{path}");
    }
    await_statuses(&root, None, HOUR, "200=4 401=2 404=1 502=2").await;
    await_statuses(&root, Some("down"), 24 * HOUR, "502=2").await;
    let own = await_statuses(&alice, None, HOUR, "200=4 401=2").await;
    assert!(own.totals.p50_ms >= Some(100.0) && own.totals.queue_wait_p95_ms > Some(0.0), "{:?}", own.totals);
    assert_eq!((own.totals.cold_starts, own.totals.failures, own.missing_nodes.len()), (1, 0, 0));
    assert!(own.marks.iter().all(|mark| mark.function.as_deref() != Some("down")), "{:?}", own.marks);
    assert!(own.marks.iter().any(|mark| mark.kind == "scale"), "{:?}", own.marks);
    assert_eq!(alice.series(Some("down"), HOUR).await.unwrap_err().status(), Some(403));
    assert_eq!(root.series(Some("nothing"), HOUR).await.unwrap_err().status(), Some(404));
    assert_eq!(root.series(None, 25 * HOUR).await.unwrap_err().status(), Some(400));
    for (client, want) in
        [(&root, json!({"a-slow": [6, 0], "down": [2, 2]})), (&alice, json!({"a-slow": [6, 0]}))]
    {
        let rows = client.recent_totals(HOUR).await.unwrap().functions.into_iter();
        let rows: BTreeMap<_, _> =
            rows.map(|row| (row.function, [row.totals.requests, row.totals.failures])).collect();
        assert_eq!(json!(rows), want);
    }
    top_shows_failures_that_came_before_it(&cluster).await;

    let measured = || async {
        let series = alice.series(Some("a-slow"), HOUR).await?;
        let instances = series.instances.last();
        let memory = series.memory_bytes.last();
        ensure!(instances == Some(&1.0) && memory > Some(&(1 << 20)), "{instances:?} {memory:?}");
        Ok(())
    };
    until("the instance is measured", measured).await.unwrap();

    slow.env.insert("WORK_MS".into(), "200".into());
    alice.put_function("a-slow", &slow).await.unwrap();
    alice.roll_back("a-slow", Some(1)).await.unwrap();
    cluster.kill(3).unwrap();
    let marked = || async {
        let series = alice.series(Some("a-slow"), HOUR).await?;
        ensure!(has_mark(&series, "node_down", None, Some(3)), "{:?}", series.marks);
        Ok(series)
    };
    let series = until("the failure is marked", marked).await.unwrap();
    assert_eq!(series.missing_nodes.iter().map(|missing| missing.node).collect::<Vec<_>>(), [3]);
    assert_eq!(statuses(&series), "200=3 401=2");
    assert!(has_mark(&series, "deploy", Some(2), None) && has_mark(&series, "rollback", Some(3), None));

    // The name may now belong to another account.
    root.delete_function("a-slow", true).await.unwrap();
    let created = || async { Ok(root.put_function("a-slow", &slow).await?) };
    until("the old instances have stopped and the name is free", created).await.unwrap();
    let series = root.series(Some("a-slow"), HOUR).await.unwrap();
    assert!(series.totals.requests == 0 && !has_mark(&series, "deploy", Some(2), None), "{:?}", series.marks);
}

#[test]
#[ignore = "left to .ci/full: instances are sampled every 10 s"]
async fn a_worker_has_instances_memory_and_cpu_but_no_slots() {
    let cluster = Cluster::start(Settings::shipped().nodes(1)).await.unwrap();
    let root = cluster.client();
    let script = "i=0; while [ $i -lt 200000 ]; do i=$((i + 1)); done; exec sleep 600";
    let spec = json!({"command": ["/bin/sh", "-c", script], "memory_mb": 16, "cpu_millis": 20});
    let mut spec: FunctionSpec = serde_json::from_value(spec).unwrap();
    spec.scaling.min = 1;
    let mut worker = spec;
    worker.protocol = muster_api::Protocol::None;
    root.put_function("mailer", &worker).await.unwrap();
    let measured = || async {
        let series = root.series(Some("mailer"), HOUR).await?;
        ensure!(series.instances.last() == Some(&1.0), "{:?}", series.instances.last());
        ensure!(series.memory_bytes.last() > Some(&0), "{:?}", series.memory_bytes.last());
        ensure!(series.cpu_cores.iter().any(|cores| *cores > 0.0), "it has used no CPU");
        Ok(series)
    };
    let series = until("the worker is measured", measured).await.unwrap();
    assert!(series.utilization.iter().all(Option::is_none), "{:?}", series.utilization);
}

/// Invokes `shop` and `well` through all nodes that run, and returns the problems that follow from requests.
async fn failing_after_requests(cluster: &Cluster) -> anyhow::Result<Vec<ClusterProblem>> {
    let running = cluster.running();
    for node in &running {
        for function in ["shop", "well"] {
            cluster.invoke(*node, cluster.root_key(), function, "").await?;
        }
    }
    let mut problems = cluster.client_of(&running, cluster.root_key()).cluster().await?.problems;
    problems.retain(|problem| problem.code == "requests_failing");
    Ok(problems)
}

#[test]
#[ignore = "left to .ci/full: requests must fail for a minute"]
async fn failing_requests_are_a_problem_that_outlives_the_leader() {
    let cluster = Cluster::start(Settings::shipped()).await.unwrap();
    let root = cluster.client();
    root.put_function("shop", &functions::faulty("imitate")).await.unwrap();
    root.put_function("well", &functions::faulty("hello")).await.unwrap();
    let raised = || async {
        let problems = failing_after_requests(&cluster).await?;
        let problem = problems.first().context("there is no problem")?;
        ensure!(problems.len() == 1 && problem.function.as_deref() == Some("shop"), "{problems:?}");
        ensure!(problem.message.contains("requests failed") && problem.account.is_some(), "{problem:?}");
        Ok(())
    };
    until_within("the problem is raised", Duration::from_secs(100), raised).await.unwrap();

    cluster.kill(cluster.leader().await.unwrap()).unwrap();
    cluster.leader().await.unwrap();
    // A leader that began again would need 50 s.
    until_within("the next leader has the problem", Duration::from_secs(30), raised).await.unwrap();

    let root = cluster.client_of(&cluster.running(), cluster.root_key());
    root.put_function("shop", &functions::faulty("hello")).await.unwrap();
    let ended = || async {
        let problems = failing_after_requests(&cluster).await?;
        ensure!(problems.is_empty(), "{problems:?}");
        Ok(())
    };
    until_within("the problem ends", Duration::from_secs(90), ended).await.unwrap();
}

async fn top_shows_failures_that_came_before_it(cluster: &Cluster) {
    let shown = || async {
        cluster.invoke(1, cluster.root_key(), "down", "").await?;
        let mut top = Command::new(programs::built().join("muster"));
        top.env("MUSTER_URL", cluster.url(2)).env("MUSTER_KEY", cluster.root_key());
        let report: Value = serde_json::from_slice(&top.args(["top", "-o", "json"]).output().await?.stdout)?;
        let row = &report["functions"][0];
        ensure!(row["name"] == "down" && row["errors"] == 1.0, "{report}");
        ensure!(
            row["p50_us"].is_u64() && report["nodes"][0]["calls_per_second"].as_f64() > Some(0.0),
            "{report}"
        );
        Ok(())
    };
    until("`muster top` shows the failures", shown).await.unwrap();
}
