//! A function gets what its image declares, whether that comes from an archive, a build or a registry.

use muster_chaos::{Engine, Settings};
use serde_json::{Value, json};

use super::projects::{Desk, PYTHON};
use crate::needs::SANDBOX;

/// Runs a line beside the image, its registry and a stand-in for Docker. Returns what it prints, and its messages.
fn with_image(desk: &Desk, line: &str) -> (String, String) {
    desk.write(".", &[("declared.py", include_str!("declared.py")), ("commands", line)]);
    desk.shell("python3 declared.py '. ./commands'")
}

/// The function's volumes, `scaling.max` and `concurrency`.
fn settings_of(desk: &Desk, name: &str) -> Value {
    let function: Value =
        serde_json::from_str(&desk.shell(&format!("muster functions {name} -o json")).0).unwrap();
    let spec = &function["spec"];
    let paths: Vec<_> =
        spec["volumes"].as_array().into_iter().flatten().map(|volume| &volume["path"]).collect();
    json!([paths, spec["scaling"]["max"], spec["concurrency"]])
}

/// Those of a function whose file sets none of them.
fn of_server() -> Value {
    json!([["/data"], 1, 80])
}

async fn desk() -> Desk {
    Desk::with(Settings::default().engine(Engine::Sandbox).with_own_registry()).await
}

#[test(needs(SANDBOX, PYTHON))]
async fn the_volume_of_an_image_lasts_unless_the_file_declines_it() {
    let desk = desk().await;
    desk.write("archive", &[("function.toml", "")]);
    let (kept, said) = with_image(
        &desk,
        "muster deploy archive --image-archive image.tar --wait >&2
         muster exec archive -- /bin/sh -c 'echo milk >/data/list'
         muster deploy archive >&2
         muster deploy archive --env VERSION=2 --wait >&2
         muster exec archive -- /bin/sh -c 'read item </data/list; echo $item'",
    );
    assert_eq!(kept.trim(), "milk", "{said}");
    assert!(said.contains("VOLUME /data") && said.contains("is unchanged, version 1"), "{said}");
    assert_eq!(settings_of(&desk, "archive"), of_server());

    desk.write("declined", &[("function.toml", "volumes = []\nconcurrency = 1")]);
    let (_, said) = with_image(&desk, "muster deploy declined --image-archive image.tar");
    assert!(said.contains("/data gets no volume"), "{said}");
    assert_eq!(settings_of(&desk, "declined"), json!([[], 10, 1]));
}

#[test(needs(SANDBOX, PYTHON))]
async fn a_build_gets_its_options_and_keeps_what_the_image_declares() {
    let desk = desk().await;
    desk.write("built", &[("function.toml", "dockerfile.args.V = '3'"), ("Dockerfile", "")]);
    desk.write(
        "line",
        &[("function.toml", "image = 'own'\nbuild = 'docker build -t own .'"), ("Dockerfile", "")],
    );
    let (builds, _) = with_image(&desk, "muster up built >&2; muster up line >&2; grep ^build calls");
    let builds: Vec<_> = builds.lines().collect();
    assert!(builds[0].contains("--platform linux/") && builds[0].contains("--build-arg V=3"), "{builds:?}");
    assert_eq!(builds[1..], ["build -t own ."]);
    assert_eq!(settings_of(&desk, "built"), of_server());

    desk.write("built", &[("function.toml", "dockerfile.secrets.token = 'PATH'")]);
    let (_, said) = with_image(&desk, "muster up built || echo refused >&2");
    assert!(said.contains("`secrets` need Docker's BuildKit") && said.contains("refused"), "{said}");
}

#[test(needs(SANDBOX, PYTHON))]
async fn an_accessory_keeps_the_volume_of_its_image_and_is_not_restarted() {
    let desk = desk().await;
    let settings = "image = 'app:1'\naccessories.db = { image_archive = '../image.tar', memory_mb = 64, cpu_millis = 50 }";
    desk.write(
        "shop",
        &[("function.toml", &format!("volumes = []\ncpu_millis = 50\nmemory_mb = 64\n{settings}"))],
    );
    let (kept, said) = with_image(
        &desk,
        "muster deploy shop --image-archive image.tar --wait >&2
         muster exec shop-db -- /bin/sh -c 'echo tea >/data/list'
         muster deploy shop --env VERSION=2 --wait >&2
         muster exec shop-db -- /bin/sh -c 'read item </data/list; echo $item'
         muster functions shop-db -o json >accessory.json",
    );
    assert_eq!(kept.trim(), "tea", "{said}");
    let accessory: Value = serde_json::from_str(&desk.shell("cat accessory.json").0).unwrap();
    assert_eq!(json!([accessory["version"], accessory["spec"]["volumes"][0]["path"]]), json!([1, "/data"]));
}

#[test(needs(SANDBOX, PYTHON))]
async fn a_registry_tells_what_its_image_declares() {
    let desk = desk().await;
    // The second tag does not exist, as if the registry were down.
    let (_, said) = with_image(
        &desk,
        r#"deploy() { printf 'name = "pulled"\nimage = "%s"' "$REGISTRY/app:$1" | muster deploy -; }
           deploy 1; deploy none"#,
    );
    assert_eq!(said.matches("they are unknown").count(), 1, "{said}");
    assert_eq!(settings_of(&desk, "pulled"), of_server());
}
