use super::Verdict::{HandOver, Resign, Stay};
use super::*;

type Pairs<'a> = &'a [(u64, u64)];

/// What the voters know once their reports have spread. Nothing passes between the `cut` pairs, and the probes of the `failing`
/// callers fail although reports pass. `syncs` has nodes with the duration of their present sync.
fn settle(voters: u64, cut: Pairs, failing: Pairs, syncs: Pairs) -> BTreeMap<u64, Survey> {
    let hears = |one, other| one != other && !cut.contains(&(one, other)) && !cut.contains(&(other, one));
    let survey = |own| {
        let sync = Millis(syncs.iter().find(|(node, _)| *node == own).map_or(1, |(_, millis)| *millis));
        let others = (1..=voters).filter(|to| *to != own);
        Survey {
            own: NodeId(own),
            voter_sets: vec![(1..=voters).map(NodeId).collect()],
            reached: others.map(|to| (NodeId(to), hears(own, to) && !failing.contains(&(own, to)))).collect(),
            syncing_for: sync,
            sync_time: sync,
            sync_limit: Millis(1_000),
            ..Survey::default()
        }
    };
    let mut surveys: BTreeMap<u64, Survey> = (1..=voters).map(|own| (own, survey(own))).collect();
    for from in (0..4).flat_map(|_round| 1..=voters) {
        let report = surveys[&from].report();
        for (_, survey) in surveys.iter_mut().filter(|(to, _)| hears(from, **to)) {
            survey.reports.insert(NodeId(from), report.clone());
        }
    }
    surveys
}

#[test]
fn the_verdict_of_node_1_by_links() {
    let rows: [(u64, Pairs, Pairs, Verdict, bool); 10] = [
        (1, &[], &[], Stay, false),
        (3, &[], &[], Stay, false),
        (3, &[(1, 3), (2, 3)], &[], Stay, false),
        (3, &[(2, 3)], &[], Stay, false),
        (3, &[(1, 3)], &[], HandOver(vec![NodeId(2)]), false),
        (3, &[(1, 2), (1, 3)], &[], Resign, false),
        (3, &[], &[(2, 1), (3, 1)], Resign, true),
        (3, &[], &[(1, 2), (1, 3)], Resign, true),
        // No voter would do better.
        (3, &[], &[(1, 2), (2, 3), (3, 1)], Stay, false),
        (5, &[(1, 3), (1, 4), (1, 5)], &[], Resign, true),
    ];
    for (voters, cut, failing, verdict, defers) in rows {
        let survey = &settle(voters, cut, failing, &[])[&1];
        assert_eq!((survey.verdict(), survey.defers()), (verdict, defers), "{cut:?}, {failing:?}");
    }
}

#[test]
fn the_verdict_of_node_1_by_disks() {
    let rows: [(u64, Pairs, Pairs, Verdict); 8] = [
        (1, &[], &[(1, 9_000)], Stay),
        (3, &[], &[(1, 900)], Stay),
        (3, &[], &[(1, 1_100)], Resign),
        (3, &[], &[(2, 9_000)], Stay),
        (3, &[], &[(1, 3_000), (2, 2_000), (3, 1_000)], Stay),
        // Each quorum needs a slow disk.
        (3, &[], &[(1, 3_000), (2, 3_000)], Stay),
        (3, &[(1, 3), (2, 3)], &[(1, 3_000)], Stay),
        // Only its own quorum needs one.
        (5, &[(1, 3), (1, 4)], &[(5, 3_000)], Resign),
    ];
    for (voters, cut, syncs, verdict) in rows {
        assert_eq!(settle(voters, cut, &[], syncs)[&1].verdict(), verdict, "{cut:?}, {syncs:?}");
    }
}

#[test]
fn an_ailing_leader_hands_over_unless_it_has_the_best_links() {
    let verdict = |cut: Pairs| Survey { is_ailing: true, ..settle(3, cut, &[], &[])[&1].clone() }.verdict();
    assert_eq!(verdict(&[]), HandOver(vec![NodeId(2), NodeId(3)]));
    assert_eq!(verdict(&[(2, 3)]), Stay);
}

#[test]
fn ranks_are_compared_only_if_they_are_complete_and_of_one_membership() {
    let surveys = settle(3, &[(1, 3)], &[], &[]);
    assert_eq!(Survey { membership: 7, ..surveys[&1].clone() }.verdict(), Stay);
    assert_eq!(Survey { reached: BTreeMap::new(), ..surveys[&2].clone() }.report().rank, None);
}

#[test]
fn with_any_links_of_five_voters_the_leader_that_stays_serves_each_connected_majority() {
    let pairs: Vec<(u64, u64)> = (1..=5).flat_map(|one| (1..one).map(move |other| (one, other))).collect();
    for matrix in 0..1 << pairs.len() {
        let cut: Vec<_> =
            (0..pairs.len()).filter(|bit| matrix & (1 << bit) != 0).map(|bit| pairs[bit]).collect();
        let works = |one: u64, other: u64| !cut.contains(&(one.max(other), one.min(other)));
        let triples = pairs.iter().flat_map(|&(a, b)| (1..b).map(move |c| [a, b, c]));
        let connected: Vec<u64> =
            triples.filter(|&[a, b, c]| works(a, b) && works(a, c) && works(b, c)).flatten().collect();
        let surveys = settle(5, &cut, &[], &[]);
        for (leader, survey) in &surveys {
            match survey.verdict() {
                Stay => assert!(connected.iter().all(|node| works(*leader, *node)), "{leader}, {cut:?}"),
                HandOver(better) => {
                    assert!(surveys[&better[0].0].rank() > survey.rank(), "{leader}, {cut:?}")
                }
                Resign => assert!(!connected.contains(leader), "{leader}, {cut:?}"),
            }
        }
    }
}
