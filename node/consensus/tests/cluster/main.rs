//! Tests of a Raft group of three nodes in one process.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

mod addresses;
mod compaction;
mod harness;
mod learners;
mod storage_suite;
mod versions;
mod wrong_data;

use std::time::Duration;

use harness::{Cluster, account, create, scenario, write_until};
use muster_consensus::{Consensus, TransferError};
use muster_core::Rejection;
use muster_core::ids::NodeId;
use muster_net::tasks::Leadership;
use muster_testing::wait::{done, holds, until};

async fn every_node_accepts_writes_and_reads_its_own_writes() {
    let cluster = Cluster::start(3).await;
    for (index, node) in cluster.nodes().enumerate() {
        let name = format!("from-{index}");
        node.propose(create(&name)).await.unwrap().unwrap();
        assert!(node.with_state(|state| state.accounts.get(&name).is_some()), "own write of node {index}");
    }
    for node in cluster.nodes() {
        node.linearize().await.unwrap();
        for index in 0..3 {
            let name = format!("from-{index}");
            assert!(node.with_state(|state| state.accounts.get(&name).is_some()));
        }
    }
    cluster.stop().await;
}
scenario!(every_node_accepts_writes_and_reads_its_own_writes);

async fn a_new_leader_begins_its_rounds_with_all_that_was_committed() {
    let mut cluster = Cluster::start(3).await;
    let first = cluster.leader().await;
    cluster.created(cluster.node(first), "last").await;
    let committed = cluster.node(first).last_index();
    cluster.take_down(first).await;
    let successor = async {
        loop {
            if let Some(node) = cluster.nodes().find(|node| Leadership::is_leader(*node)) {
                return node;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let successor = done(successor).await;
    assert!(successor.with_state(|state| state.accounts.get("last").is_some()));
    assert!(successor.state().applied_index() > committed, "it has applied an entry of its own");
    cluster.stop().await;
}
scenario!(a_new_leader_begins_its_rounds_with_all_that_was_committed);

async fn a_rejected_command_is_an_answer_and_not_an_error() {
    let cluster = Cluster::start(3).await;
    for node in cluster.nodes() {
        let _created_or_exists = node.propose(create("same")).await.unwrap();
    }
    let follower = cluster.follower();
    let answer = follower.propose(create("same")).await.unwrap();
    assert!(matches!(answer, Err(Rejection::Exists { .. })), "{answer:?}");
    cluster.stop().await;
}
scenario!(a_rejected_command_is_an_answer_and_not_an_error);

async fn concurrent_writes_on_all_nodes_are_applied_once() {
    let cluster = Cluster::start(3).await;
    let mut writers = Vec::new();
    for (index, node) in cluster.nodes().enumerate() {
        for job in 0..100 {
            let node = node.clone();
            writers.push(tokio::spawn(async move {
                node.propose(create(&format!("w{index}-{job}"))).await.unwrap().unwrap();
            }));
        }
    }
    for writer in writers {
        writer.await.unwrap();
    }
    cluster.converged().await;
    for node in cluster.nodes() {
        assert_eq!(node.with_state(|state| state.accounts.iter().count()), 300);
    }
    cluster.stop().await;
}
scenario!(concurrent_writes_on_all_nodes_are_applied_once);

/// The number of usage rows in a command of nearly the maximum size.
const LARGEST_ROWS: usize = 340;

/// How often a transfer of the leadership is tried if an ordinary election interferes.
const TRIES: u32 = 5;

fn newest_term(cluster: &Cluster) -> u64 {
    cluster.nodes().map(|node| node.status().term).max().unwrap()
}

/// Whether an ordinary election may be the cause.
fn may_be_an_election(error: &TransferError) -> bool {
    use TransferError::{Behind, InProgress, NotElected, NotLeader, Unreachable};
    matches!(error, NotLeader | InProgress | Behind(_) | NotElected(_) | Unreachable)
}

async fn the_leadership_can_be_transferred_during_writes() {
    let cluster = Cluster::start(3).await;
    let mut writers = Vec::new();
    for (index, node) in cluster.nodes().enumerate() {
        let node = node.clone();
        writers.push(tokio::spawn(async move {
            for job in 0..100 {
                node.propose(create(&format!("w{index}-{job}"))).await.unwrap().unwrap();
            }
        }));
    }
    for turn in 0..6 {
        for tries in 1.. {
            let term = newest_term(&cluster);
            let leader = cluster.leader().await;
            // Requested on each node in turn, with and without a named successor.
            let to = (turn % 2 == 0).then_some(NodeId(leader % 3 + 1));
            let result = cluster.node(turn % 3 + 1).transfer_leadership(to).await;
            let election_interfered = match &result {
                Ok(successor) if successor.0 != leader && to.is_none_or(|to| to == *successor) => break,
                Ok(_) => newest_term(&cluster) > term + 1,
                Err(error) => may_be_an_election(error),
            };
            assert!(election_interfered && tries < TRIES, "{leader}: {to:?}, {result:?}");
        }
    }
    for writer in writers {
        writer.await.unwrap();
    }
    for tries in 1.. {
        cluster.leader().await;
        let result = cluster.node(1).transfer_leadership(Some(NodeId(9))).await;
        if result == Err(TransferError::NotVoter(NodeId(9))) {
            break;
        }
        assert!(result.as_ref().is_err_and(may_be_an_election) && tries < TRIES, "{result:?}");
    }
    cluster.converged().await;
    for node in cluster.nodes() {
        assert_eq!(node.with_state(|state| state.accounts.iter().count()), 300);
    }
    cluster.stop().await;
}
scenario!(the_leadership_can_be_transferred_during_writes);

async fn writes_resume_after_the_leader_has_stopped_and_it_catches_up_later() {
    let mut cluster = Cluster::start(3).await;
    cluster.nodes().next().unwrap().propose(create("before")).await.unwrap().unwrap();
    let leader = cluster.leader().await;
    cluster.take_down(leader).await;
    let survivor = cluster.nodes().next().unwrap().clone();
    survivor.propose(create("during")).await.unwrap().unwrap();
    cluster.bring_up(leader).await;
    cluster.converged().await;
    let returned = cluster.node(leader);
    for name in ["before", "during"] {
        assert!(returned.with_state(|state| state.accounts.get(name).is_some()), "{name}");
    }
    returned.propose(create("after")).await.unwrap().unwrap();
    cluster.stop().await;
}
scenario!(writes_resume_after_the_leader_has_stopped_and_it_catches_up_later);

async fn all_data_survives_a_restart_of_all_nodes() {
    let mut cluster = Cluster::start(3).await;
    for index in 0..50 {
        cluster.follower().propose(create(&format!("kept-{index}"))).await.unwrap().unwrap();
    }
    for id in 1..=3 {
        cluster.take_down(id).await;
    }
    for id in 1..=3 {
        cluster.bring_up(id).await;
    }
    let node = cluster.node(2).clone();
    cluster.caught_up(&node).await;
    assert_eq!(node.with_state(|state| state.accounts.iter().count()), 50);
    cluster.converged().await;
    cluster.stop().await;
}
scenario!(all_data_survives_a_restart_of_all_nodes);

async fn a_node_catches_up_by_snapshot_if_the_log_was_purged() {
    let mut cluster = Cluster::start_with(3, |config| {
        config.snapshot_after_entries = 50;
        config.keep_entries = 5;
    })
    .await;
    cluster.leader().await;
    let stopped = cluster.follower().node().0;
    cluster.take_down(stopped).await;
    let writer = cluster.nodes().next().unwrap().clone();
    let leader = cluster.leader().await;
    let is_purged = || cluster.node(leader).log_metrics().purged.is_some_and(|purged| purged.index > 50);
    let written = write_until(&writer, "the log is purged", |written| written >= 200 && is_purged()).await;
    cluster.bring_up(stopped).await;
    cluster.converged().await;
    let returned = cluster.node(stopped);
    assert_eq!(returned.with_state(|state| state.accounts.iter().count()), written);
    holds(|| returned.log_metrics().snapshot.is_some()).await;
    cluster.stop().await;
}
scenario!(a_node_catches_up_by_snapshot_if_the_log_was_purged);

/// One entry takes longer than openraft waits for a response, and a batch takes seconds.
async fn a_follower_with_a_slow_network_catches_up_with_large_entries() {
    const BYTES_PER_MS: u64 = 300;
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let [slow, other] = [leader % 3 + 1, (leader + 1) % 3 + 1];
    cluster.take_down(slow).await;
    cluster.throttle(slow, BYTES_PER_MS);
    for _ in 0..20 {
        let _accepted_or_rejected = cluster.node(leader).propose(harness::usage(LARGEST_ROWS)).await.unwrap();
    }
    cluster.bring_up(slow).await;
    for number in 0..10 {
        cluster.created(cluster.node(leader), &format!("meanwhile-{number}")).await;
    }
    // Without the third node, a write needs the slow node, which must first have all earlier entries.
    cluster.take_down(other).await;
    cluster.created(cluster.node(leader), "after").await;
    cluster.stop().await;
}
scenario!(a_follower_with_a_slow_network_catches_up_with_large_entries);

/// Otherwise its term would rise, and it would depose the leader when it returns.
async fn a_follower_without_a_quorum_starts_no_election() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let [alone, other] = [leader % 3 + 1, (leader + 1) % 3 + 1];
    cluster.caught_up(cluster.node(alone)).await;
    cluster.take_down(other).await;
    cluster.take_down(leader).await;
    let term = cluster.node(alone).status().term;
    // That takes longer than an election timeout.
    holds(|| !cluster.node(alone).holds_lease()).await;
    assert_eq!(cluster.node(alone).status().term, term);
    cluster.bring_up(other).await;
    cluster.created(cluster.node(alone), "elected").await;
    cluster.stop().await;
}
scenario!(a_follower_without_a_quorum_starts_no_election);

async fn without_a_quorum_nothing_is_acknowledged() {
    let mut cluster = Cluster::start_with(3, |config| {
        config.propose_timeout_ms = 1_000;
        config.read_timeout_ms = 1_000;
        config.quorum_fresh_ms = 500;
    })
    .await;
    cluster.take_down(2).await;
    cluster.take_down(3).await;
    let node = cluster.node(1).clone();
    node.propose(create("without-quorum")).await.unwrap_err();
    node.linearize().await.unwrap_err();
    holds(|| !node.has_quorum()).await;
    cluster.bring_up(2).await;
    holds(|| node.has_quorum()).await;
    cluster.created(&node, "with-quorum").await;
    cluster.stop().await;
}
scenario!(without_a_quorum_nothing_is_acknowledged);

async fn a_command_that_is_too_large_is_refused() {
    let cluster = Cluster::start(1).await;
    let error = cluster.node(1).propose(harness::usage(1_000)).await.unwrap_err();
    assert!(error.to_string().contains("bytes"), "{error}");
    cluster.node(1).propose(create("small")).await.unwrap().unwrap();
    assert!(account("small").as_str() == "small");
    done(cluster.stop()).await;
}
scenario!(a_command_that_is_too_large_is_refused);

async fn a_leader_that_restarts_serves_no_stale_reads() {
    let mut cluster = Cluster::start(3).await;
    for round in 0..5 {
        // It usually restarts before the others start an election.
        let leader = cluster.leader().await;
        let names = ["a", "b", "c"].map(|name| format!("{name}-{round}"));
        for name in &names {
            cluster.node(leader).propose(create(name)).await.unwrap().unwrap();
        }
        cluster.take_down(leader).await;
        cluster.bring_up(leader).await;
        let node = cluster.node(leader);
        cluster.caught_up(node).await;
        for name in &names {
            assert!(node.with_state(|state| state.accounts.get(name).is_some()), "{name} was acknowledged");
        }
    }
    cluster.stop().await;
}
scenario!(a_leader_that_restarts_serves_no_stale_reads);

async fn a_revocation_waits_for_all_nodes_or_until_their_leases_expire() {
    let cluster = Cluster::start_with(3, |config| {
        config.quorum_fresh_ms = 1_000;
        config.permission_lease_ms = 20_000;
    })
    .await;
    holds(|| cluster.nodes().all(Consensus::holds_lease)).await;
    let writer = cluster.follower().clone();
    writer.propose(create("any-change")).await.unwrap().unwrap();
    let index = writer.state().applied_index();
    tokio::time::timeout(Duration::from_secs(10), writer.wait_for_revocations()).await.unwrap();
    assert!(cluster.nodes().all(|node| node.state().applied_index() >= index), "all have applied it");
    cluster.stop().await;

    let mut cluster = Cluster::start_with(3, |config| {
        config.quorum_fresh_ms = 1_000;
        config.permission_lease_ms = 1_500;
        config.read_timeout_ms = 1_000;
    })
    .await;
    holds(|| cluster.nodes().all(Consensus::holds_lease)).await;
    let writer = cluster.node(cluster.leader().await).clone();
    let stopped = cluster.nodes().map(Consensus::node).find(|id| *id != writer.node()).unwrap().0;
    cluster.take_down(stopped).await;
    writer.propose(create("any-change")).await.unwrap().unwrap();
    // The stopped node does not answer, so this returns when its lease has expired.
    tokio::time::timeout(Duration::from_secs(10), writer.wait_for_revocations()).await.unwrap();
    let last = cluster.nodes().find(|node| node.node() != writer.node()).unwrap().node().0;
    cluster.take_down(last).await;
    holds(|| !writer.holds_lease()).await;
    cluster.stop().await;
}
scenario!(a_revocation_waits_for_all_nodes_or_until_their_leases_expire);

async fn a_panic_in_one_task_stops_the_node() {
    let cluster = Cluster::start(3).await;
    let broken = cluster.follower().clone();
    let other = cluster.nodes().find(|node| node.node() != broken.node()).unwrap();
    cluster.make_panic(broken.node());
    let stopped = || async {
        // Without a reader, a follower renews its lease and asks for no read index.
        let _fails_with_the_panic = broken.linearize().await;
        let reason = tokio::time::timeout(Duration::from_secs(1), broken.stopped()).await;
        if reason.is_err() {
            // The node panics only when it asks the leader, so it must not lead itself.
            let _transferred_or_not = other.transfer_leadership(Some(other.node())).await;
        }
        Ok(reason?)
    };
    let reason = until("the node stops", stopped).await.unwrap();
    assert_eq!(reason, "one of its tasks panicked");
    other.propose(create("after-the-panic")).await.unwrap().unwrap();
    cluster.stop().await;
}
scenario!(a_panic_in_one_task_stops_the_node);

#[tokio::test(start_paused = true)]
async fn consecutive_writes_take_one_request_each_and_the_last_commit_follows_at_once() {
    let cluster = Cluster::start_in_memory(3).await;
    cluster.take_requests(2);
    for number in 0..100 {
        cluster.created(cluster.node(1), &format!("a{number}")).await;
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let requests = cluster.take_requests(2).len();
    assert!(requests < 130, "{requests} requests");
    tokio::time::sleep(Duration::from_millis(5)).await;
    assert!(cluster.node(2).with_state(|state| state.accounts.get("a99").is_some()));
}
