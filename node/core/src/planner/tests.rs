//! Tests of whole plans in a simulated cluster.

mod accessories;
mod full;
mod health;
mod interpreters;
mod known_defects;
mod one_offs;
mod placement;
mod reasons;
mod secrets;
mod sleep;
mod spread;
mod tenants;
mod versions;
mod volumes;
mod world;
mod zones;

use std::collections::BTreeSet;

use self::world::*;
use super::*;
use crate::accounts;
use crate::functions::{self, KeepAlive, Payer, Program, ScalingPolicy};
use crate::ids::{AccountName, Incarnation, InstanceId, NodeId};
use crate::instances::{self, DecidedAction, DrainReason, Phase, Trigger};
use crate::ledger::{self, Usage, UsageRow};
use crate::nodes::Condition;
use crate::units::Millis;

const SECOND: Millis = Millis::from_secs(1);

/// The function `f` with `ready` ready instances, which were launched for waiting requests, and a leader that has had
/// reports for longer than the window.
fn running(nodes: u64, ready: u32) -> World {
    let mut world = World::new(nodes);
    world.put("f", |_| {});
    world.waiting("f", &[(1, ready, 0)]);
    world.ticks(Millis(500));
    world.loads.clear();
    world.load("f", u64::from(ready) * 600);
    world.ticks(Millis::from_secs(11));
    assert_eq!((world.ready("f"), world.live("f")), (ready as usize, ready as usize));
    world
}

fn trigger_of(command: &Command) -> Option<(Trigger, usize)> {
    match command {
        Command::Instances(instances::Command::Place { cause, .. }) => {
            Some((cause.trigger, cause.accounts.len()))
        }
        _ => None,
    }
}

#[test]
fn waiting_requests_launch_instances_once() {
    let mut world = World::new(2);
    world.put("f", |spec| spec.concurrency = 2);
    world.frozen = true;
    world.waiting("f", &[(1, 2, 10), (2, 1, 30)]);
    let plan = world.tick();
    assert_eq!(plan.iter().filter_map(trigger_of).collect::<Vec<_>>(), [(Trigger::Queued, 2); 2]);
    let Command::Instances(instances::Command::Record { decision }) = &plan[1] else { panic!("{plan:?}") };
    let (instance, node) = placements(&plan)[0];
    assert_eq!(decision.action, DecidedAction::Launch { instance, node });
    assert_eq!((decision.inputs.waiting, decision.inputs.desired), (3, 2));
    for _ in 0..10 {
        assert_eq!(world.tick(), [], "the starting instances are enough");
    }
}

#[test]
fn one_plan_does_not_use_the_same_resources_twice() {
    let mut world = World::new(0);
    world.register(1, 250, 1);
    world.register(2, 150, 1);
    world.put("f", |_| {});
    world.put("g", |_| {});
    world.waiting("f", &[(1, 9, 500)]);
    world.waiting("g", &[(1, 9, 100)]);
    let plan = world.tick();
    let nodes: Vec<u64> = placements(&plan).iter().map(|(_, node)| node.0).collect();
    assert_eq!(nodes, [1, 2, 1], "as many as fit, for the function whose requests have waited longest");
    assert_eq!(holds(&plan), ["2 nodes lack memory: need 100 MB"; 2]);
    assert_eq!(holds(&world.ticks(SECOND)), [""; 0], "a reason is recorded once");
}

#[test]
fn requests_that_free_slots_will_serve_launch_nothing() {
    let mut world = running(2, 2);
    world.load("f", 0);
    world.waiting("f", &[(1, 2, 10)]);
    assert_eq!(world.tick(), []);
    world.waiting("f", &[(1, 3, 10)]);
    world.in_flight = world.of("f", Phase::Ready).iter().map(|(id, _)| (*id, 1)).collect();
    world.waiting("f", &[(1, 1, 5000)]);
    assert_eq!(placements(&world.tick()).len(), 1);
}

#[test]
fn scale_down_after_a_calm_window_and_to_zero_after_the_keep_alive() {
    let mut world = running(1, 4);
    world.load("f", 800);
    assert_eq!(drains(&world.ticks(Millis::from_secs(9))), []);
    let plan = world.ticks(Millis::from_secs(6));
    assert_eq!(drains(&plan).len(), 2, "0.8 busy slots need two instances at 0.7");
    assert!(drains(&plan).iter().all(|(_, reason)| *reason == DrainReason::LowUtilization));
    assert_eq!(world.ready("f"), 2);
    world.load("f", 0);
    world.ticks(Millis::from_secs(40));
    assert_eq!(world.ready("f"), 1, "one is kept for the keep-alive time");
    let plan = world.ticks(Millis::from_secs(21));
    assert_eq!(drains(&plan).iter().map(|(_, reason)| *reason).collect::<Vec<_>>(), [DrainReason::Idle]);
    assert_eq!(world.live("f"), 0);
    assert_eq!(world.ticks(Millis::from_secs(5)), []);
}

#[test]
fn without_keep_alive_an_instance_stops_after_its_request() {
    let mut world = World::new(1);
    world.put("f", |spec| spec.scaling.keep_alive = KeepAlive::Fixed(Millis(0)));
    world.ticks(Millis::from_secs(12));
    world.waiting("f", &[(1, 1, 0)]);
    world.ticks(Millis(750));
    world.waiting("f", &[]);
    assert_eq!(world.ready("f"), 1);
    assert_eq!(world.tick(), [], "its request may still arrive");
    world.load("f", 1000);
    world.in_flight = world.of("f", Phase::Ready).iter().map(|(id, _)| (*id, 1)).collect();
    assert_eq!(world.tick(), []);
    world.load("f", 0);
    world.in_flight.clear();
    assert_eq!(drains(&world.tick()).len(), 1);
}

#[test]
fn an_instance_that_never_gets_a_request_is_stopped() {
    let mut world = World::new(1);
    world.put("f", |spec| spec.scaling.keep_alive = KeepAlive::Fixed(Millis(0)));
    world.ticks(Millis::from_secs(12));
    world.waiting("f", &[(1, 1, 0)]);
    world.ticks(Millis(500));
    world.waiting("f", &[]);
    world.ticks(Millis::from_secs(3));
    assert_eq!(world.live("f"), 0);
}

#[test]
fn a_new_leader_scales_down_only_after_a_window_of_reports() {
    let mut world = running(2, 4);
    world.load("f", 200);
    world.elect();
    assert_eq!(world.ticks(Millis::from_secs(9)), []);
    world.ticks(Millis::from_secs(3));
    assert_eq!(world.ready("f"), 1);
    // But it launches immediately.
    world.elect();
    world.waiting("f", &[(1, 5, 0)]);
    assert!(!placements(&world.tick()).is_empty());
}

#[test]
fn nodes_go_down_without_reports_and_come_back_with_them() {
    let mut world = running(3, 3);
    world.silent.insert(3);
    assert_eq!(conditions(&world.ticks(Millis(1750))), []);
    let plan = world.ticks(Millis(750));
    assert_eq!(conditions(&plan), [(3, Condition::Down)]);
    assert!(placements(&plan).iter().all(|(_, node)| node.0 != 3));
    world.silent.clear();
    assert_eq!(conditions(&world.ticks(Millis(500))), [(3, Condition::Ready)]);
}

#[test]
fn a_node_keeps_draining_after_it_was_down() {
    let mut world = World::new(2);
    world.ticks(SECOND);
    world.condition(2, Condition::Draining);
    world.silent.insert(2);
    assert_eq!(conditions(&world.ticks(Millis::from_secs(3))), [(2, Condition::Down)]);
    world.silent.clear();
    assert_eq!(conditions(&world.ticks(SECOND)), [(2, Condition::Draining)]);
    world.register(2, 1000, 2);
    assert_eq!(world.state.nodes.get(NodeId(2)).unwrap().condition, Condition::Draining);
    world.condition(2, Condition::Ready);
    world.register(2, 1000, 3);
    assert_eq!(world.state.nodes.get(NodeId(2)).unwrap().condition, Condition::Ready);
}

/// After a restart of the whole cluster, nodes get time to adopt their containers.
#[test]
fn a_node_that_has_not_reported_yet_gets_more_time() {
    let mut world = World::new(2);
    world.silent = [2].into();
    assert_eq!(conditions(&world.ticks(Millis::from_secs(5))), []);
    assert_eq!(conditions(&world.ticks(SECOND)), [(2, Condition::Down)]);
    world.register(2, 1000, 2);
    assert_eq!(conditions(&world.ticks(Millis::from_secs(5))), [], "also with a new incarnation");
    assert_eq!(conditions(&world.ticks(SECOND)), [(2, Condition::Down)]);
}

#[test]
fn a_paused_leader_does_not_mark_nodes_as_down() {
    let mut world = running(3, 2);
    world.elapsed += Millis::from_secs(60);
    assert_eq!(conditions(&world.plan()), []);
    world.tick();
    assert_eq!(conditions(&world.ticks(Millis::from_secs(5))), []);
    // A failed node is found even if plans are far apart.
    world.silent.insert(3);
    let mut found = Vec::new();
    for _ in 0..6 {
        world.elapsed += Millis::from_secs(5);
        found.extend(conditions(&world.tick()));
    }
    assert!(found.contains(&(3, Condition::Down)), "{found:?}");
}

/// A node that has just failed is still ready in the state, and so are its instances.
#[test]
fn instances_and_requests_on_a_node_without_reports_do_not_count() {
    let mut world = running(2, 1);
    let host = world.of("f", Phase::Ready)[0].1.node;
    world.load("f", 0);
    world.silent.insert(host.0);
    world.ticks(Millis(1250));
    let other = 3 - host.0;
    world.waiting("f", &[(other, 1, 0), (host.0, 50, 0)]);
    world.ticks(SECOND);
    let launched: Vec<u64> = world.of("f", Phase::Ready).iter().map(|(_, i)| i.node.0).collect();
    assert!(launched.contains(&other), "{launched:?}");
    assert!(world.live("f") <= 2, "requests that waited on the failed node do not count");
}

#[test]
fn a_new_version_replaces_the_old_one_without_interruption() {
    let mut world = running(2, 3);
    world.put("f", |spec| spec.memory_mb = 50);
    let mut most = 0;
    for _ in 0..60 {
        world.tick();
        assert!(world.ready("f") >= 3, "{}", world.ready("f"));
        most = most.max(world.live("f"));
    }
    assert!(most <= 6, "{most}: an instance and its replacement count as one");
    let ready = world.of("f", Phase::Ready);
    assert_eq!(ready.len(), 3);
    assert!(ready.iter().all(|(_, i)| i.version == 2 && i.cause.trigger == Trigger::Rollout));
}

#[test]
fn the_old_version_serves_while_the_new_one_fails() {
    let mut world = running(2, 3);
    world.broken.insert("f");
    world.put("f", |spec| spec.memory_mb = 50);
    world.ticks(Millis::from_secs(40));
    assert_eq!(world.of("f", Phase::Ready).iter().filter(|(_, i)| i.version == 1).count(), 3);
    world.broken.clear();
    world.ticks(Millis::from_secs(65));
    let ready = world.of("f", Phase::Ready);
    assert!(ready.len() == 3 && ready.iter().all(|(_, i)| i.version == 2), "{ready:?}");
}

/// The function is idle when the new version is deployed.
#[test]
fn calls_go_to_the_version_that_worked_last_until_a_new_one_was_ready() {
    let versions = |world: &World| -> Vec<u64> {
        world.of("f", Phase::Ready).iter().map(|(_, instance)| instance.version).collect()
    };
    type Edit = fn(&mut functions::Spec);
    // The last value is the version that is said to serve before the new one is tried.
    let rows: [(&str, Edit, Option<u64>); 2] = [
        ("it fails to start", |spec| spec.port = 1, None),
        ("it fits on no node", |spec| spec.memory_mb = 100_000, Some(1)),
    ];
    for (case, edit, serving_at_first) in rows {
        let mut world = running(1, 1);
        world.load("f", 0);
        world.ticks(Millis::from_secs(75));
        assert_eq!(world.live("f"), 0);
        world.broken_versions = [2].into();
        world.put("f", edit);
        assert_eq!(world.state.serving_fallback(&"f".parse().unwrap()), serving_at_first, "{case}");
        world.apply(vec![Command::Functions(functions::Command::Start { name: "f".parse().unwrap() })]);
        world.ticks(Millis::from_secs(40));
        assert_eq!(versions(&world), [], "{case}: nobody calls it");
        assert_eq!(world.state.serving_fallback(&"f".parse().unwrap()), Some(1), "{case}");
        for _ in 0..2 {
            world.waiting("f", &[(1, 1, 0)]);
            // After a failure, the next launch waits for some seconds.
            for _ in 0..10 {
                if versions(&world).is_empty() {
                    world.ticks(Millis::from_secs(1));
                }
            }
            let serving = versions(&world);
            assert!(
                !serving.is_empty() && serving.iter().all(|version| *version == 1),
                "{case}: {serving:?}"
            );
            world.waiting("f", &[]);
            world.load("f", 500);
            world.ticks(Millis::from_secs(20));
            let ready: Vec<_> =
                world.of("f", Phase::Ready).iter().map(|(id, i)| (*id, i.generation)).collect();
            assert!(!ready.is_empty(), "{case}: it stays while it is used");
            for (instance, generation) in ready {
                let reason = "killed".to_owned();
                let failed = instances::Command::MarkFailed { instance, generation, reason, observed: None };
                world.apply(vec![Command::Instances(failed)]);
            }
            world.load("f", 0);
        }
        world.put("f", |spec| spec.port = 3);
        world.waiting("f", &[(1, 1, 0)]);
        world.ticks(Millis::from_secs(5));
        assert_eq!(versions(&world), [3], "{case}: the next version works");
        assert!(world.state.functions.get("f").unwrap().fallback().is_none());
    }
}

#[test]
fn idle_instances_of_an_old_version_are_not_replaced() {
    let mut world = running(2, 3);
    world.load("f", 0);
    world.ticks(Millis::from_secs(11));
    world.put("f", |spec| spec.memory_mb = 50);
    assert_eq!(placements(&world.ticks(SECOND)), []);
    assert_eq!(world.live("f"), 0);
}

#[test]
fn a_draining_node_is_emptied_after_its_replacements_are_ready() {
    let mut world = running(2, 4);
    world.condition(1, Condition::Draining);
    for _ in 0..40 {
        world.tick();
        assert!(world.ready("f") >= 4, "{}", world.ready("f"));
    }
    let nodes: BTreeSet<u64> = world.of("f", Phase::Ready).iter().map(|(_, i)| i.node.0).collect();
    assert_eq!((world.live("f"), nodes), (4, [2].into()));
}

#[test]
fn at_the_maximum_a_draining_node_is_emptied_one_by_one() {
    let mut world = World::new(2);
    world.put("f", |spec| (spec.scaling.max, spec.scaling.min) = (2, 2));
    world.condition(2, Condition::Draining);
    world.ticks(SECOND);
    world.condition(2, Condition::Ready);
    world.condition(1, Condition::Draining);
    for _ in 0..20 {
        world.tick();
        assert!(world.ready("f") >= 1);
    }
    let nodes: Vec<u64> = world.of("f", Phase::Ready).iter().map(|(_, i)| i.node.0).collect();
    assert_eq!(nodes, [2, 2]);
    // If no other node has room, the instances stay.
    world.condition(2, Condition::Draining);
    world.ticks(Millis::from_secs(5));
    assert_eq!(world.ready("f"), 2);
}

/// Failed launches must not be repeated immediately and forever.
#[test]
fn after_failures_launches_are_delayed_and_made_one_at_a_time() {
    let mut world = World::new(2);
    world.broken.insert("f");
    world.put("f", |_| {});
    world.waiting("f", &[(1, 5, 0)]);
    let plan = world.ticks(Millis::from_secs(60));
    let launches = placements(&plan).len();
    let holds = holds(&plan).len();
    assert!((5..20).contains(&launches), "{launches} launches in a minute");
    assert!(holds <= launches, "{holds} holds: one per back-off");
    world.frozen = true;
    for _ in 0..400 {
        world.tick();
        assert!(world.live("f") <= 1, "one launch at a time");
    }
    world.broken.clear();
    world.frozen = false;
    world.ticks(Millis::from_secs(65));
    assert_eq!(world.ready("f"), 5);
}

#[test]
fn an_instance_that_never_becomes_ready_is_marked_as_failed() {
    let mut world = World::new(1);
    world.put("f", |_| {});
    world.waiting("f", &[(1, 1, 0)]);
    world.frozen = true;
    world.ticks(Millis::from_secs(14));
    assert_eq!(world.state.functions.get("f").unwrap().health.consecutive_failures, 0);
    world.ticks(Millis::from_secs(3));
    let health = &world.state.functions.get("f").unwrap().health;
    assert_eq!(health.consecutive_failures, 1);
    assert!(health.last_reason.text().contains("5000 ms"), "{}", health.last_reason.text());
}

#[test]
fn the_instance_that_costs_least_is_stopped() {
    // Changes to three ready instances on nodes 1, 2 and 3, which were launched one after the other.
    type Edit = fn(&mut World, &[InstanceId]);
    let rows: [(&str, Edit, usize); 3] = [
        ("the youngest", |_, _| {}, 2),
        ("not one in use", |w, ids| w.in_flight.extend([(ids[2], 1)]), 1),
        (
            "the one with the fewest requests",
            |w, ids| w.in_flight.extend([(ids[0], 1), (ids[1], 2), (ids[2], 2)]),
            0,
        ),
    ];
    for (case, edit, want) in rows {
        let mut world = World::new(3);
        world.put("f", |spec| spec.concurrency = 4);
        let mut ids = Vec::new();
        for _ in 0..3 {
            world.waiting("f", &[(1, 4, 0)]);
            let full = world.of("f", Phase::Ready).iter().map(|(id, _)| (*id, 4)).collect();
            world.in_flight = full;
            ids.extend(placements(&world.tick()).iter().map(|(id, _)| *id));
            world.loads.get_mut("f").unwrap().waiting.clear();
            world.ticks(SECOND);
        }
        world.loads.clear();
        world.in_flight.clear();
        world.load("f", 4800);
        assert_eq!(ids.len(), 3, "{case}");
        edit(&mut world, &ids);
        let drained = drains(&world.ticks(Millis::from_secs(14)));
        assert_eq!(drained, [(ids[want], DrainReason::LowUtilization)], "{case}");
    }
}

#[test]
fn a_lowered_maximum_takes_effect_immediately() {
    let mut world = running(2, 6);
    world.put("f", |spec| spec.scaling.max = 2);
    world.ticks(Millis::from_secs(3));
    assert_eq!(world.ready("f"), 2);
    let plan = world.ticks(Millis::from_secs(20));
    assert_eq!(placements(&plan), []);
}

#[test]
fn reaching_the_maximum_is_recorded_once() {
    let mut world = World::new(2);
    world.put("f", |spec| spec.scaling.max = 2);
    world.waiting("f", &[(1, 9, 9000)]);
    let plan = world.ticks(Millis::from_secs(20));
    assert_eq!(holds(&plan), ["more instances are needed than the policy's maximum: `scaling.max` is 2"]);
    assert_eq!(placements(&plan).len(), 2);
}

#[test]
fn a_node_where_nothing_starts_draws_each_function_once() {
    let mut world = World::new(3);
    world.failing_nodes = [1].into();
    for name in ["f", "g"] {
        world.put(name, |_| {});
        // Without failures, launches go to the node where requests wait.
        world.waiting(name, &[(1, 1, 0)]);
    }
    let launched = placements(&world.ticks(Millis::from_secs(8)));
    assert_eq!(launched.iter().filter(|(_, node)| node.0 == 1).count(), 2, "{launched:?}");
    for name in ["f", "g"] {
        assert_eq!(world.ready(name), 1, "{name}");
        assert!(!world.state.functions.get(name).unwrap().health.is_crash_loop(), "{name}");
    }
    // If there is no other node it is tried again, which succeeds once it works.
    world.silent = [2, 3].into();
    world.failing_nodes.clear();
    world.ticks(Millis::from_secs(8));
    assert!(world.ready("f") > 0 && world.of("f", Phase::Ready).iter().all(|(_, i)| i.node.0 == 1));
}

#[test]
fn instances_go_to_nodes_that_have_the_image() {
    let mut world = World::new(3);
    world.images.insert(3, "image");
    world.put("f", |_| {});
    world.waiting("f", &[(1, 2, 0)]);
    assert!(placements(&world.tick()).iter().all(|(_, node)| node.0 == 3));
    world.put("g", |spec| spec.source = Program::Image("other".into()).into());
    world.waiting("g", &[(2, 1, 0)]);
    assert_eq!(placements(&world.tick()).iter().map(|(_, node)| node.0).collect::<Vec<_>>(), [2]);
}

#[test]
fn a_plan_is_bounded_and_fair() {
    let mut world = World::new(0);
    world.register(1, 1_000_000, 1);
    let names: Vec<String> = (0..60).map(|n| format!("f{n:02}")).collect();
    for name in &names {
        world.put(name, |spec| (spec.scaling.min, spec.scaling.max) = (10, 10));
    }
    world.frozen = true;
    let mut served = BTreeSet::new();
    for _ in 0..6 {
        let plan = world.tick();
        assert!(plan.len() <= COMMANDS_MAX);
        for (id, _) in placements(&plan) {
            served.insert(world.state.instances.get(id).unwrap().function.to_string());
        }
    }
    assert_eq!(served.len(), names.len(), "every function was planned");
}

#[test]
fn planning_is_deterministic() {
    let run = || {
        let mut world = running(3, 4);
        let mut commands = world.ticks(SECOND);
        world.load("f", 3600);
        world.waiting("f", &[(2, 7, 300)]);
        commands.extend(world.ticks(Millis::from_secs(5)));
        world.silent.insert(1);
        world.put("f", |spec| spec.memory_mb = 60);
        commands.extend(world.ticks(Millis::from_secs(9)));
        commands
    };
    assert_eq!(run(), run());
    assert!(run().len() > 20);
}

#[test]
fn the_memory_of_unused_functions_is_dropped() {
    let mut world = running(1, 3);
    world.load("f", 0);
    world.ticks(Millis::from_secs(700));
    assert_eq!(world.memory.counters.len(), 0);
    assert_eq!(world.memory.callees.len(), 0);
}

/// Calls `f` once: if no instance is ready, the request waits for one; it runs for a second, and then `f` is idle.
/// Returns whether an instance was ready.
fn call(world: &mut World) -> bool {
    let warm = world.ready("f") > 0;
    if !warm {
        world.waiting("f", &[(1, 1, 0)]);
        while world.ready("f") == 0 {
            world.tick();
        }
        world.waiting("f", &[]);
    }
    world.load("f", 1000);
    world.in_flight = world.of("f", Phase::Ready).iter().take(1).map(|(id, _)| (*id, 1)).collect();
    world.ticks(SECOND);
    world.in_flight.clear();
    world.load("f", 0);
    warm
}

/// `f` with an adaptive keep-alive, called `calls` times, every twenty minutes.
fn called_every_20_minutes(calls: usize) -> World {
    let mut world = World::new(2);
    world.put("f", |spec| spec.scaling.keep_alive = KeepAlive::Adaptive);
    world.ticks(Millis::from_secs(20));
    for _ in 0..calls {
        call(&mut world);
        world.ticks(Millis::from_secs(1199));
    }
    world
}

/// The number of seconds, out of the next `secs`, in which there was an instance.
fn warm_secs(world: &mut World, secs: u64) -> u64 {
    let mut warm = 0;
    for _ in 0..secs {
        world.ticks(SECOND);
        warm += u64::from(world.live("f") > 0);
    }
    warm
}

#[test]
#[ignore = "left to .ci/full: computes for a long time"]
fn a_function_called_every_20_minutes_is_warm_only_around_the_20th_minute() {
    let mut world = called_every_20_minutes(5);
    for round in 0..3 {
        assert!(call(&mut world), "warm at the 20th minute, in round {round}");
        assert!(warm_secs(&mut world, 60) <= 12, "stopped after the request");
        assert_eq!(warm_secs(&mut world, 900), 0, "no instance in between");
        world.ticks(Millis::from_secs(1199 - 960));
    }
    let prewarmed = world.of("f", Phase::Ready);
    assert!(prewarmed.iter().all(|(_, i)| i.cause.trigger == Trigger::Prewarm), "{prewarmed:?}");
    // There is no call: the instance is stopped and not launched again.
    let kept = warm_secs(&mut world, 1200);
    assert!(kept < 600 && world.live("f") == 0, "{kept} s");
    assert_eq!(warm_secs(&mut world, 7200), 0);
}

#[test]
#[ignore = "left to .ci/full: computes for a long time"]
fn idle_times_survive_a_change_of_the_leader() {
    let mut world = called_every_20_minutes(6);
    call(&mut world);
    world.ticks(Millis::from_secs(300));
    world.elect();
    world.ticks(Millis::from_secs(1199 - 300));
    assert!(call(&mut world), "the new leader expects the call");
    // A leader that is elected while an instance is kept ready keeps it, and records no request that did not happen.
    world.ticks(Millis::from_secs(1190));
    assert_eq!(world.ready("f"), 1);
    world.elect();
    world.ticks(Millis::from_secs(9));
    assert!(call(&mut world));
    let history = world.state.idle_histories.get("f").unwrap();
    let twenty = |(bucket, _): &(crate::idle_histogram::Bucket, u16)| {
        (1150..1250).contains(&(bucket.start().0 / 1000))
    };
    assert!(history.idle.weights().iter().all(twenty), "only real idle times are recorded: {history:?}");
    assert!((6..=9).contains(&history.idle.samples()), "{history:?}");
}

#[test]
fn idle_times_are_committed_regularly() {
    let mut world = World::new(1);
    world.put("f", |spec| spec.scaling.keep_alive = KeepAlive::Adaptive);
    world.ticks(Millis::from_secs(20));
    let rows = |commands: &[Command]| {
        commands.iter().filter(|command| matches!(command, Command::IdleHistogram(_))).count()
    };
    call(&mut world);
    let mut committed = 0;
    for _ in 0..100 {
        call(&mut world);
        committed += rows(&world.ticks(Millis::from_secs(2)));
    }
    assert!((20..=35).contains(&committed), "{committed} rows in 300 s");
    assert_eq!(rows(&world.ticks(Millis::from_secs(20))), 1);
    assert_eq!(rows(&world.ticks(Millis::from_secs(600))), 0, "no requests, no commits");
    let samples = world.state.idle_histories.get("f").unwrap().idle.samples();
    assert!(samples >= 90, "{samples} of 100 idle times of two seconds");
    world.put("f", |spec| spec.scaling.keep_alive = KeepAlive::Fixed(SECOND));
    assert!(world.state.idle_histories.is_empty(), "idle times are kept only for an adaptive keep-alive");
}

#[test]
fn a_plan_at_its_limit_reports_that_it_is_full() {
    let mut world = World::new(10);
    world.put("f", |spec| {
        spec.scaling = ScalingPolicy { min: 40, max: 40, step: Some(40), ..spec.scaling.clone() };
    });
    let mut launched = 0;
    for _ in 0..2 {
        launched += placements(&world.tick()).len();
        assert!(world.memory.is_full(), "{launched} of 40");
    }
    launched += placements(&world.tick()).len();
    assert_eq!((launched, world.memory.is_full()), (40, false));
}

/// The previous leader fails with its instances, and the new leader never gets a report from it.
#[test]
fn the_instances_of_a_failed_leader_are_replaced_as_fast_as_others() {
    let mut world = running(3, 3);
    world.load("f", 3 * 600);
    world.silent.insert(3);
    world.elect();
    let plan = world.ticks(Millis(2250));
    assert_eq!(conditions(&plan), [(3, Condition::Down)]);
    assert!(placements(&plan).iter().all(|(_, node)| node.0 != 3));
    // After a restart of the whole cluster, a node that is late gets more time.
    let mut world = World::new(3);
    world.silent.insert(3);
    assert_eq!(conditions(&world.ticks(Millis(4750))), []);
}

/// Instances of a failed node have ready replacements within three seconds, as documented.
#[test]
fn instances_of_a_failed_node_are_replaced_within_three_seconds() {
    let mut world = World::new(3);
    world.put("f", |spec| spec.scaling.min = 3);
    world.ticks(Millis::from_secs(12));
    assert_eq!(world.ready("f"), 3);
    world.silent.insert(2);
    world.ticks(Millis::from_secs(3));
    let nodes: BTreeSet<u64> = world.of("f", Phase::Ready).iter().map(|(_, i)| i.node.0).collect();
    assert_eq!((world.ready("f"), nodes), (3, [1, 3].into()));
}

#[test]
fn the_policy_can_set_the_step() {
    let mut world = World::new(4);
    world.put("f", |spec| spec.scaling.step = Some(2));
    world.frozen = true;
    world.waiting("f", &[(1, 9, 0)]);
    assert_eq!(placements(&world.tick()).len(), 2);
    assert_eq!(placements(&world.tick()).len(), 0, "no more launches until these are ready");
    world.frozen = false;
    world.ticks(Millis::from_secs(5));
    assert_eq!(world.ready("f"), 9);
}

#[test]
fn a_deployment_can_start_an_instance_without_a_request() {
    let start = || functions::Command::Start { name: "f".parse().unwrap() };
    let mut world = World::new(1);
    world.put("f", |_| {});
    assert_eq!(world.ticks(SECOND), [], "nothing runs without a request");
    world.apply(vec![Command::Functions(start())]);
    assert_eq!(world.tick().iter().filter_map(trigger_of).collect::<Vec<_>>(), [(Trigger::Deployment, 0)]);
    world.ticks(Millis::from_secs(50));
    assert_eq!(world.ready("f"), 1, "it is kept for the keep-alive time");
    world.ticks(Millis::from_secs(20));
    assert_eq!(world.live("f"), 0);
    assert_eq!(world.ticks(Millis::from_secs(90)), [], "one start is enough");

    // An instance of an older version does not show whether the new one starts.
    let mut world = running(1, 1);
    world.load("f", 0);
    world.put("f", |spec| spec.memory_mb = 99);
    world.apply(vec![Command::Functions(start())]);
    world.ticks(SECOND);
    let ready = world.of("f", Phase::Ready);
    assert_eq!(ready.iter().map(|(_, instance)| instance.version).collect::<Vec<_>>(), [2]);

    // It is given up if no instance becomes ready.
    let mut world = World::new(1);
    world.put("f", |_| {});
    world.broken.insert("f");
    world.apply(vec![Command::Functions(start())]);
    let placed = placements(&world.ticks(Millis::from_secs(34))).len();
    assert!((2..10).contains(&placed), "{placed} launches");
    world.ticks(Millis::from_secs(90));
    assert_eq!(world.ticks(Millis::from_secs(90)), []);
}

#[test]
fn without_budget_the_minimum_is_not_kept() {
    let mut world = World::new(2);
    let set = |world: &mut World, budget: Option<&str>| {
        let budget = budget.map(|amount| accounts::Budget {
            amount: amount.parse().unwrap(),
            at_end: accounts::AtEnd::Stop,
        });
        let name = AccountName::new("owner").unwrap();
        let limits = accounts::Limits { budget, ..Default::default() };
        world.apply(vec![Command::Accounts(accounts::Command::SetLimits { name, limits })]);
    };
    world.put("f", |spec| spec.scaling.min = 2);
    world.ticks(Millis::from_secs(5));
    set(&mut world, Some("1"));
    world.ticks(Millis::from_secs(10));
    assert_eq!(world.ready("f"), 2, "the budget is not used up");
    set(&mut world, Some("0.000000001"));
    world.ticks(Millis::from_secs(10));
    assert_eq!(world.live("f"), 0);
    set(&mut world, None);
    world.ticks(Millis::from_secs(10));
    assert_eq!(world.ready("f"), 2);
}

#[test]
fn an_instance_ends_when_a_caller_that_pays_for_it_is_out_of_budget() {
    for is_out in [false, true] {
        let mut world = World::new(1);
        world.put("f", |spec| spec.payer = Payer::Callers);
        world.waiting("f", &[(1, 1, 0)]);
        world.ticks(Millis(500));
        world.loads.clear();
        world.load("f", 600);
        world.ticks(Millis::from_secs(11));
        let account = AccountName::new("owner").unwrap();
        let instance = world.of("f", Phase::Ready)[0].0;
        let usage = Usage { invocations: 1, busy_ms: 10, memory_mb_ms: 1_000, ..Usage::default() };
        let function = "f".parse().unwrap();
        let hour = world.state.clock.hour();
        let rows = vec![UsageRow {
            account: account.clone(),
            function,
            instance,
            hour,
            usage,
            tenant: None,
            detail: ledger::RowDetail::default(),
        }];
        let node = NodeId(1);
        let incarnation = Incarnation(1);
        let record = ledger::Command::RecordUsage { node, incarnation, batch: 1, rows };
        let amount = if is_out { "0.000000001" } else { "1" }.parse().unwrap();
        let budget = Some(accounts::Budget { amount, at_end: accounts::AtEnd::Stop });
        let limits = accounts::Limits { budget, ..accounts::Limits::default() };
        let limit = accounts::Command::SetLimits { name: account, limits };
        world.apply(vec![Command::Ledger(record), Command::Accounts(limit)]);
        world.load("f", 0);
        world.ticks(Millis::from_secs(10));
        assert_eq!(world.live("f"), usize::from(!is_out));
    }
}
