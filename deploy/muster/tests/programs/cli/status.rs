//! `muster status` and `muster cluster status`.

use serde_json::{Value, json};

use crate::cli::fake::{self, FakeNode, Reply};
use crate::cli::live::Live;
use crate::cli::run;
use crate::cli::tables::reply;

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
            cluster["quorum"] = false.into();
            cluster["leader"] = Value::Null;
            cluster["problems"] = json!([{"code": "no_quorum", "failing": true, "message": "no quorum"}]);
            Reply::json(200, &cluster)
        }
        _ if !seen.target.contains("consistency=local") => Reply::problem(503, "No quorum", "no quorum"),
        _ => reply(seen),
    });
    let ran = run(&node, "status");
    assert!(ran.status == 1 && ran.stdout.starts_with("! no quorum"), "{}", ran.stdout);
    for part in ["1 of 2 ready, 1 down, 256 MiB of", "1, with 2 instances ready"] {
        assert!(ran.stdout.contains(part), "{part}: {}", ran.stdout);
    }
    assert!(!ran.stdout.contains("cannot read"), "{}", ran.stdout);
}

/// A node of the current release with these problems. Node 2 is drained, and the last launch of `alpha` has failed.
fn node_with(problems: Value) -> FakeNode {
    FakeNode::new(move |seen, _| match seen.target.split('?').next().unwrap_or_default() {
        "/v1/cluster" => {
            let mut status = reply(seen).into_json().ok().unwrap();
            status["version"] = 19.into();
            status["quorum"] = true.into();
            status["healthy"] = true.into();
            status["problems"] = problems.clone();
            status["nodes"][1]["condition"] = "draining".into();
            Reply::json(200, &status)
        }
        "/v1/functions" => {
            let mut function = fake::function("alpha", 3);
            function["health"] = "failing".into();
            function["last_failure"] = "exit code 7\nits output".into();
            Reply::json(200, &json!([function]))
        }
        _ => reply(seen),
    })
}

#[test]
fn both_commands_print_the_list_of_the_node_and_nothing_else() {
    let well = node_with(json!([]));
    let shown = run(&well, "status").stdout;
    assert!(shown.starts_with("no problems\n") && shown.contains("1 of 2 ready, 1 draining"), "{shown}");
    let ran = run(&well, "cluster status --strict");
    assert!(ran.status == 0 && ran.stdout.starts_with("Cluster"), "{}", ran.stdout);

    let unwell = node_with(json!([
        {"code": "newer", "node": 2, "failing": false, "message": "node 2 is odd"},
        {"code": "newer", "function": "alpha", "account": "root", "failing": false, "message": "`alpha` is odd"},
    ]));
    let shown: Value = serde_json::from_str(&run(&unwell, "status -o json").stdout).unwrap();
    assert_eq!(shown["problems"], json!(["node 2 is odd", "`alpha` is odd (last failure: exit code 7…)"]));
    let shown = run(&unwell, "cluster status").stdout;
    assert!(shown.starts_with("node 2 is odd\n`alpha` is odd\n\nCluster"), "{shown}");
    let notes = run(&unwell, "nodes").stderr;
    assert!(notes.contains("node 2 is odd") && !notes.contains("alpha"), "{notes}");
}

#[test]
fn a_cluster_before_the_previous_release_is_refused() {
    for (version, is_refused) in [(None, true), (Some(18), true), (Some(19), false)] {
        let node = FakeNode::of_version(version, |seen, _| reply(seen));
        for line in [
            "status",
            "cluster status",
            "cluster backup -",
            "up /nowhere",
            "deploy /nowhere",
            "apply /nowhere",
            "rollback alpha",
            "restore /nowhere --app alpha",
        ] {
            let ran = run(&node, line);
            assert_eq!(ran.stderr.contains("a release before 1.2"), is_refused, "{line}: {}", ran.stderr);
            assert!(!is_refused || ran.status == 1 && node.lines().is_empty(), "{line}");
        }
    }
}

#[test]
fn a_failed_request_is_a_figure_and_a_dead_letter_is_a_problem_of_its_owner() {
    let live = Live::start();
    live.write("mail.toml", "name = 'mail'\ncommand = ['false']\nprotocol = 'stdio'\nretry.attempts = 1");
    live.ok("deploy mail.toml");
    assert_eq!(live.run("invoke mail").status, 1);
    live.eventually("status", "`mail` 1 of 1");
    assert_eq!(live.json("status")["problems"], json!([]));
    live.ok("cluster status --strict");

    live.ok("invoke mail --async");
    live.eventually("status", "! function `mail`");
    live.fails("cluster status --strict", 1, "function `mail`");
    live.ok("accounts create dave --key-file dave.key");
    let own = live.json("status --key-file dave.key");
    assert_eq!((&own["problems"], &own["functions"]["total"]), (&json!([]), &json!(0)), "{own}");
    assert_eq!((&own["quorum"], &own["nodes"]["memory_mb"]), (&json!(true), &Value::Null), "{own}");
}
