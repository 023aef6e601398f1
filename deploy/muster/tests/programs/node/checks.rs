//! The commands `check-config` and `doctor`.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use muster_testing::{Need, ROOT, failure_of};

use super::common::configure;
use super::{Fixture, PROGRAM};

pub(super) const NAMESPACES: Need = Need::new("netns", || failure_of("unshare --net --mount true"));

/// The exit code, and stdout followed by stderr.
pub(super) fn run(command: &mut Command) -> (i32, String) {
    let output = command
        .env_clear()
        .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
        .stdin(Stdio::null())
        .output()
        .unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

fn check(command: &str, config: &Path) -> (i32, String) {
    run(Command::new(PROGRAM).args([command, "--config"]).arg(config))
}

/// Runs `doctor` after shell commands, which get the directory of the configuration as `$DIR`.
fn doctor_after(shell: &[&str], commands: &str, config: &Path) -> (i32, String) {
    let script = format!("DIR=${{1%/*}}; {commands}; exec \"$0\" doctor --config \"$1\"");
    run(Command::new(shell[0]).args(&shell[1..]).args(["-ec", &script, PROGRAM]).arg(config))
}

/// Asserts that a line has the verdict and the text, and that a finding is followed by its remedy.
#[track_caller]
pub(super) fn assert_says(report: &str, verdict: &str, text: &str) {
    let mut from = report.lines().skip_while(|line| !(line.starts_with(verdict) && line.contains(text)));
    assert!(from.next().is_some(), "no {verdict} with `{text}` in:\n{report}");
    let has_remedy = from.next().is_some_and(|line| line.trim().starts_with("Remedy: "));
    assert_eq!(has_remedy, ["WARN", "FAIL"].contains(&verdict), "{report}");
}

fn edit(file: &Path, from: &str, to: &str) {
    let text = fs::read_to_string(file).unwrap();
    assert!(text.contains(from), "{from}");
    fs::write(file, text.replacen(from, to, 1)).unwrap();
}

fn add_founder(config: &Path, id: u64, http: SocketAddr, peer: SocketAddr) {
    edit(
        config,
        "members = [",
        &format!("members = [{{ id = {id}, http = \"{http}\", peer = \"{peer}\" }}, "),
    );
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let mut files: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    files
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_good_configuration_passes_and_nothing_is_created() {
    let dir = tempfile::tempdir().unwrap();
    let (config, ..) = configure(dir.path(), "", "");
    let before = files(dir.path());
    assert_eq!(check("check-config", &config), (0, format!("{} is valid\n", config.display())));
    let (code, report) = check("doctor", &config);
    assert_eq!(code, 0, "{report}");
    for topic in ["config", "ports", "clock", "disk", "mounts", "peers", "engine", "limits", "proxy"] {
        assert!(
            report.lines().any(|line| line.split_whitespace().nth(1) == Some(topic)),
            "{topic}: {report}"
        );
    }
    assert!(report.contains("sync latency"), "{report}");
    assert_eq!(files(dir.path()), before);
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn errors_of_a_configuration_name_their_key_and_line() {
    let tls = "tls = { certificate_file = \"none.pem\", key_file = \"none.key\" }\n[bootstrap]";
    for (from, to, key, line) in [
        ("[http]", "[htp]", "htp", 8),
        ("node_id = 1", "node_id = \"one\"", "node_id", 2),
        ("node_id = 1", "node_id = 0", "node_id", 2),
        ("[http]", "certificate_days = -1\n[http]", "peer.certificate_days", 8),
        ("[http]", "[gateway]\npoll_ms = 0\n[http]", "poll_ms", 9),
        ("[http]", "[telemetry]\nsample_ratio = 2.0\n[http]", "telemetry.sample_ratio", 9),
        ("[peer]", "secrets.key_file = \"data/key\"\n[peer]", "secrets.key_file", 4),
        ("[peer]", "secrets.key_file = \"node.toml\"\n[peer]", "secrets.key_file", 4),
        ("peer.secret", "missing", "peer.secret_file", 6),
        ("peer.secret", "node.toml", "peer.secret_file", 6),
        ("secret_file = \"peer.secret\"", "", "peer.secret_file", 4),
        ("[bootstrap]", tls, "http.tls", 11),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let (config, ..) = configure(dir.path(), "", "");
        edit(&config, from, to);
        for command in ["check-config", "doctor"] {
            let (code, text) = check(command, &config);
            assert!(
                code == 1 && text.contains(&format!("`{key}`")) && text.contains(&format!("line {line}")),
                "{to}: {text}"
            );
        }
    }
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_port_of_another_program_fails_only_doctor() {
    let dir = tempfile::tempdir().unwrap();
    let (config, public, _) = configure(dir.path(), "", "");
    let _other = TcpListener::bind(public).unwrap();
    let (code, report) = check("doctor", &config);
    assert_eq!((code, check("check-config", &config).0), (1, 0), "{report}");
    assert_says(&report, "FAIL", &format!("port {} (`http.listen`) is in use by programs", public.port()));
    assert!(report.contains(&format!("(pid {})", std::process::id())), "{report}");
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_running_node_passes_and_is_recognized_as_a_peer() {
    let mut node = Fixture::start(Stdio::null());
    node.ready().await;
    let running = node.dir.path().join("node.toml");
    let (code, report) = check("doctor", &running);
    assert_eq!(code, 0, "{report}");
    assert_says(&report, "ok", "(`peer.listen`) belongs to the running node");

    let settings: toml::Table = fs::read_to_string(running).unwrap().parse().unwrap();
    let peer: SocketAddr = settings["peer"]["listen"].as_str().unwrap().parse().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let (config, closed, _) = configure(dir.path(), "", "");
    // The time must come from the peer listener.
    add_founder(&config, 2, closed, peer);
    let (code, report) = check("doctor", &config);
    assert_eq!(code, 0, "{report}");
    assert_says(&report, "ok", &format!("the clock of {peer} agrees"));

    fs::write(dir.path().join("peer.secret"), "another".repeat(5)).unwrap();
    assert_says(&check("doctor", &config).1, "FAIL", "a certificate of another cluster");
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn peers_that_are_down_or_have_another_time_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let other = tempfile::tempdir().unwrap();
    let (config, ..) = configure(dir.path(), "", "");
    let (_, http, peer) = configure(other.path(), "", "");
    add_founder(&config, 2, http, peer);
    let (code, report) = check("doctor", &config);
    assert_eq!(code, 1, "{report}");
    assert_says(&report, "WARN", &format!("{peer} is not reachable"));
    assert_says(&report, "FAIL", "waits until it reaches 1 of the other nodes");

    for address in [http, peer] {
        let listener = TcpListener::bind(address).unwrap();
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            assert_ne!(stream.read(&mut [0; 4096]).unwrap(), 0);
            stream
                .write_all(b"HTTP/1.1 204 No Content\r\ndate: Sun, 06 Nov 1994 08:49:37 GMT\r\n\r\n")
                .unwrap();
        });
    }
    let (_, report) = check("doctor", &config);
    assert_says(&report, "WARN", "does not respond as a node does");
    assert_says(&report, "FAIL", "s behind this host's");
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn the_environment_and_the_engine_are_checked() {
    let missing = r#"sed -i "s,kind = .process.,kind = 'docker'\, docker_socket = '$DIR/none'," $1"#;
    for (commands, code, verdict, text) in [
        ("ulimit -n 300", 1, "FAIL", "the limit of open files is 300"),
        ("ulimit -n 1024", 0, "WARN", "288 client connections"),
        ("export HTTPS_PROXY=ftp://proxy", 0, "WARN", "HTTPS_PROXY"),
        (
            "export HTTPS_PROXY=http://user:hidden@127.0.0.1:1",
            0,
            "ok",
            "https requests use http://127.0.0.1:1",
        ),
        ("touch $DIR/data", 1, "FAIL", "is not a directory"),
        ("sed -i 's,root[.]key,none/&,' $1", 1, "FAIL", "`bootstrap.root_key_file` cannot be written"),
        ("sed -i 's/trusted = true/trusted = false/' $1", 1, "FAIL", "the process engine isolates nothing"),
        (missing, 1, "FAIL", "no Docker Engine responds"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let (got, report) = doctor_after(&["sh"], commands, &configure(dir.path(), "", "").0);
        assert_says(&report, verdict, text);
        assert!(got == code && !report.contains("hidden"), "{report}");
    }
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn what_is_unsafe_is_a_warning() {
    for (safe, not_safe, text) in [
        ("chmod 600 $DIR/peer.secret", "chmod 644 $DIR/peer.secret", "lets every user read it"),
        ("true", "touch $DIR/root.key", "the admin key is still in"),
        (
            "printf '[capacity]\\nmemory_mb = 9' >>$1",
            "printf '[capacity]\\nmemory_mb = 99999999' >>$1",
            "too little for the node",
        ),
        ("printf '[backup]\\ndir = \".\"' >>$1", "true", "takes no daily backups"),
    ] {
        let report = |commands| {
            let dir = tempfile::tempdir().unwrap();
            let (code, report) = doctor_after(&["sh"], commands, &configure(dir.path(), "", "").0);
            assert_eq!(code, 0, "{report}");
            report
        };
        assert_says(&report(not_safe), "WARN", text);
        let control = report(safe);
        assert!(!control.contains(text) && !control.contains("ok    backups"), "{control}");
    }
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn names_and_servers_are_tried_on_request() {
    let dir = tempfile::tempdir().unwrap();
    let (config, closed, _) = configure(dir.path(), "", "");
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let open = server.local_addr().unwrap();
    let options =
        ["--lookup=localhost".to_owned(), format!("--connect={open}"), format!("--connect={closed}")];
    let (_, report) = run(Command::new(PROGRAM).args(["doctor", "--config"]).arg(config).args(options));
    assert_says(&report, "ok", "localhost resolves");
    assert_says(&report, "ok", &format!("reaches {open}"));
    assert_says(&report, "WARN", &format!("does not reach {closed}"));
    let (code, text) = run(Command::new(PROGRAM).args(["doctor", "--connect=localhost"]));
    assert!(code == 1 && text.contains("`--connect` must be `host:port`"), "{text}");
}

#[test(needs(NAMESPACES))]
#[tokio::main(flavor = "current_thread")]
async fn the_mount_of_the_data_is_checked() {
    for (options, code, verdict, text) in [
        ("nodev", 0, "WARN", "in memory"),
        ("noexec", 1, "FAIL", "noexec"),
        ("ro", 1, "FAIL", "mounted read-only"),
        ("size=1m && fallocate -l 1000k $DIR/data/full", 1, "FAIL", "nearly full"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let commands = format!("mkdir $DIR/data; mount -t tmpfs none $DIR/data -o {options}");
        let (got, report) =
            doctor_after(&["unshare", "--mount", "sh"], &commands, &configure(dir.path(), "", "").0);
        assert_says(&report, verdict, text);
        assert_eq!(got, code, "{report}");
    }
}

#[test(needs(ROOT, NAMESPACES))]
#[tokio::main(flavor = "current_thread")]
async fn doctor_needs_neither_root_nor_a_configuration() {
    let dir = tempfile::tempdir().unwrap();
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
    // The user may not be able to reach the directory of the binary.
    let script = r#"ip link set lo up; mount --bind "${0%/*}" "$1"; [ ! -e /etc/muster ] || mount -t tmpfs none /etc/muster
        exec setpriv --reuid=65534 --regid=65534 --clear-groups "$1/muster-node" doctor"#;
    let mut unshare = Command::new("unshare");
    let (code, report) = run(unshare
        .args(["--net", "--mount", "sh", "-ec", script, PROGRAM])
        .arg(dir.path())
        .current_dir("/"));
    assert_eq!(code, 0, "{report}");
    assert_says(&report, "skip", "The defaults of `install` are checked");
    assert_says(&report, "ok", "port 8081 (`http.listen`) is free");
}
