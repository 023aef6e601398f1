//! How votes move over time, with the default settings.

use proptest::prelude::*;

use super::tests::{state, view};
use super::*;
use crate::health::{Cause, Impairment};
use crate::ids::Incarnation;
use crate::units::Timestamp;
use crate::zones;

struct World {
    state: ClusterState,
    view: View,
    standings: Standings,
    /// Other nominees are prepared at once.
    responses: BTreeMap<NodeId, Preparation>,
}

impl World {
    /// One letter for the zone of each node, or `.` for none. The first nodes vote.
    fn new(zones: &str, voters: usize) -> World {
        let ids: Vec<String> = (1..=zones.len()).map(|id| id.to_string()).collect();
        let members = format!("{} | {}", ids[..voters].join(" "), ids[voters..].join(" "));
        World::of(&ids.join(" "), &members).labelled(zones)
    }

    fn labelled(mut self, zones: &str) -> World {
        for (id, zone) in (1..).map(NodeId).zip(zones.chars()).filter(|(_, zone)| *zone != '.') {
            let mut profile = self.state.nodes.get(id).unwrap().profile.clone();
            profile.labels.insert(zones::LABEL.into(), zone.into());
            self.state.nodes.register(id, Incarnation(1), &profile, Timestamp(1)).unwrap();
        }
        self
    }

    fn of(nodes: &str, members: &str) -> World {
        let mut state = state(nodes);
        state.version = crate::version::FLOOR;
        World {
            state,
            view: view(members),
            standings: Standings::new(Millis(2_000)),
            responses: BTreeMap::new(),
        }
    }

    fn set_down(&mut self, down: &[u64]) -> &mut World {
        for id in self.view.members.keys() {
            let condition = if down.contains(&id.0) { Condition::Down } else { Condition::Ready };
            self.state.nodes.set_condition(*id, Incarnation(1), condition, "", Timestamp(1)).unwrap();
        }
        self
    }

    fn step(&mut self, span: Millis) -> Option<Step> {
        let limits = Limits { voters_max: 5, lease: Millis(3_000) };
        self.standings.observe(&self.state, &self.view, span);
        let respond = |node| (node, self.responses.get(&node).copied().unwrap_or(Preparation::Complete));
        let asked = nominees(&self.state, &self.view, &self.standings, &limits);
        self.standings.set_preparations(asked.into_iter().map(respond).collect());
        next(&self.state, &self.view, &RemovalTimers::default(), &self.standings, &limits)
    }

    /// Returns the ids of the voters afterwards. No step may lower the failures that are tolerated.
    fn pass(&mut self, seconds: u64) -> String {
        for _ in 0..seconds {
            let before = self.tolerated();
            match self.step(Millis(1_000)) {
                Some(Step::SetVoters(voters)) => self.view.voters = voters,
                Some(Step::TransferLeadership { to }) => self.view.leader = to,
                other => assert_eq!(other, None),
            }
            assert!(self.tolerated() >= before, "{:?}", self.view);
        }
        self.view.voters.iter().map(ToString::to_string).collect()
    }

    fn tolerated(&self) -> Option<usize> {
        let up = self.view.voters.iter().filter(|node| is_up(&self.state, **node)).count();
        up.checked_sub(self.view.voters.len() / 2 + 1)
    }
}

#[test]
fn the_voters_during_and_after_an_outage() {
    for (name, zones, voters, down, during, after) in [
        ("a learner takes over for good", "......", 5, &[2][..], "13456", "13456"),
        ("two learners", ".......", 5, &[2, 3], "14567", "14567"),
        ("no learner", ".....", 5, &[2], "12345", "12345"),
        ("the learner is down too", "......", 5, &[2, 6], "12345", "12345"),
        ("no quorum", "........", 5, &[2, 3, 4], "12345", "12345"),
        ("three of three tolerate more than three of four", "....", 4, &[2], "134", "1234"),
        ("a learner of the same zone", "aabbcac", 5, &[5], "12347", "12347"),
        ("a zone returns", "aabbca", 5, &[5], "12346", "12345"),
        ("an unlucky order", "aaabbcc", 5, &[], "12456", "12456"),
        ("all founders in one zone", "aaabcbc", 3, &[], "12456", "12456"),
        ("more voters would depend on one zone", "abcaa", 3, &[3], "124", "123"),
        ("so does a fourth", "aabc", 4, &[], "134", "134"),
        ("five never become three", "aaabc", 5, &[], "12345", "12345"),
        ("two zones", "aaaaabbb", 5, &[], "12367", "12367"),
        ("no vote moves to an unknown zone", "aaaaa.", 5, &[], "12345", "12345"),
    ] {
        let mut world = World::new(zones, voters);
        assert_eq!(world.set_down(down).pass(35), during, "{name}");
        assert_eq!(world.set_down(&[]).pass(35), after, "{name}, afterwards");
    }
}

#[test]
fn restarts_move_nothing_but_a_crash_loop_does() {
    for (up_seconds, want) in [(5, "12345"), (1, "13456")] {
        let mut world = World::new("......", 5);
        for _ in 0..3 {
            world.set_down(&[2]).pass(29);
            world.set_down(&[]).pass(up_seconds);
        }
        assert_eq!(world.pass(1), want);
    }
}

#[test]
fn a_voter_with_a_full_disk_gives_way_unless_its_zone_needs_it() {
    for (zones, impaired, want) in [
        ("......", &[2][..], "13456"),
        ("......", &[1], "23456"),
        ("......", &[2, 6], "12345"),
        ("aabbca", &[5], "12345"),
    ] {
        let mut world = World::new(zones, 5);
        for id in impaired {
            let full = Some(Impairment { is_out: false, cause: Cause::DiskFull });
            world.state.nodes.set_impairment(NodeId(*id), Incarnation(1), full, Timestamp(1)).unwrap();
        }
        assert_eq!(world.pass(35), want, "{zones} {impaired:?}");
        assert!(world.view.voters.contains(&world.view.leader));
    }
}

#[test]
fn a_pause_of_the_leader_does_not_count() {
    assert_eq!(World::new("......", 5).set_down(&[2]).step(Millis::from_secs(3_600)), None);
}

#[test]
fn a_node_that_fails_again_waits_twice_as_long_for_a_vote() {
    let mut world = World::new("aabbca", 5);
    for seconds in [8, 16, 32] {
        assert_eq!(world.set_down(&[5]).pass(30), "12346");
        assert_eq!(world.set_down(&[]).pass(seconds - 1), "12346");
        assert_eq!(world.pass(1), "12345");
    }
}

#[test]
fn only_a_prepared_learner_gets_a_vote() {
    use Preparation::{Complete, Failed, Fetching};
    for (responses, want) in [
        ([Fetching, Complete, Complete], "12345"),
        ([Failed, Complete, Complete], "13457"),
        ([Failed, Failed, Complete], "13458"),
        ([Failed, Failed, Failed], "12345"),
    ] {
        let mut world = World::new("........", 5);
        world.responses = (6..).map(NodeId).zip(responses).collect();
        assert_eq!(world.set_down(&[2]).pass(40), want, "{responses:?}");
        world.responses.clear();
        assert!(!world.pass(1).contains('2'), "{responses:?}");
    }
}

#[test]
fn a_voter_stays_until_its_replacement_has_the_copies() {
    let mut world = World::of("1 2 3 4>3", "1 2 3 | 4");
    world.responses.insert(NodeId(4), Preparation::Failed);
    assert_eq!(world.pass(60), "123");
    world.responses.clear();
    assert_eq!(
        world.step(Millis(200)),
        Some(Step::Propose(Members::Remove { node: NodeId(3), force: true }))
    );
}

#[test]
fn the_voters_do_not_grow_while_the_only_host_of_a_zone_is_rebuilt() {
    let mut world = World::of("1 2 3! 4 5 6 7>3", "1 2 3 | 4 5 6 7?").labelled("ab.aaa");
    world.state.nodes.forget(NodeId(7));
    assert_eq!(world.pass(20), "124");
}

#[test]
fn only_a_removal_without_force_waits_for_the_learner() {
    for (nodes, meanwhile) in [("1 2 3! 4", "12"), ("1 2 3x 4", "123")] {
        let mut world = World::of(nodes, "1 2 3 | 4");
        world.responses.insert(NodeId(4), Preparation::Fetching);
        assert_eq!(world.pass(1), meanwhile);
        world.responses.clear();
        assert_eq!(world.pass(1), "124");
    }
}

#[test]
fn an_impaired_node_is_up() {
    let mut state = state("1 2 3-");
    let full = Some(Impairment { is_out: false, cause: Cause::DiskFull });
    state.nodes.set_impairment(NodeId(2), Incarnation(1), full, Timestamp(1)).unwrap();
    assert_eq!([1, 2, 3, 4].map(|node| is_up(&state, NodeId(node))), [true, true, false, false]);
}

#[test]
fn whether_the_loss_of_a_zone_is_tolerated() {
    for (labels, down, want) in [
        ("abc", 0, true),
        ("abc", 3, false),
        ("aab", 0, false),
        ("aabc", 0, false),
        ("aabbc", 0, true),
        ("aabbc", 5, false),
        ("abcde", 5, true),
        ("a..", 0, true),
        ("a", 1, false),
    ] {
        let World { state, view, .. } = World::new(labels, labels.len());
        assert_eq!(
            zones::is_loss_tolerated(&state, &view.voters, |node| node.0 != down),
            want,
            "{labels} {down}"
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn the_voters_come_to_rest_and_are_spread(
        labels in "[abc]{5,9}|[abcd.]{5,9}",
        voters in 1..=5_usize,
        outages in prop::collection::vec(prop::collection::vec(2..=9_u64, 0..4), 0..3),
    ) {
        let mut world = World::new(&labels, voters);
        for down in outages.iter().chain([&Vec::new()]) {
            world.set_down(down).pass(45);
            prop_assert_eq!(world.step(Millis(1_000)), None);
        }
        let seats: usize = ['a', 'b', 'c', 'd'].iter().map(|zone| labels.matches(*zone).count().min(2)).sum();
        if seats >= 5 {
            let of_voters: String = world.view.voters.iter().filter_map(|node| zones::of(&world.state, *node)).collect();
            prop_assert_eq!(world.view.voters.len(), 5);
            prop_assert!(of_voters.chars().all(|zone| of_voters.matches(zone).count() <= 2), "{}", of_voters);
        }
    }
}
