//! Tests with malicious images and programs, and with hosts where other programs stop or remove what the nodes need.

use std::collections::BTreeSet;
use std::time::Duration;

use bollard::models::{ContainerCreateBody, HostConfig};
use bollard::query_parameters::{
    CreateContainerOptionsBuilder, ImportImageOptionsBuilder, InspectContainerOptions, KillContainerOptions,
    RemoveContainerOptionsBuilder, StartContainerOptions,
};
use bytes::Bytes;
use futures_util::TryStreamExt;
use muster_core::functions::Program;
use muster_engine::{Engine, EngineError, RunState};
use muster_testing::DOCKER;
use muster_testing::wait::done;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tar::EntryType;

use crate::bench::{Bench, Leftovers, NO_GRACE, NODE, client, get, random, until};
use crate::docker::{inspect, pause_containers, prepared, settled};
use crate::image::{Image, native, tar_of};
use crate::needs::PAUSE;

/// An image of the fixture with other settings, removed on drop.
async fn image(bench: &Bench, settings: &Value) -> (Leftovers, String) {
    image_with(bench, settings, &[]).await
}

/// Like [`image`], with special files in a second layer. Each has a name, a type and a link target.
async fn image_with(
    bench: &Bench,
    settings: &Value,
    special: &[(&str, EntryType, &str)],
) -> (Leftovers, String) {
    let tag = format!("muster-engine-test:{:x}", random());
    let fixture = Image { tag: &tag, architecture: native(), user: "", entrypoint: &["/program"] };
    let (config, layer) = fixture.parts(&std::fs::read(crate::program::path()).unwrap()).unwrap();
    let mut config: Value = serde_json::from_str(&config).unwrap();
    for (name, value) in settings.as_object().unwrap() {
        config["config"][name] = value.clone();
    }
    let mut special_layer = tar::Builder::new(Vec::new());
    for (name, kind, target) in special {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(*kind);
        header.set_size(0);
        header.set_mode(0o644);
        header.set_path(name).unwrap();
        if !target.is_empty() {
            header.set_link_name(target).unwrap();
        }
        header.set_cksum();
        special_layer.append(&header, std::io::empty()).unwrap();
    }
    let special_layer = special_layer.into_inner().unwrap();
    let mut layers = vec!["layer.tar"];
    if !special.is_empty() {
        layers.push("special.tar");
        let diff_id: String =
            Sha256::digest(&special_layer).iter().map(|byte| format!("{byte:02x}")).collect();
        config["rootfs"]["diff_ids"].as_array_mut().unwrap().push(json!(format!("sha256:{diff_id}")));
    }
    let manifest = json!([{ "Config": "config.json", "RepoTags": [tag], "Layers": layers }]);
    let archive = tar_of(&[
        ("layer.tar", &layer, 0o644),
        ("special.tar", &special_layer, 0o644),
        ("config.json", config.to_string().as_bytes(), 0o644),
        ("manifest.json", manifest.to_string().as_bytes(), 0o644),
    ]);
    let body = bollard::body_full(Bytes::from(archive.unwrap()));
    let options = ImportImageOptionsBuilder::new().build();
    client().import_image(options, body, None).try_collect::<Vec<_>>().await.unwrap();
    (Leftovers { cluster: bench.cluster, images: vec![tag.clone()] }, tag)
}

#[test(needs(DOCKER))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn a_container_inherits_only_safe_settings_from_its_image() {
    assert_inherits_only_safe_settings(0).await;
}

#[test(needs(DOCKER, PAUSE))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn a_container_in_a_prepared_namespace_inherits_only_safe_settings() {
    assert_inherits_only_safe_settings(1).await;
}

/// `ready` is the number of prepared namespaces.
async fn assert_inherits_only_safe_settings(ready: usize) {
    let mut bench = Bench::docker().await;
    let settings = json!({
        "Env": ["GREETING=hello"],
        "WorkingDir": "/tmp",
        "Labels": {
            "muster.cluster": "c-0000000000000001", "muster.node": "9", "muster.role": "pause",
            "muster.instance": "i-0000000000000001", "muster.port": "1", "muster.born": "1",
            "muster.holder": "victim", "muster.address": "127.0.0.1", "proxy.enable": "true",
        },
        "Volumes": { "/data/": {}, "/var/lib/db": {} },
        "Healthcheck": { "Test": ["CMD", "/program"], "Interval": 1_000_000 },
        "StopSignal": "SIGSTOP",
        "ExposedPorts": { "22/tcp": {} },
    });
    let (_leftovers, image) = image(&bench, &settings).await;
    bench.source = Program::Image(image).into();
    let engine = if ready > 0 { Some(prepared(&mut bench, ready).await) } else { None };
    let (launch, addr) = bench.serving("serve").await;
    assert!(get(addr, "/env").await.contains("GREETING=hello\n"));
    assert_eq!(get(addr, "/write/data/file").await, "Ok(())");
    assert_eq!(bench.state(launch.instance).await, Some(RunState::Running { addr }));

    let found = inspect(&launch).await;
    assert!(
        found.mounts.as_ref().is_none_or(Vec::is_empty),
        "a volume on the host's disk: {:?}",
        found.mounts
    );
    let tmpfs = found.host_config.unwrap().tmpfs.unwrap();
    let folders: BTreeSet<&str> = tmpfs.keys().map(String::as_str).collect();
    assert_eq!(folders, BTreeSet::from(["/data", "/tmp", "/var/lib/db"]));
    assert!(tmpfs.values().all(|options| options.contains("size=16m,nr_inodes=16k")), "{tmpfs:?}");
    let config = found.config.unwrap();
    assert_eq!(config.healthcheck.unwrap().test, Some(vec!["NONE".to_owned()]));
    assert_eq!(config.stop_signal.as_deref(), Some("SIGTERM"));
    let labels = config.labels.unwrap();
    for (label, value) in [
        ("muster.cluster", bench.cluster.to_string()),
        ("muster.node", NODE.to_string()),
        ("muster.role", "instance".to_owned()),
        ("muster.instance", launch.instance.to_string()),
        ("muster.port", "8080".to_owned()),
        ("muster.born", launch.born.0.to_string()),
        ("muster.holder", String::new()),
        ("muster.address", String::new()),
        ("proxy.enable", String::new()),
    ] {
        assert_eq!(labels.get(label), Some(&value), "{label}");
    }
    bench.engine.stop(launch.instance, NO_GRACE).await.unwrap();
    if let Some(engine) = engine {
        settled(&engine, ready).await;
    }
}

#[test(needs(DOCKER))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn containers_of_other_programs_are_not_touched() {
    let bench = Bench::docker().await;
    let launch = bench.launch("serve");
    for role in ["instance", "pause"] {
        let settings = json!({ "Labels": {
            "muster.cluster": bench.cluster.to_string(), "muster.node": NODE.to_string(), "muster.role": role,
            "muster.instance": launch.instance.to_string(), "muster.generation": launch.generation.to_string(),
            "muster.function": launch.function.to_string(), "muster.port": "8080", "muster.born": "1",
        }});
        let (_leftovers, image) = image(&bench, &settings).await;
        let name = format!("muster-engine-test-{:x}", random());
        let body = ContainerCreateBody {
            image: Some(image),
            env: Some(vec!["BEHAVIOUR=sleep".to_owned()]),
            host_config: Some(HostConfig { network_mode: Some("none".to_owned()), ..HostConfig::default() }),
            ..ContainerCreateBody::default()
        };
        let options = CreateContainerOptionsBuilder::new().name(&name).build();
        client().create_container(Some(options), body).await.unwrap();
        client().start_container(&name, None::<StartContainerOptions>).await.unwrap();

        assert_eq!(bench.engine.list().await.unwrap(), []);
        assert_eq!(bench.engine.logged(&launch.function).await.unwrap(), []);
        bench.engine.clear().await.unwrap();
        let found = client().inspect_container(&name, None::<InspectContainerOptions>).await.unwrap();
        assert_eq!(found.state.unwrap().running, Some(true));
        let force = RemoveContainerOptionsBuilder::new().force(true).build();
        client().remove_container(&name, Some(force)).await.unwrap();
    }
}

#[test(needs(DOCKER))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn images_with_too_many_settings_are_rejected() {
    let bench = Bench::docker().await;
    let volumes: Value =
        (0..9).map(|n| (format!("/v{n}"), json!({}))).collect::<serde_json::Map<_, _>>().into();
    for (settings, problem) in [
        (json!({ "Volumes": volumes }), "9 volumes"),
        (json!({ "Volumes": { "relative": {} } }), "must be an absolute path"),
        (json!({ "Env": [format!("A={}", "x".repeat(100_000))] }), "bytes"),
    ] {
        let (_leftovers, image) = image(&bench, &settings).await;
        let error =
            bench.engine.launch(&bench.launch_of(Program::Image(image).into(), "serve")).await.unwrap_err();
        assert!(matches!(error, EngineError::BadImage { .. }) && !error.may_retry(), "{error:?}");
        assert!(error.reason().contains(problem), "{}", error.reason());
        assert_eq!(bench.engine.list().await.unwrap(), []);
    }
}

/// Docker would open the files at the start, and hang if one is a pipe.
#[test(needs(DOCKER))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn images_with_special_files_as_user_files_are_rejected() {
    let bench = Bench::docker().await;
    let pipe = ("dev/pipe", EntryType::Fifo, "");
    for special in [
        &[("etc/passwd", EntryType::Fifo, "")][..],
        &[("etc/group", EntryType::Fifo, "")],
        &[pipe, ("etc/passwd", EntryType::Symlink, "/dev/pipe")],
        &[pipe, ("etc/passwd", EntryType::Symlink, "x"), ("etc/x", EntryType::Symlink, "../dev/pipe")],
        &[pipe, ("etc/passwd", EntryType::Link, "dev/pipe")],
    ] {
        let (_leftovers, image) = image_with(&bench, &json!({ "User": "7" }), special).await;
        let launch = bench.launch_of(Program::Image(image).into(), "serve");
        let error = done(bench.engine.launch(&launch)).await.unwrap_err();
        assert!(matches!(error, EngineError::BadImage { .. }), "{special:?}: {error:?}");
        assert!(error.reason().contains("must be a regular file"), "{}", error.reason());
        assert_eq!(bench.engine.list().await.unwrap(), []);
    }
    // A link to a missing file is harmless.
    let special = [("etc/passwd", EntryType::Symlink, "/nowhere")];
    let (_leftovers, image) = image_with(&bench, &json!({}), &special).await;
    bench.engine.launch(&bench.launch_of(Program::Image(image).into(), "serve")).await.unwrap();
}

#[test(needs(DOCKER))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn output_is_slowed_down() {
    let bench = Bench::docker().await;
    let (launch, addr) = bench.serving("flood").await;
    let written = async || get(addr, "/written").await.parse::<u64>().unwrap();
    // Without the limit, Docker reads several hundred thousand lines per second.
    until("less than 50,000 lines in a second", async || {
        bench.engine.list().await.unwrap();
        let before = written().await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        (written().await - before < 50_000).then_some(())
    })
    .await;
    // The limit does not block the stop, which may copy the output for 20 s.
    done(bench.engine.stop(launch.instance, NO_GRACE)).await.unwrap();
}

#[test(needs(DOCKER, PAUSE))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn killed_pause_containers_are_replaced() {
    let mut bench = Bench::docker().await;
    let engine = prepared(&mut bench, 2).await;
    let before = pause_containers(&bench).await;
    for holder in &before {
        client().kill_container(holder, None::<KillContainerOptions>).await.unwrap();
    }
    until("new pause containers are ready", async || {
        engine.list().await.unwrap();
        let now = pause_containers(&bench).await;
        (now.len() == 2 && now.is_disjoint(&before) && engine.prepared() == 2).then_some(())
    })
    .await;
}

/// Docker may give its address to a container of another function.
#[test(needs(DOCKER, PAUSE))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn an_instance_without_its_pause_container_has_ended() {
    let mut bench = Bench::docker().await;
    let engine = prepared(&mut bench, 1).await;
    let (launch, _) = bench.serving("serve").await;
    settled(&engine, 1).await;
    let mode = inspect(&launch).await.host_config.unwrap().network_mode.unwrap();
    let holder = mode.strip_prefix("container:").unwrap();
    client().kill_container(holder, None::<KillContainerOptions>).await.unwrap();
    let ended = until("its end", async || match bench.state(launch.instance).await {
        Some(RunState::Exited(exit)) => Some(exit),
        _ => None,
    });
    assert!(ended.await.to_string().contains("network"));
    bench.engine.stop(launch.instance, NO_GRACE).await.unwrap();
    assert_eq!(bench.engine.list().await.unwrap(), []);
    assert_eq!(pause_containers(&bench).await.len(), 1);
}
