//! What accounts are told, and how often.

use muster_core::accounts::{self, AtEnd, Budget, Limits};
use muster_core::calls::{self, CallId, CallKind, Content, NewCall, NextStep, Outcome, Worker};
use muster_core::ids::{Incarnation, NodeId};
use muster_core::notifications::{self, FOLD, Kind, Message, TOPICS_MAX, Topic};
use muster_core::plans::Decimal;
use muster_core::quota::Subject;
use muster_core::units::Millis;
use muster_core::{Command, Reply};

use crate::world::{World, account, example};

fn run(world: &mut World, command: Command) -> Reply {
    world.apply(world.state.clock.0 + 1, command)
}

fn listening() -> World {
    let mut world = example().upgraded();
    for name in ["owner", "alice", "bob"] {
        let set = notifications::Command::SetUrl {
            account: account(name),
            url: Some("https://chat.test/x".into()),
        };
        run(&mut world, Command::Notifications(set));
    }
    world
}

/// Alice sends a job to `f`, which ends.
fn end_job(world: &mut World, kind: CallKind, next: NextStep) {
    let call = CallId(world.state.clock.0.into());
    let function = "f".parse().unwrap();
    let job = NewCall {
        id: call,
        account: account("alice"),
        recipient: world.state.owner_of(&function),
        function,
        kind,
        request: Content::Inline([1].into()),
        key: None,
        worker: Some(Worker { node: NodeId(1), incarnation: Incarnation(1) }),
        depth: 0,
        order: None,
        not_before: None,
        started_by: None,
        starter_tenant: None,
        authority: None,
        tenant: None,
    };
    run(world, Command::Calls(calls::Command::Accept(job)));
    let outcome =
        Outcome { at: world.state.clock, status: Some(500), problem: Some("private".into()), answer: None };
    let end = calls::Command::End {
        call,
        attempt: 1,
        outcome,
        next,
        follow_ups: Vec::new(),
        broken_off: None,
        ran: None,
    };
    run(world, Command::Calls(end));
}

fn due(world: &World, name: &str, after: Millis) -> Option<Message> {
    world.state.notifications.get(&account(name)).unwrap().due(world.state.clock + after)
}

/// Such as `dead_letter 2`.
fn summary(message: Option<Message>) -> String {
    let topics = message.into_iter().flat_map(|message| message.topics);
    topics
        .map(|(topic, tally)| format!("{} {}", topic.kind.name(), tally.count))
        .collect::<Vec<_>>()
        .join(", ")
}

fn confirmation(name: &str, Message { number, topics }: Message) -> Command {
    let counts = topics.into_iter().map(|(topic, tally)| (topic, tally.count)).collect();
    Command::Notifications(notifications::Command::Confirm { account: account(name), number, counts })
}

#[test]
fn the_first_is_sent_at_once_and_repetitions_together() {
    let mut world = listening();
    end_job(&mut world, CallKind::Request, NextStep::Succeeded);
    assert_eq!(due(&world, "owner", FOLD), None);
    end_job(&mut world, CallKind::Request, NextStep::Dead);
    assert_eq!(
        ["owner", "alice", "bob"].map(|name| summary(due(&world, name, Millis::ZERO))),
        ["dead_letter 1", "dead_letter 1", ""]
    );
    let sent = due(&world, "owner", Millis::ZERO).unwrap();
    assert!(!format!("{sent:?}").contains("private"));
    // While it is on its way, and afterwards. The second confirmation is a retry.
    for _ in 0..2 {
        end_job(&mut world, CallKind::Request, NextStep::Dead);
        run(&mut world, confirmation("owner", sent.clone()));
    }
    end_job(&mut world, CallKind::Callback, NextStep::Dead);
    let schedule = CallKind::Schedule { name: "nightly".into(), due: world.state.clock };
    end_job(&mut world, schedule, NextStep::Dead);
    assert_eq!(summary(due(&world, "owner", Millis::ZERO)), "schedule_failed 1");
    assert_eq!(summary(due(&world, "owner", FOLD)), "dead_letter 2, schedule_failed 1");
    assert_eq!(summary(due(&world, "alice", FOLD)), "dead_letter 3, schedule_failed 1, callback_failed 1");
}

#[test]
fn a_failed_delivery_loses_nothing_and_the_backlog_is_bounded() {
    let mut world = listening();
    for number in 0..200 {
        let schedule = CallKind::Schedule { name: format!("s{number}"), due: world.state.clock };
        end_job(&mut world, schedule, NextStep::Dead);
    }
    let number = due(&world, "owner", Millis::ZERO).unwrap().number;
    run(
        &mut world,
        Command::Notifications(notifications::Command::Fail {
            account: account("owner"),
            number,
            problem: "410".into(),
        }),
    );
    assert!(due(&world, "owner", Millis::ZERO).is_none() && due(&world, "owner", Millis(1000)).is_some());
    let unsent = &world.state.notifications.get(&account("owner")).unwrap().unsent;
    assert_eq!((unsent.len(), unsent.values().map(|tally| tally.count).sum::<u64>()), (TOPICS_MAX + 1, 200));
}

#[test]
fn a_budget_is_low_before_it_is_used_up() {
    let mut world = listening();
    let spent = world
        .state
        .balance(&Subject::Caller(account("alice")), world.state.clock)
        .unwrap()
        .spent
        .trillionths();
    for (percent, is_used_up) in [(50, None), (90, Some(false)), (100, Some(true))] {
        let budget =
            Some(Budget { amount: Decimal::from_trillionths(spent * 100 / percent), at_end: AtEnd::Warn });
        run(
            &mut world,
            Command::Accounts(accounts::Command::SetLimits {
                name: account("alice"),
                limits: Limits { budget, ..Limits::default() },
            }),
        );
        let low = world.state.low_budget(&account("alice"), world.state.clock);
        assert_eq!(low.map(|low| low.is_used_up), is_used_up, "{percent}");
    }
}

#[test]
fn a_problem_that_returns_is_sent_at_once() {
    let mut world = listening();
    let topic = Topic::of_problem("node_down", Some(2), None, "a b");
    assert_eq!((topic.code(), topic.node(), topic.detail()), (Some("node_down"), Some(2), Some("a b")));
    for kind in [Kind::Problem, Kind::Resolved, Kind::Problem] {
        let present = [(Topic { kind, ..topic.clone() }, "text".to_owned())].into();
        let observe = notifications::Command::Observe { account: account("alice"), present };
        run(&mut world, Command::Notifications(observe));
        let message = due(&world, "alice", Millis::ZERO).unwrap();
        assert_eq!(summary(Some(message.clone())), format!("{} 1", kind.name()));
        run(&mut world, confirmation("alice", message));
    }
}

#[test]
fn a_function_is_failing_until_a_job_succeeds() {
    use NextStep::{Dead, Succeeded};
    let mut world = listening();
    // It dies because its sender has no grant.
    end_job(&mut world, CallKind::Request, Dead);
    let pattern = accounts::Pattern::new("f").unwrap();
    let actions = [accounts::Action::Invoke].into();
    run(
        &mut world,
        Command::Accounts(accounts::Command::Grant { account: account("alice"), pattern, actions }),
    );
    for (end, failing) in
        [(Dead, Some(1)), (Succeeded, None), (Dead, None), (Dead, None), (Dead, Some(3)), (Succeeded, None)]
    {
        end_job(&mut world, CallKind::Request, end);
        let records = &world.state.calls.records;
        assert_eq!([1, 2].map(|version| records.failing(&"f".parse().unwrap(), version)), [failing, None]);
    }
    assert_eq!(world.state.calls.records.dead().map(|(_, dead)| dead).sum::<u64>(), 4);
    let is_news = |world: &World, minutes: u64| {
        let now = world.state.clock + Millis::from_secs(60 * minutes);
        world.state.calls.records.recent_death(&"f".parse().unwrap(), now).is_some()
    };
    assert_eq!([is_news(&world, 59), is_news(&world, 61)], [true, false]);
    end_job(&mut world, CallKind::Request, Dead);
    assert_eq!([is_news(&world, 23 * 60), is_news(&world, 25 * 60)], [true, false]);
}
