//! What `muster apply` and `muster up` refuse, so that a pipeline destroys nothing by accident.

use serde_json::json;

use crate::cli::live::Live;

fn function(name: &str, more: &str) -> String {
    format!("name = '{name}'\ncommand = ['cat']\nprotocol = 'stdio'\n{more}\n")
}

#[test]
fn an_overtaken_run_is_refused() {
    let live = Live::start();
    live.write("new/a.toml", &function("a", ""));
    live.write("b.toml", &function("b", ""));
    live.write("old/dave.toml", "name = 'dave'\nrole = 'user'");
    for (line, during_build) in [
        ("apply old", "apply new"),
        // Now the later run changes nothing, as after a revert.
        ("apply old", "apply new"),
        ("up old/a", "apply new"),
        ("apply old --prune --force", "deploy b.toml"),
        ("apply old", "accounts create dave --role auditor"),
    ] {
        let build = format!("build = 'cd ../.. && \"{}\" {during_build}'", env!("CARGO_BIN_EXE_muster"));
        live.write("old/a/function.toml", &function("a", &build));
        live.fails(line, 1, "overtaken");
        assert_eq!(live.json("function show a")["version"], 1, "{line}");
    }
    assert_eq!(live.names("functions"), "a b");
}

#[test]
fn a_function_that_is_deleted_during_its_first_build_is_not_created() {
    let live = Live::start();
    live.ok("accounts create ci --role developer --key-file ci.key");
    let delete = format!("\"{}\" delete a-pr-1 --key-file ci.key", env!("CARGO_BIN_EXE_muster"));
    live.write("a/function.toml", &function("a", &format!("build = 'cd .. && {delete} || true'")));
    live.fails("up a --name a-pr-1 --key-file ci.key", 1, "was deleted after it began");
    live.ok("up a --name a-pr-2 --key-file ci.key");
    assert_eq!(live.names("functions"), "a-pr-2");
}

#[test]
fn a_rename_that_a_later_run_prunes_was_overtaken() {
    let live = Live::start();
    let route = "routes = [{ host = 'shop.test' }]";
    live.write("new/f.toml", &function("shop", route));
    live.write("old/f.toml", &format!("name = 'store'\ncommand = ['sleep', '60']\n{route}"));
    live.ok("apply new");
    let earlier = live.spawn("apply old --prune");
    live.eventually("functions", "store");
    live.ok("apply new --prune");
    let ran = earlier.join().unwrap();
    assert!(ran.status == 1 && ran.stderr.contains("overtaken"), "{}", ran.stderr);
    assert!(!ran.stderr.contains("stays deployed"), "{}", ran.stderr);
}

#[test]
fn another_owners_function_is_replaced_only_on_request() {
    let live = Live::start();
    live.ok("accounts create tenant --role developer --key-file tenant.key");
    live.ok("accounts create ci --role developer --key-file ci.key");
    live.ok("grant ci a* --action manage");
    live.write("api.toml", &function("api", ""));
    live.ok("deploy api.toml --key-file tenant.key");
    live.write("c/api/function.toml", &function("api", "env.A = 'b'"));
    for line in
        ["apply c --dry-run", "apply c --prune --force", "up c/api --owner ci", "up c/api --key-file ci.key"]
    {
        live.fails(line, 1, "--owner tenant");
    }
    assert_eq!(live.json("packages"), json!([]));
    live.ok("apply c --owner tenant");
    live.ok("grant ci api --action manage");
    live.write("c/api/function.toml", &function("api", "env.A = 'c'"));
    live.ok("apply c --key-file ci.key");
    assert_eq!(live.json("function show api")["version"], 3);
    // Neither a grant nor a deployment for an earlier owner counts.
    live.ok("owner api root");
    live.ok("revoke ci api");
    live.write("c/api/function.toml", &function("api", "env.A = 'd'"));
    live.fails("up c/api --key-file ci.key", 1, "--owner root");
    live.ok("grant ci api --action manage");
    live.ok("delete api --force");
    live.ok("deploy api.toml --key-file tenant.key");
    live.fails("up c/api --key-file ci.key", 1, "--owner tenant");
}

#[test]
fn prune_tries_a_successor_that_earlier_runs_have_deployed() {
    let live = Live::start();
    live.write("c/f.toml", &function("old", ""));
    live.ok("apply c --wait");
    for word in ["one", "two"] {
        live.write("c/f.toml", &format!("name = 'new'\ncommand = ['false', '{word}']"));
        live.ok("apply c");
    }
    live.fails("apply c --prune", 1, "nothing was pruned");
    live.ok("apply c --prune --force");
    assert_eq!(live.names("functions"), "new");
}

#[test]
fn a_tenants_host_name_moves_once_the_renamed_function_is_ready() {
    let live = Live::start();
    let route = "routes = [{ host = 'shop.test' }]";
    live.ok("accounts create tenant --role developer --key-file tenant.key");
    live.write("c/f.toml", &function("shop", route));
    live.ok("apply c");
    live.ok("owner shop tenant");
    let host_of = |name| live.json(&format!("function show {name}"))["spec"]["routes"][0]["host"].clone();
    live.write("c/f.toml", &format!("name = 'store'\ncommand = ['false']\n{route}"));
    for message in ["function `store` stays deployed", "no route was moved"] {
        live.fails("apply c --prune --key-file tenant.key", 1, message);
        assert_eq!(host_of("shop"), "shop.test");
    }
    live.write("c/f.toml", "name = 'store'\ncommand = ['false']");
    live.fails("apply c --prune --key-file tenant.key", 1, "nothing was pruned");
    live.write("c/f.toml", &function("store", route));
    live.ok("apply c --prune --key-file tenant.key");
    assert_eq!((live.names("functions"), host_of("store")), ("store".into(), json!("shop.test")));
    assert_eq!(live.ok("apply c --prune --key-file tenant.key"), "no changes, 1 unchanged\n");
}

#[test]
fn prune_needs_force_for_what_is_in_use_and_for_most() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let live = Live::start();
    live.ok("accounts create tenant --role developer --key-file tenant.key");
    for name in ["a", "busy", "called", "granted"] {
        live.write(&format!("c/{name}.toml"), &function(name, ""));
    }
    live.write("theirs.toml", &function("theirs", "calls = ['called']"));
    for line in [
        "apply c",
        "grant tenant granted",
        "grant tenant call*",
        "deploy theirs.toml --key-file tenant.key",
        "invoke busy --async --delay 1h",
    ] {
        live.ok(line);
    }
    for (name, why) in [
        ("busy", "function `busy` has unfinished invocations (1)"),
        ("called", "function `theirs` needs `called`"),
        ("granted", "account `tenant` needs `granted`"),
    ] {
        live.remove(&format!("c/{name}.toml"));
        live.fails("apply c --prune", 1, why);
    }
    live.fails("apply c --prune --dry-run", 1, "3 of 4 functions would be deleted");
    // For an invocation that arrives after the CLI has looked.
    let ticket = runtime.block_on(live.client().take_ticket()).unwrap().id.unwrap();
    let refused =
        runtime.block_on(live.client().with_ticket(ticket, false).delete_function("busy", true)).unwrap_err();
    assert_eq!(
        (refused.status(), live.names("functions")),
        (Some(409), "a busy called granted theirs".into())
    );
    live.ok("apply c --prune --force");
    assert_eq!(live.names("functions"), "a theirs");
}

#[test]
fn settings_that_override_the_file_are_shown_and_reset() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let live = Live::start();
    live.write("c/a.toml", &function("a", "schedules = [{ name = 'rare', cron = '@yearly' }]"));
    live.ok("apply c");
    let settings = json!({"public": true, "cors": {"origins": ["*"]}, "description": "kept"});
    let edit = serde_json::from_value(json!({"if_revision": 1, "settings": {"1": settings}})).unwrap();
    runtime.block_on(live.client().edit_function("a", &edit)).unwrap();
    assert!(live.ok("function show a").contains("`a:1` public"));
    assert!(live.ok("versions a").contains("current, public"));
    assert_eq!(live.json("versions a")[0]["spec"]["public"], true);
    for line in ["apply c --dry-run", "apply c"] {
        assert!(live.ok(line).contains("- settings.1.public = true"), "{line}");
    }
    let left = &runtime.block_on(live.client().function_settings("a")).unwrap().settings["1"];
    assert_eq!(*left, muster_client::api::Settings { description: "kept".into(), ..Default::default() });
    assert_eq!(live.ok("apply c"), "no changes, 1 unchanged\n");
    runtime.block_on(live.client().pause_schedule("a", "rare", true)).unwrap();
    assert!(live.ok("apply c").contains("! function a: schedules.rare.paused = true"));
}

#[test]
fn a_file_that_drops_a_worker_or_opens_paths_says_so() {
    let live = Live::start();
    let plain = "name = 'a'\ncommand = ['sleep', '600']\n";
    live.write(
        "d/a.toml",
        &format!("{plain}allowed_paths = []\npublic_paths = ['/up']\nstop_grace_ms = 0\nworkers.w = ['sleep', '600']\n"),
    );
    live.ok("deploy d/a.toml");
    live.ok("apply d");
    assert_eq!(live.json("functions a-w")["spec"]["worker_of"], "a");
    assert!(live.ok("functions a").lines().any(|line| line.contains("Public paths") && line.contains("/up")));
    assert!(!live.ok("apply d").contains('!'));
    live.ok("deploy d/a.toml");
    live.write("d/a.toml", plain);
    live.fails("deploy d/a.toml", 1, "would lose `allowed_paths`");
    live.ok("deploy d/a.toml --allow open");
    assert!(live.run("functions a-w").status == 1 && !live.ok("apply d").contains("a-w"));
    // As the CLI of release 1.0 has deployed it.
    live.write("w.toml", "name = 'a-w'\ncommand = ['sleep', '600']\nprotocol = 'none'\nworker_of = 'a'");
    live.ok("deploy w.toml");
    assert!(live.ok("apply d").contains("! function a: its worker a-w is in no file"));
}
