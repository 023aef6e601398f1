//! What the model leaves out: upgrades, late usage, lost nodes and budgets.

use muster_core::functions::Payer;
use muster_core::ids::{Incarnation, InstanceId, NodeId};
use muster_core::instances::Trigger;
use muster_core::ledger::InstanceTime;
use muster_core::plans::Amount;
use muster_core::quota::Subject;
use muster_core::state::AccountScope;
use muster_core::units::Timestamp;
use muster_core::version::Version;
use muster_core::{Command, layout, nodes};

use super::ACCOUNTS;
use super::cluster::Cluster;
use super::model::{DAY, MONTH_ENDS};
use crate::statements::statements;
use crate::world::account;

/// Alice has launched and invoked instance 1 in the first second of December.
fn launched(version: u16) -> Cluster {
    let mut cluster = Cluster::new(version, Payer::Callers, MONTH_ENDS[0]);
    cluster.launch(1, Trigger::Queued, &[("alice", 1)], 1000);
    cluster.call(1, "alice", 900);
    cluster
}

/// What the ledger has for Alice, Bob and the owner.
fn paid(cluster: &Cluster, field: fn(&InstanceTime) -> u64) -> [u64; 3] {
    let rows = cluster.world.state.ledger.instance_time();
    ACCOUNTS
        .map(|name| rows.iter().filter(|(key, _)| key.0.as_str() == name).map(|(_, time)| field(time)).sum())
}

#[test]
fn sleep_ends_bursts_and_shares_from_version_8() {
    for (version, awake, asleep, burst) in
        [(7, [10_000, 1000, 0], [DAY / 10 * 9, DAY / 10, 0], 0), (9, [1000, 10_000, 0], [0, DAY, 0], 1000)]
    {
        let mut cluster = launched(version);
        cluster.sleep(1);
        cluster.wake(1);
        cluster.call(1, "bob", 100);
        cluster.after(10_000).sleep(1);
        cluster.after(DAY).stop(1);
        assert_eq!(paid(&cluster, |time| time.millis), awake);
        assert_eq!(paid(&cluster, |time| time.sleep_millis), asleep);
        assert_eq!(paid(&cluster, |time| time.burst_startup_millis), [burst, 0, 0]);
        assert!(layout::needed_for(&cluster.world.state) <= Version(version));
    }
}

#[test]
fn an_upgrade_changes_no_statement_and_ends_old_shares() {
    let mut cluster = launched(7);
    cluster.sleep(1);
    cluster.after(40 * DAY).raise(7);
    let before = statements(&cluster.world.state);
    cluster.raise(8);
    cluster.raise(9);
    assert_eq!(statements(&cluster.world.state), before);
    cluster.after(5 * DAY).stop(1);
    assert_eq!(paid(&cluster, |time| time.millis + time.sleep_millis), [42 * DAY, 0, 3 * DAY + 1000]);
    assert_eq!(paid(&cluster, |time| time.burst_startup_millis), [0; 3]);
}

#[test]
fn usage_during_sleep_counts_only_for_a_wake_that_follows_at_once() {
    let mut cluster = launched(9);
    cluster.sleep(1);
    cluster.after(1000).call(1, "alice", 5000);
    cluster.after(60_000).call(1, "bob", 1);
    cluster.after(1000).wake(1);
    cluster.after(7000).stop(1);
    assert_eq!(paid(&cluster, |time| time.millis), [1000, 7000, 0]);
    assert_eq!(paid(&cluster, |time| time.sleep_millis), [62_000, 0, 0]);
}

#[test]
fn late_usage_of_a_deleted_caller_leaves_no_share_to_its_name() {
    let mut cluster = launched(9);
    cluster.sleep(1);
    cluster.call(1, "bob", 10);
    cluster.delete("bob");
    cluster.wake(1);
    cluster.call(1, "bob", 10);
    cluster.create("bob");
    cluster.after(7000).stop(1);
    assert_eq!(paid(&cluster, |time| time.millis), [1000, 0, 7000]);
}

#[test]
fn a_lost_instance_is_charged_for_exactly_its_life() {
    let mut cluster = launched(9);
    let last_alive = Timestamp(cluster.now);
    cluster.after(2000).transfer("bob");
    // The node returns, and ships its journal before it registers.
    cluster.after(3 * DAY).report(1, "alice", 10, last_alive.0);
    let node = NodeId(1);
    let incarnation = Incarnation(2);
    let run = nodes::PreviousRun { last_alive, host_restarted: true };
    cluster.apply(Command::Nodes(nodes::Command::EndPreviousRun { node, incarnation, run, survivors: None }));
    assert_eq!(paid(&cluster, |time| time.millis), [3000, 0, 0]);
    let lost = cluster.world.state.instances.get(InstanceId(1)).unwrap();
    assert_eq!(lost.ended_at.unwrap().since(lost.placed_at).0, 3000);
}

#[test]
fn instances_are_not_charged_for_the_time_that_the_clock_skips() {
    let mut cluster = launched(19);
    let to = Timestamp(cluster.now + 2000 + 45 * DAY);
    cluster.after(2000).apply(Command::AdvanceClock { to });
    assert_eq!(cluster.world.state.clock, to);
    // An entry that the leader stamped before the step.
    cluster.apply(Command::AdvanceClock { to });
    cluster.after(45 * DAY + 4000).stop(1);
    assert_eq!(paid(&cluster, |time| time.millis), [3000, 0, 4000]);
    let audit = cluster.world.state.audit.list(Timestamp(0), Timestamp(u64::MAX));
    assert_eq!(audit.iter().filter(|entry| &*entry.record.change.action == "cluster.clock").count(), 1);
}

#[test]
fn budgets_follow_the_shares() {
    let mut cluster = launched(9);
    cluster.sleep(1);
    cluster.wake(1);
    cluster.call(1, "bob", 10);
    let state = &cluster.world.state;
    let now = Timestamp(cluster.now + 5 * DAY);
    for name in ACCOUNTS.map(account) {
        let statement = state.statement(&name, now.month(), None, AccountScope::Present, now).unwrap();
        let spent = state.balance(&Subject::Caller(name), now).unwrap().spent;
        assert!(!spent.is_zero());
        assert_eq!(Amount::from(spent), statement.total);
    }
}
