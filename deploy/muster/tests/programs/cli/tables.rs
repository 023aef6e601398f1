//! The data that commands show, in every format, and the requests that they send.

use std::fs;

use serde_json::{Value, json};

use crate::cli::fake::{self, FakeNode, Reply, THEN};
use crate::cli::{finish, muster, run};

/// A node that has one object of each kind.
pub(crate) fn node() -> FakeNode {
    FakeNode::new(|seen, _| reply(seen))
}

pub(crate) fn reply(seen: &fake::RecordedRequest) -> Reply {
    let path = seen.target.split('?').next().unwrap_or_default();
    match (seen.method.as_str(), path) {
        ("GET", "/v1/functions") => Reply::json(200, &json!([fake::function("alpha", 3)])),
        ("GET", "/v1/functions/alpha") => Reply::json(200, &fake::function("alpha", 3)),
        ("PUT", "/v1/functions/alpha") => Reply::json(201, &fake::function("alpha", 1)),
        ("POST", "/v1/tickets") => Reply::json(200, &json!({"id": 1, "account": "root"})),
        ("GET", "/v1/instances") if seen.target.contains("all=true") => Reply::json(200, &instances()),
        ("GET", "/v1/instances") => Reply::json(200, &json!([instances()[0]])),
        ("GET", "/v1/nodes") => Reply::json(200, &json!([nodes()])),
        ("GET", "/v1/cluster") => Reply::json(200, &cluster()),
        ("GET", "/v1/accounts") => Reply::json(200, &json!([fake::account("alice")])),
        ("GET", "/v1/accounts/alice") => Reply::json(200, &fake::account("alice")),
        ("POST", "/v1/accounts") => Reply::json(201, &fake::account("alice")),
        ("GET", "/v1/accounts/alice/limits") => {
            Reply::json(200, &json!({"in_effect": {}, "used": {}, "warning": "the budget stops nothing"}))
        }
        ("GET", "/v1/accounts/alice/keys") => Reply::json(200, &fake::account("alice")["keys"]),
        ("POST", "/v1/accounts/alice/keys") => {
            Reply::json(201, &json!({"id": "00ff", "key": "mk_00ff_new", "expires_at": null}))
        }
        ("PUT", "/v1/accounts/alice/grants/al*") => {
            Reply::json(200, &json!({"pattern": "al*", "actions": seen.json()["actions"]}))
        }
        ("GET", "/v1/functions/alpha/settings") => {
            Reply::json(200, &json!({"revision": 1, "version": 1, "settings": {}, "provisioning": {}}))
        }
        ("GET", "/v1/series/totals") => {
            let totals = json!({"requests": 0, "failures": 0, "cold_starts": 0});
            Reply::json(
                200,
                &json!({"seconds": 10.0, "totals": totals, "nodes": [], "missing_nodes": [], "functions": []}),
            )
        }
        ("GET", "/v1/invocations") => Reply::json(200, &json!([])),
        ("GET", "/v1/usage") => Reply::json(200, &json!([usage()])),
        ("GET" | "PUT", "/v1/usage/webhook") => Reply::json(200, &webhook()),
        ("GET", "/v1/plans") => Reply::json(200, &json!([plan("instance-time"), plan("team")])),
        ("GET", "/v1/statements/alice") if seen.target.contains("format=focus") => {
            Reply::raw(200, "BilledCost\n2\n")
        }
        ("GET", "/v1/statements/alice") => Reply::json(
            200,
            &statement(if seen.target.contains("plan=team") { "team" } else { "instance-time" }),
        ),
        ("GET", "/v1/decisions") => Reply::json(200, &json!([decision()])),
        ("PUT", "/v1/nodes/2/drain") => Reply::raw(204, ""),
        ("POST", "/v1/cluster/tokens") => Reply::json(201, &token()),
        ("POST", "/v1/cluster/transfer") => Reply::json(200, &json!({"leader": 2})),
        ("DELETE", _) => Reply::raw(204, ""),
        _ => Reply::problem(404, "not found", &format!("there is no `{path}`")),
    }
}

fn instances() -> Value {
    let instance = |id: &str, phase: &str| {
        json!({"id": id, "function": "alpha", "version": 3, "node": 2, "generation": 9, "phase": phase,
            "utilization": 0.254, "in_flight": 1, "memory_mb": 128, "cause": "queued", "reason": null,
            "launched_at": THEN, "ready_at": THEN, "ended_at": null})
    };
    json!([instance("i-1", "ready"), instance("i-2", "stopped")])
}

fn nodes() -> Value {
    json!({"id": 1, "address": "n1:8081", "peer_address": "n1:9081", "condition": "ready", "reason": "",
        "changed_at": THEN, "incarnation": 1, "engines": ["docker", "process"], "labels": {}, "version": "0.1.0",
        "capacity": {"memory_mb": 24576, "cpu_millis": 2000}, "cpu_overcommit": 1,
        "reserved": {"memory_mb": 256, "cpu_millis": 1500},
        "instances": 2})
}

fn cluster() -> Value {
    json!({"cluster_id": "c-1", "leader": 1, "term": 4, "version": 1,
        "next_version": {"version": 2, "held_back_by": [
            {"node": 2, "reason": "does not say what it supports"}]},
        "nodes": [
        {"id": 1, "address": "n1:8081", "role": "leader", "condition": "ready", "applied": 12,
            "lag": 0, "version": "0.1.0", "versions": {"oldest": 1, "newest": 2}},
        {"id": 2, "address": "n2:8082", "role": "voter", "condition": "down", "applied": null}]})
}

fn token() -> Value {
    json!({"token": "mj_1_s_f", "node_id": 4, "expires_at": THEN, "addresses": ["n1:9081", "n2:9081"]})
}

fn usage() -> Value {
    json!({"account": "alice", "function": "alpha", "period": "hour", "from": THEN, "invocations": 1200, "failures": 1,
        "cold_starts": 2, "busy_ms": 90_000, "memory_mb_ms": 11_520_000, "request_bytes": 2048,
        "response_bytes": 12, "instance_ms": 7_500_000, "instance_memory_mb_ms": 1, "startup_ms": 250,
        "burst_startup_ms": 0})
}

fn webhook() -> Value {
    json!({"url": "https://b/", "interval_ms": 3_600_000, "secret": "whsec_x", "confirmed": 7, "unsent": 2,
        "problem": "the receiver answered 500"})
}

fn plan(name: &str) -> Value {
    json!({"name": name, "model": "instance_time", "currency": "EUR", "prices": {}})
}

fn statement(plan: &str) -> Value {
    let amount = if plan == "team" { "0.5" } else { "2" };
    json!({"account": "alice", "period": "2026-11", "plan": plan, "currency": "EUR", "total": amount, "lines": [
        {"item": "instance_time", "function": "alpha", "quantity": "4", "unit": "GiB-second", "price": "0.5",
            "amount": amount}]})
}

fn decision() -> Value {
    json!({"at": THEN, "function": "alpha", "action": "launch", "instance": "i-1", "node": 2,
        "reason": "3 requests wait", "inputs": {"ready": 1, "launching": 0, "draining": 0, "waiting": 3,
        "in_flight": 1, "utilization": 0.95, "desired": 2}})
}

const JOIN: &str = "# In the new node's configuration, without `node_id` and `[bootstrap]`:\n[join]\n\
    addresses = [\"n1:9081\", \"n2:9081\"]\n\
        token_file = \"/etc/muster/join.token\"  # mode 0600; its content:\n#   mj_1_s_f\n";

/// The table that each command prints, and the request that it sends.
#[test]
fn tables_and_requests_by_command() {
    for (line, request, stdout) in [
        (
            "functions",
            "GET /v1/functions",
            "NAME   OWNER  VERSION  READY  LAUNCHING  DRAINING  HEALTH  SOURCE               CHANGED\n\
             alpha  root         3      2          1         0  ok      muster/alpha:latest  2020-01-02\n",
        ),
        (
            "instances alpha",
            "GET /v1/instances?function=alpha",
            "ID   FUNCTION  VERSION  NODE  PHASE  UTILIZATION  IN FLIGHT   MEMORY  CAUSE   LAUNCHED    WHY\n\
             i-1  alpha           3     2  ready         25 %          1  128 MiB  queued  2020-01-02  -\n",
        ),
        (
            "nodes",
            "GET /v1/nodes",
            "ID  ADDRESS  CONDITION  SINCE       INSTANCES               MEMORY         CORES  ENGINES          VERSION  WHY\n 1  n1:8081  ready      2020-01-02          2  256 MiB of 24.0 GiB  1.50 of 2.00  docker, process  0.1.0    -\n",
        ),
        (
            "cluster status",
            "GET /v1/cluster",
            "Cluster  c-1\nLeader   node 1\nTerm     4\nVersion  1; version 2 must wait: node 2 does not say what it supports\n\n\
             ID  ADDRESS  ROLE    CONDITION  APPLIED  LAG  SOFTWARE  VERSIONS\n 1  n1:8081  leader  ready           12    0  0.1.0     1 to 2\n 2  n2:8082  voter   down             -    -  -         -\n",
        ),
        (
            "accounts",
            "GET /v1/accounts",
            "NAME   ROLE  KEYS  GRANTS                CREATED\nalice  user     1  al* (invoke, manage)  2020-01-02\n",
        ),
        (
            "accounts show alice",
            "GET /v1/accounts/alice",
            "Name     alice\nRole     user\nPlan     instance-time\nCreated  2020-01-02\nKeys     00ff\nGrants   al* (invoke, manage)\n",
        ),
        (
            "keys list alice",
            "GET /v1/accounts/alice/keys",
            "ID    NAME  CREATED     EXPIRES  USED\n00ff  -     2020-01-02  -        -\n",
        ),
        (
            "grant alice al* --action invoke,manage",
            "PUT /v1/accounts/alice/grants/al*",
            "ACCOUNT  FUNCTION  ACTIONS\nalice    al*       invoke, manage\n",
        ),
        (
            "usage --account alice --by hour --from 2020-01-01",
            "GET /v1/usage?account=alice&from=2020-01-01T00%3A00%3A00Z&by=hour",
            "ACCOUNT  FUNCTION  FROM              INVOCATIONS  FAILURES  COLD    BUSY      MEMORY  RECEIVED  SENT  INSTANCE TIME  STARTUP  BURST\n\
             alice    alpha     2020-01-02 03:04         1200         1     2  1m 30s  11.2 GiB·s   2.0 KiB  12 B          2h 5m    250ms     0s\n",
        ),
        (
            "usage webhook https://b/ --interval 1h",
            "PUT /v1/usage/webhook",
            "URL        https://b/\nInterval   1h\nSecret     whsec_x\nConfirmed  7 events\nNot sent   2\n\
             Problem    the receiver answered 500\n",
        ),
        ("usage webhook --remove", "DELETE /v1/usage/webhook", ""),
        (
            "statement alice",
            "GET /v1/statements/alice",
            "Account alice, 2026-11, plan instance-time (can still change)\n\n\
             FUNCTION  ITEM           QUANTITY  UNIT        PRICE  AMOUNT (EUR)\n\
             alpha     instance time         4  GiB-second    0.5             2\n\nTotal: 2 EUR\n",
        ),
        (
            "statement alice --compare",
            "GET /v1/statements/alice?period=2026-11&plan=team",
            "What account alice would pay for 2026-11 with each plan\n\n\
             PLAN           TOTAL  CURRENCY\n\
             instance-time      2  EUR       the account's plan\n\
             team             0.5  EUR       -\n",
        ),
        ("statement alice --deleted", "GET /v1/statements/alice?deleted=true", "*"),
        ("statement alice --csv focus", "GET /v1/statements/alice?format=focus", "BilledCost\n2\n"),
        (
            "decisions alpha",
            "GET /v1/decisions?function=alpha",
            "AT          FUNCTION  ACTION  INSTANCE  NODE  READY  LAUNCHING  WAITING  UTILIZATION  DESIRED  WHY\n\
             2020-01-02  alpha     launch  i-1          2      1          0        3         95 %        2  3 requests wait\n",
        ),
        ("delete alpha --force", "DELETE /v1/functions/alpha?force=true", ""),
        ("accounts delete alice --yes", "DELETE /v1/accounts/alice", ""),
        ("keys revoke alice 00ff", "DELETE /v1/accounts/alice/keys/00ff", ""),
        ("revoke alice al*", "DELETE /v1/accounts/alice/grants/al*", ""),
        ("nodes drain 2", "PUT /v1/nodes/2/drain", ""),
        ("nodes undrain 2", "DELETE /v1/nodes/2/drain", ""),
        ("cluster token --expires 1h", "POST /v1/cluster/tokens", "mj_1_s_f\n"),
        ("cluster join", "POST /v1/cluster/tokens", JOIN),
        ("cluster replace 3", "POST /v1/cluster/tokens", JOIN),
        ("cluster remove 3 --no-wait --yes", "DELETE /v1/cluster/nodes/3", ""),
        ("cluster remove 3 --no-wait --force -y", "DELETE /v1/cluster/nodes/3?force=true", ""),
        ("cluster transfer --to 2", "POST /v1/cluster/transfer", ""),
        ("nodes --consistency local", "GET /v1/nodes?consistency=local", "*"),
    ] {
        let node = node();
        let ran = finish(muster(&node.url).env("COLUMNS", "200").args(line.split_whitespace()));
        assert_eq!(ran.status, 0, "{line}: {}", ran.stderr);
        assert!(node.lines().iter().any(|seen| seen == request), "{line}: {:?}", node.lines());
        if stdout != "*" {
            assert_eq!(ran.stdout, stdout, "{line}\n{}", ran.stdout);
        }
        let narrow = run(&self::node(), line);
        assert!(
            line.starts_with("cluster") || narrow.stdout.lines().all(|line| line.chars().count() <= 80),
            "{line}\n{}",
            narrow.stdout
        );
    }
}

#[test]
fn details_of_one_function() {
    let ran = run(&node(), "functions alpha");
    for shown in [
        "Version        3",
        "muster/alpha:latest",
        "2 ready, 1 launching",
        "0 to 10 instances, 70 %",
        "accounts with a grant",
    ] {
        assert!(ran.stdout.contains(shown), "{shown}\n{}", ran.stdout);
    }
}

#[test]
fn json_and_yaml_match_the_api() {
    for (line, want) in [
        ("functions", json!([fake::function("alpha", 3)])),
        ("accounts show alice", fake::account("alice")),
        ("cluster status", cluster()),
        ("usage", json!([usage()])),
        ("decisions", json!([decision()])),
        ("instances --all", instances()),
        ("keys create alice", json!({"id": "00ff", "key": "mk_00ff_new", "expires_at": null})),
    ] {
        let node = node();
        let as_json = run(&node, &format!("{line} -o json"));
        let as_yaml = run(&node, &format!("{line} --output yaml"));
        let json: Value = serde_json::from_str(&as_json.stdout).expect(line);
        let yaml: Value = serde_norway::from_str(&as_yaml.stdout).expect(line);
        assert_eq!((json.clone(), as_json.status), (yaml, as_yaml.status), "{line}");
        assert!(contains(&json, &want), "{line}\n{json:#}\n{want:#}");
    }
}

/// Whether `all` has everything that `some` has. The client may have added default values.
fn contains(all: &Value, some: &Value) -> bool {
    match (all, some) {
        (Value::Object(all), Value::Object(some)) => {
            some.iter().all(|(key, some)| all.get(key).is_some_and(|all| contains(all, some)))
        }
        (Value::Array(all), Value::Array(some)) => {
            all.len() == some.len() && all.iter().zip(some).all(|(all, some)| contains(all, some))
        }
        (all, some) => all == some,
    }
}

#[test]
fn empty_lists_are_reported_on_stderr() {
    let node = FakeNode::new(|_, _| Reply::json(200, &json!([])));
    let ran = run(&node, "functions");
    assert_eq!((ran.status, ran.stdout.as_str(), ran.stderr.as_str()), (0, "", "no functions\n"));
    assert_eq!(run(&node, "functions -o json").stdout, "[]\n");
}

#[test]
fn a_budget_without_effect_is_a_warning() {
    let ran = run(&node(), "limit alice");
    assert_eq!((ran.status, ran.stderr.as_str()), (0, "warning: the budget stops nothing\n"));
}

#[test]
fn keys_create_prints_only_the_key_on_stdout() {
    let node = node();
    let ran = run(&node, "keys create alice --expires 30d");
    assert_eq!((ran.status, ran.stdout.as_str()), (0, "mk_00ff_new\n"));
    assert!(ran.stderr.contains("00ff") && !ran.stderr.contains("mk_"), "{}", ran.stderr);
    assert_eq!(node.seen()[0].json(), json!({"expires_in_ms": 2_592_000_000_u64}));
}

#[test]
fn no_token_is_created_if_its_file_exists() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("join.token");
    fs::write(&file, "earlier\n").unwrap();
    let node = node();
    for command in ["token", "join", "replace 3"] {
        let ran = run(&node, &format!("cluster {command} --token-file {}", file.display()));
        assert_eq!(ran.status, 1, "{command}: {}", ran.stderr);
        assert!(ran.stderr.contains("cannot write"), "{command}: {}", ran.stderr);
        assert!(node.seen().is_empty(), "{command} sent a request");
        assert_eq!(fs::read_to_string(&file).unwrap(), "earlier\n");
    }
}

#[test]
fn tokens_are_written_to_private_files() {
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("join.token");
    let line = format!("cluster replace 3 --token-file {}", file.display());
    let node = node();
    let ran = run(&node, &line);
    assert_eq!(ran.status, 0, "{}", ran.stderr);
    assert_eq!(node.seen()[0].json(), json!({"expires_in_ms": null, "replaces": 3}));
    assert_eq!(fs::read_to_string(&file).unwrap(), "mj_1_s_f\n");
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(!ran.stdout.contains("mj_1") && !ran.stderr.contains("mj_1"), "{} {}", ran.stdout, ran.stderr);
    assert_eq!(run(&node, &line).status, 1, "a file that is there is not overwritten");
    let gone = run(&node, "cluster remove 3 --yes");
    assert_eq!(gone.status, 0, "it is not among the nodes: {}", gone.stderr);
    let stays = run(&node, "cluster remove 2 --timeout 4s --yes");
    assert_eq!(stays.status, 1, "{}", stays.stderr);
    assert!(stays.stderr.contains("still being removed"), "{}", stays.stderr);
}
