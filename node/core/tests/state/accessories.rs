//! The accessories of an app follow its newest version, which waits for them.

use std::collections::{BTreeMap, BTreeSet};

use muster_core::accounts::{self, Action, Limits, Pattern, Role};
use muster_core::functions::{
    self, AccessorySpec, ChildKind, Container, EngineKind, Environment, Function, ImageDigest, PinnedImage,
    Program, Release, ScalingPolicy, Spec, Transfer, WorkerSpec,
};
use muster_core::ids::{
    ChangeId, FunctionName, Generation, Incarnation, InstanceId, KeyId, NodeId, PackageDigest, SealingKeyId,
    VolumeId,
};
use muster_core::instances::{Command as Instances, DrainReason, LaunchCause, Trigger};
use muster_core::nodes::{self, Profile};
use muster_core::packages::{self, Sizes};
use muster_core::secrets::{self, Sealed};
use muster_core::teams::MemberRole;
use muster_core::units::Millis;
use muster_core::volumes::{Failover, VolumeSpec};
use muster_core::{Actor, Command, CommandResult, Reply, trash, version};
use proptest::prelude::*;

use crate::world::{World, account, without_usage};
use crate::{bytes, decoded};

fn name(text: &str) -> FunctionName {
    text.parse().unwrap()
}

fn run(world: &mut World, command: Command) -> CommandResult {
    world.try_apply(world.state.clock.0 + 1000, command)
}

fn function<'a>(world: &'a World, name: &str) -> &'a Function {
    world.state.functions.get(name).unwrap()
}

fn put_command(world: &World, function: &str, by: &str, spec: Spec) -> Command {
    let name = name(function);
    let owner = account(by);
    let change = ChangeId(world.state.clock.0);
    Command::Functions(functions::Command::Put {
        name,
        spec,
        owner,
        change,
        image: None,
        restart: false,
        if_version: None,
    })
}

fn put(world: &mut World, function: &str, by: &str, spec: Spec) -> CommandResult {
    let command = put_command(world, function, by, spec);
    run(world, command)
}

fn deploy(world: &mut World, spec: Spec) {
    put(world, "f", "owner", spec).unwrap();
}

fn database(edition: u8) -> AccessorySpec {
    let volume = VolumeSpec {
        name: "data".parse().unwrap(),
        path: "data".into(),
        size_mb: Some(16),
        failover: Failover::Wait,
        shared: false,
        durability: Default::default(),
    };
    AccessorySpec {
        image: None,
        command: Some(vec!["db".into()]),
        package: None,
        revision: None,
        container: Container::default(),
        port: 5432,
        aliases: Vec::new(),
        readiness_path: None,
        env: [("EDITION".to_owned(), edition.to_string())].into(),
        secret_env: BTreeMap::new(),
        secrets: BTreeSet::new(),
        memory_mb: 64,
        cpu_millis: 100,
        scaling: ScalingPolicy { min: 1, max: 1, ..ScalingPolicy::default() },
        volumes: vec![volume],
        startup_timeout: Millis(1000),
        has_disposable_files: false,
        egress: None,
        publish: Default::default(),
        stack: None,
        health_command: None,
        stop_grace: None,
    }
}

fn app(edition: u8, db: Option<AccessorySpec>) -> Spec {
    let mut spec = Spec::new(Program::Command(vec!["web".into()]).into());
    spec.env.insert("EDITION".into(), edition.to_string());
    spec.app.accessories.extend(db.map(|db| ("db".to_owned(), db)));
    spec
}

fn place(world: &mut World, of: &str, trigger: Trigger) -> Option<(InstanceId, Generation)> {
    let instance = InstanceId(world.state.clock.0);
    let version = function(world, of).current().number;
    let cause = LaunchCause { trigger, accounts: Vec::new() };
    let place = Instances::Place {
        instance,
        function: name(of),
        version,
        node: NodeId(1),
        cause,
        by_version: false,
        tenant: None,
    };
    let Ok(Reply::Placed { generation }) = run(world, Command::Instances(place)) else { return None };
    Some((instance, generation))
}

fn start(world: &mut World, of: &str) -> Option<(InstanceId, Generation)> {
    let (instance, generation) = place(world, of, Trigger::Minimum)?;
    run(world, Command::Instances(Instances::MarkReady { instance, generation })).unwrap();
    Some((instance, generation))
}

fn stop(world: &mut World, (instance, generation): (InstanceId, Generation)) {
    run(world, Command::Instances(Instances::Drain { instance, reason: DrainReason::Idle })).unwrap();
    run(world, Command::Instances(Instances::MarkStopped { instance, generation })).unwrap();
}

/// Lets one instance of the current version become ready, and stop. Returns whether it could be placed.
fn prove(world: &mut World, of: &str) -> bool {
    let Some(started) = start(world, of) else { return false };
    stop(world, started);
    true
}

fn roll_back(world: &mut World) -> CommandResult {
    let change = ChangeId(world.state.clock.0);
    let command = functions::Command::RollBack { name: name("f"), to: None, by: account("owner"), change };
    run(world, Command::Functions(command))
}

fn delete(world: &mut World, function: &str) -> CommandResult {
    run(world, Command::Functions(functions::Command::Delete { name: name(function), force: true }))
}

fn grant(world: &mut World, to: &str, pattern: &str, action: Action) {
    let pattern = Pattern::new(pattern).unwrap();
    let grant = accounts::Command::Grant { account: account(to), pattern, actions: [action].into() };
    run(world, Command::Accounts(grant)).unwrap();
}

fn store(world: &mut World, by: &str, byte: u8) -> PackageDigest {
    let package = PackageDigest([byte; 32]);
    let sizes = Sizes::default();
    let store =
        packages::Command::Store { package, sizes, owner: account(by), dependencies: None, share: None };
    run(world, Command::Packages(store)).unwrap();
    package
}

fn set_secret(world: &mut World, secret: &str) {
    let set = secrets::Command::Set {
        owner: account("owner"),
        name: secret.parse().unwrap(),
        change: ChangeId(world.state.clock.0),
        key: SealingKeyId(1),
        continues: false,
        part: Sealed(secret.as_bytes().into()),
    };
    run(world, Command::Secrets(set)).unwrap();
}

fn with_password(secret: &str) -> AccessorySpec {
    AccessorySpec { secret_env: [("PASSWORD".to_owned(), secret.parse().unwrap())].into(), ..database(1) }
}

fn volume(world: &World) -> Option<VolumeId> {
    world.state.volumes.of_app(&name("f-db")).next().map(|(id, _)| id)
}

fn with_developers() -> World {
    let mut world = without_usage().upgraded();
    for name in ["alice", "bob", "owner"].map(account) {
        run(&mut world, Command::Accounts(accounts::Command::SetRole { name, role: Role::Developer }))
            .unwrap();
    }
    world
}

fn serving(db: AccessorySpec) -> World {
    let mut world = with_developers();
    set_secret(&mut world, "password");
    deploy(&mut world, app(1, Some(db)));
    assert!(prove(&mut world, "f-db") && prove(&mut world, "f"));
    world
}

#[test]
fn the_raise_gives_each_child_a_parent_and_restarts_nothing() {
    let mut world = without_usage();
    for raise in version::raises(world.state.version, version::FLOOR) {
        run(&mut world, raise).unwrap();
    }
    let developer = accounts::Command::SetRole { name: account("owner"), role: Role::Developer };
    run(&mut world, Command::Accounts(developer)).unwrap();
    let mut production = Spec { close_old_versions: true, ..app(1, Some(database(1))) };
    let worker = WorkerSpec { command: vec!["work".into()], count: 1, memory_mb: None, stop_grace: None };
    production.app.workers.insert("mail".into(), worker);
    let annotations = [(Environment::APP, "f"), (Environment::NAME, "staging")];
    let annotations = annotations.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    let staging = Spec { annotations, close_old_versions: true, ..app(1, None) };
    deploy(&mut world, production.clone());
    assert!(prove(&mut world, "f-db") && prove(&mut world, "f"));
    put(&mut world, "staging", "owner", staging.clone()).unwrap();
    let shown = |world: &World| {
        ["f", "f-db", "f-mail", "staging"].map(|it| {
            let current = function(world, it).current();
            let functions = &world.state.functions;
            (
                current.number,
                current.spec.spelled_out(),
                functions.app_of(&name(it)),
                functions.environment(&name(it)),
            )
        })
    };
    let before = shown(&world);

    let mut world = world.upgraded();
    put(&mut world, "later", "owner", staging.clone()).unwrap();
    let environment = || ChildKind::Environment("staging".into());
    for (child, kind) in [
        ("f-db", ChildKind::Accessory),
        ("f-mail", ChildKind::Worker),
        ("staging", environment()),
        ("later", environment()),
    ] {
        let spec = &function(&world, child).current().spec;
        assert_eq!(spec.app.parent, Some(functions::Parent { app: name("f"), kind }));
        assert!(spec.app.purpose.is_none() && spec.app.accessory_of.is_none(), "{child}");
        assert!(!spec.annotations.contains_key(Environment::APP), "{child}");
    }
    deploy(&mut world, production);
    put(&mut world, "staging", "owner", staging).unwrap();
    assert_eq!(shown(&world), before);
    assert_eq!(world.state.worker_problem(&name("f"), function(&world, "f")), None);
    assert_eq!(decoded(&bytes(&world.state)), world.state);
}

#[test]
fn a_version_and_its_release_wait_until_its_accessory_has_been_ready() {
    let mut world = serving(database(1));
    let mut spec = app(2, Some(AccessorySpec { scaling: ScalingPolicy::default(), ..database(2) }));
    spec.app.release = Some("migrate".into());
    deploy(&mut world, spec);
    assert!(function(&world, "f-db").is_start_wanted(world.state.clock), "even without a minimum");
    assert_eq!(place(&mut world, "f", Trigger::Release), None);
    assert!(!prove(&mut world, "f"));

    let (instance, generation) = place(&mut world, "f-db", Trigger::Minimum).unwrap();
    let failed =
        Instances::MarkFailed { instance, generation, reason: "no such option".into(), observed: None };
    run(&mut world, Command::Instances(failed)).unwrap();
    let (awaited, accessory) = world.state.awaited_accessory(&name("f")).unwrap();
    assert_eq!((awaited, accessory.has_failed_for_good()), (name("f-db"), true));
    assert_eq!(world.state.serving_fallback(&name("f")), Some(2));

    let same = Spec::clone(&function(&world, "f").current().spec);
    deploy(&mut world, same);
    assert!(!function(&world, "f-db").has_failed_for_good(), "a repeated deployment tries again");
    assert!(prove(&mut world, "f-db"));
    assert_eq!(function(&world, "f").current().release, Release::Due { interruptions: 0 });
    assert!(place(&mut world, "f", Trigger::Release).is_some());
}

#[test]
fn new_code_of_the_app_reaches_an_accessory_only_if_that_changes_or_has_not_worked() {
    let mut world = with_developers();
    // The app's package, the accessory's revision, whether it then starts, and the package that it gets.
    for (package, revision, starts, expected) in [
        (1, "a", false, 1),
        (2, "a", true, 2),
        (3, "a", true, 2),
        (4, "a", true, 2),
        (5, "a", true, 2),
        (6, "b", true, 6),
    ] {
        let mut spec = app(1, Some(AccessorySpec { revision: Some(revision.into()), ..database(1) }));
        spec.source.package = Some(store(&mut world, "owner", package));
        deploy(&mut world, spec);
        let expected = PackageDigest([expected; 32]);
        assert_eq!(function(&world, "f-db").current().spec.source.package, Some(expected), "{package}");
        assert_eq!(world.state.packages.get(expected).unwrap().unused_since(), None);
        assert!(!starts || prove(&mut world, "f-db") && prove(&mut world, "f"));
    }
    assert_eq!(function(&world, "f-db").current().number, 3);
}

#[test]
fn an_accessory_stays_while_a_version_with_it_runs_and_returns_with_its_volume() {
    let mut world = serving(database(1));
    let data = volume(&world).unwrap();
    let old = start(&mut world, "f").unwrap();
    deploy(&mut world, app(2, None));
    assert!(prove(&mut world, "f"));
    assert_eq!(volume(&world), Some(data));
    stop(&mut world, old);
    assert!(world.state.functions.get("f-db").is_none());
    assert!(world.state.volumes.get(data).unwrap().is_detached);

    roll_back(&mut world).unwrap();
    assert_eq!(volume(&world), Some(data));
    assert!(!prove(&mut world, "f"), "a rollback waits too");
    delete(&mut world, "f").unwrap();
    assert!(world.state.functions.is_empty() && world.state.volumes.get(data).is_some());
    deploy(&mut world, app(1, Some(database(1))));
    assert!(volume(&world).is_some_and(|new| new != data), "a new app begins empty");
}

#[test]
fn a_deployment_whose_accessory_is_refused_changes_nothing() {
    let mut world = with_developers();
    let foreign = store(&mut world, "alice", 1);
    put(&mut world, "f-taken", "alice", app(0, None)).unwrap();
    let mut clash = app(1, Some(database(1)));
    clash.app.accessories.insert("taken".into(), database(1));
    let before = world.state.functions.clone();
    for (spec, why) in [
        (clash, "is not your accessory"),
        (app(1, Some(with_password("none"))), "`accessories`: the account `owner` has no secret `none`"),
        (app(1, Some(AccessorySpec { memory_mb: 1, ..database(1) })), "accessories.db"),
        (app(1, Some(AccessorySpec { package: Some(foreign), ..database(1) })), "package"),
    ] {
        let refusal = put(&mut world, "f", "owner", spec).unwrap_err().to_string();
        assert!(refusal.contains(why), "{refusal}");
        assert_eq!((&world.state.functions, volume(&world)), (&before, None));
    }
    for (max, fits) in [(1, false), (2, true)] {
        let limits = Limits { functions: Some(max), ..Limits::default() };
        run(&mut world, Command::Accounts(accounts::Command::SetLimits { name: account("owner"), limits }))
            .unwrap();
        assert_eq!(put(&mut world, "f", "owner", app(1, Some(database(1)))).is_ok(), fits);
    }
}

#[test]
fn only_its_app_changes_an_accessory() {
    let mut world = serving(database(1));
    let present = Spec::clone(&function(&world, "f-db").current().spec);
    for refused in [
        delete(&mut world, "f-db"),
        put(&mut world, "f-db", "owner", Spec { memory_mb: 32, ..present.clone() }),
        put(&mut world, "f-db", "owner", app(1, None)),
        put(&mut world, "f-other", "owner", present.clone()),
    ] {
        assert!(refused.unwrap_err().to_string().contains("is an accessory of `f`"));
    }
    put(&mut world, "f-db", "owner", present).unwrap();
}

#[test]
fn the_right_to_invoke_an_app_does_not_open_its_database() {
    for (pattern, action, connects) in [
        ("f", Action::Invoke, false),
        ("f*", Action::Invoke, false),
        ("f-db", Action::Invoke, true),
        ("f", Action::Manage, true),
    ] {
        let mut world = serving(database(1));
        grant(&mut world, "alice", pattern, action);
        assert_eq!(
            world.state.allows(&account("alice"), Action::Invoke, &name("f-db")),
            connects,
            "{pattern}"
        );
        assert!(world.state.allows(&account("owner"), Action::Invoke, &name("f-db")));
    }
}

#[test]
fn a_manager_gets_no_secret_and_no_credentials_through_an_accessory() {
    let mut world = serving(with_password("password"));
    set_secret(&mut world, "other");
    grant(&mut world, "alice", "f", Action::Manage);
    let refusal =
        put(&mut world, "f", "alice", app(2, Some(with_password("other")))).unwrap_err().to_string();
    assert!(refusal.contains("may add `other`"), "{refusal}");
    let db = AccessorySpec { image: Some("private/db".into()), ..with_password("password") };
    put(&mut world, "f", "alice", app(2, Some(db))).unwrap();
    assert_eq!(function(&world, "f").current().source_by, account("owner"));
    assert_eq!(function(&world, "f-db").current().source_by, account("alice"));
}

#[test]
fn an_accessory_moves_with_its_app_its_secrets_and_its_volume() {
    let mut world = serving(with_password("password"));
    for (function, moves) in [("f-db", false), ("f", true)] {
        let transfer = Transfer {
            name: name(function),
            owner: account("bob"),
            equal: BTreeSet::new(),
            uses_existing: false,
            change: ChangeId(world.state.clock.0),
        };
        assert_eq!(
            run(&mut world, Command::Functions(functions::Command::Transfer(transfer))).is_ok(),
            moves
        );
    }
    let bob = account("bob");
    assert_eq!((&function(&world, "f-db").owner, function(&world, "f-db").current().number), (&bob, 1));
    assert_eq!(world.state.volumes.get(volume(&world).unwrap()).unwrap().owner, bob);
    assert!(world.state.secrets.get(&bob, &"password".parse().unwrap()).is_some());
}

#[test]
fn protection_covers_an_accessory_and_the_volume_that_it_leaves() {
    let mut world = serving(with_password("password"));
    let data = volume(&world).unwrap();
    let developer = Actor {
        account: account("owner"),
        key: KeyId(1),
        person: Some(account("alice")),
        role: MemberRole::Developer,
    };
    let mut lists_it = app(1, None);
    lists_it.hosting.services.insert("f-db".into());
    let calls_it = Spec { calls: [name("f-db")].into(), ..app(1, None) };
    let attempts = [lists_it, calls_it, app(1, Some(with_password("password")))]
        .map(|spec| put_command(&world, "g", "owner", spec));
    for is_on in [false, true] {
        run(&mut world, Command::Protect { owner: account("owner"), name: name("f"), is_on }).unwrap();
        assert_eq!(world.state.check_protection_of(&developer, &name("f-db")).is_err(), is_on);
        for attempt in &attempts {
            assert_eq!(world.state.check_protection(&developer, attempt).is_err(), is_on);
        }
    }
    delete(&mut world, "f").unwrap();
    world.state.check_protection_of_volume(&developer, world.state.volumes.get(data).unwrap()).unwrap_err();
}

#[test]
fn only_a_new_revision_of_an_accessory_resolves_its_tag_again() {
    let from_image = |edition| AccessorySpec { image: Some("postgres:17".into()), ..database(edition) };
    let pinned = |byte| PinnedImage { id: ImageDigest([byte; 32]), manifest: None };
    let image = |world: &World| function(world, "f-db").current().image;
    let mut world = with_developers();
    let node = NodeId(1);
    let engines = [EngineKind::Process, EngineKind::Sandbox].into();
    let profile = Profile { engines, ..world.state.nodes.get(node).unwrap().profile.clone() };
    let register = nodes::Command::Register { node, incarnation: Incarnation(2), profile };
    run(&mut world, Command::Nodes(register)).unwrap();
    deploy(&mut world, app(1, Some(from_image(1))));
    assert!(prove(&mut world, "f-db") && prove(&mut world, "f"));
    let change = function(&world, "f-db").current().change;
    let pin = functions::Command::Pin { name: name("f-db"), change, image: pinned(1) };
    run(&mut world, Command::Functions(pin)).unwrap();

    deploy(&mut world, app(5, Some(from_image(5))));
    assert_eq!(image(&world), Some(pinned(1)), "another variable is no reason for another image");
    assert!(prove(&mut world, "f-db") && prove(&mut world, "f"));
    deploy(&mut world, app(2, Some(AccessorySpec { revision: Some("2".into()), ..from_image(2) })));
    assert_eq!(image(&world), None);
    roll_back(&mut world).unwrap();
    assert_eq!(image(&world), Some(pinned(1)));
    deploy(&mut world, app(3, Some(from_image(3))));
    deploy(&mut world, app(4, Some(from_image(1))));
    assert_eq!(image(&world), Some(pinned(1)), "the file was reverted");

    let restart = functions::Command::Put {
        name: name("f-db"),
        spec: Spec::clone(&function(&world, "f-db").current().spec),
        owner: account("owner"),
        change: ChangeId(world.state.clock.0),
        image: Some(pinned(2)),
        restart: true,
        if_version: None,
    };
    run(&mut world, Command::Functions(restart)).unwrap();
    assert_eq!(image(&world), Some(pinned(1)));
}

#[test]
fn the_volume_of_a_removed_accessory_moves_with_its_app() {
    let mut world = serving(database(1));
    let data = volume(&world).unwrap();
    deploy(&mut world, app(2, None));
    assert!(prove(&mut world, "f") && volume(&world).is_none());
    let transfer = Transfer {
        name: name("f"),
        owner: account("bob"),
        equal: BTreeSet::new(),
        uses_existing: false,
        change: ChangeId(world.state.clock.0),
    };
    run(&mut world, Command::Functions(functions::Command::Transfer(transfer))).unwrap();
    assert_eq!(world.state.volumes.get(data).unwrap().owner, account("bob"));
    put(&mut world, "f", "bob", app(3, Some(database(1)))).unwrap();
    assert_eq!(volume(&world), Some(data));
}

#[test]
fn the_data_of_a_removed_accessory_comes_back_with_its_deleted_app() {
    let mut world = serving(database(1));
    let data = volume(&world).unwrap();
    deploy(&mut world, app(2, None));
    assert!(prove(&mut world, "f") && volume(&world).is_none());
    delete(&mut world, "f").unwrap();
    // A later app with its name gets other data, and keeps it to itself.
    deploy(&mut world, app(1, Some(database(1))));
    assert_ne!(volume(&world).unwrap(), data);
    delete(&mut world, "f").unwrap();

    run(&mut world, Command::Trash(trash::Command::Undelete { app: name("f"), entry: 1 })).unwrap();
    deploy(&mut world, app(3, Some(database(1))));
    assert_eq!(volume(&world), Some(data));
}

#[test]
fn a_release_command_may_connect_to_the_accessories_of_its_own_app_only() {
    let mut world = serving(database(1));
    put(&mut world, "g", "owner", app(1, Some(database(1)))).unwrap();
    let mut spec = app(2, Some(database(1)));
    spec.app.release = Some("migrate".into());
    deploy(&mut world, spec);
    let (id, _) = place(&mut world, "f", Trigger::Release).unwrap();
    let instance = world.state.instances.get(id).unwrap();
    for (to, connects) in [("f-db", true), ("g-db", false), ("g", false)] {
        assert_eq!(world.state.may_connect(instance, &name(to)), connects, "{to}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn an_app_starts_only_beside_its_accessory_which_changes_only_with_its_spec(
        steps in prop::collection::vec((0..7_u8, 0..3_u8), 40)
    ) {
        let mut world = serving(database(1));
        let data = volume(&world);
        let edition_of = |spec: &Spec| spec.app.accessories.get("db").map(|db| db.env["EDITION"].clone());
        // The edition of the accessory, its version, and whether that has been ready.
        let mut expected = Some(("1".to_owned(), 1, true));
        let mut is_served = true;
        for (edition, (step, choice)) in (2..).zip(steps) {
            match step {
                0..2 => deploy(&mut world, app(edition, (choice > 0).then(|| database(choice)))),
                2 => drop(roll_back(&mut world)),
                3..5 => {
                    if let Some((_, _, has_worked)) = &mut expected {
                        *has_worked = prove(&mut world, "f-db");
                    }
                }
                _ => {
                    let has_one = edition_of(&function(&world, "f").current().spec).is_some();
                    let may_start = !has_one || expected.as_ref().is_some_and(|(_, _, has_worked)| *has_worked);
                    prop_assert_eq!(prove(&mut world, "f"), may_start);
                    if may_start {
                        is_served = has_one;
                    }
                }
            }
            expected = match (edition_of(&function(&world, "f").current().spec), expected) {
                (Some(wanted), Some((present, number, _))) if wanted != present => Some((wanted, number + 1, false)),
                (Some(wanted), None) => Some((wanted, 1, false)),
                (None, _) if !is_served => None,
                (_, unchanged) => unchanged,
            };
            let found = world.state.functions.get("f-db").map(|db| db.current());
            let found = found.map(|db| (db.spec.env["EDITION"].clone(), db.number, db.has_worked));
            prop_assert_eq!(&found, &expected);
            prop_assert_eq!(volume(&world), expected.as_ref().and(data));
        }
        prop_assert_eq!(&decoded(&bytes(&world.state)), &world.state);
    }
}
