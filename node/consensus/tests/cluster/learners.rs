//! Learners get few requests, and still get at once what somebody waits for. The tests run in virtual time.

use std::time::Duration;

use muster_consensus::{Hints, Member};
use muster_core::Command;
use muster_core::calls::{self, Worker};
use muster_core::ids::{FunctionName, Generation, Incarnation, InstanceId, NodeId};
use muster_core::instances::{self, LaunchCause, Trigger};
use muster_core::version::{self, Version};
use muster_testing::wait::holds;
use tokio::time::{Instant, sleep, timeout};

use crate::harness::{Cluster, bootstrap, create, usage};

const LEARNER: u64 = 4;
/// Less than the time between two heartbeats, and far less than that between two check-ins.
const AT_ONCE: Duration = Duration::from_millis(30);
const SECOND: Duration = Duration::from_secs(1);

/// Node 1 leads, and nodes 4 and 5 are learners.
async fn start() -> Cluster {
    let cluster = Cluster::start_in_memory(5).await;
    let leader = cluster.node(1);
    leader.propose(bootstrap()).await.unwrap().unwrap();
    for to in (leader.version().0 + 1..=version::FLOOR.0).map(Version) {
        leader.propose(Command::Version(version::Command::Raise { to })).await.unwrap().unwrap();
    }
    leader.set_voters([1, 2, 3].map(NodeId).into()).await.unwrap();
    sleep(SECOND).await;
    cluster
}

fn applied(cluster: &Cluster, node: u64) -> u64 {
    cluster.node(node).state().applied_index()
}

/// Commits an entry that nobody waits for.
async fn record_usage(cluster: &Cluster) {
    let _result = cluster.node(1).propose(usage(1)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_idle_learner_keeps_its_lease_with_two_requests_a_second() {
    let cluster = start().await;
    cluster.take_requests(LEARNER);
    for _ in 0..100 {
        sleep(SECOND / 10).await;
        assert!(cluster.node(LEARNER).had_quorum_within(SECOND));
    }
    let requests = cluster.take_requests(LEARNER);
    assert!(requests.len() <= 24, "{requests:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "left to .ci/full: 100 members take a minute in a debug build"]
async fn a_learner_of_a_large_cluster_sends_few_requests_without_a_quorum() {
    let mut cluster = start().await;
    for id in 6..=100 {
        let peer = format!("absent-{id}:1");
        cluster.node(1).add_learner(NodeId(id), Member { http: peer.clone(), peer }).await.unwrap();
    }
    let learner = cluster.node(LEARNER).clone();
    cluster.caught_up(&learner).await;
    let silent = cluster.node(LEARNER).silent();
    let hints = Hints { others: vec!["node-3:1".to_owned()], ..Hints::default() };
    tokio::spawn(async move { learner.find_members("node-4:1", &hints).await });
    for id in [1, 2, 5] {
        cluster.take_down(id).await;
    }
    holds(|| silent.borrow().contains(&NodeId(2))).await;
    cluster.take_requests(LEARNER);
    sleep(10 * SECOND).await;
    // Every 2 s, the remaining voter gets a probe, a search, and the question whether the learner was removed.
    let requests = cluster.take_requests(LEARNER);
    assert!((12..=18).contains(&requests.len()), "{requests:?}");
    sleep(20 * SECOND).await;
    assert!(cluster.take_requests(LEARNER).iter().any(|it| it == "misdirected"), "it tries the hint later");
    cluster.bring_up(2).await;
    holds(|| cluster.node(LEARNER).has_quorum()).await;
}

#[tokio::test(start_paused = true)]
async fn a_learner_gets_steady_writes_in_batches_and_checks_in() {
    let cluster = start().await;
    for number in 0..300 {
        if number == 100 {
            cluster.take_requests(LEARNER);
        }
        cluster.created(cluster.node(1), &format!("a{number}")).await;
        sleep(SECOND / 100).await;
        assert!(applied(&cluster, LEARNER) + 55 >= applied(&cluster, 1));
    }
    let requests = cluster.take_requests(LEARNER);
    assert!(requests.len() <= 30 && requests.iter().any(|method| method == "check-in"), "{requests:?}");
    cluster.converged().await;
}

#[tokio::test(start_paused = true)]
async fn reads_writes_and_revocations_do_not_wait_for_a_batch() {
    let cluster = start().await;
    let learner = cluster.node(LEARNER);
    for _ in 0..5 {
        record_usage(&cluster).await;
        timeout(AT_ONCE, learner.linearize()).await.unwrap().unwrap();
        assert_eq!(applied(&cluster, LEARNER), applied(&cluster, 1));

        record_usage(&cluster).await;
        let _result = timeout(AT_ONCE, learner.propose(usage(1))).await.unwrap().unwrap();

        record_usage(&cluster).await;
        timeout(AT_ONCE, cluster.node(1).wait_for_revocations()).await.unwrap();
        assert_eq!([applied(&cluster, 4), applied(&cluster, 5)], [applied(&cluster, 1); 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_entry_reaches_its_audience_at_once() {
    let cluster = start().await;
    let node = NodeId(LEARNER);
    let instance = InstanceId(1);
    let function = FunctionName::new("f").unwrap();
    let cause = LaunchCause { trigger: Trigger::Queued, accounts: Vec::new() };
    let place = instances::Command::Place {
        instance,
        function,
        version: 1,
        node,
        cause,
        by_version: false,
        tenant: None,
    };
    let ready = Command::Instances(instances::Command::MarkReady { instance, generation: Generation(1) });
    let assign =
        calls::Command::Assign { to: Worker { node, incarnation: Incarnation(1) }, calls: Vec::new() };
    for (command, earlier_writes, has_queue, audience) in [
        (usage(1), 0, false, &[][..]),
        (Command::Instances(place), 0, false, &[4]),
        (ready.clone(), 0, false, &[]),
        (ready, 0, true, &[4]),
        (create("rare"), 0, false, &[4, 5]),
        (Command::Calls(assign), 60, false, &[4]),
    ] {
        for _ in 0..earlier_writes {
            cluster.created(cluster.node(1), "frequent").await;
        }
        if has_queue {
            cluster.node(1).note_queue(node);
        }
        // Twice, because one entry may arrive with a check-in.
        let mut reached = vec![4, 5];
        for _ in 0..2 {
            let _result = cluster.node(1).propose(command.clone()).await.unwrap();
            sleep(AT_ONCE).await;
            reached.retain(|learner| applied(&cluster, *learner) == applied(&cluster, 1));
        }
        assert_eq!(reached, audience, "{command:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_entry_does_not_set_back_the_clock_of_a_learner() {
    let cluster = start().await;
    cluster.created(cluster.node(LEARNER), "own").await;
    for _ in 0..5 {
        record_usage(&cluster).await;
        sleep(SECOND * 11 / 10).await;
        let difference_ms = cluster.node(1).now().0.abs_diff(cluster.node(LEARNER).now().0);
        assert!(difference_ms < 20, "{difference_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_a_quorum_does_not_prolong_leases() {
    let mut cluster = start().await;
    let silent = cluster.node(LEARNER).silent();
    cluster.take_down(2).await;
    cluster.take_down(3).await;
    assert!(cluster.node(LEARNER).holds_lease());
    // It responds to check-ins until it resigns.
    sleep(SECOND * 3 / 2).await;
    assert!(cluster.node(1).is_leader());
    sleep(SECOND * 3 / 2 + AT_ONCE).await;
    assert!(!cluster.node(LEARNER).holds_lease());
    assert_eq!(*silent.borrow(), [2, 3].map(NodeId).into());
}

#[tokio::test(start_paused = true)]
async fn a_learner_keeps_its_quorum_through_a_failover_and_can_become_a_voter() {
    let mut cluster = start().await;
    for _ in 0..40 {
        let _result = cluster.node(LEARNER).propose(usage(100)).await.unwrap();
    }
    // Too slow to send these entries again.
    cluster.throttle(LEARNER, 20);
    cluster.take_down(1).await;
    for _ in 0..40 {
        sleep(SECOND / 10).await;
        assert!(cluster.node(LEARNER).has_quorum());
    }
    let leader = cluster.leader().await;
    cluster.throttle(LEARNER, u64::MAX);
    let promoted = cluster.node(leader).set_voters([leader, LEARNER].map(NodeId).into());
    timeout(AT_ONCE * 2, promoted).await.unwrap().unwrap();
    let _result = timeout(AT_ONCE, cluster.node(leader).propose(usage(1))).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn every_node_sees_a_learner_stop_and_return() {
    let mut cluster = start().await;
    let views = [1, 2, 5].map(|node| cluster.node(node).silent());
    let all_see = |silent: &[NodeId]| views.iter().all(|view| view.borrow().iter().eq(silent));
    cluster.take_down(LEARNER).await;
    let began = Instant::now();
    holds(|| all_see(&[NodeId(LEARNER)])).await;
    assert!(began.elapsed() < SECOND * 2, "before it is down");
    cluster.bring_up(LEARNER).await;
    timeout(SECOND / 4, cluster.node(LEARNER).linearize()).await.unwrap().unwrap();
    holds(|| all_see(&[])).await;
}
