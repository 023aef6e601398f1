//! The client and the command line with a node of a later release, which sends unknown fields and variants.

use std::fs;

use muster_client::api::{Action, CallState, InvocationState, Protocol, Role};
use muster_client::{Client, Error, Request, Unknown};
use serde_json::{Value, json};

use crate::cli::fake::{self, FakeNode, Reply, THEN};
use crate::cli::{run, tables};

/// Objects whose keys are data.
const MAPS: [&str; 7] = ["settings", "provisioning", "env", "labels", "annotations", "weights", "aliases"];
/// The fields that are enums in the API's types.
const ENUMS: [&str; 11] = [
    "at_end",
    "catch_up",
    "keep_alive_ms",
    "model",
    "overlap",
    "payer",
    "period",
    "protocol",
    "scheme",
    "state",
    "usage_durability",
];

/// Adds a field to each object, and gives each enum a new variant.
fn from_the_future(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(from_the_future),
        Value::Object(fields) => {
            for (name, value) in fields.iter_mut() {
                match name.as_str() {
                    name if MAPS.contains(&name) => {}
                    name if ENUMS.contains(&name) || name == "role" && *value == "user" => {
                        *value = json!("novel")
                    }
                    "actions" => *value = json!(["manage", "novel"]),
                    _ => from_the_future(value),
                }
            }
            fields.insert("added".to_owned(), json!({"n": [1]}));
        }
        _ => {}
    }
}

/// A function with every nested type.
fn function() -> Value {
    let mut function = fake::function("alpha", 3);
    function["spec"] = json!({"image": "a:1", "memory_mb": 77, "env": {"A": "1"}, "scaling": {"max": 4, "keep_alive_ms": 1},
        "queue": {}, "payer": "", "usage_durability": "", "cors": {}, "protocol": "", "retry": {}, "rate": {},
        "schedules": [{"name": "s", "cron": "@daily", "overlap": "", "catch_up": ""}], "events": [{}], "background": {},
        "webhook": {"scheme": "", "secret": "s"}, "routes": [{"host": "a.example"}], "container": {}});
    function
}

fn invocation(ended_at: Option<&str>) -> Value {
    json!({"id": "1", "function": "alpha", "account": "root", "state": "", "cause": "request", "attempts": 1, "run_ms": 1,
        "accepted_at": THEN, "ended_at": ended_at, "deliveries": []})
}

fn plan() -> Value {
    json!({"model": "", "currency": "EUR", "prices": {"gib_second": "0.25"}, "free": {},
        "tiers": {"gib_second": [{"above": 1, "price": "1"}]}, "memory_sizes": [{"above_mb": 1, "gib_second": "1"}]})
}

fn newer_node() -> FakeNode {
    FakeNode::new(|seen, _| {
        let limits = json!({"functions": 3, "budget": {"amount": "5", "period": "", "at_end": ""}});
        let mut named_plan = plan();
        named_plan["name"] = json!("team");
        named_plan["others"] = json!([plan()]);
        let mut body = match seen.target.split('?').next().unwrap_or_default() {
            "/v1/functions" => json!([function()]),
            "/v1/functions/alpha" => function(),
            "/v1/functions/alpha/versions" => {
                json!([{"version": 3, "current": true, "created_at": THEN, "by": "root",
                "aliases": {}, "spec": function()["spec"]}])
            }
            "/v1/functions/alpha/schedules" => {
                json!([{"name": "s", "cron": "@daily", "time_zone": "UTC", "paused": false,
                "next": [THEN], "runs": [{"due": THEN, "state": ""}]}])
            }
            "/v1/invocations" => json!([invocation(None), invocation(Some(THEN))]),
            "/v1/invocations/running" => invocation(None),
            "/v1/invocations/ended" => invocation(Some(THEN)),
            "/v1/plans" => json!([named_plan]),
            "/v1/plans/team" => named_plan,
            "/v1/accounts/alice/limits" => {
                json!({"functions": 3, "budget": limits["budget"], "in_effect": limits, "used": limits})
            }
            "/function/alpha" => return Reply::invocation_problem(503, "busy", "try later", "novel"),
            _ => match tables::reply(seen).into_json() {
                Ok(body) => body,
                Err(other) => return other,
            },
        };
        from_the_future(&mut body);
        Reply::json(200, &body)
    })
}

fn put_body(node: &FakeNode) -> Value {
    node.seen().iter().rfind(|seen| seen.method == "PUT").expect("a PUT").json()
}

#[test]
fn commands_show_what_they_know() {
    let node = newer_node();
    for (line, shown) in [
        ("functions", "a:1"),
        ("functions alpha", "77 MiB"),
        ("versions alpha", "a:1"),
        ("schedule list alpha", "@daily"),
        ("calls alpha", "failed"),
        ("instances", "i-1"),
        ("decisions", "launch"),
        ("nodes", "n1:8081"),
        ("accounts", "alice"),
        ("keys create alice", "mk_00ff_new"),
        ("limit alice", "budget"),
        ("plans", "0.25"),
        ("plans show team", "0.25"),
        ("usage", "1200"),
        ("usage webhook", "whsec_x"),
        ("statement alice", "Total: 2 EUR"),
        ("cluster token", "mj_1_s_f"),
    ] {
        let ran = run(&node, line);
        assert!(ran.status == 0 && ran.stdout.contains(shown), "{line}: {}{}", ran.stdout, ran.stderr);
        let ran = run(&node, &format!("{line} -o json"));
        assert!(
            ran.status == 0 && serde_json::from_str::<Value>(&ran.stdout).is_ok(),
            "{line}: {}",
            ran.stderr
        );
    }
}

#[test]
fn commands_warn_of_what_they_do_not_know() {
    let dir = tempfile::tempdir().expect("a folder");
    fs::write(dir.path().join("function.toml"), "name = 'alpha'\nimage = 'a:2'\n").expect("written");
    let deploy = format!("deploy {}", dir.path().display());
    let node = newer_node();
    for (line, warning) in [
        ("accounts", r#"`role` is "novel", which this `muster` is too old to know: it shows "user""#),
        ("functions alpha", "too old to show `spec.scaling.added`"),
        ("plans show team", "too old to show `added`"),
        (deploy.as_str(), "this deployment resets `scaling.added`"),
        (deploy.as_str(), "this deployment resets `protocol`"),
    ] {
        let ran = run(&node, line);
        assert!(ran.status == 0 && ran.stderr.contains(warning), "{line}: {}", ran.stderr);
    }
    for line in ["accounts", "functions alpha", "plans", "limit alice"] {
        let ran = run(&tables::node(), line);
        assert!(ran.status == 0 && !ran.stderr.contains("too old"), "{line}: {}", ran.stderr);
    }
}

#[test]
fn commands_that_change_a_part_keep_the_rest() {
    let node = newer_node();
    let added = json!({"n": [1]});
    assert_eq!(run(&node, "limit alice --instances 9").status, 0);
    let budget = json!({"amount": "5", "period": "novel", "at_end": "novel", "added": added});
    assert_eq!(put_body(&node), json!({"functions": 3, "instances": 9, "budget": budget, "added": added}));
    assert_eq!(run(&node, "grant alice al*").status, 0);
    assert_eq!(put_body(&node), json!({"actions": ["invoke", "manage", "novel"]}));
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn an_update_of_a_function_keeps_unknown_settings() {
    let node = newer_node();
    let client = Client::new([&node.url], None).unwrap();
    client.update_function("alpha", |spec| spec.scaling.max = 5).await.unwrap();
    let mut want = function();
    from_the_future(&mut want);
    want["spec"]["scaling"]["max"] = json!(5);
    assert_eq!(put_body(&node), want["spec"]);
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn substitutes_promise_nothing() {
    let node = newer_node();
    let client = Client::new([&node.url], None).unwrap();
    let account = client.account("alice").await.unwrap();
    assert_eq!((account.role, &account.grants[0].actions[..]), (Role::User, &[Action::Manage][..]));
    let role =
        Unknown::Value { path: "role".into(), value: r#""novel""#.into(), substitute: r#""user""#.into() };
    assert!(client.take_unknown().contains(&role) && client.take_unknown().is_empty());

    let spec = client.function("alpha").await.unwrap().spec;
    assert_eq!((spec.memory_mb, spec.scaling.max, spec.protocol), (77, 4, Protocol::Http));
    assert_eq!(client.invocation("running").await.unwrap().state, CallState::Queued);
    assert_eq!(client.invocation("ended").await.unwrap().state, CallState::Failed);
    assert_eq!(client.cluster().await.unwrap().nodes.len(), 2);

    let error = client.invoke("alpha", Request::post("x")).await.unwrap_err();
    assert_eq!((error.status(), error.invocation_state()), (Some(503), InvocationState::Unknown));
    assert_eq!(
        node.lines().iter().filter(|line| line.contains("/function/")).count(),
        1,
        "it is not retried"
    );
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_value_of_a_wrong_type_is_still_an_error() {
    for (field, value) in [("memory_mb", json!("much")), ("protocol", json!(7)), ("scaling", json!(true))] {
        let mut function = fake::function("alpha", 1);
        function["spec"][field] = value;
        let node = FakeNode::new(move |_, _| Reply::json(200, &function));
        let error = Client::new([&node.url], None).unwrap().function("alpha").await.unwrap_err();
        assert!(matches!(error, Error::Malformed { .. }), "{field}: {error:?}");
    }
}
