//! Tests `deploy/local-cluster.sh`, used as the README describes, and the guide to a local cluster.

#![expect(clippy::unwrap_used, reason = "test code may panic")]

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use anyhow::{Context, ensure};
use muster_chaos::cluster::{ClusterPermit, processes_of, programs};
use muster_local::docker;
use muster_testing::wait::{DEADLINE, until_blocking};
use muster_testing::{DOCKER, Need};

use crate::functions::guides::{LOCAL_CLUSTER, sh_blocks};

/// How many port ranges are tried.
const BASES_MAX: u16 = 90;

/// A cluster started by the script, in its own folder.
struct ScriptCluster {
    dir: PathBuf,
    base: u16,
    _parent: tempfile::TempDir,
    _turn: ClusterPermit,
}

impl ScriptCluster {
    async fn new() -> Self {
        let turn = ClusterPermit::take().await.unwrap();
        let parent = tempfile::tempdir().unwrap();
        // Below the ephemeral ports, and different from those of the other test.
        let start = 20_000 + 2_000 * u16::try_from(turn.slot()).unwrap();
        let mut bases = (0..BASES_MAX).map(|n| start + 10 * n);
        let base = bases.find(|base| (1..=3).all(|n| free(base + n) && free(base + 1000 + n)));
        ScriptCluster { dir: parent.path().join("state"), base: base.unwrap(), _parent: parent, _turn: turn }
    }

    fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new(program);
        command
            .env("MUSTER_LOCAL_DIR", &self.dir)
            .env("MUSTER_LOCAL_PORT_BASE", self.base.to_string())
            .env("MUSTER_BIN_DIR", programs::built())
            .env_remove("MUSTER_URL")
            .env_remove("MUSTER_KEY")
            .current_dir(programs::repository())
            .stdin(Stdio::null());
        command
    }

    fn try_run(&self, arguments: &str) -> Output {
        let script = programs::repository().join("deploy/local-cluster.sh");
        self.command(script).args(arguments.split_whitespace()).output().unwrap()
    }

    /// Waits until `status` succeeds. On a busy machine a node may lose its quorum for a moment.
    fn wait_until_healthy(&self) {
        let is_healthy = || {
            let ran = self.try_run("status");
            ensure!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stdout));
            Ok(())
        };
        until_blocking("the cluster is healthy", is_healthy).with_context(|| self.logs()).unwrap();
    }

    /// Runs a command of the script, which must succeed, and returns its output.
    fn run(&self, arguments: &str) -> String {
        let ran = self.try_run(arguments);
        let stderr_text = String::from_utf8_lossy(&ran.stderr);
        assert!(ran.status.success(), "{arguments}: {stderr_text}\n{}", self.logs());
        String::from_utf8(ran.stdout).unwrap()
    }

    /// Sends the request from the README to a node.
    fn invoke_as_in_the_readme(&self, node: u16) {
        let readme = fs::read_to_string(programs::repository().join("README.md")).unwrap();
        let line =
            readme.lines().map(str::trim).find(|line| line.starts_with("curl ") && line.contains("alpha"));
        let line = line.expect("the README shows a request to alpha");
        let port = "127.0.0.1:8082";
        let here = format!("127.0.0.1:{}", self.base + node);
        assert!(line.contains(port) && line.contains(".local-cluster/"), "{line}");
        let line = line.replace(port, &here).replace(".local-cluster/", &format!("{}/", self.dir.display()));
        let retry = retry_options();
        let ran =
            self.command("bash").arg("-c").arg(format!("{line} --silent --fail {retry}")).output().unwrap();
        let answer = String::from_utf8_lossy(&ran.stdout);
        assert!(answer.contains("alpha says: what now?"), "{line}: {ran:?}\n{}", self.logs());
    }

    fn status_of(&self, node: u16, account: &str, function: &str) -> String {
        let retry = retry_options();
        let ask = format!(
            "curl --silent {retry} --output /dev/null --write-out '%{{http_code}}' -d '{{}}' \
             -H \"Authorization: Bearer $(cat {}/{account}.key)\" http://127.0.0.1:{}/function/{function}",
            self.dir.display(),
            self.base + node
        );
        let ran = self.command("bash").arg("-c").arg(ask).output().unwrap();
        String::from_utf8(ran.stdout).unwrap()
    }

    fn logs(&self) -> String {
        let log = |n: u8| fs::read_to_string(self.dir.join(format!("node{n}.log"))).unwrap_or_default();
        (1..=3).map(|n| format!("--- node {n}\n{}\n", log(n))).collect()
    }

    /// The id in the labels of its containers.
    fn id(&self) -> String {
        fs::read_to_string(self.dir.join("cluster_id")).unwrap().trim().to_owned()
    }

    fn nothing_runs(&self) {
        let left = processes_of(&self.dir);
        let commands =
            left.iter().map(|pid| fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default());
        assert!(left.is_empty(), "{:?}", commands.collect::<Vec<_>>());
    }
}

impl Drop for ScriptCluster {
    fn drop(&mut self) {
        let _best_effort = self.try_run("wipe");
    }
}

/// Makes curl repeat a request while the cluster is unavailable.
fn retry_options() -> String {
    format!("--retry {} --retry-delay 1", DEADLINE.as_secs())
}

fn free(port: u16) -> bool {
    TcpListener::bind(("127.0.0.1", port)).is_ok()
}

fn key(dir: &Path, name: &str) -> String {
    fs::read_to_string(dir.join(format!("{name}.key"))).unwrap()
}

/// Tests all commands of the script except `down` and `wipe`.
fn use_all_commands(local: &ScriptCluster, engine: &str) {
    // The names of the example images have no host, so a node that lacks one would ask a public registry.
    let config = local.dir.with_file_name("more.toml");
    fs::write(&config, "engine.pull_images = false").unwrap();
    let reported = local.run(&format!("up --nodes 3 --engine {engine} --config {}", config.display()));
    assert!(reported.contains("alice") && reported.contains(&format!("{}", local.base + 2)), "{reported}");
    for node in 1..=3 {
        local.invoke_as_in_the_readme(node);
        assert_eq!(local.status_of(node, "alice", "beta"), "403");
        assert_eq!(local.status_of(node, "root", "nothing"), "404");
    }
    let keys: Vec<String> = ["root", "alice", "bob", "carol"].map(|name| key(&local.dir, name)).into();

    local.run("kill 1");
    assert!(!local.try_run("status").status.success(), "a dead node shows");
    for node in [2, 3] {
        local.invoke_as_in_the_readme(node);
    }
    local.run("restart 1");
    local.wait_until_healthy();
    local.invoke_as_in_the_readme(1);

    for node in 1..=3 {
        local.run(&format!("kill {node}"));
    }
    local.run(&format!("up --engine {engine}"));
    local.wait_until_healthy();
    let same: Vec<String> = ["root", "alice", "bob", "carol"].map(|name| key(&local.dir, name)).into();
    assert_eq!(keys, same, "the keys must not change");
    for node in 1..=3 {
        local.invoke_as_in_the_readme(node);
    }
    // `up` changes nothing if everything is running.
    local.run("up");
    local.run("pause 3");
    assert!(!local.try_run("status").status.success(), "a paused node shows");
    local.run("resume 3");
}

#[test(slow, needs(Need::program("curl")))]
async fn all_commands_with_processes() {
    let local = ScriptCluster::new().await;
    use_all_commands(&local, "process");
    local.run("down");
    local.nothing_runs();
    assert!(local.dir.join("root.key").exists(), "state stays");
    local.run("down");
    local.run("wipe");
    local.nothing_runs();
    assert!(!local.dir.exists());
}

#[test(slow, needs(DOCKER, Need::program("curl")))]
#[ignore = "left to .ci/full: depends on the speed of Docker"]
async fn all_commands_with_containers() {
    let local = ScriptCluster::new().await;
    use_all_commands(&local, "docker");
    let id = local.id();
    assert!(!docker::containers(&id, &[]).unwrap().is_empty(), "alpha runs in a container");
    local.run("down");
    local.nothing_runs();
    assert_eq!((docker::containers(&id, &[]).unwrap(), docker::networks(&id).unwrap()), (vec![], vec![]));
    local.run("wipe");
    assert!(!local.dir.exists());
}

#[test]
#[ignore = "left to .ci/full: depends on short timeouts"]
async fn the_guide_works_when_pasted() {
    let mut local = ScriptCluster::new().await;
    let home = local.dir.parent().unwrap().to_owned();
    local.dir = home.join(".local/state/muster/dev");
    let lines = format!("PATH=$MUSTER_BIN_DIR:$PATH\n{}", sh_blocks(LOCAL_CLUSTER).concat());
    let mut shell = local.command("bash");
    shell.args(["-ec", &lines]).env("HOME", home).env_remove("MUSTER_LOCAL_DIR").env_remove("XDG_STATE_HOME");
    let ran = shell.output().unwrap();
    assert!(ran.status.success(), "{ran:?}\n{}", local.logs());
    let responses = String::from_utf8_lossy(&ran.stdout).matches("Hello, world!").count();
    assert_eq!(responses, 2, "one before a node is killed and one after: {ran:?}");
    local.wait_until_healthy();
}

#[test(slow)]
async fn what_an_app_saves_at_its_exit_outlasts_down_and_up() {
    let local = ScriptCluster::new().await;
    local.run("up --engine process");
    let work = "echo had $(cat state); trap 'echo saved >state; exit' TERM; sleep 999 & wait";
    let muster = |line: &str| {
        let mut command = local.command("bash");
        let output = command
            .args(["-ec", &format!(". $MUSTER_LOCAL_DIR/env; $MUSTER_BIN_DIR/{line}")])
            .output()
            .unwrap();
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let app = tempfile::tempdir().unwrap();
    fs::write(app.path().join("work"), work).unwrap();
    fs::write(app.path().join("function.toml"), "name = 'w'\ncommand = ['sh', 'work']\nprotocol = 'none'\n")
        .unwrap();
    muster(&format!("muster up {}", app.path().display()));
    local.run("down");
    local.run("up");
    muster_testing::wait::holds(|| muster("muster logs w").contains("had saved")).await;
}
