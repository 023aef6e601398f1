//! Instances run where steady traffic enters.

use super::spread::{hosts, secs, sticky};
use super::*;
use crate::functions::Spec;
use crate::load::cpu::CpuUse;
use crate::observation::Signals;

/// Three nodes. `f` has a minimum of 1, on node 1. Its requests take 1 ms, and 100 a second enter at node 3.
fn entering_at_3(edit: impl FnOnce(&mut Spec)) -> World {
    let mut world = World::new(3);
    world.upgrade();
    world.put("f", |spec| {
        spec.scaling.min = 1;
        edit(spec);
    });
    world.ticks(secs(40));
    world.load("f", 100);
    world.entering("f", &[(3, 100)]);
    world
}

/// Runs another function on each node.
fn neighbor(world: &mut World, memory_mb: u32, cpu: CpuUse) {
    world.put("g", |s| (s.scaling.min, s.scaling.max, s.memory_mb, s.cpu_millis) = (3, 3, memory_mb, 60_000));
    let placed = placements(&world.tick());
    world.signals.extend(placed.iter().map(|(id, _)| (*id, Signals { cpu, ..Signals::default() })));
}

#[test]
fn an_instance_follows_steady_short_requests_unless_that_does_harm() {
    /// The last values: launches, and whether node 3 has an instance afterwards.
    type Row = (&'static str, fn(&mut Spec), fn(&mut World), usize, bool);
    let long = |w: &mut World| {
        w.load("f", 500);
        w.entering("f", &[(3, 20)]);
    };
    let rows: [Row; 14] = [
        ("one instance", |_| {}, |_| {}, 1, true),
        ("one of two", |s| s.scaling.min = 2, |_| {}, 1, true),
        ("most requests", |_| {}, |w| w.entering("f", &[(1, 20), (3, 100)]), 1, true),
        ("a load balancer", |_| {}, |w| w.entering("f", &[(1, 40), (2, 100), (3, 100)]), 0, false),
        ("the busier entry", |_| {}, |w| w.entering("f", &[(2, 40), (3, 100)]), 1, true),
        ("few requests", |_| {}, |w| w.entering("f", &[(3, 8)]), 0, false),
        ("long requests", |_| {}, long, 0, false),
        ("a singleton", |s| s.scaling.max = 1, |_| {}, 0, false),
        ("at the maximum", |s| (s.scaling.min, s.scaling.max) = (2, 2), |_| {}, 0, false),
        ("sessions", sticky, |_| {}, 0, false),
        ("launches fail there", |_| {}, |w| w.failing_nodes.extend([3]), 1, false),
        ("a modest neighbor", |_| {}, |w| neighbor(w, 100, CpuUse { permille: 100 }), 1, true),
        ("a large neighbor", |_| {}, |w| neighbor(w, 600, CpuUse { permille: 100 }), 0, false),
        ("a busy neighbor", |_| {}, |w| neighbor(w, 100, CpuUse { permille: 900 }), 0, false),
    ];
    for (case, spec, prepare, launches, follows) in rows {
        let mut world = entering_at_3(spec);
        prepare(&mut world);
        let ready = world.ready("f");
        assert_eq!(placements(&world.ticks(secs(10))), [], "{case}");
        let mut placed = 0;
        for _ in 0..400 {
            placed += placements(&world.tick()).len();
            assert!(world.ready("f") >= ready, "{case}");
        }
        let nodes = hosts(&world, "f");
        assert_eq!((placed, nodes.contains(&3), nodes.len()), (launches, follows, ready), "{case}");
    }
}

#[test]
fn alternating_traffic_is_not_chased_even_by_a_new_leader() {
    for (turn_s, elects, want) in [(10, false, 0), (60, false, 1), (60, true, 1), (660, false, 4)] {
        let mut world = entering_at_3(|_| {});
        let mut moves = 0;
        for node in [3, 2, 3, 2] {
            world.entering("f", &[(node, 100)]);
            moves += placements(&world.ticks(secs(turn_s))).len();
            if elects {
                world.elect();
            }
        }
        assert_eq!(moves, want, "turns of {turn_s} s");
    }
}

#[test]
fn a_deployment_places_a_singleton_at_the_entry() {
    let mut world = entering_at_3(|spec| spec.scaling.max = 1);
    world.ticks(secs(20));
    world.put("f", |s| (s.scaling.min, s.scaling.max, s.port) = (1, 1, 1));
    world.ticks(secs(5));
    assert_eq!(hosts(&world, "f"), [3]);
}

#[test]
fn scaling_down_spares_the_entry() {
    for entry in 1..=3 {
        let mut world = entering_at_3(|_| {});
        world.entering("f", &[(entry, 1_000)]);
        world.load("f", 2_000);
        world.ticks(secs(20));
        assert!((1..=3).all(|node| hosts(&world, "f").contains(&node)));
        world.load("f", 100);
        assert_eq!(placements(&world.ticks(secs(90))), []);
        assert_eq!(hosts(&world, "f"), [entry]);
    }
}

#[test]
fn an_instance_leaves_its_entry_for_evenness_only_if_that_is_crowded_or_the_target_is_one_too() {
    for (memory_mb, rate_at_2, want) in [(100, 0, 1), (100, 100, 2), (600, 0, 2)] {
        let mut world = World::new(1);
        world.upgrade();
        world.put("f", |spec| spec.scaling.min = 1);
        world.put("g", |s| (s.scaling.min, s.scaling.max, s.memory_mb) = (1, 1, memory_mb));
        world.ticks(secs(2));
        world.register(2, 1000, 1);
        world.load("f", 100);
        world.entering("f", &[(1, 100), (2, rate_at_2)]);
        let moves = placements(&world.ticks(secs(700))).len();
        assert_eq!((hosts(&world, "f"), moves), (vec![want], usize::from(want == 2)));
    }
}
