use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::Reply;
use crate::accounts::KeyHash;
use crate::ids::{ClusterId, Incarnation, KeyId};
use crate::state::{self, Applied, ClusterState, CommandResult, Entry, ProposalId};
use crate::units::Timestamp;

fn range(oldest: u16, newest: u16) -> Range {
    Range { oldest: Version(oldest), newest: Version(newest) }
}

fn supports(oldest: u16, newest: u16) -> Option<Support> {
    Some(Support { range: range(oldest, newest), holds: false })
}

fn members(reported: &[Option<Support>]) -> BTreeMap<NodeId, Option<Support>> {
    (1..).map(NodeId).zip(reported.iter().copied()).collect()
}

#[test]
fn the_version_is_raised_as_far_as_all_members_support_it() {
    use Obstacle::{Holds, Silent, Unsupported};
    let held = |by: &[(u64, Obstacle)]| Step::Held {
        to: Version(2),
        by: by.iter().map(|(node, why)| (NodeId(*node), *why)).collect(),
    };
    let holds = supports(1, 2).map(|support| Support { holds: true, ..support });
    for (name, reported, want) in [
        ("no members", vec![], Step::Newest),
        ("no member supports another", vec![supports(1, 1), supports(1, 1)], Step::Newest),
        ("no member that responded supports another", vec![supports(1, 1), None], Step::Newest),
        ("all support it", vec![supports(1, 2); 3], Step::Raise { to: Version(2) }),
        (
            "all support several newer ones",
            vec![supports(1, 9), supports(2, 7)],
            Step::Raise { to: Version(7) },
        ),
        (
            "one is old",
            vec![supports(1, 2), supports(1, 1), supports(1, 2)],
            held(&[(2, Unsupported(range(1, 1)))]),
        ),
        ("one is silent", vec![supports(1, 2), supports(1, 2), None], held(&[(3, Silent)])),
        ("one is too new", vec![supports(1, 2), supports(3, 4)], held(&[(2, Unsupported(range(3, 4)))])),
        ("one holds", vec![holds, supports(1, 2)], held(&[(1, Holds)])),
        (
            "two members prevent it",
            vec![None, supports(1, 1), supports(1, 2)],
            held(&[(1, Silent), (2, Unsupported(range(1, 1)))]),
        ),
        ("a single node", vec![supports(1, 2)], Step::Raise { to: Version(2) }),
    ] {
        assert_eq!(next(Version(1), &members(&reported)), want, "{name}");
    }
}

#[test]
fn a_cluster_below_the_floor_rises_once_a_majority_supports_that() {
    let old = supports(1, FLOOR.0 - 1);
    let previous = supports(1, FLOOR.0);
    let own = supports(1, SUPPORTED.newest.0);
    let holds = own.map(|support| Support { holds: true, ..support });
    let voters = [(1..=3).map(NodeId).collect()];
    for (name, reported, of_stored, of_new) in [
        ("a voter is silent", vec![own, own, None], Some(FLOOR), Some(SUPPORTED.newest)),
        ("most members are silent", vec![own, own, None, None, None], Some(FLOOR), Some(SUPPORTED.newest)),
        ("most voters are silent", vec![own, None, None, own, own], None, None),
        ("one holds", vec![own, holds, own], Some(FLOOR), Some(FLOOR)),
        ("one runs the previous release", vec![own, previous, None], Some(FLOOR), Some(FLOOR)),
        ("a learner is older", vec![own, own, own, old], None, None),
    ] {
        let lifted = |is_new| lift(&members(&reported), &voters, is_new);
        assert_eq!([lifted(false), lifted(true)], [of_stored, of_new], "{name}");
    }
}

fn support() -> impl Strategy<Value = Option<Support>> {
    let some = (1..5_u16, 0..4_u16, any::<bool>())
        .prop_map(|(oldest, more, holds)| Support { range: range(oldest, oldest + more), holds });
    proptest::option::weighted(0.8, some)
}

#[derive(Clone, Debug)]
enum Event {
    /// A node joins, restarts with another release, or stops responding.
    Reports(u64, Option<Support>),
    /// A node is removed.
    Leaves(u64),
    /// The leader takes the next step.
    Step,
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let event = prop_oneof![
        2 => (1..5_u64, support()).prop_map(|(node, support)| Event::Reports(node, support)),
        1 => (1..5_u64).prop_map(Event::Leaves),
        2 => Just(Event::Step),
    ];
    proptest::collection::vec(event, 1..60)
}

proptest! {
    /// The version is only raised if all members support the new one, in any order of events.
    #[test]
    fn the_version_is_never_lowered_nor_raised_past_a_member(events in events()) {
        let mut state = Version::FIRST;
        let mut members: BTreeMap<NodeId, Option<Support>> = BTreeMap::new();
        for event in events {
            let before = state;
            match event {
                Event::Reports(node, support) => drop(members.insert(NodeId(node), support)),
                Event::Leaves(node) => drop(members.remove(&NodeId(node))),
                Event::Step => match next(before, &members) {
                    Step::Raise { to } => {
                        while state < to {
                            state.raise(state.next()).expect("it is the next one");
                        }
                        prop_assert!(to > before);
                        for (node, support) in &members {
                            let support = support.unwrap_or_else(|| panic!("node {node} was silent"));
                            prop_assert!(support.range.oldest <= before.next() && to <= support.range.newest && !support.holds);
                        }
                    }
                    Step::Held { by, .. } => prop_assert!(!by.is_empty() && by.keys().all(|n| members.contains_key(n))),
                    Step::Newest => {}
                },
            }
            prop_assert!(state >= before);
        }
    }

    /// Any version may be proposed, also repeatedly.
    #[test]
    fn each_command_raises_the_version_by_one_or_not_at_all(proposed in proptest::collection::vec(0..6_u16, 1..40)) {
        let mut state = ClusterState::default();
        for (sequence, version) in (1..).zip(proposed) {
            let before = state.version;
            let version = Version(version);
            let command = Command::Raise { to: version };
            let first = apply(&mut state, 2 * sequence, command);
            let after = state.version;
            prop_assert!(after == before || first.is_ok());
            prop_assert!(after >= before);
            prop_assert!(after.0 <= before.0 + 1);
            prop_assert_eq!(apply(&mut state, 2 * sequence + 1, command).is_ok(), first.is_ok(), "a repetition");
            prop_assert_eq!(state.version, after, "a repetition changes nothing");
        }
    }
}

fn apply(state: &mut ClusterState, sequence: u64, command: Command) -> CommandResult {
    apply_any(state, sequence, state::Command::Version(command))
}

fn apply_any(state: &mut ClusterState, sequence: u64, command: state::Command) -> CommandResult {
    apply_entry(state, sequence, vec![command]).pop().unwrap()
}

fn apply_entry(state: &mut ClusterState, sequence: u64, commands: Vec<state::Command>) -> Vec<CommandResult> {
    let proposal = ProposalId { node: NodeId(1), incarnation: Incarnation(1), sequence };
    match state.apply(&Entry { at: Timestamp(1), proposal, commands: commands.into() }) {
        Applied::Results(answers) => answers,
        Applied::Repeated => panic!("{proposal:?} counts as repeated"),
    }
}

#[test]
fn an_empty_log_is_at_the_first_version_and_skips_none() {
    let mut state = ClusterState::default();
    assert_eq!(state.version, Version::FIRST);
    assert!(matches!(apply(&mut state, 1, Command::Raise { to: Version(3) }), Err(Rejection::Conflict(_))));
    assert_eq!(apply(&mut state, 2, Command::Raise { to: Version(2) }), Ok(Reply::Done));
    assert!(matches!(apply(&mut state, 3, Command::Raise { to: Version(1) }), Err(Rejection::Stale(_))));
    assert_eq!(state.version, Version(2));
}

fn bootstrap() -> state::Command {
    state::Command::Bootstrap { cluster: ClusterId(1), key: KeyId(1), hash: KeyHash::of("root") }
}

fn raise(from: u16, to: u16) -> Vec<state::Command> {
    raises(Version(from), Version(to)).collect()
}

/// The state after these entries, all of whose commands must be accepted.
fn state_after(entries: Vec<Vec<state::Command>>) -> ClusterState {
    let mut state = ClusterState::default();
    for (sequence, commands) in (1..).zip(entries) {
        let results = apply_entry(&mut state, sequence, commands);
        assert!(results.iter().all(Result::is_ok), "{results:?}");
    }
    state
}

#[test]
fn an_upgrade_has_one_audit_record_unless_an_earlier_release_may_apply_it() {
    let create = || vec![bootstrap()];
    for (name, entries, want) in [
        ("a new cluster", vec![raise(1, 19), create()], vec![]),
        ("an upgrade from 1.1", vec![raise(1, 18), create(), raise(18, 19)], (2..=19).collect()),
        ("an upgrade over several versions", vec![create(), raise(1, 19)], vec![19]),
        ("an upgrade to a later release", vec![raise(1, 19), create(), raise(19, 21)], vec![21]),
        ("an upgrade that 1.1 may apply", vec![create(), raise(1, 18)], (2..=18).collect()),
        ("a new cluster with an old founder", vec![raise(1, 3), create()], vec![2, 3]),
    ] {
        let records = state_after(entries).audit.list(Timestamp(0), Timestamp(2));
        let changes = records.iter().map(|entry| &entry.record.change);
        let upgrades = changes.filter(|change| &*change.action == "cluster.version");
        let recorded: Vec<u16> = upgrades.map(|change| change.object.parse().unwrap()).collect();
        assert_eq!(recorded, want, "{name}");
    }
}

#[test]
fn a_cluster_that_begins_at_the_newest_version_has_every_migration() {
    let newest = SUPPORTED.newest.0;
    let mut one_by_one = vec![vec![bootstrap()]];
    one_by_one.extend((1..newest).map(|from| raise(from, from + 1)));
    let mut upgraded = state_after(one_by_one);
    let mut new = state_after(vec![raise(1, newest), vec![bootstrap()]]);
    assert_ne!(new.plans, ClusterState::default().plans, "version 3 begins the proration");
    // They differ only in how they got there.
    for state in [&mut upgraded, &mut new] {
        state.audit = crate::audit::Audit::default();
        state.history = crate::history::History::default();
        apply_entry(state, 100, Vec::new());
    }
    assert_eq!(new, upgraded);
}

#[test]
fn nodes_refuse_versions_that_they_do_not_support() {
    for (own, in_effect, reported) in [
        (range(1, 2), 1, None),
        (range(1, 2), 2, None),
        (range(1, 2), 3, Some("is at version 3, and this muster-node supports only 1 to 2")),
        (range(3, 4), 2, Some("until `muster cluster status` shows version 3")),
    ] {
        let checked = own.check(Version(in_effect)).map_err(|unsupported| unsupported.to_string());
        match reported {
            None => assert_eq!(checked, Ok(())),
            Some(reported) => {
                assert!(checked.as_ref().is_err_and(|text| text.contains(reported)), "{checked:?}")
            }
        }
        assert_eq!(own.includes(Version(in_effect)), reported.is_none());
    }
}

#[test]
fn the_command_that_raises_the_version_needs_only_the_previous_one() {
    for (command, since) in [(Command::Raise { to: Version(2) }, 1), (Command::Raise { to: Version(9) }, 8)] {
        assert_eq!(state::Command::Version(command).required_version(), Version(since), "{command:?}");
    }
}
