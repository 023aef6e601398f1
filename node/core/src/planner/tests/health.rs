//! When a function's failures are over, and what does not count as one.

use super::*;
use crate::functions::{Alias, PROVEN_AFTER};
use crate::ids::{AliasName, ChangeId};

fn failures(world: &World, name: &str) -> u32 {
    world.state.called(&callee(name), world.state.clock).unwrap().health.consecutive_failures
}

fn stored_failures(world: &World) -> u32 {
    world.state.functions.get("f").unwrap().health.consecutive_failures
}

fn crash(world: &mut World) {
    let (instance, generation) =
        world.of("f", Phase::Ready).first().map(|(id, i)| (*id, i.generation)).unwrap();
    let reason = "exited with code 1".to_owned();
    let failed = instances::Command::MarkFailed { instance, generation, reason, observed: None };
    world.apply(vec![Command::Instances(failed)]);
}

/// Ends a crash loop of `name`, and returns when its first instance has just become ready.
fn mend(world: &mut World, name: &str) {
    world.broken.insert("f");
    world.ticks(Millis::from_secs(5));
    assert!(failures(world, name) >= 3);
    world.broken.clear();
    while world.ready(name) == 0 {
        world.tick();
    }
}

fn with_minimum(min: u32) -> World {
    let mut world = World::new(2);
    world.put("f", |spec| spec.scaling.min = min);
    world
}

#[test]
fn a_function_recovers_once_an_instance_has_served_for_a_while() {
    let mut world = with_minimum(1);
    mend(&mut world, "f");
    world.ticks(Millis(PROVEN_AFTER.0 - TICK.0));
    assert!(failures(&world, "f") >= 3);
    world.tick();
    assert_eq!(failures(&world, "f"), 0);
}

#[test]
fn instances_that_crash_soon_after_their_start_are_a_crash_loop() {
    let mut world = with_minimum(1);
    for crashes in 1..=6 {
        while world.ready("f") == 0 {
            world.tick();
        }
        world.ticks(Millis::from_secs(9));
        crash(&mut world);
        assert_eq!(failures(&world, "f"), crashes);
    }
}

#[test]
fn an_old_instance_does_not_hide_that_launches_fail() {
    for never_ready in [false, true] {
        let mut world = with_minimum(2);
        world.ticks(Millis::from_secs(20));
        world.broken.insert("f");
        world.frozen = never_ready;
        crash(&mut world);
        for _ in 0..800 {
            world.tick();
            assert!(failures(&world, "f") > 0 && world.ready("f") == 1, "{never_ready}");
        }
        assert!(failures(&world, "f") >= 3, "{never_ready}");
    }
}

#[test]
fn an_old_instance_is_enough_if_no_replacement_is_needed() {
    let mut world = running(2, 2);
    crash(&mut world);
    // Without a plan, so nothing is launched. The back-off takes half a second.
    for (later, expected) in [(PROVEN_AFTER, 1), (SECOND, 0)] {
        world.elapsed += later;
        world.apply(Vec::new());
        assert_eq!(failures(&world, "f"), expected);
    }
}

/// Replicas of version 1 store no recovery, and all must have the same state.
#[test]
fn a_recovery_outlasts_its_instance() {
    let mut world = with_minimum(1);
    mend(&mut world, "f");
    assert_ne!(stored_failures(&world), 0);
    world.ticks(PROVEN_AFTER);
    let node = world.of("f", Phase::Ready)[0].1.node;
    world.condition(node.0, Condition::Down);
    assert_eq!(stored_failures(&world), 0);
}

#[test]
fn a_launch_that_an_outage_interrupts_has_not_failed() {
    let mut world = with_minimum(1);
    world.frozen = true;
    world.ticks(SECOND);
    assert_eq!(world.live("f"), 1);
    world.elapsed += Millis::from_secs(600);
    world.elect();
    world.silent.extend([1, 2]);
    world.ticks(SECOND);
    for node in [1, 2] {
        world.register(node, 1000, 2);
    }
    world.silent.clear();
    world.frozen = false;
    world.ticks(SECOND);
    assert_eq!((stored_failures(&world), world.ready("f")), (0, 1));
}

#[test]
fn a_version_that_has_recovered_may_be_a_canary() {
    let mut world = World::new(2);
    for memory_mb in [100, 101] {
        world.put("f", |spec| spec.memory_mb = memory_mb);
    }
    world.waiting("f:2", &[(1, 1, 500)]);
    mend(&mut world, "f:2");
    world.loads.clear();
    world.ticks(PROVEN_AFTER);
    let weights = [(1, 90), (2, 10)].into();
    let setting = Alias { weights, sticky: false, rollback_above_ppm: Some(10_000), change: ChangeId(1) };
    let name = callee("f").function;
    let alias = AliasName::new("live").unwrap();
    world.apply(vec![Command::Functions(functions::Command::SetAlias { name, alias, setting })]);
    world.ticks(SECOND);
    assert_eq!(world.state.functions.get("f").unwrap().aliases()["live"].canary(), Some(2));
}

#[test]
fn the_free_slots_of_a_failing_instance_count_only_if_all_fail() {
    for (failures, launches) in [([0, 0], 0), ([0, 5], 1), ([5, 5], 0)] {
        let mut world = with_minimum(2);
        world.ticks(Millis::from_secs(2));
        let ids: Vec<_> = world.of("f", Phase::Ready).iter().map(|(id, _)| *id).collect();
        for (id, failures) in ids.iter().zip(failures) {
            world.signals.entry(*id).or_default().health.is_avoided = failures > 0;
        }
        world.in_flight.insert(ids[0], 1);
        world.waiting("f", &[(1, 1, 100)]);
        assert_eq!(placements(&world.tick()).len(), launches, "{failures:?}");
    }
}
