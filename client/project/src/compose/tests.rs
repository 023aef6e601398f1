//! `chaos-tests/interop/test_compose.py` checks that Compose reads the fixtures alike.

use super::*;
use crate::tests::folder;

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src/compose/fixtures").join(name)
}

fn model(dir: &Path, shell: &[(&str, &str)]) -> Model {
    let shell = shell.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    load_with(dir, &[], shell).unwrap().unwrap()
}

fn targets(list: &Value) -> Value {
    list.as_array().unwrap().iter().map(|entry| entry["target"].clone()).collect()
}

#[test]
fn variables_come_from_anchors_files_and_the_shell() {
    let dir = fixture("syntax");
    let expected = json!({
        "A": "first", "B": "second", "C": "third", "SET": "value", "FROM_FILE": "value", "SHADOWED": "own",
        "NUMBER": "1", "SWITCH": "true",
        "FILES": "a\n$SET \"b\" value|it's $SET \\n|a#b|value/x|one\ntwo",
        "FORMS": "value|a||b|c||value|$SET|$|{f}",
    });
    let plain = model(&dir, &[]);
    assert_eq!(plain.document["services"]["web"]["environment"], expected);
    assert!(
        plain.inactive.contains("debug") && plain.trace.missing.is_empty() && plain.trace.unset.is_empty()
    );

    let told = model(&dir, &[("SET", "shell"), ("COMPOSE_PROFILES", "a,debug")]);
    assert_eq!(told.document["services"]["web"]["environment"]["FROM_FILE"], "shell");
    assert!(told.inactive.is_empty());
    assert!(model(&dir, &[("SET", "")]).trace.missing.contains("SET"));
}

#[test]
fn short_forms_become_long_ones() {
    let dir = fixture("syntax");
    let model = model(&dir, &[]);
    let web = &model.document["services"]["web"];
    assert_eq!(web["build"], json!({"context": dir.join("b"), "args": {"SET": "value", "X": "1"}}));
    assert_eq!(web["command"], json!(["sh", "-c", "a && b", "c d", "e f", ""]));
    assert_eq!(targets(&web["ports"]), json!([80, 81, 82, 83, 84, 85]));
    assert_eq!(targets(&web["secrets"]), json!(["/run/secrets/token"]));
    let volumes = json!([
        {"type": "volume", "target": "/anonymous"},
        {"type": "volume", "source": "data", "target": "/data"},
        {"type": "bind", "source": dir.join("conf"), "target": "/conf", "read_only": true},
        {"type": "bind", "source": dir, "target": "/src"},
    ]);
    assert_eq!(web["volumes"], volumes);
}

#[test]
fn files_and_services_are_merged() {
    let dir = fixture("merging");
    let model = model(&dir, &[]);
    let services = &model.document["services"];
    let web = &services["web"];
    assert_eq!(web["environment"], json!({"A": "base", "B": "web", "C": "override"}));
    assert_eq!(web["build"]["context"], json!(dir.join("shared")));
    assert_eq!(web["command"], json!(["three"]));
    assert_eq!(web["expose"], json!(["1", "2"]));
    assert_eq!(targets(&web["ports"]), json!([81]));
    assert_eq!(targets(&web["volumes"]), json!(["/data", "/kept"]));
    assert_eq!(web["volumes"][0]["source"], "new");
    assert_eq!(services["worker"]["command"], json!(["one", "two"]));
    assert!(services["worker"]["ports"].is_null() && web["working_dir"].is_null());
    assert_eq!(services["db"]["image"], "postgres:16");
    assert_eq!(services["db"]["volumes"][0]["source"], json!(dir.join("parts/init")));
}

#[test]
fn a_mistake_is_named_without_its_value() {
    let doubling = format!("A=hunter2\n{}", "A=$A$A\n".repeat(40));
    for (text, dotenv, part) in [
        ("services: {a: {image: '${hunter2'}}", "", "`services.a.image`"),
        ("services: {a: {image: '${A hunter2}'}}", "", "`services.a.image`"),
        ("services: {a: {ports: [hunter2]}}", "", "`services.a.ports`"),
        ("services: {a: {command: \"'hunter2\"}}", "", "`services.a.command`"),
        ("services: {a: hunter2}", "", "must be a mapping"),
        ("services: {a: {extends: b}, b: {extends: a}}", "", "cycle"),
        ("services: {a: {extends: b}}", "", "no service `b`"),
        ("include: [compose.yaml]", "", "cycle"),
        ("include: [absent.yaml]", "", "cannot read"),
        ("services: {", "", "compose.yaml"),
        ("services: {}", "A=1\nB='hunter2", "line 2"),
        ("services: {}", &doubling, "1 MiB"),
    ] {
        let dir = folder(&[("compose.yaml", text), (".env", dotenv)]);
        let mistake = load_with(dir.path(), &[], Variables::new()).err().expect(text).to_string();
        assert!(mistake.contains(part) && !mistake.contains("hunter2"), "{text}\n{mistake}");
    }
}

#[test]
fn the_files_and_the_name_are_chosen_as_in_compose() {
    let web =
        "services: {web: {image: a, env_file: app.env, command: 'bot $STAGE $COMPOSE_PROJECT_NAME #ops'}}";
    let dir = folder(&[
        ("compose.yaml", &format!("name: shop\n{web}")),
        (".env", "STAGE=dev"),
        (".env.test", "STAGE=test"),
        ("app.env", "PLACE=top"),
        ("deploy/live.yaml", web),
        ("deploy/.env", "STAGE=live"),
        ("deploy/app.env", "PLACE=below"),
    ]);
    for (files, variable, expected) in [
        (&[][..], ("", ""), ["dev", "shop", "top"]),
        (&[], ("COMPOSE_ENV_FILES", ".env.test"), ["test", "shop", "top"]),
        (&[], ("COMPOSE_PROJECT_NAME", "own"), ["dev", "own", "top"]),
        (&[], ("COMPOSE_FILE", "deploy/live.yaml"), ["dev", "deploy", "below"]),
        (&["deploy/live.yaml".to_owned()], ("", ""), ["live", "deploy", "below"]),
    ] {
        let shell = [(variable.0.to_owned(), variable.1.to_owned())].into();
        let web = &load_with(dir.path(), files, shell).unwrap().unwrap().document["services"]["web"];
        assert_eq!(
            web["command"],
            json!(["bot", expected[0], expected[1], "#ops"]),
            "{files:?} {variable:?}"
        );
        assert_eq!(web["environment"]["PLACE"], expected[2]);
    }
}
