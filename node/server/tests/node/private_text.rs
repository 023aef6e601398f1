//! Plants a marker in every private field, and reads every route and page with every role. Routes come from the API
//! description and pages from the dashboard's links, so new ones are read too.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use futures_util::future::join_all;
use muster_node::{Config, Node};
use muster_testing::wait::{DEADLINE, until};
use reqwest::RequestBuilder;
use serde_json::{Value, json};
use tempfile::NamedTempFile;

/// Name, role, and the grant on the function `f`, which `shop` owns. The roles of two exclude their grants.
const ACCOUNTS: [(&str, &str, &[&str]); 10] = [
    ("shop", "developer", &[]),
    ("manager", "user", &["manage"]),
    ("sender", "user", &["invoke"]),
    ("stranger", "developer", &[]),
    ("user", "user", &["invoke"]),
    ("developer", "developer", &["invoke"]),
    ("operator", "operator", &["invoke"]),
    ("billing", "billing", &["invoke"]),
    ("invoker", "invoker", &["invoke", "manage"]),
    ("auditor", "auditor", &["invoke", "manage"]),
];
/// The members of `shop`. Each reads with its own key, and again as the team. The last one is removed first.
const MEMBERS: [(&str, &str, &str); 3] = [
    ("colleague", "colleague as shop", "developer"),
    ("viewer", "viewer as shop", "viewer"),
    ("leaver", "leaver as shop", "manager"),
];
const MANAGERS: &[&str] = &["colleague", "colleague as shop", "manager", "root", "shop"];
const OWNERS: &[&str] = &["colleague", "colleague as shop", "root", "shop"];
/// Each marker, and exactly who finds it. That these do find it shows that it was planted.
const MARKERS: &[(&str, &[&str])] = &[
    ("mark-output", &["colleague", "colleague as shop", "manager", "root", "shop", "viewer as shop"]),
    ("mark-env", MANAGERS),
    ("mark-argument", MANAGERS),
    ("mark-annotation", MANAGERS),
    ("mark-schedule", MANAGERS),
    ("mark-destination", MANAGERS),
    ("mark-setting", MANAGERS),
    ("mark-container", OWNERS),
    ("mark-egress", OWNERS),
    ("mark-request", &["colleague", "colleague as shop", "manager", "root", "sender", "shop"]),
    ("mark-callback", &["root", "sender"]),
    ("mark-usage", &["billing", "root"]),
    (
        "mark-name",
        &[
            "auditor",
            "colleague",
            "colleague as shop",
            "operator",
            "root",
            "shop",
            "viewer",
            "viewer as shop",
        ],
    ),
    ("mark-page", &["developer", "root"]),
    // Auditors find it in the record of its creation.
    ("mark-tenant", &["auditor", "colleague", "colleague as shop", "root", "shop"]),
    ("mark-notification", &[]),
    ("mark-secret", &[]),
];
/// Exactly who finds these markers while `f` is protected.
const PROTECTED: &[(&str, &[&str])] = &[
    ("mark-output", &["colleague", "colleague as shop", "manager", "root", "shop", "viewer as shop"]),
    ("mark-env", TRUSTED),
    ("mark-argument", TRUSTED),
    ("mark-annotation", TRUSTED),
    ("mark-schedule", TRUSTED),
    ("mark-destination", TRUSTED),
    ("mark-setting", TRUSTED),
    ("mark-request", &["root", "sender", "shop"]),
    ("mark-secret", &[]),
];
const TRUSTED: &[&str] = &["root", "shop"];
const TENANT: &str = "/v1/functions/t/tenant?tenant=mark-tenant";
const VISITOR: &str = "visitor";
/// It contains everything, as the manual says.
const BACKUP: &str = "/v1/cluster/backup";
/// The beginnings of the routes that succeed for nobody here: the function crashes, and the others have nothing to show.
const FAILING: [&str; 7] = [
    "/v1/volumes/",
    "/function/",
    "/async-function/",
    "/v1/invocations/{id}/result",
    "/v1/packages/",
    "/v1/sign-in",
    "/v1/sessions/current",
];
/// The APIs of Lambda and OpenFaaS, and what only a query shows.
const UNDESCRIBED: [&str; 13] = [
    "/2015-03-31/functions",
    "/2015-03-31/functions/f",
    "/2015-03-31/functions/f/versions",
    "/2015-03-31/functions/f/aliases",
    "/2017-03-31/tags/f",
    "/2019-09-25/functions/f/event-invoke-config/list",
    "/2019-09-30/functions/f/provisioned-concurrency?List=ALL",
    "/system/functions",
    "/system/function/f",
    "/system/secrets",
    "/system/logs?name=f&follow=false",
    "/v1/instances?all=true",
    "/v1/series?function=f",
];
/// Names the caller at `/up`, and has a marker on every other path.
const STAFF_APP: &str = r#"
import http.server, os, socketserver
class Page(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        text = self.headers.get("muster-account", "nobody") if self.path == "/up" else "mark-" + "page"
        self.send_response(200)
        self.send_header("content-length", len(text))
        self.end_headers()
        self.wfile.write(text.encode())
class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    request_queue_size = 64
Server((os.environ.get("MUSTER_BIND_ADDRESS", "127.0.0.1"), int(os.environ["PORT"])), Page).serve_forever()
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn private_text_reaches_only_its_readers() {
    let dir = tempfile::tempdir().unwrap();
    let (file, address, _) = crate::common::configure(
        dir.path(),
        "",
        "apps_domain = 'localhost'\n[callbacks]\nallow_private = true",
    );
    let node = Node::start(Config::load(&file).unwrap()).await.unwrap();
    let _installed = muster_outbound::trust::provider().install_default();
    let http = reqwest::Client::builder().no_proxy().timeout(DEADLINE).build().unwrap();
    let mut site =
        Site { http, address: address.to_string(), keys: BTreeMap::new(), found: Default::default() };
    until("the node is ready", || async {
        Ok(site.request("anonymous", "GET", "/readyz").send().await?.error_for_status()?)
    })
    .await
    .unwrap();
    site.keys.insert("root", std::fs::read_to_string(dir.path().join("root.key")).unwrap().trim().to_owned());
    for (name, role, actions) in ACCOUNTS {
        site.change("root", "POST", "/v1/accounts", json!({"name": name, "role": role})).await;
        let key = site.change("root", "POST", &format!("/v1/accounts/{name}/keys"), json!({})).await;
        site.keys.insert(name, key["key"].as_str().unwrap().to_owned());
        if !actions.is_empty() {
            site.change("root", "PUT", &format!("/v1/accounts/{name}/grants/f"), json!({"actions": actions}))
                .await;
        }
    }
    for (name, acting, role) in MEMBERS {
        site.change("root", "POST", "/v1/accounts", json!({"name": name})).await;
        let key = site.change("root", "POST", &format!("/v1/accounts/{name}/keys"), json!({})).await;
        site.keys.extend([name, acting].map(|reader| (reader, key["key"].as_str().unwrap().to_owned())));
        site.change("root", "PUT", &format!("/v1/accounts/shop/members/{name}"), json!({"role": role})).await;
    }
    site.keys.insert("stranger as shop", site.keys["stranger"].clone());
    site.change("shop", "DELETE", "/v1/accounts/shop/members/leaver", Value::Null).await;
    // The function crashes once this file is gone. A crash loop would refuse async invocations.
    let hold = NamedTempFile::new().unwrap();
    plant(&site, &hold).await;
    // The cookie of a visit, even an admin's, opens neither the API nor the dashboard.
    site.keys.insert(VISITOR, visit(&site, "f.localhost").await);
    let invocations = crash(&site, hold).await;

    read_everything(&site, &invocations).await;

    let found_before = std::mem::take(site.found.get_mut());
    site.change("shop", "PUT", "/v1/functions/f/protection", Value::Null).await;
    read_everything(&site, &invocations).await;
    site.change("shop", "DELETE", "/v1/functions/f/protection", Value::Null).await;
    check(std::mem::replace(site.found.get_mut(), found_before), PROTECTED);
    read_paths(&site).await;

    // An operator sees the history of a deleted function, and now manages its name.
    site.change("shop", "DELETE", "/v1/functions/f?force=true", Value::Null).await;
    site.change("root", "PUT", "/v1/accounts/operator/grants/f", json!({"actions": ["manage"]})).await;
    for path in
        ["/v1/instances?all=true", "/v1/decisions", "/v1/events", "/v1/series", "/v1/functions/f/logs"]
    {
        site.read_by_all(path).await;
    }
    node.stop().await;

    check(site.found.into_inner(), MARKERS);
}

async fn read_everything(site: &Site, invocations: &[String]) {
    read_pages(site).await;
    read_routes(site, invocations).await;
    for path in UNDESCRIBED {
        assert!(site.read_by_all(path).await.is_some(), "nobody can read {path}");
    }
}

#[track_caller]
fn check(mut found: BTreeMap<&'static str, Places>, expected: &[(&str, &[&str])]) {
    for (marker, readers) in expected {
        let places = found.remove(*marker).unwrap_or_default();
        assert!(places.keys().eq(*readers), "{marker} is for {readers:?}, and was found by {places:#?}");
    }
}

/// The token that the host of an app gives the browser of `root`.
async fn visit(site: &Site, host: &str) -> String {
    let secret = "00".repeat(32);
    let begin =
        json!({"host": host, "path": "/", "challenge": blake3::hash(secret.as_bytes()).to_hex().as_str()});
    let begun = site.change("root", "POST", "/v1/visits", begin).await;
    let http =
        reqwest::Client::builder().no_proxy().redirect(reqwest::redirect::Policy::none()).build().unwrap();
    let back = http.get(format!("http://{}{}", site.address, begun["location"].as_str().unwrap()));
    let response = back
        .header("host", host)
        .header("cookie", format!("muster_app_sign_in={secret}"))
        .send()
        .await
        .unwrap();
    response.headers()["set-cookie"].to_str().unwrap().split(['=', ';']).nth(1).unwrap().to_owned()
}

async fn plant(site: &Site, hold: &NamedTempFile) {
    site.change("shop", "PUT", "/v1/notifications", json!({"url": site.url_with("mark-notification")})).await;
    site.change("shop", "PUT", "/v1/secrets/s", json!("mark-secret")).await;
    site.change("root", "PUT", "/v1/services/s", json!({"address": site.address})).await;
    site.change("billing", "PUT", "/v1/usage/webhook", json!({"url": site.url_with("mark-usage")})).await;
    let destination = site.url_with("mark-destination");
    let script = r#"while [ -e "$HOLD" ]; do sleep 0.1; done; echo mark-"output"; exit 1"#;
    let spec = json!({
        "command": ["sh", "-c", script, "mark-argument"],
        "env": {"A": "mark-env", "HOLD": hold.path()},
        "annotations": {"a": "mark-annotation"},
        "schedules": [{"name": "s", "cron": "@yearly", "body": "mark-schedule"}],
        "on_success": destination,
        "on_failure": destination,
        "secrets": ["s"],
        "public": true,
        "background": {"max_age_ms": 1000},
    });
    site.change("shop", "PUT", "/v1/functions/f", spec).await;
    let unplaced = json!({
        "image": format!("{}/image", site.address),
        "container": {"entrypoint": ["mark-container"], "args": ["mark-container"]},
        "egress": ["mark-egress.invalid"],
        "placement": {"on": "no-node"},
    });
    site.change("shop", "PUT", "/v1/functions/mark-name", unplaced).await;
    let with_tenants =
        json!({"command": ["sh"], "tenants": {"from": "header"}, "placement": {"on": "no-node"}});
    site.change("shop", "PUT", "/v1/functions/t", with_tenants).await;
    site.change("shop", "PUT", TENANT, Value::Null).await;
    let edit = json!({
        "if_revision": site.json("/v1/functions/f/settings").await["revision"],
        "aliases": {"s": {"weights": {"1": 1}}},
        "settings": {"s": {
            "provisioned": 1,
            "annotations": {"a": "mark-setting"},
            "background": {"on_failure": site.url_with("mark-setting")},
        }},
    });
    site.change("shop", "PATCH", "/v1/functions/f/settings", edit).await;
}

/// Lets invocations of all kinds wait while the function fails to start. Returns the ids of the stored ones.
async fn crash(site: &Site, hold: NamedTempFile) -> Vec<String> {
    let job = site.request("sender", "POST", "/async-function/f?mark-request").body("mark-request");
    let (status, text) =
        site.send("sender", job.header("x-callback-url", site.url_with("mark-callback"))).await;
    assert_eq!(status, 202, "{text}");
    site.change("shop", "POST", "/v1/functions/f/schedules/s/run", Value::Null).await;
    hold.close().unwrap();
    let waiting = ["anonymous", "user"].into_iter().flat_map(|reader| {
        let request = || site.request(reader, "POST", "/function/f");
        [request(), request().header("idempotency-key", "k")].map(|request| site.send(reader, request))
    });
    join_all(waiting).await;
    until("the failures are recorded and delivered", || async {
        for path in [
            "/v1/decisions",
            "/v1/series",
            "/v1/instances?all=true",
            "/v1/functions/f",
            "/v1/functions/f/settings",
        ] {
            ensure!(site.json(path).await.to_string().contains("mark-output"), "{path}");
        }
        let calls: Vec<muster_client::api::InvocationStatus> =
            serde_json::from_value(site.json("/v1/invocations").await)?;
        ensure!(calls.iter().any(|call| call.deliveries.len() == 2), "{calls:?}");
        Ok(calls.into_iter().flat_map(|call| call.deliveries.into_iter().chain([call.id])).collect())
    })
    .await
    .unwrap()
}

async fn read_routes(site: &Site, invocations: &[String]) {
    let outsiders = || site.readers().filter(|reader| !MANAGERS.contains(reader));
    let document = site.json("/openapi.json").await;
    for (template, item) in document["paths"].as_object().unwrap() {
        for method in item.as_object().unwrap().keys() {
            if method == "get" && template != BACKUP {
                let mut is_covered = FAILING.iter().any(|failing| template.starts_with(failing));
                for path in invocations.iter().map(|id| filled(template, id)).collect::<BTreeSet<_>>() {
                    is_covered |= site.read_by_all(&path).await.is_some();
                }
                assert!(is_covered, "nobody can read {template}: give it something to show");
            } else if template.starts_with("/v1/functions/") {
                for reader in outsiders() {
                    let request = site.request(reader, &method.to_uppercase(), &filled(template, ""));
                    site.send(reader, request.body("{}")).await;
                }
            }
        }
    }
    let put = json!({"put_function": {"name": "f", "spec": {"command": ["sh"]}}});
    let changes = json!({"changes": [put, {"delete_function": {"name": "f"}}]});
    for reader in site.readers() {
        let (_, text) = site.send(reader, site.request(reader, "POST", "/v1/dry-run").json(&changes)).await;
        assert!(reader != "shop" || text.contains("mark-env"), "{text}");
    }
    let results = json!({"ids": invocations});
    let batch = json!({"function": "f", "items": [{}, {"body_base64": "?"}]});
    for (path, body) in [("/v1/invocations/results", results), ("/v1/invocations", batch)] {
        for reader in site.readers() {
            let (status, text) = site.send(reader, site.request(reader, "POST", path).json(&body)).await;
            assert!(reader != "sender" || status == 200, "{path}: {text}");
        }
    }
}

/// Everyone asks an app with a public path and a webhook for its other pages, in each spelling.
async fn read_paths(site: &Site) {
    site.change("developer", "PUT", "/v1/secrets/hook", json!("shared")).await;
    let spec = json!({
        "command": ["python3", "-c", STAFF_APP],
        "concurrency": 32,
        "public_paths": ["/up"],
        "webhook": {"scheme": "github", "secret": "hook", "paths": ["/hook"]},
    });
    site.change("developer", "PUT", "/v1/functions/staff", spec).await;
    for path in
        ["", "/up", "/upload", "/hook", "/up/..%2Fa", "/up/%252e%252e/a", "/up/..%5Chook", "/up/..;/a"]
    {
        assert!(
            site.read_by_all(&format!("/function/staff{path}")).await.is_some(),
            "nobody can read {path}"
        );
    }
    let cookie = format!("muster_app={}", visit(site, "staff.localhost").await);
    for (name, value, caller) in [("muster-account", "root", "nobody"), ("cookie", cookie.as_str(), "root")] {
        let request = site.request("anonymous", "GET", "/up").header("host", "staff.localhost");
        assert_eq!(site.send("anonymous", request.header(name, value)).await, (200, caller.to_owned()));
    }
}

/// A path of the API description with the names that were planted.
fn filled(template: &str, invocation: &str) -> String {
    match template {
        "/v1/functions/{name}/tenant" => return TENANT.to_owned(),
        "/v1/functions/{name}/tenants" => return "/v1/functions/t/tenants".to_owned(),
        _ => {}
    }
    let segments: Vec<&str> = template.split('/').collect();
    let filled = segments.windows(2).map(|pair| match pair[0] {
        _ if !pair[1].starts_with('{') => pair[1],
        "functions" | "function" | "async-function" => "f",
        "accounts" | "statements" => "shop",
        "invocations" => invocation,
        "nodes" | "versions" => "1",
        "plans" => "instance-time",
        "months" => "current",
        _ => "s",
    });
    filled.flat_map(|segment| ["/", segment]).collect()
}

/// Everyone asks for each page that anyone has a link to, once for each set of parameters.
async fn read_pages(site: &Site) {
    let mut unread = vec!["/ui/".to_owned(), "/ui/status".to_owned()];
    let mut known = BTreeSet::new();
    while let Some(path) = unread.pop() {
        let shape: String = path.split('&').flat_map(|parameter| parameter.split('=').next()).collect();
        if path.starts_with("/ui/assets/") || !known.insert(shape) {
            continue;
        }
        let pages = site.read_by_all(&path).await.unwrap_or_default();
        let links = pages.split("href=\"").flat_map(|rest| rest.split(['"', '#']).next());
        unread.extend(links.filter(|link| link.starts_with("/ui/")).map(|link| link.replace("&amp;", "&")));
    }
    for page in ["/ui/functions/f/settings", "/ui/functions/f/logs", "/ui/calls/", "/ui/accounts/shop"] {
        assert!(known.iter().any(|known| known.starts_with(page)), "no link leads to {page}: {known:?}");
    }
}

/// The paths at which each reader has found a marker.
type Places = BTreeMap<&'static str, BTreeSet<String>>;

struct Site {
    http: reqwest::Client,
    address: String,
    keys: BTreeMap<&'static str, String>,
    found: parking_lot::Mutex<BTreeMap<&'static str, Places>>,
}

impl Site {
    fn readers(&self) -> impl Iterator<Item = &'static str> {
        self.keys.keys().copied().chain(["anonymous"])
    }

    /// A URL of the node itself, with the marker wherever a URL can have a token.
    fn url_with(&self, marker: &str) -> String {
        format!("http://me:{marker}@{}/{marker}?token={marker}", self.address)
    }

    fn request(&self, reader: &str, method: &str, path: &str) -> RequestBuilder {
        let request = self.http.request(method.parse().unwrap(), format!("http://{}{path}", self.address));
        let request = match (reader, reader.split_once(" as ")) {
            (VISITOR, _) => {
                request.header("cookie", format!("muster_app={0}; muster_key={0}", self.keys[VISITOR]))
            }
            (_, Some((_, team))) => request.header("muster-as", team),
            _ => request,
        };
        self.keys.get(reader).into_iter().fold(request, RequestBuilder::bearer_auth)
    }

    /// Notes the markers in the response, except those that it repeats from the request's URL.
    async fn send(&self, reader: &'static str, request: RequestBuilder) -> (u16, String) {
        let response = request.send().await.unwrap();
        let status = response.status().as_u16();
        let url = response.url().to_string();
        let headers = format!("{:?}", response.headers());
        let text = response.text().await.unwrap();
        assert!(status != 500, "{url} by {reader}: {text}");
        for (marker, _) in MARKERS {
            if (text.contains(marker) || headers.contains(marker)) && !url.contains(marker) {
                self.found.lock().entry(marker).or_default().entry(reader).or_default().insert(url.clone());
            }
        }
        (status, text)
    }

    /// The bodies of the successful responses, if there are any.
    async fn read_by_all(&self, path: &str) -> Option<String> {
        let responses =
            join_all(self.readers().map(|reader| self.send(reader, self.request(reader, "GET", path)))).await;
        assert!(responses.iter().all(|(status, _)| *status != 429), "{path}: {responses:?}");
        responses
            .into_iter()
            .filter(|(status, _)| *status < 300)
            .map(|(_, text)| text)
            .reduce(|all, text| all + &text)
    }

    async fn json(&self, path: &str) -> Value {
        self.request("root", "GET", path).send().await.unwrap().json().await.unwrap()
    }

    async fn change(&self, by: &str, method: &str, path: &str, body: Value) -> Value {
        let response = self.request(by, method, path).json(&body).send().await.unwrap();
        let status = response.status();
        let text = response.text().await.unwrap();
        assert!(status.is_success(), "{method} {path}: {text}");
        serde_json::from_str(&text).unwrap_or_default()
    }
}
