//! Secrets as variables, and the settings that only a `FunctionSpec` has.

use muster_chaos::Engine;
use muster_client::api::{Action, Role};
use muster_testing::{DOCKER, Need};

use super::projects::Desk;
use crate::needs::SANDBOX;

const PRINT: &str = "command = ['printenv', 'WORD']\nprotocol = 'stdio'\n";

fn refuses(desk: &Desk, line: &str, why: &str) {
    let said = desk.shell(&format!("if {line}; then exit 1; fi")).1;
    assert!(said.contains(why) && !said.contains("sesame"), "{line}: {said}");
}

async fn imported_secrets_are_variables(engine: Engine) {
    let desk = Desk::new(engine).await;
    desk.write("a", &[(".env", "\u{feff}export WORD=\"sesame $PORT\r\né\"\r\nPORT=1\r\nEMPTY=\r\n")]);
    let table = desk.shell("muster secret import a/.env").0;
    assert_eq!(desk.up("a", &[("function.toml", &format!("{PRINT}{table}"))]).0, "sesame $PORT\né");
    let mut shown = desk.shell("muster versions a -o json; muster audit -o json").0;
    if engine == Engine::Docker {
        let id = desk.cluster.client().instances(Some("a")).await.unwrap().remove(0).id;
        shown += &desk.shell(&format!("docker inspect $(docker ps -qf label=muster.instance={id})")).0;
    }
    assert!(shown.contains("secret_env") && !shown.contains("sesame"), "{shown}");
    assert_eq!(desk.shell("muster exec a -- cat .env </dev/null").0.trim(), "PORT=1\nEMPTY=");
    let rotate = "printf new | muster secret set WORD; muster deploy a --wait >&2; muster invoke a -X GET";
    assert_eq!(desk.shell(rotate).0.trim(), "new");
    let replace = "muster up a --env WORD=plain >&2; muster exec a -- cat .env </dev/null";
    assert_eq!(desk.shell(replace).0.trim(), "PORT=1\nEMPTY=", "the option brings the secret back");
}

#[test]
async fn processes_get_secret_variables() {
    imported_secrets_are_variables(Engine::Process).await;
}

#[test]
async fn a_malformed_dotenv_is_never_packed_with_a_secret() {
    let desk = Desk::new(Engine::Process).await;
    desk.shell("printf stored | muster secret set word");
    let file = "command = ['cat', 'app.env.js']\nprotocol = 'stdio'\nsecret_env.WORD = 'word'";
    let script = "export default {\n  WORD: process.env.WORD,\n}";
    desk.write("a", &[("function.toml", file), ("app.env.js", script)]);
    for write in [
        r"printf 'WORD=sesame\n' | iconv -t UTF-16LE",
        r"{ echo A=1; printf 'WORD=sesame\r\n' | iconv -t UTF-16; }",
        r"printf '# gr\374n\nWORD=sesame\n'",
        r"printf 'export WORD=sesame\nA=\42open\n'",
    ] {
        refuses(&desk, &format!("{write} >a/.env; muster up a"), "without the secret `WORD`");
    }
    assert_eq!(desk.up("a", &[(".env", "WORD=\nnot an assignment")]).0.trim(), script);
}

#[test]
async fn no_secret_is_packed_behind_a_link_or_for_another_environment() {
    let desk = Desk::new(Engine::Process).await;
    desk.shell("printf stored | muster secret set word");
    let file = "command = ['cat', '.env', 'conf/live', 'staging/.env']\nprotocol = 'stdio'\nsecret_env.WORD = 'word'\n\
                [environments.staging]\nsecret_env.OTHER = 'word'";
    desk.write("a", &[("conf/live", "WORD=sesame\nA=1"), ("staging/.env", "OTHER=sesame\nB=2")]);
    desk.shell("ln -s conf/live a/.env");
    assert_eq!(desk.up("a", &[("function.toml", file)]).0.trim(), "A=1\nA=1\nB=2");
}

#[test(needs(SANDBOX))]
async fn sandboxes_get_secret_variables() {
    imported_secrets_are_variables(Engine::Sandbox).await;
}

#[test(slow, needs(DOCKER))]
#[ignore = "left to .ci/full: builds an image"]
async fn containers_get_secret_variables() {
    imported_secrets_are_variables(Engine::Docker).await;
}

#[test]
async fn secret_variables_follow_the_rules_for_secrets() {
    let desk = Desk::new(Engine::Process).await;
    let root = desk.cluster.client();
    root.create_account("eve", Role::Developer).await.unwrap();
    desk.shell(r"printf open-sesame | muster secret set word; printf 'sesame\0' | muster secret set binary");
    desk.up("a", &[("function.toml", &format!("{PRINT}secret_env.WORD = 'word'"))]);
    for (setting, why) in [
        ("secret_env.A = 'unset'", "has no secret `unset`"),
        ("secret_env.A = 'binary'", "without NUL"),
        ("secret_env.A = 'open sesame'", "not its value"),
        ("secret_env.A = 'word'\nrelease = 'echo no $A; exit 1'", "no (hidden)"),
        ("disk_mb = 20000", "engine.disk_max_mb"),
    ] {
        desk.write("b", &[("function.toml", &format!("{PRINT}{setting}"))]);
        refuses(&desk, "muster deploy b --wait", why);
    }
    desk.write("c", &[("function.toml", PRINT), (".env", "word=sesame")]);
    for (line, why) in [
        ("muster secret delete word", "uses the secret"),
        (r"printf 'sesame\377' | muster secret set word", "could not start"),
        (
            "printf other | muster --as eve secret set word && muster owner a eve",
            "another value for the secret `word`",
        ),
        ("muster secret import c/.env", "--prefix"),
        (r"printf 'A=1\nopen sesame' | muster secret import -", "line 2"),
    ] {
        refuses(&desk, line, why);
    }
    assert_eq!(root.secrets().await.unwrap().len(), 2);

    let eve = desk.cluster.client_for("eve").await.unwrap();
    root.put_grant("eve", "b", &[Action::Invoke]).await.unwrap();
    let seen = eve.function("b").await.unwrap().spec;
    assert_eq!((seen.secret_env.len(), seen.release), (0, None));
    root.put_grant("eve", "a", &[Action::Manage]).await.unwrap();
    let mut spec = eve.function("a").await.unwrap().spec;
    spec.secret_env.insert("MORE".into(), "binary".into());
    assert_eq!(eve.put_function("a", &spec).await.unwrap_err().status(), Some(403));
}

#[test(needs(Need::program("curl")))]
async fn apply_deploys_workers_and_edits_keep_their_settings() {
    let desk = Desk::new(Engine::Process).await;
    let settings =
        format!("{PRINT}secret_env.WORD = 'word'\nrelease = 'true'\nworkers.idle = ['sleep', '999']");
    desk.write("a", &[("function.toml", &settings)]);
    desk.shell("printf sesame | muster secret set word; muster apply .");
    let (out, errors) = desk.shell("muster apply . --prune");
    assert!((out + &errors).contains("no changes, 1 unchanged"), "{errors}");

    let client = desk.cluster.client();
    client.update_function("a-idle", |spec| spec.memory_mb = 64).await.unwrap();
    let url = desk.cluster.url(1);
    let key = desk.cluster.root_key();
    desk.shell(&format!(
        r#"curl -fsS -u admin:{key} -d '{{"replicas":2}}' {url}/system/scale-function/a-idle"#
    ));
    let spec = client.function("a-idle").await.unwrap().spec;
    assert_eq!((spec.is_worker(), spec.secret_env.len(), spec.memory_mb, spec.scaling.min), (true, 1, 64, 2));
    assert_eq!(client.take_unknown(), []);
}
