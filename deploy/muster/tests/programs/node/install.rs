//! The commands `install` and `uninstall`.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use muster_testing::{Need, ROOT};

use super::PROGRAM;
use super::checks::{NAMESPACES, assert_says, run};

const UNITS: &str = "etc/systemd/system";
const DROP_IN: &str = "etc/systemd/system/muster.service.d/data.conf";
const BACKUP_DROP_IN: &str = "etc/systemd/system/muster-backup.service.d/node.conf";
const CONFIG: &str = "etc/muster/node.toml";

fn below(root: &Path, arguments: &[&str]) -> (i32, String) {
    run(Command::new(PROGRAM).args(arguments).arg("--root").arg(root))
}

fn install(root: &Path, options: &[&str]) -> String {
    let (code, text) = below(root, &[&["install"], options].concat());
    assert_eq!(code, 0, "{text}");
    text
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn install_reports_findings_and_ends_with_the_next_commands() {
    let root = tempfile::tempdir().unwrap();
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = other.local_addr().unwrap().port().to_string();
    let text = install(root.path(), &["--address=127.0.0.1", "--http-port", &port]);
    assert_says(&text, "FAIL", &format!("port {port} (`http.listen`) is in use"));
    assert!(text.contains(&format!("muster login https://127.0.0.1:{port} --pin sha256:")), "{text}");
    let commands = " < /var/lib/muster/root.key\n    muster cluster status\n";
    assert!(text.contains("systemctl enable muster") && text.ends_with(commands), "{text}");
    assert!(!root.path().join(DROP_IN).exists() && !root.path().join("var/lib/muster/data").exists());
}

#[test(needs(Need::program("systemd-analyze")))]
#[tokio::main(flavor = "current_thread")]
async fn the_unit_follows_the_data_directory() {
    let root = tempfile::tempdir().unwrap();
    let root = root.path();
    let dir = "/home/ada/100% fast";
    let read = |file| fs::read_to_string(root.join(file)).unwrap();
    install(root, &["--address=127.0.0.1", "--engine=docker", "--data-dir", dir]);
    assert_eq!(fs::metadata(root.join(&dir[1..])).unwrap().permissions().mode() & 0o777, 0o700);
    install(root, &["--address=127.0.0.1", "--engine=docker", "--force"]);
    assert_eq!(read(CONFIG).parse::<toml::Table>().unwrap()["data_dir"].as_str(), Some(dir));

    // At this level, systemd prints the unit as it has understood it.
    let script = "SYSTEMD_LOG_LEVEL=debug systemd-analyze verify --root \"$0\" muster.service";
    let (_, understood) = run(Command::new("sh").args(["-c", script]).arg(root));
    for setting in ["ReadWritePaths: ", "RequiresMountsFor: ", "BindPaths: "] {
        assert!(understood.contains(&format!("{setting}{dir}")), "{setting}in {understood}");
    }

    let edited = read(CONFIG).replace(dir, "/srv/other") + "\n[labels]\ndisk = \"ssd\"\n";
    fs::write(root.join(CONFIG), &edited).unwrap();
    install(root, &["--keep-config"]);
    assert_eq!(read(CONFIG), edited);
    assert!(read(DROP_IN).ends_with("ReadWritePaths=/srv/other\n"), "{}", read(DROP_IN));

    fs::write(root.join("srv/other/format"), "").unwrap();
    let text = install(root, &["--address=127.0.0.1", "--force", "--data-dir=/var/lib/muster/data"]);
    assert!(text.contains("The data in /srv/other was not moved") && !root.join(DROP_IN).exists(), "{text}");
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn an_unusable_data_directory_is_refused_before_anything_is_written() {
    let root = tempfile::tempdir().unwrap();
    for dir in ["data", "/", "/etc", "/var/lib/muster", "/srv/../etc", "/srv/a\nUser=root", "/srv/\"a"] {
        let (code, text) = below(root.path(), &["install", "--address=127.0.0.1", "--data-dir", dir]);
        assert!(code == 1 && text.contains("`--data-dir` cannot be used"), "{dir}: {text}");
    }
    assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn uninstall_removes_the_units_and_keeps_the_rest() {
    let root = tempfile::tempdir().unwrap();
    let root = root.path();
    install(root, &["--address=127.0.0.1", "--data-dir=/srv/muster"]);
    let own = format!("{UNITS}/muster.service.d/own.conf");
    for file in [own.as_str(), "srv/muster/db"] {
        fs::write(root.join(file), "kept").unwrap();
    }
    for _again in 0..2 {
        let (code, text) = below(root, &["uninstall"]);
        assert!(code == 0 && text.contains("srv/muster"), "{text}");
    }
    let (_, left) = run(Command::new("find").args([UNITS, "-mindepth", "1"]).current_dir(root));
    assert_eq!(left, format!("{UNITS}/muster.service.d\n{own}\n"));
    for file in [CONFIG, "etc/muster/peer.secret", "srv/muster/db"] {
        assert!(root.join(file).exists(), "{file}");
    }
}

/// On a host of namespaces, without systemd.
#[test(needs(ROOT, NAMESPACES))]
#[tokio::main(flavor = "current_thread")]
async fn doctor_notices_a_data_directory_that_the_unit_may_not_write_to() {
    let script = r#"
        ip link set lo up
        for dir in /run /var/lib /srv /usr/local/bin; do mount -t tmpfs none $dir; done
        mkdir /run/upper /run/work
        mount -t overlay none -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work /etc
        rm -rf /etc/muster /etc/systemd/system/muster*
        "$0" install --address 127.0.0.1 --engine process >/dev/null
        sed -i s,/var/lib/muster/data,/srv/data, /etc/muster/node.toml
        "$0" doctor || echo refused
        "$0" install --keep-config
        "$0" doctor >/dev/null
        stat -c 'owner %U' /srv/data
        "$0" uninstall
        test ! -e /etc/systemd/system/muster.service"#;
    let (code, text) = run(Command::new("unshare").args(["--net", "--mount", "sh", "-ec", script, PROGRAM]));
    assert!(code == 0 && text.contains("\nrefused\n") && text.contains("owner muster"), "{text}");
    assert_says(&text, "FAIL", "the unit may not write to /srv/data");
    assert_says(&text, "ok", "the unit may write to /srv/data");
}

/// On a host of namespaces, where the shell takes the place of systemd (scylladb/scylladb#3441).
#[test(needs(ROOT, NAMESPACES))]
#[tokio::main(flavor = "current_thread")]
async fn the_unit_does_not_start_without_the_disk_that_it_was_installed_on() {
    let script = r#"
        ip link set lo up
        for dir in /run /var/lib /usr/local/bin; do mount -t tmpfs none $dir; done
        mkdir /run/upper /run/work /var/lib/muster
        mount -t overlay none -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work /etc
        rm -rf /etc/muster /etc/systemd/system/muster*
        start() {
            check=$(sed -n 's/^ExecStartPre=+//p' /etc/systemd/system/muster.service.d/*.conf)
            if sh -c "$check"; then echo starts; else echo waits; fi
        }
        mount -t tmpfs none /var/lib/muster
        "$0" install --address 127.0.0.1 --engine process >/dev/null 2>&1
        start
        umount /var/lib/muster
        start
        "$0" install --keep-config >/dev/null 2>&1
        start"#;
    let namespaces = ["--net", "--mount", "--pid", "--fork", "--mount-proc"];
    let (code, text) = run(Command::new("unshare").args(namespaces).args(["sh", "-ec", script, PROGRAM]));
    assert_eq!((code, text.as_str()), (0, "starts\n/var/lib/muster is not mounted\nwaits\nstarts\n"));
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn the_zone_becomes_a_label() {
    let root = tempfile::tempdir().unwrap();
    for zone in ["a", "rack \"2\", Zürich\\"] {
        let config = install(root.path(), &["--address=127.0.0.1", "--print", "--zone", zone]);
        assert_eq!(config.parse::<toml::Table>().unwrap()["labels"]["zone"].as_str(), Some(zone));
    }
    assert_eq!(below(root.path(), &["install", "--address=127.0.0.1", "--zone="]).0, 2);
}

#[test]
#[tokio::main(flavor = "current_thread")]
#[ignore = "left to .ci/full: keeps its nodes busy for a long time"]
async fn a_repeated_install_leaves_the_configuration_of_an_earlier_release_alone() {
    let root = tempfile::tempdir().unwrap();
    let file = root.path().join(CONFIG);
    let root = root.path();
    let report = install(root, &["--address=127.0.0.1"]);
    assert_says(&report, "skip", "only the running node checks its daily backups");
    let new = fs::read_to_string(&file).unwrap();
    let earlier = new
        .replace("metrics_need_key = true\n", "")
        .replace("[backup]\ndir = \"/var/lib/muster/backups\"\n\n", "");
    for config in [new, earlier] {
        fs::write(&file, &config).unwrap();
        install(root, &["--address=127.0.0.1"]);
        assert_eq!(fs::read_to_string(&file).unwrap(), config);
    }
    let report = install(root, &["--keep-config"]);
    assert_says(&report, "WARN", "no daily backups");
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn an_installation_is_private_and_isolated_unless_its_options_say_otherwise() {
    for (option, has_tls, is_trusted) in [
        ("--zone=a", true, false),
        ("--tls", true, false),
        ("--plain-http", false, false),
        ("--engine=docker", true, false),
        ("--engine=process", true, true),
    ] {
        let root = tempfile::tempdir().unwrap();
        let text = install(root.path(), &["--address=127.0.0.1", "--print", option]);
        assert_eq!(text.contains("cluster_tls = true"), has_tls, "{text}");
        assert_eq!(text.contains("trusted = true"), is_trusted, "{text}");
        assert!(text.contains("metrics_need_key = true"), "{text}");
    }
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn bad_invitations_and_tokens_are_refused_before_anything_is_written() {
    let root = tempfile::tempdir().unwrap();
    for (options, why) in [
        ("--invite 127.0.0.2:9081", "without a port"),
        ("--invite 127.0.0.2,", "without a port"),
        ("--invite 127.0.0.2,127.0.0.2", "is repeated"),
        ("--invite 127.0.0.1", "is repeated"),
        ("--invite 127.0.0.2 --print", "cannot be used with"),
        ("--join 127.0.0.2", "--token"),
        ("--join 127.0.0.2 --token mj_1_cut", "is not a token"),
    ] {
        let arguments: Vec<_> =
            ["install", "--address=127.0.0.1"].into_iter().chain(options.split(' ')).collect();
        let (code, text) = below(root.path(), &arguments);
        assert!(code != 0 && text.contains(why), "{options}: {text}");
    }
    assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn the_backup_service_may_read_the_ca_file_of_the_nodes_user() {
    for (options, has_capability) in [(&[][..], true), (&["--plain-http"][..], false)] {
        let root = tempfile::tempdir().unwrap();
        install(root.path(), &[&["--address=127.0.0.1", "--engine=process"][..], options].concat());
        let drop_in = fs::read_to_string(root.path().join(BACKUP_DROP_IN)).unwrap();
        let may_read = drop_in.lines().any(|line| line == "CapabilityBoundingSet=CAP_DAC_READ_SEARCH");
        assert_eq!(may_read, has_capability, "{drop_in}");
    }
}

#[test(needs(Need::program("systemd-analyze")))]
#[tokio::main(flavor = "current_thread")]
async fn the_units_protect_the_node_and_a_readable_secret_is_reported() {
    let root = tempfile::tempdir().unwrap();
    let secret = root.path().join("secret");
    let root = root.path();
    fs::write(&secret, "s".repeat(32)).unwrap();
    for (mode, is_reported) in [(0o644, true), (0o600, false)] {
        fs::set_permissions(&secret, fs::Permissions::from_mode(mode)).unwrap();
        let text = install(root, &["--address=127.0.0.1", "--secret-file", secret.to_str().unwrap()]);
        assert_eq!(text.contains("Every user can read"), is_reported, "{text}");
        assert!(!text.contains("plain HTTP"), "{text}");
    }
    for (unit, setting) in [
        ("muster.service", "OOMScoreAdjust: -900"),
        ("muster.service", "MemoryMin: 268435456"),
        ("system.slice", "MemoryMin: 268435456"),
        ("muster-backup.service", "Environment: MUSTER_CA_FILE=/var/lib/muster/data/tls/ca.pem"),
    ] {
        let script = "SYSTEMD_LOG_LEVEL=debug systemd-analyze verify --root \"$0\" \"$1\"";
        let (_, understood) = run(Command::new("sh").args(["-c", script]).arg(root).arg(unit));
        assert!(understood.contains(setting), "{setting} in {understood}");
    }
}
