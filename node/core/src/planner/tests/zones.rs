//! The instances of a function spread over the zones.

use super::*;
use crate::{nodes, zones};

/// One letter for the zone of each node.
fn cluster(labels: &str) -> World {
    let mut world = World::new(labels.len() as u64);
    for (node, zone) in (1..).map(NodeId).zip(labels.chars()) {
        let mut profile = world.state.nodes.get(node).unwrap().profile.clone();
        profile.labels.insert(zones::LABEL.into(), zone.into());
        world.apply(vec![Command::Nodes(nodes::Command::Register {
            node,
            incarnation: Incarnation(1),
            profile,
        })]);
    }
    world
}

/// The zones of the ready instances after this time.
fn after(world: &mut World, seconds: u64) -> String {
    world.ticks(Millis::from_secs(seconds));
    let ready = world.of("f", Phase::Ready);
    let mut labels: Vec<_> = ready.iter().filter_map(|(_, i)| zones::of(&world.state, i.node)).collect();
    labels.sort_unstable();
    labels.concat()
}

#[test]
fn launches_and_replacements_go_to_the_emptiest_zone() {
    let mut world = cluster("aaabbc");
    world.images.insert(1, "image");
    world.put("f", |spec| spec.scaling.min = 3);
    assert_eq!(after(&mut world, 3), "abc");
    world.silent.insert(4);
    assert_eq!(after(&mut world, 10), "abc");
}

#[test]
fn scale_down_keeps_an_instance_in_each_zone() {
    let mut world = cluster("aabc");
    world.silent.extend([3, 4]);
    world.put("f", |spec| spec.scaling.min = 3);
    assert_eq!(after(&mut world, 10), "aaa");
    world.silent.clear();
    world.ticks(SECOND);
    world.load("f", 5_000);
    assert!(after(&mut world, 20).len() >= 5);
    world.loads.clear();
    assert_eq!(after(&mut world, 90), "abc");
}

#[test]
fn an_instance_moves_to_a_zone_that_has_returned() {
    for (max, is_broken, fewest, want) in [(10, false, 2, "ab"), (2, false, 1, "ab"), (2, true, 1, "aa")] {
        let mut world = cluster("aab");
        world.silent.insert(3);
        world.put("f", |spec| (spec.scaling.min, spec.scaling.max) = (2, max));
        assert_eq!(after(&mut world, 70), "aa");
        world.silent.clear();
        world.failing_nodes.extend(is_broken.then_some(3));
        assert_eq!(after(&mut world, 25), "aa");
        for _ in 0..120 {
            world.tick();
            assert!(world.ready("f") >= fewest, "{max}");
        }
        assert_eq!(after(&mut world, 1), want, "{max}");
        assert!(placements(&world.ticks(Millis::from_secs(120))).is_empty(), "{max}");
    }
}
