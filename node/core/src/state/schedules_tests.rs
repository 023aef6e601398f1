use super::*;
use crate::calls::{
    CallId, CallKind, CatchUp, Command, Content, KeyDigest, NewCall, NextStep, Outcome, Phase, Rule, Worker,
};
use crate::functions::{Program, Spec};
use crate::ids::{ChangeId, ClusterId, Incarnation, KeyId, NodeId};
use crate::units::Timestamp;
use crate::{functions, state};

fn rule(cron: &str) -> Rule {
    Rule { cron: cron.into(), time_zone: "UTC".into() }
}

fn key() -> ScheduleKey {
    ScheduleKey { function: "f".parse().unwrap(), name: "tick".into() }
}

fn put(state: &mut ClusterState, change: u64, cron: &str, overlap: Overlap) {
    let mut spec = Spec::new(Program::Image("a:b".into()).into());
    spec.background.schedules = vec![Schedule {
        name: "tick".into(),
        rule: rule(cron),
        body: String::new(),
        is_json: false,
        overlap,
        catch_up: CatchUp::None,
        command: None,
    }];
    deploy(state, change, spec);
}

fn deploy(state: &mut ClusterState, change: u64, spec: Spec) {
    let command = functions::Command::Put {
        name: "f".parse().unwrap(),
        spec,
        owner: "root".parse().unwrap(),
        change: ChangeId(change),
        image: None,
        restart: false,
        if_version: None,
    };
    state.execute(&state::Command::Functions(command)).unwrap();
}

fn world(overlap: Overlap) -> ClusterState {
    let mut state = ClusterState::default();
    let hash = crate::accounts::KeyHash::of("x");
    state.execute(&state::Command::Bootstrap { cluster: ClusterId(1), key: KeyId(1), hash }).unwrap();
    put(&mut state, 1, "* * * * *", overlap);
    plan(&mut state, "* * * * *", 10).unwrap();
    state
}

fn plan(state: &mut ClusterState, cron: &str, due: u64) -> CommandResult {
    state.schedule_command(&ScheduleCommand::Plan { key: key(), rule: rule(cron), due: Some(Timestamp(due)) })
}

fn fire(state: &mut ClusterState, due: u64, next: u64) -> bool {
    let in_order = state.schedule(&key()).unwrap().overlap != Overlap::Allow;
    let call = run(due, in_order);
    let due = Timestamp(due);
    let next = Some(Timestamp(next));
    state
        .schedule_command(&ScheduleCommand::Fire { key: key(), due, next, call: Some(Box::new(call)) })
        .is_ok()
}

fn run(due: u64, in_order: bool) -> NewCall {
    NewCall {
        id: CallId(due.into()),
        account: "root".parse().unwrap(),
        function: "f".parse().unwrap(),
        kind: CallKind::Schedule { name: "tick".into(), due: Timestamp(due) },
        request: Content::Inline([].into()),
        key: None,
        worker: Some(Worker { node: NodeId(1), incarnation: Incarnation(1) }),
        depth: 0,
        not_before: None,
        recipient: None,
        started_by: None,
        order: in_order.then_some(KeyDigest(1)),
        tenant: None,
        starter_tenant: None,
        authority: None,
    }
}

fn end(state: &mut ClusterState, call: u128) {
    let outcome = Outcome { at: Timestamp(1), status: Some(200), problem: None, answer: None };
    let call = CallId(call);
    let next = NextStep::Succeeded;
    let follow_ups = Vec::new();
    let command = Command::End { call, attempt: 1, outcome, next, follow_ups, broken_off: None, ran: None };
    state.execute(&state::Command::Calls(command)).unwrap();
}

fn runs(state: &ClusterState) -> Vec<(u64, bool)> {
    let known = state.calls.schedules.get(&key()).unwrap();
    known.runs.iter().map(|run| (run.due.0, run.call.is_some())).collect()
}

#[test]
fn each_due_time_has_one_run() {
    let mut state = world(Overlap::Allow);
    assert!(!fire(&mut state, 9, 10), "the state expects another time");
    assert!(fire(&mut state, 10, 20) && !fire(&mut state, 10, 20) && fire(&mut state, 20, 30));
    assert_eq!((runs(&state), state.calls.len()), (vec![(10, true), (20, true)], 2));
    state.schedule_command(&ScheduleCommand::Pause { key: key() }).unwrap();
    assert!(!fire(&mut state, 30, 40), "it is paused");
    state.schedule_command(&ScheduleCommand::Resume { key: key() }).unwrap();
    assert!(!fire(&mut state, 30, 40), "the next time is not known yet");
    plan(&mut state, "* * * * *", 50).unwrap();
    assert!(fire(&mut state, 50, 60));
    put(&mut state, 2, "0 * * * *", Overlap::Allow);
    assert!(!fire(&mut state, 60, 70), "the rule has changed");
    plan(&mut state, "* * * * *", 60).unwrap_err();
    plan(&mut state, "0 * * * *", 100).unwrap();
    plan(&mut state, "0 * * * *", 101).unwrap();
    assert!(fire(&mut state, 100, 200), "the first plan counts");
}

#[test]
fn a_manual_run_is_listed() {
    let mut state = world(Overlap::Skip);
    state.calls.schedules.remove(&key());
    let call = state::Command::Calls(Command::Accept(run(15, false)));
    for _ in 0..2 {
        state.execute(&call).unwrap();
    }
    plan(&mut state, "* * * * *", 10).unwrap();
    assert!(fire(&mut state, 10, 20));
    assert_eq!(runs(&state), [(15, true), (10, false)], "the next one is skipped, because it has not ended");
}

#[test]
fn a_run_is_skipped_or_waits_while_the_last_one_is_running() {
    let mut state = world(Overlap::Skip);
    assert!(fire(&mut state, 10, 20) && fire(&mut state, 20, 30));
    assert_eq!(runs(&state), [(10, true), (20, false)]);
    end(&mut state, 10);
    assert!(fire(&mut state, 30, 40));
    assert_eq!(runs(&state).last(), Some(&(30, true)));

    let mut state = world(Overlap::Queue);
    assert!(fire(&mut state, 10, 20) && fire(&mut state, 20, 30));
    let is_waiting = |state: &ClusterState| {
        matches!(state.calls.get(CallId(20)).unwrap().phase, Phase::Waiting { .. })
            && state.startable_calls(Timestamp(99), 9).is_empty()
    };
    assert!(is_waiting(&state));
    end(&mut state, 10);
    assert_eq!(state.startable_calls(Timestamp(99), 9), [CallId(20)]);
}

#[test]
fn missed_times_run_one_after_the_other() {
    let mut state = world(Overlap::Skip);
    state.clock = Timestamp(100_000);
    assert!(fire(&mut state, 10, 20) && fire(&mut state, 20, 99_000) && fire(&mut state, 99_000, 100_000));
    assert_eq!(runs(&state), [(10, true), (20, true), (99_000, false)], "the last one was not missed");
    assert_eq!(state.calls.running().map(|(id, _)| id).collect::<Vec<_>>(), [CallId(10)]);
    end(&mut state, 10);
    assert_eq!(state.startable_calls(state.clock, 9), [CallId(20)]);
}

#[test]
fn a_schedule_that_comes_back_is_still_paused() {
    let mut state = world(Overlap::Allow);
    assert!(fire(&mut state, 10, 20));
    state.schedule_command(&ScheduleCommand::Pause { key: key() }).unwrap();
    let without = Spec::new(Program::Image("a:b".into()).into());
    deploy(&mut state, 2, without.clone());
    assert_eq!(state.ended_schedules().collect::<Vec<_>>(), [&key()]);
    state.schedule_command(&ScheduleCommand::Remove { key: key() }).unwrap();
    assert_eq!(state.ended_schedules().count(), 0, "there is nothing left to do");
    let back = functions::Command::RollBack {
        name: "f".parse().unwrap(),
        to: Some(1),
        by: "root".parse().unwrap(),
        change: ChangeId(3),
    };
    state.execute(&state::Command::Functions(back)).unwrap();
    plan(&mut state, "* * * * *", 50).unwrap();
    assert!(!fire(&mut state, 50, 60), "it is paused");
    assert_eq!(runs(&state), [(10, true)]);
    // It is forgotten with the last version that has it.
    for change in 4..20 {
        deploy(&mut state, change, Spec { port: u16::try_from(change).unwrap(), ..without.clone() });
    }
    state.schedule_command(&ScheduleCommand::Remove { key: key() }).unwrap();
    assert_eq!(state.calls.schedules.iter().count(), 0);
}

#[test]
fn a_schedule_that_is_paused_or_removed_leaves_no_queue() {
    for is_removed in [false, true] {
        let mut state = world(Overlap::Queue);
        assert!(fire(&mut state, 10, 20) && fire(&mut state, 20, 30) && fire(&mut state, 30, 40));
        state
            .execute(&state::Command::Calls(Command::Accept(NewCall {
                kind: CallKind::Request,
                worker: None,
                ..run(40, false)
            })))
            .unwrap();
        let key = key();
        let command = if is_removed {
            let mut spec = Spec::clone(&state.functions.get("f").unwrap().current().spec);
            spec.background.schedules.clear();
            deploy(&mut state, 2, spec);
            ScheduleCommand::Remove { key }
        } else {
            ScheduleCommand::Pause { key }
        };
        state.schedule_command(&command).unwrap();
        let phases = [10, 20, 30, 40].map(|id| state.calls.get(CallId(id)).unwrap().phase);
        let [Phase::Running { .. }, Phase::Cancelled, Phase::Cancelled, Phase::Waiting { .. }] = phases
        else {
            panic!("{phases:?}");
        };
    }
}
