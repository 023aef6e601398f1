//! What each role may do, at a real node: every operation of the API has a row in [`TABLE`], and a new one without a row
//! fails the test.

mod accessories;
mod protection;
mod records;

use std::path::Path;

use muster_client::api::{Action, AtEnd, Budget, BudgetPeriod, CreateKey, Limits, Role};
use muster_client::{Client, Key};
use muster_node::{Config, Node};
use muster_testing::wait::until;
use reqwest::Method;
use serde_json::Value;

/// All roles. The admin comes last, because its requests succeed and change what the others find.
const ROLES: [(&str, Role); 7] = [
    ("user", Role::User),
    ("operator", Role::Operator),
    ("developer", Role::Developer),
    ("invoker", Role::Invoker),
    ("billing", Role::Billing),
    ("auditor", Role::Auditor),
    ("admin", Role::Admin),
];
/// Also without a key.
const ANYONE: &str = "anyone";
/// Every account, because the answer has only what it may see.
const ALL: &str = "user operator developer invoker billing auditor admin";

const NOT_AUDITORS: &str = "user operator developer invoker billing admin";

/// Method, path, body, and the roles that are not refused. The functions `f` and `g` and the account `root` belong to
/// others, `nobody` and node 99 do not exist. `*` stands for any method.
const TABLE: &[(&str, &str, &str, &str)] = &[
    ("GET", "/livez", "", ANYONE),
    ("GET", "/readyz", "", ANYONE),
    ("GET", "/readyz/engine", "", ANYONE),
    ("GET", "/metrics", "", "operator auditor admin"),
    ("GET", "/openapi.json", "", ANYONE),
    ("GET", "/v1/sign-in", "", ANYONE),
    ("POST", "/v1/sign-in", r#"{"code":"x","code_verifier":"x","redirect_uri":"x"}"#, ANYONE),
    ("*", "/function/f", "", "admin"),
    ("*", "/function/f/path", "", "admin"),
    ("GET", "/v1/functions", "", ALL),
    ("GET", "/v1/domains", "", ALL),
    ("GET", "/v1/grants", "", ALL),
    ("GET", "/v1/functions/f/grants", "", "billing auditor admin"),
    ("POST", "/v1/domains/a.example/retry", "", "admin"),
    ("POST", "/v1/sessions", "", ALL),
    ("GET", "/v1/sessions/current", "", ALL),
    ("DELETE", "/v1/sessions/current", "", ALL),
    ("GET", "/v1/accounts/root/sessions", "", "billing auditor admin"),
    ("DELETE", "/v1/accounts/nobody/sessions/0000000000000001", "", "admin"),
    ("GET", "/v1/platform", "", ALL),
    ("GET", "/v1/caller", "", ALL),
    ("GET", "/v1/accounts/root/members", "", "billing auditor admin"),
    ("PUT", "/v1/accounts/nobody/members/root", "{}", "admin"),
    ("DELETE", "/v1/accounts/nobody/members/root", "", "admin"),
    ("GET", "/v1/links", "", ALL),
    ("PUT", "/v1/accounts/nobody/link", r#"{"subject":"1"}"#, "admin"),
    ("DELETE", "/v1/accounts/nobody/link", "", "admin"),
    ("DELETE", "/v1/accounts/nobody/pinned-role", "", "admin"),
    ("POST", "/v1/visits", r#"{"host":"f.localhost","path":"/","challenge":""}"#, "admin"),
    ("GET", "/v1/notifications", "", ALL),
    ("PUT", "/v1/notifications", r#"{"url":"http://127.0.0.1:1"}"#, NOT_AUDITORS),
    ("DELETE", "/v1/notifications", "", NOT_AUDITORS),
    ("POST", "/v1/notifications/test", "", NOT_AUDITORS),
    ("POST", "/v1/dry-run", "{}", "developer billing admin"),
    ("POST", "/v1/tickets", "", "developer billing admin"),
    ("POST", "/v1/tickets/claim", "{}", "developer billing admin"),
    ("GET", "/v1/functions/f/uses", "", "admin"),
    ("GET", "/v1/accounts/root/uses", "", "billing auditor admin"),
    ("PUT", "/v1/functions/f/routes", r#"{"routes":[]}"#, "admin"),
    ("GET", "/v1/functions/f", "", "operator auditor admin"),
    ("PUT", "/v1/functions/f", FUNCTION, "admin"),
    ("PUT", "/v1/functions/free", FUNCTION, "developer admin"),
    ("POST", "/v1/functions/f/inspect-image", r#"{"image":"no name"}"#, "admin"),
    ("POST", "/v1/functions/f/restore", "", "admin"),
    ("PUT", "/v1/functions/f/owner", r#"{"account":"root"}"#, "admin"),
    ("PUT", "/v1/functions/f/protection", "", "admin"),
    ("DELETE", "/v1/functions/f/protection", "", "admin"),
    ("DELETE", "/v1/functions/g", "", "admin"),
    ("GET", "/v1/functions/f/logs", "", "admin"),
    ("GET", "/v1/functions/f/requests", "", "admin"),
    ("GET", "/v1/instances", "", ALL),
    ("GET", "/v1/instances?function=f", "", "operator auditor admin"),
    ("DELETE", "/v1/instances/i-0000000000000001", "", ALL),
    ("GET", "/v1/events", "", ALL),
    ("GET", "/v1/events?function=f", "", "operator auditor admin"),
    ("GET", "/v1/decisions", "", ALL),
    ("GET", "/v1/decisions?function=f", "", "operator auditor admin"),
    ("GET", "/v1/series", "", ALL),
    ("GET", "/v1/series?function=f", "", "operator auditor admin"),
    ("GET", "/v1/series/totals", "", ALL),
    ("GET", "/v1/packages", "", "operator developer auditor admin"),
    ("PUT", PACKAGE, "x", "developer admin"),
    ("PUT", MANIFEST, "x", "developer admin"),
    ("PUT", PIECE, "x", "developer admin"),
    ("GET", "/v1/accounts", "", ALL),
    ("POST", "/v1/accounts", r#"{"name":"new"}"#, "admin"),
    ("GET", "/v1/accounts/root", "", "billing auditor admin"),
    ("PATCH", "/v1/accounts/nobody", r#"{"role":"user"}"#, "admin"),
    ("DELETE", "/v1/accounts/nobody", "", "admin"),
    ("GET", "/v1/accounts/root/limits", "", "billing auditor admin"),
    ("PUT", "/v1/accounts/nobody/limits", "{}", "admin"),
    ("GET", "/v1/accounts/root/keys", "", "billing auditor admin"),
    ("POST", "/v1/accounts/nobody/keys", "{}", "admin"),
    ("DELETE", "/v1/accounts/nobody/keys/0000000000000001", "", "admin"),
    ("POST", "/v1/accounts/nobody/keys/0000000000000001/rotate", "{}", "admin"),
    ("PUT", "/v1/accounts/nobody/grants/f", r#"{"actions":["invoke"]}"#, "admin"),
    ("DELETE", "/v1/accounts/nobody/grants/f", "", "admin"),
    ("GET", "/v1/usage", "", ALL),
    ("GET", "/v1/usage?account=root", "", "billing auditor admin"),
    ("GET", "/v1/usage/webhook", "", "billing admin"),
    ("PUT", "/v1/usage/webhook", r#"{"url":"http://127.0.0.1:1"}"#, "billing admin"),
    ("DELETE", "/v1/usage/webhook", "", "billing admin"),
    ("GET", "/v1/audit", "", ALL),
    ("*", "/async-function/f", "", "admin"),
    ("*", "/async-function/f/path", "", "admin"),
    ("POST", "/events", "{}", ALL),
    ("OPTIONS", "/events", "", ANYONE),
    ("GET", "/v1/invocations", "", ALL),
    ("POST", "/v1/invocations", r#"{"function":"f","items":[{}]}"#, "admin"),
    ("POST", "/v1/invocations/results", r#"{"ids":["00000000000000000000000000000001"]}"#, ALL),
    ("GET", INVOCATION, "", ALL),
    ("GET", "/v1/invocations/0000000000000001/request", "", ALL),
    ("GET", "/v1/invocations/0000000000000001/result", "", ALL),
    ("POST", "/v1/invocations/0000000000000001/redrive", "", ALL),
    ("PUT", "/v1/invocations/0000000000000001/recipient", r#"{"account":"root"}"#, ALL),
    ("PUT", "/v1/functions/f/targets/g", r#"{"account":"root"}"#, "admin"),
    ("DELETE", INVOCATION, "", ALL),
    ("GET", "/v1/functions/f/versions", "", "admin"),
    ("DELETE", "/v1/functions/f/versions/99", "", "admin"),
    ("GET", "/v1/functions/f/settings", "", "operator auditor admin"),
    ("PATCH", "/v1/functions/f/settings", r#"{"if_revision":0}"#, "admin"),
    ("POST", "/v1/functions/f/rollback", "{}", "admin"),
    ("POST", "/v1/functions/f/start", "", "admin"),
    ("POST", "/v1/functions/f/exec", r#"{"command":[]}"#, "admin"),
    ("POST", "/v1/functions/f/exec/i-0000000000000001", "{}", "admin"),
    ("GET", "/v1/functions/f/aliases", "", "operator auditor admin"),
    ("PUT", "/v1/functions/f/aliases/live", r#"{"weights":{"1":1}}"#, "admin"),
    ("GET", "/v1/functions/f/aliases/live", "", "operator auditor admin"),
    ("DELETE", "/v1/functions/f/aliases/live", "", "admin"),
    ("GET", "/v1/schedules", "", ALL),
    ("GET", "/v1/functions/f/schedules", "", "admin"),
    ("POST", "/v1/functions/f/schedules/s/run", "", "admin"),
    ("POST", "/v1/functions/f/schedules/s/pause", "", "admin"),
    ("POST", "/v1/functions/f/schedules/s/resume", "", "admin"),
    ("GET", "/v1/deletions", "", ALL),
    ("POST", "/v1/deletions/99/undo", "", ALL),
    ("GET", "/v1/volumes", "", ALL),
    // Nobody learns whether a volume of another account exists.
    ("GET", "/v1/volumes/vol-0000000000000001", "", ALL),
    ("DELETE", "/v1/volumes/vol-0000000000000001", "", ALL),
    ("POST", "/v1/volumes/vol-0000000000000001/snapshots", "", ALL),
    ("POST", "/v1/volumes/vol-0000000000000001/restore", "", ALL),
    ("GET", "/v1/volumes/vol-0000000000000001/content", "", ALL),
    ("PUT", "/v1/volumes/vol-0000000000000001/content", "", ALL),
    ("GET", "/v1/functions/f/unsaved-files", "", "admin"),
    ("GET", "/v1/functions/f/tenants", "", "admin"),
    ("GET", "/v1/functions/f/tenant?tenant=a", "", "admin"),
    ("PUT", "/v1/functions/f/tenant?tenant=a", "", "admin"),
    ("DELETE", "/v1/functions/f/tenant?tenant=a", "", "admin"),
    ("GET", "/v1/instances?function=f&tenant=a", "", "admin"),
    ("GET", "/v1/services", "", "admin"),
    ("PUT", "/v1/services/db", r#"{"address":"127.0.0.1:1"}"#, "admin"),
    ("GET", "/v1/services/db", "", "admin"),
    ("DELETE", "/v1/services/db", "", "admin"),
    ("GET", "/v1/secrets", "", ALL),
    ("PUT", "/v1/secrets/s", "x", "user operator developer billing admin"),
    ("PATCH", "/v1/secrets", r#"{"s":"y"}"#, "user operator developer billing admin"),
    ("DELETE", "/v1/secrets/s", "", "user operator developer billing admin"),
    ("GET", "/v1/accounts/root/webhook-secret", "", "admin"),
    ("POST", "/v1/accounts/root/webhook-secret", "", "admin"),
    ("GET", "/v1/plans", "", ALL),
    ("GET", "/v1/plans/instance-time", "", ALL),
    ("PUT", "/v1/plans/p", r#"{"model":"per_invocation","currency":"EUR","prices":{}}"#, "billing admin"),
    ("GET", "/v1/plan-changes", "", ALL),
    ("POST", "/v1/plan-changes/move", r#"{"plan":"none","to":"now"}"#, "billing admin"),
    ("POST", "/v1/plan-changes/cancel", r#"{"plan":"none"}"#, "billing admin"),
    ("DELETE", "/v1/plans/p", "", "billing admin"),
    ("PUT", "/v1/accounts/nobody/plan", r#"{"plan":"instance-time"}"#, "billing admin"),
    ("GET", "/v1/accounts/root/credit", "", "billing auditor admin"),
    ("POST", "/v1/accounts/nobody/credit", r#"{"amount":"1","reference":"x"}"#, "billing admin"),
    ("DELETE", "/v1/accounts/nobody/credit", "", "billing admin"),
    ("GET", "/v1/statements/root", "", "billing auditor admin"),
    ("POST", "/v1/statements/nobody/corrections", r#"{"amount":"1","reason":"x"}"#, "billing admin"),
    ("GET", "/v1/statements", "", ALL),
    ("GET", "/v1/statements?account=root", "", "billing auditor admin"),
    ("GET", "/v1/months/current", "", ALL),
    ("POST", "/v1/months/2020-01/close", "", "billing admin"),
    ("GET", "/v1/margin", "", "billing auditor admin"),
    ("GET", PACKAGE, "", "developer admin"),
    ("GET", PACKAGE_CONTENT, "", ALL),
    ("GET", "/v1/cluster", "", ALL),
    ("GET", "/v1/cluster/backup", "", "operator admin"),
    ("POST", "/v1/cluster/tokens", "{}", "operator admin"),
    ("POST", "/v1/cluster/resume", "", "operator admin"),
    ("POST", "/v1/cluster/dismiss", "", "operator admin"),
    ("GET", "/v1/cluster/rotation", "", "operator auditor admin"),
    ("POST", "/v1/cluster/rotation/peer-secret", "", "operator admin"),
    ("POST", "/v1/cluster/rotation/secrets-key", "", "operator admin"),
    ("POST", "/v1/cluster/transfer", "{}", "operator admin"),
    ("DELETE", "/v1/cluster/nodes/99", "", "operator admin"),
    ("GET", "/v1/nodes", "", "operator auditor admin"),
    ("GET", "/v1/nodes/99/traffic", "", "operator auditor admin"),
    ("PUT", "/v1/nodes/99/drain", "", "operator admin"),
    ("DELETE", "/v1/nodes/99/drain", "", "operator admin"),
];
const INVOCATION: &str = "/v1/invocations/0000000000000001";
const FUNCTION: &str = r#"{"command":["/bin/false"],"timeout_ms":500}"#;
const PACKAGE: &str = "/v1/packages/sha256:0000000000000000000000000000000000000000000000000000000000000000";
const MANIFEST: &str =
    "/v1/packages/sha256:0000000000000000000000000000000000000000000000000000000000000000/manifest";
const PIECE: &str = "/v1/pieces/sha256:0000000000000000000000000000000000000000000000000000000000000000";
const PACKAGE_CONTENT: &str =
    "/v1/packages/sha256:0000000000000000000000000000000000000000000000000000000000000000/content";

/// Whether an operation of the API description is the one that a path calls.
fn is_operation(template: &str, path: &str) -> bool {
    let path = path.split('?').next().unwrap_or_default();
    let template: Vec<&str> = template.split('/').collect();
    let path: Vec<&str> = path.split('/').collect();
    let fits = |(known, given): (&&str, &&str)| known == given || known.starts_with('{');
    template.len() == path.len() && template.iter().zip(&path).all(fits)
}

/// A node, its URL, a client with the root key, and one for plain HTTP.
pub(crate) async fn start(dir: &Path) -> (Node, String, Client, reqwest::Client) {
    start_with(dir, "").await
}

/// `http`: more settings of that table, and further tables.
pub(crate) async fn start_with(dir: &Path, http: &str) -> (Node, String, Client, reqwest::Client) {
    let (file, public, _) = crate::common::configure(dir, "", http);
    let node = Node::start(Config::load(&file).unwrap()).await.unwrap();
    let url = format!("http://{public}");
    let anonymous = Client::new([&url], None).unwrap();
    until("the node is ready", || async { Ok(anonymous.readyz().await?) }).await.unwrap();
    let key = std::fs::read_to_string(dir.join("root.key")).unwrap();
    let root = Client::new([&url], Some(Key::new(&key).unwrap())).unwrap();
    let _installed = muster_outbound::trust::provider().install_default();
    (node, url, root, reqwest::Client::builder().no_proxy().build().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_says_what_must_change() {
    let dir = tempfile::tempdir().unwrap();
    let (node, url, root, http) = start(dir.path()).await;
    root.put_function("f", &serde_json::from_str(FUNCTION).unwrap()).await.unwrap();
    let mut keys = Vec::new();
    for (name, role) in [("eve", Role::Auditor), ("alice", Role::User)] {
        root.create_account(name, role).await.unwrap();
        root.put_grant(name, "f", &[Action::Invoke]).await.unwrap();
        keys.push(root.create_key(name, &CreateKey::default()).await.unwrap());
    }
    let eve = &keys[0].key;
    let alice = &keys[1].key;
    let refused = async |method: Method, path: &str, body: &str, key: &str| {
        let request = http.request(method, format!("{url}{path}")).bearer_auth(key).body(body.to_owned());
        let answer = request.send().await.unwrap();
        let status = answer.status().as_u16();
        let problem: Value = answer.json().await.unwrap();
        (status, problem["detail"].as_str().unwrap().to_owned())
    };
    let check = |(status, detail): (u16, String), expected: u16, text: &str| {
        assert!(status == expected && detail.contains(text), "{status} {detail}");
    };

    check(refused(Method::GET, "/function/f", "", eve).await, 403, "`eve` has the role `auditor`");
    check(refused(Method::GET, "/function/f", "", "eyJhbGciOi.e30.x").await, 401, "`[[oidc]]`");
    check(refused(Method::GET, "/v1/functions", "", "eyJhbGciOi.e30.x").await, 401, "`[[oidc]]`");
    root.rotate_key("eve", &keys[0].id, Some(0)).await.unwrap();
    check(refused(Method::GET, "/v1/functions", "", eve).await, 401, "the API key expired at 20");
    let forged = format!("mk_{}_{}", keys[0].id, "0".repeat(64));
    check(refused(Method::GET, "/v1/functions", "", &forged).await, 401, "the API key is unknown");

    let budget = Budget { amount: "0".into(), period: BudgetPeriod::Month, at_end: AtEnd::Stop };
    let limits = Limits { budget: Some(budget), ..Limits::default() };
    let warning = root.set_limits("alice", &limits).await.unwrap().warning.unwrap();
    assert!(warning.contains("`instance-time`"), "{warning}");
    root.assign_plan("alice", "per-invocation", None).await.unwrap();
    assert_eq!(root.limits("alice").await.unwrap().warning, None);
    root.create_account("finance", Role::Billing).await.unwrap();
    let finance = root.create_key("finance", &CreateKey::default()).await.unwrap().key;
    for (limits, expected) in [(r#"{"budget":{"amount":"0"}}"#, 200), (r#"{"functions":1}"#, 403)] {
        let request = http.put(format!("{url}/v1/accounts/alice/limits")).bearer_auth(&finance);
        let answer = request.body(limits).send().await.unwrap();
        assert_eq!(answer.status(), expected, "{limits}");
    }
    check(refused(Method::GET, "/function/f", "", alice).await, 429, "budget of 0 EUR");

    let receiver = r#"{"url":"https://[::1]/events"}"#;
    let root_key = std::fs::read_to_string(dir.path().join("root.key")).unwrap();
    let answer = refused(Method::PUT, "/v1/usage/webhook", receiver, root_key.trim()).await;
    check(answer, 400, "`callbacks.allow_private`");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn customers_learn_no_addresses_or_versions_of_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let (node, url, root, _) = start(dir.path()).await;
    for (name, role) in ROLES {
        root.create_account(name, role).await.unwrap();
        let key = root.create_key(name, &CreateKey::default()).await.unwrap().key;
        let client = Client::new([&url], Some(Key::new(&key).unwrap())).unwrap();
        let shown = client.cluster().await.unwrap().nodes.remove(0);
        let is_hidden = shown.address.is_empty() && shown.version.is_none() && shown.versions.is_none();
        assert_eq!(is_hidden, ["user", "invoker", "billing"].contains(&name), "{name}: {shown:?}");
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_role_may_do_what_the_table_says() {
    let dir = tempfile::tempdir().unwrap();
    let (node, url, root, http) =
        start_with(dir.path(), "apps_domain = 'localhost'\n[callbacks]\nallow_private = true").await;
    let mut keys = Vec::new();
    for (name, role) in ROLES {
        root.create_account(name, role).await.unwrap();
        keys.push((name, root.create_key(name, &CreateKey::default()).await.unwrap().key));
    }
    for name in ["f", "g"] {
        root.put_function(name, &serde_json::from_str(FUNCTION).unwrap()).await.unwrap();
    }

    let document: Value = http.get(format!("{url}/openapi.json")).send().await.unwrap().json().await.unwrap();
    for (template, item) in document["paths"].as_object().unwrap() {
        for method in item.as_object().unwrap().keys() {
            let has_row = TABLE.iter().any(|(of, path, ..)| {
                is_operation(template, path) && (*of == "*" || of.eq_ignore_ascii_case(method))
            });
            assert!(has_row, "{method} {template} has no row: add one that says which roles may do it");
        }
    }

    let elsewhere = CreateKey { only: vec!["other".into()], ..CreateKey::default() };
    let limited = root.create_key("root", &elsewhere).await.unwrap().key;
    for (method, path, body, allowed) in TABLE {
        let method = if *method == "*" { "POST" } else { method };
        let send = async |key: Option<&str>| {
            let request =
                http.request(Method::from_bytes(method.as_bytes()).unwrap(), format!("{url}{path}"));
            let request = request.body(*body);
            let request = key.into_iter().fold(request, |request, key| request.bearer_auth(key));
            request.send().await.unwrap().status().as_u16()
        };
        let without_key = send(None).await;
        // A sign-in with a wrong code is answered 401 too.
        let is_open = *allowed == ANYONE;
        assert!(is_open || without_key == 401, "{method} {path} without a key: {without_key}");
        // An admin's key that is limited to another function gets at most what every developer does.
        let status = send(Some(&limited)).await;
        let is_common = is_open || allowed.contains("developer");
        assert!(status == 403 || is_common, "{method} {path} with a limited key: {status}");
        for (role, key) in &keys {
            let status = send(Some(key)).await;
            assert_ne!(status, 500, "{method} {path} by `{role}`");
            let is_allowed = is_open || allowed.split(' ').any(|allowed| allowed == *role);
            assert_eq!(status != 403, is_allowed, "{method} {path} by `{role}`: {status}");
        }
    }
    node.stop().await;
}
