//! An app moves whole, or not at all.

use std::collections::BTreeSet;

use muster_core::accounts::{self, Action, Limits, Pattern};
use muster_core::calls::{self, CallId, CallKind, Content, NewCall};
use muster_core::functions::{self, Environment, Program, Spec, Transfer, WorkerSpec};
use muster_core::ids::{ChangeId, FunctionName, InstanceId, NodeId, SealingKeyId};
use muster_core::instances::{self, LaunchCause, Phase, Trigger};
use muster_core::secrets::{self, Sealed};
use muster_core::services::{self, Service};
use muster_core::units::Timestamp;
use muster_core::{Command, CommandResult, Reply};

use crate::world::{World, account, without_usage};
use crate::{bytes, decoded};

fn name(text: &str) -> FunctionName {
    text.parse().unwrap()
}

fn run(world: &mut World, command: Command) -> CommandResult {
    world.try_apply(world.state.clock.0 + 1, command)
}

fn put(world: &mut World, function: &str, spec: Spec) {
    put_by(world, "owner", function, spec).unwrap();
}

fn set_secret(world: &mut World, owner: &str, secret: &str) {
    let change = ChangeId(world.state.clock.0);
    let part = Sealed(owner.as_bytes().into());
    let set = secrets::Command::Set {
        owner: account(owner),
        name: secret.parse().unwrap(),
        change,
        key: SealingKeyId(1),
        continues: false,
        part,
    };
    run(world, Command::Secrets(set)).unwrap();
}

fn give(world: &mut World, function: &str, uses_existing: bool) -> CommandResult {
    let change = ChangeId(world.state.clock.0);
    let transfer = Transfer {
        name: name(function),
        owner: account("bob"),
        equal: BTreeSet::new(),
        uses_existing,
        change,
    };
    run(world, Command::Functions(functions::Command::Transfer(transfer)))
}

fn plain() -> Spec {
    Spec::new(Program::Command(vec!["web".into()]).into())
}

/// `f` of `owner` has two secrets, a service and a worker, and invokes `mail`.
fn app() -> World {
    app_with_workers(1)
}

fn app_with_workers(count: u32) -> World {
    let mut world = without_usage().upgraded();
    let developer = accounts::Command::SetRole { name: account("owner"), role: accounts::Role::Developer };
    run(&mut world, Command::Accounts(developer)).unwrap();
    ["db", "token", "unused"].into_iter().for_each(|secret| set_secret(&mut world, "owner", secret));
    let service = Service { address: "db.test:1".parse().unwrap(), accounts: [account("owner")].into() };
    run(&mut world, Command::Services(services::Command::Put { name: "db".into(), service })).unwrap();
    put(&mut world, "mail", plain());
    let mut spec = Spec {
        secrets: ["db", "token"].map(|it| it.parse().unwrap()).into(),
        calls: [name("mail")].into(),
        ..plain()
    };
    spec.hosting.services.insert("db".into());
    spec.app.workers.insert(
        "idle".into(),
        WorkerSpec { command: vec!["work".into()], count, memory_mb: None, stop_grace: None },
    );
    put(&mut world, "f", spec);
    world
}

fn grant_mail(world: &mut World) {
    let grant = accounts::Command::Grant {
        account: account("bob"),
        pattern: Pattern::new("mail").unwrap(),
        actions: [Action::Invoke].into(),
    };
    run(world, Command::Accounts(grant)).unwrap();
}

#[test]
fn one_refusal_lists_everything_and_then_the_app_moves_whole() {
    let mut world = app();
    set_secret(&mut world, "bob", "db");
    let limit = |functions| {
        Command::Accounts(accounts::Command::SetLimits {
            name: account("bob"),
            limits: Limits { functions, ..Limits::default() },
        })
    };
    run(&mut world, limit(Some(1))).unwrap();
    let before = world.state.clone();
    let refusal = give(&mut world, "f", false).unwrap_err().to_string();
    for part in ["the secret `db`", "`muster grant bob mail`", "at most 1 functions"] {
        assert_eq!(refusal.matches(part).count(), 1, "{refusal}");
    }
    assert_eq!(
        (&world.state.functions, &world.state.secrets, &world.state.services),
        (&before.functions, &before.secrets, &before.services)
    );
    assert!(give(&mut world, "f-idle", true).unwrap_err().to_string().contains("moves with that app"));

    run(&mut world, limit(None)).unwrap();
    grant_mail(&mut world);
    assert_eq!(give(&mut world, "f", true), Ok(Reply::Revoked));
    let state = &world.state;
    let bob = account("bob");
    assert_eq!(
        ["f", "f-idle", "mail"].map(|it| state.functions.get(it).unwrap().owner.as_str()),
        ["bob", "bob", "owner"]
    );
    let secrets = state.secrets.owned_by(&bob).map(|(name, it)| (name.as_str(), &*it.value.0));
    assert_eq!(secrets.into_iter().collect::<Vec<_>>(), [("db", &b"bob"[..]), ("token", b"owner")]);
    assert_eq!((state.secrets.owned_by(&account("owner")).count(), state.services_of(&bob).count()), (3, 1));
    assert_eq!(
        [state.first_target_problem(&name("f")), state.first_target_problem(&name("f-idle"))],
        [None, None]
    );
    assert_eq!(decoded(&bytes(state)), *state);
}

#[test]
fn an_instance_stops_only_if_it_has_a_secret_that_stays_behind() {
    for (drops_secrets, phase) in [(false, Phase::Ready), (true, Phase::Draining)] {
        let mut world = app_with_workers(0);
        grant_mail(&mut world);
        let instance = InstanceId(1);
        let version = world.state.functions.get("f").unwrap().current().number;
        let cause = LaunchCause { trigger: Trigger::Minimum, accounts: Vec::new() };
        let place = instances::Command::Place {
            instance,
            function: name("f"),
            version,
            node: NodeId(1),
            cause,
            by_version: false,
            tenant: None,
        };
        let Ok(Reply::Placed { generation }) = run(&mut world, Command::Instances(place)) else {
            panic!("not placed")
        };
        run(&mut world, Command::Instances(instances::Command::MarkReady { instance, generation })).unwrap();
        if drops_secrets {
            put(&mut world, "f", plain());
        }
        give(&mut world, "f", false).unwrap();
        assert_eq!(world.state.instances.get(instance).unwrap().phase, phase);
        assert_eq!(world.state.secrets.owned_by(&account("bob")).count(), if drops_secrets { 0 } else { 2 });
    }
}

#[test]
fn the_jobs_that_the_app_has_sent_to_others_follow_it() {
    let mut world = app();
    grant_mail(&mut world);
    for (id, started_by) in [(1, Some(name("f"))), (2, None)] {
        let job = NewCall {
            id: CallId(id),
            account: account("owner"),
            function: name("mail"),
            kind: CallKind::Request,
            request: Content::Inline([1].into()),
            key: None,
            worker: None,
            depth: 0,
            order: None,
            not_before: None,
            recipient: world.state.owner_of(&name("mail")),
            started_by,
            starter_tenant: None,
            authority: None,
            tenant: None,
        };
        run(&mut world, Command::Calls(calls::Command::Accept(job))).unwrap();
    }
    give(&mut world, "f", false).unwrap();
    let jobs = [1, 2].map(|id| world.state.calls.get(CallId(id)).unwrap());
    assert_eq!(jobs.each_ref().map(|job| job.account.as_str()), ["bob", "owner"]);
    assert!(jobs.iter().all(|job| world.state.never_runs(job).is_none()));
    assert_eq!(world.state.functions.get("f").unwrap().current().by, account("bob"));
}

#[test]
fn the_waiting_jobs_of_the_owner_follow_also_from_compressed_blocks() {
    let mut world = without_usage().upgraded();
    let senders = ["owner", "owner", "alice"];
    let due = Timestamp(world.state.clock.0 + 3_600_000);
    for id in 0..3000 {
        let job = NewCall {
            id: CallId(id as u128),
            account: account(senders[id % 3]),
            function: name("f"),
            kind: if id % 2 == 0 { CallKind::Request } else { CallKind::Message(None) },
            request: Content::Inline([1].into()),
            key: None,
            worker: None,
            depth: 0,
            order: None,
            not_before: Some(due),
            recipient: world.state.owner_of(&name("f")),
            started_by: None,
            starter_tenant: None,
            authority: None,
            tenant: None,
        };
        run(&mut world, Command::Calls(calls::Command::Accept(job))).unwrap();
    }
    give(&mut world, "f", false).unwrap();
    run(&mut world, Command::Accounts(accounts::Command::Delete { name: account("owner") })).unwrap();
    let state = &world.state;
    assert_eq!(
        ["owner", "bob", "alice"].map(|it| state.calls.unfinished_of_account(&account(it))),
        [0, 2000, 1000]
    );
    assert!(
        state
            .calls
            .newest(None)
            .all(|(_, call)| state.never_runs(&call).is_none() == (call.account == account("bob")))
    );
    assert!(state.calls.inline_bytes_saved() > 0, "they are compressed again");
    assert_eq!(decoded(&bytes(state)), *state);
}

fn environment_of(app: &str) -> Spec {
    Spec { annotations: [(Environment::APP.to_owned(), app.to_owned())].into(), ..plain() }
}

fn put_by(world: &mut World, by: &str, function: &str, spec: Spec) -> CommandResult {
    let name = name(function);
    let owner = account(by);
    let change = ChangeId(world.state.clock.0);
    let put =
        functions::Command::Put { name, spec, owner, change, image: None, restart: false, if_version: None };
    run(world, Command::Functions(put))
}

#[test]
fn the_environments_of_its_owner_move_with_an_app() {
    let mut world = app();
    grant_mail(&mut world);
    let mut staging = Spec { secrets: ["unused".parse().unwrap()].into(), ..environment_of("f") };
    let worker = WorkerSpec { command: vec!["work".into()], count: 1, memory_mb: None, stop_grace: None };
    staging.app.workers.insert("idle".into(), worker);
    put(&mut world, "staging", staging);
    put(&mut world, "nested", environment_of("staging"));
    put(&mut world, "circular", environment_of("circular"));
    put_by(&mut world, "alice", "stranger", environment_of("f")).unwrap();
    assert_eq!(world.state.functions.environments_of(&name("f")), [name("staging")]);
    for function in ["nested", "circular", "stranger", "staging-idle"] {
        assert_eq!(world.state.functions.environment(&name(function)), None, "{function}");
    }

    give(&mut world, "f", false).unwrap();
    for (function, owner) in
        [("staging", "bob"), ("staging-idle", "bob"), ("nested", "owner"), ("stranger", "alice")]
    {
        assert_eq!(world.state.functions.get(function).unwrap().owner, account(owner), "{function}");
    }
    assert!(world.state.secrets.get(&account("bob"), &"unused".parse().unwrap()).is_some());
}

#[test]
fn only_who_manages_an_app_attaches_a_function_to_it() {
    let mut world = app();
    let let_bob_manage = |world: &mut World, function: &str| {
        let pattern = Pattern::new(function).unwrap();
        let grant =
            accounts::Command::Grant { account: account("bob"), pattern, actions: [Action::Manage].into() };
        run(world, Command::Accounts(grant)).unwrap();
    };
    put(&mut world, "staging", environment_of("f"));
    let_bob_manage(&mut world, "staging");
    put_by(&mut world, "bob", "staging", Spec { memory_mb: 64, ..environment_of("f") }).unwrap();

    let_bob_manage(&mut world, "mail");
    for app in ["f", "later"] {
        let refusal = put_by(&mut world, "bob", "mail", environment_of(app)).unwrap_err().to_string();
        assert!(refusal.contains("does not manage"), "{refusal}");
    }
    let_bob_manage(&mut world, "f");
    put_by(&mut world, "bob", "mail", environment_of("f")).unwrap();
    assert_eq!(world.state.functions.environments_of(&name("f")), ["mail", "staging"].map(name));
}
