//! `muster apply` with a real node.

use serde_json::json;

use crate::cli::Run;
use crate::cli::live::Live;

const PLAN: &str =
    "name = 'team'\nmodel = 'per_invocation'\ncurrency = 'EUR'\nprices.million_invocations = '0.20'\n";
const DAVE: &str = "name = 'dave'\nplan = 'team'\nlimits = { memory_mb = '2GiB', budget.amount = '50.00' }\n\
                    grants = { 'web-*' = ['manage', 'invoke'], shop = ['invoke'] }\n";

fn function(name: &str, more: &str) -> String {
    format!("name = '{name}'\ncommand = ['sleep', '60']\n{more}\n")
}

/// The changes of a run, such as `create plan team, update function shop`.
fn changes(live: &Live, line: &str) -> String {
    let report = live.json(line);
    let changes = report["changes"].as_array().unwrap().iter();
    let words = changes
        .map(|change| ["action", "kind", "name"].map(|field| change[field].as_str().unwrap()).join(" "));
    words.collect::<Vec<_>>().join(", ")
}

#[test]
fn the_cluster_follows_the_files() {
    let live = Live::start();
    live.write("c/dave.toml", DAVE);
    live.write("c/billing/team.toml", PLAN);
    // A node spells the route, the list and the fraction differently.
    let odd = "routes = [{ host = 'Shop.Test.', path = '/a/' }]\ncalls = ['z', 'echo']\nscaling.target_utilization = 0.70001";
    live.write("c/shop.toml", &function("shop", &format!("timeout_ms = '2m'\nenv.TOKEN = 'hunter2'\n{odd}")));
    live.write("c/z.json", r#"{"name": "z", "command": ["sleep", "60"], "memory_mb": "1GiB"}"#);
    live.write("c/echo/function.toml", "name = 'echo'\ncommand = ['sh', 'run.sh']\nprotocol = 'stdio'");
    live.write("c/echo/run.sh", "echo one");
    for skipped in ["c/echo/settings.toml", "c/README.md", "c/.git/x.toml", "c/old/x.toml"] {
        live.write(skipped, "[other]");
    }
    live.write("c/.musterignore", "old/");

    let audit = live.json("audit");
    let Run { status, stdout: diff, stderr } = live.run("apply c --dry-run");
    assert!(status == 0 && stderr.contains("nothing was changed"), "{stderr}");
    assert!(diff.contains("+ function shop\n") && diff.contains("+ timeout_ms = 120000"), "{diff}");
    assert!(diff.contains("env.TOKEN") && !diff.contains("hunter2"), "{diff}");
    assert_eq!((live.json("audit"), live.json("packages")), (audit, json!([])), "a dry run changes nothing");

    let created = "create plan team, create account dave, create function echo, create function z, create function shop";
    assert_eq!(changes(&live, "apply c"), created);
    assert_eq!(live.ok("invoke echo").trim(), "one");
    assert_eq!(live.json("account show dave")["plan"], "team");
    assert_eq!(live.json("limit dave")["memory_mb"], 2048);
    let audit = live.json("audit");
    assert_eq!(live.ok("apply c --prune"), "no changes, 5 unchanged\n");
    assert_eq!(live.json("audit"), audit, "no request has changed anything");

    live.write("c/echo/run.sh", "echo two");
    live.write("c/billing/team.toml", &PLAN.replace("0.20", "0.3"));
    live.write("c/dave.toml", "name = 'dave'\nrole = 'invoker'\ngrants.shop = ['invoke']");
    live.fails("apply c --wait", 1, "would lose its budget of 50");
    let diff = live.ok("apply c --wait --allow money");
    for line in [
        "~ role = \"user\" -> \"invoker\"",
        "- limits.memory_mb = 2048",
        "\"0.2\" -> \"0.3\"",
        "~ package = ",
    ] {
        assert!(diff.contains(line), "{line}: {diff}");
    }
    assert_eq!(live.ok("invoke echo").trim(), "two");
    let dave = live.json("account show dave");
    assert_eq!(
        (&dave["grants"], &dave["plan"]),
        (&json!([{"pattern": "shop", "actions": ["invoke"]}]), &json!("team"))
    );
    assert_eq!(live.json("function show shop")["version"], 1);
}

#[test]
fn one_mistake_stops_all_changes() {
    let live = Live::start();
    live.write("c/a/function.toml", &function("a", "routes = [{ host = 'a.test' }]"));
    live.write("c/team.toml", PLAN);
    for (text, status, message) in [
        (function("z", "timeout_ms = '1.5ms'"), 2, "z.toml, line 3: field `timeout_ms`"),
        (function("a", ""), 2, "both describe `a`"),
        ("name = 'z'\ncomand = ['x']".to_owned(), 2, ".musterignore"),
        ("name = 'z'\nrole = 'user'\ngrant = {}".to_owned(), 2, "did you mean `grants`?"),
        ("name = 'root'\nplan = 'team'".to_owned(), 2, "the role of your own account"),
        (function("z", "memory_mb = 1"), 1, "z.toml: function `z`: `memory_mb`"),
        (function("z z", ""), 1, "z.toml"),
        (function("z", "secrets = ['missing']"), 1, "no secret `missing`"),
        (function("z", "routes = [{ host = 'a.test' }]"), 1, "belongs to `a`"),
        (function("z", "schedules = [{ name = 's', cron = 'x' }]"), 1, "`schedules.cron`"),
        ("name = 'z'\nplan = 'taem'".to_owned(), 1, "no plan `taem`"),
        (PLAN.replace("team", "z").replace("EUR", "euro"), 1, "`currency`"),
    ] {
        live.write("c/z.toml", &text);
        live.fails("apply c", status, message);
    }
    live.remove("c/z.toml");
    live.write("c/z/function.toml", &function("z", "build = 'exit 3'"));
    live.fails("apply c", 1, "cannot be built");
    live.remove("c/z/function.toml");
    live.ok("accounts create dev --role developer --key-file dev.key");
    live.fails("apply c --key-file dev.key", 1, "plan `team`: the account `dev` may not");
    assert_eq!((live.json("functions"), live.json("packages")), (json!([]), json!([])));
    assert_eq!(live.names("plans"), "instance-time per-invocation");
}

#[test]
fn a_repeated_wait_fails_while_the_function_does_not_start() {
    let live = Live::start();
    live.write("c/a.toml", "name = 'a'\ncommand = ['false']");
    live.write("other/b.toml", "name = 'b'\ncommand = ['cat']\nprotocol = 'stdio'");
    for _ in 0..2 {
        live.fails("apply c --wait", 1, "function `a` is not ready");
    }
    assert_eq!(live.ok("apply c"), "no changes, 1 unchanged\n");
    live.ok("apply other --wait");
}

#[test]
fn dependencies_come_first() {
    let live = Live::start();
    live.ok("accounts create dev --role developer --key-file dev.key");
    // Unlike an admin, a developer may only name functions that exist.
    live.write("dev/a.toml", &function("a", "calls = ['b']"));
    live.write("dev/b.toml", &function("b", ""));
    assert_eq!(changes(&live, "apply dev --key-file dev.key"), "create function b, create function a");

    let route = |host: &str| format!("protocol = 'stdio'\nroutes = [{{ host = '{host}' }}]");
    live.write("c/x.toml", &function("x", &route("x.test")));
    live.write("c/y.toml", &function("y", &route("y.test")));
    live.ok("apply c");
    live.write("c/m.toml", &function("m", &route("x.test")));
    live.write("c/n.toml", &function("n", &route("y.test")));
    live.write("c/x.toml", &function("x", "protocol = 'stdio'"));
    live.remove("c/y.toml");
    let moved = "create function m, create function n, update function x, delete function y";
    assert_eq!(changes(&live, "apply c --prune"), moved);
    live.write("c/m.toml", &function("m", &route("y.test")));
    live.write("c/n.toml", &function("n", &route("x.test")));
    assert_eq!(changes(&live, "apply c"), "update function n, update function m");
    assert_eq!(changes(&live, "apply c"), "");
}

#[test]
fn prune_deletes_only_what_the_directory_stands_for() {
    let live = Live::start();
    live.ok("accounts create ci --admin --key-file ci.key");
    live.ok("accounts create tenant --role developer --key-file tenant.key");
    live.write("theirs.toml", &function("theirs", ""));
    live.ok("deploy theirs.toml --key-file tenant.key");
    live.write("c/a.toml", &function("a", "on_failure = 'b'"));
    live.write("c/b.toml", &function("b", ""));
    live.write("c/accounts/dave.toml", "name = 'dave'");
    live.write("c/accounts/erin.toml", "name = 'erin'");
    live.write("c/plans/team.toml", PLAN);
    live.write("c/plans/old.toml", &PLAN.replace("team", "old"));
    live.ok("apply c");

    live.write("empty/README.md", "");
    live.write("other/x.toml", &function("x", ""));
    live.write("single/function.toml", &function("a", ""));
    live.fails("apply cc --prune", 2, "there is no directory cc");
    live.fails("apply empty --prune", 2, "has no function, plan or account file");
    live.fails("apply other --prune", 1, "apply it once without --prune");
    live.fails("apply single --prune", 2, "a single function");
    assert_eq!(changes(&live, "apply c/plans --prune"), "");
    for file in ["c/b.toml", "c/accounts/erin.toml", "c/plans/old.toml"] {
        live.remove(file);
    }
    live.fails("apply c --prune", 1, "function `a` needs `b`");
    live.write("c/a.toml", &function("a", ""));
    assert_eq!(changes(&live, "apply c"), "update function a");
    let deleted = "delete function b, delete account erin, delete plan old";
    assert_eq!(changes(&live, "apply c --prune --dry-run --key-file ci.key"), deleted);
    assert_eq!(live.names("functions"), "a b theirs");
    let ran = live.run("apply c --prune --key-file ci.key");
    assert!(ran.status == 0 && ran.stderr.contains("account `tenant` is not pruned"), "{}", ran.stderr);
    assert_eq!(
        (live.names("functions"), live.names("accounts")),
        ("a theirs".into(), "ci dave root tenant".into())
    );
    assert_eq!(live.names("plans"), "instance-time per-invocation team");

    // Now `ci` has the last admin key that does not expire.
    let root = live.json("keys list root")[0]["id"].as_str().unwrap().to_owned();
    live.write("short.key", &live.ok("keys create root --expires 1h"));
    live.ok(&format!("keys revoke root {root}"));
    let ran = live.run("apply c --prune --key-file short.key");
    assert!(
        ran.status == 0 && ran.stderr.contains("`ci` is not pruned: this is the last admin"),
        "{}",
        ran.stderr
    );
}
