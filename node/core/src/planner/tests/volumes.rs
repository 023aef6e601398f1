//! Apps with a volume. The tests play the part of its host.

use super::interpreters::{NEW, OLD, cluster, deploy_built, install};
use super::*;
use crate::ids::{ChangeId, CopyId, PackageDigest, VolumeId};
use crate::interpreters::tests::compiled;
use crate::volumes::{
    Command as V, Content, FENCE, Failover, HOST_AWAY_MAX, Origin, RestoreStep, Room, SAVED_WITHIN, Trouble,
    Volume, VolumeSpec,
};

fn data(failover: Failover) -> VolumeSpec {
    VolumeSpec {
        name: "data".parse().unwrap(),
        path: "d".into(),
        size_mb: None,
        failover,
        shared: false,
        durability: Default::default(),
    }
}

fn deploy(world: &mut World, failover: Failover, variant: &str) {
    world.put("f", |spec| {
        spec.hosting.volumes = vec![data(failover)];
        spec.scaling.min = 2;
        spec.env.insert("VARIANT".into(), variant.into());
    });
}

fn volume(world: &World) -> (VolumeId, Volume) {
    world.state.volumes.iter().next().map(|(id, volume)| (id, Volume::clone(volume))).unwrap()
}

fn content(byte: u8) -> Content {
    Content { manifest: PackageDigest([byte; 32]), ..Content::default() }
}

/// The nodes and versions of the live instances.
fn places(world: &World) -> BTreeSet<(u64, u64)> {
    world.state.instances.live().map(|(_, instance)| (instance.node.0, instance.version)).collect()
}

/// Also returns the host.
fn opened(failover: Failover) -> (World, u64) {
    let mut world = World::new(3);
    deploy(&mut world, failover, "1");
    open_in(world)
}

fn open_in(mut world: World) -> (World, u64) {
    world.ticks(Millis::from_secs(12));
    let (volume, Volume { users, .. }) = volume(&world);
    let open =
        V::Open { volume, revision: 0, instance: *users.first().unwrap(), copy: CopyId(1), is_new: true };
    world.apply([V::Seed { volume, content: content(1) }, open].map(Command::Volumes).into());
    assert_eq!((world.ready("f"), places(&world).len()), (2, 1));
    let host = places(&world).first().unwrap().0;
    (world, host)
}

fn close(world: &mut World) {
    let (volume, Volume { revision, requests, .. }) = volume(world);
    let save =
        V::Save { volume, revision, content: content(2), at: world.state.clock, requests, closes: true };
    world.apply(vec![Command::Volumes(save)]);
}

fn one_place_at_a_time(world: &mut World, seconds: u64) {
    for _ in 0..seconds * 4 {
        world.tick();
        assert!(places(world).len() <= 1, "{:?}", places(world));
    }
}

#[test]
fn a_host_whose_volumes_fail_is_the_last_resort() {
    for (failing, host) in [(&[][..], 1), (&[1, 2], 3), (&[1, 2, 3], 1)] {
        let mut world = World::new(3);
        for node in failing.iter().copied().map(NodeId) {
            let mut known = world.state.nodes.get(node).unwrap().clone();
            known.profile.set_failing(&[crate::health::Offer::Volumes].into());
            let register = crate::nodes::Command::Register {
                node,
                incarnation: known.incarnation,
                profile: known.profile,
            };
            world.apply(vec![Command::Nodes(register)]);
        }
        deploy(&mut world, Failover::Wait, "1");
        world.ticks(Millis::from_secs(12));
        assert_eq!(places(&world), [(host, 1)].into(), "{failing:?}");
    }
}

#[test]
fn the_old_version_stops_first_and_returns_if_the_new_one_fails() {
    let (mut world, host) = opened(Failover::Wait);
    deploy(&mut world, Failover::Wait, "2");
    one_place_at_a_time(&mut world, 5);
    assert_eq!((places(&world), world.ready("f")), ([(host, 2)].into(), 2));

    world.broken_versions.insert(3);
    deploy(&mut world, Failover::Wait, "3");
    one_place_at_a_time(&mut world, 10);
    assert_eq!(places(&world), [(host, 2)].into());
    assert_eq!(drains(&world.ticks(Millis::from_secs(120))), []);
}

fn tell(world: &mut World, command: impl FnOnce(VolumeId, Volume) -> V) {
    let (id, volume) = volume(world);
    world.apply(vec![Command::Volumes(command(id, volume))]);
}

fn save(world: &mut World) {
    world.elapsed += TICK;
    world.apply(Vec::new());
    let at = world.state.clock;
    tell(world, |volume, Volume { revision, requests, .. }| V::Save {
        volume,
        revision,
        content: content(2),
        at,
        requests,
        closes: false,
    });
}

fn fail_to_save(world: &mut World) {
    let trouble = Some(Trouble::Unsaved("the disk is full".into()));
    tell(world, |volume, Volume { revision, .. }| V::Report { volume, revision, trouble });
}

fn leave_room(world: &mut World, node: u64, free_mb: u64) {
    world.launches.entry(node).or_default().volume_room =
        Some(Room { free_bytes: free_mb << 20, has_images: true });
}

/// Lets some seconds pass in which nothing may be stopped, and checks the reason that is given.
fn stays_because(world: &mut World, reason: &str) {
    let plans = world.ticks(Millis::from_secs(15));
    assert_eq!(drains(&plans), [], "{reason}");
    assert!(holds(&plans).iter().any(|hold| hold.contains(reason)), "{reason}: {plans:?}");
}

#[test]
fn a_drain_stops_an_app_only_once_it_is_saved_and_another_host_has_room() {
    let (mut world, host) = opened(Failover::Wait);
    let others: Vec<u64> = (1..=3).filter(|node| *node != host).collect();
    others.iter().for_each(|node| leave_room(&mut world, *node, 1_000));
    world.tick();
    world.condition(host, Condition::Draining);
    stays_because(&mut world, "lack disk space");
    leave_room(&mut world, others[1], 2_000);
    stays_because(&mut world, "is being saved before it moves");
    assert_eq!(volume(&world).1.requests, 1);
    fail_to_save(&mut world);
    stays_because(&mut world, "cannot be saved");
    assert_eq!(world.ready("f"), 2);

    save(&mut world);
    one_place_at_a_time(&mut world, 2);
    assert_eq!(places(&world), [].into());
    close(&mut world);
    one_place_at_a_time(&mut world, 5);
    assert_eq!(places(&world), [(others[1], 1)].into());
}

#[test]
fn an_app_returns_to_its_draining_host_if_its_volume_cannot_follow() {
    for is_saved in [false, true] {
        let (mut world, host) = opened(Failover::Wait);
        world.condition(host, Condition::Draining);
        save(&mut world);
        one_place_at_a_time(&mut world, 2);
        assert_eq!(places(&world), [].into());
        if is_saved {
            close(&mut world);
            let node = NodeId(host % 3 + 1);
            let why = "a piece is lost".to_owned();
            tell(&mut world, |volume, Volume { revision, .. }| V::NoCopy { volume, revision, node, why });
        } else {
            fail_to_save(&mut world);
        }
        one_place_at_a_time(&mut world, 5);
        assert_eq!(places(&world), [(host, 1)].into(), "{is_saved}");
        assert_eq!(drains(&world.ticks(Millis::from_secs(60))), [], "{is_saved}");
        assert_eq!(world.ready("f"), 2, "{is_saved}");
    }
}

#[test]
fn a_restore_stops_the_app_only_for_a_successor_and_ends_if_the_files_cannot_be_saved() {
    for is_saved in [false, true] {
        let (mut world, host) = opened(Failover::Wait);
        let change = ChangeId(1);
        let from = Origin::Import(content(9));
        tell(&mut world, |volume, _| V::Restore { volume, from, accepts_loss: false, change });
        world.ticks(SECOND);
        assert_eq!(world.ready("f"), 2);
        assert_eq!(world.state.restorer(&volume(&world).1), Some(NodeId(host)));

        tell(&mut world, |volume, _| V::Advance { volume, change, step: RestoreStep::Stop });
        world.ticks(SECOND);
        assert_eq!(places(&world), [].into());
        if is_saved {
            close(&mut world);
            tell(&mut world, |volume, Volume { revision, .. }| V::Advance {
                volume,
                change,
                step: RestoreStep::Finish { revision, copy: Some(CopyId(2)) },
            });
        } else {
            fail_to_save(&mut world);
        }
        one_place_at_a_time(&mut world, 5);
        assert_eq!(places(&world), [(host, 1)].into(), "{is_saved}");
        let (id, after) = volume(&world);
        assert_eq!(after.home.unwrap().copy, CopyId(if is_saved { 2 } else { 1 }));
        assert_eq!(after.history.latest().unwrap().content, content(if is_saved { 9 } else { 1 }));
        assert_eq!(after.setback.is_none(), is_saved);
        assert_eq!(world.state.check_restorable(id, false).is_ok(), is_saved);
    }
}

#[test]
fn a_snapshot_is_overdue_by_its_age_unless_its_host_is_at_work() {
    const HOUR: Millis = Millis::from_secs(3_600);
    fn pace(world: &mut World) {
        tell(world, |volume, _| V::Pace { volume, every: HOUR });
    }
    fn request(world: &mut World) {
        tell(world, |volume, _| V::Request { volume, is_routine: false });
    }
    fn restart(world: &mut World) {
        let host = volume(world).1.home.unwrap().node.0;
        world.condition(host, Condition::Down);
        world.condition(host, Condition::Ready);
    }
    type Event = fn(&mut World);
    // The event happens this many seconds after the volume was opened. The snapshot is then due after `due_s`.
    let rows: [(&str, u64, Event, u64); 6] = [
        ("nothing", 0, |_| (), 3_600),
        ("saved", 3_600, save, 7_200),
        ("asked for", 10, request, 10),
        ("asked for too late", 3_620, request, 3_600),
        ("under way", 3_640, pace, 3_640),
        ("restarted", 9_000, restart, 9_000),
    ];
    for (what, after_s, event, due_s) in rows {
        let (mut world, _) = opened(Failover::Wait);
        let opened_at = world.state.clock;
        assert!(!world.state.is_overdue(&volume(&world).1, opened_at + HOUR), "its host has said nothing");
        pace(&mut world);
        world.elapsed += Millis::from_secs(after_s);
        event(&mut world);
        let due_at = opened_at + Millis::from_secs(due_s);
        let is_overdue_at = |now| world.state.is_overdue(&volume(&world).1, now);
        assert!(!is_overdue_at(due_at + SAVED_WITHIN), "{what}");
        assert!(is_overdue_at(due_at + SAVED_WITHIN + SECOND), "{what}");
        close(&mut world);
        assert!(!world.state.is_overdue(&volume(&world).1, due_at + HOUR + HOUR), "{what}");
    }
}

#[test]
fn an_app_takes_its_volume_to_a_host_with_its_interpreter() {
    let with_volume = |spec: &mut functions::Spec| {
        spec.hosting.volumes = vec![data(Failover::Wait)];
        spec.scaling.min = 2;
    };
    for is_redeployed in [false, true] {
        let mut world = cluster(&[OLD, OLD]);
        deploy_built(&mut world, compiled(311), with_volume);
        let (mut world, host) = open_in(world);
        let other = 3 - host;
        if is_redeployed {
            install(&mut world, other, NEW);
            deploy_built(&mut world, compiled(313), |spec| {
                with_volume(spec);
                spec.app.release = Some("migrate".into());
            });
        } else {
            install(&mut world, host, NEW);
        }
        assert_eq!(placements(&world.ticks(Millis::from_secs(3))), [], "it waits until its volume is closed");
        assert_eq!(places(&world), [].into());
        close(&mut world);
        one_place_at_a_time(&mut world, 3);
        assert_eq!(places(&world), [(other, 1 + u64::from(is_redeployed))].into());
    }
}

#[test]
fn an_open_volume_leaves_a_lost_host_only_if_the_loss_is_accepted() {
    for (failover, is_closed) in
        [(Failover::Wait, false), (Failover::Wait, true), (Failover::Snapshot, false)]
    {
        let (mut world, host) = opened(failover);
        if is_closed {
            close(&mut world);
        }
        world.silent.insert(host);
        let early = world.ticks(HOST_AWAY_MAX + FENCE);
        assert_eq!(placements(&early).is_empty(), !is_closed);
        one_place_at_a_time(&mut world, 60);
        if failover == Failover::Wait && !is_closed {
            assert!(holds(&early).iter().any(|hold| hold.contains("--accept-loss")), "{early:?}");
            assert_eq!(world.live("f"), 0);
            let volume = volume(&world).0;
            let from = Origin::Latest;
            world.apply(vec![Command::Volumes(V::Restore {
                volume,
                from,
                accepts_loss: true,
                change: ChangeId(1),
            })]);
            world.ticks(FENCE + Millis::from_secs(2));
        }
        assert!(world.ready("f") == 2 && !places(&world).contains(&(host, 1)), "{failover:?}, {is_closed}");
    }
}

#[test]
fn a_volume_outlives_its_app_and_counts_for_its_owner() {
    let (mut world, _) = opened(Failover::Wait);
    let (id, _) = volume(&world);
    let name = "f".parse().unwrap();
    world.apply(vec![Command::Functions(functions::Command::Delete { name, force: true })]);
    world.ticks(SECOND);
    deploy(&mut world, Failover::Wait, "1");
    world.ticks(SECOND);
    assert!(world.state.volumes.get(id).unwrap().is_detached);
    assert!(
        world
            .state
            .instances
            .live()
            .all(|(_, instance)| instance.volumes.len() == 1 && instance.volumes[0] != id)
    );
    assert_eq!(world.state.volumes.owned_bytes(&"owner".parse().unwrap()), 2 << 30);
    world.raise_to(crate::version::SAFE_DEFAULTS_SINCE);
    world.apply(vec![Command::Volumes(V::Delete { volume: id })]);
    world.let_trash_expire();
    assert!(world.state.packages.is_empty());
}

/// An app with one ready instance.
fn running(edit: impl FnOnce(&mut functions::Spec)) -> World {
    let mut world = World::new(3);
    world.put("f", |spec| {
        spec.hosting.volumes = vec![data(Failover::Wait)];
        spec.scaling.min = 1;
        edit(spec);
    });
    world.ticks(Millis::from_secs(12));
    assert_eq!(world.ready("f"), 1);
    world
}

/// Drains the only instance, which takes its time. Returns whether its replacement is placed meanwhile.
fn is_replaced_while_draining(world: &mut World, reason: DrainReason) -> bool {
    let instance = world.of("f", Phase::Ready)[0].0;
    world.frozen = true;
    world.apply(vec![Command::Instances(instances::Command::Drain { instance, reason })]);
    !placements(&world.ticks(Millis::from_secs(3))).is_empty()
}

#[test]
fn a_single_writer_is_replaced_only_after_it_has_stopped() {
    type Edit = fn(&mut functions::Spec);
    let apps: [(&str, Edit, bool); 4] = [
        ("one instance", |spec| spec.scaling.max = 1, false),
        ("one worker", |spec| spec.protocol = functions::Protocol::None, false),
        ("asks for two", |spec| spec.scaling.max = 2, true),
        (
            "has no volume",
            |spec| {
                spec.scaling.max = 1;
                spec.hosting.volumes.clear();
            },
            true,
        ),
    ];
    for (app, edit, overlaps) in apps {
        for reason in [DrainReason::Idle, DrainReason::Sick, DrainReason::Overrun, DrainReason::Volume] {
            let mut world = running(edit);
            assert_eq!(is_replaced_while_draining(&mut world, reason), overlaps, "{app}, {reason:?}");
            world.frozen = false;
            world.ticks(Millis::from_secs(2));
            assert_eq!(world.ready("f"), 1, "{app}, {reason:?}");
        }
    }
}

#[test]
fn a_single_writer_that_serves_as_a_fallback_is_replaced_only_after_it_has_stopped() {
    for (max, overlaps) in [(1, false), (2, true)] {
        let mut world = running(|spec| spec.scaling.max = max);
        world.broken_versions.insert(2);
        world.put("f", |spec| spec.scaling.min = 1);
        world.ticks(Millis::from_secs(5));
        is_replaced_while_draining(&mut world, DrainReason::Overrun);
        assert_eq!(volume(&world).1.users.len() > 1, overlaps, "at most {max}");
        world.frozen = false;
        world.ticks(Millis::from_secs(2));
        assert_eq!(world.ready("f"), 1, "at most {max}");
    }
}

#[test]
fn the_number_of_a_single_writer_gets_no_instance_of_its_own() {
    for (max, own_instances) in [(1, 0), (2, 1)] {
        let mut world = running(|spec| spec.scaling.max = max);
        world.waiting("f:1", &[(1, 1, 10)]);
        world.ticks(SECOND);
        assert_eq!(world.live("f:1"), own_instances, "at most {max}");
        assert_eq!(world.ready("f"), 1, "at most {max}");
    }
}

#[test]
fn a_single_writer_that_was_launched_by_number_is_stopped() {
    let mut world = running(|spec| spec.scaling.max = 1);
    let (old, instance) = world.of("f", Phase::Ready)[0];
    let by_number = instances::Command::Place {
        instance: InstanceId(1 << 40),
        function: instance.function.clone(),
        version: 1,
        node: instance.node,
        cause: instance.cause.clone(),
        by_version: true,
        tenant: None,
    };
    world.apply(vec![Command::Instances(by_number)]);
    world.ticks(SECOND);
    assert_eq!(world.live("f:1"), 0);
    assert_eq!(world.of("f", Phase::Ready)[0].0, old);
}
