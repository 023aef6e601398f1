//! The host names of apps, and the options and names of `muster up`.

use std::collections::BTreeSet;

use muster_chaos::Settings;
use muster_testing::Need;
use serde_json::{Value, json};

use super::projects::{Desk, PYTHON};

const CURL: Need = Need::program("curl");
const SAYS_NAME: &str = "command = ['sh', '-c', 'printf %s $MUSTER_FUNCTION$WORD']\nprotocol = 'stdio'\n\
                         cpu_millis = 50\nmemory_mb = 32\n";
const WORKER: &str = "workers.mail = ['sleep', '600']\n";

async fn desk() -> Desk {
    let settings = Settings::default().set("http.apps_domain", "localhost");
    Desk::with(settings.set("http.api_hosts", vec!["api.localhost"])).await
}

impl Desk {
    /// The head and body of the response to a request without a key.
    fn browse(&self, host: &str, path: &str) -> String {
        self.shell(&format!("curl -si -H 'Host: {host}' {}{path}", self.cluster.url(1))).0
    }

    /// Deploys, and returns the host and port that were printed.
    fn up_at(&self, arguments: &str) -> String {
        let said = self.shell(&format!("muster up {arguments}")).1;
        said.split_once("served at http://").unwrap().1.split_once('/').unwrap().0.to_owned()
    }

    fn deployed(&self) -> serde_json::Map<String, Value> {
        let all: Vec<Value> = serde_json::from_str(&self.shell("muster functions -o json").0).unwrap();
        all.into_iter().map(|function| (function["name"].as_str().unwrap().to_owned(), function)).collect()
    }

    #[track_caller]
    fn refuses_up(&self, arguments: &str, why: &str) {
        let said = self.shell(&format!("! muster up {arguments}")).1;
        assert!(said.contains(why), "{said}");
    }
}

#[test(needs(CURL))]
async fn every_name_has_a_host_that_serves_nothing_else() {
    let desk = desk().await;
    let mut hosts = BTreeSet::new();
    desk.write("a", &[("function.toml", SAYS_NAME)]);
    let [long, longer] = ["a", "A"].map(|end| "a".repeat(63) + end);
    for name in ["my-app", "my_app", "My-app", "my-app--x8", "_", "dashboard", "api", &long, &longer] {
        let host = desk.up_at(&format!("a --public --name {name}"));
        for path in ["/", "/v1/functions", "/ui/", "/function/my-app"] {
            assert!(desk.browse(&host, path).ends_with(&format!("\n{name}")), "{name} at {host}{path}");
        }
        assert!(hosts.insert(host));
    }
    assert!(desk.browse("MY-APP.localhost.", "/").ends_with("\nmy-app"));
    for (host, is_api) in
        [("api.", true), ("dashboard.", true), ("", true), ("gone.", false), ("a.my-app.", false)]
    {
        assert_eq!(desk.browse(&format!("{host}localhost"), "/livez").contains("200 OK"), is_api, "{host}");
    }
}

#[test(needs(CURL))]
async fn a_host_stays_with_the_route_or_function_that_had_it_first() {
    let desk = desk().await;
    let routed = |host: &str| format!("{SAYS_NAME}routes = [{{ host = '{host}.localhost' }}]");
    desk.write("site", &[("function.toml", &routed("www"))]);
    desk.up_at("site --public");
    assert!(desk.up_at("site --name www").starts_with("www--x0.localhost:"));
    assert!(desk.browse("www.localhost", "/").ends_with("\nsite"));
    desk.write("other", &[("function.toml", &routed("site"))]);
    desk.refuses_up("other", "is the host name of the function `site`");

    // Once the route is given up, not even a rollback takes the host again.
    desk.write("site", &[("function.toml", &routed("site"))]);
    assert!(desk.up_at("site").starts_with("site.localhost:"));
    assert!(desk.shell("! muster rollback site").1.contains("is the host name of the function `www`"));
}

#[test(needs(PYTHON))]
#[ignore = "left to .ci/full: keeps its nodes busy for a long time"]
async fn a_first_page_that_fails_is_reported() {
    let desk = desk().await;
    let app = "import os, wsgiref.simple_server\ndef app(request, respond):\n    \
               status = '302 Found' if request['PATH_INFO'] == '/' else os.environ['STATUS'] + ' Any'\n    \
               respond(status, [('Location', '/login?next=/')])\n    return []\n\
               wsgiref.simple_server.make_server('', int(os.environ['PORT']), app).serve_forever()";
    desk.write("a", &[("function.toml", "command = ['python3', 'app.py']"), ("app.py", app)]);
    for (status, is_reported) in [(500, true), (200, false), (404, false)] {
        let said = desk.shell(&format!("muster up a --env STATUS={status}")).1;
        assert_eq!(said.contains("GET /login?next=/ returns"), is_reported, "{said}");
    }
}

#[test(needs(CURL))]
async fn options_last_until_they_are_undone() {
    let desk = desk().await;
    desk.write("a", &[("function.toml", SAYS_NAME)]);
    for (line, said, served) in [
        ("up a", "need an API key", "401 Unauthorized"),
        ("up a --public --env WORD=x=1", "version 2", "\nax=1"),
        ("up a", "unchanged", "\nax=1"),
        ("deploy a --restart --wait", "keeping --public --env WORD", "\nax=1"),
        ("up a --no-env WORD", "keeping --public from", "content-length: 1\r"),
        ("up a --no-public", "need an API key", "401 Unauthorized"),
    ] {
        let notes = desk.shell(&format!("muster {line}")).1;
        let page = desk.browse("a.localhost", "/");
        assert!(notes.contains(said) && page.contains(served), "{line}\n{notes}\n{page}");
    }
    desk.refuses_up("a --name a.b", "--name");
    desk.refuses_up("a --env =1", "expected NAME=VALUE");
}

#[test(needs(CURL))]
#[ignore = "left to .ci/full: each worker takes seconds to count as ready"]
async fn a_preview_does_not_act_for_production() {
    let desk = desk().await;
    let log = desk.dir.path().join("released");
    let file = format!(
        "{SAYS_NAME}{WORKER}release = 'echo $MUSTER_FUNCTION $WORD >>{}'\nsecret_env.WORD = 'db'\n\
         routes = [{{ host = 'shop.example' }}]\nschedules = [{{ name = 'yearly', cron = '0 0 1 1 *' }}]\nevents = [{{ type = 'order' }}]",
        log.display()
    );
    desk.write("shop", &[("function.toml", &file)]);
    desk.shell("printf live | muster secret set db; muster up shop; cp shop/function.toml before");
    desk.refuses_up("shop --name pr", "in `secret_env`: WORD");
    let said =
        desk.shell("muster up shop --public --name pr --share-production; cmp before shop/function.toml").1;
    assert!(said.contains("--with-release") && said.contains("--with-workers"), "{said}");
    let all = desk.deployed();
    assert_eq!(all.keys().collect::<Vec<_>>(), ["pr", "shop", "shop-mail"]);
    assert_eq!((&all["shop"]["version"], &all["shop"]["spec"]["public"]), (&json!(1), &json!(false)));
    // Once it is told, it keeps the secret.
    desk.shell("muster up shop --name pr");
    assert_eq!(desk.browse("pr.localhost", "/").lines().last(), Some("prlive"));
    for key in ["routes", "schedules", "events"] {
        assert!(all["pr"]["spec"][key].as_array().is_none_or(Vec::is_empty), "{key}");
    }
    desk.up_at("shop --name pr --env WORD=test");
    assert!(desk.deployed().contains_key("pr-mail"));
    assert_eq!(desk.shell("cat released").0, "shop live\npr test\n");
    desk.refuses_up("shop --name shop-mail", "is a worker of `shop`");
    desk.shell("muster delete pr --force");
    assert_eq!(desk.deployed().keys().collect::<Vec<_>>(), ["shop", "shop-mail"]);
}

#[test(needs(CURL))]
#[ignore = "left to .ci/full: each worker takes seconds to count as ready"]
async fn workers_follow_the_file_and_replace_no_other_function() {
    let desk = desk().await;
    let write =
        |name: &str, more: &str| desk.write(name, &[("function.toml", &format!("{SAYS_NAME}{more}"))]);
    write("a-mail", "");
    desk.up_at("a-mail");
    write("a", WORKER);
    desk.refuses_up("a", "is not your worker of `a`");
    write("a", "workers.one = ['sleep', '600']");
    desk.up_at("a");
    write("a", "workers.two = ['sleep', '600']\nrelease = 'false'");
    desk.refuses_up("a", "release");
    assert_eq!(desk.deployed().keys().collect::<Vec<_>>(), ["a", "a-mail", "a-one"]);
    write("a", "workers.two = ['sleep', '600']");
    desk.up_at("a");
    assert_eq!(desk.deployed().keys().collect::<Vec<_>>(), ["a", "a-mail", "a-two"]);
}

#[test(needs(CURL, PYTHON))]
async fn a_name_from_a_directory_replaces_only_its_own_project() {
    let desk = desk().await;
    for project in ["one", "two"] {
        let procfile = "web: python3 -m http.server -b 127.0.0.1 $PORT";
        desk.write(&format!("{project}/backend"), &[("Procfile", procfile), ("index.html", project)]);
    }
    let host = desk.up_at("one/backend --public");
    for _ in 0..2 {
        desk.refuses_up("two/backend", "--name backend");
    }
    assert!(desk.shell("rm one/backend/function.toml; muster up one/backend").1.contains("unchanged"));

    // The name is free at first, and taken during the build.
    desk.shell(r#"muster delete backend --force; sed -i '1i build = "muster up ../../one/backend --public"' two/backend/function.toml"#);
    desk.refuses_up("two/backend", "deploy function `backend`");
    assert!(desk.browse(&host, "/").ends_with("one"));

    desk.shell("sed -i 1d two/backend/function.toml; muster up two/backend --name backend --public; muster up two/backend");
    assert!(desk.browse(&host, "/").ends_with("two"));
}

#[test(needs(CURL))]
async fn the_host_names_of_a_deleted_app_stay_with_its_owner() {
    let desk = desk().await;
    desk.shell("muster accounts create ann --role developer; muster accounts create eve --role developer");
    let is_served = |host: &str| desk.browse(host, "/").starts_with("HTTP/1.1 200");
    for name in ["shop", "My_shop", &"s".repeat(40)] {
        desk.write(name, &[("function.toml", SAYS_NAME)]);
        let delete = format!("muster delete {name} --force --yes");
        let wait = format!("timeout 60 sh -c 'until muster up {name} --as eve; do sleep 0.1; done'");
        let host = desk.up_at(&format!("{name} --public --as ann"));
        desk.shell(&format!("{delete}; {wait}"));
        let later = desk.up_at(&format!("{name} --public --as eve"));
        assert!(is_served(&later) && !is_served(&host), "{later} after {host}");
        desk.shell(&format!("{delete}; {}", wait.replace("eve", "ann")));
        assert_eq!(desk.up_at(&format!("{name} --public --as ann")), host);
        assert!(is_served(&host) && !is_served(&later));
        desk.shell(&format!("muster owner {name} eve"));
        assert!(is_served(&host), "a transfer moves it");
    }

    desk.write("site", &[("function.toml", &format!("{SAYS_NAME}routes = [{{ host = 'www.localhost' }}]"))]);
    desk.write("www", &[("function.toml", SAYS_NAME)]);
    desk.shell("muster up site; muster delete site --force --yes");
    assert!(is_served(&desk.up_at("www --public --as eve")) && !is_served("www.localhost"));
}

#[test(needs(CURL, PYTHON))]
async fn cookies_stay_on_the_host_of_their_app() {
    let app = r#"
import os, wsgiref.simple_server
def app(request, respond):
    respond("200 OK", [("Set-Cookie", "domain=1; Path=/"), ("Set-Cookie", "muster_key=x; DOMAIN = .localhost; HttpOnly")])
    return []
wsgiref.simple_server.make_server("127.0.0.1", int(os.environ["PORT"]), app).serve_forever()
"#;
    let desk = desk().await;
    desk.write("a", &[("function.toml", "command = ['python3', 'app.py']"), ("app.py", app)]);
    let page = desk.browse(&desk.up_at("a --public"), "/");
    assert!(page.contains(": domain=1; Path=/\r") && page.contains(": muster_key=x; HttpOnly\r"), "{page}");
}
