//! Where the names in `services` lead, as functions, grants and owners change.

use std::collections::BTreeSet;

use muster_core::access::{Invoker, Via};
use muster_core::accounts::{self, Action, Pattern, Role};
use muster_core::functions::{self, Edit, Program, Protocol, Qualifier, Settings, Spec, Transfer};
use muster_core::ids::{ChangeId, FunctionName};
use muster_core::references;
use muster_core::rejection::Rejection;
use muster_core::services::{self, Service, Target};
use muster_core::{Command, CommandResult};

use crate::world::{World, account, without_usage};

fn name(text: &str) -> FunctionName {
    text.parse().unwrap()
}

fn run(world: &mut World, command: Command) -> CommandResult {
    world.try_apply(world.state.clock.0 + 1, command)
}

fn developers() -> World {
    let mut world = without_usage().upgraded();
    for name in ["alice", "bob", "owner"].map(account) {
        run(&mut world, Command::Accounts(accounts::Command::SetRole { name, role: Role::Developer }))
            .unwrap();
    }
    world
}

fn put(world: &mut World, by: &str, function: &str, edit: impl FnOnce(&mut Spec)) -> CommandResult {
    let mut spec = Spec::new(Program::Command(vec!["serve".into()]).into());
    edit(&mut spec);
    let put = functions::Command::Put {
        name: name(function),
        spec,
        owner: account(by),
        change: ChangeId(world.state.clock.0),
        image: None,
        restart: true,
        if_version: None,
    };
    run(world, Command::Functions(put))
}

fn put_db(world: &mut World, by: &str) {
    put(world, by, "db", |spec| (spec.protocol, spec.port) = (Protocol::Tcp, 5432)).unwrap();
}

fn delete_db(world: &mut World) {
    run(world, Command::Functions(functions::Command::Delete { name: name("db"), force: true })).unwrap();
}

/// Deploys Alice's `shop`, which lists `db`.
fn put_shop(world: &mut World) -> CommandResult {
    put(world, "alice", "shop", |spec| spec.hosting.services = ["db".to_owned()].into())
}

fn grant_db(world: &mut World, to: &str) {
    let pattern = Pattern::new("db").unwrap();
    let grant = accounts::Command::Grant { account: account(to), pattern, actions: [Action::Invoke].into() };
    run(world, Command::Accounts(grant)).unwrap();
}

/// Where `db` leads for `shop`.
fn target(world: &World) -> Option<Target> {
    let shop = world.state.functions.get("shop").unwrap();
    world.state.service_names(&name("shop"), &shop.owner, &shop.current().spec).remove("db").unwrap()
}

fn function_db() -> Target {
    Target::Function { name: name("db"), port: 5432 }
}

#[test]
fn a_function_is_a_service_while_it_serves_tcp_and_the_owner_may_invoke_it() {
    let mut world = developers();
    put_db(&mut world, "bob");
    assert!(matches!(put_shop(&mut world), Err(Rejection::Forbidden(_))));
    grant_db(&mut world, "alice");
    put_shop(&mut world).unwrap();
    put_shop(&mut world).unwrap();
    assert_eq!(target(&world), Some(function_db()));
    assert_eq!(world.state.calling_functions(&name("db")).count(), 1);

    put(&mut world, "bob", "db", |_| ()).unwrap();
    assert_eq!(target(&world), None);
    assert!(put_shop(&mut world).unwrap_err().to_string().contains(r#"`protocol = "tcp"`"#));
    put_db(&mut world, "bob");
    assert_eq!(target(&world), Some(function_db()));

    let revoke =
        accounts::Command::Revoke { account: account("alice"), pattern: Pattern::new("db").unwrap() };
    run(&mut world, Command::Accounts(revoke)).unwrap();
    assert_eq!(target(&world), None);
}

#[test]
fn a_stranger_who_takes_a_freed_name_gets_no_connections_until_the_caller_chooses_them() {
    let mut world = developers();
    put_db(&mut world, "alice");
    put_shop(&mut world).unwrap();
    delete_db(&mut world);
    put_db(&mut world, "alice");
    assert_eq!(target(&world), Some(function_db()));

    delete_db(&mut world);
    put_db(&mut world, "bob");
    grant_db(&mut world, "alice");
    put_shop(&mut world).unwrap();
    assert_eq!(target(&world), None);
    assert!(world.state.first_target_problem(&name("shop")).unwrap().contains("muster retarget shop db"));

    let retarget =
        references::Command::Retarget { function: name("shop"), target: name("db"), owner: account("bob") };
    run(&mut world, Command::References(retarget)).unwrap();
    assert_eq!(target(&world), Some(function_db()));
}

#[test]
fn the_service_of_an_admin_comes_first_and_leaves_nothing_to_a_stranger() {
    let mut world = developers();
    put_db(&mut world, "bob");
    grant_db(&mut world, "alice");
    let service = Service { address: "db.test:1".parse().unwrap(), accounts: [account("alice")].into() };
    let address = Target::Address(service.address.clone());
    run(&mut world, Command::Services(services::Command::Put { name: "db".into(), service })).unwrap();
    put_shop(&mut world).unwrap();
    assert_eq!(target(&world), Some(address));
    assert_eq!(world.state.first_target_problem(&name("shop")), None);

    run(&mut world, Command::Services(services::Command::Delete { name: "db".into() })).unwrap();
    put_shop(&mut world).unwrap();
    assert_eq!(target(&world), None);
}

#[test]
fn a_caller_moves_only_to_an_owner_who_may_connect() {
    let mut world = developers();
    put_db(&mut world, "alice");
    put_shop(&mut world).unwrap();
    let give = |world: &mut World| {
        let transfer = Transfer {
            name: name("shop"),
            owner: account("bob"),
            equal: BTreeSet::new(),
            uses_existing: false,
            change: ChangeId(world.state.clock.0),
        };
        run(world, Command::Functions(functions::Command::Transfer(transfer)))
    };
    assert!(give(&mut world).unwrap_err().to_string().contains("`muster grant bob db`"));
    grant_db(&mut world, "bob");
    give(&mut world).unwrap();
    assert_eq!(target(&world), Some(function_db()));

    let spec = &world.state.functions.get("shop").unwrap().current().spec;
    let of_former_owner = world.state.service_names(&name("shop"), &account("alice"), spec);
    assert_eq!(of_former_owner["db"], None);
}

#[test]
fn a_public_version_opens_no_tcp_service() {
    for (protocol, is_open) in [(Protocol::Http1, true), (Protocol::Tcp, false)] {
        let mut world = developers();
        put(&mut world, "bob", "db", |spec| spec.protocol = protocol).unwrap();
        let edit = Edit {
            if_revision: world.state.functions.get("db").unwrap().revision(),
            settings: [(Qualifier::Version(1), Settings { public: Some(true), ..Settings::default() })]
                .into(),
            ..Edit::default()
        };
        let edit =
            functions::Command::Edit { name: name("db"), edit, by: account("bob"), change: ChangeId(1) };
        run(&mut world, Command::Functions(edit)).unwrap();
        let db = world.state.functions.get("db").unwrap();
        for (invoker, passes) in [(Invoker::Anonymous, is_open), (Invoker::Account(&db.owner), true)] {
            let access = world.state.access(invoker, &name("db"), db, Via::Number(1), Some("/"));
            assert_eq!(access.is_ok(), passes, "{protocol:?}");
        }
    }
}
