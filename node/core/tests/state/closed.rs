//! What rollbacks and the upgrade to cluster version 20 do to access.

use muster_core::access::{Invoker, Via};
use muster_core::functions::{self, Edit, PathPrefixes, Qualifier, Scheme, Settings, Spec, Webhook};
use muster_core::ids::{ChangeId, FunctionName, SealingKeyId};
use muster_core::secrets::{self, Sealed};
use muster_core::version::{self, SAFE_DEFAULTS_SINCE};
use muster_core::{Command, CommandResult};
use proptest::prelude::*;
use proptest::sample::subsequence;

use crate::world::{World, account, without_usage};

const PATHS: [&str; 5] = ["/", "/a", "/a/b", "/a/b/c", "/d"];

fn name() -> FunctionName {
    "f".parse().unwrap()
}

pub(crate) fn run(world: &mut World, command: impl FnOnce(ChangeId) -> Command) -> CommandResult {
    let at = world.state.clock.0 + 1;
    world.try_apply(at, command(ChangeId(at)))
}

fn spec(world: &World) -> Spec {
    Spec::clone(&world.state.functions.get("f").unwrap().current().spec)
}

fn deploy(world: &mut World, spec: Spec) -> CommandResult {
    let owner = account("owner");
    run(world, |change| {
        let put = functions::Command::Put {
            name: name(),
            spec,
            owner,
            change,
            image: None,
            restart: true,
            if_version: None,
        };
        Command::Functions(put)
    })
}

fn roll_back(world: &mut World, to: Option<u64>) -> CommandResult {
    run(world, |change| {
        Command::Functions(functions::Command::RollBack { name: name(), to, by: account("owner"), change })
    })
}

/// Whether each path admits a request without a key or signature, one with a signature, and one of an account without a grant.
fn admitted(world: &World) -> Vec<bool> {
    let function = world.state.functions.get("f").unwrap();
    let stranger = account("bob");
    let mut admitted = Vec::new();
    for path in PATHS {
        let signed = if function.webhook_at(function.current(), path).is_some() {
            Invoker::Signed
        } else {
            Invoker::Anonymous
        };
        for invoker in [Invoker::Anonymous, signed, Invoker::Account(&stranger)] {
            admitted.push(world.state.access(invoker, &name(), function, Via::Function, Some(path)).is_ok());
        }
    }
    admitted
}

fn paths() -> impl Strategy<Value = PathPrefixes> {
    subsequence(&PATHS, 0..3).prop_map(|paths| PathPrefixes(paths.into_iter().map(str::to_owned).collect()))
}

fn access() -> impl Strategy<Value = Spec> {
    let webhook = proptest::option::of(proptest::option::of(paths()));
    (any::<bool>(), paths(), proptest::option::of(paths()), webhook)
        .prop_map(|(public, public_paths, allowed_paths, webhook)| {
            let mut spec = Spec::new(functions::Program::Command(vec!["f".into()]).into());
            spec.public = public;
            spec.traffic.public_paths = public_paths;
            spec.traffic.allowed_paths = allowed_paths;
            spec.webhook = webhook.map(|paths| {
                Box::new(Webhook { scheme: Scheme::GitHub, secret: "hook".parse().unwrap(), paths })
            });
            spec
        })
        .prop_filter("it is valid", |spec| spec.validate().is_ok())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, ..ProptestConfig::default() })]

    #[test]
    fn a_rollback_admits_nobody_new_and_all_whom_both_versions_admit(old in access(), present in access()) {
        let mut world = without_usage().upgraded();
        run(&mut world, |change| Command::Secrets(secrets::Command::Set {
            owner: account("owner"),
            name: "hook".parse().unwrap(),
            change,
            key: SealingKeyId(1),
            continues: false,
            part: Sealed([0].into()),
        })).unwrap();
        deploy(&mut world, old).unwrap();
        let by_old = admitted(&world);
        deploy(&mut world, present).unwrap();
        let by_present = admitted(&world);
        roll_back(&mut world, Some(2)).unwrap();
        for (index, is_admitted) in admitted(&world).into_iter().enumerate() {
            prop_assert!(by_present[index] || !is_admitted, "request {}: {:?}", index, spec(&world));
            if index % 3 == 0 {
                prop_assert_eq!(is_admitted, by_old[index] && by_present[index], "request {}: {:?}", index, spec(&world));
            }
        }
    }
}

#[test]
fn repeated_rollbacks_go_further_back_although_they_keep_the_app_closed() {
    let mut world = without_usage().upgraded();
    for (memory_mb, public, origins) in
        [(200, true, "*"), (300, true, "https://a.test https://b.test"), (400, false, "https://a.test")]
    {
        let mut spec = Spec { memory_mb, public, ..spec(&world) };
        spec.cors.origins = origins.split(' ').map(str::to_owned).collect();
        deploy(&mut world, spec).unwrap();
    }
    for memory_mb in [300, 200] {
        roll_back(&mut world, None).unwrap();
        let spec = spec(&world);
        assert_eq!((spec.memory_mb, spec.public), (memory_mb, false));
        assert_eq!(spec.cors.origins, ["https://a.test"]);
    }
}

pub(crate) fn before_the_upgrade() -> World {
    let mut world = without_usage();
    for raise in version::raises(world.state.version, SAFE_DEFAULTS_SINCE.previous()) {
        run(&mut world, |_| raise).unwrap();
    }
    world
}

#[test]
fn the_upgrade_closes_earlier_versions_and_opens_none() {
    for (was_closed, before, after) in
        [(false, [true; 3], [false, true, true]), (true, [false, false, true], [false, false, true])]
    {
        let mut world = before_the_upgrade();
        for _ in 2..=4 {
            let spec = Spec { public: true, close_old_versions: was_closed, ..spec(&world) };
            deploy(&mut world, spec).unwrap();
        }
        let settings = [(Qualifier::Version(3), Settings::default())].into();
        let edit = Edit { if_revision: 4, settings, ..Edit::default() };
        run(&mut world, |change| {
            Command::Functions(functions::Command::Edit { name: name(), edit, by: account("owner"), change })
        })
        .unwrap();
        let open = |world: &World| {
            let function = world.state.functions.get("f").unwrap();
            [2, 3, 4].map(|number| {
                world.state.access(Invoker::Anonymous, &name(), function, Via::Number(number), None).is_ok()
            })
        };
        assert_eq!(open(&world), before);
        let world = world.upgraded();
        assert_eq!(open(&world), after, "version 3 is published");
    }
}
