//! `muster NOUN list|show|delete`, and the forms in which a name stands in the verb's place.

use crate::cli::live::Live;

const SHOP: &str = "name = 'shop'\ncommand = ['sleep', '60']\nroutes = [{ host = 'shop.test' }]\n\
                    schedules = [{ name = 'yearly', cron = '0 0 1 1 *' }]";

#[test]
fn each_noun_is_listed_shown_and_deleted() {
    let live = Live::start();
    live.write("shop.toml", SHOP);
    live.write("plan.toml", "name = 'team'\nmodel = 'instance_time'\ncurrency = 'EUR'");
    for line in [
        "deploy shop.toml",
        "deploy shop.toml -e A=b",
        "alias shop live 2",
        "plans set plan.toml",
        "service set db 127.0.0.1:1",
        "accounts create dave --grant shop --key-file dave.key",
        "limit dave --functions 7",
    ] {
        live.ok(line);
    }
    live.set_secret("token", "hunter2");
    let key = live.json("keys list dave")[0]["id"].as_str().unwrap().to_owned();
    // The singular, the plural, the arguments of `list`, those of `show` and `delete`, and a word that they print.
    for (one, many, of, chosen, word) in [
        ("alias", "aliases", "shop", "shop live", "live"),
        ("version", "versions", "shop", "shop 1 --yes", "\"version\": 1"),
        ("schedule", "schedules", "", "shop yearly", "yearly"),
        ("domain", "domains", "", "shop.test", "shop.test"),
        ("grant", "grants", "", "dave shop", "shop"),
        ("limit", "limits", "", "dave", "functions"),
        ("key", "keys", "", &format!("dave {key}"), &key),
        ("account", "accounts", "", "dave --yes", "dave"),
        ("secret", "secrets", "", "token", "token"),
        ("service", "services", "", "db", "db"),
        ("plan", "plans", "", "team", "team"),
        ("function", "functions", "", "shop", "shop"),
    ] {
        for noun in [one, many] {
            assert!(live.ok(&format!("{noun} list {of} -o json")).contains(word), "{noun} list");
            let show = format!("{noun} show {}", chosen.trim_end_matches("--yes"));
            assert!(
                live.ok(&format!("{show} -o json")).contains(word) && !live.ok(&show).is_empty(),
                "{show}"
            );
        }
        live.ok(&format!("{one} delete {chosen}"));
        assert!(!live.ok(&format!("{many} list {of} -o json")).contains(word), "{one} delete");
        if one != "limit" {
            assert_eq!(
                live.run(&format!("{one} show {}", chosen.trim_end_matches("--yes"))).status,
                1,
                "{one}"
            );
        }
    }
    for noun in ["instance", "invocation", "call", "decision", "package", "node", "statement", "connector"] {
        assert!(
            live.json(&format!("{noun} list")).is_array() && live.json(&format!("{noun}s list")).is_array()
        );
    }
    assert_eq!(live.json("audit list --limit 2"), live.json("audit --limit 2"));
    assert_eq!(
        live.json("usage list --account root --by total"),
        live.json("usage --account root --by total")
    );
    assert_eq!(live.json("cluster show")["quorum"], true);
    assert!(live.json("session list root").is_array());
    assert_eq!(live.json("statement show root")["account"], "root");
    live.fails("instance delete i-1", 2, "muster deploy --restart");
    live.fails("instance show i-1", 1, "there is no instance `i-1`");
    live.fails("node delete 1", 2, "--yes");
    live.fails("function --limit 1 list", 2, "after the verb");
}

#[test]
fn a_verb_can_still_be_a_name() {
    let live = Live::start();
    live.fails("functions show", 2, "<NAME>");
    for name in ["list", "show", "delete", "help"] {
        live.write("f.toml", &format!("name = '{name}'\ncommand = ['sleep', '60']"));
        live.ok("deploy f.toml");
        assert_eq!(live.json(&format!("functions {name}"))["name"], name);
        assert_eq!(live.json(&format!("functions show {name}"))["name"], name);
        assert_eq!(live.json(&format!("versions {name}"))[0]["version"], 1);
    }
    assert_eq!(live.names("function list"), "delete help list show");
    assert_eq!(live.names("function --consistency local list"), live.names("functions"));
    // Sets the alias `list` of the function `delete`, and of the function `help`.
    for function in ["delete", "help"] {
        live.ok(&format!("alias {function} list 1"));
        assert_eq!(live.json(&format!("alias {function} list"))["name"], "list");
        assert_eq!(live.names(&format!("aliases list {function}")), "list");
    }
    live.ok("accounts create list");
    live.ok("grant list show");
    assert_eq!(live.json("grants list")[0]["pattern"], "show");
    live.ok("functions delete list");
    assert_eq!(live.names("functions list"), "delete help show");
}

#[test]
fn an_owner_sees_its_grants_and_keeps_its_host_name() {
    let live = Live::start();
    let as_owner = |line: &str| live.ok(&format!("{line} --key-file dev.key"));
    live.write("first.toml", "name = 'shop'\ncommand = ['cat']\nprotocol = 'stdio'");
    live.write("shop.toml", SHOP);
    live.ok("accounts create dev --role developer --key-file dev.key");
    live.ok("accounts create dave --grant sh* --grant unrelated");
    as_owner("deploy first.toml");
    for line in [
        "grants list",
        "grants list dave",
        "grants list --function shop",
        "grants show dave sh*",
        "functions shop",
    ] {
        let shown = as_owner(line);
        assert!(
            shown.contains("dave") && shown.contains("sh*") && !shown.contains("unrelated"),
            "{line}: {shown}"
        );
    }
    live.fails("grants list root --key-file dev.key", 1, "may not read the account");

    live.ok("deploy shop.toml --owner dev");
    as_owner("rollback shop");
    assert!(as_owner("domains").contains("shop.test"));
    live.ok("domains delete shop.test");
    live.fails("rollback shop --to 3 --key-file dev.key", 1, "ask an admin");
    let ran = live.run("rollback shop --key-file dev.key");
    assert!(ran.stderr.contains("the route `shop.test` is not restored"), "{}", ran.stderr);
    assert!(!live.ok("domains").contains("shop.test"));
}
