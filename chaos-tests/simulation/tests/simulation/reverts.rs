//! All hosts return to backups that were taken one after another.

use http::Method;
use muster_simulation::scenario::{Cluster, Setup, assert_within, request, scenario, scenario_with};
use muster_storage::Memory;
use serde_json::json;

/// Copies each disk after the creation of an account `before-N`, and then creates `later`.
fn back_up(cluster: &mut Cluster, mut between: impl FnMut(&mut Cluster, u64)) -> Vec<Memory> {
    cluster.deploy("f", json!({ "scaling": { "min": 1 } }));
    let mut disks = Vec::new();
    for node in cluster.others(0) {
        cluster.account(&format!("before-{node}"));
        cluster.pass(1_000);
        disks.push(cluster.host(node).disk.copy());
        between(cluster, node);
    }
    cluster.account("later");
    disks
}

fn has_account(cluster: &Cluster, name: &str) -> bool {
    cluster.state().accounts.get(name).is_some()
}

fn warns(cluster: &mut Cluster, node: u64) -> bool {
    cluster.status(node)["problems"].to_string().contains("data_reverted")
}

/// The hosts with these numbers are the voters, and keep their ids.
fn check_continues(cluster: &mut Cluster, voters: u64) {
    let took_ms = cluster.until("the voters serve", |cluster| (1..=voters).all(|node| cluster.serves(node)));
    assert_within(took_ms, 0..=6_000);
    assert!(has_account(cluster, &format!("before-{voters}")) && !has_account(cluster, "later"));
    cluster.until("all serve", |cluster| cluster.others(0).into_iter().all(|node| cluster.serves(node)));
    for node in cluster.others(0) {
        cluster.until_writes(&[node]);
        assert!(warns(cluster, node) && (node > voters || cluster.host(node).node == node), "node {node}");
    }
    cluster.until("the function runs again", |cluster| {
        cluster
            .instances("f")
            .iter()
            .any(|(_, id)| cluster.hosts().iter().any(|host| host.containers.alive().contains(id)))
    });
    assert_eq!(cluster.invoke(1, request("f")).status, 200);
}

fn start_all(cluster: &mut Cluster) {
    cluster.others(0).into_iter().for_each(|node| cluster.start(node));
}

#[test]
fn they_continue_from_the_longest_log_and_warn_until_that_is_dismissed() {
    scenario(3, |cluster| {
        let disks = back_up(cluster, |_, _| {});
        assert!(!warns(cluster, 1));
        cluster.revert_all(disks);
        start_all(cluster);
        check_continues(cluster, 3);
        cluster.reboot_all();
        cluster.until("all serve", |cluster| (1..=3).all(|node| cluster.serves(node)));
        assert!(warns(cluster, 2));
        assert_eq!(cluster.ask(2, Method::POST, "/v1/cluster/dismiss", json!(null)).0, 204);
        assert!(!warns(cluster, 2));
    });
}

#[test]
fn also_if_each_node_was_stopped_for_its_backup() {
    scenario(3, |cluster| {
        let disks = back_up(cluster, |cluster, node| {
            cluster.crash(node);
            cluster.restart(node);
            cluster.pass(1_000);
        });
        cluster.revert_all(disks);
        start_all(cluster);
        check_continues(cluster, 3);
    });
}

#[test]
fn a_learner_with_a_later_backup_follows_the_voters() {
    scenario_with(
        Setup::founders(3).joiners(1).configure(|_, config| config.raft.voters_max = 3),
        |cluster| {
            let disks = back_up(cluster, |_, _| {});
            cluster.revert_all(disks);
            start_all(cluster);
            check_continues(cluster, 3);
            assert!(!has_account(cluster, "before-4"));
        },
    );
}

#[test]
fn they_wait_for_an_absent_voter() {
    scenario(3, |cluster| {
        let disks = back_up(cluster, |_, _| {});
        cluster.revert_all(disks);
        [1, 2].into_iter().for_each(|node| cluster.start(node));
        cluster.stays("none serves", 10_000, |cluster| !cluster.serves(1) && !cluster.serves(2));
        let local = cluster.ask(1, Method::GET, "/v1/accounts?consistency=local", json!(null));
        assert_eq!(local.0, 503, "an old copy shows nothing");
        cluster.start(3);
        check_continues(cluster, 3);
    });
}

#[test]
fn one_old_copy_beside_a_quorum_is_rebuilt_without_a_warning() {
    scenario(3, |cluster| {
        let old = back_up(cluster, |_, _| {}).remove(0);
        cluster.crash(1);
        cluster.replace_disk(1, old);
        cluster.start(1);
        cluster.until("it is rebuilt", |cluster| cluster.host(1).node > 3 && cluster.serves(1));
        assert!(has_account(cluster, "later") && !warns(cluster, 2));
    });
}

#[test]
fn logs_of_different_histories_are_left_to_the_operator() {
    scenario(3, |cluster| {
        let together: Vec<Memory> = cluster.hosts().iter().map(|host| host.disk.copy()).collect();
        let mut first = back_up(cluster, |_, _| {});
        cluster.revert_all(together);
        start_all(cluster);
        cluster.until("all serve", |cluster| (1..=3).all(|node| cluster.serves(node)));
        let mut second = back_up(cluster, |_, _| {});
        cluster.revert_all(vec![second.remove(0), second.remove(0), first.remove(2)]);
        start_all(cluster);
        cluster.stays("none serves", 10_000, |cluster| (1..=3).all(|node| !cluster.serves(node)));
    });
}
