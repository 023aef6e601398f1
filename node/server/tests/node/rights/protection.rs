//! What protection refuses. Every row of [`TABLE`] about a function, a volume, a job or a secret is refused to developers unless it
//! is in [`OPEN`], so a new route is too.

use std::collections::BTreeMap;
use std::path::Path;

use muster_node::Node;
use reqwest::RequestBuilder;
use serde_json::{Value, json};

use super::{FUNCTION, INVOCATION, TABLE, start_with};

/// The beginnings of the paths that concern an app.
const OF_AN_APP: [&str; 5] =
    ["/v1/functions/f", "/v1/functions/g", "/v1/volumes/", INVOCATION, "/v1/secrets"];
const VOLUME: &str = "/v1/volumes/vol-0000000000000001";
/// What developers may still read.
const OPEN: &[&str] = &[
    "/v1/functions/f",
    "/v1/functions/f/aliases",
    "/v1/functions/f/aliases/live",
    "/v1/functions/f/grants",
    "/v1/functions/f/logs",
    "/v1/functions/f/requests",
    "/v1/functions/f/schedules",
    "/v1/functions/f/settings",
    "/v1/functions/f/uses",
    "/v1/functions/f/versions",
    "/v1/secrets",
    INVOCATION,
    VOLUME,
];
const ONLY_FOR_ADMINS: [&str; 2] = ["/v1/functions/f/restore", "/v1/functions/f/owner"];
pub(super) const DEVELOPER: &str = "dan as store";
pub(super) const MANAGER: &str = "ann as store";

/// The team `store` has the manager `ann` and the developer `dan`, and `ci` is a key that `ann` has made for it. `guest` is granted
/// to manage every function. The app `f` is protected.
pub(super) struct Company {
    pub(super) node: Node,
    url: String,
    http: reqwest::Client,
    keys: BTreeMap<&'static str, String>,
    /// The paths of the app's volume, and of a job that the team has sent.
    volume: String,
    pub(super) job: String,
}

/// No node fits it, so that nothing runs.
pub(super) fn spec(mut fields: Value) -> Value {
    fields["command"] = json!(["/bin/false"]);
    fields["placement"] = json!({"on": "no-node"});
    fields
}

fn production() -> Value {
    spec(json!({
        "secrets": ["s"],
        "routes": [{"host": "shop.test"}],
        "schedules": [{"name": "s", "cron": "@yearly"}],
        "volumes": [{"name": "data", "path": "data", "size_mb": 16}],
        "workers": {"mail": ["/bin/false"]},
    }))
}

impl Company {
    pub(super) async fn new(dir: &Path) -> Company {
        let (node, url, _, http) = start_with(dir, "[callbacks]\nallow_private = true").await;
        let root = std::fs::read_to_string(dir.join("root.key")).unwrap().trim().to_owned();
        let keys = [("root", root)].into();
        let mut company = Company { node, url, http, keys, volume: String::new(), job: String::new() };
        for name in ["store", "ann", "dan", "guest"] {
            company.ok("root", "POST /v1/accounts", json!({"name": name, "role": "developer"})).await;
            let made = company.ok("root", &format!("POST /v1/accounts/{name}/keys"), json!({})).await;
            company.keys.insert(name, made["key"].as_str().unwrap().to_owned());
        }
        company.ok("root", "PUT /v1/accounts/store/members/ann", json!({"role": "manager"})).await;
        company.ok("root", "PUT /v1/accounts/store/members/dan", json!({"role": "developer"})).await;
        company.ok("root", "PUT /v1/accounts/guest/grants/*", json!({"actions": ["manage"]})).await;
        let made = company.ok(MANAGER, "POST /v1/accounts/store/keys", json!({})).await;
        company.keys.insert("ci", made["key"].as_str().unwrap().to_owned());

        company.ok(DEVELOPER, "PATCH /v1/secrets", json!({"s": "live", "test": "test"})).await;
        company.ok(DEVELOPER, "PUT /v1/functions/f", serde_json::from_str(FUNCTION).unwrap()).await;
        company.ok(MANAGER, "POST /async-function/f", json!({})).await;
        company.ok("root", "PUT /v1/functions/f?allow=replace", production()).await;
        company.ok(DEVELOPER, "PUT /v1/functions/staging", spec(json!({"secrets": ["s"]}))).await;
        company.ok("ann", "PUT /v1/functions/f/protection", Value::Null).await;
        company.volume = company.first_of("/v1/volumes").await;
        company.job = company.first_of("/v1/invocations").await;
        company
    }

    /// `by` is `KEY` or `KEY as ACCOUNT`, and `line` is `METHOD PATH`.
    fn request(&self, by: &str, line: &str) -> RequestBuilder {
        let (method, path) = line.split_once(' ').unwrap();
        let request = self.http.request(method.parse().unwrap(), format!("{}{path}", self.url));
        match by.split_once(" as ") {
            Some((person, team)) => request.bearer_auth(&self.keys[person]).header("muster-as", team),
            None => request.bearer_auth(&self.keys[by]),
        }
    }

    pub(super) async fn send(&self, by: &str, line: &str, body: String) -> (u16, String) {
        let response = self.request(by, line).body(body).send().await.unwrap();
        (response.status().as_u16(), response.text().await.unwrap())
    }

    pub(super) async fn ok(&self, by: &str, line: &str, body: Value) -> Value {
        let (status, text) = self.send(by, line, text_of(&body)).await;
        assert!(status < 300, "{line} by {by}: {text}");
        serde_json::from_str(&text).unwrap_or_default()
    }

    async fn refused(&self, by: &str, line: &str, body: Value) {
        let (status, text) = self.send(by, line, text_of(&body)).await;
        let explains = text.contains("`f` is protected: only the managers of `store`");
        assert!(status >= 400 && explains, "{line} by {by}: {status} {text}");
    }

    pub(super) async fn get(&self, by: &str, path: &str) -> Value {
        self.ok(by, &format!("GET {path}"), Value::Null).await
    }

    async fn first_of(&self, list: &str) -> String {
        format!("{list}/{}", self.get("root", list).await[0]["id"].as_str().unwrap())
    }
}

fn text_of(body: &Value) -> String {
    if body.is_null() { String::new() } else { body.to_string() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn developers_are_refused_every_route_that_is_not_open() {
    let dir = tempfile::tempdir().unwrap();
    let company = Company::new(dir.path()).await;
    for &(method, row, body, _) in TABLE {
        if !OF_AN_APP.iter().any(|start| row.starts_with(start)) || row == "/v1/functions/free" {
            continue;
        }
        let path = row.replace("/functions/g", "/functions/f");
        let path = path.replace(VOLUME, &company.volume).replace(INVOCATION, &company.job);
        let line = format!("{method} {path}");
        let send = async |by: &str| company.send(by, &line, body.to_owned()).await;
        let (status, text) = send(DEVELOPER).await;
        if method == "GET" && OPEN.contains(&row) {
            assert!(status != 403, "{line}: {text}");
            continue;
        }
        let is_for_admins = ONLY_FOR_ADMINS.contains(&row);
        assert!(status == 403 && (is_for_admins || text.contains("is protected")), "{line}: {status} {text}");
        // Without `Muster-As`, the secrets are the caller's own.
        if !row.starts_with("/v1/secrets") {
            for by in ["dan", "guest"] {
                assert_eq!(send(by).await.0, 403, "{line} by {by}");
            }
        }
        // These would leave nothing for the later rows.
        let replaces_the_app =
            method == "DELETE" || ["/v1/functions/f", "/v1/functions/f/rollback"].contains(&row);
        if !replaces_the_app && !is_for_admins {
            let (status, text) = send(MANAGER).await;
            assert!(status != 403 && status != 500, "{line} by the manager: {text}");
        }
    }
    company.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn developers_do_not_reach_it_indirectly_and_keep_staging() {
    let dir = tempfile::tempdir().unwrap();
    let company = Company::new(dir.path()).await;
    let warning = company.get(MANAGER, "/v1/functions/f").await["warning"].to_string();
    assert!(warning.contains("`staging` is not protected"), "{warning}");
    let exec = json!({"command": ["env"]});
    company.refused(DEVELOPER, "POST /v1/functions/staging/exec", exec.clone()).await;
    company.ok(DEVELOPER, "PUT /v1/functions/staging", spec(json!({"secrets": ["test"]}))).await;
    company.ok(DEVELOPER, "PUT /v1/secrets/test", json!("new")).await;
    company.ok(MANAGER, "PUT /v1/secrets/broker", json!("live")).await;
    let queue = json!({"protocol": "none", "scaling": {"min": 1}, "worker_of": "f", "secrets": ["broker"]});
    company.ok(MANAGER, "PUT /v1/functions/queue", spec(queue)).await;

    let invoke = json!({"actions": ["invoke"]});
    let volumes = production()["volumes"].clone();
    let worker = json!({
        "protocol": "none",
        "scaling": {"min": 1, "max": 1},
        "labels": {"muster/worker-of": "f"},
        "volumes": volumes,
    });
    let job = company.job.rsplit('/').next().unwrap();
    for (line, body) in [
        // The response would confirm a right guess.
        ("PATCH /v1/secrets", json!({"s": "live"})),
        ("PUT /v1/functions/other", spec(json!({"secrets": ["s"]}))),
        ("PUT /v1/functions/other", spec(json!({"secrets": ["broker"]}))),
        ("PUT /v1/functions/staging", spec(json!({"secret_env": {"S": "s"}}))),
        ("POST /v1/functions/staging/rollback", json!({"to": 1})),
        ("PUT /v1/functions/other", spec(worker)),
        ("PUT /v1/functions/other", spec(json!({"routes": [{"host": "shop.test", "path": "/login"}]}))),
        ("PUT /v1/functions/staging/routes", json!({"routes": [{"host": "shop.test"}]})),
        ("PUT /v1/functions/f-mail", spec(json!({}))),
        ("POST /v1/functions/f-mail/exec", exec),
        ("DELETE /v1/functions/f-mail", Value::Null),
        ("PUT /v1/accounts/guest/grants/f", invoke.clone()),
        ("POST /v1/invocations/results", json!({"ids": [job]})),
    ] {
        company.refused(DEVELOPER, line, body).await;
    }
    company.refused("dan", "DELETE /2015-03-31/functions/f", Value::Null).await;
    company.refused("dan", "DELETE /system/functions", json!({"functionName": "f"})).await;
    let changes = json!({"changes": [{"delete_function": {"name": "f"}}]});
    let tried = company.ok(DEVELOPER, "POST /v1/dry-run", changes).await;
    assert_eq!(tried["effects"][0]["refused"]["status"], 403, "{tried}");
    let (status, text) = company.send("dan", "GET /function/f:1", String::new()).await;
    assert!(status == 403 && text.contains("before `f` was protected"), "{text}");

    company.ok(DEVELOPER, "PUT /v1/accounts/guest/grants/staging", invoke).await;
    company.ok(DEVELOPER, "DELETE /v1/accounts/guest/grants/staging", Value::Null).await;
    for (by, name, expected) in [
        (DEVELOPER, "f", "invoke observe"),
        ("dan", "f-mail", "invoke observe"),
        ("guest", "f", "observe"),
        (DEVELOPER, "staging", "invoke observe change share"),
        ("ann", "f", "invoke observe change protect"),
        ("ci", "f", "invoke observe change share protect"),
    ] {
        let shown = company.get(by, &format!("/v1/functions/{name}")).await;
        let mut permitted = vec!["invoke", "observe", "change", "share", "protect"];
        permitted.retain(|action| shown["may"][*action] == true);
        assert_eq!(permitted.join(" "), expected, "{name} for {by}");
    }
    company.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_leaves_the_present_value_of_a_secret_protected() {
    let dir = tempfile::tempdir().unwrap();
    let company = Company::new(dir.path()).await;
    let user = spec(json!({"secret_env": {"DB": "db"}}));
    company.ok(MANAGER, "PUT /v1/secrets/db", json!("old")).await;
    company.ok(MANAGER, "PUT /v1/functions/f", user.clone()).await;
    let backup = company.request("root", "GET /v1/cluster/backup").send().await.unwrap();
    let backup = backup.bytes().await.unwrap();
    company.ok(MANAGER, "PUT /v1/secrets/db", json!("new")).await;
    company.ok(MANAGER, "PUT /v1/secrets/later", json!("live")).await;
    company.ok(MANAGER, "PUT /v1/functions/f", spec(json!({"secrets": ["later"]}))).await;
    let restore = company.request("root", "POST /v1/functions/f/restore?app=f");
    let report = restore.body(backup).send().await.unwrap().text().await.unwrap();
    let copy = report.split('`').find(|word| word.starts_with("db.old-")).expect(&report);

    let reader = spec(json!({"secret_env": {"DB": copy}}));
    company.refused(DEVELOPER, "PUT /v1/functions/other", reader.clone()).await;
    company.refused(DEVELOPER, &format!("DELETE /v1/secrets/{copy}"), Value::Null).await;
    company.ok(MANAGER, "PUT /v1/functions/rescue", reader).await;
    company.refused(DEVELOPER, "PUT /v1/functions/other", user).await;
    company.refused(DEVELOPER, "PUT /v1/secrets/db", json!("known")).await;
    company.refused(DEVELOPER, "PUT /v1/secrets/later", json!("known")).await;
    company.ok(DEVELOPER, "PUT /v1/secrets/db-test", json!("known")).await;
    company.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_secrets_of_a_deleted_app_stay_protected_with_its_name() {
    let dir = tempfile::tempdir().unwrap();
    let company = Company::new(dir.path()).await;
    let user = |secret: &str| spec(json!({"secret_env": {"DB": secret}}));
    company.ok(MANAGER, "DELETE /v1/functions/f?force=true", Value::Null).await;
    company.refused(DEVELOPER, "PUT /v1/functions/other", user("s")).await;
    company.refused(DEVELOPER, "PUT /v1/secrets/s", json!("known")).await;
    company.ok(DEVELOPER, "PUT /v1/functions/other", user("test")).await;
    company.ok(MANAGER, "DELETE /v1/functions/f/protection", Value::Null).await;
    company.ok(DEVELOPER, "PUT /v1/functions/other", user("s")).await;
    company.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_secret_that_the_app_no_longer_names_stays_protected_unless_it_was_shared() {
    let dir = tempfile::tempdir().unwrap();
    let company = Company::new(dir.path()).await;
    let user = |secrets: &[&str]| spec(json!({"secrets": secrets}));
    company.ok(MANAGER, "PATCH /v1/secrets", json!({"before": "live", "after": "live"})).await;
    company.ok(MANAGER, "PUT /v1/functions/shop", user(&["before", "test"])).await;
    company.ok(DEVELOPER, "PUT /v1/functions/other", user(&["test"])).await;
    company.ok(MANAGER, "PUT /v1/functions/shop/protection", Value::Null).await;
    company.ok(MANAGER, "PUT /v1/functions/shop", user(&["after"])).await;
    // More versions than are kept.
    for memory_mb in 100..112 {
        company.ok(MANAGER, "PUT /v1/functions/shop", spec(json!({"memory_mb": memory_mb}))).await;
    }
    for secret in ["before", "after"] {
        let (status, text) =
            company.send(DEVELOPER, "PUT /v1/functions/reader", user(&[secret]).to_string()).await;
        assert!(status == 403 && text.contains("`shop` is protected"), "{secret}: {text}");
    }
    company.ok(DEVELOPER, "PUT /v1/functions/reader", user(&["test"])).await;
    company.ok(MANAGER, "DELETE /v1/functions/shop/protection", Value::Null).await;
    company.ok(DEVELOPER, "PUT /v1/functions/reader", user(&["before", "after"])).await;
    company.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_keeps_the_present_webhook() {
    let dir = tempfile::tempdir().unwrap();
    let company = Company::new(dir.path()).await;
    company.ok(MANAGER, "PUT /v1/secrets/hook", json!("signs")).await;
    let signed = json!({"webhook": {"scheme": "github", "secret": "hook"}});
    for (saved, present) in
        [(json!({}), signed.clone()), (signed.clone(), json!({})), (signed.clone(), signed)]
    {
        company.ok(MANAGER, "PUT /v1/functions/f", spec(saved)).await;
        let backup = company.request("root", "GET /v1/cluster/backup").send().await.unwrap();
        let backup = backup.bytes().await.unwrap();
        company.ok(MANAGER, "PUT /v1/functions/f", spec(present.clone())).await;
        let restore = company.request("root", "POST /v1/functions/f/restore?app=f");
        restore.body(backup).send().await.unwrap().error_for_status().unwrap();
        let restored = company.request("root", "GET /v1/functions/f").send().await.unwrap();
        let restored: Value = restored.json().await.unwrap();
        assert_eq!(restored["spec"]["webhook"], present["webhook"]);
    }
    company.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_lasts_until_a_manager_ends_it() {
    let dir = tempfile::tempdir().unwrap();
    let company = Company::new(dir.path()).await;
    let is_protected =
        async |name: &str| company.get("root", &format!("/v1/functions/{name}")).await["protected"] == true;
    company.ok("ci", "PUT /v1/functions/f?restart", production()).await;
    assert!(is_protected("f").await && !is_protected("staging").await);

    let backup = company.request("root", "GET /v1/cluster/backup").send().await.unwrap();
    let restore = company.request("root", "POST /v1/functions/copy/restore?app=f");
    let restored = restore.body(backup.bytes().await.unwrap()).send().await.unwrap();
    assert!(restored.status().is_success(), "{:?}", restored.text().await);
    company.ok("root", "PUT /v1/functions/copy/owner", json!({"account": "guest"})).await;
    assert!(is_protected("copy").await, "a copy is protected, and stays so with a new owner");

    company.ok(MANAGER, "PUT /v1/functions/renamed", spec(json!({}))).await;
    company.ok(MANAGER, "PUT /v1/functions/renamed/routes", json!({"routes": [{"host": "shop.test"}]})).await;
    assert!(is_protected("renamed").await, "it has taken all routes");

    company.ok(MANAGER, "DELETE /v1/functions/f?force", Value::Null).await;
    let delete_volume = format!("DELETE {}", company.volume);
    company.refused(DEVELOPER, &delete_volume, Value::Null).await;
    company.refused(DEVELOPER, &format!("GET {}/request", company.job), Value::Null).await;
    company.refused(DEVELOPER, "PUT /v1/functions/f", spec(json!({}))).await;
    company.ok(MANAGER, "DELETE /v1/functions/f/protection", Value::Null).await;
    company.ok(DEVELOPER, &delete_volume, Value::Null).await;
    company.ok(DEVELOPER, "PUT /v1/functions/f", spec(json!({}))).await;
    company.node.stop().await;
}
