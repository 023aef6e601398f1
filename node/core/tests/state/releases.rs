//! Releases, users' commands and deleted versions, while packages come and go.

use muster_core::functions::{self, Function, Spec};
use muster_core::ids::{ChangeId, InstanceId, NodeId, PackageDigest};
use muster_core::instances::{Command as Instances, Exec, LaunchCause, Trigger};
use muster_core::packages::{self, Sizes};
use muster_core::units::Timestamp;
use muster_core::{Command, CommandResult};
use proptest::prelude::*;

use crate::world::{World, account, without_usage};
use crate::{bytes, decoded};

fn function(world: &World) -> &Function {
    world.state.functions.get("f").unwrap()
}

fn run(world: &mut World, command: Command) -> CommandResult {
    world.try_apply(world.state.clock.0 + 1000, command)
}

fn deploy(world: &mut World, package: u8, has_release: bool) {
    let package = PackageDigest([package; 32]);
    let sizes = Sizes::default();
    let store =
        packages::Command::Store { package, sizes, owner: account("owner"), dependencies: None, share: None };
    run(world, Command::Packages(store)).unwrap();
    let mut spec = Spec::clone(&function(world).current().spec);
    spec.source.package = Some(package);
    spec.app.release = has_release.then(|| "migrate".to_owned());
    let name = "f".parse().unwrap();
    let owner = account("owner");
    let change = ChangeId(world.state.clock.0);
    let put =
        functions::Command::Put { name, spec, owner, change, image: None, restart: true, if_version: None };
    run(world, Command::Functions(put)).unwrap();
}

fn forget_unused(world: &mut World) {
    let packages = world.state.packages.unused_before(Timestamp(u64::MAX));
    run(world, Command::Packages(packages::Command::Forget { packages })).unwrap();
}

fn delete(world: &mut World, version: u64) -> CommandResult {
    let name = "f".parse().unwrap();
    let change = ChangeId(world.state.clock.0);
    run(world, Command::Functions(functions::Command::DeleteVersion { name, version, change }))
}

fn place(world: &mut World, version: u64, trigger: Trigger) -> CommandResult {
    let instance = InstanceId(world.state.clock.0);
    let function = "f".parse().unwrap();
    let node = NodeId(1);
    let command = if trigger == Trigger::Exec {
        Instances::Exec(Exec {
            instance,
            function,
            version,
            node,
            by: account("owner"),
            program: "sh".into(),
            tenant: None,
        })
    } else {
        let cause = LaunchCause { trigger, accounts: Vec::new() };
        Instances::Place { instance, function, version, node, cause, by_version: false, tenant: None }
    };
    run(world, Command::Instances(command))
}

/// The host reports the same about all instances. Some reports are refused.
fn report(world: &mut World, choice: u8) {
    let live: Vec<_> = world.state.instances.live().map(|(id, known)| (id, known.generation)).collect();
    for (instance, generation) in live {
        let command = match choice {
            0..3 => Instances::MarkReady { instance, generation },
            3..6 => Instances::PassRelease { instance, generation },
            6 => Instances::MarkStopped { instance, generation },
            _ => Instances::MarkFailed { instance, generation, reason: "killed".into(), observed: None },
        };
        drop(run(world, Command::Instances(command)));
    }
}

#[test]
fn a_version_without_its_package_does_not_replace_a_deleted_one() {
    // Version 2 would become the previous version, or the last one whose release has passed.
    for (releases, kept) in
        [(&[false; 3][..], &[1, 4][..]), (&[false, false, true, true][..], &[1, 4, 5][..])]
    {
        let mut world = without_usage().upgraded();
        for (package, has_release) in (2..).zip(releases) {
            deploy(&mut world, package, *has_release);
        }
        forget_unused(&mut world);
        delete(&mut world, 3).unwrap();
        let numbers: Vec<u64> = function(&world).versions().iter().map(|version| version.number).collect();
        assert_eq!(numbers, kept);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn releases_precede_serving_and_packages_stay_counted(steps in prop::collection::vec((0..13_u8, 0..8_u8), 100)) {
        let mut world = without_usage().upgraded();
        for (step, choice) in steps {
            let current = function(&world).current().number;
            let earlier = current.saturating_sub(u64::from(choice / 2));
            match step {
                0..3 => deploy(&mut world, choice, step == 0),
                3 => forget_unused(&mut world),
                4 => drop(delete(&mut world, earlier)),
                5 => drop(place(&mut world, earlier, Trigger::Exec)),
                6 | 7 => drop(place(&mut world, current, Trigger::Release)),
                8 | 9 => drop(place(&mut world, current, Trigger::Minimum)),
                _ => report(&mut world, choice),
            }
            let live = || world.state.instances.live().map(|(_, instance)| instance);
            prop_assert!(live().filter(|instance| instance.cause.trigger == Trigger::Release).count() <= 1);
            for instance in live().filter(|instance| !instance.is_one_off()) {
                let version = function(&world).version(instance.version);
                prop_assert!(version.is_none_or(|version| version.release.has_passed()));
            }
        }
        prop_assert_eq!(&decoded(&bytes(&world.state)), &world.state);
        report(&mut world, u8::MAX);
        let command = functions::Command::Delete { name: "f".parse().unwrap(), force: false };
        run(&mut world, Command::Functions(command)).unwrap();
        world.empty_trash();
        forget_unused(&mut world);
        prop_assert!(world.state.packages.is_empty());
    }
}
