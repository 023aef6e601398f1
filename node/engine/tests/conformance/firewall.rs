//! What firewall rules block, and what happens if another program removes them, as a reload of the host's firewall does.
//! Each test changes only the rules of its own devices.

use std::fs::File;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use muster_engine::DockerEngine;
use muster_testing::{DOCKER, Need, ROOT};
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::bench::{Bench, NO_GRACE, NODE, get, logs_in, sandbox_engine, until};
use crate::needs::{IPTABLES, NETNS, SANDBOX};
use crate::own_host::on_own_host;
use crate::stand_in::{StandIn, shell};

/// The rules and ports of a device's table.
fn rules_of(device: &str) -> String {
    let table = format!("ip muster-{device}");
    shell(&format!(
        "for chain in forward input outgoing postrouting; do nft list chain {table} $chain || true; done; nft list set {table} closed || true"
    ))
}

/// Makes each change, and waits until the engine has undone it.
async fn assert_restored(device: &str, losses: &[&str]) {
    let before = rules_of(device);
    for loss in losses {
        shell(&format!("nft {}", loss.replace("TABLE", &format!("ip muster-{device}"))));
        assert_ne!(rules_of(device), before, "{loss}");
        // The next loss follows at once, so it may hit the engine before it has finished this repair.
        until(&format!("`{loss}` is undone"), async || (rules_of(device) == before).then_some(())).await;
    }
}

/// A Docker engine and the name of its bridge.
async fn docker() -> (Bench, String) {
    let bench = Bench::docker().await;
    let device = format!("mu{}", &bench.cluster.to_string()[5..]);
    (bench, device)
}

/// The prefix of the devices of a sandbox engine, from the address of one of its sandboxes.
fn sandbox_device(sandbox: SocketAddr) -> String {
    let route = Command::new("ip").args(["route", "get", &sandbox.ip().to_string()]).output().unwrap();
    String::from_utf8(route.stdout).unwrap().split_once(" dev ").unwrap().1[..10].to_owned()
}

/// The instance cannot connect to a link-local stand-in, but can once the engine's rules exempt it.
async fn assert_link_local_is_blocked(instance: SocketAddr, device: &str) {
    let stand_in = StandIn::link_local();
    let connect = format!("/connect/{}", stand_in.address);
    assert_ne!(get(instance, &connect).await, "connected");
    // Repeated, because the engine may replace its chain at any time.
    until("the instance connects without the rule", async || {
        shell(&format!(
            "nft insert rule ip muster-{device} outgoing ip daddr {} return",
            stand_in.address.ip()
        ));
        (get(instance, &connect).await == "connected").then_some(())
    })
    .await;
}

#[test(needs(DOCKER, ROOT, NETNS))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn the_rules_block_link_local_addresses_for_containers() {
    let (bench, device) = docker().await;
    let (_, addr) = bench.serving("serve").await;
    assert_link_local_is_blocked(addr, &device).await;
}

#[test(needs(SANDBOX, NETNS))]
async fn the_rules_block_link_local_addresses_for_sandboxes() {
    let bench = Bench::sandbox().await;
    let (_, addr) = bench.serving("serve").await;
    assert_link_local_is_blocked(addr, &sandbox_device(addr)).await;
}

#[test(needs(DOCKER, ROOT))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn lost_rules_of_containers_are_restored() {
    let (bench, device) = docker().await;
    bench.serving("serve").await;
    assert_restored(&device, &["flush chain TABLE input", "delete table TABLE"]).await;
}

#[test(needs(DOCKER, ROOT))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn lost_rules_of_containers_are_restored_while_the_node_is_stopped() {
    let (mut bench, device) = docker().await;
    let (launch, _) = bench.serving("serve").await;
    bench.engine.close_ports(["192.0.2.1:9081".to_owned()].into()).await;
    assert!(rules_of(&device).contains("192.0.2.1 . 9081"));

    // The node stops. The engine in its place sets no rules.
    let unfiltered = DockerEngine::connect(None, bench.cluster, NODE, logs_in(&bench.folder().join("other")));
    bench.engine = Arc::new(unfiltered.await.unwrap().without_firewall());
    assert_restored(&device, &["flush chain TABLE input", "delete table TABLE"]).await;

    let lock = File::open(bench.folder().join("keeper/firewall.lock")).unwrap();
    assert!(lock.try_lock().is_err(), "the keeper still works");
    bench.engine.stop(launch.instance, NO_GRACE).await.unwrap();
    until("the keeper exits after the last container", async || lock.try_lock().ok()).await;
}

#[test(needs(SANDBOX))]
#[ignore = "left to .ci/full: waits for the firewall's periodic check"]
async fn lost_rules_of_sandboxes_are_restored() {
    let bench = Bench::sandbox().await;
    let (_, addr) = bench.serving("serve").await;
    assert_restored(&sandbox_device(addr), &["flush chain TABLE postrouting", "flush chain TABLE forward"])
        .await;
}

#[test(needs(SANDBOX, IPTABLES))]
fn the_chains_of_release_1_2_are_removed() {
    on_own_host("", async || {
        let mut bench = Bench::sandbox().await;
        let (_, addr) = bench.serving("serve").await;
        let device = sandbox_device(addr);
        shell(&format!(
            "iptables -N {device}-in; iptables -A {device}-in -m conntrack --ctdir ORIGINAL -j REJECT
             iptables -I INPUT -i {device}+ -j {device}-in; iptables -t nat -A POSTROUTING ! -o {device}+ -j MASQUERADE
             iptables -A INPUT -i other0 -j ACCEPT"
        ));
        bench.engine = sandbox_engine(&bench.folder().join("other"), |_| ()).await;
        bench.engine = sandbox_engine(&bench.folder().join("own"), |_| ()).await;
        let listener = TcpListener::bind((bench.engine.host_address().await.unwrap(), 0)).await.unwrap();
        let port = listener.local_addr().unwrap();
        bench.engine.open_port(port).await;
        assert_eq!(get(addr, &format!("/connect/{port}")).await, "connected");
        let left = shell("iptables-save");
        assert!(!left.contains(&format!("{device}-in")) && !left.contains("MASQUERADE"), "{left}");
        assert!(left.contains("other0"), "{left}");
    });
}

/// From version 28 on, Docker has its rules in chains of its own.
const FORWARD_RULES: Need = Need::new("docker-before-28", || {
    let has_own_chain = muster_testing::failure_of("iptables -w 5 -S DOCKER-FORWARD").is_none();
    has_own_chain.then(|| "this version of Docker keeps containers apart with other rules".to_owned())
});

#[test(needs(DOCKER, ROOT, FORWARD_RULES))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn containers_stay_apart_without_the_rules_of_docker() {
    let (bench, device) = docker().await;
    let (_, own) = bench.serving("serve").await;
    let (_, other) = bench.serving("serve").await;
    let between = format!("FORWARD -i {device} -o {device}");
    shell(&format!("iptables -w 5 -D {between} -j DROP"));
    // After a flush, the policy of the chain may accept everything.
    shell(&format!("iptables -w 5 -A {between} -j ACCEPT"));
    let reached = get(own, &format!("/connect/{other}")).await;
    shell(&format!("iptables -w 5 -D {between} -j ACCEPT"));
    assert_ne!(reached, "connected");
}

#[test(needs(DOCKER, ROOT))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn a_connection_to_the_host_ends_when_the_rules_are_restored() {
    let (bench, device) = docker().await;
    let (_, addr) = bench.serving("serve").await;
    let listener = TcpListener::bind((bench.engine.host_address().await.unwrap(), 0)).await.unwrap();
    let stream = format!("/stream/{}", listener.local_addr().unwrap());
    let accepted = until("the container connects while the rules are missing", async || {
        shell(&format!("nft flush chain ip muster-{device} input"));
        get(addr, &stream).await;
        timeout(Duration::from_secs(1), listener.accept()).await.ok()
    });
    let connection = Mutex::new(accepted.await.unwrap().0);
    until("nothing arrives any more", async || {
        let read = timeout(Duration::from_secs(1), connection.lock().await.read(&mut [0; 4096])).await;
        (!matches!(read, Ok(Ok(1..)))).then_some(())
    })
    .await;
    assert_eq!(get(addr, "/hello").await, "you asked for /hello", "the host still reaches the container");
}
