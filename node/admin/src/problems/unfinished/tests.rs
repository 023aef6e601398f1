use std::collections::{BTreeMap, BTreeSet};

use muster_core::accounts::{self, KeyHash, Role};
use muster_core::calls::{self, CallId, CallKind, Content, NewCall, WebhookSecret};
use muster_core::functions::{self, EngineKind, Program, Spec};
use muster_core::ids::{ChangeId, Incarnation, NodeId, StoreId, TokenId};
use muster_core::ledger::{self, export};
use muster_core::members::{self, Addresses};
use muster_core::nodes::{self, Profile, Resources};
use muster_core::version::{Range, SUPPORTED, Support};
use muster_core::{Applied, Command, Entry, ProposalId};

use super::*;

const BEGIN: Timestamp = Timestamp(1_800_000_000_000);
const NODE: NodeId = NodeId(1);
const DAY_S: u64 = 24 * HOUR_S;

/// A cluster with one node and the function `f`, after these commands. All happens at [`BEGIN`].
fn after(commands: Vec<Command>) -> ClusterState {
    let mut state = ClusterState::default();
    state.version = SUPPORTED.newest;
    let profile = Profile {
        http: String::new(),
        peer: String::new(),
        capacity: Resources { memory_mb: 4096, cpu_millis: 8000 },
        cpu_overcommit: 1,
        engines: BTreeSet::from([EngineKind::Process]),
        labels: BTreeMap::new(),
        version: String::new(),
    };
    let founding = [
        Command::Accounts(accounts::Command::Create { name: "ann".parse().unwrap(), role: Role::Developer }),
        Command::Nodes(nodes::Command::Claim { node: NODE, store: StoreId(1) }),
        Command::Nodes(nodes::Command::Register { node: NODE, incarnation: Incarnation(1), profile }),
        Command::Functions(functions::Command::Put {
            name: "f".parse().unwrap(),
            spec: Spec::new(Program::Command(vec!["f".into()]).into()),
            owner: "ann".parse().unwrap(),
            change: ChangeId(1),
            image: None,
            restart: false,
            if_version: None,
        }),
    ];
    let proposal = ProposalId { node: NODE, incarnation: Incarnation(1), sequence: 1 };
    let entry = Entry { at: BEGIN, proposal, commands: founding.into_iter().chain(commands).collect() };
    let applied = state.apply(&entry);
    assert!(matches!(&applied, Applied::Results(all) if all.iter().all(Result::is_ok)), "{applied:?}");
    state
}

fn codes(state: &ClusterState, members: &MemberSupport, seconds: u64) -> Vec<String> {
    let problems = of_state(state, members, BEGIN + Millis::from_secs(seconds));
    problems.into_iter().map(|problem| problem.code).collect()
}

fn job(not_before: Option<Timestamp>) -> Command {
    Command::Calls(calls::Command::Accept(NewCall {
        id: CallId(1),
        account: "ann".parse().unwrap(),
        function: "f".parse().unwrap(),
        kind: CallKind::Request,
        request: Content::Inline([1].into()),
        key: None,
        worker: None,
        depth: 0,
        order: None,
        not_before,
        recipient: None,
        started_by: None,
        tenant: None,
        starter_tenant: None,
        authority: None,
    }))
}

fn join() -> Vec<Command> {
    let token = TokenId(1);
    let hash = KeyHash::of("");
    let addresses = Addresses { http: "b:1".into(), peer: "b:2".into() };
    vec![
        Command::Members(members::Command::CreateToken {
            token,
            hash,
            expires_in: Millis(1000),
            above: NODE,
            replaces: None,
        }),
        Command::Members(members::Command::Enroll { token, hash, store: StoreId(2), addresses }),
    ]
}

fn webhook(outcome: export::Command) -> Vec<Command> {
    let url = "http://billing.test".into();
    let receiver =
        export::Receiver { url, interval: Millis(60_000), secret: WebhookSecret([1; 32]), headers: None };
    let commands = [export::Command::SetReceiver { receiver: Some(receiver) }, outcome];
    commands.map(|command| Command::Ledger(ledger::Command::Export(command))).into()
}

#[test]
fn unfinished_work_becomes_a_problem_with_its_age() {
    let drain = nodes::Command::SetDrained { node: NODE, is_drained: true, reason: String::new() };
    let removal = members::Command::Remove { node: NODE, force: false };
    let next_week = BEGIN + Millis::from_secs(7 * DAY_S);
    for (commands, from_s, code) in [
        (vec![Command::Nodes(drain)], 7 * DAY_S, "drain_forgotten"),
        (vec![Command::Members(removal)], 26 * HOUR_S, "membership_stuck"),
        (join(), 26 * HOUR_S, "membership_stuck"),
        (webhook(export::Command::Fail { problem: "500".into() }), 30, "usage_webhook_failing"),
        (vec![job(None)], 18 * HOUR_S, "jobs_overdue"),
        (vec![job(Some(next_week))], 7 * DAY_S + 18 * HOUR_S, "jobs_overdue"),
    ] {
        let state = after(commands);
        assert!(codes(&state, &MemberSupport::new(), from_s - 1).is_empty(), "{code}");
        assert_eq!(codes(&state, &MemberSupport::new(), from_s), [code]);
    }
    let healthy = after(webhook(export::Command::Confirm { before: 0 }));
    assert!(codes(&healthy, &MemberSupport::new(), 999 * DAY_S).is_empty());
}

#[test]
fn a_pause_is_the_only_problem_of_the_work_that_it_holds() {
    let state = after(vec![job(None), Command::SetPaused { paused: true }]);
    assert_eq!(codes(&state, &MemberSupport::new(), DAY_S), ["paused"]);
}

#[test]
fn an_upgrade_may_be_held_back_for_a_week() {
    let state = after(Vec::new());
    let next = state.version.next();
    for (newest, holds, days, want) in [
        (next, true, 6, false),
        (next, true, 7, true),
        (next, false, 7, false),
        (state.version, true, 7, false),
    ] {
        let support = Support { range: Range { oldest: state.version, newest }, holds };
        let found = codes(&state, &MemberSupport::from([(NODE, Some(support))]), days * DAY_S);
        assert_eq!(found == ["upgrade_unfinished"], want, "{support:?} after {days} days: {found:?}");
    }
}
