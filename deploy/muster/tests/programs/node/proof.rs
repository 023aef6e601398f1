//! What a node proves about its host, and how `doctor` and the list of problems show it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::ensure;
use muster_testing::wait::until;
use muster_testing::{Need, ROOT};

use super::checks::{NAMESPACES, assert_says, run};
use super::{Fixture, PROGRAM};

const FUSE: Need = Need::new("fuse", || fs::File::open("/dev/fuse").err().map(|error| error.to_string()));
const LOOP: Need = Need::new("root", || {
    (!Path::new("/dev/loop-control").exists()).then(|| "there are no loop devices".to_owned())
});
const OWN_MOUNTS: [&str; 3] = ["unshare", "--mount", "sh"];

impl Fixture {
    async fn started() -> Fixture {
        let mut node = Fixture::start(Stdio::null());
        node.ready().await;
        node
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn kill(&mut self) {
        self.process.kill().and_then(|()| self.process.wait()).unwrap();
    }

    /// Starts the node again after shell commands, which get the directory of the configuration as `$DIR`.
    async fn restart_after(&mut self, shell: &[&str], commands: &str) {
        self.kill();
        let script = format!("DIR=${{1%/*}}; {commands}; exec \"$0\" --config \"$1\"");
        let mut command = Command::new(shell[0]);
        command.args(&shell[1..]).args(["-ec", &script, PROGRAM]).arg(self.path("node.toml"));
        self.process = command.stdin(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        self.ready().await;
    }

    fn doctor(&self) -> (i32, String) {
        run(Command::new(PROGRAM).args(["doctor", "--config"]).arg(self.path("node.toml")))
    }

    /// Waits until the list of problems has this code, or no longer has it.
    async fn await_problem(&self, code: &str, is_listed: bool) {
        let key = fs::read_to_string(self.path("root.key")).unwrap();
        let client = self.client(Some(key.trim()));
        let is_as_wanted = || async {
            let problems = client.cluster().await?.problems;
            ensure!(problems.iter().any(|problem| problem.code == code) == is_listed, "{problems:?}");
            Ok(())
        };
        until("the list of problems is as wanted", is_as_wanted).await.unwrap();
    }
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn doctor_asks_the_running_node_without_a_key() {
    let mut node = Fixture::started().await;
    fs::remove_file(node.path("root.key")).unwrap();
    let (code, report) = node.doctor();
    assert!(code == 0 && !report.contains("outside of the node's unit"), "{report}");
    assert_says(&report, "ok", "the cluster has no problem");
    assert_eq!(fs::read_dir(node.path("data/volumes")).unwrap().count(), 0, "the trial leaves nothing");

    node.kill();
    let (code, report) = node.doctor();
    assert!(code == 0 && !report.contains("proven") && !report.contains("no problem"), "{report}");
    assert_says(&report, "skip", "the node does not run");
}

#[test]
#[tokio::main(flavor = "current_thread")]
#[ignore = "left to .ci/full: waits for the pauses between the starts of an engine"]
async fn an_engine_that_does_not_start_is_a_problem_until_the_cause_ends() {
    let mut node = Fixture::started().await;
    node.restart_after(&["sh"], "rm -r $DIR/data/instances; touch $DIR/data/instances").await;
    node.await_problem("engine_down", true).await;
    let (code, report) = node.doctor();
    assert_eq!(code, 1, "{report}");
    assert_says(&report, "FAIL", "engine_down: cannot start the process engine");

    fs::remove_file(node.path("data/instances")).unwrap();
    node.await_problem("engine_down", false).await;
    let client = node.client(None);
    until("the node is a host", || async { Ok(client.engine_readyz().await?) }).await.unwrap();
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn volumes_that_fail_are_a_problem_and_a_label_until_the_cause_ends() {
    let node = Fixture::started().await;
    let key = fs::read_to_string(node.path("root.key")).unwrap();
    let client = node.client(Some(key.trim()));
    let await_label = async |wanted: Option<&str>| {
        let has_label = || async {
            let labels = client.nodes().await?.remove(0).labels;
            ensure!(labels.get("muster.failing").map(String::as_str) == wanted, "{labels:?}");
            Ok(())
        };
        until("the label is as wanted", has_label).await.unwrap();
    };
    assert!(!node.doctor().1.contains("volumes_failing"));
    let volumes = node.path("data/volumes");
    fs::remove_dir(&volumes).and_then(|()| fs::write(&volumes, "")).unwrap();
    let (code, report) = node.doctor();
    assert_eq!(code, 0, "{report}");
    assert_says(&report, "WARN", "volumes_failing: a trial volume cannot be made");
    node.await_problem("volumes_failing", true).await;
    await_label(Some("volumes_failing")).await;

    fs::remove_file(&volumes).unwrap();
    // This starts a trial. The cluster's list, which `doctor` also shows, follows a moment later.
    node.doctor();
    node.await_problem("volumes_failing", false).await;
    await_label(None).await;
    let (_, report) = node.doctor();
    assert!(!report.contains("a trial volume cannot be made"), "{report}");
}

#[test(needs(ROOT, NAMESPACES, LOOP, FUSE))]
#[tokio::main(flavor = "current_thread")]
async fn volumes_get_images_although_dev_lacks_their_loop_devices() {
    let mut node = Fixture::started().await;
    for (devices, mode, text) in [
        ("/dev/loop-control /dev/fuse", "rw", "has a size limit"),
        ("/dev/loop-control /dev/fuse", "ro", "has a size limit"),
        ("/dev/loop-control", "rw", "which is slow, because the node may not use FUSE"),
        ("", "rw", "sizes are not enforced, because the node may not use loop devices"),
    ] {
        let commands = format!(
            "mkdir -p $DIR/dev; mount -t tmpfs none $DIR/dev; cp -a /dev/null /dev/urandom {devices} $DIR/dev; \
             mount -o remount,{mode} $DIR/dev; mount --bind $DIR/dev /dev"
        );
        node.restart_after(&OWN_MOUNTS, &commands).await;
        let (code, report) = node.doctor();
        assert!(code == 0 && !report.contains("volumes_failing"), "{report}");
        assert_says(&report, if devices.contains("fuse") { "ok" } else { "WARN" }, text);
    }
}

#[test(needs(NAMESPACES))]
#[tokio::main(flavor = "current_thread")]
async fn zram_and_a_shared_directory_that_are_configured_and_missing_are_problems() {
    let mut node = Fixture::started().await;
    let settings = r#"printf '[sleep]\nstorage = "zram"\n[volumes]\nshared_dir = "%s/shared"\n' $DIR >>$1"#;
    node.restart_after(&OWN_MOUNTS, &format!("{settings}; mount -t tmpfs none /sys/class")).await;
    node.await_problem("sleep_storage_failing", true).await;
    node.await_problem("shared_volumes_failing", true).await;
    fs::create_dir(node.path("shared")).unwrap();
    let (code, report) = node.doctor();
    assert_eq!(code, 0, "{report}");
    assert_says(&report, "WARN", "sleep_storage_failing: zram cannot be set up");
    assert_says(&report, "ok", "`volumes.shared_dir` can be written");
}
