use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::response::IntoResponse;
use http::Request;
use http::header::{AUTHORIZATION, CONTENT_TYPE, COOKIE, HOST, LOCATION, SET_COOKIE};
use http::{HeaderMap, StatusCode};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tower::ServiceExt;

use super::*;

const KEY: &str = "mk_1_secret";

/// An API with one function, and an account that owns the key.
struct FakeApi;

#[async_trait::async_trait]
impl Api for FakeApi {
    async fn answer(&self, request: Request<Body>) -> Response<Body> {
        let bearer = request.headers().get(AUTHORIZATION);
        let is_known = bearer.is_some_and(|key| key == "Bearer mk_1_secret" || key == "Bearer mk_9_session");
        let answer = match request.uri().path() {
            "/v1/sign-in" => return StatusCode::NOT_FOUND.into_response(),
            _ if !is_known => return StatusCode::UNAUTHORIZED.into_response(),
            "/v1/cluster" => return (StatusCode::FORBIDDEN, "only for admins").into_response(),
            "/v1/caller" => r#"{"account":"ada","role":"developer","may_deploy":true,"teams":[]}"#,
            "/v1/sessions" => r#"{"id":"9","account":"ada","token":"mk_9_session","expires_at":""}"#,
            "/v1/invocations/7/redrive" => "",
            _ => "[]",
        };
        answer.into_response()
    }
}

fn api() -> Arc<dyn Api> {
    Arc::new(FakeApi)
}

async fn answer(
    settings: &Settings,
    request: http::request::Builder,
    body: &'static str,
) -> (StatusCode, HeaderMap, String) {
    let request = request.body(Body::from(body)).unwrap();
    let response = router(api(), settings.clone()).oneshot(request).await.unwrap();
    let (head, body) = response.into_parts();
    let text = String::from_utf8(body.collect().await.unwrap().to_bytes().to_vec()).unwrap();
    (head.status, head.headers, text)
}

fn signed_in(path: &str) -> http::request::Builder {
    Request::get(path)
        .header(HOST, "dashboard.localhost:8080")
        .header(COOKIE, format!("a=b; muster_key={KEY}"))
}

fn token_of(page: &str) -> &str {
    page.split("name=\"token\" value=\"").nth(1).unwrap().split('"').next().unwrap()
}

#[tokio::test]
async fn a_person_signs_in_with_a_key() {
    let settings = Settings::default();
    let (status, headers, _) =
        answer(&settings, Request::get("/ui/").header(HOST, "dashboard.localhost"), "").await;
    assert_eq!(
        (status, &headers[LOCATION]),
        (StatusCode::SEE_OTHER, &HeaderValue::from_static("/ui/sign-in"))
    );
    let form = || {
        Request::post("/ui/sign-in")
            .header(HOST, "127.0.0.1:1")
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
    };
    let (status, _, page) = answer(&settings, form(), "key=mk_2_wrong").await;
    assert!(status == StatusCode::UNAUTHORIZED && page.contains("not valid"), "{status}: {page}");
    let (status, headers, _) = answer(&settings, form(), "key=+mk_1_secret").await;
    let cookie = headers[SET_COOKIE].to_str().unwrap();
    assert!(
        status == StatusCode::SEE_OTHER && cookie.starts_with("muster_key=mk_9_session; Path=/; HttpOnly"),
        "{cookie}"
    );
    let (status, headers, page) = answer(&settings, signed_in("/ui/"), "").await;
    assert!(status == StatusCode::OK && page.contains("none that you may see"), "{status}: {page}");
    assert!(headers[CONTENT_SECURITY_POLICY].to_str().unwrap().contains("frame-ancestors 'none'"));
}

/// Like [`FakeApi`], but each sign-in gets another session.
#[derive(Default)]
struct ApiWithSessions {
    begun: Mutex<Vec<String>>,
    ended: Mutex<BTreeSet<String>>,
}

#[async_trait::async_trait]
impl Api for ApiWithSessions {
    async fn answer(&self, mut request: Request<Body>) -> Response<Body> {
        if request.uri().path() == "/v1/sessions" {
            let token = format!("mk_{}_session", self.begun.lock().len());
            self.begun.lock().push(token.clone());
            let session = json!({"id": "9", "account": "ada", "token": token, "expires_at": ""});
            return session.to_string().into_response();
        }
        if request.uri().path() == "/v1/sessions/current" {
            let bearer = request.headers()[AUTHORIZATION].to_str().unwrap();
            self.ended.lock().insert(bearer.replace("Bearer ", ""));
            return StatusCode::NO_CONTENT.into_response();
        }
        request.headers_mut().insert(AUTHORIZATION, HeaderValue::from_static("Bearer mk_1_secret"));
        FakeApi.answer(request).await
    }
}

struct Browser {
    pages: Router,
    cookies: BTreeMap<String, String>,
}

impl Browser {
    fn new(api: &Arc<ApiWithSessions>) -> Self {
        let api: Arc<dyn Api> = api.clone();
        Browser { pages: router(api, Settings::default()), cookies: BTreeMap::new() }
    }

    /// Returns the page, and keeps the response's cookies.
    async fn send(&mut self, request: http::request::Builder, form: &str) -> String {
        let pairs: Vec<_> = self.cookies.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let request = request
            .header(HOST, "dashboard.localhost")
            .header("sec-fetch-site", "same-origin")
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .header(COOKIE, pairs.join("; "));
        let request = request.body(Body::from(form.to_owned())).unwrap();
        let response = self.pages.clone().oneshot(request).await.unwrap();
        for line in response.headers().get_all(SET_COOKIE) {
            let pair = line.to_str().unwrap().split(';').next().unwrap();
            let (name, value) = pair.split_once('=').unwrap();
            self.cookies.insert(name.to_owned(), value.to_owned());
        }
        self.cookies.retain(|_, value| !value.is_empty());
        String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().to_vec()).unwrap()
    }

    async fn sign_in(&mut self) {
        self.send(Request::post("/ui/sign-in"), "key=mk_1_secret").await;
    }
}

#[tokio::test]
async fn the_sign_out_ends_all_sessions_of_its_browser_and_no_others() {
    let api = Arc::new(ApiWithSessions::default());
    let mut phone = Browser::new(&api);
    phone.sign_in().await;
    let mut laptop = Browser::new(&api);
    for _tab in 0..3 {
        laptop.sign_in().await;
    }
    assert!(api.ended.lock().is_empty(), "the apps in the earlier tabs stay open");

    let page = laptop.send(Request::get("/ui/sign-out"), "").await;
    laptop.send(Request::post("/ui/sign-out"), &format!("token={}", token_of(&page))).await;
    let ended: Vec<_> = api.ended.lock().iter().cloned().collect();
    assert_eq!(ended, ["mk_1_session", "mk_2_session", "mk_3_session"]);
    assert!(laptop.cookies.is_empty(), "{:?}", laptop.cookies);
}

#[tokio::test]
async fn sign_ins_do_not_pile_up_cookies() {
    let mut browser = Browser::new(&Arc::new(ApiWithSessions::default()));
    for _ in 0..20 {
        browser.sign_in().await;
    }
    assert_eq!(browser.cookies.keys().filter(|name| name.starts_with("muster_session_")).count(), 16);
}

/// Like [`FakeApi`], with this role and this status of the cluster.
struct ApiWithStatus {
    role: &'static str,
    status: Value,
}

#[async_trait::async_trait]
impl Api for ApiWithStatus {
    async fn answer(&self, request: Request<Body>) -> Response<Body> {
        let body = match request.uri().path() {
            "/v1/cluster" => Some(self.status.clone()),
            "/v1/caller" => {
                Some(json!({"account": "ada", "role": self.role, "may_deploy": true, "teams": []}))
            }
            _ => None,
        };
        match body {
            Some(body) => body.to_string().into_response(),
            None => FakeApi.answer(request).await,
        }
    }
}

/// The overview of a cluster at this version, whose only node is drained.
async fn overview_with(role: &'static str, problems: Value) -> String {
    let node = json!({"id": 1, "address": "n1:8081", "role": "leader", "condition": "draining"});
    let status = json!({"leader": 1, "term": 1, "version": 19, "nodes": [node], "problems": problems});
    let router = router(Arc::new(ApiWithStatus { role, status }), Settings::default());
    let response = router.oneshot(signed_in("/ui/").body(Body::empty()).unwrap()).await.unwrap();
    assert_eq!(response.status(), StatusCode::OK);
    String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().to_vec()).unwrap()
}

#[tokio::test]
async fn the_overview_shows_the_listed_problems_with_links_that_the_visitor_may_open() {
    let problems = json!([
        {"code": "a", "node": 1, "failing": true, "message": "node 1 is odd"},
        {"code": "b", "function": "shop", "account": "ada", "failing": false, "message": "<b>odd</b>"},
        {"code": "c", "account": "bob", "failing": false, "message": "bob is odd"},
    ]);
    for (role, links_node, links_account) in
        [("admin", true, true), ("operator", true, false), ("developer", false, false)]
    {
        let page = overview_with(role, problems.clone()).await;
        for part in
            ["3 problems", "node 1 is odd", "&lt;b&gt;odd", r#"href="/ui/functions/shop""#, "bob is odd"]
        {
            assert!(page.contains(part), "{role}, {part}: {page}");
        }
        assert_eq!(page.contains(">Node 1</a>"), links_node, "{role}: {page}");
        assert_eq!(page.contains("/ui/accounts/bob"), links_account, "{role}: {page}");
    }
}

#[tokio::test]
async fn the_all_clear_needs_a_complete_list() {
    assert!(overview_with("admin", json!([])).await.contains("No problems"));
    let (_, _, page) = answer(&Settings::default(), signed_in("/ui/"), "").await;
    assert!(page.contains("cannot be read") && !page.contains("No problems"), "{page}");
}

#[tokio::test]
async fn the_sign_in_returns_to_the_link() {
    let settings = Settings::default();
    let local = |request: http::request::Builder| request.header(HOST, "dashboard.localhost");
    let (_, headers, _) = answer(&settings, local(Request::get("/ui/calls?state=dead")), "").await;
    assert_eq!(headers[LOCATION], "/ui/sign-in?next=%2Fui%2Fcalls%3Fstate%3Ddead");
    for (body, to) in [
        ("key=mk_1_secret&next=%2Fui%2Fcalls%3Fstate%3Ddead", "/ui/calls?state=dead"),
        ("key=mk_1_secret&next=%2F%2Fother.example%2Fui%2F", "/ui/"),
    ] {
        let form = Request::post("/ui/sign-in").header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        assert_eq!(answer(&settings, local(form), body).await.1[LOCATION], to);
    }
}

#[tokio::test]
async fn every_change_needs_the_token() {
    let function = ["invoke", "rollback", "code", "settings", "spec", "delete", "routes", "routes/delete"];
    let function = function.into_iter().chain(["aliases", "aliases/b/delete", "schedules/b"]);
    let function = function.chain(["promote", "share", "unshare", "protection"]);
    let account =
        ["", "/delete", "/keys", "/keys/1/revoke", "/sessions/1/revoke", "/grants", "/grants/delete"];
    let account =
        account.into_iter().chain(["/budget", "/plan", "/keys/1/rotate", "/members", "/members/b/remove"]);
    let account = account.chain(["/credit"]);
    let others =
        ["new", "accounts", "secrets", "secrets/a/delete", "nodes/1", "sign-out", "act-as", "notifications"]
            .map(String::from);
    let others = others.into_iter().chain(["snapshots", "restore"].map(|end| format!("volumes/a/{end}")));
    let paths = function.map(|end| format!("functions/a/{end}"));
    for path in paths.chain(account.map(|end| format!("accounts/a{end}"))).chain(others) {
        let request = signed_in(&format!("/ui/{path}")).method("POST");
        let request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let (status, _, page) = answer(&Settings::default(), request, "path=/&body=&confirm=a").await;
        assert!(
            status == StatusCode::FORBIDDEN && page.contains("does not come from a page"),
            "{path}: {page}"
        );
    }
}

#[tokio::test]
async fn a_change_needs_the_token_of_a_page() {
    let settings = Settings::default();
    let (_, _, page) = answer(&settings, signed_in("/ui/"), "").await;
    let token = token_of(&page);
    let change = |body: String, site: &'static str| {
        let request = signed_in("/ui/calls/7").method("POST").header("sec-fetch-site", site);
        let request =
            request.header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(Body::from(body));
        let answering = router(api(), settings.clone()).oneshot(request.unwrap());
        async move { answering.await.unwrap().status() }
    };
    assert_eq!(change("action=redrive".into(), "same-origin").await, StatusCode::FORBIDDEN);
    let wrong = format!("action=redrive&token={}", "0".repeat(64));
    assert_eq!(change(wrong, "same-origin").await, StatusCode::FORBIDDEN);
    assert_eq!(change(format!("action=redrive&token={token}"), "same-site").await, StatusCode::FORBIDDEN);
    assert_eq!(change(format!("action=redrive&token={token}"), "same-origin").await, StatusCode::SEE_OTHER);
}

#[tokio::test]
async fn programs_send_the_key_themselves() {
    let request = |key: &str| Request::get("/ui/").header(AUTHORIZATION, format!("Bearer {key}"));
    assert_eq!(answer(&Settings::default(), request(KEY), "").await.0, StatusCode::OK);
    assert_eq!(answer(&Settings::default(), request("mk_2_wrong"), "").await.0, StatusCode::SEE_OTHER);
}

#[tokio::test]
async fn browsers_must_use_the_host_name_of_the_dashboard() {
    let browser = |host: &str| {
        let request = Request::get("/ui/sign-in").header(HOST, host).header("user-agent", "Mozilla/5.0");
        request.header("x-forwarded-proto", "https")
    };
    let own = Settings { host: Some("muster.example".into()), ..Settings::default() };
    let proxied = Settings { has_proxy: true, ..own.clone() };
    for (settings, host, status, to) in [
        (Settings::default(), "dashboard.localhost:8081", StatusCode::OK, None),
        (
            Settings::default(),
            "127.0.0.1:8081",
            StatusCode::TEMPORARY_REDIRECT,
            Some("http://dashboard.localhost:8081/ui/sign-in"),
        ),
        (
            Settings::default(),
            "[::1]:8081",
            StatusCode::TEMPORARY_REDIRECT,
            Some("http://dashboard.localhost:8081/ui/sign-in"),
        ),
        (Settings::default(), "127.evil.example", StatusCode::MISDIRECTED_REQUEST, None),
        (own.clone(), "muster.example", StatusCode::FORBIDDEN, None),
        (proxied.clone(), "muster.example", StatusCode::OK, None),
        (own, "functions.example", StatusCode::TEMPORARY_REDIRECT, Some("https://muster.example/ui/sign-in")),
    ] {
        let (found, headers, _) = answer(&settings, browser(host), "").await;
        let location = headers.get(LOCATION).map(|to| to.to_str().unwrap());
        assert_eq!((found, location), (status, to), "{host}");
    }
    assert_eq!(
        answer(&Settings::default(), Request::get("/ui/sign-in").header(HOST, "127.0.0.1"), "").await.0,
        StatusCode::OK
    );
    let uri = http::Uri::from_static("/function/a");
    let is_own =
        |host: &str| proxied.is_own_host(&uri, &HeaderMap::from_iter([(HOST, host.parse().unwrap())]));
    assert!(
        is_own("Muster.example:443")
            && is_own("dashboard.localhost")
            && !is_own("localhost")
            && !is_own("example")
    );
}

#[tokio::test]
async fn a_proxy_that_replaces_the_host_is_told_its_setting() {
    let settings = Settings { host: Some("muster.example".into()), ..Settings::default() };
    let request = Request::get("/ui/").version(http::Version::HTTP_10).header(HOST, "10.0.0.1:8081");
    let (status, _, page) = answer(&settings, request.header("user-agent", "Mozilla/5.0"), "").await;
    assert!(status == StatusCode::MISDIRECTED_REQUEST && page.contains("proxy_set_header Host"), "{page}");
}

#[tokio::test]
async fn names_cannot_lead_to_other_parts_of_the_api() {
    for path in ["/ui/functions/a%2Fb", "/ui/functions/a%3Fb", "/ui/functions/..", "/ui/calls?state=x%26y"] {
        let (status, _, page) = answer(&Settings::default(), signed_in(path), "").await;
        assert!(
            status == StatusCode::BAD_REQUEST || status == StatusCode::NOT_FOUND,
            "{path}: {status} {page}"
        );
    }
}
