//! A small company on the command line: a team, a leaver's app, notifications and a customer.

use anyhow::ensure;
use http::Method;
use muster_chaos::cluster::send;
use muster_chaos::receiver::Receiver;
use muster_chaos::{Cluster, Settings};
use muster_testing::wait::until;
use serde_json::Value;
use tempfile::TempDir;

use super::projects::Desk;

const SMALL: &str = "protocol = 'stdio'\ncpu_millis = 50\nmemory_mb = 32\n";

/// A cluster with the developers `shop`, `ann` and `dan`.
pub(super) async fn company(settings: Settings) -> Desk {
    let desk = Desk { cluster: Cluster::start(settings).await.unwrap(), dir: TempDir::new().unwrap() };
    desk.shell("for name in shop ann dan; do muster accounts create $name --role developer --key-file $name.key; done");
    desk
}

impl Desk {
    /// Runs a line with the key in `PERSON.key`, at the nodes that run.
    pub(super) fn by(&self, person: &str, line: &str) -> (String, String) {
        let urls =
            self.cluster.running().into_iter().map(|n| self.cluster.url(n)).collect::<Vec<_>>().join(",");
        let key = if person == "root" { String::new() } else { format!("MUSTER_KEY=$(cat {person}.key)") };
        self.shell(&format!("export MUSTER_URL={urls} {key}; {line}"))
    }

    #[track_caller]
    pub(super) fn is_refused(&self, person: &str, line: &str, why: &str) {
        let said = self.by(person, &format!("if {line}; then exit 1; fi")).1;
        assert!(said.contains(why), "{line}: {said}");
    }

    pub(super) fn write_script(&self, name: &str, script: &str, settings: &str) {
        self.write(
            name,
            &[("function.toml", &format!("command = ['sh', '-c', '{script}']\n{SMALL}{settings}"))],
        );
    }

    async fn prints(&self, line: &str, text: &str) {
        let printed = until(line, async || {
            let printed = self.by("root", line).0;
            ensure!(printed.contains(text), "{printed}");
            Ok(())
        });
        printed.await.unwrap();
    }
}

#[test]
async fn members_work_as_their_team_until_they_are_removed() {
    let desk = company(Settings::default().patient()).await;
    desk.write_script("cart", "echo $DB $HTTP_MUSTER_ACCOUNT", "secret_env.DB = 'db'");
    desk.by("root", "muster members add shop ann --role manager");
    desk.by("ann", "muster members add shop dan; muster keys create shop >ci.key");
    desk.by("dan", "export MUSTER_AS=shop; printf leaked | muster secret set db; muster up cart");
    assert_eq!(
        desk.by("dan", "muster invoke cart; muster --as shop invoke cart").0,
        "leaked dan\nleaked shop\n"
    );
    desk.is_refused("dan", "printf safe | muster secret set db", "`--as shop`");
    desk.write_script("till", "true", "secret_env.DB = 'absent'");
    desk.is_refused("dan", "muster --as shop up till", "`muster secret set absent --as shop`");
    desk.is_refused("dan", "muster --as shop keys create shop", "needs a manager");
    desk.is_refused("dan", "muster --as ann functions", "not a member");
    assert!(desk.by("root", "printf safe | muster secret set db").1.contains("`--as shop`"));
    desk.by("root", "printf safe | muster --as shop secret set db");
    desk.prints("muster invoke cart", "safe").await;

    let audit = desk.cluster.client().audit(None, None).await.unwrap();
    for (person, action) in [("dan", "function.put"), ("root", "secret.set"), ("ann", "key.create")] {
        let is_it =
            |it: &&muster_api::AuditRecord| it.account.as_deref() == Some(person) && it.action == action;
        assert!(
            audit.iter().filter(is_it).any(|it| it.detail.starts_with("as `shop`")),
            "{person}: {audit:#?}"
        );
    }
    desk.by("root", "muster --as shop logs cart");
    desk.prints("muster audit", "account.act_as").await;

    let instances = desk.by("root", "muster function show cart -o json").0;
    assert!(instances.contains(r#""owner": "shop""#), "{instances}");
    let said = desk.by("root", "muster members remove shop ann").1;
    assert!(said.contains("revoked the keys") && said.contains("has no manager now"), "{said}");
    for node in desk.cluster.numbers() {
        for (file, acting, status) in
            [("ann", "ann", 403), ("ann", "shop", 403), ("ci", "shop", 401), ("dan", "shop", 200)]
        {
            let key = std::fs::read_to_string(desk.dir.path().join(format!("{file}.key"))).unwrap();
            let request = desk.cluster.request(node, Method::GET, "/function/cart", Some(key.trim()));
            assert_eq!(
                send(request.header("muster-as", acting)).await.unwrap().status,
                status,
                "{file} as {acting} at {node}"
            );
        }
    }
}

#[test]
async fn a_manager_learns_who_has_deployed_and_downloaded() {
    let desk = company(Settings::default().patient().nodes(1).set("callbacks.allow_private", true)).await;
    desk.write_script("wiki", "cat >data/text", "[[volumes]]\nname = 'data'\npath = 'data'\nsize_mb = 16\n");
    desk.by("root", "muster members add shop ann --role manager; muster members add shop dan");
    desk.by("dan", "export MUSTER_AS=shop; muster up wiki; muster invoke wiki -d kept");
    desk.by("dan", "export MUSTER_AS=shop; muster volume snapshot wiki; muster volume export wiki wiki.tar");
    let shown: Value = serde_json::from_str(&desk.by("root", "muster function show wiki -o json").0).unwrap();
    let path = format!("/v1/packages/{}/content", shown["spec"]["package"].as_str().unwrap());
    let key = std::fs::read_to_string(desk.dir.path().join("dan.key")).unwrap();
    let download = desk.cluster.request(1, Method::GET, &path, Some(key.trim()));
    assert_eq!(send(download).await.unwrap().status, 200);

    let records = desk.by("ann", "muster audit --as shop --function wiki").0;
    for action in ["function.put", "volume.export", "package.download"] {
        assert!(
            records.lines().any(|line| line.contains(action) && line.contains("dan")),
            "{action}: {records}"
        );
    }
    desk.is_refused("dan", "muster audit --as shop", "needs a manager");
    desk.is_refused("ann", "muster audit verify --as shop", "only its own records");
    desk.by("ann", "muster deploy wiki --restart --as shop");
    let versions = desk.by("ann", "muster versions wiki").0;
    assert!(versions.contains("dan as shop") && versions.contains("ann as shop"), "{versions}");

    assert!(!desk.by("ann", "muster members remove shop dan").1.contains("notifications"));
    desk.by("ann", "muster notify set http://127.0.0.1:1/token --as shop");
    let said = desk.by("root", "muster members remove shop ann").1;
    assert!(said.contains("still go to http://127.0.0.1:1") && !said.contains("token"), "{said}");
}

#[test]
async fn a_leavers_app_moves_with_its_secrets_data_and_jobs() {
    let desk = company(Settings::default().patient().nodes(1)).await;
    let settings = "secret_env = { DB = 'db', TOKEN = 'token' }\nservices = ['pg']\nworkers.idle = ['sleep', '600']\n\
                    [[volumes]]\nname = 'data'\npath = 'data'\nsize_mb = 16\n";
    desk.write_script("wiki", "cat >>data/text; echo $DB $TOKEN $(cat data/text)", settings);
    desk.by("root", "muster service set pg 127.0.0.1:1 --account ann");
    desk.by("ann", "printf one | muster secret set db; printf two | muster secret set token; muster up wiki");
    desk.by("ann", "muster invoke wiki -d kept; muster invoke wiki --async --delay 1h -d later >job");
    desk.by("shop", "printf other | muster secret set token");
    desk.is_refused("root", "muster owner wiki shop", "another value for the secret `token`");
    desk.by("shop", "printf two | muster secret set token");
    desk.by("root", "muster owner wiki shop; muster accounts delete ann --yes");
    // The copy was encrypted for the former owner, and a new key must still fit it.
    desk.by("root", "muster cluster rotate secrets-key");
    desk.by("shop", "muster deploy wiki --restart --wait");
    assert_eq!(desk.by("shop", "muster invoke wiki -X GET").0, "one two kept\n");
    let job: Value = serde_json::from_str(&desk.by("shop", "muster calls wiki -o json").0).unwrap();
    assert_eq!((job[0]["state"].as_str(), &job[0]["problem"]), (Some("queued"), &Value::Null), "{job}");
    assert_eq!(desk.cluster.client().function("wiki-idle").await.unwrap().owner, "shop");
}

#[test]
#[ignore = "left to .ci/full: keeps its nodes busy for a long time"]
async fn trouble_reaches_a_receiver_also_after_the_leader_dies() {
    let desk = company(Settings::default().patient().set("callbacks.allow_private", true)).await;
    let receiver = Receiver::start().await.unwrap();
    let is_told = async |text: &str| {
        let told = until(text, async || {
            let bodies =
                receiver.received().into_iter().map(|it| serde_json::from_str::<Value>(&it.body).unwrap());
            let texts: Vec<_> = bodies.map(|body| body["text"].as_str().unwrap().to_owned()).collect();
            ensure!(texts.iter().any(|told| told.contains(text)), "{texts:?}");
            Ok(())
        });
        told.await.unwrap();
    };
    desk.by("shop", "muster notify set http://127.0.0.1:1/token");
    desk.is_refused("shop", "muster notify test", "do not reach");
    desk.prints("muster --as shop cluster status -o json", "notifications_failing").await;
    let shown = desk.by("shop", "muster status; muster notify").0;
    assert!(shown.starts_with("! ") && !shown.contains("token"), "{shown}");
    desk.by("shop", &format!("muster notify set {}", receiver.url));

    let settings = "retry.attempts = 1\n[[schedules]]\nname = 'nightly'\ncron = '@yearly'\n";
    desk.write_script("mail", "echo private; exit 1", settings);
    desk.by("shop", "muster up mail; muster invoke mail --async");
    is_told("A job of `mail` has become a dead letter").await;
    desk.prints("muster --as shop notify -o json", r#""unsent": []"#).await;
    desk.by("shop", "for _ in 1 2 3; do muster invoke mail --async; done");
    desk.prints("muster --as shop notify", "3 × A job").await;
    assert_eq!(desk.cluster.client().function("mail").await.unwrap().health, "jobs_failing");

    desk.cluster.kill(desk.cluster.leader().await.unwrap()).unwrap();
    desk.cluster.leader().await.unwrap();
    desk.by("shop", "muster schedule run mail nightly");
    is_told("The schedule `nightly` of `mail` has failed").await;

    desk.write(
        "web",
        &[("function.toml", "command = ['sh', '-c', 'echo private; exit 1']\ncpu_millis = 50")],
    );
    desk.by("shop", "! muster up web");
    is_told("The deployment of `web` has failed").await;
    let bodies: Vec<_> = receiver.received().into_iter().skip(1).map(|it| it.body).collect();
    assert_eq!(bodies.iter().filter(|body| body.contains("dead_letter")).count(), 1, "{bodies:?}");
    assert!(bodies.iter().all(|body| !body.contains("private")), "{bodies:?}");
}

#[test]
async fn billing_onboards_a_customer_who_rotates_its_own_key() {
    let desk = company(Settings::default().patient().nodes(1)).await;
    desk.write_script("api", "echo sold", "");
    desk.write(
        ".",
        &[("deal.toml", "name = 'deal'\nmodel = 'per_invocation'\ncurrency = 'EUR'\nprivate = true")],
    );
    desk.by("root", "muster accounts create sales --role billing --key-file sales.key");
    desk.by("shop", "muster up api; muster grant sales api");
    desk.by("sales", "muster plans set deal.toml; sed -i /private/d deal.toml; muster plans set deal.toml");
    desk.by("sales", "muster accounts create acme --role invoker --key-file acme.key; muster grant acme api; muster plans assign acme deal");
    assert_eq!(desk.by("acme", "muster invoke api").0, "sold\n");
    assert!(!desk.by("sales", "muster limit acme --budget 5").1.contains("too old"));
    let sees = |person| desk.by(person, "muster plans").0.contains("deal");
    assert_eq!(["acme", "sales", "root", "ann"].map(sees), [true, true, true, false]);
    desk.is_refused("ann", "muster plans show deal", "no plan");
    for (name, status) in [("ann", 404), ("acme", 200)] {
        let path = format!("/v1/statements/{name}?plan=deal");
        let request = desk.cluster.request(1, Method::GET, &path, Some(desk.cluster.root_key()));
        assert_eq!(send(request.header("muster-as", name)).await.unwrap().status, status);
    }
    desk.by("acme", "muster keys rotate acme $(cut -d_ -f2 acme.key) --overlap 1ms >new.key");
    assert_eq!(desk.by("new", "muster invoke api").0, "sold\n");
    desk.is_refused("acme", "muster invoke api", "expired");
    desk.is_refused("ann", "muster notify set http://127.0.0.1:1/", "callbacks.allow_private");
}

#[test]
async fn the_versions_of_a_worker_name_who_deployed_its_app() {
    let desk = company(Settings::default().patient()).await;
    desk.by("root", "muster members add shop dan");
    desk.write_script("till", "true", "workers.idle = ['sleep', '600']");
    desk.by("dan", "export MUSTER_AS=shop; muster up till && muster up till --env EDITION=2");
    let versions = desk.by("root", "COLUMNS=200 muster versions till-idle").0;
    assert_eq!(versions.matches("dan as shop").count(), 2, "{versions}");
}

#[test]
async fn a_team_whose_volumes_fill_its_limit_still_deploys_the_code_that_it_has_stored() {
    let desk = company(Settings::default().nodes(1).patient()).await;
    let file = format!(
        "command = ['cat', 'edition']\n{SMALL}volumes = [{{ name = 'data', path = 'data', size_mb = 8 }}]"
    );
    desk.write("notes", &[("function.toml", &file), ("edition", "one")]);
    desk.by("shop", "muster up notes");
    desk.by("root", "muster limit shop --package-bytes 8000000");
    let said = desk.by("shop", "muster up notes --env A=1").1;
    assert!(said.contains("version 2"), "{said}");

    desk.write("notes", &[("edition", "two")]);
    desk.is_refused("shop", "muster up notes", "bytes of packages in use");
    desk.shell("head -c 8000001 /dev/zero >notes/large");
    desk.is_refused("shop", "muster up notes", "the project is too large");
}
