//! A secret's new value reaches whichever version serves.

use super::projects::Desk;

const SAYS_TOKEN: &str =
    "command = ['printenv', 'TOKEN']\nprotocol = 'stdio'\ncpu_millis = 50\nmemory_mb = 32\n";

#[test]
async fn a_new_value_reaches_the_version_behind_a_failed_deployment() {
    let desk = Desk::shared().await;
    // The settings of the app, and the file of the deployment that fails.
    for (name, settings, failing) in [
        ("release", "", "command = ['true']\nrelease = 'exit 1'\nsecret_env.TOKEN = 'NAME'"),
        ("start", "", "command = ['false']\nsecret_env.TOKEN = 'NAME'"),
        ("single", "scaling.max = 1", "command = ['false']\nscaling.max = 1\nsecret_env.TOKEN = 'NAME'"),
        ("dropped", "", "command = ['true']\nrelease = 'exit 1'"),
        (
            "tenants",
            "tenants.from = 'account'",
            "command = ['true']\nrelease = 'exit 1'\ntenants.from = 'account'",
        ),
    ] {
        let app = desk.cluster.name(name);
        desk.shell(&format!("printf leaked | muster secret set {app}"));
        let file = format!("{SAYS_TOKEN}secret_env.TOKEN = '{app}'\n{settings}");
        assert_eq!(desk.up(app, &[("function.toml", &file)]).0, "leaked");
        desk.write(app, &[("function.toml", &failing.replace("NAME", app))]);
        desk.shell(&format!("! muster up {app}"));
        let named =
            if name == "tenants" { vec![app.to_owned()] } else { vec![app.to_owned(), format!("{app}:1")] };
        for called in &named {
            assert_eq!(desk.shell(&format!("muster invoke {called} -X GET")).0, "leaked\n");
        }

        desk.shell(&format!("printf new | muster secret set {app}"));
        for called in &named {
            // No request may fail meanwhile.
            desk.shell(&format!(
                "timeout 60 sh -ec 'until [ \"$value\" = new ]; do value=$(muster invoke {called} -X GET); done'"
            ));
        }
        desk.shell(&format!("muster delete {app} --force --yes"));
    }
}

#[test]
async fn a_variable_that_has_become_a_secret_stays_one() {
    let desk = Desk::shared().await;
    let [app] = desk.cluster.names(["moved"]);
    desk.shell(&format!("printf new | muster secret set {app}"));
    let with_secret = format!("{SAYS_TOKEN}secret_env.TOKEN = '{app}'");
    assert_eq!(desk.up(app, &[("function.toml", &format!("{SAYS_TOKEN}env.TOKEN = 'plain'"))]).0, "plain");
    let after_rollback = format!("muster rollback {app} --to 1 >&2; muster invoke {app} -X GET");

    // The control: a move that has failed is undone.
    desk.write(app, &[("function.toml", &format!("{with_secret}\nrelease = 'exit 1'"))]);
    assert_eq!(desk.shell(&format!("! muster up {app} >&2; {after_rollback}")).0, "plain\n");

    assert_eq!(desk.up(app, &[("function.toml", &with_secret)]).0, "new");
    assert_eq!(desk.shell(&after_rollback).0, "new\n");

    desk.shell(&format!("printf newer | muster secret set {app}.2"));
    let with_successor = format!("{SAYS_TOKEN}secret_env.TOKEN = '{app}.2'");
    assert_eq!(desk.up(app, &[("function.toml", &with_successor)]).0, "newer");
    assert_eq!(desk.shell(&format!("muster rollback {app} >&2; muster invoke {app} -X GET")).0, "newer\n");
}

#[test]
async fn a_rollback_to_code_that_named_no_secret_keeps_the_present_ones() {
    let desk = Desk::shared().await;
    let [app] = desk.cluster.names(["dotenv"]);
    // As libraries do, it takes from `.env` what the environment lacks.
    let reads = "command = ['sh', '-c', 'test -n \"$TOKEN\" || . ./.env; echo $TOKEN']\n\
                 protocol = 'stdio'\ncpu_millis = 50\nmemory_mb = 32\n";
    assert_eq!(desk.up(app, &[("function.toml", &format!("{reads}env.TOKEN = 'plain'"))]).0, "plain");
    assert_eq!(desk.up(app, &[("function.toml", reads), (".env", "TOKEN=packed")]).0, "packed");
    desk.shell(&format!("printf new | muster secret set {app}"));
    assert_eq!(desk.up(app, &[("function.toml", &format!("{reads}secret_env.TOKEN = '{app}'"))]).0, "new");
    for _version in [2, 1] {
        let (value, said) = desk.shell(&format!("muster rollback {app} >&2; muster invoke {app} -X GET"));
        assert!(value == "new\n" && said.contains("`TOKEN` still comes from its secret"), "{value}{said}");
    }
}

#[test]
async fn a_new_secret_takes_the_place_of_an_earlier_option() {
    let desk = Desk::shared().await;
    let [app] = desk.cluster.names(["option"]);
    let value_after =
        |options: &str| desk.shell(&format!("muster up {app} {options} >&2; muster invoke {app} -X GET")).0;
    desk.write(app, &[("function.toml", SAYS_TOKEN)]);
    assert_eq!(value_after("--env TOKEN=plain"), "plain\n");
    desk.shell(&format!("printf new | muster secret set {app}"));
    desk.write(app, &[("function.toml", &format!("{SAYS_TOKEN}secret_env.TOKEN = '{app}'"))]);
    assert_eq!(value_after(""), "new\n");

    // The control: an option that was given in place of the secret lasts.
    assert_eq!(value_after("--env TOKEN=chosen"), "chosen\n");
    assert_eq!(value_after(""), "chosen\n");

    // Release 1.2 did not note which of the two had come first.
    let noted = r#"annotations."muster/up-options" = '{"public":false,"env":["TOKEN"]}'"#;
    desk.write(app, &[("old.toml", &format!("name = '{app}'\n{SAYS_TOKEN}env.TOKEN = 'old'\n{noted}"))]);
    desk.shell(&format!("muster up {app} --no-env TOKEN; muster deploy - <{app}/old.toml"));
    let refusal = desk.shell(&format!("! muster up {app}")).1;
    assert!(refusal.contains("--no-env TOKEN"), "{refusal}");
    assert_eq!(value_after("--no-env TOKEN"), "new\n");
}

#[test]
async fn a_plain_value_returns_neither_in_a_copy_nor_after_its_variable_or_app_was_removed() {
    let desk = Desk::new(muster_chaos::Engine::Process).await;
    desk.up("app", &[("function.toml", &format!("{SAYS_TOKEN}env.TOKEN = 'old'"))]);
    desk.shell("muster cluster backup backup; printf new | muster secret set token");
    desk.up("app", &[("function.toml", &format!("{SAYS_TOKEN}secret_env.TOKEN = 'token'"))]);
    let without = SAYS_TOKEN.replace("TOKEN", "PATH");
    for (way_back, name) in [
        ("muster rollback app --to 1", "app"),
        ("muster restore backup --app app --name copy --yes", "copy"),
        ("muster delete app --force --yes; muster restore backup --app app --yes", "app"),
        ("muster delete app --force --yes; muster up app; muster restore backup --app app --yes", "app"),
    ] {
        desk.up("app", &[("function.toml", &without)]);
        let value = desk.shell(&format!("({way_back}) >&2; muster invoke {name} -X GET")).0;
        assert_eq!(value, "new\n", "{way_back}");
    }
}

#[test]
async fn the_stored_value_of_a_backup_does_not_follow_its_original() {
    let desk = Desk::new(muster_chaos::Engine::Process).await;
    desk.shell("printf old | muster secret set token");
    desk.up("app", &[("function.toml", &format!("{SAYS_TOKEN}secret_env.TOKEN = 'token'"))]);
    desk.shell("muster cluster backup backup; printf new | muster secret set token; muster restore backup --app app --yes");
    let copy = desk.shell("muster secret list | grep -o 'token[.]old-[0-9a-f]*'").0;
    desk.shell("printf newer | muster secret set token");
    let reader = format!("{SAYS_TOKEN}secret_env.TOKEN = '{}'", copy.trim());
    assert_eq!(desk.up("reader", &[("function.toml", &reader)]).0, "old");
}

#[test]
async fn a_restore_brings_back_a_deleted_secret_unless_it_was_replaced() {
    let desk = Desk::new(muster_chaos::Engine::Process).await;
    desk.shell("printf old | muster secret set token");
    desk.up("app", &[("function.toml", &format!("{SAYS_TOKEN}secret_env.TOKEN = 'token'"))]);
    desk.shell("muster cluster backup backup");
    let delete = "muster delete app --force --yes; muster secret delete token";
    let restore = "muster restore backup --app app --yes >&2";
    for _ in 0..2 {
        desk.shell(delete);
        assert_eq!(desk.shell(&format!("{restore}; muster invoke app -X GET")).0, "old\n");
    }

    desk.shell(&format!("printf new | muster secret set token; {delete}"));
    let refusal = desk.shell(&format!("! {restore}")).1;
    assert!(refusal.contains("`token` was replaced after the backup"), "{refusal}");
    desk.shell("printf newer | muster secret set token");
    assert_eq!(desk.shell(&format!("{restore}; muster invoke app -X GET")).0, "newer\n");
}
