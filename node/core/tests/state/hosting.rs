//! Services, volumes, placement, shared dependencies, file times and the reuse probe.

use muster_core::accounts::{self, Role};
use muster_core::functions::{self, Hosting, Program, ReuseEvidence, Source, Spec};
use muster_core::ids::{ChangeId, FunctionName, PackageDigest};
use muster_core::packages::{self, Sizes};
use muster_core::rejection::Rejection;
use muster_core::services::{self, Service};
use muster_core::state::AccountScope;
use muster_core::statement::Item;
use muster_core::units::Timestamp;
use muster_core::volumes::{self, Failover, VolumeSpec};
use muster_core::{Command, CommandResult};

use crate::world::{World, account, example};
use crate::{bytes, decoded};

fn run(world: &mut World, command: Command) -> CommandResult {
    world.try_apply(world.state.clock.0, command)
}

fn spec(package: Option<PackageDigest>, hosting: Hosting) -> Spec {
    let source = Source { program: Program::Command(vec!["a".into()]), package };
    Spec { hosting: Box::new(hosting), ..Spec::new(source) }
}

fn deploy(world: &mut World, change: u64, spec: Spec) -> CommandResult {
    let name = FunctionName::new("app").unwrap();
    let owner = account("alice");
    let change = ChangeId(change);
    let put =
        functions::Command::Put { name, spec, owner, change, image: None, restart: true, if_version: None };
    run(world, Command::Functions(put))
}

fn set_service(world: &mut World, accounts: &[&str]) -> CommandResult {
    let accounts = accounts.iter().map(|name| account(name)).collect();
    let service = Service { address: "127.0.0.1:5432".parse().unwrap(), accounts };
    run(world, Command::Services(services::Command::Put { name: "db".into(), service }))
}

fn store(world: &mut World, package: u8, dependencies: Option<u8>) -> CommandResult {
    let sizes = Sizes { bytes: 1, unpacked_bytes: 1 };
    let package = digest(package);
    let dependencies = dependencies.map(digest);
    run(
        world,
        Command::Packages(packages::Command::Store {
            package,
            sizes,
            owner: account("alice"),
            dependencies,
            share: None,
        }),
    )
}

fn digest(byte: u8) -> PackageDigest {
    PackageDigest([byte; 32])
}

#[test]
fn a_service_is_only_for_the_accounts_that_it_names() {
    let mut world = example().upgraded();
    let with_db = || spec(None, Hosting { services: ["db".to_owned()].into(), ..Hosting::default() });
    assert!(set_service(&mut world, &["nobody"]).is_err());
    set_service(&mut world, &["bob"]).unwrap();
    assert!(matches!(deploy(&mut world, 2, with_db()), Err(Rejection::Forbidden(_))));
    set_service(&mut world, &["alice", "bob"]).unwrap();
    deploy(&mut world, 2, with_db()).unwrap();

    let name = account("bob");
    run(&mut world, Command::Accounts(accounts::Command::Delete { name: name.clone() })).unwrap();
    run(&mut world, Command::Accounts(accounts::Command::Create { name: name.clone(), role: Role::User }))
        .unwrap();
    assert_eq!(world.state.services_of(&name).count(), 0, "a new account inherits nothing");
    assert_eq!(world.state.services_of(&account("alice")).count(), 1);
}

#[test]
fn a_function_never_fits_without_the_labels_or_the_engine_that_it_needs() {
    let state = example().upgraded().state;
    let placed = |name: &str, value: &str| {
        let placement = [(name.to_owned(), value.to_owned())].into();
        state.never_fits(&spec(None, Hosting { placement, ..Hosting::default() }))
    };
    let (name, value) = state.nodes.iter().flat_map(|(_, node)| &node.profile.labels).next().unwrap();
    assert_eq!(placed(name, value), None);
    assert!(placed(name, "other").unwrap().contains("`placement`"));
    let closed = spec(None, Hosting { egress: Some(Vec::new()), ..Hosting::default() });
    assert!(state.never_fits(&closed).unwrap().contains("the sandbox engine"));
}

#[test]
fn dependencies_stay_while_a_package_needs_them_and_take_it_along() {
    let mut world = example().upgraded();
    assert!(store(&mut world, 2, Some(1)).is_err(), "they must be uploaded first");
    store(&mut world, 1, None).unwrap();
    store(&mut world, 2, Some(1)).unwrap();
    store(&mut world, 3, Some(1)).unwrap();
    assert!(store(&mut world, 4, Some(2)).is_err(), "there is only one level");
    deploy(&mut world, 2, spec(Some(digest(2)), Hosting::default())).unwrap();
    let unused = |world: &World| world.state.packages.unused_before(Timestamp(u64::MAX));
    assert_eq!(unused(&world).iter().map(|(package, _)| *package).collect::<Vec<_>>(), [digest(3)]);

    world.state = decoded(&bytes(&world.state));
    let delete = functions::Command::Delete { name: FunctionName::new("app").unwrap(), force: true };
    run(&mut world, Command::Functions(delete)).unwrap();
    assert_eq!(unused(&world).len(), 1, "the app can still be brought back");
    world.empty_trash();
    let packages = unused(&world).into_iter().filter(|(package, _)| *package == digest(1)).collect();
    run(&mut world, Command::Packages(packages::Command::Forget { packages })).unwrap();
    assert!(world.state.packages.is_empty());
}

#[test]
fn versions_of_the_same_second_have_different_file_times() {
    let mut world = example().upgraded();
    for change in 2..5 {
        deploy(&mut world, change, spec(None, Hosting::default())).unwrap();
    }
    let function = world.state.functions.get("app").unwrap();
    let now = world.state.clock.0 / 1000;
    assert_eq!([1, 2, 3].map(|number| function.file_time(number)), [now, now + 1, now + 2]);
}

#[test]
fn evidence_against_reuse_prevails_until_the_next_version() {
    use ReuseEvidence::{Missing, Safe, Unsafe};
    let mut world = example().upgraded();
    let known = |world: &World| world.state.functions.get("app").unwrap().current().reuse;
    deploy(&mut world, 1, spec(None, Hosting::default())).unwrap();
    let [second, third] = [2, 3].map(|attempts| Missing { attempts });
    for (evidence, kept, is_wanted) in [
        (second, second, true),
        (second.after_timeout(), third, false),
        (Safe, Safe, false),
        (second, Safe, false),
        (Unsafe, Unsafe, false),
        (Safe, Unsafe, false),
    ] {
        let name = FunctionName::new("app").unwrap();
        let change = ChangeId(1);
        run(&mut world, Command::Functions(functions::Command::RecordReuse { name, change, evidence }))
            .unwrap();
        assert_eq!((known(&world), known(&world).is_wanted()), (kept, is_wanted));
    }
    deploy(&mut world, 2, spec(None, Hosting::default())).unwrap();
    assert!(known(&world).is_wanted());
}

#[test]
fn a_volume_counts_towards_the_limit_and_the_statement_until_it_is_deleted() {
    let mut world = example().upgraded();
    let sized = |size_mb| {
        let name = "data".parse().unwrap();
        let path = "data".into();
        let failover = Failover::Wait;
        let data = VolumeSpec {
            name,
            path,
            size_mb: Some(size_mb),
            failover,
            shared: false,
            durability: Default::default(),
        };
        spec(None, Hosting { volumes: vec![data], ..Hosting::default() })
    };
    assert!(matches!(deploy(&mut world, 2, sized(8_193)), Err(Rejection::AccountLimit { .. })));
    deploy(&mut world, 2, sized(8_192)).unwrap();
    let began = world.state.clock;
    let volume = world.state.volumes.iter().next().unwrap().0;
    let delete = functions::Command::Delete { name: FunctionName::new("app").unwrap(), force: true };
    run(&mut world, Command::Functions(delete)).unwrap();
    world.state = decoded(&bytes(&world.state));
    // A tenth of November.
    let ended = began.0 + 3 * 86_400_000;
    world.apply(ended, Command::Volumes(volumes::Command::Delete { volume }));
    let plan = "per-invocation".parse().unwrap();
    let later = Timestamp(ended + 86_400_000);
    let statement =
        world.state.statement(&account("alice"), began.month(), Some(&plan), AccountScope::Present, later);
    let line = statement.unwrap().lines.into_iter().find(|line| line.item == Item::Volumes).unwrap();
    assert_eq!(line.amount.to_string().trim_end_matches('0'), "0.08");
}
