//! A change that does harm by omission is refused by every command and by the API, until the request names the consequence.

use muster_chaos::{Engine, Settings};

use super::projects::Desk;

/// `write APP [LINE…]` makes a project, and `api METHOD PATH [BODY]` sends a request. `plan NAME [LINE…]` makes a plan's file.
const TOOLS: &str = r#"
write() { app=$1; shift; mkdir -p $app; printf '%s\n' "name = '$app'" "command = ['sh', '-c', 'mkdir -p data; tee data/last']" \
    "protocol = 'stdio'" 'cpu_millis = 20' 'memory_mb = 32' "$@" '[environments.staging]' >$app/function.toml; }
plan() { name=$1; shift; mkdir -p $name.d; printf '%s\n' "name = '$name'" "model = 'per_invocation'" "currency = 'EUR'" "$@" >$name.d/plan.toml; }
api() { curl -sS --fail-with-body -X $1 -H "Authorization: Bearer $MUSTER_KEY" "${MUSTER_URL##*,}/v1/$2" -d "$3"; }
version() { muster function show $1 -o json | grep '"version"'; }
"#;
const VOLUME: &str = r#""volumes = [{ name = 'data', path = 'data', size_mb = 16 }]""#;
const PATHS: &str = r#""allowed_paths = ['/shop']""#;
const BARE_PUT: &str = r#"api PUT functions/APP?QUERY '{"command": ["cat"], "protocol": "stdio"}'"#;

impl Desk {
    fn script(&self, app: &str, line: &str) -> String {
        let line = line.replace("VOLUME", VOLUME).replace("PATHS", PATHS).replace("APP", app);
        self.shell(&format!("{TOOLS}{line}")).0
    }

    /// `change` has `FLAG` or `QUERY` where it names its consequences. The output of `probe` differs once it is made.
    fn check_refused_then_allowed(&self, app: &str, needed: &str, change: &str, probe: &str) {
        let before = self.check_refused(app, needed, change, probe);
        self.script(app, &allowing(change, needed));
        assert_ne!(self.script(app, probe), before, "{change}");
    }

    /// Returns the output of `probe`, which no refusal has changed.
    fn check_refused(&self, app: &str, needed: &str, change: &str, probe: &str) -> String {
        let before = self.script(app, probe);
        let others: Vec<_> =
            ["open", "erase", "replace", "money"].into_iter().filter(|it| !needed.starts_with(it)).collect();
        for refused in [
            change.replace(" --yes", "").replace("FLAG", "--yes").replace("QUERY", ""),
            allowing(change, &others.join(",")),
        ] {
            let said = self.script(app, &format!("if {refused} 2>&1; then echo ACCEPTED; fi"));
            assert!(
                said.contains(&format!("`--allow {needed}`")) && !said.contains("ACCEPTED"),
                "{refused}: {said}"
            );
            if change.contains("QUERY") {
                let problem: serde_json::Value =
                    serde_json::from_str(&said[said.find('{').unwrap()..=said.rfind('}').unwrap()]).unwrap();
                assert_eq!(
                    (&problem["status"], &problem["code"]),
                    (&409.into(), &"consequence_not_allowed".into())
                );
                assert_eq!(
                    problem["subject"]["consequences"],
                    serde_json::json!(needed.split(',').collect::<Vec<_>>())
                );
            }
            assert_eq!(self.script(app, probe), before, "{refused}");
        }
        before
    }
}

fn allowing(change: &str, names: &str) -> String {
    change.replace("FLAG", &format!("--allow {names}")).replace("QUERY", &format!("allow={names}"))
}

#[test(slow)]
async fn a_deployment_names_what_it_drops_and_whose_app_it_replaces() {
    let desk = Desk::new(Engine::Process).await;
    desk.shell("printf signs | muster secret set hook; muster accounts create ada --role developer --key-file ada.key");
    let of_ada = "write APP; muster up APP --key-file ada.key; write APP 'timeout_ms = 9000'";
    let with_files = "write APP VOLUME; muster up APP; muster invoke APP -d kept; write APP";
    let with_paths = "write APP PATHS; muster up APP; write APP";
    let up = "muster up APP FLAG";
    let deploy = "muster deploy APP FLAG";
    let apply = "{ mkdir -p APP.d; cp -r APP APP.d; muster apply APP.d FLAG; }";
    let edit = r#"api PATCH functions/APP/settings?QUERY "{\"if_revision\": $(api GET functions/APP/settings | sed 's/.*"revision":\([0-9]*\).*/\1/'), \"spec\": {\"command\": [\"cat\"]}}""#;
    let promote =
        "{ muster up APP --environment staging >/dev/null; muster promote APP --from staging FLAG; }";
    let before_volume =
        "write APP; muster up APP; write APP VOLUME; muster up APP; muster invoke APP -d kept";
    let mut rows = Vec::new();
    for (needed, setup) in [("open", with_paths), ("erase", with_files), ("replace", of_ada)] {
        rows.extend([up, deploy, apply, BARE_PUT].map(|change| (needed, setup, change)));
    }
    rows.extend([
        ("open", with_paths, edit),
        ("open", "write APP \"webhook = { scheme = 'github', secret = 'hook' }\"; muster up APP; write APP 'public = true'", up),
        ("open", "write APP 'rate.requests_per_second = 5'; muster up APP; write APP", up),
        ("open", "write APP \"tenants.from = 'account'\"; muster up APP; write APP", up),
        ("open,erase", "write APP VOLUME \"tenants.from = 'account'\"; muster up APP; muster invoke APP -d own; write APP VOLUME", up),
        ("erase", "write APP VOLUME; muster up APP; muster invoke APP -d kept; write APP VOLUME \"tenants.from = 'account'\"", up),
        ("erase", "write APP VOLUME; muster up APP; muster invoke APP -d kept; sed -i \"s/name = 'data'/name = 'new'/\" APP/function.toml", up),
        ("erase", with_files, promote),
        ("erase", before_volume, "muster rollback APP FLAG"),
        ("erase", before_volume, "api POST functions/APP/rollback?QUERY"),
    ]);
    for (row, (needed, setup, change)) in rows.into_iter().enumerate() {
        let app = format!("app{row}");
        desk.script(&app, setup);
        desk.check_refused_then_allowed(&app, needed, change, "version APP");
        desk.script(&app, "muster delete APP --force; muster delete APP-staging --force || true");
    }

    desk.script("pruned", "write APP VOLUME; muster up APP; muster invoke APP -d kept; write stays; mkdir all; mv stays all; muster apply all");
    desk.script("pruned", "muster up all/stays --environment staging");
    let prune = "muster apply all --prune --force FLAG";
    desk.check_refused_then_allowed(
        "pruned",
        "erase",
        prune,
        "muster functions -o json | grep -c '\"APP\"' || true",
    );
    desk.script("stays-staging", "version APP");
}

#[test(slow)]
async fn a_way_back_and_a_promotion_name_what_they_drop() {
    let desk = Desk::new(Engine::Process).await;
    desk.shell("muster accounts create ada --role developer --key-file ada.key");
    let plain = "write APP; muster up APP; muster cluster backup APP.backup";
    let limited = format!("{plain}; write APP 'rate.in_flight = 5'; muster up APP");
    let with_volume = format!("{plain}; write APP VOLUME; muster up APP; muster invoke APP -d kept");
    let replicated = "write APP VOLUME; sed -i \"s/16 }/16, durability = 'snapshot' }/\" APP/function.toml; muster up APP; \
                      write APP VOLUME; muster up APP";
    let of_ada = "write APP; muster up APP --key-file ada.key; write APP 'timeout_ms = 9000'; \
                  muster up APP --environment staging --key-file ada.key";
    let restore = "muster restore APP.backup --app APP FLAG";
    let rows = [
        ("open", limited.as_str(), "muster rollback APP FLAG"),
        ("open", &limited, restore),
        ("erase", &with_volume, restore),
        ("erase", replicated, "muster rollback APP FLAG"),
        ("replace", of_ada, "muster promote APP --from staging FLAG"),
    ];
    for (row, (needed, setup, change)) in rows.into_iter().enumerate() {
        let app = format!("app{row}");
        desk.script(&app, setup);
        desk.check_refused_then_allowed(&app, needed, change, "version APP");
        desk.script(&app, "muster delete APP --force");
    }
    let stated = "sed -i \"s/16 }/16, durability = 'snapshot' }/\" APP/function.toml; muster up APP";
    desk.script("stated", &format!("write APP VOLUME; muster up APP; {stated}"));
}

#[test(slow)]
async fn a_change_names_the_money_and_the_secrets_that_it_loses() {
    let desk = Desk::new(Engine::Process).await;
    let priced = "write APP; muster up APP; muster accounts create APP; plan APP \"functions.APP.million_invocations = '2'\"; \
                  muster plans set APP.d/plan.toml; muster plans assign APP APP; plan APP";
    let with_budget = "muster accounts create APP; muster limit APP --budget 5; mkdir APP.d; printf \"name = 'APP'\\nrole = 'user'\" >APP.d/a.toml";
    let with_credit = "muster accounts create APP; muster credit add APP 10";
    let with_secret = "printf old | muster secret set APP; write APP \"secret_env.URL = 'APP'\"; muster up APP; echo APP=new >APP.env";
    let prices = "muster plans show APP | grep -c functions || true";
    let budget = "muster limit list APP";
    let exists = "muster accounts | grep -c APP || true";
    for (row, (needed, setup, change, probe)) in [
        ("money", priced, "muster plans set APP.d/plan.toml FLAG", prices),
        ("money", priced, "muster apply APP.d FLAG", prices),
        (
            "money",
            priced,
            r#"api PUT plans/APP?QUERY '{"model": "per_invocation", "currency": "EUR"}'"#,
            prices,
        ),
        ("money", with_budget, "muster apply APP.d FLAG", budget),
        ("money", with_budget, "api PUT accounts/APP/limits?QUERY", budget),
        ("money", with_credit, "muster accounts delete APP --yes FLAG", exists),
        ("money", with_credit, "api DELETE accounts/APP?QUERY", exists),
        ("replace", with_secret, "muster secret import APP.env FLAG", "version APP"),
        ("replace", with_secret, r#"api PATCH secrets?QUERY '{"APP": "new"}'"#, "version APP"),
    ]
    .into_iter()
    .enumerate()
    {
        let app = format!("row{row}x");
        desk.script(&app, setup);
        desk.check_refused_then_allowed(&app, needed, change, probe);
    }
}

#[test(slow)]
async fn what_is_stated_outright_or_loses_nothing_needs_no_flag() {
    let desk = Desk::new(Engine::Process).await;
    desk.shell("printf signs | muster secret set hook; muster accounts create ada --role developer --key-file ada.key");
    for (row, line) in [
        "write APP VOLUME PATHS; muster up APP; muster invoke APP -d kept; muster up APP --public; muster up APP -e A=1; muster rollback APP",
        "write APP PATHS; muster up APP; write APP \"allowed_paths = ['/shop', '/admin']\"; muster up APP; muster rollback APP",
        "write APP \"webhook = { scheme = 'github', secret = 'hook' }\"; muster up APP; write APP; muster up APP",
        "write APP; muster up APP; write APP VOLUME \"release = 'touch data/new; false'\"; ! muster up APP; muster rollback APP",
        "write APP; muster up APP --key-file ada.key; muster deploy APP --restart; muster up APP -e A=1 --owner ada",
        "write APP VOLUME; muster up APP; muster invoke APP -d kept; muster delete APP --force",
        "muster accounts create APP; muster limit APP --budget 5; muster limit APP --budget none; muster limit APP --budget 5; \
         muster limit delete APP; muster credit add APP 10; muster credit add APP -- -10; muster accounts delete APP --yes",
        "write APP; muster up APP; muster accounts create APP; plan APP \"functions.APP.million_invocations = '2'\"; muster apply APP.d; \
         muster plans assign APP APP; plan APP \"functions.APP.million_invocations = '0'\"; muster apply APP.d; muster owner APP APP",
        "printf old | muster secret set APP; write APP \"secret_env.URL = 'APP'\"; muster up APP; echo APP=new >APP/.env; \
         muster secret import APP/.env; mv APP/.env APP.env; muster secret import APP.env",
    ]
    .into_iter()
    .enumerate()
    {
        desk.script(&format!("fine{row}"), line);
    }
}

/// The log has no room for the consequences yet, so the node that gets the request checks them.
#[test]
async fn changes_are_refused_during_the_upgrade_too() {
    let desk = Desk::with(Settings::default().engine(Engine::Process).versions("1..19")).await;
    for (app, needed, setup) in [
        ("opened", "open", "write APP PATHS; muster up APP; write APP"),
        ("erased", "erase", "write APP VOLUME; muster up APP; muster invoke APP -d kept; write APP"),
    ] {
        desk.script(app, setup);
        assert!(desk.script(app, "! muster up APP --plan").contains(&format!("{needed}: `{app}` would")));
        desk.check_refused_then_allowed(app, needed, "muster deploy APP FLAG", "version APP");
    }
    assert_eq!(desk.cluster.metric(1, "muster_cluster_version").await.unwrap(), 19);
}

#[test]
async fn a_refused_deployment_stores_no_package_and_no_secret() {
    let desk = Desk::new(Engine::Process).await;
    desk.script("early", "write APP PATHS; muster up APP; write APP \"secret_env.KEY = 'random.APP.KEY'\"");
    let stored = "muster packages -o json; muster secret list -o json";
    for command in ["up", "deploy", "apply"] {
        desk.check_refused("early", "open", &format!("muster {command} APP FLAG"), stored);
    }
}

#[test]
async fn a_terminal_asks_instead() {
    let desk = Desk::new(Engine::Process).await;
    let app = "asked";
    desk.script(app, "write APP PATHS; muster up APP; write APP");
    for (typed, is_made) in [("n", false), ("y", true)] {
        let said = desk.script(app, &format!("echo {typed} | script -qec 'muster up APP' /dev/null || true"));
        assert!(said.contains("`allowed_paths`") && said.contains("allow `open`? [y/N]"), "{said}");
        assert_eq!(desk.cluster.client().function(app).await.unwrap().spec.allowed_paths.is_none(), is_made);
    }
}
