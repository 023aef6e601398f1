//! The leader's next change to the Raft membership, case by case.

use std::collections::BTreeSet;

use crate::accounts::KeyHash;
use crate::ids::{Incarnation, NodeId, StoreId, TokenId};
use crate::members::{Addresses, Command as Members};
use crate::membership::{
    Limits, Member, NOTIFY_TIMEOUT, RemovalTimers, Standings, Step, View, check_removal, successor,
};
use crate::nodes::{self, Condition, Profile, Resources};
use crate::state::{ClusterState, Command, Entry, ProposalId};
use crate::units::{Millis, Timestamp};

const LIMITS: Limits = Limits { voters_max: 5, lease: Millis(3_000) };

/// A state with nodes in a short notation: `2` registered, `2-` down, `2+` joined and registered, `2*` joined but
/// never registered, `2>1` joined and registered as the replacement of 1, `2~` draining for removal, `2x` has left,
/// `2!` removed with force, `2=` expelled.
pub(super) fn state(nodes: &str) -> ClusterState {
    let mut commands = Vec::new();
    for word in nodes.split_whitespace() {
        let digits = word.find(|c: char| !c.is_ascii_digit()).unwrap_or(word.len());
        let (id, mark) = word.split_at(digits);
        let id = NodeId(id.parse().unwrap());
        if mark.starts_with(['+', '*', '>']) {
            let replaces = mark.strip_prefix('>').map(|old| NodeId(old.parse().unwrap()));
            enroll(&mut commands, id, replaces);
        }
        if mark != "*" {
            commands.push(register(id));
        }
        let node = id;
        let incarnation = Incarnation(1);
        let remove = |force| Command::Members(Members::Remove { node, force });
        match mark {
            "-" => commands.push(Command::Nodes(nodes::Command::SetCondition {
                node,
                incarnation,
                condition: Condition::Down,
                reason: "silent".into(),
            })),
            "~" => commands.push(remove(false)),
            "x" => commands.extend([remove(false), Command::Members(Members::Leave { node, incarnation })]),
            "!" => commands.push(remove(true)),
            "=" => commands.extend([remove(true), Command::Members(Members::Expel { node })]),
            _ => {}
        }
    }
    let mut state = ClusterState::default();
    let proposal = ProposalId { node: NodeId(1), incarnation: Incarnation(1), sequence: 1 };
    state.apply(&Entry { at: Timestamp(1), proposal, commands: commands.into() });
    state
}

fn enroll(commands: &mut Vec<Command>, id: NodeId, replaces: Option<NodeId>) {
    let token = TokenId(id.0);
    let hash = KeyHash::of("secret");
    let above = NodeId(id.0 - 1);
    let expires_in = Millis(1_000);
    let addresses = addresses();
    commands.push(Command::Members(Members::CreateToken { token, hash, expires_in, above, replaces }));
    commands.push(Command::Members(Members::Enroll { token, hash, store: StoreId(id.0), addresses }));
}

fn addresses() -> Addresses {
    Addresses { http: "h:1".into(), peer: "h:2".into() }
}

fn register(node: NodeId) -> Command {
    let profile = Profile {
        http: "h:1".into(),
        peer: "h:2".into(),
        capacity: Resources::default(),
        cpu_overcommit: 1,
        engines: BTreeSet::new(),
        labels: std::collections::BTreeMap::new(),
        version: "1".into(),
    };
    Command::Nodes(nodes::Command::Register { node, incarnation: Incarnation(1), profile })
}

/// `1 2 3 | 4 5?`: node 1 is the leader, 1 to 3 are voters, 4 is a learner that has caught up, and 5 is one that has
/// not.
pub(super) fn view(members: &str) -> View {
    let (voters, learners) = members.split_once('|').unwrap_or((members, ""));
    let id = |word: &str| NodeId(word.trim_end_matches('?').parse().unwrap());
    let all = voters.split_whitespace().chain(learners.split_whitespace());
    let members = all.map(|word| (id(word), Member { caught_up: !word.ends_with('?') }));
    View {
        leader: NodeId(1),
        voters: voters.split_whitespace().map(id).collect(),
        joint: false,
        members: members.collect(),
    }
}

/// For a leader that has just been elected, and has heard that all members have their copies.
fn next(state: &ClusterState, view: &View, since: &RemovalTimers, limits: &Limits) -> Option<Step> {
    let mut standings = Standings::new(Millis(2_000));
    standings
        .set_preparations(view.members.keys().map(|node| (*node, super::Preparation::Complete)).collect());
    super::next(state, view, since, &standings, limits)
}

fn ids(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

fn voters(voters: &[u64]) -> Option<Step> {
    Some(Step::SetVoters(ids(voters)))
}

fn expel(node: u64) -> Option<Step> {
    Some(Step::Propose(Members::Expel { node: NodeId(node) }))
}

fn transfer(to: u64) -> Option<Step> {
    Some(Step::TransferLeadership { to: NodeId(to) })
}

#[test]
fn the_next_change() {
    let add = |node| Some(Step::AddLearner { node: NodeId(node), addresses: addresses() });
    let remove = |node| {
        let command = Members::Remove { node: NodeId(node), force: true };
        Some(Step::Propose(command))
    };
    for (name, nodes, members, want) in [
        ("nothing to change", "1 2 3", "1 2 3", None),
        ("before any node has registered", "", "1 2 3", None),
        // joining
        ("enrolled", "1 2 3 4*", "1 2 3", add(4)),
        ("learning, never seen", "1 2 3 4*", "1 2 3 | 4", None),
        ("learning", "1 2 3 4+", "1 2 3 | 4?", None),
        ("caught up", "1 2 3 4+", "1 2 3 | 4", voters(&[1, 2, 3, 4])),
        ("caught up and down again", "1 2 3 4-", "1 2 3 | 4", None),
        ("two at once", "1 4+ 5+", "1 | 4 5", voters(&[1, 4, 5])),
        ("up to the maximum of voters", "1 2 3 4+ 5+ 6+", "1 2 3 | 4 5 6", voters(&[1, 2, 3, 4, 5])),
        ("the others stay learners", "1 2 3 4 5 6+", "1 2 3 4 5 | 6", None),
        ("no change without a quorum", "1 2- 3- 4+", "1 2 3 | 4", None),
        ("no change to voters without a quorum", "1 2 3- 4-", "1 2 3 4", None),
        ("too many voters", "1 2 3 4 5 6 7", "1 2 3 4 5 6 7", voters(&[1, 2, 3, 4, 5])),
        // leaving
        ("while it drains", "1 2 3~", "1 2 3", None),
        ("a drained voter is replaced in the same change", "1 2 3x 4+", "1 2 3 | 4", voters(&[1, 2, 4])),
        ("without a replacement", "1 2 3x", "1 2 3", voters(&[1, 2])),
        ("with force, without waiting", "1 2 3!", "1 2 3", voters(&[1, 2])),
        ("a draining learner does not become a voter", "1 2 3 4~", "1 2 3 | 4", None),
        ("a learner that has left", "1 2 3 4x", "1 2 3 | 4", expel(4)),
        ("a forced removal waits for the lease", "1 2 3!", "1 2 | 3", None),
        ("the leader transfers first", "1x 2 3", "1 2 3", transfer(2)),
        ("the leader transfers to a running voter", "1x 2- 3", "1 2 3", transfer(3)),
        ("the leader transfers to a voter that has caught up", "1x 2 3", "1 2? 3", transfer(3)),
        ("the last voter is replaced by a learner", "1x 2+", "1 | 2", voters(&[2])),
        ("then it transfers the leadership", "1x 2+", "2 | 1", transfer(2)),
        ("the new voters would have no quorum", "1 2x 3-", "1 2 3", None),
        // replacing
        ("the replacement has not caught up", "1 2 3- 4>3", "1 2 3 | 4?", None),
        ("the replaced node is removed", "1 2 3- 4>3", "1 2 3 | 4", remove(3)),
        ("the replacement becomes a voter", "1 2 3! 4>3", "1 2 3 | 4", voters(&[1, 2, 4])),
        ("a replacement that was replaced itself", "1 2 3- 4>3 5>4", "1 2 3 | 4? 5", remove(3)),
        ("is removed afterwards", "1 2 3! 4>3 5>4", "1 2 3 | 4? 5", remove(4)),
        (
            "the replacement comes before other learners",
            "1 2 3 4 5! 6 7>5",
            "1 2 3 4 5 | 6 7",
            voters(&[1, 2, 3, 4, 7]),
        ),
        ("the replaced node is removed once", "1 2 4>3 3=", "1 2 4", None),
    ] {
        assert_eq!(next(&state(nodes), &view(members), &RemovalTimers::default(), &LIMITS), want, "{name}");
    }
    let unfinished = View { joint: true, ..view("1 2 3") };
    assert_eq!(
        next(&state("1 2 3x"), &unfinished, &RemovalTimers::default(), &LIMITS),
        Some(Step::FinishJoint)
    );
}

#[test]
fn a_removal_waits_for_leases_and_informs_the_node() {
    let since = |refused: u64, expelled: Option<u64>| RemovalTimers {
        refused: [(NodeId(3), Millis(refused))].into(),
        expelled: expelled.map(|ms| (NodeId(3), Millis(ms))).into_iter().collect(),
    };
    for (name, nodes, members, since, want) in [
        ("a lease may still be valid", "1 2 3!", "1 2 | 3", since(2_999, None), None),
        ("all leases have expired", "1 2 3!", "1 2 | 3", since(3_000, None), expel(3)),
        ("it is still a voter", "1 2- 3!", "1 2 3", since(9_000, None), None),
        ("one that was never a member", "1 2 3!", "1 2", since(3_000, None), expel(3)),
        ("just expelled", "1 2 3=", "1 2 | 3", since(0, Some(0)), None),
        ("informed", "1 2 3=", "1 2 | 3", since(0, Some(200)), Some(Step::RemoveLearner(NodeId(3)))),
        ("not informed yet", "1 2 3=", "1 2 | 3?", since(0, Some(200)), None),
        (
            "could not be informed in time",
            "1 2 3=",
            "1 2 | 3?",
            since(0, Some(NOTIFY_TIMEOUT.0)),
            Some(Step::RemoveLearner(NodeId(3))),
        ),
    ] {
        assert_eq!(next(&state(nodes), &view(members), &since, &LIMITS), want, "{name}");
    }
}

#[test]
fn the_next_leader() {
    for (nodes, members, want) in [
        ("1 2 3", "1 2 3", Some(2)),
        ("1 2~ 3", "1 2 3", Some(3)),
        ("1 2- 3", "1 2 3", Some(3)),
        ("1 2 3", "1 2? 3?", None),
        ("1 2", "1 | 2", None),
        ("1", "1", None),
    ] {
        assert_eq!(successor(&state(nodes), &view(members)), want.map(NodeId), "{nodes}: {members}");
    }
}

#[test]
fn removals_that_are_refused() {
    for (nodes, voters, node, force, reported) in [
        ("1 2 3", &[1, 2, 3][..], 2, false, None),
        ("1 2 3", &[1, 2, 3], 2, true, None),
        ("1 2 3-", &[1, 2, 3], 3, false, Some("cannot drain")),
        ("1 2 3-", &[1, 2, 3], 3, true, None),
        ("1 2 3-", &[1, 2, 3], 2, false, Some("lose the quorum")),
        ("1 2 3- 4", &[1, 2, 3], 2, false, None),
        ("1 2- 3-", &[1, 2, 3], 3, true, Some("lose the quorum")),
        ("1 2", &[1, 2], 2, false, None),
        ("1 2~", &[1, 2], 1, false, Some("last voter")),
        ("1", &[1], 1, true, Some("last voter")),
        ("1 2", &[1], 1, false, None),
        ("1 2 3 4*", &[1, 2, 3], 4, false, Some("never came up")),
        ("1 2 3 4*", &[1, 2, 3], 4, true, None),
        ("1 2- 3- 4-", &[1, 2, 3], 4, true, None),
    ] {
        let checked = check_removal(&state(nodes), &ids(voters), NodeId(node), force);
        match (&checked, reported) {
            (Ok(()), None) => {}
            (Err(why), Some(reported)) => assert!(why.contains(reported), "{nodes}, {node}: {why}"),
            _ => panic!("{nodes}, {node}: {checked:?} instead of {reported:?}"),
        }
    }
}
