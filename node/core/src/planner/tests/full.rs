//! Full clusters: new versions, drained nodes and waiting requests still get room, and no more instances than
//! necessary are stopped.

mod shares;

use super::*;

/// The function `f` with `instances` instances of `memory_mb` MB, on nodes with the given memory in MB. All nodes
/// have its image.
fn filled(nodes: &[u64], instances: u32, memory_mb: u32) -> World {
    let mut world = World::new(0);
    for (id, size) in (1..).zip(nodes) {
        world.register(id, *size, 1);
        world.images.insert(id, "image");
    }
    world.put("f", |spec| {
        spec.memory_mb = memory_mb;
        spec.scaling.min = instances;
        spec.scaling.max = instances;
    });
    world.ticks(Millis::from_secs(15));
    assert_eq!(world.ready("f"), instances as usize);
    world
}

fn of_version(world: &World, version: u64) -> usize {
    world.of("f", Phase::Ready).iter().filter(|(_, i)| i.version == version).count()
}

/// The recorded reasons of the decisions about a function.
fn reasons(world: &World, name: &str) -> Vec<String> {
    let all = world.state.instances.decisions().iter().filter(|(_, d)| d.function.as_str() == name);
    all.map(|(_, decision)| decision.reason.text()).collect()
}

#[test]
fn a_new_version_replaces_the_old_one_instance_by_instance() {
    // The nodes' memory; the number of instances and their memory, before and after the new version; and the minimum
    // number of ready instances in between.
    for (nodes, count, old_mb, new_count, new_mb, at_least) in [
        (&[160][..], 1, 100, 1, 100, 0),
        (&[300], 3, 100, 3, 100, 2),
        (&[200, 200], 4, 100, 4, 100, 3),
        (&[200, 250], 4, 100, 4, 50, 4),
        // A larger instance needs the room of two old ones, and the last one the room of all that are left.
        (&[400], 4, 100, 2, 200, 1),
        (&[250], 2, 100, 1, 200, 0),
    ] {
        let mut world = filled(nodes, count, old_mb);
        world.put("f", |spec| {
            spec.memory_mb = new_mb;
            spec.scaling.min = new_count;
            spec.scaling.max = new_count.max(count);
            spec.port = 1;
        });
        let case = format!("{nodes:?} {count} of {old_mb} MB, then {new_count} of {new_mb}");
        for _ in 0..200 {
            world.tick();
            // At its maximum, a function has one instance fewer while that moves to another node.
            let has_moved =
                reasons(&world, "f").iter().any(|it| it.ends_with("the old one is drained first"));
            let at_least = if has_moved { new_count as usize - 1 } else { at_least };
            assert!(world.ready("f") >= at_least, "{case}: {}", world.ready("f"));
            assert!(!has_moved || of_version(&world, 1) == 0, "{case}");
        }
        assert_eq!((of_version(&world, 1), of_version(&world, 2)), (0, new_count as usize), "{case}");
        let recorded = reasons(&world, "f")
            .iter()
            .any(|r| r == "no room for version 2: an instance of version 1 is stopped for it");
        assert_eq!(recorded, at_least < count as usize, "{case}");
    }
}

#[test]
fn the_old_version_continues_to_serve_if_the_new_one_cannot() {
    type Edit = fn(&mut World);
    let rows: [(&str, Edit, Edit, usize, &str); 3] = [
        (
            "it fails to start",
            |world| {
                world.broken.insert("f");
                world.put("f", |spec| (spec.scaling.min, spec.scaling.max, spec.port) = (3, 3, 1));
            },
            |world| world.broken.clear(),
            2,
            "launches in a row failed",
        ),
        (
            "the node does not have its image yet",
            |world| {
                world.put("f", |spec| {
                    spec.source = Program::Image("new".into()).into();
                    spec.scaling.min = 3;
                    spec.scaling.max = 3;
                });
            },
            |world| world.images = [(1, "new")].into(),
            3,
            "version 1 continues to serve until its node has the image or package of version 2",
        ),
        (
            "no node is large enough",
            |world| world.put("f", |spec| (spec.memory_mb, spec.scaling.min) = (301, 3)),
            |world| world.put("f", |spec| (spec.scaling.min, spec.scaling.max, spec.port) = (3, 3, 2)),
            3,
            "1 node is too small: need 301 MB",
        ),
    ];
    for (case, deploy, repair, left, reason) in rows {
        let mut world = filled(&[300], 3, 100);
        deploy(&mut world);
        for _ in 0..400 {
            world.tick();
            assert!(of_version(&world, 1) >= left, "{case}");
        }
        let all = reasons(&world, "f");
        assert!(all.iter().any(|recorded| recorded.contains(reason)), "{case}: {all:?}");
        repair(&mut world);
        world.ticks(Millis::from_secs(90));
        assert_eq!((of_version(&world, 1), world.ready("f")), (0, 3), "{case}");
    }
}

/// With a single instance it is unknown whether the new version starts until the old one is stopped.
#[test]
fn the_only_old_instance_comes_back_if_the_new_version_fails() {
    let mut world = filled(&[160], 1, 100);
    // `g` waits for the freed room, too.
    world.put("g", |_| {});
    world.waiting("g", &[(1, 9, 60_000)]);
    let broken = |spec: &mut functions::Spec| {
        spec.scaling.min = 1;
        spec.scaling.max = 1;
        spec.port = 1;
    };
    world.broken.insert("f");
    world.put("f", broken);
    // Only the new version is broken: the previous one starts.
    while world.state.functions.get("f").unwrap().health.consecutive_failures == 0 {
        world.tick();
    }
    world.broken.clear();
    world.ticks(SECOND);
    assert_eq!(of_version(&world, 1), 1);
    for _ in 0..1000 {
        world.tick();
        assert_eq!(of_version(&world, 1), 1, "it keeps running");
    }
    let last = reasons(&world, "f").pop().unwrap();
    assert!(last.contains("version 1 continues to serve, because version 2 failed to start"), "{last}");
    // Deploying the same version again makes another attempt.
    world.put("f", broken);
    world.ticks(Millis::from_secs(3));
    assert_eq!((of_version(&world, 1), of_version(&world, 2)), (0, 1));
}

#[test]
fn freed_resources_are_reserved_for_the_function_that_needs_them() {
    let mut world = filled(&[300], 3, 100);
    // `g` needs any free room, and its requests have waited longer.
    world.put("g", |_| {});
    world.waiting("g", &[(1, 9, 60_000)]);
    world.put("f", |spec| (spec.scaling.min, spec.scaling.max, spec.port) = (3, 3, 1));
    for _ in 0..100 {
        world.tick();
        assert!(world.ready("f") >= 2);
    }
    assert_eq!((of_version(&world, 2), world.live("g")), (3, 0));
}

#[test]
fn a_function_without_an_instance_gets_one_above_the_minimum_of_another() {
    type Edit = fn(&mut World);
    // The minimum of `f`, a change before `g` is called, and the number of instances that `g` gets.
    let rows: [(&str, u32, Edit, usize); 6] = [
        ("idle", 0, |_| {}, 1),
        ("above the minimum", 2, |_| {}, 1),
        ("at the minimum", 3, |_| {}, 0),
        ("in use", 0, |world| world.load("f", 300), 1),
        (
            "a request in flight",
            0,
            |world| world.in_flight = world.of("f", Phase::Ready).iter().map(|(id, _)| (*id, 1)).collect(),
            1,
        ),
        ("waiting requests", 0, |world| world.waiting("f", &[(1, 1, 0)]), 1),
    ];
    for (case, minimum, edit, launched) in rows {
        let mut world = World::new(0);
        world.register(1, 300, 1);
        world.put("f", |spec| {
            spec.scaling.min = minimum;
            spec.scaling.keep_alive = KeepAlive::Fixed(Millis::from_secs(3600));
        });
        world.waiting("f", &[(1, 3, 0)]);
        world.ticks(SECOND);
        world.waiting("f", &[]);
        world.load("f", 2100);
        world.ticks(Millis::from_secs(5));
        world.load("f", 0);
        edit(&mut world);
        world.ticks(Millis::from_secs(2));
        let before = world.ready("f");
        world.put("g", |_| {});
        world.waiting("g", &[(1, 1, 0)]);
        world.ticks(Millis::from_secs(2));
        assert_eq!(world.ready("g"), launched, "{case}");
        assert_eq!(world.ready("f"), before - launched, "{case}");
    }
}

/// Two functions are called in turn on a node with room for one. Each call gets an instance, and nothing is launched
/// in between.
#[test]
fn a_preempted_function_is_launched_again_when_it_is_called() {
    let mut world = World::new(0);
    world.register(1, 100, 1);
    world.put("f", |_| {});
    world.put("g", |_| {});
    world.ticks(Millis::from_secs(5));
    for name in ["f", "g", "f", "g"] {
        world.waiting(name, &[(1, 1, 0)]);
        let launched = placements(&world.ticks(Millis::from_secs(3)));
        assert_eq!((launched.len(), world.ready(name)), (1, 1), "{name}");
        world.waiting(name, &[]);
        world.load(name, 1000);
        world.ticks(SECOND);
        world.load(name, 0);
        assert_eq!(placements(&world.ticks(Millis::from_secs(3))), [], "{name}");
    }
}

#[test]
fn a_draining_node_keeps_instances_that_fit_nowhere_else() {
    // `f` and `g` run on node 1; node 2 has room only for `g`.
    let mut world = World::new(0);
    world.register(1, 1000, 1);
    for (name, memory_mb) in [("f", 500), ("g", 100)] {
        world.put(name, |spec| (spec.memory_mb, spec.scaling.min, spec.scaling.max) = (memory_mb, 1, 1));
    }
    world.ticks(SECOND);
    world.register(2, 200, 1);
    world.condition(1, Condition::Draining);
    world.ticks(Millis::from_secs(5));
    let node_of = |world: &World, name: &str| world.of(name, Phase::Ready)[0].1.node.0;
    assert_eq!((node_of(&world, "f"), node_of(&world, "g")), (1, 2));
    let reason = "1 node is draining; 1 node is too small: need 500 MB and 100 thousandths of a core; the instances on \
                  node 1 stay there until then";
    assert_eq!(reasons(&world, "f").last().map(String::as_str), Some(reason));
    world.register(3, 500, 1);
    world.ticks(Millis::from_secs(5));
    assert_eq!(node_of(&world, "f"), 3);
}

/// The cluster has free resources, but the account may reserve only 100 MB. It calls two functions in turn. Then it
/// deploys, and the reason names its limit.
#[test]
fn idle_instances_of_an_account_at_its_limit_are_stopped() {
    let mut world = World::new(1);
    let name = AccountName::new("owner").unwrap();
    let memory_mb = Some(100);
    let limits = accounts::Limits { memory_mb, ..Default::default() };
    world.apply(vec![Command::Accounts(accounts::Command::SetLimits { name, limits })]);
    world.put("f", |_| {});
    world.put("g", |_| {});
    world.ticks(Millis::from_secs(5));
    for name in ["f", "g", "f"] {
        world.waiting(name, &[(1, 1, 0)]);
        world.ticks(Millis::from_secs(3));
        assert_eq!((world.ready(name), world.live("f") + world.live("g")), (1, 1), "{name}");
        world.waiting(name, &[]);
        world.load(name, 1000);
        world.ticks(SECOND);
        world.load(name, 0);
        world.ticks(Millis::from_secs(3));
    }
    // A new version may start while the old one is running.
    world.load("f", 1000);
    world.put("f", |spec| spec.port = 1);
    world.ticks(Millis::from_secs(5));
    assert_eq!((of_version(&world, 1), of_version(&world, 2)), (0, 1));
    // An only instance in use is kept for a request that has just arrived, and the reason names the limit.
    world.waiting("g", &[(1, 1, 0)]);
    world.ticks(Millis::from_secs(5));
    assert_eq!((world.ready("f"), world.live("g")), (1, 0));
    let reason = reasons(&world, "g").pop().unwrap();
    assert!(reason.contains("at most 100 MB of memory"), "{reason}");
}

#[test]
fn processor_time_is_reserved_several_times_and_memory_once() {
    // The overcommit and memory of a node with two cores, and how many of twelve functions it runs, with a core each.
    for (overcommit, memory_mb, running) in [(1, 2000, 2), (3, 2000, 6), (10, 2000, 12), (10, 500, 5)] {
        let mut world = World::new(0);
        world.cpu_overcommit = overcommit;
        let capacity = crate::nodes::Resources { memory_mb, cpu_millis: 2000 };
        world.register_as(1, 1, capacity, &[functions::EngineKind::Docker]);
        let names: Vec<String> = (0..12).map(|n| format!("f{n}")).collect();
        for name in &names {
            world.put(name, |spec| (spec.cpu_millis, spec.scaling.min) = (1000, 1));
        }
        world.put("large", |spec| (spec.cpu_millis, spec.scaling.min) = (2001, 1));
        world.ticks(Millis::from_secs(5));
        let live = names.iter().filter(|name| world.live(name) > 0).count();
        assert_eq!(live, running, "{overcommit} {memory_mb}");
        let reason = "1 node is too small: need 100 MB and 2001 thousandths of a core";
        assert_eq!(reasons(&world, "large"), [reason]);
    }
}
