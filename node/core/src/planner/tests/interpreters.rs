//! Hosts whose Python changes.

use super::*;
use crate::functions::{EngineKind, Source, Spec};
use crate::ids::{FunctionName, PackageDigest};
use crate::interpreters::Linkage;
use crate::interpreters::tests::{compiled, host, pure};
use crate::nodes::{self, Resources};
use crate::packages::{self, Sizes};
use crate::units::Timestamp;

pub(super) const OLD: &str = "python3=3.11";
pub(super) const NEW: &str = "python3=3.13";
const BOTH: &str = "python3=3.13 python3.11=3.11";
/// A node that has not reported its interpreters.
const UNKNOWN: &str = "unknown";
const SETTLED: Millis = Millis::from_secs(5);

/// Nodes from 1 on, which run processes with these interpreters.
pub(super) fn cluster(hosts: &[&str]) -> World {
    let mut world = World::new(0);
    for (node, programs) in (1..).zip(hosts) {
        let capacity = Resources { memory_mb: 1000, cpu_millis: 100_000 };
        world.register_as(node, 1, capacity, &[EngineKind::Process]);
        if *programs != UNKNOWN {
            install(&mut world, node, programs);
        }
    }
    world
}

pub(super) fn install(world: &mut World, node: u64, programs: &str) {
    let report = nodes::Command::SetInterpreters { node: NodeId(node), installed: host(programs) };
    world.apply(vec![Command::Nodes(report)]);
}

/// Deploys `f` from a new package, with a minimum of one instance.
pub(super) fn deploy_built(world: &mut World, linkage: Linkage, edit: impl FnOnce(&mut Spec)) {
    let package = PackageDigest([100 + u8::try_from(world.state.packages.len()).unwrap(); 32]);
    let owner = AccountName::new("owner").unwrap();
    let sizes = Sizes::default();
    let store = packages::Command::Store { package, sizes, owner, dependencies: None, share: None };
    world.apply([store, packages::Command::SetLinkage { package, linkage }].map(Command::Packages).into());
    world.put("f", |spec| {
        spec.source = Source { program: Program::Command(vec!["python3".into()]), package: Some(package) };
        spec.scaling.min = 1;
        edit(spec);
    });
}

fn running(hosts: &[&str], linkage: Linkage) -> World {
    let mut world = cluster(hosts);
    deploy_built(&mut world, linkage, |_| {});
    world.ticks(Millis::from_secs(12));
    world
}

fn only_instance(world: &World) -> (InstanceId, u64) {
    assert_eq!(world.live("f"), 1);
    let (id, instance) = world.of("f", Phase::Ready)[0];
    (id, instance.node.0)
}

/// The missing interpreter and the last host, if there is a shortage after this time.
fn shortage(world: &World, after: Millis) -> Option<(String, Option<u64>)> {
    let name = FunctionName::new("f").unwrap();
    let function = world.state.functions.get("f").unwrap();
    let now = Timestamp(world.state.clock.0 + after.0);
    let shortage = world.state.interpreter_shortage(&name, function, now)?;
    Some((shortage.need.to_string(), shortage.last_host.map(|node| node.0)))
}

#[test]
fn instances_and_commands_go_where_their_interpreter_is() {
    for (hosts, linkage, node) in [
        ([NEW, OLD], compiled(311), 2),
        ([NEW, BOTH], compiled(311), 2),
        ([NEW, UNKNOWN], compiled(311), 2),
        ([NEW, OLD], pure(311), 1),
        (["", NEW], pure(311), 2),
        // Its binaries may be optional.
        ([NEW, NEW], compiled(311), 1),
    ] {
        let world = running(&hosts, linkage);
        assert_eq!(only_instance(&world).1, node, "{hosts:?}");
        let name = FunctionName::new("f").unwrap();
        let version = world.state.functions.get("f").unwrap().current();
        assert_eq!(
            world.state.node_for_exec(&name, None, version, &BTreeSet::new()),
            Ok(NodeId(node)),
            "{hosts:?}"
        );
    }
}

#[test]
fn an_instance_is_replaced_only_if_that_gives_it_an_interpreter() {
    // The second host, what the first one becomes, and the node of the replacement.
    for (other, upgraded, linkage, replaced_on) in [
        (OLD, BOTH, compiled(311), None),
        (OLD, NEW, compiled(311), Some(2)),
        (NEW, NEW, compiled(311), None),
        (OLD, BOTH, pure(311), None),
        ("", NEW, pure(311), Some(1)),
    ] {
        let mut world = running(&[OLD, other], linkage);
        let (first, _) = only_instance(&world);
        install(&mut world, 1, upgraded);
        let placed = placements(&world.ticks(SETTLED));
        let (present, node) = only_instance(&world);
        assert_eq!((present != first).then_some(node), replaced_on, "{other}, {upgraded}");
        assert_eq!(placed.len(), replaced_on.iter().len(), "{other}, {upgraded}");
    }
}

#[test]
fn the_last_suitable_host_keeps_its_instance_while_it_drains() {
    let mut world = running(&[OLD, NEW], compiled(311));
    world.condition(1, Condition::Draining);
    let held = holds(&world.ticks(SETTLED));
    assert!(held.iter().any(|reason| reason.contains("1 node lacks Python 3.11")), "{held:?}");
    assert_eq!(only_instance(&world).1, 1);

    deploy_built(&mut world, compiled(313), |_| {});
    world.ticks(SETTLED);
    assert_eq!(only_instance(&world).1, 2);
    assert_eq!(shortage(&world, Millis::ZERO), None);
}

#[test]
fn a_shortage_begins_when_the_other_hosts_have_left_the_interpreter_behind() {
    let rows = [
        (&[OLD][..], compiled(311), None),
        (&[BOTH], compiled(311), None),
        (&[UNKNOWN], compiled(311), None),
        (&[NEW], pure(311), None),
        (&[NEW, OLD, OLD], compiled(311), None),
        (&[NEW, OLD], compiled(313), None),
        (&["", OLD], compiled(311), None),
        (&[NEW, NEW, OLD], compiled(311), Some(Some(3))),
        (&[NEW], compiled(311), Some(None)),
    ];
    for (hosts, linkage, last_host) in rows {
        let wanted = last_host.map(|node| ("Python 3.11".to_owned(), node));
        assert_eq!(shortage(&running(hosts, linkage), Millis::ZERO), wanted, "{hosts:?}");
    }
}

#[test]
fn a_suitable_host_that_is_down_counts_for_as_long_as_a_reboot_takes() {
    let hour = Millis::from_secs(3_600);
    let mut healthy = running(&[OLD, OLD], compiled(311));
    healthy.condition(1, Condition::Down);
    assert_eq!(shortage(&healthy, hour), None);

    let mut mixed = running(&[OLD, NEW], compiled(311));
    mixed.condition(1, Condition::Down);
    assert_eq!(shortage(&mixed, SETTLED), Some(("Python 3.11".into(), Some(1))));
    assert_eq!(shortage(&mixed, hour), Some(("Python 3.11".into(), None)));
}
