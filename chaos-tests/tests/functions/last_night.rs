//! Events, logs and settings outlive the host that had them.

use std::process::Command;

use anyhow::ensure;
use muster_api::ClusterEvent;
use muster_chaos::receiver::Receiver;
use muster_chaos::{Cluster, Settings};
use muster_client::List;
use muster_testing::s3::{S3Server, SEAWEEDFS};
use muster_testing::wait::until;
use tempfile::TempDir;

use super::projects::Desk;
use crate::needs::{NETWORK, SANDBOX};

const PRINTING: &str =
    "command = ['sh', '-c', 'echo line-$(cat) >&2']\nprotocol = 'stdio'\nscaling = { min = 1, max = 1 }";

impl Desk {
    /// Waits until the command prints `text`, and returns all that it prints.
    async fn await_output(&self, line: &str, text: &str) -> String {
        let prints = || async {
            let (out, said) = self.cli(&format!("export COLUMNS=500; {line} || true"));
            ensure!(out.contains(text) || said.contains(text), "{out}{said}");
            Ok(out + &said)
        };
        until(text, prints).await.unwrap()
    }

    async fn restart_with(&self, node: u64, settings: &str) {
        self.cluster.terminate(node).unwrap();
        self.cluster.ended(node).await.unwrap();
        self.cluster.configure(node, settings).unwrap();
        self.cluster.restart(node).await.unwrap();
    }

    /// Waits until another node has a copy of the line.
    async fn await_copy(&self, host: u64, line: &str) {
        let folders = self.cluster.others(host).into_iter().map(|node| self.cluster.data_dir(node));
        let folders: Vec<_> = folders.map(|dir| format!("{}/logs/copies", dir.display())).collect();
        self.await_output(&format!("grep -rhs {line} {}", folders.join(" ")), line).await;
        self.await_output(
            &format!("find {} -name complete-until.txt -path '*/{host}/*'", folders.join(" ")),
            "complete-until",
        )
        .await;
    }
}

#[test]
async fn events_tell_of_deployments_failures_and_nodes_to_those_whom_they_concern() {
    let desk = Desk::with_defaults().await;
    desk.write("audit", &[("function.toml", PRINTING)]);
    desk.write("broken", &[("function.toml", "command = ['sh', '-c', 'echo hush; exit 3']")]);
    desk.shell("muster up audit && ! muster up broken");
    desk.cluster.kill(3).unwrap();
    desk.await_output("muster events --since 1h", "node 3 is down").await;
    let all = desk.await_output("muster events", "version 1 fails to start").await;
    for text in ["`audit` was deployed by `root`: version 1", "an instance of `broken`", "node 2 has joined"]
    {
        assert!(all.contains(text), "{text}: {all}");
    }
    assert!(!all.contains("hush"), "{all}");
    let (of_one, _) = desk.cli("COLUMNS=500 muster events --function audit");
    assert!(of_one.contains("was deployed") && !of_one.contains("broken"), "{of_one}");

    let stranger = desk.cluster.client_for("ada").await.unwrap();
    let seen: Vec<ClusterEvent> = stranger.page(&List::events(None, None), None, None).await.unwrap().items;
    assert!(seen.iter().all(|event| event.function.is_none() && event.kind != "node"), "{seen:?}");
    assert!(stranger.page(&List::events(Some("audit"), None), None, None).await.is_err());
}

#[test]
async fn logs_outlive_the_orderly_removal_of_two_hosts() {
    let mut desk = Desk::with_defaults().await;
    desk.write("audit", &[("function.toml", PRINTING)]);
    desk.shell("muster up audit; for n in $(seq 10); do muster invoke audit -d $n; done");
    let host = desk.live("audit").await[0].node;
    // The second one has the copy.
    for node in [host, host % 3 + 1] {
        desk.cluster.remove(node, false).await.unwrap();
        desk.cluster.retire(node).await.unwrap();
        let (lines, said) = desk.cli("muster logs audit");
        assert_eq!(lines.matches("line-").count(), 10, "{lines}");
        assert!(!(lines + &said).contains("missing"), "{said}");
    }
}

#[test(slow)]
#[ignore = "left to .ci/full: waits for real time"]
async fn logs_of_a_lost_host_are_read_from_its_copy_with_a_notice() {
    let mut desk = Desk::with_defaults().await;
    desk.write("audit", &[("function.toml", PRINTING)]);
    desk.shell("muster up audit; muster invoke audit -d first");
    let host = desk.live("audit").await[0].node;
    desk.await_copy(host, "line-first").await;
    desk.shell("muster invoke audit -d second");
    desk.await_copy(host, "line-second").await;
    assert_eq!(desk.cli("muster logs audit").0.matches("line-").count(), 2);

    desk.cluster.kill(host).unwrap();
    desk.shell(&format!("rm -r {}/logs", desk.cluster.data_dir(host).display()));
    desk.cluster.restart(host).await.unwrap();
    let is_whole = || async {
        let all = desk.cli("muster logs audit 2>&1").0;
        ensure!(all.matches("line-").count() == 2 && !all.contains("missing"), "{all}");
        ensure!(all.contains("may have lost the last lines"), "{all}");
        Ok(())
    };
    until("the host answers, and the copy has what it has lost", is_whole).await.unwrap();

    desk.cluster.kill_and_retire(host).unwrap();
    let all = desk.await_output("muster logs audit", "does not respond, so its lines after 20").await;
    assert_eq!(all.matches("line-").count(), 2, "{all}");
    desk.cluster.remove(host, true).await.unwrap();
    let all = desk.await_output("muster logs audit", "is gone, so its lines after 20").await;
    assert_eq!(all.matches("line-").count(), 2, "{all}");

    desk.cli("muster delete audit --yes --purge --force; muster up audit");
    assert!(!desk.cli("muster logs audit").0.contains("line-"), "they belong to the deleted function");
}

#[test(slow)]
#[ignore = "left to .ci/full: waits for real time"]
async fn logs_outlive_two_of_five_hosts() {
    let cluster = Cluster::start(Settings::default().nodes(5)).await.unwrap();
    let mut desk = Desk { cluster, dir: TempDir::new().unwrap() };
    desk.write("audit", &[("function.toml", PRINTING)]);
    desk.shell("muster up audit; muster invoke audit -d first");
    let host = desk.live("audit").await[0].node;
    let next = host % 5 + 1;
    let last = desk.cluster.data_dir(next % 5 + 1);
    desk.await_output(&format!("grep -rhs line-first {}/logs/copies", last.display()), "line-first").await;
    for node in [host, next] {
        desk.cluster.kill_and_retire(node).unwrap();
    }
    desk.await_output("muster logs audit", "line-first").await;
}

#[test]
async fn a_dead_letter_keeps_its_last_lines() {
    let desk = Desk::with_defaults().await;
    let spec = "command = ['sh', '-c', 'seq 100 >&2; echo no such customer >&2; exit 1']\nprotocol = 'stdio'\nretry.attempts = 1";
    desk.write("mail", &[("function.toml", spec)]);
    desk.shell("muster up mail");
    let id = desk.cluster.client().invoke_async("mail", muster_client::Request::get()).await.unwrap();
    let result = format!("muster result {id} --wait");
    desk.await_output(&result, "mail | no such customer").await;
    let folders: Vec<_> =
        (1..=3).map(|node| format!("{}/logs", desk.cluster.data_dir(node).display())).collect();
    let has_proposed = || async {
        ensure!((1..=3).any(|node| desk.cluster.log(node).contains("kept the last lines of a dead letter")));
        Ok(())
    };
    until("the state has the lines", has_proposed).await.unwrap();
    assert_eq!(desk.shell("muster logs mail").0.matches("no such customer").count(), 1);
    desk.cluster.await_applied().await.unwrap();
    desk.shell(&format!("find {} -name '*.log' -delete", folders.join(" ")));
    let (lines, _) = desk.shell(&format!("muster logs mail --invocation {id}"));
    assert!(lines.lines().count() == 30 && lines.contains("no such customer"), "{lines}");
}

#[test]
async fn a_node_takes_the_setting_for_notifications_that_its_file_lacks() {
    let desk = Desk::with_defaults().await;
    let receiver = Receiver::start().await.unwrap();
    let set = format!("MUSTER_URL={} muster notify set {}", desk.cluster.url(3), receiver.url);
    assert!(desk.shell(&format!("! {set}")).1.contains("allow_private"));
    desk.restart_with(2, "callbacks.allow_private = true").await;
    desk.await_output(&format!("{set} && echo accepted"), "accepted").await;
    desk.restart_with(3, "callbacks.allow_private = false").await;
    assert!(desk.shell(&format!("! {set}")).1.contains("allow_private"), "its own file wins");
}

#[test(needs(SANDBOX))]
async fn an_instance_ends_if_its_node_returns_without_its_label() {
    let desk = Desk::new(muster_chaos::Engine::Sandbox).await;
    desk.restart_with(1, "labels.gpu = 'yes'").await;
    for (name, placement) in [("placed", "placement.gpu = 'yes'"), ("free", "")] {
        let spec = format!("command = ['cat']\nprotocol = 'stdio'\nscaling.min = 1\n{placement}");
        desk.write(name, &[("function.toml", &spec)]);
        desk.shell(&format!("muster up {name}"));
    }
    let free = desk.live("free").await.remove(0);
    desk.restart_with(1, "labels.gpu = 'no'").await;
    desk.await_output("muster decisions placed", "no longer has the labels").await;
    assert_eq!(desk.live("free").await[0].id, free.id);
}

#[test(slow, needs(SEAWEEDFS))]
#[ignore = "left to .ci/full: starts an S3 server"]
async fn all_voters_back_up_to_the_bucket_that_one_names() {
    let server = S3Server::start();
    let desk = Desk::with_defaults().await;
    desk.cluster.terminate(3).unwrap();
    desk.cluster.ended(3).await.unwrap();
    desk.cluster.configure(3, "backup.dir = 's3://backups/daily/'").unwrap();
    let mut node = Command::new("muster-node");
    node.env("PATH", muster_chaos::cluster::programs::built())
        .arg("--config")
        .arg(desk.cluster.config_file(3));
    let _node = Running(node.envs(server.env()).stderr(std::process::Stdio::null()).spawn().unwrap());
    for node in [1, 2] {
        desk.cluster
            .await_log_line(node, &["s3://backups/daily/", &format!(".node-{node}.backup")])
            .await
            .unwrap();
    }
}

struct Running(std::process::Child);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).unwrap();
    }
}

#[test(slow, needs(NETWORK, SANDBOX))]
#[ignore = "left to .ci/full: waits for real time"]
async fn a_host_that_loses_its_address_rejoins_with_the_one_that_it_has() {
    let cluster = Cluster::start(Settings::default().networked()).await.unwrap();
    let desk = Desk { cluster, dir: TempDir::new().unwrap() };
    let cluster = &desk.cluster;
    let peer_address = async || cluster.client_at(1).nodes().await.unwrap().remove(2).peer_address;
    let present = peer_address().await;
    let (real, port) = present.rsplit_once(':').unwrap();
    let old = format!("{}.200", real.rsplit_once('.').unwrap().0);
    let run_in = |node, script: &str| {
        let run = || Command::new("sh").args(["-ec", script]).status().unwrap();
        assert!(cluster.network().inside(node, run).unwrap().success(), "{script}");
    };
    // The network of the test carries only one address for each node.
    for node in [1, 2] {
        let chain = "add table ip old; add chain ip old out { type nat hook output priority -100; }";
        run_in(node, &format!("nft '{chain}; add rule ip old out ip daddr {old} dnat to {real}'"));
    }
    cluster.terminate(3).unwrap();
    cluster.ended(3).await.unwrap();
    run_in(3, &format!("ip address add {old}/32 dev lo"));
    cluster
        .configure(3, &format!("peer = {{ listen = '0.0.0.0:{port}', advertise = '{old}:{port}' }}"))
        .unwrap();
    cluster.restart(3).await.unwrap();
    assert_eq!(peer_address().await, format!("{old}:{port}"));
    let has_noted = format!("find {} -name '*.own-address' -exec cat {{}} +", cluster.dir().display());
    desk.await_output(&has_noted, &old).await;
    run_in(3, &format!("ip address del {old}/32 dev lo"));
    let has_moved = || async {
        let node = cluster.client_at(1).nodes().await?.remove(2);
        ensure!(node.peer_address == present && node.condition == "ready", "{node:?}");
        Ok(())
    };
    until("it is at its present address", has_moved).await.unwrap();
    cluster.client_at(3).nodes().await.unwrap();
}
