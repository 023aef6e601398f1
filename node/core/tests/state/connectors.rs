//! The window of a connector's messages, and what becomes of them while their target cannot run.

use muster_core::Command;
use muster_core::calls::{
    AttemptResult, CallId, CallKind, Command as Calls, Content, KeyDigest, LIFETIME, NewCall, NextStep,
    Outcome, Worker,
};
use muster_core::connectors::{MESSAGES_SINCE, Room};
use muster_core::functions::{self, Alias, Program, Qualifier, Spec};
use muster_core::ids::{ChangeId, FunctionName, Incarnation, NodeId};
use muster_core::units::{Millis, Timestamp};

use crate::world::{World, account, example};

const WORKER: Worker = Worker { node: NodeId(1), incarnation: Incarnation(1) };

/// The connector `feed` and its target `orders`, which has four slots.
struct Fed {
    world: World,
    sent: u128,
    alias: Option<Qualifier>,
    /// Of each attempt.
    status: Option<u16>,
}

fn name(text: &str) -> FunctionName {
    FunctionName::new(text).unwrap()
}

impl Fed {
    fn new() -> Self {
        let mut fed = Fed { world: example().upgraded(), sent: 0, alias: None, status: None };
        fed.deploy("orders", None);
        fed.deploy("feed", Some(name("orders")));
        fed
    }

    fn now(&self) -> Timestamp {
        self.world.state.clock
    }

    fn run(&mut self, command: Command) {
        self.world.apply(self.now().0, command);
    }

    fn wait(&mut self, time: Millis) {
        self.world.apply((self.now() + time).0, Command::Calls(Calls::Forget));
    }

    fn deploy(&mut self, function: &str, events_to: Option<FunctionName>) {
        let mut spec = Spec { concurrency: 4, ..Spec::new(Program::Command(vec!["f".into()]).into()) };
        spec.scaling.max = 1;
        spec.background.events_to = events_to;
        let name = name(function);
        let owner = account("owner");
        let change = ChangeId(self.now().0);
        let put = functions::Command::Put {
            name,
            spec,
            owner,
            change,
            image: None,
            restart: false,
            if_version: None,
        };
        self.run(Command::Functions(put));
    }

    fn delete(&mut self, function: &str) {
        self.run(Command::Functions(functions::Command::Delete { name: name(function), force: true }));
    }

    fn room(&self) -> Room {
        self.world.state.message_room(&name("orders"), &account("owner"), self.now())
    }

    fn send(&mut self, key: Option<u128>) {
        self.sent += 1;
        let accept = Command::Calls(Calls::Accept(NewCall {
            id: CallId(self.sent),
            account: account("owner"),
            function: name("orders"),
            kind: CallKind::Message(self.alias.clone()),
            request: Content::Inline([1].into()),
            key: None,
            worker: Some(WORKER),
            depth: 0,
            order: key.map(KeyDigest),
            not_before: None,
            recipient: None,
            started_by: None,
            tenant: None,
            starter_tenant: None,
            authority: None,
        }));
        assert_eq!(accept.required_version(), MESSAGES_SINCE);
        self.run(accept);
    }

    fn fill(&mut self, key: Option<u128>) {
        while self.room().free > 0 {
            self.send(key);
        }
    }

    /// Starts what may begin, and ends all that run. Returns their number.
    fn end_running(&mut self, next: NextStep) -> usize {
        let calls = self.world.state.startable_calls(self.now(), 9);
        self.run(Command::Calls(Calls::Assign { to: WORKER, calls }));
        let running: Vec<_> =
            self.world.state.calls.running().map(|(id, call)| (id, call.attempts)).collect();
        for &(call, attempt) in &running {
            let outcome = Outcome { at: self.now(), status: self.status, problem: None, answer: None };
            let end = Calls::End {
                call,
                attempt,
                outcome,
                next,
                follow_ups: Vec::new(),
                broken_off: None,
                ran: None,
            };
            self.run(Command::Calls(end));
        }
        running.len()
    }

    /// What would follow this result of the first message's attempt.
    fn after(&self, status: u16, not_started: bool) -> NextStep {
        let result = AttemptResult { status: Some(status), not_started, crashed: false, retry_after: None };
        let state = &self.world.state;
        state.after_attempt(&state.calls.get(CallId(1)).unwrap(), result, self.now(), 0)
    }
}

#[test]
fn the_window_follows_what_the_target_runs_and_finishes() {
    for (key, window) in [(None, 40), (Some(1), 34)] {
        let mut fed = Fed::new();
        fed.fill(key);
        assert_eq!(fed.room().unfinished, window);
        while fed.end_running(NextStep::Succeeded) > 0 {}
        assert_eq!(fed.room().free, 32 + window);
        fed.wait(Millis::from_secs(2));
        assert_eq!(fed.room().free, 32);
    }
}

#[test]
fn only_failures_that_are_retried_count_as_an_outage() {
    for (status, version, is_broken) in [(422, 11, false), (500, 11, true), (429, 11, true), (422, 10, true)]
    {
        let mut fed = Fed { status: Some(status), ..Fed::new() };
        fed.world.state.version.0 = version;
        fed.fill(None);
        while fed.end_running(NextStep::Dead) > 0 {}
        assert_eq!(fed.room().is_broken, is_broken, "{status} at version {version}");
    }
}

#[test]
fn a_broken_target_gets_single_messages_until_one_succeeds() {
    let mut fed = Fed::new();
    for _ in 0..3600 {
        fed.fill(None);
        fed.end_running(NextStep::Dead);
        fed.wait(Millis::from_secs(1));
    }
    assert!(fed.room().is_broken && (100..140).contains(&fed.sent), "{} in an hour", fed.sent);
    fed.wait(Millis::from_secs(60));
    fed.fill(None);
    assert_eq!((fed.end_running(NextStep::Succeeded), fed.room().free), (1, 33));
}

#[test]
fn a_key_that_waits_for_a_retry_leaves_room_for_others() {
    let mut fed = Fed::new();
    fed.fill(Some(1));
    fed.end_running(NextStep::Retry { due: fed.now() + Millis::from_secs(600) });
    assert_eq!(fed.room().free, 32);
    fed.fill(Some(1));
    assert_eq!(fed.room().unfinished, 1032);
}

#[test]
fn a_message_behind_a_retry_does_not_count_as_the_test_of_a_broken_target() {
    let mut fed = Fed::new();
    (0..17).for_each(|number| fed.send(Some(number % 16)));
    while fed.end_running(NextStep::Retry { due: fed.now() + Millis::from_secs(600) }) > 0 {}
    fed.wait(Millis::from_secs(60));
    assert_eq!(fed.room(), Room { free: 1, unfinished: 17, is_broken: true });
    fed.send(Some(99));
    fed.wait(Millis::from_secs(60));
    assert_eq!(fed.room().free, 0);
}

#[test]
fn only_an_attempt_of_its_function_ends_a_message() {
    let mut fed = Fed::new();
    fed.send(None);
    fed.wait(LIFETIME + LIFETIME);
    let state = &fed.world.state;
    assert!(state.call_deadline(&state.calls.get(CallId(1)).unwrap()) > fed.now());
    for status in [429, 502] {
        assert!(matches!(fed.after(status, true), NextStep::Postpone { .. }), "{status}");
    }
    assert_eq!(fed.after(500, false), NextStep::Dead, "it is too old for a retry");
}

#[test]
fn messages_wait_for_a_deleted_target_while_their_connector_exists() {
    let mut fed = Fed::new();
    fed.fill(None);
    fed.delete("orders");
    assert!(matches!(fed.after(404, true), NextStep::Postpone { .. }));
    assert!(fed.world.state.startable_calls(fed.now(), 9).is_empty());
    fed.delete("feed");
    assert_eq!(fed.after(404, true), NextStep::Dead);
    assert_eq!(fed.world.state.startable_calls(fed.now(), 9).len(), 9);
}

#[test]
fn a_message_waits_for_an_alias_that_does_not_start_and_follows_it() {
    let mut fed = Fed { alias: Qualifier::parse("live"), ..Fed::new() };
    // Later, so that this change has another id and makes a second version.
    fed.wait(Millis::from_secs(1));
    fed.deploy("orders", Some(name("feed")));
    fed.send(None);
    for version in [2, 1] {
        let weights = [(version, 1)].into();
        let setting = Alias { weights, sticky: false, rollback_above_ppm: None, change: ChangeId(1) };
        let alias = "live".parse().unwrap();
        fed.run(Command::Functions(functions::Command::SetAlias { name: name("orders"), alias, setting }));
        let state = &fed.world.state;
        assert_eq!(state.message_version(&state.calls.get(CallId(1)).unwrap(), 0), Some(version));
        assert!(matches!(fed.after(502, true), NextStep::Postpone { .. }));
    }
}
