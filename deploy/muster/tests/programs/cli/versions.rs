//! `muster versions`, `rollback` and `alias`.

use serde_json::{Value, json};

use crate::cli::fake::{self, FakeNode, Reply, THEN};
use crate::cli::run;

#[test]
fn versions_can_be_listed_restored_and_named() {
    let node = FakeNode::new(|seen, _| {
        let alias =
            json!({"name": "live", "weights": {"7": 90, "8": 10}, "sticky": true, "rollback_above": 0.01});
        let version = |number: u64, restores: Option<u64>, worked: bool, spec: Value| {
            json!({"version": number, "current": number == 9, "created_at": THEN, "by": "alice", "restores": restores,
                "worked": worked, "image_id": format!("sha256:{number}a1b2c3d4e5f6"), "aliases": {"live": 10},
                "spec": spec})
        };
        let image = "registry.example.com/team/hello:latest";
        let versions = json!([
            version(9, Some(6), true, json!({"image": image})),
            version(
                8,
                None,
                false,
                json!({"image": image, "memory_mb": 256, "scaling": {"target_utilization": 0.5}})
            ),
            version(7, None, true, json!({"image": image, "env": {"TOKEN": "secret"}})),
            version(6, None, true, json!({"image": image})),
        ]);
        let mut function = fake::function("hello", 9);
        function["restores"] = 6.into();
        function["warning"] = "signatures are not checked any more".into();
        function["spec"] = json!({"image": "hello:1", "schedules": [{"name": "nightly", "cron": "@daily"}]});
        let schedule = json!({"name": "nightly", "cron": "@daily", "time_zone": "UTC", "paused": true, "next": [],
            "runs": []});
        let instance = json!({"id": "i-1", "function": "hello", "version": 9, "node": 2, "generation": 9,
            "phase": "ready", "utilization": 0, "in_flight": 0, "memory_mb": 128, "cause": "rollout", "reason": null,
            "launched_at": THEN, "ready_at": THEN, "ended_at": null});
        match seen.line().as_str() {
            "GET /v1/functions/hello" => Reply::json(200, &fake::function("hello", 9)),
            "GET /v1/instances?function=hello" => Reply::json(200, &json!([instance])),
            "GET /v1/functions/hello/versions" => Reply::json(200, &versions),
            "GET /v1/functions/hello/settings" => {
                Reply::json(200, &json!({"revision": 1, "version": 1, "settings": {}, "provisioning": {}}))
            }
            "POST /v1/functions/hello/rollback" => Reply::json(200, &function),
            "GET /v1/functions/hello/schedules" => Reply::json(200, &json!([schedule])),
            "GET /v1/functions/hello/aliases" => Reply::json(200, &json!([alias])),
            "GET /v1/functions/hello/aliases/live" | "PUT /v1/functions/hello/aliases/live" => {
                Reply::json(200, &alias)
            }
            "DELETE /v1/functions/hello/aliases/live" => Reply::raw(204, ""),
            line => Reply::problem(404, "not found", line),
        }
    });
    // The command, what it prints, and the body that it sends.
    for (line, printed, sent) in [
        ("rollback hello", "version 9 is a copy of version 6", Some(json!({"to": null}))),
        ("rollback hello", "changed: image hello:1, schedules.nightly\n", None),
        ("rollback hello", "warning: function `hello`: signatures are not", None),
        ("rollback hello --to 6", "schedule `nightly` is still paused", Some(json!({"to": 6}))),
        ("alias hello", "7=90 8=10", None),
        ("alias hello live", "0.01", None),
        (
            "alias hello live 7=90 8=10 --sticky --rollback-above 0.01",
            "7=90 8=10",
            Some(json!({"weights": {"7": 90, "8": 10}, "sticky": true, "rollback_above": 0.01})),
        ),
        (
            "alias hello live 8",
            "live",
            Some(json!({"weights": {"8": 100}, "sticky": false, "rollback_above": null})),
        ),
        ("alias hello live --delete", "alias `hello:live` deleted", None),
    ] {
        let ran = run(&node, line);
        assert_eq!(ran.status, 0, "{line}: {}", ran.stderr);
        let text = format!("{}{}", ran.stdout, ran.stderr);
        assert!(text.contains(printed), "{line}: {text}");
        if let Some(sent) = sent {
            assert_eq!(
                node.seen().iter().rfind(|seen| !seen.line().starts_with("GET")).map(|seen| seen.json()),
                Some(sent),
                "{line}"
            );
        }
    }
    let listed = run(&node, "versions hello").stdout;
    assert!(listed.lines().all(|line| line.chars().count() <= 80), "{listed}");
    for part in ["9a1b2c3d", "restores 6", "memory_mb 256", "never ready", "env.TOKEN", "image hello:latest"]
    {
        assert!(listed.contains(part), "{part}:\n{listed}");
    }
    assert!(!listed.contains("secret"), "{listed}");
    for wrong in [
        "alias hello live 7=many",
        "alias hello live 7=1 7=2",
        "alias hello --sticky",
        "alias hello live 7=1 --delete",
    ] {
        assert_eq!(run(&node, wrong).status, 2, "{wrong}");
    }
}
