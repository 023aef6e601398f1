//! The sign-in at a private app, request by request. `node/dashboard/tests/test_private_apps.py` has the same in a browser.

use http::Method;
use muster_chaos::Settings;
use muster_client::Request;
use reqwest::Response;

use super::projects::Desk;

type Headers<'a> = &'a [(&'a str, &'a str)];

const NAVIGATION: Headers<'_> =
    &[("sec-fetch-mode", "navigate"), ("sec-fetch-dest", "document"), ("sec-fetch-site", "cross-site")];
const APP: &str = "command = ['sh', '-c', 'echo \"$HTTP_MUSTER_ACCOUNT|$HTTP_COOKIE\"']\nprotocol = 'stdio'\ncpu_millis = 50\n";

impl Desk {
    /// `url` has no scheme. Its host may have any port.
    async fn fetch(&self, method: Method, url: &str, cookie: &str, headers: Headers<'_>) -> Response {
        let (host, path) = url.split_at(url.find('/').unwrap());
        let request =
            self.cluster.request(1, method, path, None).header("host", host).header("cookie", cookie);
        headers
            .iter()
            .fold(request, |request, (name, value)| request.header(*name, *value))
            .send()
            .await
            .unwrap()
    }

    /// Where a navigation is sent, and the cookie that it gets.
    async fn follow(&self, url: &str, cookie: &str) -> (String, String) {
        let response = self.fetch(Method::GET, url, cookie, NAVIGATION).await;
        let header = |name| response.headers().get(name).map_or("", |value| value.to_str().unwrap());
        assert!(response.status().is_redirection(), "{url}: {response:?}");
        (
            header("location").replace("http://", ""),
            header("set-cookie").split(';').next().unwrap().to_owned(),
        )
    }

    async fn status(&self, url: &str, cookie: &str) -> u16 {
        self.fetch(Method::GET, url, cookie, NAVIGATION).await.status().as_u16()
    }

    /// Signs an account in at the app of a host. Returns the cookie of the visit.
    async fn visit(&self, account: &str, url: &str) -> String {
        let (back, secret) = self.way_back(account, url).await;
        self.follow(&back, &secret).await.1
    }

    /// Begins a sign-in. Returns where the dashboard sends the browser, and the cookie that it needs there.
    async fn way_back(&self, account: &str, url: &str) -> (String, String) {
        let session = self.cluster.client_for(account).await.unwrap().create_session().await.unwrap();
        let (to_dashboard, secret) = self.follow(url, "").await;
        let (back, _) = self.follow(&to_dashboard, &format!("muster_key={}", session.token)).await;
        (back, secret)
    }

    /// The output of the app for a request of its own page, or else the status.
    async fn output_or_status(&self, url: &str, cookie: &str, headers: Headers<'_>) -> String {
        let mut headers = headers.to_vec();
        headers.push(("sec-fetch-site", "same-origin"));
        let response = self.fetch(Method::POST, url, cookie, &headers).await;
        if response.status() != 200 {
            return response.status().as_str().to_owned();
        }
        response.text().await.unwrap().trim().to_owned()
    }

    /// The HTML of a response that must have this status.
    async fn error_page(
        &self,
        method: Method,
        url: &str,
        cookie: &str,
        headers: Headers<'_>,
        status: u16,
    ) -> String {
        let response = self.fetch(method, url, cookie, headers).await;
        assert_eq!(response.status(), status, "{url} {headers:?}");
        assert_eq!(response.headers()["content-type"], "text/html; charset=utf-8", "{url} {headers:?}");
        response.text().await.unwrap()
    }
}

#[test]
async fn no_shared_cache_may_keep_what_needed_a_key() {
    let script = "[ \"$QUERY_STRING\" = plain ] ||\n\
                  printf 'Cache-Control: max-age=60\\nCDN-Cache-Control: max-age=60\\nSet-Cookie: a=1\\n' >\"$MUSTER_HEADERS\"\n\
                  echo report\n";
    let spec = "command = ['sh', 'app.sh']\nprotocol = 'stdio'\ncpu_millis = 50\n";
    let desk = Desk::with(Settings::default()).await;
    desk.write("report", &[("function.toml", spec), ("app.sh", script)]);
    desk.shell("muster up report");
    let client = desk.cluster.client();
    let get = |path: &str| desk.cluster.request(1, Method::GET, path, Some(desk.cluster.root_key())).send();

    let direct = get("/function/report").await.unwrap();
    assert_eq!(direct.status(), 200, "{direct:?}");
    assert_eq!(direct.headers()["cache-control"], "max-age=60, private");
    assert!(!direct.headers().contains_key("cdn-cache-control"), "{direct:?}");
    // The second response is the stored one.
    for _ in 0..2 {
        let request = desk.cluster.request(1, Method::GET, "/function/report", Some(desk.cluster.root_key()));
        let once = request.header("idempotency-key", "a").send().await.unwrap();
        assert_eq!(once.headers()["cache-control"], "max-age=60, private");
        assert_eq!(once.headers()["set-cookie"], "a=1; Path=/function/report");
    }

    for (query, expected) in [("?plain", "no-store, private"), ("?cached", "max-age=60, private")] {
        let id = client.invoke_async("report", Request::get().path(query)).await.unwrap();
        let result = get(&format!("/v1/invocations/{id}/result?wait=60s")).await.unwrap();
        assert_eq!(result.status(), 200, "{result:?}");
        assert_eq!(result.headers()["cache-control"], expected, "{query}");
        assert!(!result.headers().contains_key("cdn-cache-control"), "{result:?}");
        let mut cookies = result.headers().get_all("set-cookie").iter();
        assert!(cookies.all(|cookie| cookie == "a=1; Path=/v1/invocations"), "{result:?}");
        assert_eq!(result.text().await.unwrap(), "report\n");
    }
}

#[test]
async fn a_visit_is_good_for_one_host_and_its_own_pages() {
    let desk = Desk::with(Settings::default().set("http.apps_domain", "localhost")).await;
    for name in ["wiki", "other", "closed"] {
        desk.write(name, &[("function.toml", APP)]);
    }
    desk.shell("muster up wiki; muster up other; muster up closed");
    let ann = desk.cluster.client_for("ann").await.unwrap();
    desk.shell("muster grant ann wiki; muster grant ann other");
    let session = ann.create_session().await.unwrap();
    let signed_in = format!("muster_key={}", session.token);

    let (to_dashboard, secret) = desk.follow("wiki.localhost:81/a%20b?c=d&e", "").await;
    assert!(to_dashboard.starts_with("dashboard.localhost:81/ui/open?"), "{to_dashboard}");
    assert!(desk.follow(&to_dashboard, "").await.0.starts_with("/ui/sign-in?next="));
    let (back, _) = desk.follow(&to_dashboard, &signed_in).await;
    for host in [
        "closed.localhost",
        "absent.localhost",
        "evil.example",
        "evil.example%2F.localhost",
        "wiki.localhost:1@evil.localhost",
    ] {
        assert_eq!(
            desk.status(&to_dashboard.replace("wiki.localhost", host), &signed_in).await,
            403,
            "{host}"
        );
    }
    // The code works neither in another browser nor at another host.
    let foreign = desk.follow("wiki.localhost:81/", "").await.1;
    assert_eq!(
        [desk.status(&back, &foreign).await, desk.status(&back.replace("wiki.", "other."), &secret).await],
        [403; 2]
    );
    for path in ["//evil.example", "/%5Cevil.example", "/%09/evil.example", "https://evil.example"] {
        assert_eq!(
            desk.follow(&format!("{}&path={path}", back.split_once("&path=").unwrap().0), &secret).await.0,
            "/"
        );
    }
    let (page, cookie) = desk.follow(&back, &secret).await;
    assert_eq!(page, "/a%20b?c=d&e");

    let cookies = format!("own=1; {secret}; {cookie}; more=2");
    let response = desk.fetch(Method::GET, "wiki.localhost:81/", &cookies, NAVIGATION).await;
    assert_eq!(response.headers()["cache-control"], "private");
    assert_eq!(response.text().await.unwrap(), "ann|own=1; more=2\n");
    let bearer = format!("Bearer {}", desk.cluster.root_key());
    for url in ["127.0.0.1/v1/accounts", "127.0.0.1/system/functions"] {
        let listed = desk.fetch(Method::GET, url, "", &[("authorization", &bearer)]).await;
        assert_eq!(listed.status(), 200, "{listed:?}");
        assert_eq!(listed.headers()["cache-control"], "no-store, private", "{url}");
    }
    let key = [("x-muster-key", desk.cluster.root_key())];
    let response = desk.fetch(Method::GET, "wiki.localhost:81/", "", &key).await;
    assert!(response.status() == 200 && response.headers()["cache-control"] == "private", "{response:?}");
    for (method, headers, status) in [
        (Method::POST, &[("sec-fetch-site", "same-origin")][..], 200),
        (Method::GET, &[("origin", "http://wiki.localhost:81")], 200),
        (Method::POST, NAVIGATION, 401),
        (Method::GET, &[("sec-fetch-site", "same-site"), ("sec-fetch-mode", "cors")], 401),
        (
            Method::GET,
            &[("sec-fetch-site", "same-site"), ("sec-fetch-mode", "navigate"), ("sec-fetch-dest", "iframe")],
            401,
        ),
        (Method::GET, &[("origin", "http://other.localhost:81")], 401),
        (Method::GET, &[("origin", "null")], 401),
    ] {
        assert_eq!(
            desk.fetch(method, "wiki.localhost:81/", &cookie, headers).await.status(),
            status,
            "{headers:?}"
        );
    }
    let bearer = format!("Bearer {}", cookie.split_once('=').unwrap().1);
    for url in ["other.localhost/", "127.0.0.1/function/wiki", "127.0.0.1/v1/functions"] {
        assert_eq!(
            desk.fetch(Method::GET, url, &cookie, &[("authorization", &bearer)]).await.status(),
            401,
            "{url}"
        );
    }
    assert_eq!(
        desk.fetch(Method::GET, "wiki.localhost/", "", &[("accept", "text/html")]).await.status(),
        401
    );

    desk.shell("muster revoke ann wiki");
    assert_eq!(desk.status("wiki.localhost/", &cookie).await, 403);
    desk.shell("muster grant ann wiki");
    assert_eq!(desk.status("wiki.localhost/", &cookie).await, 200);
    ann.revoke_session("ann", &session.id).await.unwrap();
    assert_eq!(desk.status("wiki.localhost/", &cookie).await, 302);
}

#[test]
async fn a_person_gets_the_sign_in_or_a_page_and_a_script_gets_json() {
    let desk = Desk::with(Settings::default().set("http.apps_domain", "localhost")).await;
    let spec = format!("{APP}webhook = {{ scheme = 'github', secret = 'hook' }}\n");
    desk.write("board", &[("function.toml", spec.as_str())]);
    desk.shell("printf shared | muster secret set hook; muster up board");
    let ann = desk.cluster.client_for("ann").await.unwrap();
    desk.shell("muster grant ann board");
    let signed_in = format!("muster_key={}", ann.create_session().await.unwrap().token);

    let url = "board.localhost/a";
    let navigate = ("sec-fetch-mode", "navigate");
    let html = ("accept", "text/html,application/xhtml+xml");
    for headers in [NAVIGATION, &[navigate, ("sec-fetch-dest", "empty")], &[html]] {
        assert_eq!(desk.fetch(Method::GET, url, "", headers).await.status(), 302, "{headers:?}");
    }
    let script = desk.fetch(Method::GET, url, "", &[html, ("sec-fetch-mode", "cors")]).await;
    assert_eq!(script.status(), 401);
    assert_eq!(script.headers()["content-type"], "application/problem+json");

    let frame = ("sec-fetch-dest", "iframe");
    let own = ("referer", "http://board.localhost/edit");
    for (method, headers, back) in [
        (Method::POST, &[navigate, own][..], "%2Fedit"),
        (Method::POST, &[navigate, ("referer", "http://other.localhost/edit")], ""),
        (Method::GET, &[navigate, frame, own], "%2Fedit"),
        (Method::GET, &[("accept", "text/html")], "%2Fa"),
    ] {
        let page = desk.error_page(method, url, "", headers, 401).await;
        assert!(page.contains(&format!("\"/.well-known/muster/sign-in?path={back}\"")), "{page}");
    }
    let long = format!("/{}", "a".repeat(5000));
    let long_url = format!("board.localhost{long}");
    let page = desk.error_page(Method::GET, &long_url, "", &[navigate, ("via", "1.1 proxy")], 401).await;
    assert!(page.contains("too long"), "{page}");
    desk.error_page(Method::GET, "127.0.0.1/function/board", "", NAVIGATION, 401).await;
    desk.error_page(Method::GET, "a.b.localhost/", "", NAVIGATION, 404).await;

    // Two tabs begin before the browser has a cookie.
    let (first, first_secret) = desk.follow(&long_url, "").await;
    let (second, second_secret) =
        desk.follow("board.localhost/.well-known/muster/sign-in?path=//evil.example", "").await;
    assert_ne!(first_secret.split('=').next(), second_secret.split('=').next());
    let secrets = format!("{first_secret}; {second_secret}");
    let back = desk.follow(&second, &signed_in).await.0;
    assert_eq!(desk.follow(&back, &secrets).await.0, "/");
    let back = desk.follow(&first, &signed_in).await.0;
    let (path, cookie) = desk.follow(&back, &secrets).await;
    assert_eq!(path, long);
    let page = desk.error_page(Method::GET, &back, "", NAVIGATION, 403).await;
    assert!(page.contains("It needs cookies"), "{page}");

    let response = desk.fetch(Method::GET, url, &format!("{secrets}; {cookie}"), NAVIGATION).await;
    assert_eq!(response.headers()["content-security-policy"], "frame-ancestors 'self'");
    assert_eq!(response.text().await.unwrap(), "ann|\n");
    let page = desk
        .error_page(
            Method::GET,
            "board.localhost/.well-known/muster/signed-in?path=/%3Cb%3E",
            "",
            NAVIGATION,
            403,
        )
        .await;
    assert!(!page.contains("<b>"), "{page}");

    desk.shell("muster revoke ann board");
    for (url, cookie) in [(url, &cookie), (first.as_str(), &signed_in)] {
        let page = desk.error_page(Method::GET, url, cookie, NAVIGATION, 403).await;
        assert!(page.contains("signed in as <strong>ann</strong>") && page.contains("Sign out"), "{page}");
    }
}

#[test]
async fn a_domain_reaches_tenants_and_a_visitor_gets_only_their_own() {
    let desk = Desk::with(Settings::default().set("http.apps_domain", "localhost")).await;
    let app = "command = ['sh', '-c', 'echo $MUSTER_TENANT']\nprotocol = 'stdio'\ncpu_millis = 50\n";
    let notes =
        format!("{app}tenants.from = 'header'\nroutes = [{{ host = 'www.localhost', path = '/api' }}]");
    desk.write("notes", &[("function.toml", &notes)]);
    desk.write("lab", &[("function.toml", &format!("{app}tenants.from = 'account'"))]);
    desk.cluster.key_for("ann").await.unwrap();
    desk.cluster.key_for("bob").await.unwrap();
    desk.shell("muster up notes; muster up lab; muster grant ann lab; muster grant bob lab");

    let bearer = format!("Bearer {}", desk.cluster.root_key());
    let key = ("authorization", bearer.as_str());
    for url in ["www.localhost/api/list", "notes.localhost/"] {
        for (headers, expected) in [
            (&[key, ("muster-tenant", "a")][..], "a"),
            (&[key, ("muster-tenant", "b")], "b"),
            (&[key], "400"),
            (&[("muster-tenant", "a")], "401"),
        ] {
            assert_eq!(desk.output_or_status(url, "", headers).await, expected, "{url}");
        }
    }

    let lab = "lab.localhost/";
    let ann = desk.visit("ann", lab).await;
    let bob = desk.visit("bob", lab).await;
    for (cookie, headers, expected) in [
        (ann.as_str(), &[][..], "ann"),
        (bob.as_str(), &[], "bob"),
        (ann.as_str(), &[("muster-tenant", "bob")], "ann"),
        (ann.as_str(), &[("muster-tenant", "new")], "ann"),
        ("", &[("muster-tenant", "bob")], "401"),
        // A manager may choose.
        ("", &[key, ("muster-tenant", "bob")], "bob"),
    ] {
        assert_eq!(desk.output_or_status(lab, cookie, headers).await, expected, "{headers:?}");
    }
    // Otherwise the next person at the same browser would get these responses from its cache.
    let cached = desk.fetch(Method::GET, lab, &ann, NAVIGATION).await;
    assert_eq!(cached.status(), 200);
    let vary = cached.headers()["vary"].to_str().unwrap();
    assert!(vary.contains("cookie") && vary.contains("muster-tenant"), "{vary}");
    // A sign-out leaves the cookie as it is, so the browser must also ask again.
    let own_page = ("sec-fetch-site", "same-origin");
    for (cookie, headers, expected) in [
        (ann.as_str(), NAVIGATION, "private, no-cache"),
        (ann.as_str(), &[own_page, ("sec-fetch-dest", "image")][..], "private, no-cache"),
        (ann.as_str(), &[own_page, ("sec-fetch-dest", "script")], "private"),
        ("", &[key, ("muster-tenant", "bob")], "private"),
    ] {
        let response = desk.fetch(Method::GET, lab, cookie, headers).await;
        assert_eq!(response.status(), 200, "{headers:?}");
        assert_eq!(response.headers()["cache-control"], expected, "{headers:?}");
    }
    // The next person's tenant could confirm the ETag of a cached page.
    desk.write("wiki", &[("function.toml", APP)]);
    desk.shell("muster up wiki; muster grant bob wiki");
    for (url, expected) in [(lab, Some("\"cache\"")), ("wiki.localhost/", None)] {
        let (back, secret) = desk.way_back("bob", url).await;
        let response = desk.fetch(Method::GET, &back, &secret, NAVIGATION).await;
        assert_eq!(response.status(), 302);
        assert_eq!(response.headers().get("clear-site-data").map(|line| line.to_str().unwrap()), expected);
    }
    let tenants = desk.cluster.client().tenants("lab").await.unwrap();
    let names: Vec<String> = tenants.into_iter().map(|it| it.tenant).collect();
    assert_eq!(names, ["ann", "bob"]);
}
