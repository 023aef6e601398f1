//! Damaged copies of packages and bodies are repaired, and a learner has its copies before it gets a vote.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use muster_chaos::cluster::programs;
use muster_chaos::{Cluster, Engine, Settings, functions};
use muster_client::Request;
use muster_testing::wait::{until, until_within};

use crate::needs::SANDBOX;

const SCRIPT: &str = "echo price=100";

/// Deploys the function `price` from a package with `price.sh`.
fn deploy(cluster: &Cluster, settings: &str) {
    let dir = cluster.dir();
    if !dir.join("price.tar").exists() {
        fs::write(dir.join("price.sh"), SCRIPT).unwrap();
        assert!(
            Command::new("tar")
                .args(["-cf", "price.tar", "price.sh"])
                .current_dir(dir)
                .status()
                .unwrap()
                .success()
        );
    }
    let function = format!("name = 'price'\ncommand = ['sh', 'price.sh']\nprotocol = 'stdio'\n{settings}");
    fs::write(dir.join("price.toml"), function).unwrap();
    let mut muster = Command::new(programs::built().join("muster"));
    muster.args(["deploy", "price.toml", "--wait", "--package", "price.tar"]).current_dir(dir);
    let output =
        muster.env("MUSTER_URL", cluster.url(1)).env("MUSTER_KEY", cluster.root_key()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// Has the cluster keep a request that is too large for its log, because the function never starts.
async fn store_a_body(cluster: &Cluster) {
    let client = cluster.client_at(1);
    client.put_function("never", &functions::command("/nowhere")).await.unwrap();
    client.invoke_async("never", Request::post("request ".repeat(20_000))).await.unwrap();
}

/// The files below a directory whose names end like this.
fn find(dir: &Path, suffix: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let below = |entry: fs::DirEntry| {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            find(&entry.path(), suffix)
        } else {
            vec![entry.path()]
        }
    };
    entries.flat_map(below).filter(|path| path.to_string_lossy().ends_with(suffix)).collect()
}

/// Waits for the only such file in a directory of a node.
async fn file(cluster: &Cluster, n: u64, dir: &str, suffix: &str) -> PathBuf {
    let is_there = || async {
        let mut found = find(&cluster.data_dir(n).join(dir), suffix);
        // A process has its own copy of its package, in `DIGEST.SUFFIX`.
        found.retain(|file| file.parent().and_then(Path::extension).is_none());
        ensure!(found.len() == 1 && !found[0].to_string_lossy().contains(".partial"), "{found:?}");
        Ok(found.remove(0))
    };
    until("the node has the file", is_there).await.unwrap()
}

fn flip(file: &Path) {
    let mut bytes = fs::read(file).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::set_permissions(file, Permissions::from_mode(0o644)).unwrap();
    fs::write(file, bytes).unwrap();
}

async fn problems_are(cluster: &Cluster, codes: &[&str]) -> Result<()> {
    for n in cluster.numbers() {
        let status = cluster.client_at(n).cluster().await?;
        // The function that never starts has problems of its own.
        let others = status.problems.iter().filter(|problem| problem.function.as_deref() != Some("never"));
        let found: Vec<_> = others.map(|problem| problem.code.as_str()).collect();
        assert!(status.problems.iter().all(|problem| !problem.message.contains("sha256")), "{status:?}");
        ensure!(found == codes && status.is_healthy() != codes.contains(&"package_lost"), "{status:?}");
    }
    Ok(())
}

#[test]
#[ignore = "left to .ci/full: waits for the background check"]
async fn copies_that_nobody_reads_are_repaired() {
    let cluster = Cluster::start(Settings::shipped()).await.unwrap();
    deploy(&cluster, "");
    store_a_body(&cluster).await;
    let mut files = vec![file(&cluster, 1, "", "price.sh").await];
    for (n, dir) in [(1, "packages"), (2, "packages"), (2, "calls"), (3, "calls")] {
        files.push(file(&cluster, n, dir, ".package").await);
    }
    let intact: Vec<_> = files.iter().map(|file| fs::read(file).unwrap()).collect();
    [0, 1, 3].into_iter().for_each(|index| flip(&files[index]));
    fs::write(&files[2], "").unwrap();
    fs::remove_dir_all(files[4].parent().unwrap()).unwrap();
    let are_repaired = || async {
        for (file, intact) in files.iter().zip(&intact) {
            ensure!(fs::read(file)? == *intact, "{file:?} is damaged");
        }
        ensure!(cluster.metric(2, "muster_files_repaired_total").await? == 2);
        problems_are(&cluster, &[]).await
    };
    until("the copies are repaired", are_repaired).await.unwrap();
}

#[test]
#[ignore = "left to .ci/full: restarts the whole cluster"]
async fn lost_files_are_reported_and_kept_and_do_not_prevent_new_voters() {
    let mut cluster = Cluster::start(Settings::shipped()).await.unwrap();
    deploy(&cluster, "");
    store_a_body(&cluster).await;
    let mut files = Vec::new();
    for n in cluster.numbers() {
        for dir in ["packages", "calls"] {
            files.push(file(&cluster, n, dir, ".package").await);
        }
    }
    cluster.kill_all().unwrap();
    files.iter().for_each(|file| flip(file));
    cluster.start_all().await.unwrap();
    until("the status fails", || problems_are(&cluster, &["package_lost", "body_lost"])).await.unwrap();
    assert!(files.iter().all(|file| file.exists()));
    let joined = cluster.join().await.unwrap();
    cluster.voters_are(&[1, 2, 3, joined]).await.unwrap();
    deploy(&cluster, "");
    until("the upload has repaired the package", || problems_are(&cluster, &["body_lost"])).await.unwrap();
}

#[test]
#[ignore = "left to .ci/full: removes a node"]
async fn a_learner_has_the_bodies_before_it_votes() {
    let mut cluster = Cluster::start(Settings::shipped().set("raft.voters_max", 3)).await.unwrap();
    store_a_body(&cluster).await;
    let learner = cluster.join().await.unwrap();
    cluster.await_ready(learner).await.unwrap();
    // With a file in place of the directory, it cannot store any.
    let bodies = cluster.data_dir(learner).join("calls");
    fs::remove_dir_all(&bodies).and_then(|()| fs::write(&bodies, "")).unwrap();
    cluster.remove(3, false).await.unwrap();
    cluster.retire(3).await.unwrap();
    let members = cluster.members_at(1).await.unwrap();
    assert!(members.iter().any(|member| member.id == learner && member.role == "learner"), "{members:?}");
    fs::remove_file(&bodies).unwrap();
    cluster.voters_are(&[1, 2, learner]).await.unwrap();
    assert_eq!(find(&bodies, ".package").len(), 1);
}

async fn a_launch_repairs_its_package(engine: Engine) {
    let cluster = Cluster::start(Settings::shipped().nodes(1).engine(engine).patient()).await.unwrap();
    deploy(&cluster, "");
    let price = || async { cluster.invoke(1, cluster.root_key(), "price", "").await.unwrap().body };
    assert_eq!(price().await, "price=100\n");
    let script = file(&cluster, 1, "", "price.sh").await;
    let is_intact = || fs::read_to_string(&script).unwrap() == SCRIPT;
    let mut version = 1;
    let launch = || {
        // The background check may repair it after an instance has read it.
        if is_intact() {
            flip(&script);
        }
        version += 1;
        // Unlike real damage, the flip changes the time of the file, and so looks like a write of the instance.
        deploy(&cluster, &format!("volumes = []\nenv = {{ VERSION = '{version}' }}"));
        async {
            ensure!(is_intact() && price().await == "price=100\n");
            Ok(())
        }
    };
    // Launches check it every 10 s, and the background check every 30 s.
    until_within("a launch has repaired it", Duration::from_secs(20), launch).await.unwrap();
}

#[test]
#[ignore = "left to .ci/full: a launch waits only briefly for the repair"]
async fn a_process_starts_from_a_repaired_package() {
    a_launch_repairs_its_package(Engine::Process).await;
}

#[test(needs(SANDBOX))]
#[ignore = "left to .ci/full: a launch waits only briefly for the repair"]
async fn a_sandbox_starts_from_a_repaired_package() {
    a_launch_repairs_its_package(Engine::Sandbox).await;
}
