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
    write("echo two", "allowed_paths = ['/a']\nsecret_env.OTHER = 'unset'");
    check("! muster up all/cart --plan", &["has no secret `unset`"]);
}
