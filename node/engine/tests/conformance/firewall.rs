//! Another program removes firewall rules, as a reload of the host's firewall does. Each test changes only the rules of its own
//! devices.

use std::collections::BTreeSet;
use std::process::{Command, Output};
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;
use tokio::time::timeout;

use crate::bench::{Bench, get, until};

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

/// A Docker engine and the name of its bridge. `None`, with a message, without root or Docker.
async fn docker() -> Option<(Bench, String)> {
    if !nix::unistd::geteuid().is_root() {
        eprintln!("skipped: only root can set firewall rules");
        return None;
    }
    let bench = Bench::docker().await?;
    let device = format!("mu{}", &bench.cluster.to_string()[5..]);
    Some((bench, device))
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_rules_of_containers_are_restored() {
    let Some((bench, device)) = docker().await else { return };
    bench.serving("serve").await;
    let rules = rules_of(&device);
    assert!(rules.iter().filter(|(table, _)| *table == "filter").count() >= 8, "{rules:?}");
    assert!(rules.iter().any(|(_, rule)| rule.starts_with(&format!("-A {device}-out "))), "{rules:?}");
    assert_restored(&device, &[format!("-D INPUT -i {device} -j {device}-in"), format!("-F {device}-out")])
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_rules_of_sandboxes_are_restored() {
    let Some(bench) = Bench::sandbox().await else { return };
    let (_, addr) = bench.serving("serve").await;
    let route = Command::new("ip").args(["route", "get", &addr.ip().to_string()]).output().unwrap();
    let route = String::from_utf8(route.stdout).unwrap();
    // The devices of an engine share the first ten characters.
    let device = &route.split_once(" dev ").unwrap().1[..10];
    let rules = rules_of(device);
    let losses = ["-A POSTROUTING ", "-A DOCKER-USER -o "].map(|start| {
        let (table, rule) = rules.iter().find(|(_, rule)| rule.starts_with(start)).expect(start);
        format!("-t {table} -D {}", &rule[3..])
    });
    assert_restored(device, &losses).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn containers_stay_apart_without_the_rules_of_docker() {
    let Some((bench, device)) = docker().await else { return };
    let ((_, own), (_, other)) = (bench.serving("serve").await, bench.serving("serve").await);
    let between = format!("FORWARD -i {device} -o {device}");
    if !iptables(&format!("-D {between} -j DROP")).status.success() {
        eprintln!("skipped: this version of Docker keeps containers apart with other rules");
        return;
    }
    // After a flush, the policy of the chain may accept everything.
    change(&format!("-A {between} -j ACCEPT"));
    let reached = get(own, &format!("/connect/{other}")).await;
    change(&format!("-D {between} -j ACCEPT"));
    assert_ne!(reached, "connected");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_to_the_host_ends_when_the_rules_are_restored() {
    let Some((bench, device)) = docker().await else { return };
    let (_, addr) = bench.serving("serve").await;
    let listener = TcpListener::bind((bench.engine.host_address().await.unwrap(), 0)).await.unwrap();
    let stream = format!("/stream/{}", listener.local_addr().unwrap());
    let accepted = until("the container connects while the rules are missing", async || {
        change(&format!("-F {device}-in"));
        get(addr, &stream).await;
        timeout(Duration::from_secs(1), listener.accept()).await.ok()
    });
    let (mut connection, _) = accepted.await.unwrap();
    until("nothing arrives any more", async || {
        let read = timeout(Duration::from_secs(1), connection.read(&mut [0; 4096])).await;
        (!matches!(read, Ok(Ok(1..)))).then_some(())
    })
    .await;
    assert_eq!(get(addr, "/hello").await, "you asked for /hello", "the host still reaches the container");
}
