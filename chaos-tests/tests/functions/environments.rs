//! Environments and previews belong to their app, and are private.

use muster_chaos::Settings;
use serde_json::{Value, json};

use super::projects::Desk;
use super::teams::company;

/// A cluster in which dan is a member of `shop`.
async fn team() -> Desk {
    let desk = company(Settings::default().patient()).await;
    desk.by("root", "muster members add shop dan");
    desk
}

fn show(desk: &Desk, function: &str) -> Value {
    serde_json::from_str(&desk.by("root", &format!("muster function show {function} -o json")).0).unwrap()
}

#[test]
async fn an_app_and_its_environments_have_one_owner() {
    let desk = team().await;
    desk.write_script(
        "till",
        "true",
        "secret_env.KEY = 'random.till.KEY'\n[environments.staging]\n[environments.qa]",
    );
    desk.is_refused("dan", "muster up till --environment staging", "`--as shop` for your team");
    desk.by("dan", "muster up till --environment staging --as shop");
    for line in ["up till", "promote till --from staging", "up till --name pr"] {
        desk.is_refused("dan", &format!("muster {line}"), "add `--as shop`");
    }
    desk.by("dan", "export MUSTER_AS=shop; muster promote till --from staging; muster up till --name pr");
    for person in ["dan", "root"] {
        for line in
            ["up till --environment qa", "promote till --from staging --to qa", "up till --name other"]
        {
            desk.is_refused(person, &format!("muster {line}"), "add `--as shop`");
        }
    }
    assert!(!desk.by("dan", "muster secret list -o json").0.contains("random"));
    assert!(desk.by("dan", "muster up till --name own --as dan").1.contains("are not one app"));
    for (function, environment) in [
        ("till", Value::Null),
        ("till-staging", json!({"app": "till", "name": "staging"})),
        ("pr", json!({"app": "till"})),
        ("own", Value::Null),
    ] {
        assert_eq!(show(&desk, function)["environment"], environment, "{function}");
    }

    // The second transfer finds the same secrets at the account that had them before.
    for owner in ["ann", "shop"] {
        let said = desk.by("root", &format!("muster owner till {owner}")).1;
        let (moved, left) = said.split_once("`own` stays with `dan`").expect(&said);
        assert!(moved.contains("so does `pr`") && !left.contains("so does"), "{said}");
        assert_eq!(show(&desk, "till-staging")["owner"], owner);
    }
    desk.by("root", "muster owner own shop");
    assert_eq!(show(&desk, "own")["environment"]["app"], "till");
}

#[test]
async fn an_environment_is_public_only_if_it_says_so_or_was_before() {
    let desk = team().await;
    let write = |table: &str| {
        desk.write_script("till", "true", &format!("public = true\n[environments.staging]\n{table}"));
    };
    write("");
    assert!(desk.by("root", "muster up till --name pr").1.contains("does not inherit `public`"));
    assert_eq!(show(&desk, "pr")["spec"]["public"], false);
    for (table, option, is_public) in [
        ("", "", false),
        ("", "", false),
        ("", "--public", true),
        // Like an environment from an earlier release, it is public and has no mark of the option.
        ("", "", true),
        ("", "--no-public", false),
        ("public = true", "", true),
        ("", "", false),
    ] {
        write(table);
        desk.by("root", &format!("muster up till --environment staging {option}"));
        assert_eq!(show(&desk, "till-staging")["spec"]["public"], is_public, "{table} {option}");
    }
    desk.by("root", "muster promote till --from staging");
    assert_eq!(show(&desk, "till")["spec"]["public"], true);
}

#[test]
async fn an_environment_has_only_its_own_public_paths() {
    let desk = team().await;
    let settings = "public_paths = ['/a']\n[environments.staging]\n[environments.qa]\npublic_paths = ['/b']";
    desk.write_script("till", "true", settings);
    for (options, function, paths) in [
        ("", "till", json!(["/a"])),
        ("--environment staging", "till-staging", Value::Null),
        ("--name pr --share-production", "pr", Value::Null),
        ("--environment qa", "till-qa", json!(["/b"])),
    ] {
        desk.by("root", &format!("muster up till {options}"));
        assert_eq!(show(&desk, function)["spec"]["public_paths"], paths, "{function}");
    }
}

#[test]
async fn a_copy_gets_only_the_variables_that_are_shared_or_its_own() {
    const STAGING: &str = "muster up shop --environment staging";
    let desk = Desk::new(muster_chaos::Engine::Process).await;
    let log = desk.dir.path().join("released");
    let write = |shared: &str, staging: &str| {
        let file = format!(
            "command = ['sh', '-c', 'echo $LOG $DB_SERVER $STRIPE_KEY $(cat .env)']\nprotocol = 'stdio'\n\
             release = 'echo $MUSTER_FUNCTION $DB_SERVER >>{}'\nshared_env = [{shared}]\n\
             env = {{ LOG = 'info', DB_SERVER = 'live' }}\nsecret_env.STRIPE_KEY = 'stripe'\n[environments.staging]\n{staging}",
            log.display()
        );
        desk.write("shop", &[("function.toml", &file)]);
    };
    let served = |app: &str| desk.shell(&format!("muster invoke {app} -X GET")).0.trim().to_owned();
    desk.write("shop", &[(".env", "REDIS_ADDR=live\nTITLE=Shop"), (".env.test", "OTHER=1")]);
    write("'LOG'", "");
    desk.shell("printf live | muster secret set stripe; muster up shop");
    for line in [STAGING, "muster up shop --name pr", "muster up shop --environment staging --name pr"] {
        let said = desk.shell(&format!("! {line}")).1;
        for part in
            ["in `env`: DB_SERVER\n", "in `secret_env`: STRIPE_KEY\n", "in `.env`: REDIS_ADDR, TITLE\n"]
        {
            assert!(said.contains(part) && !said.contains("OTHER"), "{line}: {said}");
        }
    }
    desk.write("shop", &[(".envrc", "export QUEUE=live")]);
    assert!(desk.shell(&format!("! {STAGING}; rm shop/.envrc")).1.contains("in `.envrc`: QUEUE"));
    assert_eq!(desk.cluster.client().functions().await.unwrap().len(), 1);

    write("'LOG', 'TITLE'", "env = { DB_SERVER = 'test', STRIPE_KEY = 'test', REDIS_ADDR = 'test' }");
    desk.shell(STAGING);
    desk.shell("muster up shop --name pr --env DB_SERVER=pr --env STRIPE_KEY= --env REDIS_ADDR=");
    assert_eq!(served("shop-staging"), "info test test TITLE=Shop");
    assert_eq!(served("pr"), "info pr TITLE=Shop");
    assert_eq!(desk.shell("cat released").0, "shop live\nshop-staging test\npr pr\n");
    let said = desk.shell("! muster promote shop --from staging").1;
    assert!(said.contains("sets REDIS_ADDR itself"), "{said}");
    write("'LOG', 'TITLE'", "env = { DB_SERVER = 'test', STRIPE_KEY = 'test' }");
    let said =
        desk.shell(&format!("{STAGING} --env REDIS_ADDR=test; ! muster promote shop --from staging")).1;
    assert!(said.contains("sets REDIS_ADDR itself"), "{said}");
    // As in a pipeline whose job for promotions has no `.env`.
    let said = desk.shell("rm shop/.env; ! muster promote shop --from staging").1;
    assert!(said.contains("sets REDIS_ADDR itself"), "{said}");
    assert_eq!(served("shop"), "info live live REDIS_ADDR=live TITLE=Shop");
    assert!(!desk.shell("muster exec shop-staging -- cat function.toml").0.contains("live"));
}

#[test]
async fn a_login_remembers_its_team() {
    let desk = team().await;
    let logged_in = |line: &str| {
        let shell = "url=$MUSTER_URL; unset MUSTER_URL MUSTER_KEY; export XDG_CONFIG_HOME=$PWD/config";
        desk.by("root", &format!("{shell}; {line}"))
    };
    for (name, before, owner) in [
        ("a", "muster login $url --as shop <dan.key", "shop"),
        ("b", "muster login $url <dan.key", "shop"),
        ("c", "export MUSTER_URL=$url MUSTER_KEY=$(cat ann.key)", "ann"),
        ("d", "muster login --as dan; MUSTER_AS=shop muster login", "dan"),
        ("e", "muster login --as shop", "shop"),
        ("f", "muster login $url,$url <dan.key", "shop"),
        ("g", "muster login $url --name own <dan.key; export MUSTER_URL=$url", "dan"),
        ("h", "muster login $url <ann.key 2>said; grep 'no longer act as' said || exit 1", "ann"),
    ] {
        desk.write_script(name, "true", "");
        logged_in(&format!("{before}; muster up {name}"));
        assert_eq!(show(&desk, name)["owner"], owner, "{before}");
    }
    assert!(logged_in("! muster login --as shop").1.contains("not a member"));
}
