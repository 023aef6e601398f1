//! Order and exclusion of async invocations whose attempts end without a response, and delays.

mod claims;
mod tenants;

use std::collections::BTreeSet;

use muster_core::calls::{
    AttemptResult, BrokenOff, CallId, CallKind, Command as Calls, Content, KeyDigest, LIFETIME, NewCall,
    NextStep, Outcome, Phase, Worker,
};
use muster_core::functions::{self, EngineKind, Program, Spec};
use muster_core::ids::{ChangeId, FunctionName, Incarnation, InstanceId, NodeId};
use muster_core::instances::{self, LaunchCause, Trigger};
use muster_core::nodes::{self, Condition, Profile};
use muster_core::state::SilentHost;
use muster_core::units::{Millis, Timestamp};
use muster_core::{Command, accounts};

use crate::world::{World, account, example};

const WORKER: Worker = Worker { node: NodeId(1), incarnation: Incarnation(1) };
const HOST: NodeId = NodeId(2);
const INSTANCE: InstanceId = InstanceId(7);
const TIMED_OUT: BrokenOff = BrokenOff { host: Some(HOST), crashed: None };

struct Jobs(World);

fn function() -> FunctionName {
    FunctionName::new("job").unwrap()
}

fn job(id: u128, key: Option<u128>) -> NewCall {
    NewCall {
        id: CallId(id),
        account: account("alice"),
        function: function(),
        kind: CallKind::Request,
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
    }
}

impl Jobs {
    /// A function with one instance, on another node than the worker.
    fn new(program: Program, slots: Option<u32>) -> Self {
        let mut jobs = Jobs(example().upgraded());
        let engines = BTreeSet::from([EngineKind::Process, EngineKind::Docker]);
        let profile = Profile { engines, ..jobs.0.state.nodes.get(WORKER.node).unwrap().profile.clone() };
        jobs.run(Command::Nodes(nodes::Command::Register {
            node: HOST,
            incarnation: Incarnation(1),
            profile,
        }));
        let mut spec = Spec { concurrency: 8, timeout: Millis(60_000), ..Spec::new(program.into()) };
        spec.background.concurrency = slots;
        spec.background.retry.attempts = 2;
        let name = function();
        let owner = account("owner");
        let change = ChangeId(9);
        let put = functions::Command::Put {
            name,
            spec,
            owner,
            change,
            image: None,
            restart: false,
            if_version: None,
        };
        jobs.run(Command::Functions(put));
        let cause = LaunchCause { trigger: Trigger::Minimum, accounts: Vec::new() };
        let instance = INSTANCE;
        let function = function();
        let node = HOST;
        let place = instances::Command::Place {
            instance,
            function,
            version: 1,
            by_version: false,
            node,
            cause,
            tenant: None,
        };
        jobs.run(Command::Instances(place));
        jobs
    }

    fn with_process(slots: Option<u32>) -> Self {
        Jobs::new(Program::Command(vec!["f".into()]), slots)
    }

    fn now(&self) -> Timestamp {
        self.0.state.clock
    }

    fn run(&mut self, command: Command) {
        self.0.apply(self.now().0, command);
    }

    fn call(&mut self, command: Calls) {
        self.run(Command::Calls(command));
    }

    fn set(&mut self, node: NodeId, condition: Condition) {
        let incarnation = Incarnation(1);
        let reason = String::new();
        self.run(Command::Nodes(nodes::Command::SetCondition { node, incarnation, condition, reason }));
    }

    fn end(&mut self, id: u128, next: NextStep, broken_off: Option<BrokenOff>) {
        let outcome = Outcome { at: self.now(), status: Some(504), problem: None, answer: None };
        let call = CallId(id);
        let attempt = self.0.state.calls.get(CallId(id)).unwrap().attempts;
        self.call(Calls::End { call, attempt, outcome, next, follow_ups: Vec::new(), broken_off, ran: None });
    }

    fn stopped(&mut self, id: u128, attempt: u32) {
        self.call(Calls::Stopped { call: CallId(id), attempt, host: HOST });
    }

    /// Starts what may begin, and returns what runs.
    fn running(&mut self) -> Vec<u128> {
        self.call(Calls::Assign { to: WORKER, calls: self.0.state.startable_calls(self.now(), 9) });
        self.0.state.calls.running().map(|(id, _)| id.0).collect()
    }

    fn silent_hosts(&self, later: u64) -> Vec<SilentHost> {
        self.0.state.silent_hosts(self.now() + Millis(later)).map(|(.., verdict)| verdict).collect()
    }
}

#[test]
fn an_event_is_not_accepted_without_the_one_before_it() {
    let mut jobs = Jobs::with_process(None);
    let event = |id| NewCall { key: Some(KeyDigest(id)), ..job(id, Some(5)) };
    let second = Command::Calls(Calls::AcceptAfter { call: event(2), after: KeyDigest(1) });
    assert_eq!(second.required_version().0, 7);
    assert!(jobs.0.try_apply(jobs.now().0, second.clone()).is_err());
    assert!(jobs.0.state.calls.is_empty());
    jobs.call(Calls::Accept(event(1)));
    jobs.run(second);
    assert_eq!((jobs.running(), jobs.0.state.calls.len()), (vec![1], 2));
}

#[test]
fn the_next_work_begins_only_when_the_earlier_has_stopped() {
    type Ending = fn(&mut Jobs);
    let endings: [(&str, Ending, u128); 4] = [
        ("retry", |jobs| jobs.end(1, NextStep::Retry { due: jobs.now() }, Some(TIMED_OUT)), 1),
        ("last attempt", |jobs| jobs.end(1, NextStep::Dead, Some(TIMED_OUT)), 2),
        ("lost worker", |jobs| jobs.end(1, NextStep::Dead, Some(BrokenOff::default())), 2),
        ("cancel", |jobs| jobs.call(Calls::Cancel { call: CallId(1) }), 2),
    ];
    for (what, ending, next) in endings {
        for (key, slots) in [(Some(5), None), (None, Some(1))] {
            let mut jobs = Jobs::with_process(slots);
            (1..=2).for_each(|id| jobs.call(Calls::Accept(job(id, key))));
            assert_eq!(jobs.running(), [1]);
            ending(&mut jobs);
            jobs.call(Calls::Accept(job(3, key)));
            jobs.stopped(1, 9);
            assert!(jobs.running().is_empty(), "{what} with {key:?}");
            jobs.stopped(1, 1);
            assert_eq!(jobs.running(), [next], "{what} with {key:?}");
        }
    }
}

#[test]
fn a_redriven_job_waits_for_its_own_earlier_attempt_and_others_do_not() {
    let mut jobs = Jobs::with_process(None);
    jobs.call(Calls::Accept(job(1, None)));
    jobs.call(Calls::Cancel { call: CallId(1) });
    jobs.call(Calls::Redrive { call: CallId(1) });
    jobs.call(Calls::Accept(job(2, None)));
    assert_eq!(jobs.running(), [2]);
    jobs.stopped(1, 1);
    assert_eq!(jobs.running(), [1, 2]);
}

#[test]
fn a_host_that_is_down_is_waited_for_while_exclusive_work_may_run_there() {
    let image = Program::Image("a:b".into());
    let command = Program::Command(vec!["f".into()]);
    for (program, key, at_first) in [
        (&image, Some(5), None),
        (&image, None, Some(SilentHost::GiveUp)),
        (&command, Some(5), Some(SilentHost::GiveUpIfDead)),
    ] {
        let mut jobs = Jobs::new(program.clone(), None);
        jobs.call(Calls::Accept(job(1, key)));
        jobs.end(1, NextStep::Dead, Some(TIMED_OUT));
        assert_eq!(jobs.silent_hosts(999_000), [], "a host that is up reports");
        jobs.set(HOST, Condition::Down);
        assert_eq!(
            jobs.silent_hosts(60_000),
            at_first.into_iter().collect::<Vec<_>>(),
            "{program:?} with {key:?}"
        );
        assert_eq!(jobs.silent_hosts(70_000), [SilentHost::GiveUp]);
    }
}

#[test]
fn after_a_shared_crash_a_job_gets_one_attempt_alone() {
    let mut jobs = Jobs::with_process(None);
    jobs.call(Calls::Accept(job(1, None)));
    jobs.end(1, NextStep::Retry { due: jobs.now() }, None);
    let crash = AttemptResult { status: Some(502), not_started: false, crashed: true, retry_after: None };
    for (attempt, is_alone) in [(2, false), (3, true)] {
        assert_eq!(jobs.running(), [1]);
        let call = jobs.0.state.calls.get(CallId(1)).unwrap();
        let next = jobs.0.state.after_attempt(&call, crash, jobs.now(), 0);
        assert_eq!((call.runs_alone, next == NextStep::Dead), (is_alone, is_alone));
        jobs.end(
            1,
            NextStep::Retry { due: jobs.now() },
            Some(BrokenOff { crashed: Some(INSTANCE), ..TIMED_OUT }),
        );
        jobs.stopped(1, attempt);
    }
}

#[test]
fn a_drained_node_gets_no_jobs() {
    let mut jobs = Jobs::with_process(None);
    jobs.call(Calls::Accept(job(1, None)));
    jobs.set(WORKER.node, Condition::Draining);
    jobs.call(Calls::Accept(job(2, None)));
    assert_eq!((jobs.running(), jobs.0.state.background_calls_on(WORKER.node)), (vec![1], 1));
    jobs.set(WORKER.node, Condition::Ready);
    assert_eq!(jobs.running(), [1, 2]);
}

#[test]
fn a_delayed_job_keeps_its_turn_and_its_whole_lifetime() {
    let mut jobs = Jobs::with_process(None);
    let due = jobs.now() + LIFETIME + LIFETIME;
    jobs.call(Calls::Accept(job(1, Some(5))));
    jobs.call(Calls::Accept(NewCall { not_before: Some(due), ..job(2, Some(5)) }));
    jobs.call(Calls::Accept(job(3, Some(5))));
    jobs.end(1, NextStep::Succeeded, None);
    let call = jobs.0.state.calls.get(CallId(2)).unwrap();
    assert_eq!((call.phase, jobs.0.state.call_deadline(&call)), (Phase::Waiting { due }, due + LIFETIME));
    assert!(jobs.running().is_empty());
    jobs.0.apply(due.0, Command::Calls(Calls::Forget));
    assert_eq!(jobs.running(), [2]);
}

#[test]
fn a_job_can_never_run_without_its_account_or_function() {
    let deletions = [
        Command::Accounts(accounts::Command::Delete { name: account("alice") }),
        Command::Functions(functions::Command::Delete { name: function(), force: true }),
    ];
    for deletion in deletions {
        let mut jobs = Jobs::with_process(None);
        jobs.call(Calls::Accept(job(1, None)));
        jobs.end(1, NextStep::Dead, None);
        let call = jobs.0.state.calls.get(CallId(1)).unwrap();
        assert_eq!(jobs.0.state.never_runs(&call), None);
        jobs.run(deletion);
        assert!(jobs.0.state.never_runs(&call).unwrap().contains("was deleted"));
    }
}
