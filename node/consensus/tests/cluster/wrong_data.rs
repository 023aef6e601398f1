//! Old copies, empty disks, clones, and replicas that differ.

use std::time::Duration;

use muster_consensus::{Consensus, Founder, SurvivingData, Suspicion, TypeConfig};
use muster_core::Command;
use muster_core::ids::{ClusterId, NodeId};
use muster_core::integrity::{EVIDENCE_SINCE, WrongData};
use muster_core::version::{self, Version};
use muster_storage::Memory;
use muster_storage::notes::COPY_IS_CURRENT;
use muster_testing::wait::{done, holds, until};
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::{EntryPayload, LogId, RaftLogReader};
use tokio::time::sleep;

use crate::harness::{Cluster, bootstrap, create};

/// Longer than a lease, and than all that a node waits for after its start.
const A_WHILE: Duration = Duration::from_secs(10);

/// Node 1 leads.
async fn three_voters() -> Cluster {
    let cluster = Cluster::start_in_memory(3).await;
    let raises =
        (2..=EVIDENCE_SINCE.0).map(|to| Command::Version(version::Command::Raise { to: Version(to) }));
    for command in [bootstrap()].into_iter().chain(raises) {
        cluster.node(1).propose(command).await.unwrap().unwrap();
    }
    let lead = || async { Ok(cluster.node(1).transfer_leadership(Some(NodeId(1))).await?) };
    if cluster.leader().await != 1 {
        until("node 1 leads", lead).await.unwrap();
    }
    for name in ["first", "second"] {
        cluster.created(cluster.node(1), name).await;
        cluster.converged().await;
    }
    cluster
}

impl Cluster {
    async fn down(&mut self, ids: &[u64]) {
        for id in ids {
            self.take_down(*id).await;
        }
    }

    async fn up(&mut self, ids: &[u64]) {
        for id in ids {
            self.bring_up(*id).await;
        }
    }

    /// Keeps only what was synced at this moment.
    async fn cut_power(&mut self, id: u64) {
        let synced = self.disks[&id].copy();
        self.take_down(id).await;
        self.disks.insert(id, synced);
    }

    fn suspicion(&self, by: u64, of: u64) -> Option<Suspicion> {
        self.node(by).suspicions().remove(&NodeId(of))
    }

    fn assert_no_alarm(&self) {
        for node in self.nodes() {
            assert_eq!((node.wrong_data(), node.suspicions()), (None, [].into()), "{node:?}");
        }
    }
}

async fn verdict(node: &Consensus) -> WrongData {
    let reason = done(node.stopped()).await;
    assert!(!node.holds_lease());
    node.wrong_data().expect(&reason)
}

async fn has(cluster: &Cluster, id: u64, account: &str) -> bool {
    cluster.caught_up(cluster.node(id)).await;
    cluster.node(id).with_state(|state| state.accounts.get(account).is_some())
}

/// Changes the last write in the log of a stopped node, which will apply it only after the next election.
async fn falsify(cluster: &Cluster, id: u64, wins_election: bool) {
    let store = cluster.open(id).await;
    let mut log = store.log::<TypeConfig>().unwrap();
    let mut entries = log.try_get_log_entries(..).await.unwrap();
    let mut last = entries.pop().unwrap();
    let EntryPayload::Normal(entry) = &mut last.payload else { panic!("{last:?}") };
    entry.commands = [create("false")].into();
    let log_id = LogId::new(last.log_id.leader_id, last.log_id.index + 1);
    let longer = wins_election.then_some(openraft::Entry { log_id, payload: EntryPayload::Blank });
    log.save_committed(entries.last().map(|entry| entry.log_id)).await.unwrap();
    log.truncate(last.log_id).await.unwrap();
    log.blocking_append([last].into_iter().chain(longer).collect::<Vec<_>>()).await.unwrap();
    store.close();
}

#[tokio::test(start_paused = true)]
async fn a_copy_that_lacks_one_write_is_recognized_after_any_number_of_restarts() {
    for (victim, others, restarts) in [(1, [2, 3], 0), (2, [1, 3], 0), (1, [2, 3], 20), (2, [1, 3], 20)] {
        let mut cluster = three_voters().await;
        let copy = cluster.disks[&victim].copy();
        cluster.created(cluster.node(1), "lost").await;
        cluster.converged().await;
        cluster.down(&[1, 2, 3]).await;
        cluster.disks.insert(victim, copy);
        for _ in 0..restarts {
            cluster.bring_up(victim).await;
            cluster.take_down(victim).await;
        }
        sleep(A_WHILE).await;
        cluster.up(&[others[0], others[1], victim]).await;
        assert_eq!(verdict(cluster.node(victim)).await, WrongData::OldCopy);
        assert_eq!(cluster.suspicion(3, victim), Some(Suspicion::Wrong(WrongData::OldCopy)));
        assert!(has(&cluster, 3, "lost").await);

        cluster.down(&[1, 2, 3]).await;
        cluster.bring_up(victim).await;
        assert_eq!(verdict(cluster.node(victim)).await, WrongData::OldCopy, "without a witness");
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_old_copy_elects_no_lagging_voter_even_if_the_witness_has_lost_its_mark() {
    let mut cluster = three_voters().await;
    cluster.take_down(3).await;
    let copy = cluster.disks[&2].copy();
    cluster.created(cluster.node(1), "last").await;
    cluster.cut_power(1).await;
    cluster.take_down(2).await;
    cluster.disks.insert(2, copy);
    // Node 3 is the first to ask for votes.
    cluster.bring_up(3).await;
    sleep(A_WHILE).await;
    cluster.up(&[1, 2]).await;
    assert!(has(&cluster, 3, "last").await);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn two_empty_voters_of_three_do_not_vote() {
    let mut cluster = three_voters().await;
    cluster.down(&[2, 3]).await;
    cluster.disks.extend([(2, Memory::new()), (3, Memory::new())]);
    cluster.up(&[2, 3]).await;
    for id in [2, 3] {
        assert_eq!(verdict(cluster.node(id)).await, WrongData::Empty);
    }
    assert!(cluster.node(1).propose(create("alone")).await.is_err());
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn power_cuts_and_restarts_of_a_bare_majority_raise_no_alarm() {
    let mut cluster = three_voters().await;
    for round in 0..18 {
        for (id, disk) in &cluster.disks {
            disk.set_barrier(Duration::from_millis((id + round) % 3 * 7));
        }
        for node in cluster.nodes() {
            node.propose_detached(create(&format!("cut-{round}"))).unwrap();
        }
        sleep(Duration::from_millis(round)).await;
        let [first, second, late] = [0, 1, 2].map(|offset| (round / 3 + offset) % 3 + 1);
        for id in [first, second, late] {
            cluster.cut_power(id).await;
        }
        cluster.up(&[first, second]).await;
        cluster.created(cluster.node(first), &format!("after-{round}")).await;
        cluster.bring_up(late).await;
        cluster.converged().await;
        cluster.assert_no_alarm();
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_clone_stops_and_its_original_stays() {
    for (id, is_old) in [(1, false), (2, false), (1, true), (2, true)] {
        let cluster = three_voters().await;
        let copy = cluster.disks[&id].copy();
        if is_old {
            cluster.created(cluster.node(1), "later").await;
        }
        let clone = cluster.start_clone(id, &copy).await;
        clone.propose_detached(create("by-the-clone")).unwrap();
        assert_eq!(verdict(&clone).await, WrongData::Clone);
        sleep(A_WHILE).await;
        cluster.created(cluster.node(id), "by-the-original").await;
        assert!(!has(&cluster, 3, "by-the-clone").await);
        cluster.assert_no_alarm();
        clone.shutdown().await;
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_or_learner_that_differs_from_the_majority_stops() {
    for is_leader in [true, false] {
        let mut cluster = three_voters().await;
        if !is_leader {
            cluster.node(1).set_voters([NodeId(1), NodeId(2)].into()).await.unwrap();
            cluster.created(cluster.node(3), "third").await;
        }
        cluster.down(&[1, 2, 3]).await;
        sleep(A_WHILE).await;
        falsify(&cluster, 3, is_leader).await;
        cluster.up(&[3, 1, 2]).await;
        assert_eq!(verdict(cluster.node(3)).await, WrongData::Diverged);
        assert_eq!(cluster.suspicion(1, 3), Some(Suspicion::Wrong(WrongData::Diverged)));
        cluster.created(cluster.node(2), "after").await;
        assert!(!has(&cluster, 1, "false").await);
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn two_voters_that_differ_wait_for_the_third() {
    let mut cluster = three_voters().await;
    cluster.down(&[1, 2, 3]).await;
    sleep(A_WHILE).await;
    falsify(&cluster, 2, false).await;
    cluster.up(&[1, 2]).await;
    sleep(A_WHILE).await;
    assert!(cluster.nodes().all(|node| !node.holds_lease() && node.wrong_data().is_none()));
    assert_eq!([cluster.suspicion(1, 2), cluster.suspicion(2, 1)], [Some(Suspicion::Undecided); 2]);
    cluster.bring_up(3).await;
    assert_eq!(verdict(cluster.node(2)).await, WrongData::Diverged);
    assert!(has(&cluster, 1, "second").await);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn two_histories_are_left_to_the_operator() {
    for writes in [1, 20] {
        let mut cluster = three_voters().await;
        cluster.take_down(3).await;
        let copy = cluster.disks[&2].copy();
        for name in ["a", "b", "c", "d", "e"] {
            cluster.created(cluster.node(1), name).await;
        }
        cluster.cut_power(1).await;
        cluster.take_down(2).await;
        cluster.disks.insert(2, copy);
        cluster.up(&[2, 3]).await;
        for number in 0..writes {
            cluster.created(cluster.node(3), &format!("other-{number}")).await;
        }
        cluster.bring_up(1).await;
        assert_eq!(verdict(cluster.node(2)).await, WrongData::OldCopy);
        for _before_and_after_a_restart in 0..2 {
            sleep(A_WHILE).await;
            assert!(cluster.nodes().all(|node| !node.holds_lease()));
            assert_eq!([cluster.suspicion(1, 3), cluster.suspicion(3, 1)], [Some(Suspicion::Undecided); 2]);
            cluster.down(&[1, 2, 3]).await;
            cluster.up(&[1, 2, 3]).await;
        }
        cluster.down(&[1, 2, 3]).await;
        for (id, account) in [(1, "e"), (2, "other-0")] {
            let node = NodeId(id);
            let member = cluster.change_address(id, &format!("new-{id}:1"));
            let data = SurvivingData::open(cluster.open(id).await, node).await.unwrap();
            data.found_cluster(Founder { node, member, cluster: ClusterId(id), paused: false })
                .await
                .unwrap();
            cluster.bring_up(id).await;
            assert!(has(&cluster, id, account).await, "either history can be recovered");
        }
        cluster.assert_no_alarm();
        cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "left to .ci/full: elections in real time"]
async fn copied_files_vote_once_the_others_or_the_operator_confirm_them() {
    let mut cluster = three_voters().await;
    let has_birth_times = cluster.dirs[&2].path().metadata().unwrap().created().is_ok();
    for by_operator in [false, true] {
        cluster.down(&[1, 2]).await;
        cluster.dirs.insert(2, cluster.copy_files(2));
        cluster.bring_up(2).await;
        if has_birth_times {
            holds(|| cluster.suspicion(2, 2) == Some(Suspicion::Unconfirmed)).await;
            assert!(cluster.node(3).linearize().await.is_err());
        }
        if by_operator {
            std::fs::write(cluster.dirs[&2].path().join(COPY_IS_CURRENT), "").unwrap()
        } else {
            cluster.bring_up(1).await
        }
        cluster.created(cluster.node(2), &format!("after-{by_operator}")).await;
        cluster.assert_no_alarm();
    }
    std::fs::remove_file(cluster.dirs[&3].path().join("db")).unwrap();
    assert_eq!(verdict(cluster.node(3)).await, WrongData::Vanished);
    cluster.stop().await;
}
