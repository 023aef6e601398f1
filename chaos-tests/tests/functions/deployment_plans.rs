//! `--plan` says what a command would do, and changes nothing.

use muster_chaos::Engine;

use super::projects::Desk;

#[test]
async fn each_command_prints_its_plan_and_changes_nothing() {
    const KEPT: &str = "release = 'true'\nsecret_env.KEY = 'random.cart.KEY'\n";
    let desk = Desk::new(Engine::Process).await;
    let state = || desk.shell("muster audit -o json; muster packages -o json; muster secret list -o json").0;
    let check = |line: &str, parts: &[&str]| {
        let before = state();
        let (printed, said) = desk.shell(line);
        assert!(
            parts.iter().all(|part| printed.contains(part) || said.contains(part)),
            "{line}: {printed}{said}"
        );
        assert!(!printed.contains("sesame"), "{line}: {printed}");
        assert_eq!(state(), before, "{line}");
    };
    let write = |script: &str, settings: &str| {
        desk.write_script("all/cart", script, &format!("{KEPT}{settings}\n[environments.staging]"));
        desk.shell("sed -i 's|all/cart|cart|' all/cart/function.toml");
    };
    write("echo one", "allowed_paths = ['/a']");
    check("muster up all/cart --plan", &["would be created", "`random.cart.KEY`", "`release` would run"]);
    desk.shell("muster up all/cart; muster up all/cart --environment staging");
    check("muster up all/cart --plan", &["would stay at version 1"]);

    write("echo two", "allowed_paths = ['/a']\nenv.WORD = 'sesame'");
    for command in ["up all/cart", "deploy all/cart", "promote all/cart --from staging"] {
        check(&format!("muster {command} --plan"), &["would get version 2", "env.WORD"]);
        check(&format!("muster {command} --plan -o json"), &["\"version\": 2"]);
    }
    check("muster apply all --plan", &["1 to update"]);
    desk.shell("muster up all/cart");
    check("muster rollback cart --plan", &["version 3, a copy of version 1", "env.WORD removed"]);

    write("echo two", "");
    check("! muster up all/cart --plan", &["open: `cart` would lose `allowed_paths`", "--allow open"]);
    check("muster up all/cart --plan --allow open", &["allowed_paths removed"]);
    write("echo two", "allowed_paths = ['/a']");
    desk.shell("sed -i 's/^memory_mb.*/memory_mb = 900000/' all/cart/function.toml");
    for line in ["muster up all/cart --plan", "muster apply all --plan"] {
        check(line, &["no node can run it"]);
    }
    write("echo two", "allowed_paths = ['/a']\nsecret_env.OTHER = 'unset'");
    check("! muster up all/cart --plan", &["has no secret `unset`"]);
}

#[test]
async fn each_command_creates_the_random_secrets_that_its_plan_names() {
    let desk = Desk::new(Engine::Process).await;
    for command in ["up", "deploy", "apply"] {
        let settings = format!(
            "command = ['printenv', 'KEY']\nprotocol = 'stdio'\nsecret_env.KEY = 'random.{command}.KEY'"
        );
        desk.write(command, &[("function.toml", &settings)]);
        desk.shell(&format!("muster {command} {command} --plan; ! muster secret show random.{command}.KEY"));
        let key = || {
            desk.shell(&format!("muster {command} {command} >/dev/null; muster invoke {command} -X GET")).0
        };
        let first = key();
        assert!(first.len() > 20 && key() == first, "{command}: {first}");
    }
}

#[test]
async fn the_plan_of_a_limited_key_meets_its_limits() {
    let desk = Desk::new(Engine::Process).await;
    desk.shell("echo 1 | muster secret set of-others; muster keys create root --only cart >cart.key");
    for (app, settings, refusal) in [
        ("cart", "", None),
        ("cart", "secrets = ['of-others']", Some("the secret `of-others`")),
        ("other", "", Some("`other`")),
    ] {
        desk.write(app, &[("function.toml", &format!("command = ['cat']\nprotocol = 'stdio'\n{settings}"))]);
        for command in ["up", "apply"] {
            let negation = if refusal.is_some() { "!" } else { "" };
            let said = desk.shell(&format!("{negation} muster {command} {app} --plan --key-file cart.key")).1;
            assert!(said.contains(refusal.unwrap_or("nothing was changed")), "{command} {app}: {said}");
        }
    }
}
