use std::ops::Range;

use muster_core::accounts::{self, Role};
use muster_core::functions::EngineKind;
use muster_core::ids::{Incarnation, StoreId};
use muster_core::nodes::{self, Profile, Resources};
use muster_core::version::{self, SUPPORTED, Version};
use muster_core::{Entry, ProposalId};

use super::*;

/// A leader whose messages all arrive.
#[derive(Default)]
struct Leader {
    state: ClusterState,
    notifier: Notifier,
    seconds: u64,
    sequence: u64,
}

impl Leader {
    /// `ann` and `bob` own functions, and only `ann` has a URL.
    fn new() -> Self {
        let mut leader = Leader::default();
        version::raises(Version::FIRST, SUPPORTED.newest).for_each(|raise| leader.apply(raise));
        for (name, role) in [("admin", Role::Admin), ("ann", Role::User), ("bob", Role::User)] {
            let account: AccountName = name.parse().unwrap();
            leader.apply(Any::Accounts(accounts::Command::Create { name: account.clone(), role }));
            let url = (name != "bob").then(|| "https://chat.test/x".to_owned());
            leader.apply(Any::Notifications(Command::SetUrl { account, url }));
        }
        leader
    }

    fn now(&self) -> Timestamp {
        Timestamp(self.seconds * 1000)
    }

    fn apply(&mut self, command: Any) {
        assert!(command.required_version() <= self.state.version, "{command:?}");
        self.sequence += 1;
        let proposal = ProposalId { node: NodeId(1), incarnation: Incarnation(1), sequence: self.sequence };
        self.state.apply(&Entry { at: self.now(), proposal, commands: [command].into() });
    }

    /// Runs until `end`, with `problems` in the given spans of seconds. Returns the messages as `SECOND ACCOUNT KIND`.
    fn run(&mut self, problems: &[ClusterProblem], spans: &[Range<u64>], end: u64) -> Vec<String> {
        let mut told = Vec::new();
        while self.seconds < end {
            let exists = spans.iter().any(|span| span.contains(&self.seconds));
            let now = self.now();
            let addressed = address(&self.state, if exists { problems.to_vec() } else { Vec::new() }, now);
            for command in self.notifier.observe(&self.state, addressed, now) {
                self.apply(command);
            }
            for (account, channel) in self.state.clone().notifications.iter() {
                let Some(message) = channel.due(now) else { continue };
                let kinds = message.topics.keys().map(|topic| topic.kind.name());
                told.extend(kinds.map(|kind| format!("{} {account} {kind}", self.seconds)));
                let counts = message.topics.into_iter().map(|(topic, tally)| (topic, tally.count)).collect();
                let number = message.number;
                self.apply(Any::Notifications(Command::Confirm { account: account.clone(), number, counts }));
            }
            self.seconds += 1;
        }
        told
    }
}

fn node_down() -> ClusterProblem {
    ClusterProblem::warning("node_down", Some(2), "node 2 is down")
}

fn of(owner: &str, code: &str) -> ClusterProblem {
    ClusterProblem::warning(code, None, "it fails").of_function("shop", owner)
}

#[test]
#[expect(clippy::single_range_in_vec_init, reason = "each range is a span of time")]
fn a_problem_is_told_once_when_it_has_lasted_and_once_when_it_ends() {
    let unreachable =
        |account| ClusterProblem::warning("notifications_failing", None, "").of_account(account);
    for (problem, spans, want) in [
        (node_down(), &[][..], &[][..]),
        // A restart, and two of them.
        (node_down(), &[0..25], &[]),
        (node_down(), &[0..25, 45..70], &[]),
        (node_down(), &[0..100], &["30 admin problem", "114 admin resolved"]),
        (node_down(), &[0..50, 60..100], &["30 admin problem", "114 admin resolved"]),
        // It returns twice. The second return falls into the longer wait for its end.
        (
            node_down(),
            &[0..40, 60..100, 130..170],
            &["30 admin problem", "54 admin resolved", "90 admin problem", "229 admin resolved"],
        ),
        (of("ann", "crash_loop"), &[0..10], &["0 ann crash_loop", "24 ann resolved"]),
        (of("bob", "crash_loop"), &[0..10], &["0 admin crash_loop", "24 admin resolved"]),
        (of("ann", "volume_unsaved"), &[0..40], &["30 ann volume", "54 ann resolved"]),
        (of("ann", "dead_letters"), &[0..40], &[]),
        (of("bob", "dead_letters"), &[0..40], &["30 admin problem", "54 admin resolved"]),
        (unreachable("ann"), &[0..40], &["30 admin problem", "54 admin resolved"]),
        (unreachable("admin"), &[0..40], &[]),
    ] {
        let told = Leader::new().run(std::slice::from_ref(&problem), spans, 400);
        assert_eq!(told, want, "{problem:?} in {spans:?}");
    }
}

#[test]
fn a_new_leader_repeats_nothing_and_tells_of_the_end() {
    let mut leader = Leader::new();
    // The second leader needs ten seconds to find the problem.
    let spans = [0..40, 50..100];
    assert_eq!(leader.run(&[node_down()], &spans, 40), ["30 admin problem"]);
    leader.notifier = Notifier::default();
    assert_eq!(leader.run(&[node_down()], &spans, 100), [""; 0]);
    leader.notifier = Notifier::default();
    assert_eq!(leader.run(&[node_down()], &spans, 200), ["130 admin resolved"]);
}

#[test]
fn a_new_leader_takes_its_time_to_find_failing_requests_again() {
    let mut leader = Leader::new();
    let outage = [of("ann", "requests_failing")];
    let spans = [0..10, 80..100];
    assert_eq!(leader.run(&outage, &spans, 10), ["0 ann problem"]);
    leader.notifier = Notifier::default();
    assert_eq!(leader.run(&outage, &spans, 200), ["114 ann resolved"]);
}

#[test]
fn the_problem_of_a_node_does_not_end_with_the_node() {
    let mut leader = Leader::new();
    let node = NodeId(2);
    let incarnation = Incarnation(1);
    let profile = Profile {
        http: String::new(),
        peer: String::new(),
        capacity: Resources { memory_mb: 1024, cpu_millis: 1000 },
        cpu_overcommit: 1,
        engines: [EngineKind::Process].into(),
        labels: BTreeMap::new(),
        version: String::new(),
    };
    leader.apply(Any::Nodes(nodes::Command::Claim { node, store: StoreId(1) }));
    leader.apply(Any::Nodes(nodes::Command::Register { node, incarnation, profile }));
    let set = |condition| {
        Any::Nodes(nodes::Command::SetCondition { node, incarnation, condition, reason: "test".into() })
    };
    let backups = [ClusterProblem::warning("backup_failing", Some(2), "it fails")];
    let spans = [0..20, 20..40];
    assert_eq!(leader.run(&backups, &spans, 40), ["30 admin problem"]);
    leader.apply(set(Condition::Down));
    assert_eq!(leader.run(&backups, &spans, 300), [""; 0]);
    leader.apply(set(Condition::Ready));
    assert_eq!(leader.run(&backups, &spans, 400), ["330 admin resolved"]);
}

#[test]
fn a_problem_whose_place_another_takes_has_no_end() {
    let always = [0..100, 100..200];
    for (first, second, want) in [
        (
            of("ann", "deployment_failed").about(1),
            of("ann", "deployment_failed").about(2),
            &["10 ann deployment_failed"][..],
        ),
        (
            of("ann", "volume_full").about(1),
            of("ann", "volume_full").about(2),
            &["10 ann volume", "24 ann resolved"],
        ),
    ] {
        let mut leader = Leader::new();
        leader.run(&[first], &always, 10);
        assert_eq!(leader.run(&[second], &always, 100), want);
    }
}

#[test]
fn the_admins_are_told_if_the_owners_url_keeps_failing() {
    for (failures, want) in [(1, &["ann"][..]), (6, &["admin", "ann"])] {
        let mut leader = Leader::new();
        for number in 1..=failures {
            let fail = Command::Fail { account: "ann".parse().unwrap(), number, problem: "404".into() };
            leader.apply(Any::Notifications(fail));
        }
        let addressed = address(&leader.state, vec![of("ann", "crash_loop")], leader.now());
        assert_eq!(addressed[0].to.iter().map(AccountName::as_str).collect::<Vec<_>>(), want);
    }
}

#[test]
fn a_flood_of_problems_is_bounded() {
    let mut problems: Vec<_> = (0..500).map(|number| of("bob", "crash_loop").about(number)).collect();
    problems.push(node_down());
    let told = Leader::new().run(&problems, &[0..20, 20..40], 80);
    let count = |kind| told.iter().filter(|line| line.ends_with(kind)).count();
    assert_eq!(["crash_loop", "problem", "resolved"].map(count), [TOPICS_MAX, 2, TOPICS_MAX + 1]);
}

#[test]
fn the_history_has_the_times_at_which_a_problem_began_and_ended() {
    let mut leader = Leader::new();
    let spans = [0..10, 40..100];
    leader.run(&[node_down()], &spans, 80);
    leader.notifier = Notifier::default();
    leader.run(&[node_down()], &spans, 200);
    let events = leader.state.history.events().map(|(_, event)| (event.at.0 / 1000, event.kind.name()));
    assert_eq!(events.collect::<Vec<_>>(), [(40, "problem"), (99, "resolved")]);
}

#[test]
fn a_function_that_stands_still_for_another_reason_gets_no_all_clear() {
    let mut leader = Leader::new();
    let spans = [0..100, 100..200];
    assert_eq!(leader.run(&[of("ann", "crash_loop")], &spans, 10), ["0 ann crash_loop"]);
    assert_eq!(leader.run(&[of("ann", "not_running")], &spans, 300), ["10 ann problem", "214 ann resolved"]);
}
