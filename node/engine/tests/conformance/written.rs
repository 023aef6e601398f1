//! What an instance has written outside of its volumes is listed, and can be read for a new volume.

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::Arc;

use muster_core::functions::Program;
use muster_core::ids::PackageDigest;
use muster_engine::{DockerEngine, InstanceFiles, Launch, Mount};
use muster_testing::{DOCKER, ROOT};
use serde_json::json;
use sha2::{Digest, Sha256};
use tempfile::TempDir;

use crate::bench::{Bench, NO_GRACE, NODE, get, logs_in, until};
use crate::directory::take;
use crate::image::{native, tar_of};
use crate::needs::SANDBOX;
use crate::sandbox::serve;

/// Nothing of this is data that a deployment would erase.
const HARMLESS: &str =
    "mkdir __pycache__ tagged; echo x >__pycache__/a.pyc; echo x >tagged/CACHEDIR.TAG; echo x >tagged/a
    echo x >app.log; echo 7 >app.pid; : >empty; mkfifo pipe; ln -s /etc outside; echo x >volume/safe";
const DATA: &str = r#"mkdir -p data/a public/uploads; echo 1234 >data/a/one; echo 5 >>data/db; ln -s /etc data/out
    echo x >public/uploads/photo; echo x >top.db; echo xy >top.db-wal; echo x >"$(printf 'e\033[2J')"; cd /"#;

fn volume_at(path: &str, directory: &TempDir) -> Mount {
    Mount {
        name: "safe".parse().unwrap(),
        path: path.into(),
        source: directory.path().to_owned(),
        is_device: false,
        is_shared: false,
    }
}

/// Runs a script in a package with a volume, and puts the instance to sleep.
async fn asleep_after(bench: &Bench, volume: &TempDir, script: &str) -> Launch {
    let command =
        ["sh", "-ec", &format!("{script}; echo finished; exec sleep 300")].map(str::to_owned).to_vec();
    let files = [
        ("data/db", &b"shipped "[..], 0o644),
        ("public/index.html", b"code", 0o644),
        ("shop/views.py", b"code", 0o644),
        ("src/routes/cart.js", b"code", 0o644),
        ("bin/server", b"code", 0o755),
        ("store/__init__.py", b"", 0o644),
        ("store/seed", b"shipped", 0o755),
    ];
    let mut launch = bench.launch_of(take(bench, Program::Command(command), &files).await, "");
    launch.volumes.push(volume_at("volume", volume));
    bench.engine.launch(&launch).await.unwrap();
    until("the script has run", async || {
        let output = bench.engine.output(launch.instance).await.unwrap();
        String::from_utf8_lossy(&output).contains("finished").then_some(())
    })
    .await;
    bench.engine.freeze(launch.instance).await.unwrap();
    launch
}

async fn files_of(bench: &Bench, launch: &Launch) -> InstanceFiles {
    bench.engine.files(launch.instance, &launch.spec).await.unwrap()
}

/// Each path with its number of files and its bytes, in the order of the paths.
fn listed(files: &InstanceFiles, skipped: &[String]) -> Vec<String> {
    let written = files.written(i64::MAX, skipped);
    assert!(!written.is_partial, "{written:?}");
    let mut lines: Vec<_> =
        written.paths.iter().map(|it| format!("{} {} {}", it.path, it.files, it.bytes)).collect();
    lines.sort();
    lines
}

/// Each entry of the archive, as `NAME=CONTENT`.
fn archived(files: &InstanceFiles, path: &str) -> Vec<String> {
    let mut archive = Vec::new();
    files.archive(path, &mut archive).unwrap();
    let mut entries = BTreeMap::new();
    for entry in tar::Archive::new(archive.as_slice()).entries().unwrap() {
        let mut entry = entry.unwrap();
        let mut content = String::new();
        entry.read_to_string(&mut content).unwrap();
        entries.insert(entry.path().unwrap().display().to_string(), content);
    }
    entries
        .iter()
        .map(|(name, content)| format!("{}={}", name.trim_end_matches('/'), content.trim()))
        .collect()
}

async fn data_is_listed_and_archived(bench: &Bench) {
    let volume = TempDir::new().unwrap();
    let harmless = asleep_after(bench, &volume, HARMLESS).await;
    assert_eq!(listed(&files_of(bench, &harmless).await, &[]), [""; 0]);
    bench.engine.stop(harmless.instance, NO_GRACE).await.unwrap();
    assert!(bench.engine.files(harmless.instance, &harmless.spec).await.is_none());

    let launch = asleep_after(bench, &volume, &format!("{HARMLESS}; {DATA}")).await;
    let files = files_of(bench, &launch).await;
    let expected = ["data/ 2 15", r"e\u{1b}[2J 1 2", "public/uploads/ 1 2", "top.db 1 5"];
    assert_eq!(listed(&files, &[]), expected);
    assert_eq!(listed(&files, &["data".into(), "top.db".into()]), expected[1..3]);
    assert_eq!(archived(&files, "data"), [".=", "a=", "a/one=1234", "db=shipped 5", "out="]);
    assert_eq!(archived(&files, "top.db"), ["top.db=x", "top.db-wal=xy"]);
    assert!(files.measure("data").unwrap() >= 15);
    for path in
        ["absent", "absent.db", "app.log", "outside", "outside/ssl", "../data", "/etc", "/proc/1", "volume"]
    {
        assert!(files.measure(path).is_err(), "{path}");
    }
    bench.engine.stop(launch.instance, NO_GRACE).await.unwrap();
}

#[test]
async fn the_data_of_a_process_is_listed_and_archived() {
    data_is_listed_and_archived(&Bench::process()).await;
}

#[test(needs(SANDBOX))]
async fn the_data_of_a_sandbox_is_listed_and_archived() {
    data_is_listed_and_archived(&Bench::sandbox().await).await;
}

#[test(needs(SANDBOX))]
async fn a_program_of_the_host_in_tmp_is_not_among_the_written_files() {
    let bench = Bench::sandbox().await;
    let folder = TempDir::new_in("/tmp").unwrap();
    let program = folder.path().join("program");
    std::fs::copy(crate::program::path(), &program).unwrap();
    let launch = bench.launch_of(Program::Command(vec![program.display().to_string()]).into(), "serve");
    let address = serve(&bench, &launch).await;
    assert_eq!(get(address, "/write/tmp/notes").await, "Ok(())");
    let files = files_of(&bench, &launch).await;
    let packed = || {
        let mut archive = Vec::new();
        files.pack(&files.written(0, &[]), 0, &[], &mut archive).unwrap();
        let mut archive = tar::Archive::new(archive.as_slice());
        let entries = archive.entries().unwrap().map(Result::unwrap);
        let own = entries.filter(|entry| entry.header().entry_type().is_file());
        own.map(|entry| entry.path().unwrap().display().to_string()).collect::<Vec<_>>()
    };
    assert_eq!(packed(), ["app/notes"]);
    bench
        .engine
        .stop_and(launch.instance, NO_GRACE, Box::pin(async { assert_eq!(packed(), ["app/notes"]) }))
        .await
        .unwrap();
}

/// The CLI offers each listed directory as a volume, in which later deployments would change nothing.
async fn a_directory_with_code_is_not_listed_whole(bench: &Bench) {
    let volume = TempDir::new().unwrap();
    let script = "mkdir shop/uploads
        for file in shop/app.db shop/uploads/photo src/state bin/state store/state store/upload.js; do echo x >$file; done";
    let launch = asleep_after(bench, &volume, script).await;
    assert_eq!(
        listed(&files_of(bench, &launch).await, &[]),
        ["bin/state 1 2", "shop/app.db 1 2", "shop/uploads/ 1 2", "src/state 1 2", "store/ 2 4"]
    );
    bench.engine.stop(launch.instance, NO_GRACE).await.unwrap();
}

#[test]
async fn the_code_of_a_process_is_not_listed_with_its_data() {
    a_directory_with_code_is_not_listed_whole(&Bench::process()).await;
}

#[test(needs(SANDBOX))]
async fn the_code_of_a_sandbox_is_not_listed_with_its_data() {
    a_directory_with_code_is_not_listed_whole(&Bench::sandbox().await).await;
}

#[test]
async fn a_file_with_several_names_is_archived_once() {
    let bench = Bench::process();
    let volume = TempDir::new().unwrap();
    let launch =
        asleep_after(&bench, &volume, "mkdir new; echo x >new/a; ln new/a new/b; echo x >new/c").await;
    let entries = archived(&files_of(&bench, &launch).await, "new");
    assert!(entries == [".=", "a=x", "b=", "c=x"] || entries == [".=", "a=", "b=x", "c=x"], "{entries:?}");
}

#[test]
async fn a_listing_that_is_cut_off_says_so() {
    let bench = Bench::process();
    let volume = TempDir::new().unwrap();
    let launch = asleep_after(&bench, &volume, "for n in $(seq 30); do echo x >note$n; done").await;
    let written = files_of(&bench, &launch).await.written(0, &[]);
    assert_eq!((written.paths.len(), written.is_partial), (20, true));
}

/// An image that works in `/app`, declares the volumes `/data` and `/empty`, and gets a real one at `/safe`.
async fn an_image_is_searched_wherever_it_can_write(bench: &Bench) -> InstanceFiles {
    let program = std::fs::read(crate::program::path()).unwrap();
    let layer = tar_of(&[("app/program", &program, 0o755), ("data/db", b"shipped", 0o644)]).unwrap();
    let config = json!({
        "architecture": native(),
        "os": "linux",
        "config": { "Cmd": ["./program"], "WorkingDir": "/app", "Volumes": { "/data": {}, "/empty": {} } },
        "rootfs": { "type": "layers", "diff_ids": [PackageDigest(Sha256::digest(&layer).into()).to_string()] },
    });
    let manifest = json!([{ "Config": "config.json", "RepoTags": ["shop:1"], "Layers": ["layer.tar"] }]);
    let [config, manifest] = [config, manifest].map(|it| it.to_string().into_bytes());
    let archive = [
        ("layer.tar", &layer[..], 0o644),
        ("config.json", &config, 0o644),
        ("manifest.json", &manifest, 0o644),
    ];
    let mut launch = bench.launch_of(take(bench, Program::Image("shop:1".into()), &archive).await, "serve");
    let volume = TempDir::new().unwrap();
    std::fs::set_permissions(&volume, std::os::unix::fs::PermissionsExt::from_mode(0o777)).unwrap();
    launch.volumes.push(volume_at("/safe", &volume));
    let address = serve(bench, &launch).await;
    let write = async |paths: &[&str]| {
        for path in paths {
            assert_eq!(get(address, &format!("/write{path}")).await, "Ok(())", "{path}");
        }
    };

    write(&["/tmp/tmpk3vx9qa", "/dev/shm/segment", "/data/app.log", "/safe/file"]).await;
    assert_eq!(listed(&files_of(bench, &launch).await, &[]), [""; 0]);
    write(&["/app/notes", "/data/new", "/empty/new", "/tmp/shop.db"]).await;
    bench.engine.pause(launch.instance).await.unwrap();
    let files = files_of(bench, &launch).await;
    assert_eq!(listed(&files, &[]), ["/data/ 1 1", "/empty/ 1 1", "/tmp/shop.db 1 1", "notes 1 1"]);
    assert_eq!(archived(&files, "/data"), [".=", "app.log=x", "db=shipped", "new=x"]);
    assert!(files.measure("/safe").is_err());
    files
}

#[test(needs(SANDBOX, ROOT))]
async fn an_image_in_a_sandbox_is_searched_wherever_it_can_write() {
    let bench = Bench::sandbox().await;
    let files = an_image_is_searched_wherever_it_can_write(&bench).await;
    assert_eq!(archived(&files, "/tmp/shop.db"), ["shop.db=x"]);
    let mut archive = Vec::new();
    files.archive("/data", &mut archive).unwrap();
    for entry in tar::Archive::new(archive.as_slice()).entries().unwrap() {
        let owner = entry.unwrap().header().uid().unwrap();
        assert!(owner <= 65_534, "{owner} is a user of the host, and not of the image");
    }
}

#[test(needs(DOCKER, ROOT))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn a_container_is_searched_wherever_it_can_write() {
    let mut bench = Bench::docker().await;
    let engine = DockerEngine::connect(None, bench.cluster, NODE, logs_in(bench.folder())).await.unwrap();
    bench.engine = Arc::new(engine.with_seeds(&bench.folder().join("seeds")));
    let files = an_image_is_searched_wherever_it_can_write(&bench).await;
    assert!(files.measure("/tmp/shop.db").unwrap_err().to_string().contains("keep its directory"));
    drop(files);
    for running in bench.engine.list().await.unwrap() {
        bench.engine.stop(running.instance, NO_GRACE).await.unwrap();
    }
}
