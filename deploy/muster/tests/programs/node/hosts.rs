//! A node with sandboxes on hosts that are namespaces of the test.

use std::fs::{self, File};
use std::process::{Child, Command};

use muster_testing::wait::holds_blocking;
use muster_testing::{Need, ROOT, failure_of};

use super::PROGRAM;
use super::checks::{NAMESPACES, assert_says, run};
use super::common::configure;

const NFT: Need = Need::new("nft", || failure_of("unshare --net nft list tables"));

/// A process that keeps namespaces in existence.
struct Host(Child);

impl Host {
    fn new(namespaces: &[&str]) -> Host {
        let host = Host(Command::new("unshare").args(namespaces).args(["sleep", "300"]).spawn().unwrap());
        holds_blocking(|| fs::read_to_string(host.file("comm")).unwrap() == "sleep\n");
        host
    }

    fn file(&self, name: &str) -> String {
        format!("/proc/{}/{name}", self.0.id())
    }

    fn command(&self) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.file("ns/net")));
        command
    }

    fn shell(&self, script: &str) -> String {
        let (code, output) = run(self.command().args(["sh", "-ec", script]));
        assert_eq!(code, 0, "{script}: {output}");
        output
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).unwrap();
    }
}

#[test(needs(ROOT, NAMESPACES, NFT))]
fn check_sandbox_changes_nothing() {
    let host = Host::new(&["--net"]);
    host.shell("echo 0 >/proc/sys/net/ipv4/ip_forward");
    let state = || {
        host.shell("nft list ruleset; iptables-save | grep -v '^#' || true; cat /proc/sys/net/ipv4/ip_forward; ip link")
    };
    let before = state();
    let (code, report) = run(host.command().args([PROGRAM, "check-sandbox"]));
    assert!(code == 0 && report.starts_with("sandboxes work"), "{report}");
    assert_eq!(state(), before);
}

#[test(needs(ROOT, NAMESPACES, NFT))]
fn sandboxes_work_in_an_unprivileged_container() {
    for (map, expected) in
        [("0 100000 65536", "sandboxes work"), ("0 100000 1000", "65,536 user and group ids")]
    {
        let host = Host::new(&["--user", "--net", "--mount"]);
        for file in ["uid_map", "gid_map"] {
            fs::write(host.file(file), map).unwrap();
        }
        // The container's root may not enter the folders above the program.
        let mut command = host.command();
        command.args(
            [("user", "user"), ("mount", "mnt")]
                .map(|(kind, name)| format!("--{kind}={}", host.file(&format!("ns/{name}")))),
        );
        command.args(["/proc/self/fd/0", "check-sandbox"]).env("TMPDIR", "/tmp");
        let output = command.stdin(File::open(PROGRAM).unwrap()).output().unwrap();
        let report = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(report.contains(expected), "{map}: {report}");
    }
}

#[test(needs(ROOT, NAMESPACES, NFT))]
fn the_ports_of_a_node_are_closed_at_all_its_addresses() {
    let host = Host::new(&["--net"]);
    let dir = tempfile::tempdir().unwrap();
    host.shell("ip link set lo up; ip link add lan type bridge; ip address add 10.77.1.1/24 dev lan");
    let (file, _, peer) = configure(dir.path(), "advertise = \"PEER\"", "[engine]");
    let text = fs::read_to_string(&file).unwrap().replace("PEER", &peer.to_string());
    let text =
        text.replace(&format!("listen = \"{peer}\""), &format!("listen = \"0.0.0.0:{}\"", peer.port()));
    fs::write(&file, text).unwrap();
    let node = Host(
        host.command()
            .args([PROGRAM, "--config"])
            .arg(&file)
            .stderr(std::process::Stdio::null())
            .spawn()
            .unwrap(),
    );
    let is_closed =
        |address| host.shell("nft list ruleset").contains(&format!("{address} . {}", peer.port()));
    holds_blocking(|| is_closed("10.77.1.1"));
    host.shell("ip address add 10.77.2.1/24 dev lan");
    holds_blocking(|| is_closed("10.77.2.1"));
    drop(node);
    let (code, output) = run(host.command().args([PROGRAM, "remove-sandboxes", "--config"]).arg(&file));
    assert_eq!(code, 0, "{output}");
    assert!(!host.shell("nft list ruleset").contains("mus"));
}

#[test(needs(ROOT, NAMESPACES, NFT))]
fn doctor_vouches_for_sandboxes_only_while_the_node_starts_them() {
    let host = Host::new(&["--net"]);
    let dir = tempfile::tempdir().unwrap();
    host.shell("ip link set lo up");
    let (file, ..) = configure(dir.path(), "", "[engine]\nkind = \"sandbox\"\nprepared_namespaces = 0");
    let doctor = || run(host.command().args([PROGRAM, "doctor", "--config"]).arg(&file));
    let mut command = host.command();
    let node = Host(
        command.args([PROGRAM, "--config"]).arg(&file).stderr(std::process::Stdio::null()).spawn().unwrap(),
    );
    holds_blocking(|| dir.path().join("data/volumes").exists());
    let (_, report) = doctor();
    assert_says(&report, "ok", "proven by the running node: a sandbox starts");
    assert!(!report.contains("volumes_failing"), "{report}");

    // Only the node builds its sandboxes there, so a trial of `doctor` itself would succeed.
    fs::remove_dir(dir.path().join("data/sandbox/sandboxes-1")).unwrap();
    let (code, report) = doctor();
    assert!(code == 1 && !report.contains("a sandbox starts"), "{report}");
    assert_says(&report, "FAIL", "engine_down");

    drop(node);
    let (code, output) = run(host.command().args([PROGRAM, "remove-sandboxes", "--config"]).arg(&file));
    assert_eq!(code, 0, "{output}");
}

#[test(needs(ROOT, NAMESPACES, NFT))]
fn by_default_a_node_takes_instances_only_in_isolated_sandboxes() {
    const NOBODY: &str = "setpriv --reuid=65534 --regid=65534 --clear-groups";
    let without_tools = "mount --bind /bin/false $(command -v nft);";
    for (start, settings, logged) in [
        ("exec", "", "sandboxes are isolated with"),
        (&format!("chown -R 65534 .; exec {NOBODY}"), "", "takes no instances: sandboxes are not isolated"),
        (&format!("{without_tools} exec"), "", "takes no instances: the firewall rules"),
        (&format!("{without_tools} exec"), "trusted = true", "a sandbox starts"),
        ("umount -l /sys/fs/cgroup; exec", "", "takes no instances: sandboxes have no limit on"),
    ] {
        let host = Host::new(&["--net"]);
        host.shell("ip link set lo up");
        let dir = tempfile::tempdir().unwrap();
        let (file, ..) = configure(dir.path(), "", &format!("[engine]\n{settings}"));
        let log = dir.path().join("log");
        // The user may not enter the folders above the program.
        let script = format!("{start} /proc/self/fd/0 --config node.toml");
        let mut command = host.command();
        command.args(["unshare", "--mount", "sh", "-ec", &script]).current_dir(dir.path());
        command.stdin(File::open(PROGRAM).unwrap()).stderr(File::create(&log).unwrap());
        let node = Host(command.spawn().unwrap());
        let outcome = || {
            let text = fs::read_to_string(&log).unwrap();
            let has_ended = ["takes no instances", "a new volume", "new volumes", "engine_down"];
            has_ended.iter().any(|words| text.contains(words)).then_some(text)
        };
        holds_blocking(|| outcome().is_some());
        drop(node);
        let (code, output) = run(host.command().args([PROGRAM, "remove-sandboxes", "--config"]).arg(&file));
        let text = outcome().unwrap();
        assert!(text.contains(logged), "{start} {settings}: {text}");
        assert_eq!(code, 0, "{output}");
    }
}
