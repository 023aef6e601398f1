//! Blobs are on a majority, and stay there. The invariant is checked throughout, and nodes collect every second.

use muster_simulation::scenario::{Cluster, Setup, Upload, assert_within, scenario_with};

fn upload(pieces: &[u64], hold_ms: u64, is_committed: bool) -> Upload {
    Upload { pieces: pieces.to_vec(), hold_ms, is_committed }
}

fn set_full(cluster: &Cluster, nodes: &[u64], is_full: bool) {
    nodes.iter().for_each(|node| cluster.folders(*node).set_full(is_full));
}

fn are_empty(cluster: &Cluster, nodes: &[u64]) -> bool {
    nodes.iter().all(|node| cluster.folders(*node).packages.is_empty())
}

#[test]
fn an_upload_is_on_three_of_five_voters_or_leaves_nothing_behind() {
    let setup = Setup::founders(5).blobs().configure(|_, config| config.packages.keep_unused_seconds = 3_600);
    scenario_with(setup, |cluster| {
        // A node that is down does not keep the others from removing what it cannot hold.
        let leader = cluster.leader();
        let [entry, roomy, full, dead] = cluster.others(leader)[..] else { panic!("there are five nodes") };
        set_full(cluster, &[leader, full], true);
        cluster.crash(dead);
        let refusal = cluster.wait(cluster.upload(entry, upload(&[1, 2], 0, true))).unwrap_err().to_string();
        assert!(refusal.contains("no majority"), "{refusal}");
        assert_eq!(cluster.folders(roomy).packages.removed(), 0, "its upload held the copies until now");
        assert_within(cluster.until("its node is clean", |cluster| are_empty(cluster, &[entry])), 0..=500);
        assert_within(cluster.until("its peer is clean", |cluster| are_empty(cluster, &[roomy])), 0..=5_500);
        assert_eq!(cluster.folders(roomy).packages.removed(), 3);

        set_full(cluster, &[full], false);
        cluster.wait(cluster.upload(entry, upload(&[1, 2], 0, true))).unwrap();
        assert_eq!(cluster.copies(Upload::piece(2)), [entry, roomy, full]);
    });
}

#[test]
fn a_slow_upload_outlasts_collection_and_an_abandoned_one_does_not() {
    scenario_with(Setup::founders(3).blobs(), |cluster| {
        set_full(cluster, &[3], true);
        let slow = cluster.upload(1, upload(&[1, 2], 4_000, true));
        cluster.wait(cluster.upload(2, upload(&[2, 3], 0, false))).unwrap();
        cluster.wait(slow).unwrap();
        let copies = [1, 2, 3].map(|piece| cluster.copies(Upload::piece(piece)));
        assert_eq!(copies, [vec![1, 2], vec![1, 2], vec![]]);
    });
}

#[test]
fn a_damaged_copy_does_not_count_for_the_next_upload() {
    scenario_with(Setup::founders(3).blobs(), |cluster| {
        let piece = Upload::piece(1);
        cluster.wait(cluster.upload(1, upload(&[1], 0, true))).unwrap();
        cluster.until("every voter has the piece", |cluster| cluster.copies(piece).len() == 3);
        cluster.folders(2).packages.damage(piece);
        set_full(cluster, &[3], true);
        cluster.wait(cluster.upload(1, upload(&[1, 2], 0, true))).unwrap();
        assert_eq!(cluster.copies(piece), [1, 2, 3]);
    });
}

#[test]
#[ignore = "left to .ci/full: computes for a long time"]
fn new_voters_have_what_the_state_refers_to_and_what_uploads_hold() {
    scenario_with(Setup::founders(5).blobs(), |cluster| {
        let leader = cluster.leader();
        let [second, third, fourth, fifth] = cluster.others(leader)[..] else {
            panic!("there are five nodes")
        };
        set_full(cluster, &[fourth, fifth], true);
        cluster.wait(cluster.upload(leader, upload(&[1], 0, true))).unwrap();
        cluster.set_voters(&[leader, second, third]);
        cluster.until("there are three voters", |cluster| cluster.voters().len() == 3);
        // Until every node has the entry, their views differ.
        cluster.pass(100);
        cluster.stays("a learner without the package gets no vote", 2_000, |cluster| {
            cluster.voters().len() == 3
        });

        set_full(cluster, &[third], true);
        let _held = cluster.upload(leader, upload(&[2], 60_000, true));
        cluster.until("it is acknowledged", |cluster| cluster.acknowledged_uploads() == 2);
        assert_eq!(cluster.copies(Upload::piece(2)).len(), 2);
        set_full(cluster, &[fourth, fifth], false);
        cluster.until("there are five voters", |cluster| cluster.voters().len() == 5);
        assert!(cluster.has_uploads() && cluster.copies(Upload::piece(2)).len() >= 3);
    });
}
