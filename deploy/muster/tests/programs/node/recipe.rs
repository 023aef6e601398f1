//! The installation of `docs/operations/install.md`, with the commands that `install` prints. The hosts are directories and
//! loopback addresses.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use anyhow::{Context, Result, ensure};
use muster_client::{Client, Key, Options};
use muster_testing::wait::until;

use super::PROGRAM;
use super::checks::run;
use super::common::configure;

struct Host {
    root: PathBuf,
    node: Child,
}

impl Host {
    /// Runs a command line of `install`, and starts the node. Also returns what the command has printed.
    fn install(root: PathBuf, address: &str, command: &str) -> (Host, String) {
        let printed = Host::prepare(&root, address, command);
        (Host::start(root), printed)
    }

    fn prepare(root: &Path, address: &str, command: &str) -> String {
        let (code, printed) =
            run(Command::new(PROGRAM).args(command.split_whitespace().skip(1)).arg("--root").arg(root));
        assert_eq!(code, 0, "{printed}");
        let file = root.join("etc/muster/node.toml");
        let below = format!("\"{}/", root.display());
        let config = fs::read_to_string(&file).unwrap().replace("\"/", &below).replace("0.0.0.0", address);
        fs::write(&file, config + "\n[disk]\nkeep_free_mb = 1\n").unwrap();
        printed
    }

    fn start(root: PathBuf) -> Host {
        let file = root.join("etc/muster/node.toml");
        let log = fs::File::create(root.join("log")).unwrap();
        let node = Command::new(PROGRAM).arg("--config").arg(file).stderr(log).spawn().unwrap();
        Host { root, node }
    }

    fn state(&self, path: &str) -> PathBuf {
        self.root.join("var/lib/muster").join(path)
    }

    /// The pin that `doctor` prints.
    fn pin(&self) -> Result<String> {
        let config = self.root.join("etc/muster/node.toml");
        let (_, report) = run(Command::new(PROGRAM).args(["doctor", "--config"]).arg(config));
        Ok(report.split([' ', '`']).find(|word| word.starts_with("sha256:")).context("no pin")?.to_owned())
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        let _ended = self.node.kill().and_then(|()| self.node.wait());
    }
}

fn muster(home: &Path, arguments: &str) -> Result<String> {
    let mut command = Command::new("env");
    command.arg(format!("HOME={}", home.display())).arg(env!("CARGO_BIN_EXE_muster"));
    let (code, text) = run(command.args(arguments.split_whitespace()));
    ensure!(code == 0, "{text}");
    Ok(text)
}

fn printed<'a>(text: &'a str, start: &str) -> Vec<&'a str> {
    text.lines().map(str::trim).filter(|line| line.starts_with(start)).collect()
}

#[test]
#[tokio::main(flavor = "current_thread")]
#[ignore = "left to .ci/full: keeps its nodes busy for a long time"]
async fn invited_hosts_may_start_before_the_first() {
    let dir = tempfile::tempdir().unwrap();
    let home = dir.path();
    let (_, http, peer) = configure(dir.path(), "", "");
    let invited = ["127.0.0.2", "127.0.0.3", "127.0.0.4"];
    let command = format!(
        "muster-node install --address 127.0.0.1 --plain-http --invite {} --engine process --http-port {} --peer-port {}",
        invited.join(","),
        http.port(),
        peer.port()
    );
    let text = Host::prepare(&home.join("first"), "127.0.0.1", &command);
    let join = |(address, command): (&str, &str)| Host::install(home.join(address), address, command).0;
    let others: Vec<Host> =
        invited.into_iter().zip(printed(&text, "muster-node install")).map(join).collect();
    for host in &others {
        let asks = || async {
            ensure!(fs::read_to_string(host.root.join("log"))?.contains("could not join yet"));
            Ok(())
        };
        until("the host asks to join", asks).await.unwrap();
    }
    let _first = Host::start(home.join("first"));
    for address in invited {
        let client =
            Client::with_options([format!("http://{address}:{}", http.port())], None, Options::default());
        let client = client.unwrap();
        until("the host has joined", || async { Ok(client.readyz().await?) }).await.unwrap();
    }
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_host_that_is_invited_while_the_first_one_runs_joins() {
    let dir = tempfile::tempdir().unwrap();
    let home = dir.path();
    let (_, http, peer) = configure(dir.path(), "", "");
    let command = format!(
        "muster-node install --address 127.0.0.1 --plain-http --invite 127.0.0.2 --engine process --http-port {} --peer-port {}",
        http.port(),
        peer.port()
    );
    let is_ready = |host: u8| async move {
        let url = format!("http://127.0.0.{host}:{}", http.port());
        Ok(Client::with_options([url], None, Options::default())?.readyz().await?)
    };
    let (first, _lost) = Host::install(home.join("first"), "127.0.0.1", &command);
    until("the first node is ready", || is_ready(1)).await.unwrap();

    // `prepare` has changed the configuration.
    let text = Host::prepare(&first.root, "127.0.0.1", &format!("{command} --force"));
    let _second = Host::install(home.join("second"), "127.0.0.2", printed(&text, "muster-node install")[0]);
    until("the host has joined", || is_ready(2)).await.unwrap();
    assert!(!first.state("root.key.invitations").exists());
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn one_command_per_host_makes_a_cluster_that_is_safe_by_default() {
    let dir = tempfile::tempdir().unwrap();
    let home = dir.path();
    let (_, http, peer) = configure(dir.path(), "", "");
    let command = format!(
        "muster-node install --address 127.0.0.1 --invite 127.0.0.2,127.0.0.3 --engine process --http-port {} --peer-port {}",
        http.port(),
        peer.port()
    );
    let (first, text) = Host::install(home.join("127.0.0.1"), "127.0.0.1", &command);
    let key_file = first.state("root.key");
    until("the cluster exists", || async { Ok(fs::metadata(&key_file)?) }).await.unwrap();
    let login = printed(&text, "muster login")[0]
        .replace("< /var/lib/muster/root.key", "--key-file")
        .replacen("muster", "", 1);
    let login = format!("{login} {}", key_file.display());
    until("the first node serves", || async { muster(home, &login) }).await.unwrap();
    let ca_file = first.state("data/tls/ca.pem");
    let client = |host: u8, key: Option<&str>| {
        let options = Options { ca_file: Some(ca_file.clone()), ..Options::default() };
        let url = format!("https://127.0.0.{host}:{}", http.port());
        Client::with_options([url], key.map(|key| Key::new(key).unwrap()), options).unwrap()
    };
    until("the first node is ready", || async { Ok(client(1, None).readyz().await?) }).await.unwrap();

    let join = |(address, command): (&str, &str)| Host::install(home.join(address), address, command).0;
    let others: Vec<Host> =
        ["127.0.0.2", "127.0.0.3"].into_iter().zip(printed(&text, "muster-node install")).map(join).collect();
    let key = fs::read_to_string(&key_file).unwrap();
    for host in 1..=3 {
        let complete = || async {
            let nodes = client(host, Some(key.trim())).cluster().await?.nodes;
            ensure!(
                nodes.iter().filter(|node| ["leader", "voter"].contains(&node.role.as_str())).count() == 3
            );
            Ok(())
        };
        until("the node knows three voters", complete).await.unwrap();
    }
    assert!(!first.state("root.key.invitations").exists());
    for host in others.iter().chain([&first]) {
        let open = ["etc/muster", "var/lib/muster", "-maxdepth", "1", "-type", "f", "-perm", "/o=r"];
        assert_eq!(run(Command::new("find").args(open).current_dir(&host.root)), (0, String::new()));
    }

    let pin = first.pin().unwrap();
    let stranger = home.join("stranger");
    let wrong = muster(&stranger, &login.replace(&pin, &"0".repeat(64))).unwrap_err().to_string();
    let unpinned = muster(&stranger, &login.replace(&format!("--pin {pin}"), "")).unwrap_err().to_string();
    assert!(wrong.contains("another authority") && unpinned.contains("--pin"), "{wrong}\n{unpinned}");
    assert!(!stranger.exists(), "nothing is saved");

    assert_eq!(client(1, None).metrics().await.unwrap_err().status(), Some(401));
    for (role, refusal) in [("user", Some(403)), ("auditor", None)] {
        let file = home.join(role);
        muster(home, &format!("accounts create {role} --role {role} --key-file {}", file.display())).unwrap();
        let read = client(1, Some(fs::read_to_string(file).unwrap().trim())).metrics().await;
        assert_eq!(read.err().and_then(|error| error.status()), refusal, "{role}");
    }

    let backed_up = || async {
        let metrics = client(1, Some(key.trim())).metrics().await?;
        let at = metrics.lines().find_map(|line| line.strip_prefix("muster_backup_timestamp_seconds "));
        ensure!(at.context("no metric")? != "0");
        Ok(())
    };
    until("the first backup was written", backed_up).await.unwrap();
    let backup = fs::read_dir(first.state("backups")).unwrap().next().unwrap().unwrap().path();
    let (code, report) = run(Command::new(PROGRAM).args(["verify", "--archive"]).arg(backup));
    assert_eq!(code, 0, "{report}");

    let before = fs::read(&ca_file).unwrap();
    muster(home, "cluster rotate peer-secret").unwrap();
    let replaced = || async {
        ensure!(fs::read(&ca_file)? != before && others[0].pin()? != pin);
        muster(&stranger, &login.replace(&pin, &others[0].pin()?))
    };
    until("the new authority can be pinned", replaced).await.unwrap();
    muster(home, "accounts").expect("the earlier pin still works");
}
