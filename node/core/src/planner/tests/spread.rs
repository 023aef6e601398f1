//! Instances move to nodes that return or join.

use proptest::prelude::*;

use super::*;
use crate::functions::{Affinity, Spec};

pub(super) fn secs(seconds: u64) -> Millis {
    Millis::from_secs(seconds)
}

/// Node 1 has run `f` alone, with a minimum of 2, and node 2 has just joined.
fn joined(edit: impl FnOnce(&mut Spec)) -> World {
    let mut world = World::new(1);
    world.put("f", |spec| {
        spec.scaling.min = 2;
        edit(spec);
    });
    world.ticks(secs(2));
    world.register(2, 1000, 1);
    world
}

pub(super) fn hosts(world: &World, name: &str) -> Vec<u64> {
    let mut nodes: Vec<_> = world.of(name, Phase::Ready).iter().map(|(_, i)| i.node.0).collect();
    nodes.sort_unstable();
    nodes
}

fn sleepy(spec: &mut Spec) {
    spec.scaling.sleep_after = Some(KeepAlive::Fixed(secs(5)));
}

pub(super) fn sticky(spec: &mut Spec) {
    spec.traffic.affinity = Some(Affinity::Header("x-session".into()));
}

#[test]
fn an_instance_moves_unless_that_does_harm() {
    /// The last values: launches, the fewest ready instances meanwhile, and their nodes afterwards.
    type Row = (&'static str, fn(&mut Spec), fn(&mut World), usize, usize, [u64; 2]);
    let rows: [Row; 10] = [
        ("idle", |_| {}, |_| {}, 1, 2, [1, 2]),
        ("busy", |_| {}, |w| w.load("f", 1_000), 1, 2, [1, 2]),
        ("asleep", sleepy, |_| {}, 1, 2, [1, 2]),
        ("at the maximum", |s| s.scaling.max = 2, |_| {}, 1, 1, [1, 2]),
        ("overloaded", |s| s.scaling.max = 2, |w| w.waiting("f", &[(1, 5, 0)]), 0, 2, [1, 1]),
        ("no session yet", sticky, |_| {}, 1, 2, [1, 2]),
        ("sessions", sticky, |w| w.load("f", 100), 0, 2, [1, 1]),
        ("launches fail there", |_| {}, |w| w.failing_nodes.extend([2]), 1, 2, [1, 1]),
        ("it cannot get the image", |_| {}, |w| w.images.extend([(1, "image")]), 0, 2, [1, 1]),
        ("no room", |_| {}, |w| w.register(2, 50, 2), 0, 2, [1, 1]),
    ];
    for (case, spec, prepare, launches, fewest, want) in rows {
        let mut world = joined(spec);
        prepare(&mut world);
        assert_eq!(placements(&world.ticks(secs(29))), [], "{case}");
        let mut plans = Vec::new();
        for _ in 0..600 {
            plans.extend(world.tick());
            assert!(world.ready("f") >= fewest, "{case}");
        }
        assert_eq!((placements(&plans).len(), hosts(&world, "f")), (launches, want.to_vec()), "{case}");
        assert!(drains(&plans).iter().all(|(_, reason)| *reason == DrainReason::Spread), "{case}");
    }
}

#[test]
fn an_interrupted_move_leaves_no_extra_instance() {
    type Row = (&'static str, fn(&mut World), usize, [u64; 2]);
    let rows: [Row; 5] = [
        ("a new leader", World::elect, 0, [1, 2]),
        ("the target fails", |w| w.silent.extend([2]), 0, [1, 1]),
        ("the target is drained", |w| w.condition(2, Condition::Draining), 0, [1, 1]),
        ("the source is drained", |w| w.condition(1, Condition::Draining), 1, [2, 2]),
        ("a deployment", |w| w.put("f", |s| (s.scaling.min, s.port) = (2, 1)), 2, [1, 2]),
    ];
    for (case, interrupt, launches, want) in rows {
        let mut world = joined(|_| {});
        world.load("f", 1_000);
        world.frozen = true;
        assert_eq!(placements(&world.ticks(secs(31))).len(), 1);
        interrupt(&mut world);
        let mut plans = world.ticks(SECOND);
        assert_eq!(hosts(&world, "f"), [1, 1], "{case}");
        world.frozen = false;
        plans.extend(world.ticks(secs(5)));
        assert_eq!((placements(&plans).len(), hosts(&world, "f")), (launches, want.to_vec()), "{case}");
    }
}

#[test]
fn a_flapping_node_stops_getting_instances() {
    let mut world = joined(|_| {});
    let moves = [(); 4].map(|()| {
        world.silent.clear();
        let moves = placements(&world.ticks(secs(45))).len();
        world.silent.insert(2);
        world.ticks(secs(10));
        moves
    });
    assert_eq!(moves, [1, 1, 0, 0]);
}

#[test]
fn single_instances_leave_a_crowded_node_slowly_unless_they_are_singletons() {
    for (max, want) in [(10, [0, 1, 2, 3, 3]), (1, [0; 5])] {
        let mut world = World::new(1);
        for name in ["a", "b", "c", "d", "e", "f", "g", "h"] {
            world.put(name, |spec| (spec.scaling.min, spec.scaling.max) = (1, max));
        }
        world.ticks(SECOND);
        world.register(2, 1000, 1);
        let moved = [28, 5, 5, 5, 60].map(|seconds| {
            world.ticks(secs(seconds));
            world.state.instances.count_on(NodeId(2))
        });
        assert_eq!(moved, want);
    }
}

#[test]
fn idle_sleepers_are_replaced_only_up_to_the_minimum() {
    for (min, is_drain, want) in [(0, false, 1), (2, false, 2), (0, true, 1), (2, true, 2)] {
        let put = |world: &mut World, port| {
            world.put("f", |spec| {
                sleepy(spec);
                spec.scaling.min = min;
                spec.port = port;
            });
        };
        let mut world = World::new(1);
        put(&mut world, 1);
        world.waiting("f", &[(1, 6, 0)]);
        world.ticks(secs(2));
        world.loads.clear();
        world.register(2, 1000, 1);
        world.ticks(secs(15));
        assert_eq!(world.asleep("f").len(), 6);
        if is_drain {
            world.condition(1, Condition::Draining)
        } else {
            put(&mut world, 2)
        }
        let mut launches = 0;
        for _ in 0..40 {
            launches += placements(&world.tick()).len();
            assert!(world.ready("f") >= want);
        }
        assert_eq!((launches, world.live("f")), (want, want));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    #[ignore = "left to .ci/full: computes for a long time"]
    fn moves_end_with_an_even_spread(nodes in 2..6_u64, f in 1..6_u32, g in 1..5_u32, headroom in 0..2_u32) {
        let mut world = joined(|spec| (spec.scaling.min, spec.scaling.max) = (f, f + headroom));
        world.put("g", |spec| spec.scaling.min = g);
        world.ticks(SECOND);
        (3..=nodes).for_each(|node| world.register(node, 1000, 1));
        world.ticks(secs(130));
        for (name, min) in [("f", f), ("g", g)] {
            let hosts = hosts(&world, name);
            let shares = (1..=nodes).map(|node| hosts.iter().filter(|host| **host == node).count());
            prop_assert_eq!(hosts.len(), min as usize);
            prop_assert!(shares.clone().max().unwrap() - shares.min().unwrap() <= 1, "{:?}", hosts);
        }
        prop_assert_eq!(placements(&world.ticks(secs(40))), []);
    }
}
