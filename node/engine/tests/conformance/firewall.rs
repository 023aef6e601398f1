//! What firewall rules block, and what happens if another program removes them, as a reload of the host's firewall does.
//! Each test changes only the rules of its own devices.

use std::collections::BTreeSet;
use std::fs::File;
use std::net::SocketAddr;
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::Duration;

use muster_engine::DockerEngine;
use muster_testing::{DOCKER, Need, ROOT};
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::bench::{Bench, NO_GRACE, NODE, get, logs_in, until};
use crate::needs::{IPTABLES, NETNS, SANDBOX};
use crate::stand_in::StandIn;

fn iptables(arguments: &str) -> Output {
    Command::new("iptables").args(["-w", "5"]).args(arguments.split(' ')).output().unwrap()
}

fn change(arguments: &str) {
    let changed = iptables(arguments);
    assert!(changed.status.success(), "{arguments}: {changed:?}");
}

/// The rules that name a device, each with its table.
fn rules_of(device: &str) -> BTreeSet<(&'static str, String)> {
    let of_table = |table| {
        let all = String::from_utf8(iptables(&format!("-t {table} -S")).stdout).unwrap();
        all.lines()
            .filter(|rule| rule.contains(device))
            .map(|rule| (table, rule.to_owned()))
            .collect::<Vec<_>>()
    };
    ["filter", "nat"].into_iter().flat_map(of_table).collect()
}

/// Makes each change, and waits until the engine has undone it.
async fn assert_restored(device: &str, losses: &[String]) {
    let before = rules_of(device);
    for loss in losses {
        change(loss);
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
    // Packets bypass this chain for a moment whenever Docker creates a network.
    let bypass = format!("DOCKER-USER -d {} -j RETURN", stand_in.address.ip());
    change(&format!("-I {bypass}"));
    let reached = get(instance, &connect).await;
    change(&format!("-D {bypass}"));
    assert_ne!(reached, "connected");
    // Repeated, because the engine may replace its chain at any time.
    until("the instance connects without the rule", async || {
        change(&format!("-I {device}-out -d {} -j RETURN", stand_in.address.ip()));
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

#[test(needs(SANDBOX, IPTABLES, NETNS))]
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
    let rules = rules_of(&device);
    assert!(rules.iter().filter(|(table, _)| *table == "filter").count() >= 8, "{rules:?}");
    assert!(rules.iter().any(|(_, rule)| rule.starts_with(&format!("-A {device}-out "))), "{rules:?}");
    assert_restored(&device, &[format!("-D INPUT -i {device} -j {device}-in"), format!("-F {device}-out")])
        .await;
}

#[test(needs(DOCKER, ROOT))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn lost_rules_of_containers_are_restored_while_the_node_is_stopped() {
    let (mut bench, device) = docker().await;
    let (launch, _) = bench.serving("serve").await;
    bench.engine.close_ports(["192.0.2.1:9081".to_owned()].into()).await;
    assert!(rules_of(&device).iter().any(|(_, rule)| rule.contains("--dport 9081")));

    // The node stops. The engine in its place sets no rules.
    let unfiltered = DockerEngine::connect(None, bench.cluster, NODE, logs_in(&bench.folder().join("other")));
    bench.engine = Arc::new(unfiltered.await.unwrap().without_firewall());
    assert_restored(&device, &[format!("-D INPUT -i {device} -j {device}-in"), format!("-F {device}-out")])
        .await;

    let lock = File::open(bench.folder().join("keeper/firewall.lock")).unwrap();
    assert!(lock.try_lock().is_err(), "the keeper still works");
    bench.engine.stop(launch.instance, NO_GRACE).await.unwrap();
    until("the keeper exits after the last container", async || lock.try_lock().ok()).await;
}

#[test(needs(SANDBOX, IPTABLES))]
#[ignore = "left to .ci/full: waits for the firewall's periodic check"]
async fn lost_rules_of_sandboxes_are_restored() {
    let bench = Bench::sandbox().await;
    let (_, addr) = bench.serving("serve").await;
    let device = &sandbox_device(addr);
    let rules = rules_of(device);
    let losses = ["-A POSTROUTING ", "-A DOCKER-USER -o "].map(|start| {
        let (table, rule) = rules.iter().find(|(_, rule)| rule.starts_with(start)).expect(start);
        format!("-t {table} -D {}", &rule[3..])
    });
    assert_restored(device, &losses).await;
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
    change(&format!("-D {between} -j DROP"));
    // After a flush, the policy of the chain may accept everything.
    change(&format!("-A {between} -j ACCEPT"));
    let reached = get(own, &format!("/connect/{other}")).await;
    change(&format!("-D {between} -j ACCEPT"));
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
        change(&format!("-F {device}-in"));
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
