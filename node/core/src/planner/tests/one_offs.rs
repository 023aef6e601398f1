//! Releases, users' commands and workers.

use proptest::prelude::*;

use super::*;
use crate::functions::{Protocol, Release};
use crate::ids::ChangeId;
use crate::instances::{Command as C, Exec, ONE_OFFS_SINCE, RELEASE_FENCE, RELEASE_LEASE};

fn upgraded(nodes: u64) -> World {
    let mut world = World::new(nodes);
    while world.state.version < ONE_OFFS_SINCE {
        world
            .apply(vec![Command::Version(crate::version::Command::Raise { to: world.state.version.next() })]);
    }
    world
}

fn deploy(world: &mut World, line: &str, min: u32) {
    world.put("f", |spec| (spec.app.release, spec.scaling.min) = (Some(line.to_owned()), min));
    world.ticks(SECOND);
}

fn releases(world: &World) -> Vec<(InstanceId, instances::Instance)> {
    let live = world.state.instances.live().filter(|(_, i)| i.cause.trigger == Trigger::Release);
    live.map(|(id, i)| (id, instances::Instance::clone(i))).collect()
}

fn releasing(world: &World) -> Vec<u64> {
    releases(world).iter().map(|(_, i)| i.version).collect()
}

fn serving(world: &World) -> Vec<u64> {
    world.state.instances.serving(&callee("f")).map(|(_, i)| i.version).collect()
}

fn report(world: &mut World, passes: bool) {
    for (instance, instances::Instance { generation, .. }) in releases(world) {
        world.apply(vec![Command::Instances(if passes {
            C::PassRelease { instance, generation }
        } else {
            C::MarkFailed { instance, generation, reason: "no such table".into(), observed: None }
        })]);
    }
}

fn finish(world: &mut World, passes: bool) {
    report(world, passes);
    world.ticks(Millis::from_secs(2));
}

fn release(world: &World) -> &Release {
    &world.state.functions.get("f").unwrap().current().release
}

#[test]
fn a_version_serves_only_after_its_release() {
    let mut world = upgraded(2);
    deploy(&mut world, "a", 1);
    world.waiting("f:1", &[(1, 1, 0)]);
    world.elect();
    world.ticks(Millis::from_secs(100));
    assert_eq!((releasing(&world), serving(&world), world.live("f:1")), (vec![1], vec![], 0));
    world.loads.clear();
    finish(&mut world, true);
    for line in ["b", "c", "d"] {
        deploy(&mut world, line, 1);
    }
    for running in [2, 4] {
        assert_eq!((releasing(&world), serving(&world)), (vec![running], vec![1]));
        finish(&mut world, true);
    }
    assert_eq!((releasing(&world), serving(&world)), (vec![], vec![4]));
}

#[test]
fn after_a_failure_the_old_version_scales_from_zero_until_the_next_deployment() {
    let mut world = upgraded(1);
    world.put("f", |_| {});
    deploy(&mut world, "a", 0);
    finish(&mut world, false);
    assert_eq!(placements(&world.ticks(Millis::from_secs(100))), []);
    world.waiting("f", &[(1, 2, 0)]);
    world.ticks(Millis(500));
    world.loads.clear();
    assert_eq!(serving(&world), [1, 1]);
    deploy(&mut world, "a", 0);
    assert_eq!(releasing(&world), [2]);
}

#[test]
fn a_rollback_repeats_only_a_release_that_has_not_passed() {
    let mut world = upgraded(1);
    for (line, passes) in [("a", true), ("b", false)] {
        deploy(&mut world, line, 1);
        finish(&mut world, passes);
    }
    for (to, is_due) in [(1, false), (2, true)] {
        let name = callee("f").function;
        let by = "owner".parse().unwrap();
        let change = ChangeId(900 + to);
        world.apply(vec![Command::Functions(functions::Command::RollBack {
            name,
            to: Some(to),
            by,
            change,
        })]);
        assert_eq!(release(&world).is_due(), is_due);
    }
}

#[test]
fn a_lost_release_is_repeated_after_its_lease_but_not_for_ever() {
    let mut world = upgraded(4);
    deploy(&mut world, "a", 1);
    for _ in 0..3 {
        let node = releases(&world)[0].1.node.0;
        world.silent.insert(node);
        world.condition(node, Condition::Down);
        assert_eq!(placements(&world.ticks(RELEASE_LEASE)), []);
        world.ticks(RELEASE_FENCE);
    }
    assert!(release(&world).has_failed() && releasing(&world).is_empty());
}

#[test]
fn a_release_gets_room_in_a_full_cluster() {
    for (holder, min) in [("other", 0), ("f", 2)] {
        let mut world = upgraded(1);
        world.put(holder, |spec| (spec.memory_mb, spec.scaling.min) = (500, min));
        world.waiting(holder, &[(1, 2, 0)]);
        world.ticks(SECOND);
        world.loads.clear();
        assert_eq!(world.ready(holder), 2);
        deploy(&mut world, "a", 0);
        world.ticks(Millis::from_secs(5));
        assert_eq!((releasing(&world).len(), world.ready(holder)), (1, 1), "{holder}");
    }
}

#[test]
fn a_command_is_neither_scaled_nor_replaced_and_says_nothing_about_its_version() {
    let mut world = upgraded(1);
    world.put("f", |spec| spec.memory_mb = 1000);
    let instance = InstanceId(900);
    let function = callee("f").function;
    let by = "owner".parse().unwrap();
    let exec =
        Exec { instance, function, version: 1, node: NodeId(1), by, program: "sh".into(), tenant: None };
    world.apply(vec![Command::Instances(C::Exec(exec))]);
    world.put("other", |spec| spec.scaling.min = 1);
    assert_eq!(drains(&world.ticks(Millis::from_secs(100))), []);
    let generation = world.state.instances.get(instance).unwrap().generation;
    let failed = C::MarkFailed { instance, generation, reason: "killed".into(), observed: None };
    world.apply(vec![Command::Instances(failed)]);
    let function = world.state.functions.get("f").unwrap();
    assert_eq!((function.current().has_worked, function.health.consecutive_failures), (false, 0));
}

#[test]
fn a_worker_has_its_minimum_and_at_least_one_instance() {
    let mut world = upgraded(2);
    for (min, versions) in [(0, vec![1]), (3, vec![2; 3]), (1, vec![3])] {
        world.put("f", |spec| (spec.protocol, spec.scaling.min) = (Protocol::None, min));
        world.ticks(Millis::from_secs(5));
        assert_eq!(serving(&world), versions);
        assert_eq!(drains(&world.ticks(Millis::from_secs(100))), []);
    }
}

#[test]
fn a_new_worker_is_not_slow_while_it_proves_itself() {
    for (protocol, starting_s, falls_back) in
        [(Protocol::None, 15, false), (Protocol::None, 25, true), (Protocol::Http1, 15, true)]
    {
        let put = |world: &mut World, memory_mb: u32| {
            world.put("f", |spec| {
                spec.protocol = protocol;
                spec.memory_mb = memory_mb;
                // A single worker would stop before its successor starts.
                spec.scaling.min = 2;
                spec.startup_timeout = Millis::from_secs(60);
            });
        };
        let mut world = upgraded(2);
        put(&mut world, 100);
        world.ticks(Millis::from_secs(5));
        let fail = |(instance, old): (_, &instances::Instance)| {
            let generation = old.generation;
            Command::Instances(C::MarkFailed {
                instance,
                generation,
                reason: "killed".into(),
                observed: None,
            })
        };
        let failures = world.of("f", Phase::Ready).into_iter().map(fail).collect();
        put(&mut world, 50);
        world.tick();
        world.frozen = true;
        world.ticks(SECOND);
        world.apply(failures);
        world.ticks(Millis::from_secs(starting_s));
        assert_eq!(serving(&world).contains(&1), falls_back, "{protocol:?} after {starting_s} s");
    }
}

#[test]
fn a_paused_cluster_starts_no_worker_and_no_connector() {
    let mut world = upgraded(2);
    world.put("web", |spec| spec.scaling.min = 1);
    world.put("worker", |spec| spec.protocol = Protocol::None);
    world.put("connector", |spec| {
        spec.scaling.min = 1;
        spec.labels.insert("com.muster.connector.from".into(), "mqtt://broker/a".into());
    });
    for (paused, live) in [(true, [1, 0, 0]), (false, [1, 1, 1])] {
        world.apply(vec![Command::SetPaused { paused }]);
        world.ticks(Millis::from_secs(5));
        assert_eq!(["web", "worker", "connector"].map(|name| world.live(name)), live);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn releases_never_overlap_and_precede_their_versions(steps in prop::collection::vec(0..12_u8, 80)) {
        let mut world = upgraded(2);
        let mut passed = BTreeSet::new();
        let mut may_run_until = Millis::ZERO;
        for (count, step) in steps.into_iter().enumerate() {
            let running = releases(&world).pop().map(|(_, i)| i).filter(|i| i.phase == Phase::Ready);
            match (step, running) {
                (0 | 1, _) => world.put("f", |spec| (spec.app.release, spec.scaling.min) = (Some(count.to_string()), 1)),
                (2 | 3, Some(running)) => {
                    passed.insert(running.version);
                    report(&mut world, true);
                }
                (4, Some(_)) => report(&mut world, false),
                (5, Some(running)) => {
                    world.condition(running.node.0, Condition::Down);
                    may_run_until = world.elapsed + RELEASE_LEASE;
                }
                (6, _) => world.elect(),
                (7, _) if !world.state.functions.is_empty() => {
                    let name = callee("f").function;
                    world.apply(vec![Command::Functions(functions::Command::Delete { name, force: true })]);
                    passed.clear();
                }
                _ => {}
            }
            for _ in 0..4 {
                world.tick();
                prop_assert!(releasing(&world).len() <= usize::from(world.elapsed > may_run_until));
                prop_assert!(serving(&world).iter().all(|version| passed.contains(version)));
            }
        }
    }
}
