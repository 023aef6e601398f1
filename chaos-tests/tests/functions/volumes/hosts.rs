//! What becomes of a volume when its host drains, dies, or loses data.

use std::fs;

use anyhow::ensure;
use muster_chaos::{Engine, Settings};
use muster_testing::ROOT;
use muster_testing::wait::until;

use super::super::projects::{Desk, PYTHON};
use super::{APP, COMMAND, PLAIN};
use crate::needs::SANDBOX;

const SLEEPS: &str = "scaling.sleep_after_ms = 300\n";

async fn is_refused(desk: &Desk) -> String {
    let refused = || async {
        let response = desk.request("").await?;
        assert_ne!(response.status, 200, "the app has started without its latest files");
        ensure!(String::from_utf8_lossy(&response.body).contains("volume_stranded"), "{response:?}");
        Ok(response.problem.unwrap().detail)
    };
    until("requests are refused", refused).await.unwrap()
}

#[test(slow, needs(PYTHON))]
async fn an_idle_app_survives_its_host() {
    let desk = Desk::of_three(Settings::default().patient().set("controller.down_after_ms", 3_000)).await;
    desk.deploy(&format!("{SLEEPS}{PLAIN}"));
    for row in ["a", "b"] {
        desk.get(&format!("add/{row}")).await;
        desk.volume(|volume| volume.state == "closed").await;
    }
    let host = desk.host().await;
    desk.lose(host).await;
    assert_eq!(desk.get("").await, "a,b");
    assert_ne!(desk.host().await, host);
}

#[test(needs(PYTHON))]
#[ignore = "left to .ci/full: keeps its nodes busy for a long time"]
async fn a_drain_moves_a_volume() {
    let desk = Desk::of_three(Settings::default().patient()).await;
    desk.deploy(PLAIN);
    desk.get("add/a").await;
    let host = desk.host().await;
    desk.cli(&format!("muster nodes drain {host} --wait"));
    desk.volume(|volume| volume.node != Some(host) || volume.state == "closed").await;
    assert_eq!(desk.get("").await, "a");
    assert_ne!(desk.host().await, host);
}

#[test(slow, needs(PYTHON))]
#[ignore = "left to .ci/full: waits for a lease"]
async fn a_busy_app_waits_for_its_host_until_the_loss_is_accepted() {
    let desk = Desk::of_three(Settings::default()).await;
    desk.deploy(&format!("{PLAIN}{}", PLAIN.replace("data", "more")));
    desk.get("add/a").await;
    desk.cli("muster volume snapshot shop/data");
    desk.get("add/b").await;
    let host = desk.host().await;
    desk.lose(host).await;
    let why = is_refused(&desk).await;
    let command = why.split('`').rfind(|part| part.starts_with("muster volume restore")).unwrap();
    // The status may name the app's other volume. Either command accepts the loss for both.
    let status = desk.cli("muster status 2>&1 || true").0;
    assert!(why.contains("s old") && status.contains("--accept-loss"), "{why}\n{status}");
    desk.cli(command);
    assert_eq!(desk.get("").await, "a");

    desk.cluster.restart(host).await.unwrap();
    let volume = desk.volume(|volume| volume.snapshots.iter().any(|it| it.cause == "set_aside")).await;
    let aside = volume.snapshots.iter().find(|snapshot| snapshot.cause == "set_aside").unwrap();
    assert_eq!((desk.rows_in(aside.number), desk.get("").await), ("a,b".into(), "a".into()));
}

#[test(slow, needs(PYTHON))]
#[ignore = "left to .ci/full: restarts nodes"]
async fn a_rebuilt_node_keeps_its_volumes_and_a_disk_that_lacks_them_starts_nothing() {
    let desk = Desk::of_three(Settings::default()).await;
    desk.deploy(PLAIN);
    desk.get("add/a").await;
    let cluster = &desk.cluster;
    let host = desk.host().await;
    let copies = cluster.data_dir(host).join("volumes");
    let aside = cluster.dir().join("unmounted");
    desk.lose(host).await;
    fs::rename(&copies, &aside).unwrap();
    cluster.restart(host).await.unwrap();
    assert!(is_refused(&desk).await.contains("whose disk lacks"));
    desk.lose(host).await;

    cluster.wipe(host).unwrap();
    fs::create_dir(cluster.data_dir(host)).unwrap();
    fs::rename(&aside, &copies).unwrap();
    cluster.restart(host).await.unwrap();
    assert_eq!(desk.get("").await, "a");
    assert!(desk.host().await > 3, "the node has a new id");
}

#[test(slow, needs(PYTHON))]
#[ignore = "left to .ci/full: restarts nodes"]
async fn a_shared_volume_is_used_only_by_hosts_that_really_share_it() {
    let shared = tempfile::tempdir().unwrap();
    let directory = shared.path().to_str().unwrap();
    let desk = Desk::of_three(Settings::default().patient().set("volumes.shared_dir", directory)).await;
    let said = desk.deploy(&format!("scaling.min = 3\n{PLAIN}shared = true"));
    assert!(said.contains("SQLite may corrupt"), "{said}");
    desk.get("add/a").await;
    let instances = desk.cluster.client().instances(Some("shop")).await.unwrap();
    assert!(instances.iter().any(|instance| instance.node != instances[0].node), "{instances:?}");

    // Node 3 gets a clone of the files.
    let config = desk.cluster.config_file(3);
    desk.lose(3).await;
    desk.shell(&format!(
        "cp -a {directory} clone; sed -i \"s|{directory}|$PWD/clone|\" {}",
        config.display()
    ));
    desk.cluster.restart(3).await.unwrap();
    let is_noticed = || async {
        let all = desk.cluster.instances_ever("shop").await?;
        let mut reasons = all.iter().filter_map(|instance| instance.reason.as_deref());
        ensure!(reasons.any(|reason| reason.contains("of node 3 is not the file system of node")), "{all:?}");
        Ok(())
    };
    until("node 3 notices", is_noticed).await.unwrap();
    assert_eq!(desk.get("").await, "a");
}

#[test(needs(PYTHON))]
async fn a_volume_leaves_a_node_that_is_no_longer_trusted() {
    let desk = Desk::of_three(Settings::shipped().patient()).await;
    desk.deploy(PLAIN);
    desk.get("add/milk").await;
    let host = desk.request("list").await.unwrap().node.unwrap();
    desk.cluster.configure(host, "engine.trusted = false").unwrap();
    desk.cluster.restart(host).await.unwrap();
    assert_eq!(desk.get("list").await, "milk");
    assert_ne!(desk.request("list").await.unwrap().node, Some(host));
}

#[test(needs(SANDBOX, ROOT, PYTHON))]
async fn only_a_trusted_node_runs_an_app_whose_guard_cannot_start() {
    let desk = Desk::new(Engine::Sandbox).await;
    // No guard can bind its socket there.
    let socket = desk.cluster.data_dir(1).join("sandbox/guard.sock");
    let blocked = || async {
        let _has_no_socket = fs::remove_file(&socket);
        Ok(fs::create_dir(&socket)?)
    };
    until("the socket is blocked", blocked).await.unwrap();
    desk.write("shop", &[("function.toml", &format!("{COMMAND}{PLAIN}")), ("app.py", APP)]);
    let (_, said) = desk.cli("! muster up shop");
    assert!(said.contains("guard") && said.contains("engine.trusted"), "{said}");
    desk.cluster.await_log_line(1, &["volumes_failing", "the guard"]).await.unwrap();
    desk.write("plain", &[("function.toml", COMMAND), ("app.py", APP)]);
    desk.cli("muster up plain --env DATABASE=/tmp/db");

    desk.cluster.configure(1, "engine.trusted = true").unwrap();
    desk.cluster.restart(1).await.unwrap();
    desk.cli("muster up shop --env TRUSTED=1");
    assert_eq!(desk.get("add/milk").await, "added");
}

#[test(slow, needs(PYTHON))]
#[ignore = "left to .ci/full: waits for a fence"]
async fn an_app_continues_when_its_lost_host_is_removed() {
    let desk = Desk::of_three(Settings::default()).await;
    desk.deploy(PLAIN);
    desk.get("add/a").await;
    desk.cli("muster volume snapshot shop/data");
    let host = desk.host().await;
    desk.lose(host).await;
    is_refused(&desk).await;
    desk.cli(&format!("muster cluster remove {host} --force --yes"));
    assert_eq!(desk.get("").await, "a");
}

#[test(slow, needs(PYTHON))]
#[ignore = "left to .ci/full: replaces a node"]
async fn a_host_that_still_works_saves_its_volumes_before_it_is_replaced() {
    let mut desk = Desk::of_three(Settings::default().patient()).await;
    desk.deploy(&format!("scaling.min = 1\n{PLAIN}"));
    desk.get("add/a").await;
    let host = desk.host().await;
    let request = muster_api::CreateToken { replaces: Some(host), ..Default::default() };
    let token = desk.cluster.client().create_join_token(&request).await.unwrap();
    desk.cluster.admit(&token).await.unwrap();
    desk.cluster.retire(host).await.unwrap();
    assert_eq!(desk.get("").await, "a");
}
