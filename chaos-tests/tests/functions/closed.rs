//! An app that was closed stays closed, whichever way its earlier code returns.

use http::Method;
use muster_chaos::Engine;
use muster_chaos::cluster::send;
use muster_testing::ROOT;
use serde_json::json;

use super::projects::{Desk, PYTHON};
use crate::needs::SANDBOX;

const OPEN: &str = "public = true";

#[derive(Clone, Copy, Debug)]
enum Closing {
    /// A deployment of these settings.
    File(&'static str),
    /// A change of the current version, as in the dashboard.
    InPlace,
    /// The control: a deployment that leaves the app open.
    Nothing,
}

impl Desk {
    fn write_edition(&self, app: &str, edition: &str, settings: &str) {
        let file = format!(
            "command = ['cat', 'edition']\nprotocol = 'stdio'\ncpu_millis = 50\nmemory_mb = 32\n{settings}\n[environments.staging]"
        );
        self.write(app, &[("function.toml", &file), ("edition", edition)]);
    }

    /// The response to a request for `/admin` without a key. `None` if it is refused.
    async fn for_anyone(&self, called: &str) -> Option<String> {
        let request = self.cluster.request(1, Method::GET, &format!("/function/{called}/admin"), None);
        let response = send(request).await.unwrap();
        match response.status {
            200 => Some(String::from_utf8_lossy(&response.body).into_owned()),
            401 | 403 => None,
            _ => panic!("{called}: {response:?}"),
        }
    }

    async fn close(&self, app: &str, closing: Closing) {
        let settings = if let Closing::File(settings) = closing { settings } else { OPEN };
        self.write_edition(app, "fixed", settings);
        self.shell(&format!("muster up {app}"));
        if let Closing::InPlace = closing {
            let client = self.cluster.client();
            let mut spec = client.function(app).await.unwrap().spec;
            spec.public = false;
            let path = format!("/v1/functions/{app}/settings");
            let key = Some(self.cluster.root_key());
            let present =
                send(self.cluster.request(1, Method::GET, &path, key)).await.unwrap().json().unwrap();
            let edit = json!({ "if_revision": present["revision"], "spec": spec, "in_place": true });
            let request = self.cluster.request(1, Method::PATCH, &path, key).json(&edit);
            let edited = send(request).await.unwrap();
            assert_eq!(edited.status, 200, "{edited:?}");
        }
    }
}

#[test(slow)]
async fn no_way_back_reopens_a_closed_app() {
    let desk = Desk::new(Engine::Process).await;
    desk.shell("printf signs | muster secret set hook");
    for (app, closing) in [
        ("private", Closing::File("")),
        ("health", Closing::File("public_paths = ['/health']")),
        ("paths", Closing::File("public = true\nallowed_paths = ['/shop']")),
        ("signed", Closing::File("public = true\nwebhook = { scheme = 'github', secret = 'hook' }")),
        (
            "part",
            Closing::File(
                "public = true\nwebhook = { scheme = 'github', secret = 'hook', paths = ['/admin'] }",
            ),
        ),
        ("edited", Closing::InPlace),
        ("control", Closing::Nothing),
    ] {
        desk.write_edition(app, "flawed", OPEN);
        desk.shell(&format!(
            "muster up {app}; muster up {app} --environment staging; muster cluster backup {app}.backup"
        ));
        assert_eq!(desk.for_anyone(app).await.as_deref(), Some("flawed"));
        desk.close(app, closing).await;
        assert_eq!(desk.for_anyone(&format!("{app}:1")).await, None, "{app}: by its number");

        // The command, what it makes a caller name, and the code that then serves.
        let failing = "sed -i '1a release = \"exit 1\"' APP/function.toml; ! muster up APP; sed -i 2d APP/function.toml";
        desk.write_edition(app, "never serves", OPEN);
        for (way, called, edition) in [
            ("muster alias APP old 1", "APP:old", "flawed"),
            (failing, "APP", "fixed"),
            ("true", "APP:old", "flawed"),
            ("muster rollback APP --to 1", "APP", "flawed"),
            ("muster rollback APP --to 2", "APP", "fixed"),
            ("muster promote APP --from staging", "APP", "flawed"),
            ("muster rollback APP", "APP", "fixed"),
            ("muster restore APP.backup --app APP --yes", "APP", "flawed"),
        ] {
            let called = called.replace("APP", app);
            desk.shell(&way.replace("APP", app));
            let wait = format!(
                "timeout 60 sh -c 'until muster invoke {called} -X GET | grep -q {edition}; do sleep 0.1; done'"
            );
            desk.shell(&wait);
            let expected = matches!(closing, Closing::Nothing).then_some(edition);
            assert_eq!(desk.for_anyone(&called).await.as_deref(), expected, "{app}: {way}");
            assert_eq!(desk.for_anyone(&format!("{app}:1")).await, None, "{app}: by its number, after {way}");
        }

        desk.shell(&format!(
            "muster delete {app} --force --yes; muster restore {app}.backup --app {app} --yes"
        ));
        let expected = matches!(closing, Closing::Nothing).then_some("flawed");
        assert_eq!(desk.for_anyone(app).await.as_deref(), expected, "{app}: restored after its deletion");

        desk.shell(&format!("muster delete {app} --force --yes; {}", failing.replace("APP", app)));
        desk.shell(&format!("muster restore {app}.backup --app {app} --yes"));
        assert_eq!(
            desk.for_anyone(app).await.as_deref(),
            expected,
            "{app}: restored over a failed successor"
        );

        desk.shell(&format!("muster delete {app} --force --yes; muster promote {app} --from staging"));
        assert_eq!(desk.for_anyone(app).await.as_deref(), expected, "{app}: promoted after its deletion");

        desk.shell(&format!("muster promote {app} --from staging --allow open"));
        assert_eq!(desk.for_anyone(app).await.as_deref(), Some("flawed"), "{app}: asked for");
        desk.shell(&format!("muster delete {app} --force --yes; muster delete {app}-staging --force --yes"));
    }
}

#[test(needs(ROOT, SANDBOX))]
async fn a_refused_promotion_names_all_that_its_flag_would_open() {
    let desk = Desk::new(Engine::Sandbox).await;
    desk.write_script("a", "echo one", "[environments.staging]");
    desk.shell("muster up a --environment staging");
    desk.write_script("a", "echo one", "egress = []\nallowed_paths = ['/a']\n[environments.staging]");
    desk.shell("muster up a");
    desk.write_script("a", "echo one", "[environments.staging]");
    let said = desk.shell("! muster promote a --from staging").1;
    assert!(said.contains("`egress`") && said.contains("`allowed_paths`"), "{said}");
}

#[test(slow, needs(ROOT, SANDBOX))]
async fn no_way_back_widens_egress() {
    let desk = Desk::new(Engine::Sandbox).await;
    let client = desk.cluster.client();
    let narrow = Some("10.1.0.0/16:443");
    let wide = "egress = ['10.0.0.0/8']";
    let failing = "egress = []\nrelease = 'exit 1'";
    let same = "egress = ['10.1.0.0/16:443']";
    let refused = "! muster promote a --from staging 2>said; grep -e '--allow open' said";
    let pending = "release = 'sleep 600'";
    let interrupted = "muster up a --allow open >&2 & timeout 60 sh -c 'until muster functions a -o json | grep -q \"sleep 600\"; do sleep 0.1; done'; \
                       kill $!; muster rollback a --to 1";
    // The settings in the file, the command, and the `egress` that the app then has.
    for (step, (settings, way, expected)) in [
        ("", "muster up a; muster up a --environment staging; muster cluster backup open.backup", None),
        (failing, "! muster up a; muster rollback a --to 1", None),
        (wide, "muster up a", Some("10.0.0.0/8")),
        (same, "muster up a", narrow),
        ("", "muster versions delete a 5 --yes 2>&1 | grep 'wider `egress`'", narrow),
        ("", "muster rollback a", narrow),
        ("", "muster rollback a --to 1", narrow),
        (failing, "! muster up a; muster rollback a --to 1", narrow),
        (pending, interrupted, narrow),
        ("", refused, narrow),
        (wide, refused, narrow),
        (same, "muster promote a --from staging", narrow),
        ("", "muster restore open.backup --app a --yes", narrow),
        ("", "muster restore open.backup --app a --name copy --yes", narrow),
        // This also ends the pending release, for which the next one would wait.
        ("", "muster delete a --force --yes; muster restore open.backup --app a --yes", narrow),
        (
            failing,
            "! muster up a; muster delete a --force --yes; muster restore open.backup --app a --yes",
            narrow,
        ),
        ("release = 'exit 1'", "muster delete a --force --yes; ! muster up a", None),
        ("", "muster restore open.backup --app a --name second --yes", None),
        ("", refused, None),
        ("", "muster restore open.backup --app a --yes", narrow),
        (
            "release = 'exit 1'",
            "muster delete a --force --yes; ! muster up a; muster delete a --force --yes; muster restore open.backup --app a --yes",
            narrow,
        ),
        ("", "muster promote a --from staging --allow open", None),
        (same, "muster up a", narrow),
        ("", "muster delete a --force --yes; muster up a; muster restore open.backup --app a --yes", None),
    ]
    .into_iter()
    .enumerate()
    {
        desk.write_edition("a", &step.to_string(), settings);
        desk.shell(way);
        let egress = client.function("a").await.unwrap().spec.egress;
        assert_eq!(egress.map(|rules| rules.join(" ")).as_deref(), expected, "step {step}: {way}");
    }
    for copy in ["copy", "second"] {
        assert_eq!(client.function(copy).await.unwrap().spec.egress.unwrap(), ["10.1.0.0/16:443"]);
    }
}

#[test(needs(PYTHON))]
async fn a_closed_lambda_route_stays_closed() {
    let desk = Desk::shared().await;
    let [app] = desk.cluster.names(["routed"]);
    let handler = "def handle(event, context):\n    return {'statusCode': 200, 'body': 'served'}\n";
    for admin in ["2.0", "closed"] {
        let file = format!(
            "public = true\nprotocol = 'lambda'\n\
             command = ['python3', '-m', 'muster_lambda', 'muster_routes.handle']\n\
             env.LAMBDA_ROUTES = \"main . app.handle\\n  ANY /shop 2.0\\n  ANY /admin {admin}\"\n"
        );
        desk.write(app, &[("function.toml", &file), ("app.py", handler)]);
        desk.shell(&format!("muster up {app}"));
    }
    for (way, called) in [("alias APP old 1", "APP:old"), ("rollback APP --to 1", "APP")] {
        let called = called.replace("APP", app);
        desk.shell(&format!("muster {}", way.replace("APP", app)));
        desk.cluster.await_applied().await.unwrap();
        for (path, status) in [("shop", 200), ("admin", 403)] {
            let request = desk.cluster.request(1, Method::GET, &format!("/function/{called}/{path}"), None);
            assert_eq!(send(request).await.unwrap().status, status, "{way}: {path}");
        }
    }
}
