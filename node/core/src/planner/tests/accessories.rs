//! An app and its accessory.

use std::collections::BTreeMap;

use super::*;
use crate::functions::{AccessorySpec, Container, EngineKind};
use crate::nodes::Resources;

fn deploy(world: &mut World, edition: &str, image: &str) {
    let accessory = AccessorySpec {
        image: Some(image.to_owned()),
        command: None,
        package: None,
        revision: None,
        container: Container::default(),
        port: 5432,
        aliases: Vec::new(),
        readiness_path: None,
        env: BTreeMap::new(),
        secret_env: BTreeMap::new(),
        secrets: BTreeSet::new(),
        memory_mb: 100,
        cpu_millis: 100,
        scaling: ScalingPolicy { min: 1, max: 1, ..ScalingPolicy::default() },
        volumes: Vec::new(),
        startup_timeout: Millis(5000),
        has_disposable_files: false,
        egress: None,
        publish: Default::default(),
        stack: None,
        health_command: None,
        stop_grace: None,
    };
    world.put("f", |spec| {
        spec.scaling.min = 1;
        spec.env.insert("EDITION".into(), edition.into());
        spec.app.accessories.insert("db".into(), accessory);
    });
    world.ticks(Millis::from_secs(20));
}

/// The version and the node of each ready instance.
fn ready(world: &World, name: &str) -> Vec<(u64, u64)> {
    world.of(name, Phase::Ready).iter().map(|(_, instance)| (instance.version, instance.node.0)).collect()
}

#[test]
fn the_previous_version_serves_while_an_accessory_fails() {
    let mut world = World::new(0);
    let capacity = Resources { memory_mb: 1000, cpu_millis: 100_000 };
    world.register_as(1, 1, capacity, &[EngineKind::Docker]);
    world.register_as(2, 1, capacity, &[EngineKind::Sandbox]);
    world.raise_to(crate::version::SUPPORTED.newest);
    deploy(&mut world, "a", "db:1");
    assert_eq!((ready(&world, "f"), ready(&world, "f-db")), (vec![(1, 2)], vec![(1, 2)]));

    world.broken.insert("f-db");
    deploy(&mut world, "b", "db:2");
    assert_eq!(ready(&world, "f"), [(1, 2)]);
    // The previous accessory has stopped for its successor, and starts again.
    world.broken.clear();
    world.ticks(Millis::from_secs(70));
    assert_eq!((ready(&world, "f"), ready(&world, "f-db")), (vec![(1, 2)], vec![(1, 2)]));

    deploy(&mut world, "b", "db:3");
    assert_eq!((ready(&world, "f"), ready(&world, "f-db")), (vec![(3, 2)], vec![(3, 2)]));
}
