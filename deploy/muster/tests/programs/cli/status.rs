//! `muster status` and `muster cluster status`.

use serde_json::{Value, json};

use crate::cli::fake::{self, FakeNode, Reply};
use crate::cli::live::Live;
use crate::cli::run;
use crate::cli::tables::reply;

#[test]
fn the_quorum_of_an_earlier_release_is_taken_from_its_readiness() {
    for (readyz, leader, has_quorum) in [(200, Some(1), true), (503, Some(1), false), (503, None, false)] {
        let node = FakeNode::new(move |seen, _| match seen.target.as_str() {
            "/readyz" => Reply::raw(readyz, "\n"),
            _ => {
                let member = json!({"id": 1, "address": "n1:8081", "role": "leader", "condition": "ready"});
                Reply::json(
                    200,
                    &json!({"cluster_id": "c-1", "leader": leader, "term": 4, "nodes": [member]}),
                )
            }
        });
        let ran = run(&node, "cluster status");
        let shown = (ran.status == 0, !ran.stdout.starts_with("no quorum"), ran.stdout.contains("leader"));
        assert_eq!(shown, (has_quorum, has_quorum, has_quorum), "{readyz}: {}", ran.stdout);
        assert_eq!(ran.stdout.contains("ready"), has_quorum, "{readyz}: {}", ran.stdout);
        assert_eq!(run(&node, "cluster status -o json").status, i32::from(!has_quorum));
    }
}

#[test]
fn only_a_failing_problem_changes_the_exit_code_unless_strict() {
    for (failing, verdict) in [(false, "degraded"), (true, "unhealthy")] {
        let node = FakeNode::new(move |seen, _| {
            let mut status = reply(seen).into_json().ok().unwrap();
            status["healthy"] = (!failing).into();
            status["problems"] =
                json!([{"code": "newer", "node": 2, "failing": failing, "message": "node 2 is odd"}]);
            Reply::json(200, &status)
        });
        let ran = run(&node, "cluster status");
        assert!(ran.stdout.contains("node 2 is odd") && ran.stdout.contains(verdict), "{}", ran.stdout);
        assert_eq!((ran.status, run(&node, "cluster status --strict").status), (i32::from(failing), 1));
        assert!(run(&node, "cluster status -o json").stdout.contains("newer"));
    }
}

#[test]
fn status_without_a_quorum_shows_the_local_state() {
    let node = FakeNode::new(|seen, _| match seen.target.split('?').next().unwrap_or_default() {
        "/v1/cluster" => {
            let mut cluster = reply(seen).into_json().ok().unwrap();
            (cluster["quorum"], cluster["leader"]) = (false.into(), Value::Null);
            Reply::json(200, &cluster)
        }
        _ if !seen.target.contains("consistency=local") => Reply::problem(503, "No quorum", "no quorum"),
        "/v1/functions" => {
            let mut function = fake::function("alpha", 3);
            (function["health"], function["last_failure"]) = ("crash_loop".into(), "exit code 7".into());
            Reply::json(200, &json!([function]))
        }
        _ => reply(seen),
    });
    let ran = run(&node, "status");
    assert!(ran.status == 1 && ran.stdout.starts_with("! no quorum"), "{}", ran.stdout);
    for part in
        ["node 2 is down", "`alpha`: version 3 fails to start: exit code 7", "1 of 2 ready, 256 MiB of"]
    {
        assert!(ran.stdout.contains(part), "{part}: {}", ran.stdout);
    }
    assert!(!ran.stdout.contains("cannot read"), "{}", ran.stdout);
}

#[test]
fn status_shows_each_account_its_own_failures() {
    let live = Live::start();
    assert!(live.ok("status").starts_with("no problems"));
    live.write("late.toml", "name = 'late'\ncommand = ['sleep', '60']\ntimeout_ms = '100ms'");
    live.ok("deploy late.toml");
    assert_eq!(live.run("invoke late").status, 1);
    let problem = "function `late`: 1 of 1 requests failed in the last 5m";
    live.eventually("status", problem);
    live.ok("accounts create dave --key-file dave.key");
    let own = live.json("status --key-file dave.key");
    assert_eq!((&own["problems"], &own["functions"]["total"]), (&json!([]), &json!(0)), "{own}");
    assert_eq!((&own["quorum"], &own["nodes"]["memory_mb"]), (&json!(true), &Value::Null), "{own}");
}
