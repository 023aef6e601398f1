//! Instances with a replaced secret, behind a deployment that fails.

use super::*;
use crate::ids::{ChangeId, SealingKeyId};
use crate::secrets::{self, Sealed};

fn set_secret(world: &mut World, name: &str, change: u64) {
    world.apply(vec![Command::Secrets(secrets::Command::Set {
        owner: "owner".parse().unwrap(),
        name: name.parse().unwrap(),
        change: ChangeId(change),
        key: SealingKeyId(1),
        continues: false,
        part: Sealed([0].into()),
    })]);
}

fn deploy(world: &mut World, memory_mb: u32, max: u32) {
    world.put("f", |spec| {
        spec.memory_mb = memory_mb;
        spec.scaling.min = 2;
        spec.scaling.max = max;
        spec.secrets.insert("token".parse().unwrap());
    });
}

/// Two instances of version 1 serve, and no later version starts.
fn serving(max: u32) -> (World, BTreeSet<InstanceId>) {
    let mut world = World::new(2);
    set_secret(&mut world, "token", 1_001);
    deploy(&mut world, 100, max);
    world.ticks(Millis::from_secs(15));
    world.broken_versions.extend(2..10);
    let first = ready(&world);
    assert_eq!(first.len(), 2);
    (world, first)
}

fn ready(world: &World) -> BTreeSet<InstanceId> {
    world.of("f", Phase::Ready).into_iter().map(|(id, _)| id).collect()
}

#[test]
fn they_are_replaced_one_at_a_time_whichever_came_first() {
    for (max, is_set_first, fewest) in [(10, false, 2), (10, true, 2), (2, false, 1)] {
        let (mut world, first) = serving(max);
        if is_set_first {
            set_secret(&mut world, "token", 1_002);
        }
        deploy(&mut world, 101, max);
        if !is_set_first {
            world.ticks(Millis::from_secs(5));
            set_secret(&mut world, "token", 1_002);
        }
        for _ in 0..80 {
            world.tick();
            assert!(world.ready("f") >= fewest, "at most {max}");
        }
        let replaced = ready(&world);
        assert!(replaced.is_disjoint(&first) && replaced.len() == fewest, "at most {max}: {replaced:?}");
        world.ticks(Millis::from_secs(20));
        assert_eq!(ready(&world), replaced);
    }
}

#[test]
fn they_stay_if_the_secret_is_another_or_its_value_stops_every_start() {
    for (secret, is_deployed, is_wrong) in
        [("other", true, false), ("token", false, true), ("token", true, true)]
    {
        let (mut world, first) = serving(10);
        world.broken_versions.extend(is_wrong.then_some(1));
        set_secret(&mut world, secret, 1_002);
        if is_deployed {
            deploy(&mut world, 101, 10);
        }
        world.ticks(Millis::from_secs(30));
        assert_eq!(ready(&world), first, "{secret}, {is_deployed}");
    }
}
