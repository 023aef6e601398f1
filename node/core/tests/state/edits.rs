//! Edits: changes in place, published versions, and the settings of versions and aliases.

use muster_core::accounts::{self, Limits};
use muster_core::calls::CallKind;
use muster_core::functions::{
    self, Alias, Background, Destination, Edit, Function, PUBLISHED_MAX, Qualifier, Settings, Spec, SpecEdit,
    VERSIONS_MAX,
};
use muster_core::ids::{ChangeId, ClusterId, FunctionName, KeyId, NodeId};
use muster_core::integrity::next_era;
use muster_core::rejection::Rejection;
use muster_core::version::Version;
use muster_core::{Command, CommandResult, Reply};

use crate::world::{World, account, example};
use crate::{bytes, decoded};

fn name() -> FunctionName {
    FunctionName::new("f").unwrap()
}

fn f(world: &World) -> &Function {
    world.state.functions.get("f").unwrap()
}

fn numbers(world: &World) -> Vec<u64> {
    f(world).versions().iter().map(|version| version.number).collect()
}

fn run(world: &mut World, command: functions::Command) -> CommandResult {
    world.try_apply(world.state.clock.0, Command::Functions(command))
}

fn edit_by(world: &mut World, by: &str, edit: Edit) -> CommandResult {
    let if_revision = f(world).revision();
    let by = account(by);
    let change = ChangeId(1000 + if_revision);
    run(world, functions::Command::Edit { name: name(), edit: Edit { if_revision, ..edit }, by, change })
}

fn edit(world: &mut World, edit: Edit) -> CommandResult {
    edit_by(world, "owner", edit)
}

fn spec_with(world: &World, change: impl FnOnce(&mut Spec)) -> Box<Spec> {
    let mut spec = Spec::clone(&f(world).current().spec);
    change(&mut spec);
    Box::new(spec)
}

fn deploy(world: &mut World) {
    let spec = spec_with(world, |spec| spec.memory_mb += 1);
    edit(world, Edit { spec: Some(SpecEdit::Deploy { spec, image: None }), ..Edit::default() }).unwrap();
}

fn amend(world: &mut World, change: impl FnOnce(&mut Spec)) -> CommandResult {
    let spec = spec_with(world, change);
    edit(world, Edit { spec: Some(SpecEdit::Amend { spec }), ..Edit::default() })
}

fn settings(of: &str, settings: Settings) -> Edit {
    Edit { settings: [(Qualifier::parse(of).unwrap(), settings)].into(), ..Edit::default() }
}

fn publish(world: &mut World) -> CommandResult {
    let current = f(world).current().number.to_string();
    edit(world, settings(&current, Settings::default()))
}

fn alias(weights: &[(u64, u32)]) -> Alias {
    Alias {
        weights: weights.iter().copied().collect(),
        sticky: false,
        rollback_above_ppm: None,
        change: ChangeId(1),
    }
}

fn live(weights: &[(u64, u32)], own: Settings) -> Edit {
    Edit { aliases: [("live".parse().unwrap(), alias(weights))].into(), ..settings("live", own) }
}

fn delete(world: &mut World, version: u64) -> CommandResult {
    run(world, functions::Command::DeleteVersion { name: name(), version, change: ChangeId(500 + version) })
}

#[test]
fn only_fields_that_instances_do_not_see_change_in_place() {
    let mut world = example().upgraded();
    assert_eq!(
        amend(&mut world, |spec| (spec.public, spec.rate.in_flight) = (true, Some(3))),
        Ok(Reply::Done)
    );
    assert_eq!((numbers(&world), f(&world).current().spec.rate.in_flight), (vec![1], Some(3)));
    assert!(matches!(amend(&mut world, |spec| spec.memory_mb = 64), Err(Rejection::Invalid(_))));
    assert_eq!(amend(&mut world, |spec| spec.public = false), Ok(Reply::Revoked));
}

#[test]
fn an_edit_is_made_once_for_one_revision_and_as_a_whole() {
    let mut world = example().upgraded();
    let command = |change| functions::Command::Edit {
        name: name(),
        edit: Edit { if_revision: 1, ..settings("1", Settings::default()) },
        by: account("owner"),
        change: ChangeId(change),
    };
    assert_eq!(Command::Functions(command(7)).required_version(), Version::SEVENTH);
    run(&mut world, command(7)).unwrap();
    run(&mut world, command(7)).unwrap();
    assert!(matches!(run(&mut world, command(8)), Err(Rejection::Stale(_))));
    assert_eq!(f(&world).revision(), 2);

    let before = world.state.functions.clone();
    let spec = spec_with(&world, |spec| spec.memory_mb = 64);
    let spec = Some(SpecEdit::Deploy { spec, image: None });
    edit(&mut world, Edit { spec, ..settings("9", Settings::default()) }).unwrap_err();
    assert_eq!(world.state.functions, before);
}

#[test]
fn the_versions_and_revisions_of_lost_writes_are_not_used_again() {
    let unharmed: fn(&mut World) = |world| world.state.begin_term(1, 2);
    let reverted: fn(&mut World) = |world| world.state.begin_term(1, next_era(1));
    let restored: fn(&mut World) = |world| {
        world.apply(world.state.clock.0, Command::Recover { cluster: ClusterId(2), founder: NodeId(1) });
    };
    for (event, revision, versions) in [
        (unharmed, 1, [1, 2, 3]),
        (reverted, 10_001, [1, 10_002, 10_003]),
        (restored, 10_001, [1, 10_002, 10_003]),
    ] {
        let mut world = example().upgraded();
        let hash = accounts::KeyHash::of("x");
        world.apply(world.state.clock.0, Command::Bootstrap { cluster: ClusterId(1), key: KeyId(1), hash });
        event(&mut world);
        assert_eq!((numbers(&world), f(&world).revision()), (vec![1], revision));
        deploy(&mut world);
        deploy(&mut world);
        assert_eq!(numbers(&world), versions);
        assert_eq!(f(&world).revision(), revision + 4);
    }
}

#[test]
fn a_published_version_stays_until_it_is_deleted() {
    let mut world = example().upgraded();
    deploy(&mut world);
    publish(&mut world).unwrap();
    (0..30).for_each(|_| deploy(&mut world));
    world.state = decoded(&bytes(&world.state));
    assert!(numbers(&world).contains(&2) && numbers(&world).len() == VERSIONS_MAX + 1);

    edit(&mut world, live(&[(2, 1)], Settings::default())).unwrap();
    assert!(matches!(delete(&mut world, 2), Err(Rejection::Conflict(_))));
    edit(&mut world, live(&[(32, 1)], Settings { follows_current: true, ..Settings::default() })).unwrap();
    delete(&mut world, 2).unwrap();
    delete(&mut world, 32).unwrap();
    assert!(!f(&world).is_published(2) && !numbers(&world).contains(&2) && !numbers(&world).contains(&32));
    assert_eq!(f(&world).aliases()["live"].weights, [(33, 1)].into());
}

#[test]
#[ignore = "left to .ci/full: computes for a long time"]
fn published_versions_are_limited() {
    let mut world = example().upgraded();
    for _ in 0..PUBLISHED_MAX {
        publish(&mut world).unwrap();
        deploy(&mut world);
    }
    assert!(matches!(publish(&mut world), Err(Rejection::Limit { .. })));

    let mut world = example().upgraded();
    let limits = Limits { spec_bytes: Some(5000), ..Limits::default() };
    world.apply(
        world.state.clock.0,
        Command::Accounts(accounts::Command::SetLimits { name: account("owner"), limits }),
    );
    let refusal = (0..10).find_map(|_| {
        deploy(&mut world);
        publish(&mut world).err()
    });
    assert!(matches!(refusal, Some(Rejection::AccountLimit { .. })), "{refusal:?}");
}

#[test]
fn provisioned_requests_are_the_minimum_of_the_versions_that_get_them() {
    let mut world = example().upgraded();
    (0..2).for_each(|_| deploy(&mut world));
    let provisioned = |provisioned| Settings { provisioned, ..Settings::default() };
    edit(&mut world, live(&[(1, 90), (2, 10)], provisioned(20))).unwrap();
    edit(&mut world, settings("2", provisioned(3))).unwrap();
    let bounds = [Some(1), Some(2), Some(3), None].map(|version| {
        let policy = f(&world).called(version).unwrap().scaling();
        (policy.min, policy.max)
    });
    assert_eq!(bounds, [(18, 18), (5, 10), (0, 10), (0, 10)]);
}

#[test]
fn the_settings_of_an_alias_end_with_it_and_its_primary_with_its_weights() {
    let mut world = example().upgraded();
    deploy(&mut world);
    let own = Settings { primary: Some(2), public: Some(true), ..Settings::default() };
    edit(&mut world, live(&[(1, 1)], own.clone())).unwrap_err();
    edit(&mut world, live(&[(1, 1), (2, 9)], own)).unwrap();
    let qualifier = Qualifier::parse("live").unwrap();
    let alias_name = || "live".parse().unwrap();
    run(
        &mut world,
        functions::Command::SetAlias { name: name(), alias: alias_name(), setting: alias(&[(1, 1)]) },
    )
    .unwrap();
    assert_eq!(f(&world).settings(&qualifier).unwrap().primary, None);
    assert_eq!([1, 2].map(|version| f(&world).has_public_qualifier(version)), [true, false]);
    let deleted = run(&mut world, functions::Command::DeleteAlias { name: name(), alias: alias_name() });
    assert_eq!((deleted, f(&world).settings(&qualifier)), (Ok(Reply::Revoked), None));
}

#[test]
fn only_the_owner_gives_a_version_its_own_destination() {
    let mut world = example().upgraded();
    let background = Background { on_failure: Some(Destination::Function(name())), ..Background::default() };
    let own = || settings("1", Settings { background: Some(background.clone()), ..Settings::default() });
    assert!(matches!(edit_by(&mut world, "alice", own()), Err(Rejection::Forbidden(_))));
    assert_eq!(world.state.request_kind(&name(), Qualifier::parse("1")), CallKind::Request);
    edit(&mut world, own()).unwrap();
    let kind = world.state.request_kind(&name(), Qualifier::parse("1"));
    assert_eq!(*f(&world).background_for(&kind), background);
    assert_eq!(f(&world).background_for(&CallKind::Request).on_failure, None);
}
